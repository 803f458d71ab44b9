//! The hybrid logical clock (HLC; Kulkarni et al. 2014), and the types in which callers pass the current time.
//!
//! DDIA chapter 8 explains why wall clocks alone can't order writes.

use core::fmt;
use serde::{Deserialize, Serialize};

/// The current time. The caller passes it in, because the logic never reads a clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// The monotonic clock in microseconds. Its origin is arbitrary.
    pub mono_us: u64,
    /// The wall clock as Unix time in milliseconds. It may be skewed, and may jump.
    pub wall_ms: u64,
}

/// An instant of the monotonic clock ([`Now::mono_us`]), in microseconds.
pub type MonoUs = u64;

/// A hybrid logical timestamp: 48 bits of Unix milliseconds, 16 bits of counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The earliest timestamp.
    pub const ZERO: Self = Self(0);

    /// The upper bound for timestamps of writes, in the year 6429. The range above it stays free, so that the clock can
    /// always advance.
    pub const LAST: Self = Self::from_ms(1 << 47);

    /// The first timestamp of a millisecond.
    #[must_use]
    pub const fn from_ms(wall_ms: u64) -> Self {
        Self(wall_ms << 16)
    }

    /// The physical part of the timestamp, in Unix milliseconds.
    #[must_use]
    pub const fn ms(self) -> u64 {
        self.0 >> 16
    }

    /// The next timestamp after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// The timestamp directly before this one, or zero.
    #[must_use]
    pub const fn previous(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.ms(), self.0 & 0xFFFF)
    }
}

/// A node's hybrid clock ignores a peer's timestamp that is more than this many milliseconds ahead of the node's wall
/// clock.
///
/// The limit is generous, because hybrid clocks stay ahead after a fast wall clock is corrected. One day covers a
/// hardware clock that was set to local time, or a date that was off by one.
pub const AHEAD_MAX_MS: u64 = 24 * 3_600_000;

/// The clock readings that a node sends to its peers with every frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Clocks {
    /// The sender's hybrid logical clock, which orders writes.
    pub hybrid: Hlc,
    /// The sender's wall clock in Unix milliseconds. Nodes use it to detect clock skew.
    pub wall_ms: u64,
}

impl From<Hlc> for Clocks {
    /// For a frame without a wall clock: the physical part of the hybrid clock takes its place.
    fn from(hybrid: Hlc) -> Self {
        Self { hybrid, wall_ms: hybrid.ms() }
    }
}

/// The node's hybrid logical clock. Each timestamp that it issues is greater than all that it issued or observed
/// before.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    latest: Hlc,
}

impl Clock {
    /// Creates a clock that has observed `latest`. A restarted node uses this to stay above the timestamps on its disk.
    #[must_use]
    pub const fn starting_at(latest: Hlc) -> Self {
        Self { latest }
    }

    /// Issues a timestamp that is greater than all issued or observed so far, and not behind the wall clock.
    pub fn tick(&mut self, now: Now) -> Hlc {
        self.latest = self.latest.next().max(Hlc::from_ms(now.wall_ms));
        self.latest
    }

    /// Advances the clock to another node's timestamp. Ignores a timestamp that is more than `ahead_max_ms` ahead of
    /// this node's wall clock.
    pub fn observe(&mut self, seen: Hlc, now: Now, ahead_max_ms: u64) {
        if seen.ms().saturating_sub(now.wall_ms) <= ahead_max_ms {
            self.advance_to(seen);
        }
    }

    /// Advances the clock, so that all further timestamps are greater than `above`.
    pub fn advance_to(&mut self, above: Hlc) {
        self.latest = self.latest.max(above);
    }

    /// The latest timestamp issued or observed. The node sends it with its messages.
    #[must_use]
    pub const fn latest(&self) -> Hlc {
        self.latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn at(wall_ms: u64) -> Now {
        Now { mono_us: 0, wall_ms }
    }

    proptest! {
        /// Timestamps increase even if the wall clock jumps back, stops or runs ahead.
        #[test]
        fn timestamps_increase_whatever_the_wall_clock_does(walls in prop::collection::vec(0u64..1 << 40, 1..200)) {
            let mut clock = Clock::default();
            let mut last = Hlc::ZERO;
            for wall in walls {
                let timestamp = clock.tick(at(wall));
                prop_assert!(timestamp > last);
                prop_assert!(timestamp >= Hlc::from_ms(wall));
                last = timestamp;
            }
        }

        #[test]
        fn a_new_timestamp_is_greater_than_an_observed_one(wall in 0u64..1 << 40, ahead in 0u64..=500) {
            let mut clock = Clock::default();
            let seen = Hlc(Hlc::from_ms(wall + ahead).0 | 77);
            clock.observe(seen, at(wall), 500);
            prop_assert!(clock.tick(at(wall)) > seen);
        }
    }

    #[test]
    fn the_clock_ignores_a_timestamp_too_far_ahead() {
        let mut clock = Clock::default();
        let before = clock.tick(at(1_000));
        clock.observe(Hlc::from_ms(1_501), at(1_000), 500);
        assert_eq!(clock.latest(), before);
        clock.observe(Hlc::from_ms(1_500), at(1_000), 500);
        assert_eq!(clock.latest(), Hlc::from_ms(1_500));
    }
}
