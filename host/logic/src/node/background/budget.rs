//! Limits the byte rate of background work with a token bucket.

use crate::model::time::MonoUs;

/// A token bucket that holds one second's worth of bytes. Spending may overdraw it; the next request then waits until
/// the deficit is refilled.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Budget {
    /// When the token bucket will be full again.
    full_at: MonoUs,
}

/// The capacity of the token bucket, as the number of microseconds that it takes to fill.
const BURST_US: u64 = 1_000_000;

impl Budget {
    /// Whether the rate (bytes per second) allows another request now.
    pub(crate) fn is_ready(self, now: MonoUs, rate: u64) -> bool {
        self.ready_at(rate) <= now
    }

    /// When the rate (bytes per second) allows the next request. Never, if the rate is zero.
    pub(crate) fn ready_at(self, rate: u64) -> MonoUs {
        if rate == 0 { MonoUs::MAX } else { self.full_at.saturating_sub(BURST_US) }
    }

    /// Takes `bytes` out of the token bucket, which refills at `rate` bytes per second.
    pub(crate) fn spend(&mut self, now: MonoUs, bytes: usize, rate: u64) {
        let us = (bytes as u64).saturating_mul(1_000_000) / rate.max(1);
        self.full_at = self.full_at.max(now).saturating_add(us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throughput_is_at_most_the_rate_plus_one_burst() {
        let (mut budget, rate, mut sent) = (Budget::default(), 1_000, 0);
        for now in (5_000_000..15_000_000).step_by(10_000) {
            if budget.is_ready(now, rate) {
                budget.spend(now, 100, rate);
                sent += 100;
            }
        }
        assert!((10_000..=11_200).contains(&sent), "{sent} bytes in 10 s");
        assert!(budget.ready_at(rate) < 15_200_000, "the bucket refills");
    }
}
