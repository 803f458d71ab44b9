//! What a resolver or data type has done on this node: counters for metrics, and a log for its author.

use super::cpu_clock::thread_cpu_time;
use super::engine::{REASON_CHARS_MAX, shorten};
use crate::counters::CallCounters;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const PRINTS_MAX: usize = 200;
const FAILURES_MAX: usize = 50;
/// Of the calls that are too short to measure each, one in this many is measured.
const SAMPLING_PERIOD: u64 = 64;

/// A line that a plugin has printed, or the reason why a call has failed. It may contain stored values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// The time in Unix microseconds. It never falls within a log, even if the clock is set back.
    pub at_us: u64,
    pub is_failure: bool,
    pub text: String,
}

/// The latest prints and failures of a plugin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PluginLog {
    /// The lines, oldest first. They have no control characters.
    pub lines: Vec<LogLine>,
    /// The number of earlier lines that are no longer kept.
    pub dropped: u64,
}

/// Failures have a queue of their own, so that prints can't push them out.
#[derive(Debug, Default)]
struct Lines {
    prints: VecDeque<LogLine>,
    failures: VecDeque<LogLine>,
    latest_us: u64,
    dropped: u64,
}

/// The counters and the log of one loaded plugin.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    calls: AtomicU64,
    refusals: AtomicU64,
    failures: AtomicU64,
    cpu_ns: AtomicU64,
    lines: Mutex<Lines>,
    /// What the plugin has printed while it checked its parameters.
    remarks: OnceLock<Vec<String>>,
}

impl Activity {
    /// Counts a call and its CPU time.
    pub(crate) fn observe<T>(&self, call: impl FnOnce() -> T) -> T {
        self.observe_one_in(1, call)
    }

    /// Counts a call, and estimates its CPU time. Measuring takes two system calls, which cost about as much as the
    /// call of a built-in resolver.
    pub(crate) fn observe_sampled<T>(&self, call: impl FnOnce() -> T) -> T {
        self.observe_one_in(SAMPLING_PERIOD, call)
    }

    fn observe_one_in<T>(&self, period: u64, call: impl FnOnce() -> T) -> T {
        let calls = self.calls.fetch_add(1, Relaxed) + 1;
        let begun = calls.is_multiple_of(period).then(thread_cpu_time);
        let answer = call();
        if let Some(begun) = begun {
            self.cpu_ns.fetch_add((thread_cpu_time() - begun).as_nanos() as u64 * period, Relaxed);
        }
        answer
    }

    pub(crate) fn record_refusal(&self) {
        self.refusals.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_failure(&self, reason: &str) {
        self.failures.fetch_add(1, Relaxed);
        self.push(true, reason);
    }

    pub(crate) fn record_print(&self, line: &str) {
        self.push(false, line);
    }

    fn push(&self, is_failure: bool, text: &str) {
        // A print counts for the deadline of its call. So this only bounds the bytes, and `log` cleans the text.
        let text = text[..text.floor_char_boundary(REASON_CHARS_MAX * size_of::<char>())].to_owned();
        let now_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64;
        let Lines { prints, failures, latest_us, dropped } = &mut *self.lines.lock();
        let (queue, max) = if is_failure { (failures, FAILURES_MAX) } else { (prints, PRINTS_MAX) };
        if queue.len() == max {
            queue.pop_front();
            *dropped += 1;
        }
        *latest_us = now_us.max(*latest_us);
        queue.push_back(LogLine { at_us: *latest_us, is_failure, text });
    }

    pub(crate) fn counters(&self) -> CallCounters {
        CallCounters {
            calls: self.calls.load(Relaxed),
            refusals: self.refusals.load(Relaxed),
            failures: self.failures.load(Relaxed),
            cpu: Duration::from_nanos(self.cpu_ns.load(Relaxed)),
        }
    }

    pub(crate) fn log(&self) -> PluginLog {
        let kept = self.lines.lock();
        let mut lines: Vec<LogLine> = kept.prints.iter().chain(&kept.failures).cloned().collect();
        let dropped = kept.dropped;
        drop(kept);
        lines.sort_by_key(|line| line.at_us);
        let clean = |line: LogLine| LogLine { text: shorten(line.text), ..line };
        PluginLog { lines: lines.into_iter().map(clean).collect(), dropped }
    }

    /// Takes the prints so far as remarks about the parameters. The plugin has seen no value yet.
    pub(crate) fn keep_remarks(&self) {
        self.remarks.get_or_init(|| self.log().lines.into_iter().map(|line| line.text).collect());
    }

    pub(crate) fn remarks(&self) -> Vec<String> {
        self.remarks.get().cloned().unwrap_or_default()
    }

    pub(crate) fn clear_log(&self) {
        let Lines { prints, failures, dropped, .. } = &mut *self.lines.lock();
        *dropped += (prints.len() + failures.len()) as u64;
        prints.clear();
        failures.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_bounded_and_prints_push_out_no_failure() {
        let activity = Activity::default();
        (0..60).for_each(|n| activity.record_failure(&format!("trap {n}")));
        (0..1_000).for_each(|n| activity.record_print(&format!("line {n}")));
        let PluginLog { lines, dropped } = activity.log();
        assert!(lines.is_sorted_by_key(|line| line.at_us));
        let (failures, prints): (Vec<_>, Vec<_>) = lines.iter().partition(|line| line.is_failure);
        assert_eq!((failures.len(), prints.len(), dropped), (50, 200, 810));
        assert_eq!([&failures[0].text, &prints[0].text, &prints[199].text], ["trap 10", "line 800", "line 999"]);
    }

    #[test]
    fn a_line_is_cut_and_loses_its_control_characters() {
        let activity = Activity::default();
        activity.record_print(&format!("a\n\x1b{}", "\u{1f600}".repeat(1_000)));
        assert_eq!(activity.log().lines[0].text, format!("a  {}", "\u{1f600}".repeat(297)));
    }
}
