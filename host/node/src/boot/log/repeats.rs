//! Counts lines that repeat an earlier one, so that a lasting fault does not fill the log's disk.
//!
//! The first line is written at once. While the same text comes again within [`QUIET`], it is only counted. The count
//! is written with the newest of these lines: every [`EVERY`], and when no more come.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A text that did not come for this long is news when it comes again.
const QUIET: Duration = Duration::from_secs(10);
/// How often a text that keeps coming is written again, with its count.
const EVERY: Duration = Duration::from_secs(600);
/// Texts that are remembered at most. Further ones are written each time.
const TEXTS_MAX: usize = 1_000;
/// Longest line that is remembered, bytes.
const LINE_BYTES_MAX: usize = 2_048;

/// The lines that were written or counted lately, by their text.
#[derive(Debug, Default)]
pub(super) struct Repeats(HashMap<Vec<u8>, Heard>);

#[derive(Debug)]
struct Heard {
    /// When the text was last written.
    written: Instant,
    /// When it last came.
    came: Instant,
    /// How often it has come since it was written.
    count: u64,
    /// The newest line with it.
    line: Vec<u8>,
}

impl Heard {
    /// When there is something to do about it.
    fn due(&self) -> Instant {
        (self.came + QUIET).min(self.written + EVERY)
    }
}

/// A line that came several times since it was written.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Repeated {
    /// The newest of them.
    pub(super) line: Vec<u8>,
    /// How many.
    pub(super) count: u64,
    /// Since it was written.
    pub(super) time: Duration,
}

impl Repeats {
    /// Whether a line must be written. Otherwise it is counted.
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

    /// What was counted and must be written now, in the order in which it last came.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<Repeated> {
        self.take(now, |heard| heard.due() <= now)
    }

    /// Everything that was counted.
    pub(super) fn take_all(&mut self, now: Instant) -> Vec<Repeated> {
        self.take(now, |_| true)
    }

    /// When [`Repeats::take_due`] has something to do.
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

    /// Says `text` to `repeats` after these seconds.
    fn say(repeats: &mut Repeats, start: Instant, seconds: u64, text: &str) -> bool {
        repeats.is_news(start + Duration::from_secs(seconds), text.as_bytes(), text.as_bytes())
    }

    fn due(repeats: &mut Repeats, start: Instant, seconds: u64) -> Vec<(String, u64, u64)> {
        let due = repeats.take_due(start + Duration::from_secs(seconds));
        due.into_iter().map(|r| (String::from_utf8(r.line).unwrap(), r.count, r.time.as_secs())).collect()
    }

    #[test]
    fn a_fact_is_written_once_and_then_its_count_every_ten_minutes() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        let mut written = 0;
        for second in 0..86_400 {
            written += due(&mut repeats, start, second).len();
            written += usize::from(say(&mut repeats, start, second, "node 3 does not answer"));
        }
        assert_eq!(written, 1 + 86_400 / 600 - 1);
    }

    #[test]
    fn what_stopped_is_summed_up_and_is_news_when_it_comes_again() {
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
    fn it_remembers_a_bounded_number_of_lines() {
        let (mut repeats, start) = (Repeats::default(), Instant::now());
        for number in 0..2 * TEXTS_MAX {
            assert!(say(&mut repeats, start, 0, &number.to_string()));
        }
        assert!(say(&mut repeats, start, 0, &"long".repeat(LINE_BYTES_MAX)));
        assert_eq!(repeats.0.len(), TEXTS_MAX);
        assert!(!say(&mut repeats, start, 1, "7"));
    }
}
