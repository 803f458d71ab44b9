//! The rules by which a write in a plain keyspace takes effect at most once, although no owner stores its id.
//!
//! All attempts of a write compute the same *fence*: a timestamp from shortly before the first attempt.
//!
//! - Only one attempt gets a new timestamp. That is above the fence, and it is issued within [`RUN_MS`].
//! - A retry waits until that time is over. It then writes directly above the fence, so it loses against every write
//!   that has followed another attempt.
//! - A retry would also lose against a write that came between the fence and the first attempt. So it reads the key
//!   first, and gives up if it finds another value above the fence.
//!
//! A wrong clock of a client can make a write fail, but can't make it take effect twice.
//! `docs/design/retries.md` has the reasons.

use super::retry::{RequestId, made_ms, plausible_made_ms};
use crate::model::erasure::Survivors;
use crate::model::time::Hlc;
use crate::model::trail::CLIENT_CLOCK_ERROR_MS;
use crate::model::version::Version;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::RangeInclusive;

/// A first attempt that arrives within this many milliseconds after the time of its id asks nobody before it writes.
pub const PROMPT_MS: u64 = 500;
/// For this many milliseconds after the time of its id, or after its claim, an attempt may get new timestamps.
pub const RUN_MS: u64 = 1_500;
/// How far the ids of a client that sends `last_seen` may be ahead. Such a client corrects its clock if it is refused.
const CORRECTED_CLOCK_ERROR_MS: u64 = 1_000;

/// What all attempts of a write know about its beginning.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Beginning {
    /// The time of the request id, in Unix milliseconds.
    pub made_ms: u64,
    /// The earliest time at which a node takes a first attempt.
    earliest_ms: u64,
    pub fence: Hlc,
}

impl Beginning {
    /// `None` if the id has no time.
    #[must_use]
    pub fn of(id: RequestId, last_seen: Option<Hlc>, now_ms: u64) -> Option<Self> {
        let (made_ms, error_ms) = match last_seen {
            Some(_) => (made_ms(id)?, CORRECTED_CLOCK_ERROR_MS),
            None => (plausible_made_ms(id, now_ms)?, CLIENT_CLOCK_ERROR_MS),
        };
        let earliest_ms = made_ms.saturating_sub(error_ms);
        Some(Self { made_ms, earliest_ms, fence: Hlc::from_ms(earliest_ms).max(last_seen.unwrap_or_default()) })
    }

    /// Whether no attempt can have begun yet, so that the client's clock must be ahead.
    #[must_use]
    pub const fn is_ahead_of(self, now_ms: u64) -> bool {
        now_ms < self.earliest_ms
    }

    /// The latest time at which a first attempt may claim its write.
    #[must_use]
    pub const fn latest_ms(self) -> u64 {
        self.made_ms + CLIENT_CLOCK_ERROR_MS
    }
}

/// What a retry writes.
#[derive(Clone, Copy, Debug)]
pub enum Intent<'a> {
    /// A put of this value. With `keeps_ttl`, an existing value gives it its expiry.
    Put {
        value: &'a Bytes,
        keeps_ttl: bool,
    },
    Delete,
    Touch,
}

/// What a retry does, after it has read its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RetryStep {
    /// It writes directly above the timestamp `after`. If `expires_ms` is set, that replaces the lifetime of the
    /// request.
    Write { after: Hlc, expires_ms: Option<u64> },
    /// It touches `original`, with the timestamp directly above `after`.
    Touch { original: Version, after: Hlc, expires_ms: Option<u64> },
    /// It is a touch, and the key is absent.
    Absent,
    /// It changes nothing, because another write may have followed an earlier attempt.
    GiveUp,
}

/// The record of a key, as a retry has read it from a quorum.
#[derive(Debug)]
pub struct FencedRead {
    fence: Hlc,
    wall_ms: u64,
    /// The latest value or tombstone. It may have expired.
    newest: Option<Version>,
    /// The latest timestamp, also of the writes that a resolver has dropped.
    latest: Hlc,
    has_living_value: bool,
    /// Under erasing deletes: whether a delete or an expiry since the fence would remove a put at the fence.
    erases_at_fence: bool,
}

impl FencedRead {
    /// `stored` must be ordered by dot. `erases` is whether the keyspace's deletes erase.
    #[must_use]
    pub fn new(mut stored: Vec<Version>, erases: bool, fence: Hlc, wall_ms: u64) -> Self {
        let latest = stored.iter().map(|version| version.written).max().unwrap_or_default();
        let mut erases_at_fence = false;
        if erases {
            let survivors = Survivors::of(stored);
            let has_just_expired = |value: &Version| value.is_expired(wall_ms) && !value.is_expired(fence.ms());
            erases_at_fence = survivors.marker.cutoff > fence.next() || survivors.values.iter().any(has_just_expired);
            stored = survivors.into_versions();
            stored.retain(|version| !Version::is_marker(version.dot));
        }
        let has_living_value = stored.iter().any(|version| !version.is_absent(wall_ms));
        let newest = stored.into_iter().max_by_key(|version| (version.timestamp(), version.dot));
        Self { fence, wall_ms, newest, latest, has_living_value, erases_at_fence }
    }

    /// Decides what a retry does. `own_expiries` are the expiry times that an earlier attempt may have written.
    ///
    /// If the key already is as the retry would leave it, the retry only stores that again, whoever has written it.
    #[must_use]
    pub fn decide(self, intent: Intent<'_>, own_expiries: &RangeInclusive<u64>) -> RetryStep {
        match intent {
            Intent::Put { value, keeps_ttl } => self.put(value, keeps_ttl, own_expiries),
            Intent::Delete if self.latest <= self.fence => RetryStep::Write { after: self.fence, expires_ms: None },
            Intent::Delete if self.has_living_value => RetryStep::GiveUp,
            Intent::Delete => RetryStep::Write { after: self.latest.previous(), expires_ms: None },
            Intent::Touch => self.touch(own_expiries),
        }
    }

    fn put(self, value: &Bytes, keeps_ttl: bool, own_expiries: &RangeInclusive<u64>) -> RetryStep {
        match self.newest {
            Some(newest) if last_change(&newest) > self.fence => {
                let is_same = newest.value.as_ref() == Some(value)
                    && (keeps_ttl || own_expiries.contains(&newest.expires_ms))
                    && newest.written > self.fence;
                // The retry has the lowest rank, so it needs the next timestamp to win all that `newest` has won.
                let after = if newest.is_backdated() { newest.written.previous() } else { newest.written };
                if is_same {
                    RetryStep::Write { after, expires_ms: Some(newest.expires_ms) }
                } else {
                    RetryStep::GiveUp
                }
            }
            _ if self.erases_at_fence => RetryStep::GiveUp,
            older => {
                let kept = older.filter(|older| keeps_ttl && !older.is_absent(self.wall_ms));
                RetryStep::Write { after: self.fence, expires_ms: kept.map(|kept| kept.expires_ms) }
            }
        }
    }

    fn touch(self, own_expiries: &RangeInclusive<u64>) -> RetryStep {
        let Some(original) = self.newest else { return RetryStep::Absent };
        let changed = last_change(&original);
        if changed <= self.fence && original.is_absent(self.wall_ms) {
            RetryStep::Absent
        } else if changed <= self.fence {
            RetryStep::Touch { original, after: self.fence, expires_ms: None }
        } else if original.is_touched() && own_expiries.contains(&original.expires_ms) {
            RetryStep::Touch { after: changed.previous(), expires_ms: Some(original.expires_ms), original }
        } else {
            RetryStep::GiveUp
        }
    }
}

fn last_change(version: &Version) -> Hlc {
    version.written.max(version.touched_at().unwrap_or_default())
}

#[cfg(test)]
mod tests;
