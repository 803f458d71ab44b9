//! Decides whether another comparison may start.
//!
//! A node has `sync_sessions_max` slots. Comparisons that only wait for a peer need none: those in the window for long
//! links, and those with one peer that has stopped answering.

use super::AntiEntropy;
use super::window::long_round_trip_us;
use crate::model::id::NodeId;
use crate::node::shared::view::NodeView;
use smallvec::SmallVec;

/// The comparisons that run with one peer.
#[derive(Clone, Copy, Debug)]
struct PeerLoad {
    peer: NodeId,
    is_far: bool,
    all: usize,
    /// The comparisons for moves, tombstone GC and backups.
    full: usize,
    late: usize,
}

/// How the running comparisons use a node's slots.
pub(super) struct Slots<'a> {
    view: &'a NodeView,
    extra: usize,
    answering: SmallVec<PeerLoad, 4>,
    /// The peer with the most late answers. If several are late, the cause may be this node's own link.
    hung: Option<PeerLoad>,
}

impl AntiEntropy {
    pub(super) fn slots<'a>(&self, view: &'a NodeView) -> Slots<'a> {
        let mut loads = SmallVec::<PeerLoad, 4>::new();
        for running in self.running.values() {
            let peer = running.pair.1;
            let at = loads.iter().position(|load| load.peer == peer).unwrap_or(loads.len());
            if at == loads.len() {
                let is_far = long_round_trip_us(view, peer).is_some();
                loads.push(PeerLoad { peer, is_far, all: 0, full: 0, late: 0 });
            }
            loads[at].all += 1;
            loads[at].full += usize::from(running.purpose.is_some());
            loads[at].late += usize::from(running.is_late);
        }
        let hung = (0..loads.len()).filter(|at| loads[*at].late > 0).max_by_key(|at| loads[*at].late);
        let hung = hung.map(|at| loads.swap_remove(at));
        Slots { view, extra: self.window.extra(), answering: loads, hung }
    }
}

impl Slots<'_> {
    /// Whether an ordinary comparison may start with any peer.
    pub(super) fn admits_any(&self) -> bool {
        self.has_free() || self.has_far() && self.view.peers.keys().any(|peer| self.admits(*peer))
    }

    /// Whether an ordinary comparison with `peer` may start.
    pub(super) fn admits(&self, peer: NodeId) -> bool {
        self.load_of(peer).is_none_or(|(load, max)| load.all < max) && (self.has_free() || self.is_crowded_out(peer))
    }

    /// Whether a slot is free for a move, tombstone GC or a backup.
    pub(super) fn has_free_for_full(&self) -> bool {
        self.has_free() && self.taken(|load| load.full) < share_of_full(self.view.limits.sync_sessions_max)
    }

    /// Whether a comparison with `peer` may start for a move, tombstone GC or a backup.
    pub(super) fn admits_full(&self, peer: NodeId) -> bool {
        self.has_free_for_full()
            && self.load_of(peer).is_none_or(|(load, max)| load.all < max && load.full < share_of_full(max))
    }

    fn has_free(&self) -> bool {
        self.taken(|load| load.all) < self.view.limits.sync_sessions_max
    }

    fn has_far(&self) -> bool {
        self.answering.iter().any(|load| load.is_far)
    }

    /// Comparisons on long links keep their slots for long. Beside them, the near peers and the far peers can each
    /// have one ordinary comparison.
    fn is_crowded_out(&self, peer: NodeId) -> bool {
        let is_far = long_round_trip_us(self.view, peer).is_some();
        self.has_far() && self.sum(is_far, |load| load.all - load.full) == 0 && self.view.limits.sync_sessions_max > 1
    }

    /// The number of slots that the comparisons selected by `count` take.
    fn taken(&self, count: fn(&PeerLoad) -> usize) -> usize {
        self.sum(false, count) + self.sum(true, count).saturating_sub(self.extra)
    }

    fn sum(&self, is_far: bool, count: fn(&PeerLoad) -> usize) -> usize {
        self.answering.iter().filter(|load| load.is_far == is_far).map(count).sum()
    }

    /// The comparisons with `peer`, and their limit. A peer with this node's settings would refuse more.
    fn load_of(&self, peer: NodeId) -> Option<(PeerLoad, usize)> {
        let limits = &self.view.limits;
        let served_max = limits.sync_served_max.max(limits.sync_sessions_max);
        let answering = self.answering.iter().map(|load| (*load, served_max));
        answering.chain(self.hung.map(|load| (load, limits.sync_sessions_max))).find(|(load, _)| load.peer == peer)
    }
}

/// Moves, tombstone GC and backups leave one of `max` comparisons to ordinary anti-entropy, unless `max` is 1.
fn share_of_full(max: usize) -> usize {
    max.saturating_sub(1).max(1)
}
