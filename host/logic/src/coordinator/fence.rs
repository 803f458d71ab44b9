//! The rules by which a write in a plain keyspace takes effect at most once, although no owner stores its id.
//!
//! All attempts of a write compute the same *fence*: a timestamp from shortly before the first attempt.
//!
//! - Only one attempt gets a new timestamp. That is above the fence, and it is issued within [`RUN_MS`].
//! - A retry waits until that time is over. It then writes directly above the fence, so it loses against every write
//!   that has followed another attempt.
//! - A retry would also lose against a write that came between the fence and the first attempt. So it reads the key
//!   first, and gives up if it finds another value above the fence.
//! - The first attempt may still lie on a minority, above its acknowledged retry. So the version of a retry records its
//!   own time, and the retries of other writes give up if their fence is earlier.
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
    /// With `keeps_ttl`, an existing value gives the put its expiry.
    Put {
        /// `None` if the client may not learn whether the key has this value.
        value: Option<&'a Bytes>,
        keeps_ttl: bool,
    },
    Delete,
    Touch,
}

/// The expiry that an attempt of a write gives its value.
#[derive(Clone, Copy, Debug)]
pub enum Lifetime {
    /// This Unix time in milliseconds. Zero means never.
    Until(u64),
    /// Each attempt counts a TTL from its own start. The clocks of two nodes differ by up to `skew_ms`.
    Counted { ttl_ms: u64, skew_ms: u64 },
}

impl Lifetime {
    /// Whether an earlier attempt may have given `version` its expiry.
    ///
    /// Another write with the same TTL looks alike. So a retry counts the TTL again, unless the value has expired.
    fn fits(self, version: &Version, wall_ms: u64) -> bool {
        match self {
            Self::Until(expires_ms) => version.expires_ms == expires_ms,
            Self::Counted { ttl_ms, skew_ms } => {
                let changed_ms = last_change(version).ms();
                let starts = changed_ms.saturating_sub(RUN_MS + skew_ms)..=changed_ms + skew_ms;
                let start_ms = version.expires_ms.checked_sub(ttl_ms);
                version.expires_ms > wall_ms && start_ms.is_some_and(|start_ms| starts.contains(&start_ms))
            }
        }
    }
}

/// What a retry does, after it has read its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RetryStep {
    /// It writes directly above the timestamp `after`. If `expires_ms` is set, that replaces the lifetime of the
    /// request.
    Write { after: Hlc, expires_ms: Option<u64> },
    /// It touches `original`, with the timestamp directly above `after`.
    Touch { original: Version, after: Hlc },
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
    /// The highest timestamp that an attempt of a stored value or tombstone may have.
    until: Hlc,
    has_living_value: bool,
    /// `None` unless the keyspace's deletes erase.
    erased: Option<Erased>,
}

/// What a record tells a retry about the writes that erasing deletes and the resolver have removed.
#[derive(Clone, Copy, Debug)]
struct Erased {
    /// Whether any write may be above the fence.
    is_written_since: bool,
    /// Whether a value has expired since the fence. It would take a put at the fence along.
    has_just_expired: bool,
    /// Whether the latest write is a delete that has left no value.
    ends_with_delete: bool,
    /// The timestamp of the latest delete.
    deleted: Hlc,
}

impl FencedRead {
    /// `stored` must be ordered by dot. `erases` is whether the keyspace's deletes erase.
    #[must_use]
    pub fn new(mut stored: Vec<Version>, erases: bool, fence: Hlc, wall_ms: u64) -> Self {
        let mut erased = None;
        if erases {
            let is_written_since = stored.iter().any(|version| version.written_until() > fence);
            let survivors = Survivors::of(stored);
            let has_just_expired = |value: &Version| value.is_expired(wall_ms) && !value.is_expired(fence.ms());
            erased = Some(Erased {
                is_written_since,
                has_just_expired: survivors.values.iter().any(has_just_expired),
                ends_with_delete: survivors.values.is_empty() && survivors.marker.ends_with_delete(),
                deleted: survivors.marker.cutoff.previous(),
            });
            stored = survivors.into_versions();
            stored.retain(|version| !Version::is_marker(version.dot));
        }
        let has_living_value = stored.iter().any(|version| !version.is_absent(wall_ms));
        let until = stored.iter().map(Version::written_until).max().unwrap_or_default();
        let newest = stored.into_iter().max_by_key(|version| (version.timestamp(), version.dot));
        Self { fence, wall_ms, newest, until, has_living_value, erased }
    }

    /// Decides what a retry does.
    ///
    /// If the key already is as the retry would leave it, the retry only stores that again, whoever has written it.
    #[must_use]
    pub fn decide(self, intent: Intent<'_>, lifetime: Lifetime) -> RetryStep {
        match intent {
            Intent::Put { value, keeps_ttl } => self.put(value, keeps_ttl, lifetime),
            Intent::Delete => self.delete(),
            Intent::Touch => self.touch(lifetime),
        }
    }

    fn delete(self) -> RetryStep {
        let is_written_since = self.erased.map_or(self.until > self.fence, |erased| erased.is_written_since);
        // Another owner may hold a put that has lost against an expired value, and only a later delete removes that.
        if is_written_since && self.erased.map_or(self.has_living_value, |erased| !erased.ends_with_delete) {
            return RetryStep::GiveUp;
        }
        let ended = self.newest.map(|newest| newest.written).max(self.erased.map(|erased| erased.deleted));
        RetryStep::Write { after: self.fence.max(ended.unwrap_or_default().previous()), expires_ms: None }
    }

    fn put(self, value: Option<&Bytes>, keeps_ttl: bool, lifetime: Lifetime) -> RetryStep {
        match self.newest {
            Some(newest) if last_change(&newest).max(self.until) > self.fence => {
                let is_same = value.is_some()
                    && newest.value.as_ref() == value
                    && newest.written > self.fence
                    && !newest.is_touched();
                // The retry has the lowest rank, so it needs the next timestamp to win all that `newest` has won.
                let after = if newest.is_backdated() { newest.written.previous() } else { newest.written };
                if is_same && (keeps_ttl || lifetime.fits(&newest, self.wall_ms)) {
                    RetryStep::Write { after, expires_ms: keeps_ttl.then_some(newest.expires_ms) }
                } else {
                    RetryStep::GiveUp
                }
            }
            _ if self.erased.is_some_and(|erased| erased.is_written_since || erased.has_just_expired) => {
                RetryStep::GiveUp
            }
            older => {
                let kept = older.filter(|older| keeps_ttl && !older.is_absent(self.wall_ms));
                RetryStep::Write { after: self.fence, expires_ms: kept.map(|kept| kept.expires_ms) }
            }
        }
    }

    fn touch(self, lifetime: Lifetime) -> RetryStep {
        let Some(original) = self.newest else { return RetryStep::Absent };
        let changed = last_change(&original);
        if changed <= self.fence && original.is_absent(self.wall_ms) {
            RetryStep::Absent
        } else if changed <= self.fence {
            RetryStep::Touch { original, after: self.fence }
        } else if let Some(at) = original.touched_at()
            && at > self.fence
            && lifetime.fits(&original, self.wall_ms)
        {
            let after = if matches!(lifetime, Lifetime::Until(_)) { at.previous() } else { at };
            RetryStep::Touch { original, after }
        } else {
            RetryStep::GiveUp
        }
    }
}

fn last_change(version: &Version) -> Hlc {
    version.written_until().max(version.touched_until().unwrap_or_default())
}

#[cfg(test)]
mod tests;
