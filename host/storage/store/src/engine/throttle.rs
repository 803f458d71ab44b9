//! Throttles writers according to the engine's backlog (backpressure), so that the engine never has to stall them.

use std::time::Duration;

/// The delay per written byte when the engine is about to stall. It limits writers to 2 MB/s, about the rate at which
/// the slowest disks flush memtables.
const NANOS_PER_BYTE_AT_FULL: f64 = 500.0;

/// Longest time that a throttled write sleeps before it checks the storage engine's backlog again.
const PAUSE_MAX: Duration = Duration::from_millis(20);

/// Write delays below this duration are accumulated, because `sleep` is not precise enough for them.
const PAUSE_MIN: Duration = Duration::from_micros(500);

/// Computes the delay of each write, and accumulates delays that are too short to sleep.
///
/// This is no `TokenBucket`: it keeps no rate, the cost follows the backlog, and time that passes earns no credit.
#[derive(Debug, Default)]
pub(crate) struct Throttle {
    pending: Duration,
}

impl Throttle {
    /// Returns how long to delay a write of `bytes`. The result is nearly always zero. `pressure` is the engine's write
    /// backlog, from 0 (none) to 1 (stalled).
    ///
    /// The delay grows with the square of the pressure, so a small backlog costs almost nothing. A growing backlog
    /// slows writers down until they write only as fast as the disk flushes.
    pub(crate) fn charge(&mut self, bytes: u64, pressure: f64) -> Duration {
        let pressure = pressure.clamp(0.0, 1.0);
        let nanos = bytes as f64 * NANOS_PER_BYTE_AT_FULL * pressure * pressure;
        self.pending = (self.pending + Duration::from_nanos(nanos as u64)).min(PAUSE_MAX);
        if pressure == 0.0 || self.pending < PAUSE_MIN {
            self.pending = if pressure == 0.0 { Duration::ZERO } else { self.pending };
            return Duration::ZERO;
        }
        std::mem::take(&mut self.pending)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn total(pressure: f64, batches: u32, bytes: u64) -> Duration {
        let mut throttle = Throttle::default();
        (0..batches).map(|_| throttle.charge(bytes, pressure)).sum()
    }

    #[test]
    fn an_idle_engine_costs_no_wait() {
        assert_eq!(total(0.0, 1_000, 1 << 20), Duration::ZERO);
    }

    #[test]
    fn waits_grow_with_the_backlog_and_are_not_lost_when_tiny() {
        let light = total(0.1, 10_000, 1_000);
        let half = total(0.5, 10_000, 1_000);
        assert!(light >= Duration::from_millis(40), "{light:?}");
        assert!(half >= light * 20, "{half:?} after {light:?}");
    }

    #[test]
    fn one_batch_never_waits_longer_than_the_limit() {
        assert_eq!(total(1.0, 1, 1 << 30), PAUSE_MAX);
    }
}
