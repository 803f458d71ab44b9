//! A single ordered queue for all gossip timers.
//!
//! The SWIM library (foca) must get its timers in deadline order, even if the process runs late. Separate tasks per
//! timer could fire out of order under load, which breaks probing. The queue is bounded: each kind of timer appears at
//! most once, or once per member.

use super::codec::Identity;
use crate::model::id::NodeId;
use crate::model::time::MonoUs;
use alloc::collections::BTreeMap;
use foca::Timer;

/// What a gossip timer does when it fires.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum TimerAction {
    /// A timer that the SWIM library (foca) has set.
    Swim(Timer<Identity>),
    /// Try to contact the members that seem dead.
    Announce,
}

/// The kind of a gossip timer. If two timers have the same deadline, the variant that is declared first fires first.
/// SWIM probing depends on this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum TimerKind {
    Indirect,
    Probe,
    Suspicion(NodeId),
    SwimAnnounce,
    SwimGossip,
    Forget(NodeId),
    SwimAnnounceDown,
    Announce,
}

impl TimerAction {
    const fn slot(&self) -> TimerKind {
        match self {
            Self::Announce => TimerKind::Announce,
            Self::Swim(timer) => match timer {
                Timer::SendIndirectProbe { .. } => TimerKind::Indirect,
                Timer::ProbeRandomMember(_) => TimerKind::Probe,
                Timer::ChangeSuspectToDown { member_id, .. } => TimerKind::Suspicion(member_id.node),
                Timer::PeriodicAnnounce(_) => TimerKind::SwimAnnounce,
                Timer::PeriodicGossip(_) => TimerKind::SwimGossip,
                Timer::RemoveDown(id) => TimerKind::Forget(id.node),
                Timer::PeriodicAnnounceDown(_) => TimerKind::SwimAnnounceDown,
            },
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Timers {
    queue: BTreeMap<(MonoUs, TimerKind), TimerAction>,
    at: BTreeMap<TimerKind, MonoUs>,
}

impl Timers {
    /// Schedules a gossip timer for the time `at`, replacing any pending timer of the same kind.
    ///
    /// An identical timer is never postponed. Otherwise each failed probe would restart the suspicion timer, and delay
    /// declaring the member down.
    pub(super) fn set(&mut self, at: MonoUs, due: TimerAction) {
        let slot = due.slot();
        if let Some(&earlier) = self.at.get(&slot) {
            if self.queue.get(&(earlier, slot)) == Some(&due) && earlier <= at {
                return;
            }
            self.queue.remove(&(earlier, slot));
        }
        self.at.insert(slot, at);
        self.queue.insert((at, slot), due);
    }

    /// Takes the earliest timer that is due at `now`.
    pub(super) fn pop(&mut self, now: MonoUs) -> Option<TimerAction> {
        let first = self.queue.first_entry()?;
        if first.key().0 > now {
            return None;
        }
        let ((_, slot), due) = first.remove_entry();
        self.at.remove(&slot);
        Some(due)
    }

    /// When the earliest timer is due.
    pub(super) fn next(&self) -> Option<MonoUs> {
        self.queue.first_key_value().map(|((at, _), _)| *at)
    }

    /// Cancels the timers of a node that is no longer a member.
    pub(super) fn forget(&mut self, node: NodeId) {
        for slot in [TimerKind::Suspicion(node), TimerKind::Forget(node)] {
            if let Some(at) = self.at.remove(&slot) {
                self.queue.remove(&(at, slot));
            }
        }
    }

    /// Number of pending timers.
    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        debug_assert_eq!(self.queue.len(), self.at.len());
        self.queue.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::id::Incarnation;
    use alloc::vec::Vec;
    use proptest::prelude::*;

    fn id(node: u64) -> Identity {
        Identity::new(NodeId(node), Incarnation(1))
    }

    fn suspicion(node: u64, incarnation: u16) -> TimerAction {
        TimerAction::Swim(Timer::ChangeSuspectToDown { member_id: id(node), incarnation, token: 0 })
    }

    fn any_due() -> impl Strategy<Value = TimerAction> {
        prop_oneof![
            any::<u8>().prop_map(|token| TimerAction::Swim(Timer::ProbeRandomMember(token))),
            any::<u8>().prop_map(|token| TimerAction::Swim(Timer::SendIndirectProbe { probed_id: id(1), token })),
            any::<u8>().prop_map(|token| TimerAction::Swim(Timer::PeriodicGossip(token))),
            (1u64..4, 0u16..3).prop_map(|(node, incarnation)| suspicion(node, incarnation)),
            Just(TimerAction::Announce),
        ]
    }

    proptest! {
        #[test]
        fn timers_fire_in_order_and_the_queue_stays_bounded(
            set in prop::collection::vec((0u64..1_000, any_due()), 0..300)
        ) {
            let mut timers = Timers::default();
            for (at, due) in set {
                timers.set(at, due);
                prop_assert!(timers.len() <= 4 + 3, "one slot per kind and one per suspect");
            }
            let mut last = 0;
            while let Some(at) = timers.next() {
                prop_assert!(at >= last);
                prop_assert!(at == 0 || timers.pop(at - 1).is_none(), "no timer fires early");
                prop_assert!(timers.pop(at).is_some());
                last = at;
            }
            prop_assert_eq!(timers.len(), 0);
        }
    }

    #[test]
    fn at_equal_deadlines_the_indirect_probe_fires_before_the_next_probe() {
        let mut timers = Timers::default();
        let probe = TimerAction::Swim(Timer::ProbeRandomMember(0));
        let indirect = TimerAction::Swim(Timer::SendIndirectProbe { probed_id: id(1), token: 0 });
        timers.set(5, probe.clone());
        timers.set(5, indirect.clone());
        let order: Vec<_> = core::iter::from_fn(|| timers.pop(5)).collect();
        assert_eq!(order, [indirect, probe]);
    }

    #[test]
    fn a_repeated_suspicion_keeps_its_deadline() {
        let mut timers = Timers::default();
        timers.set(10, suspicion(1, 0));
        timers.set(20, suspicion(1, 0));
        assert_eq!(timers.next(), Some(10));
    }

    #[test]
    fn a_new_suspicion_after_a_refutation_gets_its_full_time() {
        let mut timers = Timers::default();
        timers.set(10, suspicion(1, 0));
        timers.set(20, suspicion(1, 1));
        assert_eq!((timers.next(), timers.len()), (Some(20), 1));
    }
}
