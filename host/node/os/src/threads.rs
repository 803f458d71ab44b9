//! Derives the number of a node's threads from the cores that it may use.

use std::ops::RangeInclusive;

/// With fewer cores, each kind of work gets one thread. More threads would only add handovers between them.
const CORES_TO_SPREAD: usize = 4;
/// The event loop is one task, and takes about a fifth of the work of the request threads. So more would wait for it.
const WORKERS_MAX: usize = 4;
const READERS_MAX: usize = 8;
const COMPACTORS_MAX: usize = 8;
/// With one background thread, a scrub of a large bucket would hold up moves and repairs.
const BACKGROUND: RangeInclusive<usize> = 2..=4;

/// The threads that serve requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Threads {
    /// The threads of the async runtime, which run the event loop and all connections.
    pub workers: usize,
    /// The threads that read the disk for clients.
    pub readers: usize,
    /// The threads that read for scans, anti-entropy, scrub, moves and backups.
    pub background: usize,
    /// The threads in which an engine flushes and compacts, at least.
    pub compactors: usize,
    /// Whether a thread of its own waits for the fsync of each group commit.
    pub syncs_apart: bool,
    /// Whether the threads compete for cores, so that one that wakes up should not preempt another.
    pub share_cores: bool,
}

impl Threads {
    /// Plans the threads for the settings `node.cores` and `node.workers`, in which zero means automatic.
    #[must_use]
    pub fn new(cores: usize, workers: usize) -> Self {
        // This respects the CPU limit of a container and the affinity of the process.
        let available = || std::thread::available_parallelism().map_or(1, usize::from);
        let cores = if cores == 0 { available() } else { cores };
        let half = if cores < CORES_TO_SPREAD { 1 } else { cores / 2 };
        Self {
            workers: if workers == 0 { half.min(WORKERS_MAX) } else { workers },
            readers: half.min(READERS_MAX),
            background: half.clamp(*BACKGROUND.start(), *BACKGROUND.end()),
            compactors: half.min(COMPACTORS_MAX),
            syncs_apart: cores >= CORES_TO_SPREAD,
            share_cores: cores < CORES_TO_SPREAD,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_the_cores_unless_the_workers_are_set() {
        let plan = |(cores, workers)| {
            let Threads { workers, readers, syncs_apart, share_cores, .. } = Threads::new(cores, workers);
            assert_ne!(syncs_apart, share_cores);
            (workers, readers, syncs_apart)
        };
        let plans = [(1, 0), (3, 0), (4, 0), (64, 0), (64, 1), (2, 3)].map(plan);
        assert_eq!(plans, [(1, 1, false), (1, 1, false), (2, 2, true), (4, 8, true), (1, 8, true), (3, 1, false)]);
    }
}
