//! Schedules the tasks of anti-entropy.

use super::{AntiEntropy, IN_PROGRESS, RETRIES_MAX, SyncNeighbors, WaitingFor};
use crate::model::impossible::impossible;
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::agenda::{self, Due};
use crate::node::subsystems::comparison::Pair;
use crate::node::subsystems::tombstone_gc::TombstoneGc;
use crate::protocol::message::Tag;

/// An answer is late after this many microseconds.
const LATE_US: u64 = 1_000_000;

#[derive(Debug)]
pub(super) enum Task {
    /// Continue a comparison that has waited for the rate limit, or for writes in flight.
    Continue(Tag),
    /// Note that the answer to a request is late.
    MarkLate(Tag),
    /// Abort an anti-entropy comparison that has timed out.
    GiveUp(Tag),
    /// The task of running anti-entropy on a partition with a peer, after this node or the peer missed writes.
    CompareMissing(Pair),
    /// The task of starting an anti-entropy comparison that was explicitly requested or needs a retry. The number is
    /// its index in the queue of such comparisons.
    CompareDemanded(usize),
    /// Start the periodic comparison of a partition with another owner.
    ComparePeriodic { due: MonoUs, pair: Pair },
}

impl AntiEntropy {
    /// All pending anti-entropy tasks. Of those that are due, the first in the list runs first.
    pub(super) fn agenda(&self, view: &NodeView, gc: &TombstoneGc) -> impl Iterator<Item = Due<Task>> {
        let within_budget = self.budget.ready_at(view.limits.sync_bytes_per_second);
        let late_before_deadline_us = (view.limits.sync_answer_ms * 1_000).saturating_sub(LATE_US);
        let running = self.running.iter().map(move |(tag, running)| match running.waits {
            WaitingFor::Budget(_) => Due { at: within_budget, task: Task::Continue(*tag) },
            WaitingFor::Writes(at, _) => Due { at, task: Task::Continue(*tag) },
            WaitingFor::Answer(_) if !running.is_late => {
                Due { at: running.deadline.saturating_sub(late_before_deadline_us), task: Task::MarkLate(*tag) }
            }
            WaitingFor::Disk(_) | WaitingFor::Answer(_) => Due { at: running.deadline, task: Task::GiveUp(*tag) },
        });
        running.chain(self.next_comparisons(view, gc).into_iter().flatten())
    }

    /// Returns the scheduled tasks that each start an anti-entropy comparison. Returns `None` if no slot is free.
    fn next_comparisons(&self, view: &NodeView, gc: &TombstoneGc) -> Option<impl Iterator<Item = Due<Task>>> {
        let slots = self.slots(view);
        if !slots.admits_any() {
            return None;
        }
        let missing = self.next_missed_write(view, |owner| view.is_linked(owner) && slots.admits(owner));
        let missing = missing.map(|(at, pair)| Due { at, task: Task::CompareMissing(pair) });
        let periodic = self.due.iter().find(|(_, pair)| slots.admits(pair.1)).map(|(at, pair)| {
            let task = Task::ComparePeriodic { due: *at, pair: *pair };
            Due { at: *at, task }
        });
        let demands = self.demands.ready(move |pair| slots.admits(pair.1) && self.is_ready(view, gc, pair));
        let demanded = demands.map(|(index, partition, at)| Due {
            at: self.served_partitions.turn(partition, at),
            task: Task::CompareDemanded(index),
        });
        Some(missing.into_iter().chain(demanded).chain(periodic))
    }

    pub(super) fn next_due(&self, view: &NodeView, gc: &TombstoneGc, now: MonoUs) -> Option<Task> {
        agenda::next_due(self.agenda(view, gc), now)
    }

    pub(super) fn run_task(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut SyncNeighbors<'_>, task: Task) {
        match task {
            Task::Continue(tag) => {
                let running = self.running.get_mut(&tag);
                let waits = running.map(|running| core::mem::replace(&mut running.waits, WaitingFor::Disk(0)));
                match waits {
                    Some(WaitingFor::Budget(ask)) => self.send_request(cx, tag, ask),
                    Some(WaitingFor::Writes(_, work)) => Self::start_read(cx, tag, work),
                    _ => impossible(),
                }
            }
            Task::MarkLate(tag) => {
                self.running.entry(tag).and_modify(|running| running.is_late = true);
            }
            Task::GiveUp(tag) => self.fail(cx, neighbors, tag),
            Task::CompareMissing(pair) => {
                self.missing.set(pair, IN_PROGRESS);
                self.start(cx, neighbors.gc, pair, Some(RETRIES_MAX));
            }
            Task::CompareDemanded(index) => self.start_demanded(cx, neighbors.gc, index),
            Task::ComparePeriodic { due, pair } => {
                self.due.remove(&(due, pair));
                let is_wanted = cx.view.is_linked(pair.1) && is_periodic(cx.view, pair);
                if is_wanted && !self.is_running(pair) && neighbors.gc.comparable_epoch(cx.view, pair.0).is_some() {
                    self.start(cx, neighbors.gc, pair, None);
                } else {
                    self.reschedule(cx, pair);
                }
            }
        }
    }

    fn start_demanded(&mut self, cx: &mut NodeContext<'_>, gc: &TombstoneGc, index: usize) {
        let Some((pair, retries)) = self.demands.take(index) else { return };
        if cx.view.is_linked(pair.1) {
            self.start(cx, gc, pair, Some(retries));
            return;
        }
        self.stats.failed += 1;
        self.stats.given_up += 1;
        self.end_missed_write_repair(cx.view, cx.now.mono_us, pair, false);
    }
}

/// An owner compares regularly with those in its region, and with the one that has its place in each other region.
fn is_periodic(view: &NodeView, (partition, other): Pair) -> bool {
    let regions = &view.state.regions;
    let place = |node| view.state.copies_at(node, partition).and_then(|place| place.checked_rem(regions.copies));
    regions.of(other) == regions.of(view.me) || view.state.change.is_some() || place(other) == place(view.me)
}
