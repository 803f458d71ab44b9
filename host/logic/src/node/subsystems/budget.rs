//! Limits the byte rate of background work with a token bucket.

use crate::model::time::MonoUs;
use core::time::Duration;
use mks_pacing::TokenBucket;

/// A token bucket that holds one second's worth of bytes. Spending may overdraw it; the next request then waits until
/// the deficit is refilled.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget(TokenBucket);

impl Default for Budget {
    fn default() -> Self {
        Self(TokenBucket::new(Duration::from_secs(1)))
    }
}

impl Budget {
    /// Whether the rate (bytes per second) allows another request now.
    pub(crate) fn is_ready(self, now: MonoUs, rate: u64) -> bool {
        self.ready_at(rate) <= now
    }

    /// When the rate (bytes per second) allows the next request. Never, if the rate is zero.
    pub(crate) fn ready_at(self, rate: u64) -> MonoUs {
        if rate == 0 { MonoUs::MAX } else { self.0.ready_at().as_micros().try_into().unwrap_or(MonoUs::MAX) }
    }

    /// Takes `bytes` out of the token bucket, which refills at `rate` bytes per second.
    pub(crate) fn spend(&mut self, now: MonoUs, bytes: usize, rate: u64) {
        self.0.spend(Duration::from_micros(now), bytes as u64, rate);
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
