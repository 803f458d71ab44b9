//! Deduplicates log lines, so that a persistent fault does not fill the disk.
//!
//! A line is written at once the first time. Its repeats are counted, and summarized every [`SUMMARY_PERIOD`] until
//! none has come for [`QUIET`].

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// After this long without a repetition, the logger treats a message as new and writes its next occurrence.
const QUIET: Duration = Duration::from_secs(10);
/// While a log message keeps repeating, the logger writes it once per this period, with the number of repetitions.
const SUMMARY_PERIOD: Duration = Duration::from_secs(600);
/// The maximum number of distinct log messages that are tracked for deduplication. An untracked message is written
/// every time it occurs.
const TEXTS_MAX: usize = 1_000;
/// Log lines longer than this are never deduplicated.
const LINE_BYTES_MAX: usize = 2_048;

/// The recently logged messages, keyed by their text without the timestamp.
#[derive(Debug, Default)]
pub(super) struct Repeats(HashMap<Vec<u8>, RecentMessage>);

#[derive(Debug)]
struct RecentMessage {
    /// When the logger last wrote this log message to the output.
    written: Instant,
    /// When this log message last occurred, even if the logger suppressed it as a repetition.
    last_seen: Instant,
    /// The number of repetitions that the logger has suppressed since it last wrote this log message.
    count: u64,
    /// The full log line, including the timestamp, from the latest time that this message was repeated.
    line: Vec<u8>,
}

impl RecentMessage {
    /// When the logger must next handle this log message. The logger then writes the number of suppressed repetitions,
    /// or stops tracking the message if there were none.
    fn due(&self) -> Instant {
        (self.last_seen + QUIET).min(self.written + SUMMARY_PERIOD)
    }
}

/// A summary of the duplicates of one log message that the logger has suppressed since it last printed that message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RepeatSummary {
    /// The full log line, including the timestamp, from the latest time that this message was repeated.
    pub(super) line: Vec<u8>,
    pub(super) count: u64,
    /// The time from when the logger last printed this log message to the latest duplicate that it suppressed.
    pub(super) time: Duration,
}

impl Repeats {
    /// Whether `line` must be written. If it repeats a recent line, it is only counted.
    pub(super) fn is_new(&mut self, now: Instant, text: &[u8], line: &[u8]) -> bool {
        if let Some(tracked) = self.0.get_mut(text) {
            tracked.last_seen = now;
            tracked.count += 1;
            tracked.line.clear();
            tracked.line.extend_from_slice(line);
            return false;
        }
        if self.0.len() < TEXTS_MAX && line.len() <= LINE_BYTES_MAX {
            self.0.insert(text.to_vec(), RecentMessage { written: now, last_seen: now, count: 0, line: line.to_vec() });
        }
        true
    }

    /// Returns the summaries of repeated log messages that are due, ordered by each message's latest occurrence.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<RepeatSummary> {
        self.take(now, |tracked| tracked.due() <= now)
    }

    /// Returns a summary of each log message that has suppressed duplicates, even if it is not yet time to print the
    /// summary.
    pub(super) fn take_all(&mut self, now: Instant) -> Vec<RepeatSummary> {
        self.take(now, |_| true)
    }

    /// The next time at which [`Repeats::take_due`] should be called.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.0.values().map(RecentMessage::due).min()
    }

    fn take(&mut self, now: Instant, is_due: impl Fn(&RecentMessage) -> bool) -> Vec<RepeatSummary> {
        let mut repeated = Vec::new();
        self.0.retain(|_, tracked| {
            if !is_due(tracked) {
                return true;
            }
            if tracked.count > 0 {
                let RecentMessage { written, last_seen, count, ref line } = *tracked;
                repeated.push((last_seen, RepeatSummary { line: line.clone(), count, time: last_seen - written }));
            }
            tracked.written = now;
            tracked.count = 0;
            now < tracked.last_seen + QUIET
        });
        repeated.sort_by_key(|(last_seen, _)| *last_seen);
        repeated.into_iter().map(|(_, repeated)| repeated).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes the log message `text` to the deduplicator at the time `start` plus `seconds`. Returns false if the
    /// message is suppressed as a repetition.
    fn log(repeats: &mut Repeats, start: Instant, seconds: u64, text: &str) -> bool {
        repeats.is_new(start + Duration::from_secs(seconds), text.as_bytes(), text.as_bytes())
    }

    fn due(repeats: &mut Repeats, start: Instant, seconds: u64) -> Vec<(String, u64, u64)> {
        let due = repeats.take_due(start + Duration::from_secs(seconds));
        due.into_iter().map(|r| (String::from_utf8(r.line).unwrap(), r.count, r.time.as_secs())).collect()
    }

    #[test]
    fn a_repeated_line_is_written_once_and_then_summarized_every_ten_minutes() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let mut written = 0;
        for second in 0..86_400 {
            written += due(&mut repeats, start, second).len();
            written += usize::from(log(&mut repeats, start, second, "node 3 does not answer"));
        }
        assert_eq!(written, 1 + 86_400 / 600 - 1);
    }

    #[test]
    fn a_line_that_stops_repeating_is_summarized_and_then_forgotten() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let written = [0, 2, 4].map(|second| log(&mut repeats, start, second, "down"));
        assert_eq!(written, [true, false, false]);
        assert_eq!(due(&mut repeats, start, 13), []);
        assert_eq!(due(&mut repeats, start, 14), [("down".to_owned(), 2, 4)]);
        assert!(log(&mut repeats, start, 15, "down"));
        assert_eq!(due(&mut repeats, start, 60), []);
        assert_eq!(repeats.next_due(), None);
    }

    #[test]
    fn the_last_of_several_states_is_written_last() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        for second in 0..5 {
            log(&mut repeats, start, 2 * second, "up");
            log(&mut repeats, start, 2 * second + 1, "down");
        }
        let due: Vec<_> = due(&mut repeats, start, 30).into_iter().map(|(line, ..)| line).collect();
        assert_eq!(due, ["up", "down"]);
    }

    #[test]
    fn the_number_of_tracked_lines_is_bounded() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        for number in 0..2 * TEXTS_MAX {
            assert!(log(&mut repeats, start, 0, &number.to_string()));
        }
        assert!(log(&mut repeats, start, 0, &"long".repeat(LINE_BYTES_MAX)));
        assert_eq!(repeats.0.len(), TEXTS_MAX);
        assert!(!log(&mut repeats, start, 1, "7"));
    }
}
