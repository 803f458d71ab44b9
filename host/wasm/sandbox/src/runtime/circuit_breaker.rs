//! A circuit breaker that suspends a resolver or data type after repeated failures.
//!
//! A failed call loses no data, but it may block until its deadline. So the node stops calling a plugin that fails on
//! [`FAULTS_MAX`] different keys within [`WINDOW`]. The cluster then decides what to do with the plugin.
//!
//! One client must not be able to suspend a plugin for all. So failed client operations must come from at least
//! [`CONNECTIONS_MIN`] connections.
//!
//! A correct plugin can fail on a large input, for lack of time, memory or stack. Many languages report that as an
//! ordinary trap. So a failure counts only if the input had at most [`SMALL_INPUT_BYTES`].
//!
//! Slow calls wait for their keyspace's turn, except on the event loop. There, using more than [`SLOW_MAX`] of CPU time
//! per second in slow calls also counts as a failure.

use super::cpu_clock::thread_cpu_time;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// A plugin is suspended when it fails on this number of different keys within [`WINDOW`].
pub(crate) const FAULTS_MAX: usize = 5;
/// Failed client operations suspend a plugin only if they came from at least this many connections.
const CONNECTIONS_MIN: usize = 2;
/// Every correct plugin handles values, states and operations of this total size.
pub(crate) const SMALL_INPUT_BYTES: usize = 1 << 10;
/// The sliding window in which failures are counted.
const WINDOW: Duration = Duration::from_secs(60);

/// The CPU time per second that a plugin may spend in slow calls. If the plugin uses more, the circuit breaker records
/// one failure.
const SLOW_MAX: Duration = Duration::from_millis(250);
/// The sliding window over which the CPU time of a plugin's slow calls is summed. A sum above `SLOW_MAX` counts as a
/// plugin failure.
const SECOND: Duration = Duration::from_secs(1);
/// A plugin call that uses less CPU time than this never counts as slow. Many short calls indicate a high request rate
/// and not a slow plugin, so the circuit breaker ignores them.
const SLOW: Duration = Duration::from_millis(1);
/// Larger batches may take longer: a resolver call gets [`SLOW`] per this many conflicts before it counts as slow.
const CONFLICTS_PER_SLOW: usize = 100;

/// The circuit breaker of one plugin: its recent failures, and whether the plugin is suspended.
#[derive(Debug, Default)]
pub(crate) struct CircuitBreaker {
    /// Whether the plugin is suspended. `RecentFailures::reason` holds the same information behind a mutex. This flag
    /// can be read without locking.
    suspended: AtomicBool,
    recent: Mutex<RecentFailures>,
}

/// The record keys and the client connection that were involved in a failed plugin call.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct FailureOrigin<'a> {
    /// The hashes of the record keys that the failed plugin call handled. Empty if those keys are unknown.
    pub(crate) keys: &'a [u64],
    /// The id of the client connection whose operation caused the failed plugin call. `None` for resolver calls.
    pub(crate) connection: Option<u64>,
    /// The total size of the values, states and operation that the call got.
    pub(crate) input_bytes: usize,
}

#[derive(Debug, Default)]
struct RecentFailures {
    /// The plugin's recent failures. Each entry has the time of the failed call, and the hashes of the record keys in
    /// that call. No key appears in two entries.
    failures: VecDeque<(Instant, Vec<u64>)>,
    /// When each client connection last sent a CRDT operation that made this plugin fail. Tracked so that one
    /// connection alone can't get the plugin suspended.
    connections: BTreeMap<u64, Instant>,
    /// The end time and the CPU time of each recent slow call.
    slow: VecDeque<(Instant, Duration)>,
    reason: Option<String>,
}

impl CircuitBreaker {
    /// Records a failure at `now`, and suspends the plugin if the thresholds are reached.
    ///
    /// `error` may quote a stored value. So only the node's log gets it, and not the reason of the suspension, which
    /// observers and the clients of other keyspaces see.
    pub(crate) fn record(&self, now: Instant, origin: FailureOrigin<'_>, error: &str) {
        if self.count_failure(now, origin, "which `mks plugin logs` shows") {
            tracing::warn!(error, "a plugin is suspended after this failure");
        }
    }

    /// Returns whether this failure suspends the plugin. `detail` ends the reason of that suspension.
    fn count_failure(&self, now: Instant, origin: FailureOrigin<'_>, detail: &str) -> bool {
        let FailureOrigin { keys, connection, input_bytes } = origin;
        if input_bytes > SMALL_INPUT_BYTES {
            return false;
        }
        let mut recent = self.recent.lock();
        let is_expired = |then: &Instant| now.saturating_duration_since(*then) >= WINDOW;
        let RecentFailures { failures, connections, .. } = &mut *recent;
        failures.retain(|(then, _)| !is_expired(then));
        if !failures.iter().any(|(_, known)| known.iter().any(|key| keys.contains(key))) {
            failures.push_back((now, keys.to_vec()));
            failures.drain(..failures.len().saturating_sub(FAULTS_MAX));
        }
        if let Some(connection) = connection {
            connections.retain(|known, then| *known != connection && !is_expired(then));
            if connections.len() >= CONNECTIONS_MIN {
                connections.pop_first();
            }
            connections.insert(connection, now);
        }
        let is_general = connection.is_none() || connections.len() >= CONNECTIONS_MIN;
        let suspends = failures.len() >= FAULTS_MAX && is_general && recent.reason.is_none();
        if suspends {
            recent.reason = Some(format!("{FAULTS_MAX} failures within a minute, {detail}"));
            self.suspended.store(true, Ordering::Release);
        }
        suspends
    }

    /// Runs the plugin call `call` and records its CPU time, because a slow call blocks the event loop. `conflicts`
    /// is the number of conflicts that the call resolves.
    pub(crate) fn timed<T>(&self, conflicts: usize, call: impl FnOnce() -> T) -> T {
        let begun = Instant::now();
        let work = thread_cpu_time();
        let answer = call();
        let now = Instant::now();
        // Read the thread's CPU clock only if the call was slow in wall time, because the read costs a system call.
        if now.saturating_duration_since(begun) >= SLOW {
            self.record_work(now, conflicts, thread_cpu_time() - work);
        }
        answer
    }

    /// Records a plugin call's CPU time if the call was slow. More than `SLOW_MAX` of such time within one second
    /// counts as a failure.
    fn record_work(&self, now: Instant, conflicts: usize, work: Duration) {
        if work < SLOW * (conflicts / CONFLICTS_PER_SLOW).max(1) as u32 {
            return;
        }
        let mut recent = self.recent.lock();
        recent.slow.retain(|(then, _)| now.saturating_duration_since(*then) < SECOND);
        recent.slow.push_back((now, work));
        let all: Duration = recent.slow.iter().map(|(_, work)| *work).sum();
        if all <= SLOW_MAX {
            return;
        }
        recent.slow.clear();
        drop(recent);
        let detail =
            format!("the last because slow calls blocked all keyspaces for {} ms of one second", all.as_millis());
        self.count_failure(now, FailureOrigin::default(), &detail);
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.suspended.load(Ordering::Acquire)
    }

    /// Why the plugin is suspended, or `None` if it is not.
    pub(crate) fn reason(&self) -> Option<String> {
        if self.is_suspended() { self.recent.lock().reason.clone() } else { None }
    }

    /// Resumes the plugin and clears its failure history.
    pub(crate) fn reset(&self) {
        *self.recent.lock() = RecentFailures::default();
        self.suspended.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_five_failures_within_a_minute_suspend_a_plugin() {
        let (circuit_breaker, begin) = (CircuitBreaker::default(), Instant::now());
        for i in 0..20 {
            circuit_breaker.record(begin + WINDOW * i / 4, FailureOrigin::default(), "it trapped");
        }
        assert_eq!(
            (circuit_breaker.is_suspended(), circuit_breaker.reason()),
            (false, None),
            "four within each minute"
        );
        let later = begin + WINDOW * 10;
        for i in 0..FAULTS_MAX as u32 {
            assert!(!circuit_breaker.is_suspended());
            circuit_breaker.record(
                later + Duration::from_secs(u64::from(i)),
                FailureOrigin::default(),
                &format!("trap {i}"),
            );
        }
        let reason = circuit_breaker.reason().expect("suspended");
        assert!(reason.contains("5 failures within a minute") && !reason.contains("trap"), "{reason}");
        circuit_breaker.reset();
        circuit_breaker.record(later, FailureOrigin::default(), "another");
        assert!(!circuit_breaker.is_suspended());
    }

    /// Returns whether these plugin failures trip a new circuit breaker. Each failure is given as (key hashes, client
    /// connection id).
    fn suspends_for(failures: impl IntoIterator<Item = (Vec<u64>, Option<u64>)>) -> bool {
        let (circuit_breaker, now) = (CircuitBreaker::default(), Instant::now());
        for (keys, connection) in failures {
            circuit_breaker.record(now, FailureOrigin { keys: &keys, connection, input_bytes: 0 }, "it trapped");
        }
        circuit_breaker.is_suspended()
    }

    #[test]
    fn one_client_or_one_key_does_not_suspend_a_plugin() {
        assert!(!suspends_for((0..100).map(|i| (vec![7, 100 + i], None))), "the same key each time");
        assert!(suspends_for((0..5).map(|i| (vec![i, 100 + i], None))));
        assert!(!suspends_for((0..100).map(|i| (vec![i], Some(1)))), "one connection");
        assert!(!suspends_for((0..100).map(|i| (vec![i % 4], Some(i)))), "four keys");
        assert!(suspends_for((0..5).map(|i| (vec![i], Some(i % 2)))));
        assert!(suspends_for((0..100).map(|i| (vec![i], Some(1))).chain([(vec![99], Some(2))])));
    }

    /// Simulates one minute of plugin calls, at `calls` per second. Each call resolves `conflicts` conflicts and takes
    /// the CPU time `work`. Returns the reason for the suspension if the circuit breaker trips.
    fn suspends(calls: u32, conflicts: usize, work: Duration) -> Option<String> {
        let (circuit_breaker, begin) = (CircuitBreaker::default(), Instant::now());
        for i in 0..calls * 60 {
            circuit_breaker.record_work(begin + SECOND * i / calls, conflicts, work);
        }
        circuit_breaker.reason()
    }

    #[test]
    fn only_sustained_slow_calls_suspend_a_plugin() {
        let ms = Duration::from_millis;
        assert_eq!(suspends(12, 1, ms(20)), None, "240 ms of each second");
        assert_eq!(suspends(5_000, 1, ms(1) / 8), None, "no single call is slow");
        assert_eq!(suspends(100, 1_000, ms(9)), None, "9 us for each conflict");
        for (calls, conflicts, work) in [(13, 1, ms(20)), (6, 0, ms(50)), (300, 199, ms(1)), (100, 1_000, ms(10))] {
            let reason = suspends(calls, conflicts, work).expect("slow calls take more than 250 ms per second");
            assert!(reason.contains("5 failures within a minute") && reason.contains("slow calls blocked"), "{reason}");
        }
        let (circuit_breaker, begin) = (CircuitBreaker::default(), Instant::now());
        for second in 0..FAULTS_MAX as u32 - 1 {
            (0..13).for_each(|_| circuit_breaker.record_work(begin + SECOND * second, 1, ms(20)));
        }
        assert!(!circuit_breaker.is_suspended(), "a short burst must not suspend the plugin");
    }
}
