//! Tombstone GC: removes tombstones once no older version of their keys can reach any owner.
//!
//! This node reports to the cluster when it has no writes or hints left from an old epoch. Once all members have
//! reported an epoch, the node refuses late writes from that epoch. The node compares its partitions with their other
//! owners, so that the partitions' GC watermarks can advance. It then purges the tombstones that a watermark covers.
//!
//! `docs/design/tombstones.md` explains why deleted data can't come back. [`crate::replica::purge`] removes the
//! tombstones from disk.

mod confirm;
mod receipts;
#[cfg(test)]
mod tests;

use super::agenda::{self, Due};
use crate::cluster::{Entry, PURGE_LEVEL, Watermark};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::{Clocks, Hlc, MonoUs};
use crate::model::version::Version;
use crate::node::{JobFor, Kind, Node, Op, Reading, SHORT_RETRY_DIVISOR, Step};
use crate::protocol::event::Effect;
use crate::protocol::job::{GcJob, GcOutcome, GcWork, Job, JobId, Purge};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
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
    /// Propose this node's pending tombstone GC reports to the cluster's Raft log.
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

/// The tombstone GC state of this node.
#[derive(Debug)]
pub(crate) struct TombstoneGc {
    load_state: LoadState,
    /// For each partition, the epoch and timestamp up to which this node has removed tombstones.
    purged: BTreeMap<PartitionId, Watermark>,
    /// Epochs whose new writes this node refuses, each with the last disk job that may still write for that epoch.
    closings: VecDeque<(Epoch, JobId)>,
    /// The latest cluster epoch for which all members have reported, in the Raft log, that they have no in-flight
    /// writes and no undelivered hints.
    closed_in_log: Epoch,
    /// The latest epoch that this node has closed: all accepted writes of the epoch are finished, and new ones are
    /// refused.
    closed: Epoch,
    /// The epoch in which the cluster registered the start of this process, and assigned its incarnation.
    granted: Option<Epoch>,
    /// For each recent epoch, the reading of this node's hybrid logical clock when the node entered that epoch.
    entered: VecDeque<(Epoch, Clocks)>,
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
    /// its comparison is recorded in the cluster's Raft log.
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
    /// When to next delete the expired receipts, which deduplicate retries of CRDT operations. `None` until this node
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
    pub(crate) fn dropped(&mut self, partition: PartitionId) {
        self.purged.remove(&partition);
        self.purging.remove(&partition);
    }

    /// This node's clock readings when it left `epoch`, or at a later epoch change if those were discarded.
    fn clocks_after(&self, epoch: Epoch) -> Option<Clocks> {
        self.entered.iter().find(|(entered, _)| *entered > epoch).map(|(_, clocks)| *clocks)
    }
}

/// The oldest epoch from which `op` may still write data, or `None` if it writes nothing. Tombstone GC can't pass that
/// epoch until the operation ends.
///
/// A causal write that restarts in a later epoch keeps its dot, so it still counts for its first epoch.
fn oldest_epoch(op: &Op) -> Option<Epoch> {
    match &op.kind {
        Kind::Write { op, .. } if op.policy.causal => Some(op.began.min(op.version.epoch)),
        Kind::Write { op, .. } => Some(op.version.epoch),
        Kind::Plugin(op) => op.write_began(),
        Kind::Dedup(op) => Some(op.began()),
        Kind::Read(_) | Kind::List(_) | Kind::Watch(_) | Kind::Batch(_) | Kind::Forward { .. } => None,
        Kind::Pack(_) => None,
        // A Paxos round never carries a version into a later epoch, and owners refuse the rounds of old epochs.
        Kind::Peek(_) | Kind::Queued(_) => None,
    }
}

impl Node {
    /// This node's progress in tombstone GC.
    #[must_use]
    pub fn gc_progress(&self) -> GcProgress {
        let why = |epoch| self.never_drained(epoch).unwrap_or(self.gc.undrained_reason);
        let undrained = self.drain_target().map(|epoch| (epoch, why(epoch)));
        GcProgress {
            undrained,
            confirming: self.gc.confirming.len() as u32,
            purging: self.gc.purging.len() as u32,
            purged: self.gc.removed,
        }
    }

    /// Whether this node has loaded its purge watermarks from disk. Until then it accepts no writes from other nodes.
    pub(crate) fn knows_purged(&self) -> bool {
        self.gc.load_state == LoadState::Loaded
    }

    /// Whether `version` is too old to store, because tombstone GC may have purged a later delete of its key. That is
    /// so if:
    /// - its epoch is at or below the GC watermark's, or
    /// - the keyspace is not causal, and its timestamp is at or below the watermark's, as after a clock was set back.
    pub(crate) fn is_closed(&self, partition: PartitionId, version: &Version, causal: bool) -> bool {
        let watermarks = [self.state.closed(), self.gc.purged(partition)];
        watermarks
            .iter()
            .any(|watermark| version.epoch <= watermark.epoch || !causal && version.written <= watermark.clock)
    }

    /// Returns the timestamp that a new write to the partition must exceed. The write is then newer than all purged
    /// tombstones.
    pub(crate) fn timestamp_lower_bound(&self, partition: PartitionId) -> Hlc {
        self.state.closed().clock.max(self.gc.purged(partition).clock)
    }

    /// Returns the timestamp that all new writes and hints on this node must exceed. Tombstone GC relies on this lower
    /// bound.
    pub(crate) fn promised_clock(&self) -> Hlc {
        self.gc.promised_clock.max(self.state.closed().clock)
    }

    /// Returns the epoch up to which this node has purged a partition's tombstones. `None` if a purge is running, or
    /// the epoch is not known to match the cluster's GC watermark. Anti-entropy must then skip the partition.
    pub(crate) fn comparable_epoch(&self, partition: PartitionId) -> Option<Epoch> {
        let (watermark, purged) = (self.state.watermark(partition).epoch, self.gc.purged(partition).epoch);
        let is_current = self.knows_purged() && watermark == purged && !self.gc.purging.contains_key(&partition);
        is_current.then_some(purged)
    }

    /// Whether this node has closed `epoch`: all accepted writes of the epoch are finished, and new ones are refused.
    pub(crate) fn has_closed(&self, epoch: Epoch) -> bool {
        self.gc.closed >= epoch
    }

    fn jobs_after(&self, job: JobId) -> bool {
        self.jobs.oldest().is_none_or(|first| first > job)
    }

    /// Updates tombstone GC after the cluster state has changed.
    pub(crate) fn gc_cluster(&mut self, step: &mut Step<'_>) {
        let (now, epoch, clock) = (step.now.mono_us, self.state.epoch, self.clock.latest());
        let wall_ms = self.time_passed(step.now).unix_ms();
        let gc = &mut self.gc;
        if gc.entered.back().is_none_or(|(entered, _)| *entered < epoch) {
            gc.entered.push_back((epoch, Clocks { hybrid: clock, wall_ms }));
            if gc.entered.len() > ENTERED_KEPT {
                gc.entered.pop_front();
            }
        }
        if self.incarnation.0 != 0 && gc.granted.is_none() {
            gc.granted = Some(epoch);
        }
        let reported = self.state.drained(self.me);
        gc.promised_clock = gc.promised_clock.max(reported.clock);
        if matches!(gc.drain, Drain::Done(watermark) if watermark.epoch <= reported.epoch) {
            gc.drain = Drain::Idle(now);
        }
        let closed = self.state.closed().epoch;
        if closed > gc.closed_in_log {
            gc.closed_in_log = closed;
            gc.closings.push_back((closed, self.serial.last_job()));
        }
        gc.leftover = self.state.is_leftover(self.me);
        self.confirm_cluster(step);
        self.expire_receipts(step);
        self.purge_cluster();
    }

    /// Queues a purge for each owned partition whose GC watermark has advanced since its last purge.
    pub(crate) fn purge_cluster(&mut self) {
        if !self.knows_purged() {
            return;
        }
        let barrier = self.serial.last_job();
        for partition in self.moves.owned_partitions() {
            if self.gc.purged(partition).epoch < self.state.watermark(partition).epoch {
                self.gc.purging.entry(partition).or_insert(barrier);
            }
        }
    }

    /// The old epoch for which this node must next report "all writes and hints are finished", if any. Tombstone GC
    /// waits for that report. In epoch 7, for example, the report is for epoch 5.
    fn drain_target(&self) -> Option<Epoch> {
        let member = self.state.has_living(self.me) && self.state.ring.is_some();
        let epoch = Epoch(self.state.epoch.0.checked_sub(2).filter(|epoch| *epoch > 0)?);
        (member && self.state.drained(self.me).epoch < epoch).then_some(epoch)
    }

    /// All pending tombstone GC tasks. Of those that are due, the first in the list runs first.
    fn gc_agenda(&self) -> impl Iterator<Item = Due<Task>> {
        let gc = &self.gc;
        let is_member = self.state.members.contains_key(&self.me);
        let watermarks =
            if let LoadState::Due(at) = gc.load_state { Some(Due { at, task: Task::LoadWatermarks }) } else { None };
        let closing = gc.closings.front().filter(|(_, last_job)| self.jobs_after(*last_job));
        let close = closing.map(|(epoch, _)| Due { at: 0, task: Task::Close(*epoch) });
        let drain = self.next_drain();
        let purge = self.next_to_purge().map(|partition| Due { at: gc.purge_at, task: Task::Purge(partition) });
        let compare = self.next_to_confirm().map(|(at, _)| Due { at, task: Task::Compare });
        let flush = self.flush_at().map(|at| Due { at, task: Task::Flush });
        let has_entries = matches!(gc.drain, Drain::Done(_)) || !gc.flushed.is_empty() || self.gc_is_rid_due();
        let propose = has_entries.then_some(Due { at: gc.propose_at, task: Task::Propose });
        let all = [watermarks, close, drain, purge, compare, flush, propose];
        all.into_iter().flatten().filter(move |_| is_member)
    }

    /// When [`Self::gc_tick`] must run next.
    pub(crate) fn gc_wake(&self) -> Option<MonoUs> {
        agenda::next_wake(self.gc_agenda())
    }

    /// Runs all tombstone GC tasks that are due.
    pub(crate) fn gc_tick(&mut self, step: &mut Step<'_>) {
        while let Some(task) = self.gc_due(step.now.mono_us) {
            self.gc_start(step, task);
        }
    }

    fn gc_due(&self, now: MonoUs) -> Option<Task> {
        agenda::next_due(self.gc_agenda(), now)
    }

    fn gc_start(&mut self, step: &mut Step<'_>, task: Task) {
        match task {
            Task::LoadWatermarks => {
                self.gc.load_state = LoadState::Loading;
                self.gc_job(step, JobPurpose::Watermarks, GcWork::Watermarks);
            }
            Task::Close(epoch) => {
                self.gc.closings.pop_front();
                self.gc.closed = epoch;
            }
            Task::Drain(watermark) => self.drain(step, watermark),
            Task::Purge(partition) => self.start_purge(step, partition),
            Task::Compare => self.confirm_due(step),
            Task::Flush => self.flush_compared(step),
            Task::Propose => self.gc_propose(step),
        }
    }

    fn gc_job(&mut self, step: &mut Step<'_>, purpose: JobPurpose, work: GcWork) {
        let job = self.new_job(JobFor::Gc);
        self.gc.jobs.insert(job, purpose);
        step.out.push(Effect::Disk(Job::Gc(GcJob { job, work })));
    }

    /// Schedules a Raft proposal of tombstone GC's results. A short delay lets further results join the same proposal.
    fn gc_propose_soon(&mut self, now: MonoUs) {
        self.gc.propose_at = self.gc.propose_at.min(now + self.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR);
    }

    fn gc_propose(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        let entries = self.gc_entries(step.now);
        if !entries.is_empty() {
            self.gc.propose_at = now + self.limits.move_retry_ms * 1_000;
            step.out.extend(entries.into_iter().map(|entry| Effect::Propose { entry }));
        }
    }

    /// The Raft entries that this node must propose to report its progress in tombstone GC.
    fn gc_entries(&mut self, now: Reading) -> Vec<Entry> {
        let node = self.me;
        let mut entries = Vec::new();
        if let Drain::Done(watermark) = self.gc.drain {
            entries.push(self.drained_entry(watermark, now));
        }
        if self.gc_is_rid_due() {
            entries.push(Entry::Rid { node, changes: self.state.changes });
        }
        entries.extend(self.confirm_entry(now.mono_us));
        entries
    }

    /// Builds the Raft entry which reports that this node has no in-flight writes and no stored hints up to
    /// `watermark`.
    fn drained_entry(&self, watermark: Watermark, now: Reading) -> Entry {
        let (node, incarnation) = (self.me, self.incarnation);
        if self.state.level < PURGE_LEVEL {
            return Entry::Drained { node, incarnation, watermark };
        }
        // A wall clock that jumps forward could make GC purge values before they expire. So report the lower of two
        // readings: now, and at the end of `watermark.epoch`. A jump that lasts less than an epoch can't affect both.
        let earlier = self.gc.clocks_after(watermark.epoch).map_or(0, |clocks| clocks.wall_ms);
        Entry::DrainedAt { node, incarnation, watermark, wall_ms: earlier.min(self.time_passed(now).unix_ms()) }
    }

    /// Whether this node must now report that it has deleted the partitions that it no longer owns. Tombstone GC waits
    /// for this report, which is a `Rid` entry in the Raft log.
    fn gc_is_rid_due(&self) -> bool {
        self.gc.leftover && self.state.change.is_none() && self.incarnation.0 != 0 && self.moves.stores_only_owned()
    }

    /// Returns why this process can never report `epoch` as finished to tombstone GC, if so: GC is off, or the process
    /// started after that epoch.
    fn never_drained(&self, epoch: Epoch) -> Option<Undrained> {
        if !self.limits.tombstone_gc {
            return Some(Undrained::Off);
        }
        let knows_it = self.gc.granted.is_some_and(|granted| granted <= epoch);
        (!knows_it).then_some(Undrained::RecentlyStarted)
    }

    fn next_drain(&self) -> Option<Due<Task>> {
        let Drain::Idle(at) = self.gc.drain else { return None };
        let epoch = self.drain_target().filter(|epoch| self.never_drained(*epoch).is_none())?;
        let clock = self.gc.clocks_after(epoch)?.hybrid;
        Some(Due { at, task: Task::Drain(Watermark { epoch, clock }) })
    }

    /// Checks whether this node still has writes or hints from the epoch of `watermark` or earlier. Tombstone GC must
    /// wait for such writes and hints.
    fn drain(&mut self, step: &mut Step<'_>, watermark: Watermark) {
        if self.ops.values().filter_map(oldest_epoch).any(|epoch| epoch <= watermark.epoch) {
            self.gc.undrained_reason = Undrained::Writes;
            self.gc.drain = Drain::Idle(step.now.mono_us + self.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR);
            return;
        }
        // An old hint that arrives during the search could be missed. So first start refusing hints up to
        // `watermark.clock`.
        self.gc.promised_clock = self.gc.promised_clock.max(watermark.clock);
        self.gc.drain = Drain::Checking;
        self.gc_job(step, JobPurpose::Drain(watermark), GcWork::Drain { epoch: watermark.epoch });
    }

    fn drained(&mut self, now: MonoUs, watermark: Watermark, outcome: &GcOutcome) {
        let pause = self.limits.hint_retry_ms * 1_000;
        (self.gc.drain, self.gc.undrained_reason) = match outcome {
            GcOutcome::Drained { least } => {
                // Keep the reported GC watermark below the timestamps of all stored hints. Even a hint from a later
                // epoch can have a low timestamp, if its coordinator's clock is slow.
                let below = least.map_or(watermark.clock, |least| watermark.clock.min(Hlc(least.0.saturating_sub(1))));
                self.gc_propose_soon(now);
                (Drain::Done(Watermark { clock: below, ..watermark }), Undrained::Proposed)
            }
            GcOutcome::HintPending(owner) => (Drain::Idle(now + pause), Undrained::Hints(*owner)),
            _ => (Drain::Idle(now + pause), Undrained::Store),
        };
    }

    /// The next partition whose tombstones can be purged, or `None` while another purge runs. A purge waits for all
    /// writes that began before the partition's GC watermark advanced.
    fn next_to_purge(&self) -> Option<PartitionId> {
        if self.gc.purge_at == IN_PROGRESS {
            return None;
        }
        let ready = |(partition, barrier): &(&PartitionId, &JobId)| {
            self.jobs_after(**barrier) && !self.moves.is_dropping(**partition, 0)
        };
        self.gc.purging.iter().find(ready).map(|(partition, _)| *partition)
    }

    fn start_purge(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let watermark = self.state.watermark(partition);
        let horizon = self.state.horizon(watermark.epoch);
        // The first purge of expired values and causal tombstones in a partition must scan all records. The indexes may
        // miss some of them, because of earlier purges or older releases.
        let is_indexed = |purged: &Watermark| horizon.is_none() || self.state.had_horizon(purged.epoch);
        let whole = !self.gc.purged.get(&partition).is_some_and(is_indexed);
        let rules = self.state.keyspaces.iter().map(|(id, keyspace)| (*id, keyspace.purge_rule())).collect();
        self.purge(step, Purge { partition, watermark, horizon, rules, whole, after: Bytes::new() });
    }

    fn purge(&mut self, step: &mut Step<'_>, purge: Purge) {
        self.gc.purge_at = IN_PROGRESS;
        self.gc_job(step, JobPurpose::Purge(purge.clone()), GcWork::Purge(purge));
    }

    fn purged(&mut self, step: &mut Step<'_>, purge: Purge, outcome: &GcOutcome) {
        self.gc.purge_at = step.now.mono_us;
        let Purge { partition, watermark, .. } = purge;
        match outcome {
            GcOutcome::Purged { removed, next: Some(after) } => {
                self.gc.removed += removed;
                // Purge the next batch of tombstones, unless this node is deleting the whole partition.
                if !self.moves.is_dropping(partition, 0) {
                    self.purge(step, Purge { after: after.clone(), ..purge });
                }
            }
            GcOutcome::Purged { removed, next: None } => {
                self.gc.removed += removed;
                self.gc.purging.remove(&partition);
                self.gc.purged.insert(partition, watermark);
                self.purge_cluster();
            }
            // The disk job failed to purge the tombstones. Retry after a pause.
            _ => self.gc.purge_at += self.limits.move_retry_ms * 1_000,
        }
    }

    /// Handles the outcome of a tombstone GC disk job.
    pub(crate) fn gc_job_done(&mut self, step: &mut Step<'_>, job: JobId, outcome: &GcOutcome) {
        let Some(purpose) = self.gc.jobs.remove(&job) else { return impossible() };
        let now = step.now.mono_us;
        match (purpose, outcome) {
            (JobPurpose::Watermarks, GcOutcome::Watermarks(watermarks)) => {
                self.gc.purged = watermarks.iter().copied().collect();
                self.gc.load_state = LoadState::Loaded;
                self.purge_cluster();
            }
            (JobPurpose::Watermarks, _) => self.gc.load_state = LoadState::Due(now + self.limits.move_retry_ms * 1_000),
            (JobPurpose::Drain(watermark), outcome) => self.drained(now, watermark, outcome),
            (JobPurpose::Flush(partitions), outcome) => {
                self.confirm_flushed(now, partitions, *outcome == GcOutcome::Flushed);
            }
            (JobPurpose::Purge(purge), outcome) => self.purged(step, purge, outcome),
            (JobPurpose::Receipts, outcome) => self.receipts_expired(step, outcome),
        }
        self.gc_tick(step);
    }
}
