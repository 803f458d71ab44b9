//! Ranks nodes by how soon they will answer. Rank affects only speed: no quorum depends on it.

use super::delays::PeerDelay;
use super::view::NodeView;
use crate::model::id::NodeId;
use crate::model::time::MonoUs;
use crate::protocol::timing::STALLED_US;
use smallvec::SmallVec;

/// Peers within twice the best delay plus this many microseconds are equal, and share the load.
const EQUAL_MARGIN_US: u64 = 5_000;
/// A node is slow above twice the delay of the fastest quorum plus this many microseconds. It then loses roles that are
/// costly to move, so the margin is above the jitter of a loaded machine.
const SLOW_MARGIN_US: u64 = 20_000;

/// What the ranked nodes are to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Work {
    Read,
    Write,
    /// Run the Paxos rounds of a key. Two proposers abort each other's rounds, so all nodes should rank alike.
    Propose,
}

impl Work {
    fn expected_us(self, PeerDelay { round_trip_us, peak_us, report }: PeerDelay) -> u64 {
        let disk = report.disk;
        let slower_us = disk.read_us.max(disk.write_us);
        match self {
            // A stalled disk lacks the latest writes, which would cost a read a second round trip.
            Self::Read if !disk.stalls_writes() => peak_us.saturating_add(disk.read_us),
            Self::Read | Self::Write => peak_us.saturating_add(slower_us),
            // The length of this node's own link is left out, because it differs from site to site.
            Self::Propose => (peak_us - round_trip_us.unwrap_or(0)).max(report.nearest_us).saturating_add(slower_us),
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct Candidate {
    node: NodeId,
    is_linked: bool,
    is_alive: bool,
    round_trip_us: Option<u64>,
    expected_us: u64,
}

impl Candidate {
    const fn is_reachable(&self) -> bool {
        self.is_linked && self.is_alive
    }
}

/// Some nodes, each with the delay that this node expects of it for one kind of work.
pub(crate) struct Ranking<'a> {
    view: &'a NodeView,
    candidates: SmallVec<Candidate, 5>,
}

impl NodeView {
    /// Ranks `nodes` for `work`. Equal nodes keep their order.
    pub(crate) fn rank(&self, now_us: MonoUs, nodes: impl IntoIterator<Item = NodeId>, work: Work) -> Ranking<'_> {
        let candidate = |node| {
            let delay = self.delay_of(now_us, node);
            Candidate {
                node,
                is_linked: node == self.me || self.is_linked(node),
                is_alive: node == self.me || self.is_alive(node),
                round_trip_us: delay.round_trip_us,
                expected_us: work.expected_us(delay),
            }
        };
        Ranking { view: self, candidates: nodes.into_iter().map(candidate).collect() }
    }

    /// Whether this node's disk is slow, and `quorum` of the `owners` would store a write much sooner.
    pub(crate) fn has_slow_disk(&self, now_us: MonoUs, owners: &[NodeId], quorum: u8) -> bool {
        Work::Write.expected_us(self.delay_of(now_us, self.me)) > SLOW_MARGIN_US
            && self.rank(now_us, owners.iter().copied(), Work::Write).is_slow(self.me, quorum)
    }

    fn is_in_own_zone(&self, node: NodeId) -> bool {
        let zone = |node| self.state.members.get(&node).map(|member| &member.zone);
        zone(node) == zone(self.me)
    }
}

impl Ranking<'_> {
    /// The nodes in the order in which to ask them. Among equally fast ones, this node comes first, and then its zone.
    pub(crate) fn best_first(mut self) -> impl Iterator<Item = NodeId> + use<> {
        let view = self.view;
        let is_usable_peer = |one: &&Candidate| one.node != view.me && one.is_reachable();
        // A peer that is not measured yet must not make all others seem slow.
        let measured = self.candidates.iter().filter(is_usable_peer).filter(|one| one.round_trip_us.is_some());
        let equal_us = twice_plus(measured.map(|one| one.expected_us).min().unwrap_or(0), EQUAL_MARGIN_US);
        self.candidates.sort_by_key(|one| {
            let delay_us = one.expected_us.max(equal_us);
            let is_rebuilt = view.state.rebuilds.running(one.node).is_some();
            (!one.is_linked, !one.is_alive, is_rebuilt, delay_us, one.node != view.me, !view.is_in_own_zone(one.node))
        });
        self.candidates.into_iter().map(|one| one.node)
    }

    /// Whether `quorum` of the nodes are much faster than `node`. If the last of them is not measured yet, only a
    /// stall counts.
    pub(crate) fn is_slow(&self, node: NodeId, quorum: u8) -> bool {
        let Some(last) = self.last_of(quorum) else { return false };
        let margin_us = if last.round_trip_us.is_some() { SLOW_MARGIN_US } else { STALLED_US };
        let limit_us = twice_plus(last.expected_us, margin_us.max(self.view.overload_latency_us()));
        self.candidates.iter().any(|one| one.node == node && one.expected_us > limit_us)
    }

    /// The length of the longest link that the fastest quorum needs, as a round trip in microseconds.
    pub(crate) fn round_trip_us(&self, quorum: u8) -> u64 {
        self.last_of(quorum).and_then(|last| last.round_trip_us).unwrap_or(0)
    }

    /// How long a read waits before it asks all owners, in microseconds. It is twice the delay of the fastest quorum,
    /// so a slow owner can't raise it. Only long links take it above its configured limit.
    pub(crate) fn hedge_after_us(&self, quorum: u8) -> u64 {
        let least_us = self.view.limits.hedge_after_min_ms * 1_000;
        let most_us = self.view.limits.hedge_after_ms * 1_000;
        let Some(Candidate { round_trip_us: Some(round_trip_us), expected_us, .. }) = self.last_of(quorum) else {
            return most_us;
        };
        // The first round trip after a suspension of the machine can be hours long.
        let link_us = (2 * round_trip_us).min(self.view.limits.deadline_default_ms * 1_000 / 2);
        expected_us.saturating_mul(2).max(least_us).min(most_us).max(link_us)
    }

    /// The slowest node of the fastest quorum. `None` if too few nodes are reachable.
    fn last_of(&self, quorum: u8) -> Option<Candidate> {
        let mut reachable: SmallVec<&Candidate, 5> = self.candidates.iter().filter(|c| c.is_reachable()).collect();
        reachable.sort_by_key(|one| (one.expected_us, one.node != self.view.me));
        reachable.get(usize::from(quorum).checked_sub(1)?).map(|last| **last)
    }
}

const fn twice_plus(delay_us: u64, margin_us: u64) -> u64 {
    delay_us.saturating_mul(2).saturating_add(margin_us)
}
