//! Fair scheduling of writes between keyspaces, so that a slow plugin can't monopolize the writer thread.
//!
//! One thread commits the writes of all keyspaces. A keyspace whose writes call a plugin gets its own queue, which
//! keeps them in order.
//!
//! - Calls that are expected to be slow are made in a *dry run* on a plugin thread. Meanwhile the writer serves other
//!   keyspaces. The commit then reuses the results.
//! - The writer makes the other calls itself, in time slices. A queue pauses after its slice if others write too.

use super::fair_queue::{QueueLimit, SLOW_THRESHOLD, Slowness};
use super::plugin_calls::PluginTimes;
use super::plugin_pool::DryRun;
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::{ResolverHash, Role};
use mks_logic::protocol::job::{ApplyAction, WriteJob};
use std::collections::{BTreeMap, VecDeque};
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

/// Whether the commit of a write may call a plugin. A replicated state of a data type is stored without a call.
pub(super) fn may_call_plugin(job: &WriteJob) -> bool {
    match &job.apply {
        Some(apply) => !matches!(apply.action, ApplyAction::Delete | ApplyAction::Dedup),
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
    /// A slow write is refused if it still waits at this time.
    pub(super) start_by: Option<Instant>,
}

impl QueuedWrite {
    /// Estimates the size of the plugin's input.
    fn input_bytes(&self) -> usize {
        self.own_bytes.max(self.stored_bytes.unwrap_or(0))
    }

    fn needs_dry_run(&self, now: Instant, slowness: Slowness) -> bool {
        let is_slow = slowness.is_slow(now, self.input_bytes());
        match self.job.policy.role {
            Role::DataType => is_slow && may_call_plugin(&self.job),
            Role::WriteMerger => is_slow || self.stored_bytes.is_none(),
            Role::Resolver | Role::ReadMerger => false,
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
    stage: Stage,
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
            stage: Stage::NoDryRun,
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

    fn pop(&mut self) -> Option<WriteJob> {
        let write = self.waiting.pop_front()?;
        self.waiting_bytes -= write.own_bytes;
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
        let is_late = |write: &QueuedWrite| is_slow(write) && write.start_by.is_some_and(|start_by| now >= start_by);
        while self.waiting.front().is_some_and(is_late) {
            refused.extend(self.pop());
        }
        let keyspace = self.waiting.front().filter(|first| is_slow(first))?.job.key.keyspace;
        let mut dry_run = DryRun { keyspace, writes: Vec::new(), input_bytes: 0 };
        let mut cost = Duration::ZERO;
        for write in self.waiting.iter().take(DRY_RUN_WRITES_MAX) {
            if is_late(write) || cost >= SLICE_ALONE || dry_run.input_bytes >= TURN_BYTES_MAX {
                break;
            }
            cost += self.cost_of(write);
            dry_run.input_bytes += write.input_bytes();
            dry_run.writes.push(write.job.clone());
        }
        self.stage = Stage::Running { writes: dry_run.writes.len() };
        Some(dry_run)
    }
}

/// Schedules writes into commits, and throttles the keyspaces whose plugins are slow.
pub(super) struct WriteScheduler {
    limit: QueueLimit,
    /// The writes that found their queue full, or have waited too long.
    refused: Vec<WriteJob>,
    queues: BTreeMap<KeyspaceId, KeyspaceQueue>,
    /// The last two distinct keyspaces that received a write, newest first, each with the time of its latest write.
    latest: [Option<(KeyspaceId, Instant)>; 2],
    /// Set when the node is stopping. The scheduler then stops throttling keyspaces that have slow plugins.
    pub(super) is_draining: bool,
}

impl WriteScheduler {
    pub(super) const fn new(limit: QueueLimit) -> Self {
        Self { limit, refused: Vec::new(), queues: BTreeMap::new(), latest: [None; 2], is_draining: false }
    }

    /// Queues a write, or gives it back to be committed at once. It is given back if it runs no plugin and its keyspace
    /// has no queue.
    pub(super) fn submit(&mut self, now: Instant, write: QueuedWrite) -> Option<WriteJob> {
        let keyspace = write.job.key.keyspace;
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
        let is_full = write.job.fresh && limit.is_reached(queue.waiting.len(), queue.waiting_bytes);
        if is_full && write.needs_dry_run(now, queue.slowness) {
            self.refused.push(write.job);
        } else {
            queue.waiting_bytes += write.own_bytes;
            queue.waiting.push_back(write);
        }
        None
    }

    fn queue(&mut self, now: Instant, keyspace: KeyspaceId) -> &mut KeyspaceQueue {
        self.queues.entry(keyspace).or_insert_with(|| KeyspaceQueue::new(now))
    }

    /// Returns the dry runs to start. They read the store, so all writes from [`Self::due`] must be committed.
    pub(super) fn dry_runs(&mut self, now: Instant) -> Vec<DryRun> {
        let idle = self.queues.values_mut().filter(|queue| queue.stage == Stage::NoDryRun && !self.is_draining);
        idle.filter_map(|queue| queue.start_dry_run(now, &mut self.refused)).collect()
    }

    /// Makes the writes of a keyspace's dry run due.
    pub(super) fn dry_run_done(&mut self, now: Instant, keyspace: KeyspaceId, took: Duration) {
        let Some(queue) = self.queues.get_mut(&keyspace) else { return };
        let Stage::Running { writes } = queue.stage else { return };
        queue.stage = Stage::Done { writes };
        let callers = queue.waiting.iter().take(writes).filter(|write| may_call_plugin(&write.job)).count();
        queue.note_cost(now, took / callers.max(1) as u32);
    }

    /// Removes and returns the writes that must be refused as busy.
    pub(super) fn take_refused(&mut self) -> Vec<WriteJob> {
        std::mem::take(&mut self.refused)
    }

    /// Makes all writes due, without pauses and dry runs, because the node is stopping.
    pub(super) fn drain(&mut self) {
        self.is_draining = true;
        self.queues.values_mut().for_each(|queue| queue.stage = Stage::NoDryRun);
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
                let is_slow = !self.is_draining && write.needs_dry_run(now, queue.slowness);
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

    /// The sequence number of the oldest queued write. Writes are numbered in order of arrival.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.queues.values().filter_map(|queue| queue.waiting.front()).map(|write| write.arrival).min()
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
        for ((keyspace, plugin), writes) in per_keyspace {
            // The cost of these writes is known from their dry run.
            if self.queues.get(&keyspace).is_some_and(|queue| queue.stage != Stage::NoDryRun) {
                continue;
            }
            // Several keyspaces may share one plugin, so average its run time over all their writes.
            let each = took.get(&plugin).copied().unwrap_or_default() / per_plugin[&plugin];
            let all = each * writes;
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
        self.queues.retain(|_, queue| !queue.waiting.is_empty() || now < queue.last_used + IDLE_TIMEOUT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::context::Context;
    use mks_logic::model::id::{Dot, Epoch, Key};
    use mks_logic::model::time::Hlc;
    use mks_logic::model::version::{Lineage, Version};
    use mks_logic::port::{Durability, Policy};
    use mks_logic::protocol::job::JobId;

    const SLOW: (KeyspaceId, ResolverHash) = (KeyspaceId(1), ResolverHash([1; 32]));
    const PLAIN: (KeyspaceId, ResolverHash) = (KeyspaceId(2), ResolverHash([2; 32]));

    fn scheduler() -> WriteScheduler {
        WriteScheduler::new(QueueLimit { jobs: usize::MAX, bytes: usize::MAX })
    }

    fn write(arrival: u64, of: (KeyspaceId, ResolverHash), role: Role) -> QueuedWrite {
        QueuedWrite { job: job(of, role), arrival, own_bytes: 0, stored_bytes: Some(0), start_by: None }
    }

    fn job((keyspace, resolver): (KeyspaceId, ResolverHash), role: Role) -> WriteJob {
        let (dot, epoch) = (Dot::default(), Epoch(1));
        WriteJob {
            job: JobId(1),
            key: Key { keyspace, partition_key: "k".into(), sort_key: "".into() },
            version: Version {
                dot,
                written: Hlc(1),
                epoch,
                expires_ms: 0,
                digest: 0,
                value: None,
                lineage: Lineage::NONE,
                trail: None,
            },
            superseded: Context::default(),
            allocate_dot: None,
            fresh: true,
            durability: Durability::Os,
            policy: Policy { resolver, causal: false, role },
            replaces: false,
            restores: false,
            required_dots: Vec::new(),
            apply: None,
            receipt: None,
        }
    }

    /// Simulates one second with a backlog of writes that each take `cost` on the writer. Returns the number of
    /// writes committed, and the longest plugin time of one commit.
    fn served(cost: Duration, with_others: bool) -> (usize, Duration) {
        let begin = Instant::now();
        let (mut scheduler, mut now, mut served, mut longest) = (scheduler(), begin, 0, Duration::ZERO);
        scheduler.committed(now, &[SLOW], &PluginTimes::from([(SLOW.1, SLOW_THRESHOLD)]));
        while now < begin + Duration::from_secs(1) {
            for arrival in 0..20 {
                assert!(scheduler.submit(now, write(arrival, SLOW, Role::Resolver)).is_none());
            }
            if with_others {
                assert!(
                    scheduler.submit(now, write(0, PLAIN, Role::Resolver)).is_some(),
                    "a plain write is not queued"
                );
            }
            let due = scheduler.due(now).len();
            let took = cost * due as u32;
            (now, served, longest) = (now + took + Duration::from_micros(500), served + due, longest.max(took));
            scheduler.committed(now, &vec![SLOW; due], &PluginTimes::from([(SLOW.1, took)]));
        }
        (served, longest)
    }

    #[test]
    fn a_slow_plugin_gets_a_fifth_of_the_time_while_other_keyspaces_write() {
        let (served, longest) = served(Duration::from_micros(500), true);
        assert!((350..=450).contains(&served) && longest <= SLICE, "{served} writes, {longest:?}");
        let (served, longest) = self::served(Duration::from_millis(10), true);
        assert!((15..=25).contains(&served) && longest <= Duration::from_millis(10), "{served} writes, {longest:?}");
    }

    #[test]
    fn a_slow_plugin_gets_all_the_time_if_no_other_keyspace_writes() {
        let (served, longest) = served(Duration::from_micros(500), false);
        assert!(served > 1_800 && longest <= SLICE_ALONE, "{served} writes, {longest:?}");
    }

    #[test]
    fn only_calls_that_are_known_to_be_quick_run_on_the_writer() {
        let (mut scheduler, mut now) = (scheduler(), Instant::now());
        let mut gets_dry_run = |after_s, stored_bytes, took_us| {
            now += Duration::from_secs(after_s);
            let took = Duration::from_micros(took_us);
            scheduler.submit(now, QueuedWrite { stored_bytes, ..write(1, SLOW, Role::WriteMerger) });
            let is_held = scheduler.due(now).is_empty();
            if is_held {
                assert_eq!(scheduler.dry_runs(now).len(), 1);
                assert_eq!((scheduler.next_wake(), scheduler.due(now).len(), scheduler.oldest()), (None, 0, Some(1)));
                scheduler.dry_run_done(now, SLOW.0, took);
                assert_eq!(scheduler.due(now).len(), 1);
            }
            scheduler.committed(now, &[SLOW], &PluginTimes::from_iter((!is_held).then_some((SLOW.1, took))));
            is_held
        };
        assert!(gets_dry_run(0, Some(10), 20), "the plugin is unknown");
        assert!(!gets_dry_run(5, Some(10), 20));
        assert!(gets_dry_run(0, Some(100_000), 20), "the input is large");
        assert!(gets_dry_run(0, None, 20), "the input may be large");
        assert!(!gets_dry_run(0, Some(10), 100_000));
        assert!(gets_dry_run(19, Some(10), 20), "a recent call was slow");
        assert!(!gets_dry_run(1, Some(10), 20));
    }

    #[test]
    fn the_oldest_write_is_tracked_and_draining_skips_the_pause() {
        let (mut scheduler, now) = (scheduler(), Instant::now());
        assert!(scheduler.submit(now, write(0, PLAIN, Role::Resolver)).is_some());
        scheduler.submit(now, write(7, SLOW, Role::DataType));
        scheduler.committed(now, &[SLOW], &PluginTimes::from([(SLOW.1, Duration::from_secs(5))]));
        assert_eq!(
            (scheduler.oldest(), scheduler.next_wake(), scheduler.due(now).len()),
            (Some(7), Some(now + PAUSE_MAX), 0)
        );
        scheduler.drain();
        assert_eq!((scheduler.due(now).len(), scheduler.oldest(), scheduler.next_wake()), (1, None, None));
    }
}
