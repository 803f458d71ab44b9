//! Connects the subsystems: lends each its neighbors, and wakes them in a fixed order.
//!
//! Each `with_` method calls one subsystem, and shows all else that this subsystem can read or change.

use super::shared::context::{NodeContext, context};
use super::shared::jobs::JobFor;
use super::shared::view::NodeView;
use super::subsystems::Subsystem;
use super::subsystems::acceptor::Acceptor;
use super::subsystems::anti_entropy::{AntiEntropy, SyncNeighbors};
use super::subsystems::comparison::{FullComparisons, Pair, SyncPurpose};
use super::subsystems::hints::{HintNeighbors, Hints};
use super::subsystems::local_store::{admit_key, submit_repairs};
use super::subsystems::moves::{MoveNeighbors, MovePreconditions, Moves};
use super::subsystems::proposer::{Proposer, ProposerNeighbors, RoundAction};
use super::subsystems::scrub::{ScrubNeighbors, Scrubber};
use super::subsystems::tombstone_gc::{GcNeighbors, GcPreconditions, TombstoneGc};
use super::{Node, Step};
use crate::model::id::{Key, NodeId, PartitionId};
use crate::model::record::Record;
use crate::model::time::MonoUs;
use crate::port::Durability;
use crate::protocol::write::Write;
use crate::replica::sync::CopyCursor;
use alloc::vec::Vec;

/// An event that every [`Subsystem`] handles.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Signal {
    Tick,
    StateChange,
}

impl Signal {
    fn deliver<S: Subsystem>(self, to: &mut S, cx: &mut NodeContext<'_>, neighbors: &mut S::Neighbors<'_>) {
        match self {
            Self::Tick => to.tick(cx, neighbors),
            Self::StateChange => to.on_state_change(cx, neighbors),
        }
    }
}

/// Names a subsystem. Each is in one of the two lists for ticks, and in one of the two for a new cluster state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SubsystemId {
    Scrub,
    Moves,
    TombstoneGc,
    Acceptor,
    Hints,
    AntiEntropy,
    Proposer,
}

impl SubsystemId {
    /// The subsystems that tick first, because clients wait for them.
    pub(crate) const FOREGROUND: &[Self] = &[Self::Acceptor, Self::Proposer];
    /// The subsystems that tick afterwards. Anti-entropy is last: with many partitions, it would starve moves and GC.
    pub(crate) const BACKGROUND: &[Self] =
        &[Self::Hints, Self::Scrub, Self::Moves, Self::TombstoneGc, Self::AntiEntropy];

    /// The subsystems that hear of a new cluster state before the node serves the requests that waited for it.
    pub(crate) const FOR_OWNER: &[Self] =
        &[Self::Acceptor, Self::AntiEntropy, Self::Scrub, Self::Moves, Self::TombstoneGc];
    /// The subsystems that hear of a new cluster state after the node has restarted its waiting operations.
    pub(crate) const FOR_COORDINATOR: &[Self] = &[Self::Proposer, Self::Hints];

    /// The subsystems that also tick after each new cluster state, because the cluster waits for their reports.
    pub(crate) const REPORTING: &[Self] = &[Self::Moves, Self::TombstoneGc];
}

impl Node {
    /// Passes a signal to the given subsystems, in their order.
    pub(crate) fn notify(&mut self, step: &mut Step<'_>, signal: Signal, subsystems: &[SubsystemId]) {
        for id in subsystems {
            match id {
                SubsystemId::Scrub => self.with_scrub(step, |to, cx, neighbors| signal.deliver(to, cx, neighbors)),
                SubsystemId::Moves => self.with_moves(step, |to, cx, neighbors| signal.deliver(to, cx, neighbors)),
                SubsystemId::TombstoneGc => self.with_gc(step, |to, cx, neighbors| signal.deliver(to, cx, neighbors)),
                SubsystemId::Acceptor => signal.deliver(&mut self.acceptor, &mut context!(self, step), &mut ()),
                SubsystemId::Hints => signal.deliver(&mut self.hints, &mut context!(self, step), &mut ()),
                SubsystemId::AntiEntropy => {
                    self.with_anti_entropy(step, |to, cx, neighbors| signal.deliver(to, cx, neighbors))
                }
                SubsystemId::Proposer => {
                    self.with_proposer(step, |to, cx, neighbors| signal.deliver(to, cx, neighbors))
                }
            }
        }
    }

    /// The earliest time at which a subsystem needs a tick.
    pub(crate) fn subsystems_wake(&self) -> Option<MonoUs> {
        let view = &self.view;
        let can_compare = self.anti_entropy.has_capacity(view);
        let wake = |id: &SubsystemId| match id {
            SubsystemId::Scrub => self.scrub.next_wake(view, ()),
            SubsystemId::Moves => {
                self.moves.next_wake(view, MovePreconditions { can_compare, has_hints: self.hints.delay_leaving(view) })
            }
            SubsystemId::TombstoneGc => {
                self.gc.next_wake(view, GcPreconditions { jobs: &self.jobs, moves: &self.moves, can_compare })
            }
            SubsystemId::Acceptor => self.acceptor.next_wake(view, ()),
            SubsystemId::Hints => self.hints.next_wake(view, ()),
            SubsystemId::AntiEntropy => self.anti_entropy.next_wake(view, &self.gc),
            SubsystemId::Proposer => self.proposer.next_wake(view, ()),
        };
        SubsystemId::FOREGROUND.iter().chain(SubsystemId::BACKGROUND).filter_map(wake).min()
    }

    pub(crate) fn with_scrub<T>(
        &mut self,
        step: &mut Step<'_>,
        call: impl FnOnce(&mut Scrubber, &mut NodeContext<'_>, &mut dyn ScrubNeighbors) -> T,
    ) -> T {
        let rest = AroundMoves {
            gc: &mut self.gc,
            acceptor: &mut self.acceptor,
            hints: &self.hints,
            anti_entropy: &mut self.anti_entropy,
        };
        let mut neighbors = AroundScrub { moves: &mut self.moves, rest };
        call(&mut self.scrub, &mut context!(self, step), &mut neighbors)
    }

    pub(crate) fn with_moves<T>(
        &mut self,
        step: &mut Step<'_>,
        call: impl FnOnce(&mut Moves, &mut NodeContext<'_>, &mut dyn MoveNeighbors) -> T,
    ) -> T {
        let mut neighbors = AroundMoves {
            gc: &mut self.gc,
            acceptor: &mut self.acceptor,
            hints: &self.hints,
            anti_entropy: &mut self.anti_entropy,
        };
        call(&mut self.moves, &mut context!(self, step), &mut neighbors)
    }

    pub(crate) fn with_gc<T>(
        &mut self,
        step: &mut Step<'_>,
        call: impl FnOnce(&mut TombstoneGc, &mut NodeContext<'_>, &mut GcNeighbors<'_>) -> T,
    ) -> T {
        let mut neighbors = GcNeighbors {
            ops: &self.ops,
            scrub: &self.scrub,
            moves: &self.moves,
            anti_entropy: &mut self.anti_entropy,
        };
        call(&mut self.gc, &mut context!(self, step), &mut neighbors)
    }

    pub(crate) fn with_hints<T>(
        &mut self,
        step: &mut Step<'_>,
        call: impl FnOnce(&mut Hints, &mut NodeContext<'_>, &mut HintNeighbors<'_>) -> T,
    ) -> T {
        let mut neighbors = HintNeighbors { moves: &self.moves, acceptor: &mut self.acceptor };
        call(&mut self.hints, &mut context!(self, step), &mut neighbors)
    }

    pub(crate) fn with_anti_entropy<T>(
        &mut self,
        step: &mut Step<'_>,
        call: impl FnOnce(&mut AntiEntropy, &mut NodeContext<'_>, &mut SyncNeighbors<'_>) -> T,
    ) -> T {
        let mut compared_for_backups = Vec::new();
        let mut neighbors = SyncNeighbors {
            scrub: &mut self.scrub,
            moves: &mut self.moves,
            gc: &mut self.gc,
            acceptor: &mut self.acceptor,
            hints: &mut self.hints,
            forked: &mut self.forked,
            compared_for_backups: &mut compared_for_backups,
        };
        let result = call(&mut self.anti_entropy, &mut context!(self, step), &mut neighbors);
        for (attempt, pair) in compared_for_backups {
            self.pack_compared(step, attempt, pair);
        }
        self.offer_slot_to_packs(step);
        result
    }

    pub(crate) fn with_proposer<T>(
        &mut self,
        step: &mut Step<'_>,
        call: impl FnOnce(&mut Proposer, &mut NodeContext<'_>, &mut ProposerNeighbors<'_>) -> T,
    ) -> T {
        let mut actions = Vec::new();
        let mut neighbors = ProposerNeighbors {
            ops: &mut self.ops,
            gc: &self.gc,
            acceptor: &self.acceptor,
            hints: &mut self.hints,
            actions: &mut actions,
        };
        let result = call(&mut self.proposer, &mut context!(self, step), &mut neighbors);
        for action in actions {
            self.execute_round_action(step, action);
        }
        result
    }

    fn execute_round_action(&mut self, step: &mut Step<'_>, action: RoundAction) {
        match action {
            RoundAction::Ask { to, ask } => self.ask_owners(step, to, |_| ask.clone()),
            RoundAction::Finish { tag, reply } => self.finish(step, tag, reply),
            RoundAction::NoteFound { tag, bytes } => self.note_found(tag, bytes),
            RoundAction::RejectBusy(tag) => self.reject_busy(step, tag),
            RoundAction::GiveWayIfSlow { key, requests } => self.give_way_if_slow(step, &key, requests),
            RoundAction::Start { key, above } => {
                self.with_proposer(step, |proposer, cx, neighbors| proposer.start_round(cx, neighbors, key, above))
            }
            RoundAction::Retry(tag) => {
                self.with_proposer(step, |proposer, cx, neighbors| proposer.retry_round(cx, neighbors, tag))
            }
            RoundAction::RetryIfIdle(tag) => {
                self.with_proposer(step, |proposer, cx, neighbors| proposer.retry_if_idle(cx, neighbors, tag))
            }
            RoundAction::Wake(key) => {
                self.with_proposer(step, |proposer, cx, neighbors| proposer.wake(cx, neighbors, key))
            }
            RoundAction::KeepWaiting(tag) => self.keep_waiting(step, tag),
            RoundAction::Settle { key, attempt } => self.settle_for_waiters(step, key, attempt),
        }
    }
}

/// The subsystems behind [`MoveNeighbors`].
struct AroundMoves<'a> {
    gc: &'a mut TombstoneGc,
    acceptor: &'a mut Acceptor,
    hints: &'a Hints,
    anti_entropy: &'a mut AntiEntropy,
}

impl MoveNeighbors for AroundMoves<'_> {
    fn can_compare(&self, view: &NodeView) -> bool {
        self.anti_entropy.has_capacity(view)
    }

    fn start_comparison(
        &mut self,
        cx: &mut NodeContext<'_>,
        pair: Pair,
        purpose: SyncPurpose,
        copy: Option<CopyCursor>,
    ) -> bool {
        let comparable = self.gc.comparable_epoch(cx.view, pair.0);
        self.anti_entropy.start_full(cx, pair, purpose, comparable, copy)
    }

    fn has_hints(&self, view: &NodeView) -> bool {
        self.hints.delay_leaving(view)
    }

    fn store_inherited_promises(&mut self, cx: &mut NodeContext<'_>) -> bool {
        self.acceptor.store_inherited(cx)
    }

    fn merge(
        &mut self,
        cx: &mut NodeContext<'_>,
        moves: &Moves,
        origin: JobFor,
        key: &Key,
        record: Record,
    ) -> Option<usize> {
        let policy = admit_key(cx, moves, key).ok()?;
        let writes = Write::repairs_of(cx.view.state.epoch, key, record, Durability::Sync);
        let count = writes.len();
        submit_repairs(cx, self.acceptor, origin, writes, policy);
        Some(count)
    }

    fn on_partition_dropped(&mut self, cx: &NodeContext<'_>, moves: &Moves, partition: PartitionId) {
        self.gc.on_partition_dropped(cx, moves, partition);
    }
}

/// The subsystems behind [`ScrubNeighbors`].
struct AroundScrub<'a> {
    moves: &'a mut Moves,
    rest: AroundMoves<'a>,
}

impl ScrubNeighbors for AroundScrub<'_> {
    fn compare_soon(&mut self, view: &NodeView, partition: PartitionId, is_wanted: &dyn Fn(NodeId) -> bool) {
        self.rest.anti_entropy.compare_soon(view, partition, is_wanted);
    }

    fn restart_comparisons(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId) {
        self.rest.anti_entropy.restart_partition(cx, partition);
    }

    fn hand_over(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId, copies: u8) {
        self.moves.schedule_handovers(cx, alloc::vec![(partition, copies)]);
        self.moves.tick(cx, &mut self.rest);
    }
}

#[cfg(test)]
mod tests {
    use super::SubsystemId;

    #[test]
    fn each_subsystem_that_ticks_hears_of_a_new_cluster_state_once() {
        let mut ticking = [SubsystemId::FOREGROUND, SubsystemId::BACKGROUND].concat();
        let mut hearing = [SubsystemId::FOR_OWNER, SubsystemId::FOR_COORDINATOR].concat();
        ticking.sort();
        hearing.sort();
        assert_eq!(ticking, hearing);
        assert!(ticking.is_sorted_by(|a, b| a < b));
    }
}
