//! Schedules the tasks of anti-entropy.

use super::{IN_PROGRESS, Pair, RETRIES_MAX, WaitingFor};
use crate::model::time::MonoUs;
use crate::node::background::agenda::{self, Due};
use crate::node::{Node, Step};
use crate::protocol::message::Tag;

#[derive(Debug)]
enum Task {
    /// Send a request that the rate limit has delayed.
    SendRequest(Tag),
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

impl Node {
    /// All pending anti-entropy tasks. Of those that are due, the first in the list runs first.
    fn sync_agenda(&self) -> impl Iterator<Item = Due<Task>> {
        let sync = &self.anti_entropy;
        let within_budget = sync.budget.ready_at(self.limits.sync_bytes_per_second);
        let running = sync.running.iter().map(move |(tag, running)| match running.waits {
            WaitingFor::Budget(_) => Due { at: within_budget, task: Task::SendRequest(*tag) },
            WaitingFor::Disk(_) | WaitingFor::Answer(_) => Due { at: running.deadline, task: Task::GiveUp(*tag) },
        });
        running.chain(self.next_comparisons().into_iter().flatten())
    }

    /// Returns the scheduled tasks that each start an anti-entropy comparison. Returns `None` if `sync_sessions_max`
    /// comparisons are already running.
    fn next_comparisons(&self) -> Option<impl Iterator<Item = Due<Task>>> {
        let sync = &self.anti_entropy;
        if sync.running.len() >= self.limits.sync_sessions_max {
            return None;
        }
        let missing = self.sync_missing_next().map(|(at, pair)| Due { at, task: Task::CompareMissing(pair) });
        let demands = sync.demands.ready(|pair| self.sync_is_ready(pair));
        let demanded = demands.map(|(index, at)| Due { at, task: Task::CompareDemanded(index) });
        let periodic = sync.due.first().map(|(at, pair)| {
            let task = Task::ComparePeriodic { due: *at, pair: *pair };
            Due { at: *at, task }
        });
        Some(missing.into_iter().chain(demanded).chain(periodic))
    }

    /// When [`Self::sync_tick`] must run next.
    pub(crate) fn sync_wake(&self) -> Option<MonoUs> {
        agenda::next_wake(self.sync_agenda())
    }

    /// Runs all anti-entropy tasks that are due.
    pub(crate) fn sync_tick(&mut self, step: &mut Step<'_>) {
        self.sync_missing(step.now.mono_us);
        while let Some(task) = self.sync_due(step.now.mono_us) {
            self.sync_do(step, task);
        }
    }

    fn sync_due(&self, now: MonoUs) -> Option<Task> {
        agenda::next_due(self.sync_agenda(), now)
    }

    fn sync_do(&mut self, step: &mut Step<'_>, task: Task) {
        match task {
            Task::SendRequest(tag) => {
                let running = self.anti_entropy.running.get_mut(&tag);
                let waits = running.map(|running| core::mem::replace(&mut running.waits, WaitingFor::Disk(0)));
                if let Some(WaitingFor::Budget(ask)) = waits {
                    self.sync_send_request(step, tag, ask);
                }
            }
            Task::GiveUp(tag) => self.sync_failed(step, tag),
            Task::CompareMissing(pair) => {
                self.anti_entropy.missing.set(pair, IN_PROGRESS);
                self.sync_start(step, pair, Some(RETRIES_MAX));
            }
            Task::CompareDemanded(index) => self.sync_start_demanded(step, index),
            Task::ComparePeriodic { due, pair } => {
                self.anti_entropy.due.remove(&(due, pair));
                if self.is_linked(pair.1) && self.sync_is_ready(&pair) {
                    self.sync_start(step, pair, None);
                } else {
                    self.sync_reschedule(step, pair);
                }
            }
        }
    }

    fn sync_start_demanded(&mut self, step: &mut Step<'_>, index: usize) {
        let Some((pair, retries)) = self.anti_entropy.demands.take(index) else { return };
        if self.is_linked(pair.1) {
            self.sync_start(step, pair, Some(retries));
            return;
        }
        self.anti_entropy.stats.failed += 1;
        self.anti_entropy.stats.given_up += 1;
        self.sync_missing_ended(step.now.mono_us, pair, false);
    }
}
