//! Schedules the tasks of the scrubber.

use super::fetch::FETCHES_MAX;
use super::{Action, Scrubber};
use crate::model::id::{PartitionId, Place};
use crate::model::limits::Limits;
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::subsystems::agenda::{self, Due};
use crate::protocol::job::{Pass, ScrubJob, ScrubProgress, ScrubWork};
use crate::protocol::message::Tag;

#[derive(Debug)]
enum Task {
    /// Abort the fetch of a damaged record, because an owner has not answered in time.
    GiveUpFetch(Tag),
    /// Fetch the first queued damaged record from the other owners.
    StartFetch,
    /// Report the altered records that too few other owners have.
    ReportAltered,
    /// Compare a partition with its other owners, because the local records may be corrupt.
    Compare(PartitionId),
    /// Run anti-entropy on the partition of a record that was repaired after corruption. This fetches the writes that
    /// were in flight during the repair. The task is due once those writes have ended.
    CompareRestored,
    /// Remove the on-disk "unverified" marks of repaired records, now that anti-entropy has brought them up to date.
    TrustComplete,
    /// Store the progress.
    Save,
    /// Reread a bucket that looked damaged in a scan, to rule out a concurrent write as the cause.
    CheckSuspect,
    /// Check stored records for corruption, starting at this partition and bucket.
    Scan(Place),
    /// Start a full scrub, which checks all records of this node for corruption.
    StartPass,
}

impl Scrubber {
    /// All pending scrub tasks. Of those that are due, the first in the list runs first.
    fn agenda(&self, limits: &Limits) -> impl Iterator<Item = Due<Task>> {
        let late = self.fetches.iter().map(|(tag, fetch)| Due { at: fetch.deadline, task: Task::GiveUpFetch(*tag) });
        let has_capacity = self.fetches.len() < FETCHES_MAX;
        let damaged = if has_capacity { self.damaged.front() } else { None };
        let fetch = damaged.map(|damaged| Due { at: damaged.fetch_at, task: Task::StartFetch });
        let distrusted = self.distrusted.iter();
        let compare = distrusted.map(|(partition, d)| Due { at: d.retry_at, task: Task::Compare(*partition) });
        // Find the next repaired record that needs an anti-entropy check. The queue is sorted by due time.
        let restored = self.restored.iter().find(|restored| !restored.is_compared);
        let compare_restored = restored.map(|r| Due { at: r.writes_end, task: Task::CompareRestored });
        let trust = (!self.complete.is_empty()).then_some(Due { at: 0, task: Task::TrustComplete });
        let save = self.must_save.then_some(Due { at: 0, task: Task::Save });
        let read = self.next_read(limits);
        let altered = self.altered.first().map(|_| Due { at: self.report_altered_at, task: Task::ReportAltered });
        late.chain(fetch).chain(altered).chain(compare).chain(compare_restored).chain(trust).chain(save).chain(read)
    }

    /// The scrubber's next disk read. Buckets that looked damaged come first, then scrubs that an operator requested,
    /// then the periodic scrub. Only one read runs at a time.
    fn next_read(&self, limits: &Limits) -> Option<Due<Task>> {
        if self.jobs.values().any(|work| matches!(work, ScrubWork::Scan { .. } | ScrubWork::Check { .. })) {
            return None;
        }
        if !self.suspects.is_empty() {
            return Some(Due { at: 0, task: Task::CheckSuspect });
        }
        if let Some(place) = self.requested.front() {
            return Some(Due { at: 0, task: Task::Scan(*place) });
        }
        let within_budget = self.budget.ready_at(limits.scrub_bytes_per_second);
        match self.pass {
            _ if self.owned.is_empty() => None,
            Some(pass) => Some(Due { at: within_budget, task: Task::Scan(pass.next) }),
            None => Some(Due { at: self.next_pass.max(within_budget), task: Task::StartPass }),
        }
    }

    /// When the scrubber's next task is due.
    pub(super) fn next_task_at(&self, limits: &Limits) -> Option<MonoUs> {
        agenda::next_wake(self.agenda(limits))
    }

    /// Runs due tasks until one yields an action. `None`: no more tasks are due.
    pub(super) fn poll(&mut self, cx: &mut NodeContext<'_>) -> Option<Action> {
        while let Some(task) = self.next_due(cx) {
            // On a slow disk one read of the periodic scrub follows the other, and this is the only idle moment.
            if matches!(task, Task::Scan(_)) {
                self.release_operator_if_idle();
            }
            let action = self.start(cx, task);
            if action.is_some() {
                return action;
            }
        }
        self.release_operator_if_idle();
        None
    }

    /// Ends the scrub that an operator requested, once its reads and the repairs that they caused are done.
    fn release_operator_if_idle(&mut self) {
        let is_idle =
            self.suspects.is_empty() && self.requested.is_empty() && self.jobs.is_empty() && self.fetches.is_empty();
        self.operator_waits &= !is_idle;
    }

    fn next_due(&self, cx: &NodeContext<'_>) -> Option<Task> {
        agenda::next_due(self.agenda(&cx.view.limits), cx.now.mono_us)
    }

    fn start(&mut self, cx: &mut NodeContext<'_>, task: Task) -> Option<Action> {
        match task {
            Task::GiveUpFetch(tag) => {
                self.give_up_fetch(cx, tag);
                None
            }
            Task::StartFetch => self.start_fetch(cx),
            Task::ReportAltered => {
                let me = [cx.view.me];
                self.altered.retain(|place| Self::report_if_lost(cx, *place, &me));
                self.report_altered_at = cx.now.mono_us + cx.view.limits.hint_retry_ms * 1_000;
                None
            }
            Task::Compare(partition) => {
                self.compare(cx, partition);
                let owners = self.distrusted.get(&partition)?.owners_left.clone();
                Some(Action::Compare { partition, owners })
            }
            Task::CompareRestored => {
                let restored = self.restored.iter_mut().find(|restored| !restored.is_compared)?;
                restored.is_compared = true;
                let place = restored.key.place(cx.view.state.partition_bits);
                Some(self.distrust(cx, place))
            }
            Task::TrustComplete => {
                let mut keys = core::mem::take(&mut self.complete);
                keys.retain(|key| !self.may_lack_writes(key));
                let is_any = !keys.is_empty();
                is_any.then(|| self.disk_job(cx, ScrubWork::Trust { keys }))
            }
            Task::Save => {
                (self.must_save, self.saved_at) = (false, cx.now.mono_us);
                let progress = ScrubProgress { pass: self.pass, ended_ms: self.stats.last_pass_ms };
                Some(self.disk_job(cx, ScrubWork::Save(progress)))
            }
            Task::CheckSuspect => {
                let Place { partition, bucket } = self.suspects.pop_front()?;
                Some(self.disk_job(cx, ScrubWork::Check { partition, bucket }))
            }
            Task::Scan(Place { partition, bucket }) => Some(self.disk_job(cx, ScrubWork::Scan { partition, bucket })),
            Task::StartPass => {
                let next = Place { partition: self.partition_after(self.last_read)?, bucket: 0 };
                self.next_pass = cx.now.mono_us + cx.view.limits.scrub_period_ms * 1_000;
                self.saved_at = cx.now.mono_us;
                self.pass = Some(Pass { next, partitions_left: self.owned.len() });
                None
            }
        }
    }

    pub(super) fn disk_job(&mut self, cx: &mut NodeContext<'_>, work: ScrubWork) -> Action {
        let job = cx.serial.job();
        self.jobs.insert(job, work.clone());
        Action::Disk(ScrubJob { job, work })
    }
}
