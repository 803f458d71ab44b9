//! Fair scheduling of writes between keyspaces, so that a slow plugin can't monopolize the writer thread.
//!
//! One thread commits the writes of all keyspaces, and also runs their plugins. A keyspace with a slow plugin therefore
//! gets its own write queue, which is served in time slices. That queue pauses after each slice if other keyspaces are
//! writing too.

use mks_logic::model::id::KeyspaceId;
use mks_logic::port::{ResolverHash, Role};
use mks_logic::protocol::job::WriteJob;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// How long merge plugins may run in one group commit while several keyspaces are writing. It is short, because the
/// others wait for the same writer thread.
const SLICE: Duration = Duration::from_millis(2);
/// The total time budget for merge plugins in one group commit to disk, while only one keyspace is receiving writes. It
/// is generous, because no other keyspace is waiting for the writer thread.
const SLICE_ALONE: Duration = Duration::from_millis(20);
/// If a keyspace's merge plugin runs this long in one group commit, the keyspace is throttled. Otherwise it would hog
/// the writer thread, which all keyspaces share.
const SLOW_THRESHOLD: Duration = Duration::from_millis(1);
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

/// The queued writes of one keyspace, with the timing data that decides when they are committed.
struct KeyspaceQueue {
    /// The queued writes, each with a sequence number that gives its order of arrival.
    waiting: VecDeque<(u64, WriteJob)>,
    /// The estimated time that the keyspace's plugin runs for one write.
    cost: Duration,
    paused_until: Instant,
    last_used: Instant,
}

/// Schedules writes into commits, and throttles the keyspaces whose plugins are slow.
#[derive(Default)]
pub(super) struct WriteScheduler {
    queues: BTreeMap<KeyspaceId, KeyspaceQueue>,
    /// The last two distinct keyspaces that received a write, newest first, each with the time of its latest write.
    latest: [Option<(KeyspaceId, Instant)>; 2],
    /// Set when the node is stopping. The scheduler then stops throttling keyspaces that have slow plugins.
    pub(super) is_draining: bool,
}

impl WriteScheduler {
    /// Queues a write, or gives it back to be committed at once. It is given back if it runs no plugin and its keyspace
    /// has no queue.
    pub(super) fn submit(&mut self, now: Instant, arrival: u64, job: WriteJob) -> Option<WriteJob> {
        let keyspace = job.key.keyspace;
        if self.latest[0].is_some_and(|(latest, _)| latest != keyspace) {
            self.latest[1] = self.latest[0];
        }
        self.latest[0] = Some((keyspace, now));
        let runs_plugin = matches!(job.policy.role, Role::DataType | Role::WriteMerger);
        if !runs_plugin && !self.queues.contains_key(&keyspace) {
            return Some(job);
        }
        self.queue(now, keyspace).waiting.push_back((arrival, job));
        None
    }

    fn queue(&mut self, now: Instant, keyspace: KeyspaceId) -> &mut KeyspaceQueue {
        let new = || KeyspaceQueue { waiting: VecDeque::new(), cost: COST_INITIAL, paused_until: now, last_used: now };
        self.queues.entry(keyspace).or_insert_with(new)
    }

    /// Whether any keyspace other than `keyspace` has received a write within the last [`BUSY_WINDOW`].
    fn has_others(&self, now: Instant, keyspace: KeyspaceId) -> bool {
        let others = self.latest.iter().flatten().filter(|(latest, _)| *latest != keyspace);
        others.map(|(_, at)| *at).any(|at| now < at + BUSY_WINDOW)
    }

    /// Removes and returns the queued writes that go into the next commit.
    pub(super) fn due(&mut self, now: Instant) -> Vec<WriteJob> {
        let waits = |queue: &KeyspaceQueue| !queue.waiting.is_empty();
        let mut order: Vec<(Instant, KeyspaceId)> =
            self.queues.iter().filter(|(_, queue)| waits(queue)).map(|(id, queue)| (queue.paused_until, *id)).collect();
        order.sort_unstable();
        let mut due = Vec::new();
        let mut spent = Duration::ZERO;
        for (paused_until, keyspace) in order {
            let has_others = !self.is_draining && self.has_others(now, keyspace);
            let slice = if has_others { SLICE } else { SLICE_ALONE };
            let Some(queue) = self.queues.get_mut(&keyspace).filter(|_| !has_others || paused_until <= now) else {
                continue;
            };
            while due.is_empty() || spent + queue.cost <= slice && due.len() < WRITES_MAX {
                let Some((_, job)) = queue.waiting.pop_front() else { break };
                due.push(job);
                spent += queue.cost;
            }
        }
        due
    }

    /// The earliest time at which a queued write is due. `None` if no write is queued.
    pub(super) fn next_wake(&self) -> Option<Instant> {
        self.queues.values().filter(|queue| !queue.waiting.is_empty()).map(|queue| queue.paused_until).min()
    }

    /// The sequence number of the oldest queued write. Writes are numbered in order of arrival.
    pub(super) fn oldest(&self) -> Option<u64> {
        self.queues.values().filter_map(|queue| queue.waiting.front()).map(|(arrival, _)| *arrival).min()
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
            // Several keyspaces may share one plugin, so average its run time over all their writes.
            let each = took.get(&plugin).copied().unwrap_or_default() / per_plugin[&plugin];
            let all = each * writes;
            if all < SLOW_THRESHOLD && !self.queues.contains_key(&keyspace) {
                continue;
            }
            let queue = self.queue(now, keyspace);
            // The estimate of the plugin's run time per write rises at once, but falls by at most half per commit.
            queue.cost = each.max(queue.cost / 2);
            queue.last_used = now;
            queue.paused_until = if all < SLOW_THRESHOLD { now } else { now + (all * PAUSE_FACTOR).min(PAUSE_MAX) };
        }
        self.queues.retain(|_, queue| !queue.waiting.is_empty() || now < queue.last_used + IDLE_TIMEOUT);
    }
}

/// The total run time of each plugin.
pub(super) type PluginTimes = BTreeMap<ResolverHash, Duration>;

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

    fn write((keyspace, resolver): (KeyspaceId, ResolverHash), role: Role) -> WriteJob {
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

    /// Simulates one second with a backlog of writes that each take `cost`. Returns the number of writes committed, and
    /// the longest plugin time of one commit.
    fn served(cost: Duration, with_others: bool) -> (usize, Duration) {
        let begin = Instant::now();
        let (mut scheduler, mut now, mut served, mut longest) = (WriteScheduler::default(), begin, 0, Duration::ZERO);
        while now < begin + Duration::from_secs(1) {
            for arrival in 0..20 {
                assert!(scheduler.submit(now, arrival, write(SLOW, Role::WriteMerger)).is_none());
            }
            if with_others {
                assert!(
                    scheduler.submit(now, 0, write(PLAIN, Role::Resolver)).is_some(),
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
    fn the_oldest_write_is_tracked_and_draining_skips_the_pause() {
        let (mut scheduler, now) = (WriteScheduler::default(), Instant::now());
        assert!(scheduler.submit(now, 0, write(PLAIN, Role::Resolver)).is_some());
        scheduler.submit(now, 7, write(SLOW, Role::DataType));
        scheduler.committed(now, &[SLOW], &PluginTimes::from([(SLOW.1, Duration::from_secs(5))]));
        assert_eq!(
            (scheduler.oldest(), scheduler.next_wake(), scheduler.due(now).len()),
            (Some(7), Some(now + PAUSE_MAX), 0)
        );
        scheduler.is_draining = true;
        assert_eq!((scheduler.due(now).len(), scheduler.oldest(), scheduler.next_wake()), (1, None, None));
    }
}
