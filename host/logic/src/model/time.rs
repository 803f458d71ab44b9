//! Time as an argument, and the hybrid logical clock (Kulkarni et al. 2014; DDIA chapter 8 on why wall clocks lie).

use core::fmt;
use serde::{Deserialize, Serialize};

/// What time it is, as the caller sees it. Logic never asks.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Now {
    /// Microseconds of a clock that never goes back; its zero means nothing.
    pub mono_us: u64,
    /// Unix time in milliseconds, as wrong as clocks are.
    pub wall_ms: u64,
}

/// A moment of the monotonic clock, microseconds: see [`Now::mono_us`].
pub type MonoUs = u64;

/// A hybrid logical timestamp: 48 bits of Unix milliseconds, 16 bits of counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hlc(pub u64);

impl Hlc {
    /// The earliest timestamp.
    pub const ZERO: Self = Self(0);

    /// No write is taken with a later timestamp than this one, in the year 6429: there must be room above it.
    pub const LAST: Self = Self::from_ms(1 << 47);

    /// The first timestamp of a millisecond.
    #[must_use]
    pub const fn from_ms(wall_ms: u64) -> Self {
        Self(wall_ms << 16)
    }

    /// Unix milliseconds.
    #[must_use]
    pub const fn ms(self) -> u64 {
        self.0 >> 16
    }

    /// The next timestamp after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Debug for Hlc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.ms(), self.0 & 0xFFFF)
    }
}

/// How far ahead of the wall clock a hybrid clock follows others, milliseconds.
///
/// After wall clocks were set back, hybrid clocks run on above them. A day covers a hardware clock that shows local
/// time, and a date that is wrong by one.
pub const AHEAD_MAX_MS: u64 = 24 * 3_600_000;

/// What a node tells its peers about time, with every frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Clocks {
    /// Its hybrid clock, which orders writes.
    pub hybrid: Hlc,
    /// Its wall clock, Unix milliseconds. Nodes judge each other's clocks by it.
    pub wall_ms: u64,
}

impl From<Hlc> for Clocks {
    /// Older releases send their hybrid clock alone: then it stands for the wall clock too.
    fn from(hybrid: Hlc) -> Self {
        Self { hybrid, wall_ms: hybrid.ms() }
    }
}

/// The node's hybrid logical clock: every timestamp it gives is above all it gave and all it saw.
#[derive(Clone, Debug, Default)]
pub struct Clock {
    latest: Hlc,
}

impl Clock {
    /// A clock that has seen `latest`: a node restarts above what its disk holds.
    #[must_use]
    pub const fn starting_at(latest: Hlc) -> Self {
        Self { latest }
    }

    /// A timestamp above everything given or seen so far, and not behind the wall clock.
    pub fn tick(&mut self, now: Now) -> Hlc {
        self.latest = self.latest.next().max(Hlc::from_ms(now.wall_ms));
        self.latest
    }

    /// Follows a timestamp that was seen elsewhere, unless it is more than `ahead_max_ms` ahead of our wall clock.
    pub fn observe(&mut self, seen: Hlc, now: Now, ahead_max_ms: u64) {
        if seen.ms().saturating_sub(now.wall_ms) <= ahead_max_ms {
            self.rise(seen);
        }
    }

    /// From now on every timestamp is above this one.
    pub fn rise(&mut self, above: Hlc) {
        self.latest = self.latest.max(above);
    }

    /// The latest timestamp given or seen: what rides on messages.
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
        /// Whatever the wall clock does (jump back, stop, run ahead), stamps only rise.
        #[test]
        fn ticks_rise_whatever_the_wall_clock_does(walls in prop::collection::vec(0u64..1 << 40, 1..200)) {
            let mut clock = Clock::default();
            let mut last = Hlc::ZERO;
            for wall in walls {
                let stamp = clock.tick(at(wall));
                prop_assert!(stamp > last);
                prop_assert!(stamp >= Hlc::from_ms(wall));
                last = stamp;
            }
        }

        #[test]
        fn a_tick_is_above_what_was_seen(wall in 0u64..1 << 40, ahead in 0u64..=500) {
            let mut clock = Clock::default();
            let seen = Hlc(Hlc::from_ms(wall + ahead).0 | 77);
            clock.observe(seen, at(wall), 500);
            prop_assert!(clock.tick(at(wall)) > seen);
        }
    }

    #[test]
    fn a_timestamp_too_far_ahead_is_not_followed() {
        let mut clock = Clock::default();
        let before = clock.tick(at(1_000));
        clock.observe(Hlc::from_ms(1_501), at(1_000), 500);
        assert_eq!(clock.latest(), before);
        clock.observe(Hlc::from_ms(1_500), at(1_000), 500);
        assert_eq!(clock.latest(), Hlc::from_ms(1_500));
    }
}
