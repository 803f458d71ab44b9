//! Records a human-readable trace of a run, and a hash of the trace for comparing two runs.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

/// How much of the trace is recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Retention {
    /// Records no trace, which is fastest.
    #[default]
    Nothing,
    /// Keeps only a hash of the trace, to compare runs.
    Hash,
    /// A mode that keeps the last lines of the simulation's event log, up to the given count, and a hash of all lines.
    Lines(usize),
}

#[derive(Debug, Default)]
pub struct Trace {
    keep: Retention,
    hash: DefaultHasher,
    /// The last lines of the trace, oldest first.
    pub lines: VecDeque<String>,
}

impl Trace {
    #[must_use]
    pub fn new(keep: Retention) -> Self {
        Self { keep, ..Self::default() }
    }

    /// Appends a line to the trace. The closure that formats the line is not called if tracing is off.
    pub fn line(&mut self, at_us: u64, line: impl FnOnce() -> String) {
        if self.keep == Retention::Nothing {
            return;
        }
        let line = line();
        (at_us, &line).hash(&mut self.hash);
        if let Retention::Lines(max) = self.keep {
            if self.lines.len() >= max {
                self.lines.pop_front();
            }
            self.lines.push_back(format!("{:>9}.{:03} {}", at_us / 1_000, at_us % 1_000, short(&line)));
        }
    }

    /// The hash of the whole trace, which is equal for identical simulation runs.
    #[must_use]
    pub fn hash(&self) -> u64 {
        self.hash.finish()
    }
}

/// Shortens a trace line by removing default values and repeated prefixes.
fn short(line: &str) -> String {
    const NOISE: [(&str, &str); 11] = [
        ("Key { keyspace: k2, partition_key: b", ""),
        (", sort_key: b\"\" }", ""),
        (", sort_key: b\"sorted\" }", "/sorted"),
        (", quorum: None", ""),
        (", durability: None", ""),
        (", deadline_ms: None", ""),
        (", ttl_ms: None", ""),
        (", request_id: None", ""),
        (", sloppy: false", ""),
        (", node_confirms: None", ""),
        (", expires_ms: 0", ""),
    ];
    without_zeros(&NOISE.iter().fold(line.to_owned(), |line, (long, short)| line.replace(long, short)))
}

/// Shortens a trace line by replacing many consecutive zeros with their count. Anti-entropy messages list about 1,000
/// hashes, and most are zero in a short simulation.
fn without_zeros(line: &str) -> String {
    const ZERO: &str = "0, ";
    let mut short = String::with_capacity(line.len());
    let mut rest = line;
    while let Some(at) = rest.find(&ZERO.repeat(8)) {
        short.push_str(&rest[..at]);
        let zeros = (rest.len() - at) - rest[at..].trim_start_matches(ZERO).len();
        short.push_str(&format!("{} zeros, ", zeros / ZERO.len()));
        rest = &rest[at + zeros..];
    }
    short + rest
}

#[cfg(test)]
mod tests {
    #[test]
    fn long_runs_of_zeros_are_replaced_by_their_count() {
        let line = format!("Digests([7, {}5, {}0])", "0, ".repeat(9), "0, ".repeat(3));
        assert_eq!(super::without_zeros(&line), "Digests([7, 9 zeros, 5, 0, 0, 0, 0])");
    }
}
