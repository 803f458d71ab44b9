//! Keeps the compaction that frees separated values ahead of the clients that overwrite them.
//!
//! No other compaction frees such values, so they would pile up without a bound. While a round of it runs, it ignores
//! its rate limit as far as it must. If it still falls behind, the clients are throttled.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The compaction processes at least this many bytes for each byte of the clients.
const LEAD: u64 = 4;
/// Clients are slowed down, but never blocked.
const PRESSURE_MAX: f64 = 0.95;

/// The progress of the clients and of the compaction since the present round began.
#[derive(Debug, Default)]
pub(super) struct CompactionRace {
    /// The bytes that clients may write during the round. Zero: no round runs.
    allowed: AtomicU64,
    written: AtomicU64,
    compacted: AtomicU64,
}

impl CompactionRace {
    /// Begins a round during which clients may write `allowed` bytes. Zero ends the last round.
    pub(super) fn restart(&self, allowed: u64) {
        self.written.store(0, Relaxed);
        self.compacted.store(0, Relaxed);
        self.allowed.store(allowed, Relaxed);
    }

    pub(super) fn client_wrote(&self, bytes: u64) {
        self.written.fetch_add(bytes, Relaxed);
    }

    /// Counts `bytes` as compacted. Returns whether the compaction is behind, and must not pause.
    pub(super) fn compacted(&self, bytes: u64) -> bool {
        let compacted = self.compacted.fetch_add(bytes, Relaxed) + bytes;
        self.allowed.load(Relaxed) > 0 && (compacted < self.written.load(Relaxed) * LEAD || self.pressure() > 0.0)
    }

    /// How much clients must be throttled: not at all for the first half of their allowance, and then more and more.
    pub(super) fn pressure(&self) -> f64 {
        match self.allowed.load(Relaxed) {
            0 => 0.0,
            allowed => (2.0 * self.written.load(Relaxed) as f64 / allowed as f64 - 1.0).clamp(0.0, PRESSURE_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_compaction_hurries_before_clients_are_throttled_and_only_during_a_round() {
        let race = CompactionRace::default();
        let after = |written, compacted| {
            race.client_wrote(written);
            (race.compacted(compacted), race.pressure())
        };
        assert_eq!(after(5_000, 1), (false, 0.0));
        race.restart(1_000);
        assert_eq!([after(100, 400), after(100, 100)], [(false, 0.0), (true, 0.0)]);
        assert_eq!([after(550, 9_000), after(9_000, 0)], [(true, 0.5), (true, PRESSURE_MAX)]);
        race.restart(0);
        assert_eq!(after(5_000, 1), (false, 0.0));
    }
}
