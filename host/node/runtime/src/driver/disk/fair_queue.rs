//! Decides which keyspace a free plugin thread serves next (start-time fair queuing).
//!
//! A call can't be paused, so a fair order alone would make others wait for one whole call. Therefore a keyspace holds
//! at most one thread, and slow keyspaces together leave one thread to the quick ones. The slow keyspaces of one
//! plugin leave another thread to those of other plugins.

use mks_logic::model::id::KeyspaceId;
use mks_logic::model::limits::Limits;
use mks_logic::port::ResolverHash;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// The number of plugin threads. It does not follow the cores: the kernel shares few cores in short slices.
pub(super) const THREADS: usize = 4;
const SLOW_THREADS_MAX: usize = THREADS - 1;
const SLOW_THREADS_PER_PLUGIN_MAX: usize = SLOW_THREADS_MAX - 1;
/// Plugin work that takes this long is slow.
pub(super) const SLOW_THRESHOLD: Duration = Duration::from_millis(1);
/// A call with a larger input is expected to be slow.
const QUICK_BYTES_MAX: usize = 4 << 10;
/// After a slow call, its keyspace counts as slow for this many times as long. So calls that were wrongly expected to
/// be quick take at most 0.5 % of the time.
const SLOW_PERIOD_FACTOR: u32 = 200;
const SLOW_PERIOD_MAX: Duration = Duration::from_secs(60);
/// One queue of a keyspace may hold 1/`QUEUE_SHARE` of the node's operations, and of their bytes.
const QUEUE_SHARE: usize = 4;

/// Predicts whether the next plugin call of a keyspace is slow.
#[derive(Clone, Copy, Default)]
pub(super) struct Slowness {
    until: Option<Instant>,
}

impl Slowness {
    pub(super) fn note_call(&mut self, now: Instant, took: Duration) {
        if took >= SLOW_THRESHOLD {
            self.until = self.until.max(Some(now + (took * SLOW_PERIOD_FACTOR).min(SLOW_PERIOD_MAX)));
        }
    }

    pub(super) fn is_slow(self, now: Instant, input_bytes: usize) -> bool {
        input_bytes > QUICK_BYTES_MAX || Some(now) < self.until
    }
}

/// How much work of one keyspace may wait for its plugin.
#[derive(Clone, Copy)]
pub(super) struct QueueLimit {
    pub(super) jobs: usize,
    pub(super) bytes: usize,
}

impl QueueLimit {
    pub(super) const fn of(limits: &Limits) -> Self {
        Self {
            jobs: limits.operations_max.div_ceil(QUEUE_SHARE),
            bytes: limits.operations_bytes_max.div_ceil(QUEUE_SHARE),
        }
    }

    pub(super) const fn is_reached(self, jobs: usize, bytes: usize) -> bool {
        jobs >= self.jobs || bytes >= self.bytes
    }
}

/// The latest start of work that is queued `now`: halfway to its request's `deadline`. Without that margin, an
/// overloaded plugin would start each call just before its deadline, and finish none in time.
pub(super) fn start_by(now: Instant, deadline: Instant) -> Instant {
    now + deadline.saturating_duration_since(now) / 2
}

struct Waiting<T> {
    task: T,
    plugin: ResolverHash,
    input_bytes: usize,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Running {
    Nothing,
    Quick,
    Slow(ResolverHash),
}

struct KeyspaceTasks<T> {
    waiting: VecDeque<Waiting<T>>,
    waiting_bytes: usize,
    running: Running,
    /// The plugin time that the keyspace has used, on the scale of [`FairQueue::virtual_time`].
    used: Duration,
    slowness: Slowness,
}

/// The tasks that wait for a plugin thread.
pub(super) struct FairQueue<T> {
    keyspaces: BTreeMap<KeyspaceId, KeyspaceTasks<T>>,
    /// The highest used time with which a task has started. No task starts lower, so idle time earns no credit.
    virtual_time: Duration,
    limit: QueueLimit,
}

impl<T> FairQueue<T> {
    pub(super) const fn new(limit: QueueLimit) -> Self {
        Self { keyspaces: BTreeMap::new(), virtual_time: Duration::ZERO, limit }
    }

    pub(super) fn is_full(&self, keyspace: KeyspaceId) -> bool {
        self.keyspaces.get(&keyspace).is_some_and(|own| self.limit.is_reached(own.waiting.len(), own.waiting_bytes))
    }

    pub(super) fn push_back(&mut self, keyspace: KeyspaceId, plugin: ResolverHash, input_bytes: usize, task: T) {
        self.admit(keyspace, input_bytes).push_back(Waiting { task, plugin, input_bytes });
    }

    /// Queues a task ahead of the others of its keyspace.
    pub(super) fn push_front(&mut self, keyspace: KeyspaceId, plugin: ResolverHash, input_bytes: usize, task: T) {
        self.admit(keyspace, input_bytes).push_front(Waiting { task, plugin, input_bytes });
    }

    fn admit(&mut self, keyspace: KeyspaceId, input_bytes: usize) -> &mut VecDeque<Waiting<T>> {
        let own = self.keyspaces.entry(keyspace).or_insert_with(|| KeyspaceTasks {
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            running: Running::Nothing,
            used: Duration::ZERO,
            slowness: Slowness::default(),
        });
        own.waiting_bytes += input_bytes;
        &mut own.waiting
    }

    /// Among the keyspaces whose next task may start, the one that has used the least time.
    pub(super) fn next_keyspace(&self, now: Instant) -> Option<KeyspaceId> {
        let running = self.keyspaces.values().map(|own| own.running);
        let slow_tasks: Vec<Running> = running.filter(|task| matches!(task, Running::Slow(_))).collect();
        let has_slow_thread = |plugin| {
            let held = slow_tasks.iter().filter(|task| **task == Running::Slow(plugin)).count();
            slow_tasks.len() < SLOW_THREADS_MAX && held < SLOW_THREADS_PER_PLUGIN_MAX
        };
        let may_start = |own: &KeyspaceTasks<T>| {
            let has_thread =
                |next: &Waiting<T>| has_slow_thread(next.plugin) || !own.slowness.is_slow(now, next.input_bytes);
            own.running == Running::Nothing && own.waiting.front().is_some_and(has_thread)
        };
        self.keyspaces.iter().filter(|(_, own)| may_start(own)).min_by_key(|(_, own)| own.used).map(|(id, _)| *id)
    }

    /// Takes the next task. Its keyspace starts no other until [`Self::finish`].
    pub(super) fn start(&mut self, now: Instant) -> Option<(KeyspaceId, T)> {
        let keyspace = self.next_keyspace(now)?;
        let own = self.keyspaces.get_mut(&keyspace)?;
        let Waiting { task, plugin, input_bytes } = own.waiting.pop_front()?;
        own.waiting_bytes -= input_bytes;
        own.running = if own.slowness.is_slow(now, input_bytes) { Running::Slow(plugin) } else { Running::Quick };
        own.used = own.used.max(self.virtual_time);
        self.virtual_time = own.used;
        Some((keyspace, task))
    }

    /// Charges a keyspace for the task that it has run.
    pub(super) fn finish(&mut self, now: Instant, keyspace: KeyspaceId, took: Duration) {
        if let Some(own) = self.keyspaces.get_mut(&keyspace) {
            own.running = Running::Nothing;
            own.used += took;
            own.slowness.note_call(now, took);
        }
        self.keyspaces.retain(|_, own| {
            own.running != Running::Nothing || !own.waiting.is_empty() || own.slowness.is_slow(now, 0)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = QUICK_BYTES_MAX + 1;

    fn queue() -> FairQueue<()> {
        FairQueue::new(QueueLimit { jobs: 3, bytes: 100 })
    }

    const fn plugin(number: u32) -> ResolverHash {
        ResolverHash([number as u8; 32])
    }

    fn start_all(queue: &mut FairQueue<()>, now: Instant) -> Vec<u32> {
        std::iter::from_fn(|| queue.start(now)).map(|(keyspace, ())| keyspace.0).collect()
    }

    #[test]
    fn a_keyspace_holds_one_thread_and_slow_ones_leave_the_last_thread_free() {
        let (mut queue, now) = (queue(), Instant::now());
        for keyspace in [1, 1, 2, 2, 3, 4] {
            queue.push_back(KeyspaceId(keyspace), plugin(keyspace), LARGE, ());
        }
        assert_eq!(start_all(&mut queue, now), [1, 2, 3]);
        (0..2).for_each(|_| queue.push_back(KeyspaceId(9), plugin(9), 10, ()));
        assert_eq!(start_all(&mut queue, now), [9]);
        queue.finish(now, KeyspaceId(9), Duration::from_millis(5));
        assert_eq!(queue.next_keyspace(now), None, "its small input was slow");
        assert_eq!(queue.next_keyspace(now + Duration::from_secs(1)), Some(KeyspaceId(9)));
        queue.finish(now, KeyspaceId(1), Duration::from_millis(5));
        assert_eq!(start_all(&mut queue, now), [4]);
    }

    #[test]
    fn one_plugin_leaves_a_thread_to_the_slow_calls_of_others() {
        let (mut queue, now) = (queue(), Instant::now());
        for (keyspace, number, bytes) in [(1, 1, LARGE), (2, 1, LARGE), (3, 1, LARGE), (4, 2, LARGE), (5, 1, 10)] {
            queue.push_back(KeyspaceId(keyspace), plugin(number), bytes, ());
        }
        assert_eq!(start_all(&mut queue, now), [1, 2, 4, 5]);
        queue.finish(now, KeyspaceId(1), SLOW_THRESHOLD);
        assert_eq!(start_all(&mut queue, now), [3]);
    }

    #[test]
    fn keyspaces_get_equal_time_whatever_their_calls_cost_and_however_late_they_come() {
        let (mut queue, now) = (queue(), Instant::now());
        let cost_ms = [100, 10, 2];
        let mut used_ms = [0_u64; 3];
        for newcomer in 0..3 {
            (0..5_000).for_each(|_| queue.push_back(KeyspaceId(newcomer), plugin(newcomer), 0, ()));
            used_ms = [0; 3];
            while used_ms.iter().sum::<u64>() < 6_000 {
                let (keyspace, ()) = queue.start(now).unwrap();
                used_ms[keyspace.0 as usize] += cost_ms[keyspace.0 as usize];
                queue.finish(now, keyspace, Duration::from_millis(cost_ms[keyspace.0 as usize]));
            }
        }
        assert!(used_ms.iter().all(|used| used.abs_diff(2_000) <= 100), "{used_ms:?}");
    }

    #[test]
    fn a_flood_fills_only_the_queue_of_its_keyspace() {
        let mut queue = queue();
        for (keyspace, bytes) in [(1, 0), (1, 0), (1, 0), (2, 100), (3, 99)] {
            queue.push_back(KeyspaceId(keyspace), plugin(keyspace), bytes, ());
        }
        let full = |queue: &FairQueue<()>| [1, 2, 3, 4].map(|keyspace| queue.is_full(KeyspaceId(keyspace)));
        assert_eq!(full(&queue), [true, true, false, false]);
        start_all(&mut queue, Instant::now());
        assert_eq!(full(&queue), [false; 4]);
    }
}
