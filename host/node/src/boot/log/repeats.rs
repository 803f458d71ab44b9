//! Deduplicates repeated log lines, so that a persistent fault does not fill the log's disk.
//!
//! The first occurrence is written immediately. Repetitions that are less than [`QUIET`] apart are only counted. The
//! latest one is written with the count after each [`SUMMARY_PERIOD`], and when the repetitions end.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A message that has not occurred for this long is written again at its next occurrence.
const QUIET: Duration = Duration::from_secs(10);
/// How often a message that keeps repeating is written, with its count.
const EVERY: Duration = Duration::from_secs(600);
/// The most messages that are tracked. Further ones are written at every occurrence.
const TEXTS_MAX: usize = 1_000;
/// Longer lines are not tracked.
const LINE_BYTES_MAX: usize = 2_048;

/// The recently logged messages, keyed by their text without the timestamp.
#[derive(Debug, Default)]
pub(super) struct Repeats(HashMap<Vec<u8>, Heard>);

#[derive(Debug)]
struct Heard {
    /// When the message was last written.
    written: Instant,
    /// When the message last occurred.
    came: Instant,
    /// The number of occurrences since the message was last written.
    count: u64,
    /// The line of the latest occurrence.
    line: Vec<u8>,
}

impl Heard {
    /// When the count must be written, or the entry expires.
    fn due(&self) -> Instant {
        (self.came + QUIET).min(self.written + EVERY)
    }
}

/// A summary of the repetitions of a message since it was last written.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Repeated {
    /// The line of the latest occurrence.
    pub(super) line: Vec<u8>,
    pub(super) count: u64,
    /// The time from the last written line to the latest occurrence.
    pub(super) time: Duration,
}

impl Repeats {
    /// Whether `line` must be written. If it repeats a recent line, it is only counted.
    pub(super) fn is_news(&mut self, now: Instant, text: &[u8], line: &[u8]) -> bool {
        if let Some(heard) = self.0.get_mut(text) {
            heard.came = now;
            heard.count += 1;
            heard.line.clear();
            heard.line.extend_from_slice(line);
            return false;
        }
        if self.0.len() < TEXTS_MAX && line.len() <= LINE_BYTES_MAX {
            self.0.insert(text.to_vec(), Heard { written: now, came: now, count: 0, line: line.to_vec() });
        }
        true
    }

    /// Returns the summaries that are due, ordered by their latest occurrence.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Repeated> {
        self.take(now, |heard| heard.due() <= now)
    }

    /// Returns all summaries, whether they are due or not.
    pub(super) fn take_all(&mut self, now: Instant) -> Vec<Repeated> {
        self.take(now, |_| true)
    }

    /// The next time at which [`Repeats::take_due`] should be called.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.0.values().map(Heard::due).min()
    }

    fn take(&mut self, now: Instant, is_due: impl Fn(&Heard) -> bool) -> Vec<Repeated> {
        let mut repeated = Vec::new();
        self.0.retain(|_, heard| {
            if !is_due(heard) {
                return true;
            }
            if heard.count > 0 {
                let Heard { written, came, count, ref line } = *heard;
                repeated.push((came, Repeated { line: line.clone(), count, time: came - written }));
            }
            (heard.written, heard.count) = (now, 0);
            now < heard.came + QUIET
        });
        repeated.sort_by_key(|(came, _)| *came);
        repeated.into_iter().map(|(_, repeated)| repeated).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs `text` at `seconds` after `start`. Returns whether it would be written.
    fn say(repeats: &mut Repeats, start: Instant, seconds: u64, text: &str) -> bool {
        repeats.is_news(start + Duration::from_secs(seconds), text.as_bytes(), text.as_bytes())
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
            written += usize::from(say(&mut repeats, start, second, "node 3 does not answer"));
        }
        assert_eq!(written, 1 + 86_400 / 600 - 1);
    }

    #[test]
    fn a_line_that_stops_repeating_is_summarized_and_then_forgotten() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let heard = [0, 2, 4].map(|second| say(&mut repeats, start, second, "down"));
        assert_eq!(heard, [true, false, false]);
        assert_eq!(due(&mut repeats, start, 13), []);
        assert_eq!(due(&mut repeats, start, 14), [("down".to_owned(), 2, 4)]);
        assert!(say(&mut repeats, start, 15, "down"));
        assert_eq!(due(&mut repeats, start, 60), []);
        assert_eq!(repeats.next_due(), None);
    }

    #[test]
    fn the_last_of_several_states_is_written_last() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        for second in 0..5 {
            say(&mut repeats, start, 2 * second, "up");
            say(&mut repeats, start, 2 * second + 1, "down");
        }
        let due: Vec<_> = due(&mut repeats, start, 30).into_iter().map(|(line, ..)| line).collect();
        assert_eq!(due, ["up", "down"]);
    }

    #[test]
    fn the_number_of_tracked_lines_is_bounded() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        for number in 0..2 * TEXTS_MAX {
            assert!(say(&mut repeats, start, 0, &number.to_string()));
        }
        assert!(say(&mut repeats, start, 0, &"long".repeat(LINE_BYTES_MAX)));
        assert_eq!(repeats.0.len(), TEXTS_MAX);
        assert!(!say(&mut repeats, start, 1, "7"));
    }
}
