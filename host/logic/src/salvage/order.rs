//! Decides whether a node rebuilds its store, how far it trusts the old one, and what holds it back.

use super::Salvage;
use crate::cluster::{REBUILD_LEVEL, RebuildScope, State};
use crate::model::id::NodeId;
use alloc::string::String;

/// A disk that is damaged more often than this in [`PERIOD_DAYS`] needs a person.
const AUTOMATIC_MAX: usize = 2;
const PERIOD_DAYS: u64 = 7;

/// The order to rebuild a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The damage that was found, or who has asked.
    pub reason: String,
    /// Whether an operator has asked for the rebuild.
    pub is_requested: bool,
    /// Whether the store may lack writes, even if it passes its own checks.
    pub is_outdated: bool,
}

/// Why a process has ended, as far as a new store could help.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The engine has found damage, for the reason given. What it can still read is as it was written.
    Damage(String),
    /// The engine has returned entries that are malformed, or contradict each other.
    WrongContent(String),
    /// The store has failed without a sign of damage. `is_new` if a rebuild has already replaced it, or has tried to.
    Store { is_new: bool },
    /// The cluster has refused the data directory. It has this unfinished rebuild, if any.
    Refusal(Option<Salvage>),
}

/// What a running node knows about its own store.
#[derive(Clone, Debug, Default)]
pub struct Health {
    /// The first damage that a read or a compaction has met.
    pub damage: Option<String>,
    /// See [`crate::node::ScrubStats::needs_rebuild`].
    pub blocks_rebuilds: bool,
    /// Whether all other members are linked with this process. Any of them would have refused an old copy.
    pub is_accepted_by_all: bool,
}

/// Why a node does not rebuild its store, or not yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Brake {
    #[error(
        "The node can't rebuild itself, because it can't tell from its data directory which cluster it belongs to. Run \
         `mks storage rebuild` on its machine, and start it again"
    )]
    UnknownCluster,
    #[error(
        "The node can't be rebuilt before the cluster has feature level {REBUILD_LEVEL}. Upgrade all nodes, or replace \
         this one (mks node replace)"
    )]
    OldLevel,
    #[error(
        "No other node has its data. To continue with the readable records, stop the node, run `mks storage rebuild` \
         as its user, and start it again. Or restore a backup"
    )]
    Alone,
    #[error(
        "The node has rebuilt itself {AUTOMATIC_MAX} times in {PERIOD_DAYS} days, so its disk is probably failing. \
         Check the disk, and replace it if it is faulty. In either case, then run `mks node rebuild {}`",
        .0.0
    )]
    Repeated(NodeId),
    #[error("The rebuild waits for {down}, which does not answer. `mks node rebuild {}` starts the rebuild without \
             waiting", .node.0)]
    MemberDown { node: NodeId, down: NodeId },
    #[error("The rebuild waits until {0} has finished its own rebuild")]
    OtherRebuild(NodeId),
}

/// Whether `me` is known to have no other member with which it could compare its records.
fn is_alone(state: Option<&State>, me: NodeId) -> bool {
    state.is_some_and(|state| !state.members.keys().any(|other| *other != me && state.has_living(*other)))
}

impl Order {
    fn requested(is_outdated: bool) -> Self {
        Self { reason: "an operator has asked for it".into(), is_requested: true, is_outdated }
    }

    /// The order of an operator for a stopped node, whose store has the `earlier` order.
    ///
    /// A store's own checks can't show that it is current, so only a node without peers trusts them.
    #[must_use]
    pub fn by_hand(state: Option<&State>, me: NodeId, earlier: Option<&Self>) -> Self {
        Self::requested(!is_alone(state, me) || earlier.is_some_and(|earlier| earlier.is_outdated))
    }

    /// The order that a running node needs.
    #[must_use]
    pub fn due(state: &State, me: NodeId, health: Health) -> Option<Self> {
        if state.rebuilds.requested.contains(&me) {
            return Some(Self::requested(!health.is_accepted_by_all));
        }
        let scrubbed = "a damaged record can't be restored, because no other replica is complete";
        // A crash may have come between the turn and its order.
        let interrupted = state.rebuilds.turns.contains(&me).then_some("a rebuild was interrupted");
        let reason = health.damage.or(health.blocks_rebuilds.then_some(scrubbed).or(interrupted).map(String::from))?;
        Some(Self { reason, is_requested: false, is_outdated: false })
    }

    /// The order with which a process ends after `failure`. `is_requested`: the cluster knows of an operator's request.
    #[must_use]
    pub fn after(failure: Failure, is_requested: bool, state: Option<&State>, me: NodeId) -> Option<Self> {
        let by_hand = || Self::by_hand(state, me, None);
        match failure {
            Failure::Damage(reason) => {
                Some(Self { reason, is_requested, is_outdated: is_requested && by_hand().is_outdated })
            }
            Failure::WrongContent(reason) => Some(Self { reason, is_requested, is_outdated: true }),
            // A second rebuild would end in the same way.
            Failure::Store { is_new: true }
            | Failure::Refusal(Some(Salvage { scope: RebuildScope::Everything, .. })) => None,
            Failure::Store { is_new: false } => is_requested.then(by_hand),
            Failure::Refusal(salvage) => {
                (is_requested || salvage.is_some_and(|salvage| salvage.is_requested)).then(|| Self::requested(true))
            }
        }
    }

    /// Checks the brakes that an operator's request releases. `earlier_ms` has the Unix times of the automatic rebuilds
    /// since the last requested one.
    ///
    /// # Errors
    /// If the rebuild needs a person.
    pub fn check(&self, state: Option<&State>, me: NodeId, earlier_ms: &[u64], now_ms: u64) -> Result<(), Brake> {
        let since_ms = now_ms.saturating_sub(PERIOD_DAYS * 24 * 3_600_000);
        match state {
            _ if self.is_requested => Ok(()),
            None => Err(Brake::UnknownCluster),
            Some(state) if state.level < REBUILD_LEVEL => Err(Brake::OldLevel),
            _ if is_alone(state, me) => Err(Brake::Alone),
            _ if earlier_ms.iter().filter(|at_ms| **at_ms >= since_ms).count() >= AUTOMATIC_MAX => {
                Err(Brake::Repeated(me))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::LEVEL;
    use crate::salvage::Condition;
    use crate::testing::formed;

    const ME: NodeId = NodeId(1);

    fn cluster(nodes: u64) -> State {
        State { level: LEVEL, ..formed(nodes, (1, 1, 1)) }
    }

    #[test]
    fn a_request_trusts_the_store_only_if_no_peer_could_know_better() {
        let by_hand = |state: Option<&State>| Order::by_hand(state, ME, None).is_outdated;
        assert_eq!([by_hand(Some(&cluster(3))), by_hand(None), by_hand(Some(&cluster(1)))], [true, true, false]);
        let mut state = cluster(3);
        state.rebuilds.requested.insert(ME);
        let running = |is_accepted_by_all| Order::due(&state, ME, Health { is_accepted_by_all, ..Health::default() });
        assert_eq!([false, true].map(|all| running(all).unwrap().is_outdated), [true, false]);
    }

    #[test]
    fn only_damage_needs_no_request_and_no_request_repeats_a_rebuild_that_has_failed() {
        let salvage = Salvage { scope: RebuildScope::Everything, condition: Condition::Outdated, is_requested: true };
        for (failure, orders) in [
            (Failure::Damage("a checksum".into()), [Some(false), Some(true)]),
            (Failure::WrongContent("a gap".into()), [Some(true), Some(true)]),
            (Failure::Store { is_new: false }, [None, Some(true)]),
            (Failure::Store { is_new: true }, [None, None]),
            (Failure::Refusal(None), [None, Some(true)]),
            (Failure::Refusal(Some(salvage)), [None, None]),
        ] {
            let order = |is_requested| Order::after(failure.clone(), is_requested, Some(&cluster(3)), ME);
            assert_eq!([false, true].map(|asked| order(asked).map(|order| order.is_outdated)), orders, "{failure:?}");
        }
    }

    #[test]
    fn a_third_rebuild_in_a_week_needs_a_request() {
        const DAY_MS: u64 = 24 * 3_600_000;
        let automatic = Order { is_requested: false, ..Order::requested(false) };
        let check = |order: &Order, day| order.check(Some(&cluster(3)), ME, &[DAY_MS, 2 * DAY_MS], day * DAY_MS);
        assert_eq!([check(&automatic, 8), check(&automatic, 9)], [Err(Brake::Repeated(ME)), Ok(())]);
        assert_eq!(check(&Order::requested(false), 8), Ok(()));
        assert_eq!(automatic.check(Some(&cluster(1)), ME, &[], 0), Err(Brake::Alone));
    }
}
