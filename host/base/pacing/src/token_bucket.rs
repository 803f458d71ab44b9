//! A rate limiter.

use core::time::Duration;

/// A token bucket that may go into debt, because the size of a piece of work is often known only after it.
///
/// A time is the duration since any fixed moment, such as `began.elapsed()`. The rate may differ from call to call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenBucket {
    burst: Duration,
    full_at: Duration,
}

impl TokenBucket {
    /// A full bucket, which holds as many tokens as the rate adds in the time `burst`.
    #[must_use]
    pub const fn new(burst: Duration) -> Self {
        Self { burst, full_at: Duration::ZERO }
    }

    /// Takes `tokens` out of the bucket, which refills at `per_second`. Returns the time until the debt is paid.
    ///
    /// The cost is rounded down to microseconds. A rate of zero counts as one.
    pub fn spend(&mut self, now: Duration, tokens: u64, per_second: u64) -> Duration {
        self.full_at = self.full_at.max(now).saturating_add(cost(tokens, per_second));
        self.ready_at().saturating_sub(now)
    }

    /// Takes `tokens` out of the bucket only if that leaves no debt. Returns whether it did.
    pub fn try_spend(&mut self, now: Duration, tokens: u64, per_second: u64) -> bool {
        let mut after = *self;
        let has_enough = after.spend(now, tokens, per_second).is_zero();
        if has_enough {
            *self = after;
        }
        has_enough
    }

    /// Puts `tokens` into the bucket, which refills at `per_second`. A full bucket takes no more.
    pub fn refund(&mut self, tokens: u64, per_second: u64) {
        self.full_at = self.full_at.saturating_sub(cost(tokens, per_second));
    }

    /// The time from which the bucket has no debt.
    #[must_use]
    pub const fn ready_at(&self) -> Duration {
        self.full_at.saturating_sub(self.burst)
    }
}

fn cost(tokens: u64, per_second: u64) -> Duration {
    Duration::from_micros(tokens.saturating_mul(1_000_000) / per_second.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_runs_at_the_rate_after_one_burst_and_a_break_saves_no_more() {
        let mut bucket = TokenBucket::new(Duration::from_secs(1));
        for now in [0, 3_600].map(Duration::from_secs) {
            let pauses = [(); 4].map(|()| bucket.spend(now, 500, 1_000).as_millis());
            assert_eq!(pauses, [0, 0, 500, 1_000]);
        }
    }

    #[test]
    fn a_refused_attempt_costs_nothing_and_a_refund_fills_no_more_than_the_bucket() {
        let mut bucket = TokenBucket::new(Duration::from_secs(1));
        let now = Duration::from_secs(60);
        for (refund, expected) in [(0, 10), (0, 0), (3, 3), (50, 10)] {
            bucket.refund(refund, 10);
            assert_eq!((0..100).filter(|_| bucket.try_spend(now, 1, 10)).count(), expected);
        }
    }
}
