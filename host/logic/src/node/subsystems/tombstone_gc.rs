//! Tombstone GC: removes tombstones once no older version of their keys can reach any owner.
//!
//! This node reports to the cluster when it has no writes or hints left from an old epoch. Once all members have
//! reported an epoch, the node refuses late writes from that epoch. The node compares its partitions with their other
//! owners, so that the partitions' GC watermarks can advance. It then purges the tombstones that a watermark covers.
//!
//! `docs/design/tombstones.md` explains why deleted data can't come back. [`crate::replica::purge`] removes the
//! tombstones from disk.

mod drain;
mod confirm;
mod purge;
mod receipts;
#[cfg(test)]
mod tests;

use super::Subsystem;
use super::agenda::{self, Due};
use super::comparison::FullComparisons;
use super::moves::Moves;
use super::scrub::Scrubber;
use crate::cluster::{Duty, Entry, Watermark};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::{Clocks, Hlc, MonoUs};
use crate::model::version::Version;
use crate::node::SHORT_RETRY_DIVISOR;
use crate::node::op_table::OpTable;
use crate::node::shared::clocks::ClockReading;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::{JobFor, Jobs};
use crate::node::shared::view::NodeView;
use crate::protocol::event::Effect;
use crate::protocol::job::{GcJob, GcOutcome, GcWork, Job, JobId, Purge};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use confirm::Confirming;

/// The value of [`TombstoneGc::purge_at`] while a purge job runs.
const IN_PROGRESS: MonoUs = MonoUs::MAX;
/// For this many recent epochs, the node remembers its hybrid logical clock at the start of the epoch.
const ENTERED_KEPT: usize = 4;

/// Why a node has not yet reported an old epoch (two or more behind) as free of pending writes and hints. Tombstone GC
/// waits for that report.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Undrained {
    /// Tombstone GC is disabled on the node (`limits.tombstone_gc`).
    Off,
    /// The node has restarted recently. It knows nothing about the writes of its previous process, so it reports to
    /// tombstone GC only after two more epochs.
    RecentlyStarted,
    /// Tombstone GC is blocked because the node is still coordinating writes that began in an old cluster epoch.
    Writes,
    /// The node still stores a hint for this owner. The hint is from the epoch that tombstone GC waits for, or from an
    /// earlier epoch.
    Hints(NodeId),
    /// A disk error occurred while the node searched its store for hints from old epochs.
    Store,
    /// The node has reported its old writes and hints as finished, but that Raft entry (`Drained`) is not applied yet.
    Proposed,
}

/// A node's progress in tombstone GC, for status pages and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct GcProgress {
    /// The old epoch that this node has yet to report as finished, if any, and the reason for the delay. Tombstone GC
    /// waits for that report.
    pub undrained: Option<(Epoch, Undrained)>,
    /// The number of partitions that this node must compare with their other owners before their tombstones can be
    /// purged.
    pub confirming: u32,
    /// Partitions that the node has not yet purged up to their GC watermark.
    pub purging: u32,
    /// Tombstones that the node has removed since it started.
    pub purged: u64,
}

/// Whether this node has loaded from disk how far it has purged the tombstones of each partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LoadState {
    Due(MonoUs),
    Loading,
    Loaded,
}

/// The state of this node's next report to tombstone GC. The report says that the node has no writes or hints left from
/// an old epoch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Drain {
    /// The node waits until the given time, and then checks whether any writes or hints from old epochs remain.
    Idle(MonoUs),
    /// A disk job is searching for undelivered hints from an old epoch. Tombstone GC waits until none are left.
    Checking,
    /// The node has no unfinished writes or hints up to this watermark. It reports that by proposing `Drained` to Raft
    /// until the entry is applied.
    Done(Watermark),
}

#[derive(Debug)]
enum Task {
    /// Load from disk the watermark up to which each partition was purged.
    LoadWatermarks,
    /// Mark this epoch as closed. The node has finished all writes that it accepted for the epoch, and refuses new
    /// ones.
    Close(Epoch),
    /// Check whether this node still has in-flight writes or stored hints that are old enough to block tombstone GC.
    /// The argument is the epoch and timestamp up to which GC wants to advance.
    Drain(Watermark),
    /// Remove the tombstones that a partition's GC watermark covers.
    Purge(PartitionId),
    /// Compare the next partitions with their other owners, so that their GC watermarks can advance.
    Compare,
    /// Fsync the records that anti-entropy fetched from other owners in preparation for purging tombstones.
    Flush,
    /// Propose this node's pending tombstone GC reports to the cluster's epoch log.
    Propose,
}

/// Why tombstone GC has submitted a disk job.
#[derive(Clone, Debug)]
enum JobPurpose {
    Watermarks,
    Drain(Watermark),
    Flush(Vec<(PartitionId, Epoch)>),
    Purge(Purge),
    Receipts,
}

/// The parts of the node that tombstone GC works with.
pub(crate) struct GcNeighbors<'a> {
    pub(crate) ops: &'a OpTable,
    pub(crate) scrub: &'a Scrubber,
    pub(crate) moves: &'a Moves,
    pub(crate) anti_entropy: &'a mut dyn FullComparisons,
}

/// What decides which tasks of tombstone GC can start.
pub(crate) struct GcPreconditions<'a> {
    pub(crate) jobs: &'a Jobs,
    pub(crate) moves: &'a Moves,
    /// Whether anti-entropy has room for another comparison.
    pub(crate) can_compare: bool,
}

/// The tombstone GC state of this node.
#[derive(Debug)]
pub(crate) struct TombstoneGc {
    load_state: LoadState,
    /// For each partition, the epoch and timestamp up to which this node has removed tombstones.
    purged: BTreeMap<PartitionId, Watermark>,
    /// Epochs whose new writes this node refuses, each with the last disk job that may still write for that epoch.
    closings: VecDeque<(Epoch, JobId)>,
    /// The latest cluster epoch for which all members have reported, in the epoch log, that they have no in-flight
    /// writes and no undelivered hints.
    closed_in_log: Epoch,
    /// The latest epoch that this node has closed: all accepted writes of the epoch are finished, and new ones are
    /// refused.
    closed: Epoch,
    /// The epoch in which the cluster registered the start of this process, and assigned its incarnation.
    granted: Option<Epoch>,
    /// For each recent epoch, the reading of this node's hybrid logical clock when the node entered that epoch.
    entered: VecDeque<(Epoch, Clocks)>,
    /// Whether this process has advanced its hybrid logical clock to a checked wall time.
    has_advanced_clock: bool,
    /// Every write that this node coordinates from now on, and every hint that it accepts, must have a later timestamp
    /// than this. Tombstone GC relies on this bound.
    promised_clock: Hlc,
    drain: Drain,
    undrained_reason: Undrained,
    /// How many ring changes had begun when this node last checked ([`crate::cluster::State::changes`]).
    changes: u64,
    confirming: BTreeMap<PartitionId, Confirming>,
    due: BTreeSet<(MonoUs, PartitionId)>,
    /// Partitions that were compared with all other owners, and whose received records are not flushed to disk yet.
    unflushed: BTreeSet<PartitionId>,
    unflushed_since: MonoUs,
    /// Partitions that this node has compared with the other owners and fsynced. A partition stays in this set until
    /// its comparison is recorded in the cluster's epoch log.
    flushed: BTreeSet<PartitionId>,
    flushing: bool,
    /// Whether this node must still report that it has deleted the partitions that it no longer owns. Tombstone GC
    /// waits for that report.
    leftover: bool,
    /// Partitions that are due for a tombstone purge. Each purge waits until all disk jobs up to the given id have
    /// ended.
    purging: BTreeMap<PartitionId, JobId>,
    /// When the next purge may start; [`IN_PROGRESS`] while a purge job runs.
    purge_at: MonoUs,
    jobs: BTreeMap<JobId, JobPurpose>,
    /// The earliest time for tombstone GC's next Raft proposal.
    propose_at: MonoUs,
    removed: u64,
    /// When to next delete the expired receipts, which deduplicate retries of causal writes. `None` until this node
    /// has a cluster state.
    receipts_at: Option<MonoUs>,
}

impl Default for TombstoneGc {
    fn default() -> Self {
        Self {
            load_state: LoadState::Due(0),
            purged: BTreeMap::new(),
            closings: VecDeque::new(),
            closed_in_log: Epoch(0),
            closed: Epoch(0),
            granted: None,
            entered: VecDeque::new(),
            has_advanced_clock: false,
            promised_clock: Hlc::ZERO,
            drain: Drain::Idle(0),
            undrained_reason: Undrained::RecentlyStarted,
            changes: 0,
            confirming: BTreeMap::new(),
            due: BTreeSet::new(),
            unflushed: BTreeSet::new(),
            unflushed_since: 0,
            flushed: BTreeSet::new(),
            flushing: false,
            leftover: false,
            purging: BTreeMap::new(),
            purge_at: 0,
            jobs: BTreeMap::new(),
            propose_at: 0,
            removed: 0,
            receipts_at: None,
        }
    }
}

impl TombstoneGc {
    /// Returns the epoch and timestamp up to which this node has removed a partition's tombstones.
    pub(crate) fn purged(&self, partition: PartitionId) -> Watermark {
        self.purged.get(&partition).copied().unwrap_or_default()
    }

    /// Clears a partition's tombstone GC progress from memory, after this node has deleted the partition. The deletion
    /// has already cleared it from disk.
    pub(crate) fn on_partition_dropped(&mut self, cx: &NodeContext<'_>, moves: &Moves, partition: PartitionId) {
        self.purged.remove(&partition);
        self.purging.remove(&partition);
        // The deletion also removed the partition's stored GC watermark, which anti-entropy needs if this node is an
        // owner again. Trigger a purge, which writes it back.
        self.queue_purges(cx, moves);
    }

    /// This node's clock readings when it left `epoch`, or at a later epoch change if those were discarded.
    fn clocks_after(&self, epoch: Epoch) -> Option<Clocks> {
        self.entered.iter().find(|(entered, _)| *entered > epoch).map(|(_, clocks)| *clocks)
    }

    /// Advances the hybrid logical clock as a write would. After a restart of all nodes that clock is below all
    /// tombstones, so none would be purged before the next write.
    fn advance_clock_once(&mut self, cx: &mut NodeContext<'_>) {
        // Before it is admitted, a node may not know of the members that could contradict its clock.
        if !self.has_advanced_clock
            && self.granted.is_some()
            && let Some((_, earlier)) = self.entered.back()
            && let Ok(checked) = cx.view.check_clock(cx.now)
        {
            // A jump of all wall clocks that lasts less than an epoch does not raise the lower of two readings.
            cx.clock.advance_to(Hlc::from_ms(earlier.wall_ms.min(checked.unix_ms())));
            self.has_advanced_clock = true;
        }
    }

    /// This node's progress in tombstone GC.
    pub(crate) fn progress(&self, view: &NodeView) -> GcProgress {
        let why = |epoch| self.never_drained(view, epoch).unwrap_or(self.undrained_reason);
        let undrained = Self::drain_target(view).map(|epoch| (epoch, why(epoch)));
        GcProgress {
            undrained,
            confirming: self.confirming.len() as u32,
            purging: self.purging.len() as u32,
            purged: self.removed,
        }
    }

    /// Whether this node has loaded its purge watermarks from disk. Until then it accepts no writes from other nodes.
    pub(crate) fn knows_purged(&self) -> bool {
        self.load_state == LoadState::Loaded
    }

    /// Whether `version` is too old to store, because tombstone GC may have purged a later delete of its key. That is
    /// so if:
    /// - its epoch is at or below the GC watermark's, or
    /// - the keyspace is not causal, and its timestamp is at or below the watermark's, as after a clock was set back.
    ///   A touch keeps the timestamp of its value, so the store checks it against the record instead.
    pub(crate) fn is_closed(&self, view: &NodeView, partition: PartitionId, version: &Version, causal: bool) -> bool {
        let watermarks = [view.state.closed(), self.purged(partition)];
        let is_timed = !causal && !version.is_touched();
        watermarks
            .iter()
            .any(|watermark| version.epoch <= watermark.epoch || is_timed && version.written <= watermark.clock)
    }

    /// Whether a delete that the read of `touch` has missed may be purged by now.
    ///
    /// A read sees every delete that was sealed before it, and a moving partition is not sealed. A move advances the
    /// epoch by two, so a read that has ended during the move has also begun during it.
    pub(crate) fn may_have_purged_since_read(&self, view: &NodeView, partition: PartitionId, touch: &Version) -> bool {
        let was_read_during_move = view.state.is_moving(partition)
            && view.state.change.as_ref().is_some_and(|change| touch.read_in() >= Some(change.began));
        !was_read_during_move && touch.written <= self.timestamp_lower_bound(view, partition)
    }

    /// Returns the timestamp that a new write to the partition must exceed. The write is then newer than all purged
    /// tombstones.
    pub(crate) fn timestamp_lower_bound(&self, view: &NodeView, partition: PartitionId) -> Hlc {
        view.state.closed().clock.max(self.purged(partition).clock)
    }

    /// Returns the timestamp that all new writes and hints on this node must exceed. Tombstone GC relies on this lower
    /// bound.
    pub(crate) fn promised_clock(&self, view: &NodeView) -> Hlc {
        self.promised_clock.max(view.state.closed().clock)
    }

    /// Returns the epoch up to which this node has purged a partition's tombstones. `None` if a purge is running, or
    /// the epoch is not known to match the cluster's GC watermark. Anti-entropy must then skip the partition.
    pub(crate) fn comparable_epoch(&self, view: &NodeView, partition: PartitionId) -> Option<Epoch> {
        let watermark = view.state.watermark(partition).epoch;
        let purged = self.purged(partition).epoch;
        let is_current = self.knows_purged() && watermark == purged && !self.purging.contains_key(&partition);
        is_current.then_some(purged)
    }

    /// Whether this node has closed `epoch`: all accepted writes of the epoch are finished, and new ones are refused.
    pub(crate) fn has_closed(&self, epoch: Epoch) -> bool {
        self.closed >= epoch
    }

    /// All pending tombstone GC tasks. Of those that are due, the first in the list runs first.
    fn agenda(
        &self,
        view: &NodeView,
        jobs: &Jobs,
        moves: &Moves,
        can_compare: bool,
    ) -> impl Iterator<Item = Due<Task>> {
        let is_member = view.state.members.contains_key(&view.me);
        let watermarks =
            if let LoadState::Due(at) = self.load_state { Some(Due { at, task: Task::LoadWatermarks }) } else { None };
        let closing = self.closings.front().filter(|(_, last_job)| jobs.have_ended_up_to(*last_job));
        let close = closing.map(|(epoch, _)| Due { at: 0, task: Task::Close(*epoch) });
        let drain = self.next_drain(view);
        let purge =
            self.next_to_purge(jobs, moves).map(|partition| Due { at: self.purge_at, task: Task::Purge(partition) });
        let compare = self.next_to_confirm(can_compare).map(|(at, _)| Due { at, task: Task::Compare });
        let flush = self.flush_at(view).map(|at| Due { at, task: Task::Flush });
        let has_entries =
            matches!(self.drain, Drain::Done(_)) || !self.flushed.is_empty() || self.is_rid_due(view, moves);
        let propose = has_entries.then_some(Due { at: self.propose_at, task: Task::Propose });
        let all = [watermarks, close, drain, purge, compare, flush, propose];
        all.into_iter().flatten().filter(move |_| is_member)
    }

    fn next_due(&self, view: &NodeView, jobs: &Jobs, moves: &Moves, can_compare: bool, now: MonoUs) -> Option<Task> {
        agenda::next_due(self.agenda(view, jobs, moves, can_compare), now)
    }

    fn run_task(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut GcNeighbors<'_>, task: Task) {
        match task {
            Task::LoadWatermarks => {
                self.load_state = LoadState::Loading;
                self.start_job(cx, JobPurpose::Watermarks, GcWork::Watermarks);
            }
            Task::Close(epoch) => {
                self.closings.pop_front();
                self.closed = epoch;
            }
            Task::Drain(watermark) => self.drain(cx, neighbors.ops, watermark),
            Task::Purge(partition) => self.start_purge(cx, partition),
            Task::Compare => self.confirm_due(cx, neighbors),
            Task::Flush => self.flush_compared(cx),
            Task::Propose => self.propose(cx, neighbors.moves, neighbors.scrub),
        }
    }

    fn start_job(&mut self, cx: &mut NodeContext<'_>, purpose: JobPurpose, work: GcWork) {
        let job = cx.new_job(JobFor::Gc);
        self.jobs.insert(job, purpose);
        cx.out.push(Effect::Disk(Job::Gc(GcJob { job, work })));
    }

    /// Schedules a Raft proposal of tombstone GC's results. A short delay lets further results join the same proposal.
    fn propose_soon(&mut self, view: &NodeView, now: MonoUs) {
        self.propose_at = self.propose_at.min(now + view.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR);
    }

    fn propose(&mut self, cx: &mut NodeContext<'_>, moves: &Moves, scrub: &Scrubber) {
        let now = cx.now.mono_us;
        let entries = self.entries_due(cx.view, moves, scrub, cx.now);
        if !entries.is_empty() {
            self.propose_at = now + cx.view.limits.move_retry_ms * 1_000;
            cx.out.extend(entries.into_iter().map(|entry| Effect::Propose { entry }));
        }
    }

    /// The Raft entries that this node must propose to report its progress in tombstone GC.
    fn entries_due(&mut self, view: &NodeView, moves: &Moves, scrub: &Scrubber, now: ClockReading) -> Vec<Entry> {
        let node = view.me;
        let mut entries = Vec::new();
        if let Drain::Done(watermark) = self.drain {
            entries.push(self.drained_entry(view, watermark, now));
        }
        if self.is_rid_due(view, moves) {
            entries.push(Entry::Rid { node, changes: view.state.changes });
        }
        entries.extend(self.confirm_entry(view, scrub, now.mono_us));
        entries
    }

    /// Whether this node must now report that it has deleted the partitions that it no longer owns. Tombstone GC waits
    /// for this report, which is a `Rid` entry in the epoch log.
    fn is_rid_due(&self, view: &NodeView, moves: &Moves) -> bool {
        self.leftover && view.state.change.is_none() && view.may(Duty::Report) && moves.stores_only_owned()
    }

    /// Handles the outcome of a tombstone GC disk job.
    pub(crate) fn on_job_done(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut GcNeighbors<'_>,
        job: JobId,
        outcome: &GcOutcome,
    ) {
        let Some(purpose) = self.jobs.remove(&job) else { return impossible() };
        let now = cx.now.mono_us;
        match (purpose, outcome) {
            (JobPurpose::Watermarks, GcOutcome::Watermarks(watermarks)) => {
                self.purged = watermarks.iter().copied().collect();
                self.load_state = LoadState::Loaded;
                self.queue_purges(cx, neighbors.moves);
            }
            (JobPurpose::Watermarks, _) => self.load_state = LoadState::Due(now + cx.view.limits.move_retry_ms * 1_000),
            (JobPurpose::Drain(watermark), outcome) => self.on_drain_checked(cx.view, now, watermark, outcome),
            (JobPurpose::Flush(partitions), outcome) => {
                self.confirm_flushed(cx.view, now, partitions, *outcome == GcOutcome::Flushed);
            }
            (JobPurpose::Purge(purge), outcome) => self.on_purged(cx, neighbors.moves, purge, outcome),
            (JobPurpose::Receipts, outcome) => self.receipts_expired(cx, outcome),
        }
        self.tick(cx, neighbors);
    }
}

impl Subsystem for TombstoneGc {
    type Neighbors<'a> = GcNeighbors<'a>;
    type Preconditions<'a> = GcPreconditions<'a>;

    fn next_wake(&self, view: &NodeView, preconditions: Self::Preconditions<'_>) -> Option<MonoUs> {
        let GcPreconditions { jobs, moves, can_compare } = preconditions;
        agenda::next_wake(self.agenda(view, jobs, moves, can_compare))
    }

    /// Runs all tombstone GC tasks that are due.
    fn tick(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>) {
        while let Some(task) = self.next_due(
            cx.view,
            cx.jobs,
            neighbors.moves,
            neighbors.anti_entropy.has_capacity(cx.view),
            cx.now.mono_us,
        ) {
            self.run_task(cx, neighbors, task);
        }
    }

    /// Updates tombstone GC after the cluster state has changed.
    fn on_state_change(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>) {
        let now = cx.now.mono_us;
        let epoch = cx.view.state.epoch;
        let wall_ms = cx.view.time_passed(cx.now).unix_ms();
        if self.entered.back().is_none_or(|(entered, _)| *entered < epoch) {
            self.advance_clock_once(cx);
            self.entered.push_back((epoch, Clocks { hybrid: cx.clock.latest(), wall_ms }));
            if self.entered.len() > ENTERED_KEPT {
                self.entered.pop_front();
            }
        }
        if cx.view.may(Duty::Report) && self.granted.is_none() {
            self.granted = Some(epoch);
        }
        let reported = cx.view.state.drained(cx.view.me);
        self.promised_clock = self.promised_clock.max(reported.clock);
        if matches!(self.drain, Drain::Done(watermark) if watermark.epoch <= reported.epoch) {
            self.drain = Drain::Idle(now);
        }
        let closed = cx.view.state.closed().epoch;
        if closed > self.closed_in_log {
            self.closed_in_log = closed;
            self.closings.push_back((closed, cx.serial.last_job()));
        }
        self.leftover = cx.view.state.is_leftover(cx.view.me);
        self.update_confirming(cx);
        self.expire_receipts(cx);
        self.queue_purges(cx, neighbors.moves);
    }
}
