//! Per-user rate limits on this node, as token buckets that hold one second's worth of tokens.
//!
//! A bucket may go into debt. A response's size is not known in advance, and a single value may be larger than the
//! bucket.
//!
//! Unlike [`mks_pacing::TokenBucket`], these buckets count tokens and not microseconds. So a raised limit shortens a
//! user's debt at once, and a small request is not free at a high rate.

use mks_logic::cluster::access::RateLimits;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The operations and bytes that a request or a response counts against a user's rate limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub(super) operations: usize,
    pub(super) bytes: usize,
}

/// A limit that a user has reached.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct RateExceeded {
    pub(super) rate: u64,
    pub(super) unit: &'static str,
    /// The time until the next request is admitted.
    pub(super) wait: Duration,
}

/// The operations and bytes that a user has recently used, counted against the user's rate limits. Both amounts drain
/// over time, as in a leaky bucket.
#[derive(Debug)]
struct UserBucket {
    operations: f64,
    bytes: f64,
    at: Instant,
}

impl UserBucket {
    fn refill(&mut self, limits: RateLimits, now: Instant) {
        let seconds = now.saturating_duration_since(self.at).as_secs_f64();
        let left = |spent: f64, rate: u64| if rate == 0 { 0.0 } else { (spent - seconds * rate as f64).max(0.0) };
        self.operations = left(self.operations, limits.operations_per_second);
        self.bytes = left(self.bytes, limits.bytes_per_second);
        self.at = self.at.max(now);
    }

    fn check(&self, limits: RateLimits) -> Result<(), RateExceeded> {
        let check = |spent: f64, rate: u64, unit| match spent + 1.0 - rate as f64 {
            deficit if rate > 0 && deficit > 0.0 => {
                Err(RateExceeded { rate, unit, wait: Duration::from_secs_f64(deficit / rate as f64) })
            }
            _ => Ok(()),
        };
        check(self.bytes, limits.bytes_per_second, "bytes")?;
        check(self.operations, limits.operations_per_second, "operations")
    }

    fn add(&mut self, cost: Cost) {
        self.operations += cost.operations as f64;
        self.bytes += cost.bytes as f64;
    }
}

/// The token buckets of all users who have a rate limit.
#[derive(Debug, Default)]
pub(super) struct UserRateLimiter(Mutex<HashMap<String, UserBucket>>);

impl UserRateLimiter {
    /// Deducts `cost` from the user's token buckets. Fails if one of the buckets is empty.
    pub(super) fn admit(&self, user: &str, limits: RateLimits, cost: Cost, now: Instant) -> Result<(), RateExceeded> {
        let mut users = self.0.lock();
        let spent = users.entry(user.to_owned()).or_insert(UserBucket { operations: 0.0, bytes: 0.0, at: now });
        spent.refill(limits, now);
        spent.check(limits).map(|()| spent.add(cost))
    }

    /// Charges the bytes of a response to the user's rate limit, even if that overdraws the user's token bucket.
    pub(super) fn charge(&self, user: &str, bytes: usize) {
        if let Some(spent) = self.0.lock().get_mut(user) {
            spent.add(Cost { operations: 0, bytes });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gets_a_burst_of_one_second_and_then_the_rate() {
        let (rates, begun) = (UserRateLimiter::default(), Instant::now());
        let (limits, one) =
            (RateLimits { operations_per_second: 100, bytes_per_second: 0 }, Cost { operations: 1, bytes: 9 });
        let admits = |user, ms| rates.admit(user, limits, one, begun + Duration::from_millis(ms)).is_ok();
        assert_eq!((0..10_005).filter(|ms| admits("ada", *ms)).count(), 1_100);
        assert!(admits("bob", 10_004) && !admits("ada", 10_004));
        let admitted: u32 = (0..500).map(|_| u32::from(admits("ada", 99_000))).sum();
        assert_eq!(admitted, 100, "an idle user saves up one second");
    }

    #[test]
    fn a_large_response_delays_the_following_requests() {
        let (rates, begun) = (UserRateLimiter::default(), Instant::now());
        let limits = RateLimits { operations_per_second: 0, bytes_per_second: 1_000 };
        let admit = |s| rates.admit("ada", limits, Cost::default(), begun + Duration::from_secs(s));
        assert_eq!(admit(0), Ok(()));
        rates.charge("ada", 4_999);
        assert_eq!(admit(1), Err(RateExceeded { rate: 1_000, unit: "bytes", wait: Duration::from_secs(3) }));
        assert_eq!(admit(4), Ok(()));
    }
}
