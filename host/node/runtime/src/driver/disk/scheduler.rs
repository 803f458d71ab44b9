//! Fair scheduling of writes between keyspaces, so that a slow plugin can't monopolize the writer thread.
//!
//! One thread commits the writes of all keyspaces. A keyspace whose writes call a plugin gets its own queue, in
//! which keys take turns by the size of their values. The writes of one key keep their order.
//!
//! - Calls that are expected to be slow are made in a *dry run* on a plugin thread. Meanwhile the writer serves other
//!   keyspaces. The commit then reuses the results.
//! - The writer makes the other calls itself, in time slices. A queue pauses after its slice if others write too.
//! - Writes that wait too long for a dry run are *shed*: a put is stored as a sibling, and an operation is refused.

use super::fair_queue::{QueueLimit, SLOW_THRESHOLD, Slowness};
use super::plugin_calls::PluginTimes;
use super::plugin_pool::{DryRun, DryRunWrites};
use mks_logic::admission::{Turn, Turns};
use mks_logic::model::id::{Key, KeyspaceId};
use mks_logic::port::{ResolverHash, Role};
use mks_logic::protocol::job::{ApplyAction, WriteJob};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long merge plugins may run in one group commit while several keyspaces are writing. It is short, because the
/// others wait for the same writer thread.
const SLICE: Duration = Duration::from_millis(2);
/// The total time budget for merge plugins in one group commit to disk, while only one keyspace is receiving writes. It
/// is generous, because no other keyspace is waiting for the writer thread.
const SLICE_ALONE: Duration = Duration::from_millis(20);
/// A keyspace with a slow plugin is throttled: its writes pause after each commit. The pause is the plugin's run time
/// multiplied by this factor.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A keyspace counts as busy for this long after its last write.
const BUSY_WINDOW: Duration = Duration::from_secs(1);
/// A plugin's assumed run time per write, until it is measured. This fills a whole time slice, so a keyspace's first
/// group commit holds only one write.
const COST_INITIAL: Duration = SLICE_ALONE;
/// After a keyspace has been idle for this long, the scheduler drops its write queue and its timing statistics.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of queued writes that go into one group commit to disk.
const WRITES_MAX: usize = 512;
/// The most writes in one dry run. The commit searches their results one by one.
const DRY_RUN_WRITES_MAX: usize = 64;
/// No more writes of a keyspace join a dry run or a commit once their inputs reach this total size.
const TURN_BYTES_MAX: usize = 1 << 20;
/// The same limit for a keyspace's first dry run, and the lowest for any other.
const TURN_BYTES_MIN: usize = 64 << 10;
/// A plugin needs about as long for this many bytes of input as for the call itself.
const BYTES_PER_COST: usize = 256;
/// How often the writes that wait for a dry run are checked for lateness.
const SHED_INTERVAL: Duration = Duration::from_millis(10);
/// An owner does not know the deadline of a put. So a put waits for its merge for the default deadline divided by this.
const MERGE_WAIT_DIVISOR: u32 = 20;

/// Whether the commit of a write may call a plugin. A replicated state of a data type is stored without a call.
pub(super) fn may_call_plugin(job: &WriteJob) -> bool {
    match &job.apply {
        Some(apply) => apply.action != ApplyAction::Delete || apply.keeps_removals,
        None => matches!(job.policy.role, Role::Resolver | Role::WriteMerger),
    }
}

/// A write, with what the scheduler must know about it.
pub(super) struct QueuedWrite {
    pub(super) job: WriteJob,
    /// Jobs are numbered in order of arrival.
    pub(super) arrival: u64,
    /// The size of the values that the job holds.
    pub(super) own_bytes: usize,
    /// The size of the key's stored values, if the cache knows it.
    pub(super) stored_bytes: Option<usize>,
    pub(super) queued_at: Instant,
    /// An operation on a data type is refused if it still waits for a dry run at this time.
    pub(super) start_by: Option<Instant>,
    /// The scheduler sets this.
    pub(super) turn: Turn,
}

impl QueuedWrite {
    /// Estimates the size of the plugin's input.
    fn input_bytes(&self) -> usize {
        self.own_bytes.max(self.stored_bytes.unwrap_or(0))
    }

    /// What the write takes from the turns of its key. The puts of a key stay together, because one call merges them.
    fn cost(&self) -> u64 {
        if self.is_merged() { 0 } else { 1 + (self.input_bytes() / BYTES_PER_COST) as u64 }
    }

    /// Whether a resolver merges this write's value with the stored ones.
    fn is_merged(&self) -> bool {
        self.job.policy.role == Role::WriteMerger
    }

    fn is_late(&self, now: Instant) -> bool {
        may_call_plugin(&self.job) && self.start_by.is_some_and(|start_by| now >= start_by)
    }

    fn needs_dry_run(&self, now: Instant, slowness: Slowness) -> bool {
        let is_slow = slowness.is_slow(now, self.input_bytes());
        match self.job.policy.role {
            Role::DataType | Role::DocumentType => is_slow && may_call_plugin(&self.job),
            Role::WriteMerger => is_slow || self.stored_bytes.is_none(),
            Role::Resolver | Role::ReadMerger | Role::Inspector => false,
        }
    }
}

/// The progress of the dry run of a queue's first `writes`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    NoDryRun,
    Running { writes: usize },
    Done { writes: usize },
}

/// The queued writes of one keyspace, with the timing data that decides when they are committed.
struct KeyspaceQueue {
    waiting: VecDeque<QueuedWrite>,
    waiting_bytes: usize,
    turns: Turns<Key>,
    stage: Stage,
    dry_run_writes: DryRunWrites,
    /// The size limit of a dry run. It is twice the input of the last one, as `cost` says little about larger inputs.
    turn_bytes: usize,
    slowness: Slowness,
    /// The estimated time that the keyspace's plugin runs for one write.
    cost: Duration,
    paused_until: Instant,
    last_used: Instant,
}

impl KeyspaceQueue {
    fn new(now: Instant) -> Self {
        let mut queue = Self {
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            turns: Turns::default(),
            stage: Stage::NoDryRun,
            dry_run_writes: DryRunWrites::default(),
            turn_bytes: TURN_BYTES_MIN,
            slowness: Slowness::default(),
            cost: Duration::ZERO,
            paused_until: now,
            last_used: now,
        };
        queue.note_cost(now, COST_INITIAL);
        queue
    }

    /// The estimate of the plugin's run time per write rises at once, but falls by at most half.
    fn note_cost(&mut self, now: Instant, each: Duration) {
        self.cost = each.max(self.cost / 2);
        self.slowness.note_call(now, each);
    }

    fn cost_of(&self, write: &QueuedWrite) -> Duration {
        if may_call_plugin(&write.job) { self.cost } else { Duration::ZERO }
    }

    /// Queues a write by its turn, but behind those of a dry run.
    fn push(&mut self, mut write: QueuedWrite) {
        write.turn = self.turns.enter(write.job.write.key.clone(), write.cost());
        let later = self.waiting.iter().skip(self.in_dry_run()).rev().take_while(|other| other.turn > write.turn);
        let at = self.waiting.len() - later.count();
        self.waiting_bytes += write.own_bytes;
        self.waiting.insert(at, write);
    }

    const fn in_dry_run(&self) -> usize {
        match self.stage {
            Stage::NoDryRun => 0,
            Stage::Running { writes } | Stage::Done { writes } => writes,
        }
    }

    fn pop(&mut self) -> Option<WriteJob> {
        let write = self.waiting.pop_front()?;
        self.waiting_bytes -= write.own_bytes;
        self.turns.serve(&write.job.write.key, write.cost(), write.turn);
        Some(write.job)
    }

    /// Whether writes wait for the writer, and not for a plugin thread.
    fn waits_for_writer(&self) -> bool {
        !self.waiting.is_empty() && !matches!(self.stage, Stage::Running { .. })
    }

    /// Starts a dry run if the first write needs one. Moves writes that have waited too long to `refused`.
    fn start_dry_run(&mut self, now: Instant, refused: &mut Vec<WriteJob>) -> Option<DryRun> {
        let slowness = self.slowness;
        let is_slow = |write: &QueuedWrite| write.needs_dry_run(now, slowness);
        let is_late = |write: &QueuedWrite| is_slow(write) && write.is_late(now);
        while self.waiting.front().is_some_and(is_late) {
            refused.extend(self.pop());
        }
        let keyspace = self.waiting.front().filter(|first| is_slow(first))?.job.write.key.keyspace;
        let (writes, input_bytes) = self.next_turn(now);
        self.stage = Stage::Running { writes: writes.len() };
        *self.dry_run_writes.lock() = Some(writes);
        Some(DryRun { keyspace, writes: Arc::clone(&self.dry_run_writes), input_bytes })
    }

    /// Returns the writes for the next dry run, and the size of their input.
    fn next_turn(&self, now: Instant) -> (Vec<WriteJob>, usize) {
        let (mut writes, mut bytes, mut cost) = (Vec::<WriteJob>::new(), 0, Duration::ZERO);
        for write in self.waiting.iter().take(DRY_RUN_WRITES_MAX) {
            // One call merges all puts of a key.
            let shares_call =
                write.is_merged() && writes.iter().any(|earlier| earlier.write.key == write.job.write.key);
            if write.is_late(now) || (cost >= SLICE_ALONE && !shares_call) || bytes >= self.turn_bytes {
                break;
            }
            cost += self.cost_of(write);
            bytes += write.input_bytes();
            writes.push(write.job.clone());
        }
        (writes, bytes)
    }

    /// Takes back the writes of a dry run that still waits for a thread. Returns how many writes stay in the dry run.
    fn withdraw_dry_run(&mut self) -> usize {
        if let Some(writes) = &mut *self.dry_run_writes.lock() {
            writes.clear();
            self.stage = Stage::Running { writes: 0 };
        }
        self.in_dry_run()
    }

    /// Gives the next writes to a withdrawn dry run, which has kept its place in the queue of the plugin threads.
    fn refill_dry_run(&mut self, now: Instant) {
        if self.stage == (Stage::Running { writes: 0 })
            && let Some(writes) = &mut *self.dry_run_writes.lock()
        {
            (*writes, _) = self.next_turn(now);
            self.stage = Stage::Running { writes: writes.len() };
        }
    }
}

/// Schedules writes into commits, and throttles the keyspaces whose plugins are slow.
pub(super) struct WriteScheduler {
    limit: QueueLimit,
    default_deadline: Duration,
    shed_at: Instant,
    /// The writes that found their queue full, or have waited too long.
    refused: Vec<WriteJob>,
    queues: BTreeMap<KeyspaceId, KeyspaceQueue>,
    /// The last two distinct keyspaces that received a write, newest first, each with the time of its latest write.
    latest: [Option<(KeyspaceId, Instant)>; 2],
    /// Set when the node is stopping. The scheduler then stops throttling keyspaces that have slow plugins.
    pub(super) is_draining: bool,
}

impl WriteScheduler {
    pub(super) fn new(limit: QueueLimit, default_deadline: Duration) -> Self {
        Self {
            limit,
            default_deadline,
            shed_at: Instant::now(),
            refused: Vec::new(),
            queues: BTreeMap::new(),
            latest: [None; 2],
            is_draining: false,
        }
    }

    /// Queues a write, or gives it back to be committed at once. It is given back if it runs no plugin and its keyspace
    /// has no queue.
    pub(super) fn submit(&mut self, now: Instant, write: QueuedWrite) -> Option<WriteJob> {
        let keyspace = write.job.write.key.keyspace;
        if self.latest[0].is_some_and(|(latest, _)| latest != keyspace) {
            self.latest[1] = self.latest[0];
        }
        self.latest[0] = Some((keyspace, now));
        let runs_plugin = matches!(write.job.policy.role, Role::DataType | Role::WriteMerger);
        if !runs_plugin && !self.queues.contains_key(&keyspace) {
            return Some(write.job);
        }
        let limit = self.limit;
        let queue = self.queue(now, keyspace);
        queue.last_used = now;
        // Repairs and hints are not refused, because their senders limit them.
        let is_full =
            write.job.write.origin.is_tentative() && limit.is_reached(queue.waiting.len(), queue.waiting_bytes);
        if is_full && write.needs_dry_run(now, queue.slowness) {
            self.refused.push(write.job);
        } else {
            queue.push(write);
        }
        None
    }

    fn queue(&mut self, now: Instant, keyspace: KeyspaceId) -> &mut KeyspaceQueue {
        self.queues.entry(keyspace).or_insert_with(|| KeyspaceQueue::new(now))
    }

    /// Returns the dry runs to start. They read the store, so all writes from [`Self::due`] must be committed.
    pub(super) fn dry_runs(&mut self, now: Instant) -> Vec<DryRun> {
        self.queues.values_mut().for_each(|queue| queue.refill_dry_run(now));
        let idle = self.queues.values_mut().filter(|queue| queue.stage == Stage::NoDryRun && !self.is_draining);
        idle.filter_map(|queue| queue.start_dry_run(now, &mut self.refused)).collect()
    }

    /// Makes the writes of a keyspace's dry run due.
    pub(super) fn dry_run_done(&mut self, now: Instant, keyspace: KeyspaceId, took: Duration) {
        let Some(queue) = self.queues.get_mut(&keyspace) else { return };
        let Stage::Running { writes } = queue.stage else { return };
        if writes == 0 {
            queue.stage = Stage::NoDryRun;
            return;
        }
        queue.stage = Stage::Done { writes };
        let bytes: usize = queue.waiting.iter().take(writes).map(QueuedWrite::input_bytes).sum();
        queue.turn_bytes = (2 * bytes).clamp(TURN_BYTES_MIN, TURN_BYTES_MAX);
        let callers = queue.waiting.iter().take(writes).filter(|write| may_call_plugin(&write.job)).count();
        queue.note_cost(now, took / callers.max(1) as u32);
    }

    /// Removes and returns the writes that must be refused as busy.
    pub(super) fn take_refused(&mut self) -> Vec<WriteJob> {
        take(&mut self.refused)
    }

    /// Ends all pauses and dry runs, because the node is stopping. From now on, slow writes are shed at once.
    pub(super) fn drain(&mut self, now: Instant) {
        self.is_draining = true;
        for queue in self.queues.values_mut().filter(|queue| matches!(queue.stage, Stage::Running { .. })) {
            *queue.dry_run_writes.lock() = None;
            queue.stage = Stage::NoDryRun;
            // The cost of the unfinished calls is unknown, so the writer must not repeat them.
            queue.note_cost(now, COST_INITIAL);
        }
    }

    /// Removes the writes that have waited too long for a dry run. Returns the puts to commit without their resolver,
    /// and refuses the rest. `has_space` says whether a put's record can take it as a sibling.
    pub(super) fn shed(&mut self, now: Instant, has_space: impl Fn(&WriteJob) -> bool) -> Vec<WriteJob> {
        let mut unmerged = Vec::new();
        if now < self.shed_at && !self.is_draining {
            return unmerged;
        }
        self.shed_at = now + SHED_INTERVAL;
        for queue in self.queues.values_mut().filter(|queue| queue.stage != Stage::NoDryRun || self.is_draining) {
            let started = queue.withdraw_dry_run();
            let rest = queue.waiting.split_off(started);
            // A put never overtakes a write of its key. That could also change the input of the running call.
            let mut keys: BTreeSet<_> = queue.waiting.iter().map(|write| write.job.write.key.clone()).collect();
            let mut bytes = 0;
            let unmerged_before = unmerged.len();
            for mut write in rest {
                let must_go = self.is_draining && write.needs_dry_run(now, queue.slowness);
                let has_waited = |time| write.is_merged() && (must_go || now >= write.queued_at + time);
                let is_first = keys.insert(write.job.write.key.clone());
                let skips_merge =
                    is_first && has_waited(self.default_deadline / MERGE_WAIT_DIVISOR) && has_space(&write.job);
                if skips_merge && bytes < TURN_BYTES_MAX && unmerged.len() < WRITES_MAX {
                    bytes += write.input_bytes();
                    queue.turns.withdraw(&write.job.write.key, write.cost());
                    write.job.policy.resolver = ResolverHash::NONE;
                    unmerged.push(write.job);
                } else if !skips_merge && (must_go || write.is_late(now) || has_waited(self.default_deadline / 2)) {
                    queue.turns.withdraw(&write.job.write.key, write.cost());
                    self.refused.push(write.job);
                } else {
                    queue.waiting.push_back(write);
                }
            }
            queue.waiting_bytes = queue.waiting.iter().map(|write| write.own_bytes).sum();
            // A dry run that stayed empty during each commit would never run beside a busy writer. It must wait only
            // if the commit changes its records.
            if unmerged.len() == unmerged_before {
                queue.refill_dry_run(now);
            }
        }
        unmerged
    }

    /// Whether any keyspace other than `keyspace` has received a write within the last [`BUSY_WINDOW`].
    fn has_others(&self, now: Instant, keyspace: KeyspaceId) -> bool {
        let others = self.latest.iter().flatten().filter(|(latest, _)| *latest != keyspace);
        others.map(|(_, at)| *at).any(|at| now < at + BUSY_WINDOW)
    }

    /// Removes and returns the queued writes that go into the next commit. [`Self::committed`] must follow.
    pub(super) fn due(&mut self, now: Instant) -> Vec<WriteJob> {
        let waiting = self.queues.iter().filter(|(_, queue)| queue.waits_for_writer());
        let mut order: Vec<(Instant, KeyspaceId)> = waiting.map(|(id, queue)| (queue.paused_until, *id)).collect();
        order.sort_unstable();
        let mut due = Vec::new();
        let mut spent = Duration::ZERO;
        for (paused_until, keyspace) in order {
            let has_others = !self.is_draining && self.has_others(now, keyspace);
            let slice = if has_others { SLICE } else { SLICE_ALONE };
            let Some(queue) = self.queues.get_mut(&keyspace) else { continue };
            if let Stage::Done { writes } = queue.stage {
                // A further write of the keyspace could change the input of a merge.
                due.extend((0..writes).map_while(|_| queue.pop()));
                continue;
            }
            if has_others && now < paused_until {
                continue;
            }
            let mut bytes = 0;
            while let Some(write) = queue.waiting.front() {
                let cost = queue.cost_of(write);
                let has_time = spent.is_zero() || spent + cost <= slice;
                let is_slow = write.needs_dry_run(now, queue.slowness);
                if is_slow || !has_time || due.len() >= WRITES_MAX || bytes >= TURN_BYTES_MAX {
                    break;
                }
                spent += cost;
                bytes += write.input_bytes();
                due.extend(queue.pop());
            }
        }
        due
    }

    /// The earliest time at which a queued write is due. `None` if no write waits for the writer.
    pub(super) fn next_wake(&self) -> Option<Instant> {
        self.queues.values().filter(|queue| queue.waits_for_writer()).map(|queue| queue.paused_until).min()
    }

    /// When [`Self::shed`] must run next. `None` if no write waits for a plugin thread.
    pub(super) fn next_shed(&self) -> Option<Instant> {
        self.queues.values().any(|queue| !queue.waiting.is_empty() && !queue.waits_for_writer()).then_some(self.shed_at)
    }

    /// The sequence number of the oldest queued write. Writes are numbered in order of arrival.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.queues.values().flat_map(|queue| &queue.waiting).map(|write| write.arrival).min()
    }

    /// After a group commit, updates each keyspace's estimated plugin time per write, and pauses the slow keyspaces.
    /// `took` holds each plugin's run time in that commit.
    pub(super) fn committed(&mut self, now: Instant, writes: &[(KeyspaceId, ResolverHash)], took: &PluginTimes) {
        if self.queues.is_empty() && took.values().all(|took| *took < SLOW_THRESHOLD) {
            return;
        }
        let mut per_plugin: BTreeMap<ResolverHash, u32> = BTreeMap::new();
        let mut per_keyspace: BTreeMap<(KeyspaceId, ResolverHash), u32> = BTreeMap::new();
        for write in writes {
            *per_plugin.entry(write.1).or_default() += 1;
            *per_keyspace.entry(*write).or_default() += 1;
        }
        // The cost of one write and of all writes of each keyspace, with its plugin and its validator together.
        let mut costs: BTreeMap<KeyspaceId, (Duration, Duration)> = BTreeMap::new();
        for ((keyspace, plugin), writes) in per_keyspace {
            // Several keyspaces may share one plugin, so average its run time over all their writes.
            let each = took.get(&plugin).copied().unwrap_or_default() / per_plugin[&plugin];
            let cost = costs.entry(keyspace).or_default();
            *cost = (cost.0 + each, cost.1 + each * writes);
        }
        for (keyspace, (each, all)) in costs {
            // The cost of these writes is known from their dry run.
            if self.queues.get(&keyspace).is_some_and(|queue| queue.stage != Stage::NoDryRun) {
                continue;
            }
            if all < SLOW_THRESHOLD && !self.queues.contains_key(&keyspace) {
                continue;
            }
            let queue = self.queue(now, keyspace);
            queue.note_cost(now, each);
            queue.last_used = now;
            queue.paused_until = if all < SLOW_THRESHOLD { now } else { now + (all * PAUSE_FACTOR).min(PAUSE_MAX) };
        }
        let dry_runs = self.queues.values_mut().filter(|queue| matches!(queue.stage, Stage::Done { .. }));
        dry_runs.for_each(|queue| queue.stage = Stage::NoDryRun);
        self.queues.retain(|_, queue| {
            !queue.waiting.is_empty() || queue.stage != Stage::NoDryRun || now < queue.last_used + IDLE_TIMEOUT
        });
    }
}

#[cfg(test)]
mod tests;
