//! The *trail* of a key in a linearizable keyspace: its revision, and the ids of its latest writes.
//!
//! The trail is stored in the same version as the value, so Paxos agrees on both together. A retried write finds its
//! own id there, and so is not applied twice. The trail is bounded, and records how far back it is complete.
//!
//! ```text
//! varint revision | varint forgotten revision, forgotten time | varint count, then per entry, oldest first:
//! u64 id | varint revision minus the previous entry's | zigzag varint time minus the revision's | u8 applied
//! ```

use crate::model::context::{MalformedContext, get_varint, put_varint};
use crate::model::time::Hlc;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};

/// The most writes that a trail lists. Each takes about 15 bytes.
pub const TRAIL_MAX: usize = 256;
/// A trail keeps this many writes regardless of their age, so that a jump of the clock can't empty it.
const TRAIL_MIN: usize = 16;
/// A client may retry a write for this many milliseconds. Older writes leave the trail.
pub const RETRY_WINDOW_MS: u64 = 600_000;

/// The revision of a key's value, and the key's latest writes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Trail {
    /// The revision of the write that stored the value. It rises with every write of the key.
    pub revision: Hlc,
    /// The highest revision among the writes that the trail no longer lists.
    pub forgotten_revision: Hlc,
    /// The latest creation time among the writes that the trail no longer lists, in Unix milliseconds.
    pub forgotten_ms: u64,
    entries: VecDeque<TrailEntry>,
}

/// The outcome of one write, kept so that a retry of the write gets the same outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TrailEntry {
    /// A hash of the request id and the content of the write.
    pub id: u64,
    /// The revision that the write got, or would have got if it had been applied.
    pub revision: Hlc,
    /// When the client created the request, in Unix milliseconds.
    pub made_ms: u64,
    /// False if the write was rejected, for example because its condition failed.
    pub is_applied: bool,
}

impl Trail {
    /// Creates the trail of a key without a record. GC may have purged writes of the key up to the timestamp `purged`.
    #[must_use]
    pub fn forgetting(purged: Hlc) -> Self {
        Self { forgotten_revision: purged, forgotten_ms: purged.ms(), ..Self::default() }
    }

    /// Creates a trail that has only a revision, for a reply to a client.
    #[must_use]
    pub fn of_revision(revision: Hlc) -> Self {
        Self { revision, ..Self::default() }
    }

    /// The memory that the listed writes take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.entries.capacity() * size_of::<TrailEntry>()
    }

    #[must_use]
    pub fn find(&self, id: u64) -> Option<TrailEntry> {
        self.entries.iter().find(|entry| entry.id == id).copied()
    }

    /// The revision that the key had just before the listed write `later`. `None` if the trail no longer knows it.
    #[must_use]
    pub fn revision_before(&self, later: TrailEntry) -> Option<Hlc> {
        let earlier = self.entries.iter().take_while(|entry| **entry != later);
        earlier.filter(|entry| entry.is_applied).last().map(|entry| entry.revision)
    }

    /// Whether the key's history may include a write with this revision: the trail lists it, or may have forgotten it.
    #[must_use]
    pub fn may_include(&self, revision: Hlc) -> bool {
        revision <= self.forgotten_revision || self.entries.iter().any(|entry| entry.revision == revision)
    }

    /// The latest creation time of any write of the key, in Unix milliseconds.
    #[must_use]
    pub fn latest_made_ms(&self) -> u64 {
        self.entries.iter().map(|entry| entry.made_ms).fold(self.forgotten_ms, u64::max)
    }

    /// Adds the latest write, and drops the oldest ones if they are too many or too old.
    pub fn push(&mut self, entry: TrailEntry) {
        if entry.is_applied {
            self.revision = entry.revision;
        }
        self.entries.push_back(entry);
        while let Some(&oldest) = self.entries.front() {
            let is_old = oldest.revision.ms() + RETRY_WINDOW_MS < entry.revision.ms();
            if self.entries.len() <= if is_old { TRAIL_MIN } else { TRAIL_MAX } {
                break;
            }
            self.entries.pop_front();
            self.forgotten_revision = self.forgotten_revision.max(oldest.revision);
            self.forgotten_ms = self.forgotten_ms.max(oldest.made_ms);
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        for number in [self.revision.0, self.forgotten_revision.0, self.forgotten_ms, self.entries.len() as u64] {
            put_varint(out, number);
        }
        let mut previous = self.forgotten_revision;
        for entry in &self.entries {
            let ahead_ms = entry.made_ms.wrapping_sub(entry.revision.ms()) as i64;
            out.put_u64_le(entry.id);
            put_varint(out, entry.revision.0.wrapping_sub(previous.0));
            put_varint(out, (ahead_ms << 1 ^ ahead_ms >> 63) as u64);
            out.put_u8(entry.is_applied.into());
            previous = entry.revision;
        }
    }

    pub(super) fn decode(bytes: &mut Bytes) -> Result<Self, MalformedContext> {
        let (revision, forgotten_revision) = (Hlc(get_varint(bytes)?), Hlc(get_varint(bytes)?));
        let mut trail =
            Self { revision, forgotten_revision, forgotten_ms: get_varint(bytes)?, entries: VecDeque::new() };
        let mut revision = forgotten_revision;
        for _ in 0..get_varint(bytes)? {
            let id = bytes.try_get_u64_le().map_err(|_| MalformedContext)?;
            revision = Hlc(revision.0.wrapping_add(get_varint(bytes)?));
            let zigzag = get_varint(bytes)?;
            let made_ms = revision.ms().wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg());
            let is_applied = bytes.try_get_u8().ok().filter(|flag| *flag <= 1).ok_or(MalformedContext)? == 1;
            trail.entries.push_back(TrailEntry { id, revision, made_ms, is_applied });
        }
        Ok(trail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A trail of `count` writes, one every `period_ms`. Write `i` has the id `i`.
    fn written(count: u64, period_ms: u64) -> Trail {
        let mut trail = Trail::default();
        for id in 1..=count {
            let made_ms = id * period_ms;
            trail.push(TrailEntry { id, revision: Hlc::from_ms(made_ms), made_ms, is_applied: true });
        }
        trail
    }

    #[test]
    fn a_full_trail_drops_its_oldest_write_and_records_that() {
        let trail = written(TRAIL_MAX as u64 + 2, 1);
        assert!(trail.find(2).is_none() && trail.find(3).is_some());
        assert_eq!((trail.forgotten_revision, trail.forgotten_ms), (Hlc::from_ms(2), 2));
    }

    #[test]
    fn old_writes_leave_the_trail_except_the_latest_sixteen() {
        assert_eq!(written(100, RETRY_WINDOW_MS / 50).entries.len(), 51);
        assert_eq!(written(100, RETRY_WINDOW_MS).entries.len(), TRAIL_MIN);
    }

    #[test]
    fn a_rejected_write_leaves_the_revision_unchanged() {
        let mut trail = written(1, 5);
        trail.push(TrailEntry { id: 9, revision: Hlc::from_ms(6), made_ms: 6, is_applied: false });
        assert_eq!(trail.revision, Hlc::from_ms(5));
    }

    proptest! {
        #[test]
        fn a_trail_round_trips(purged: u64, entries: Vec<(u64, u64, u64, bool)>) {
            let mut trail = Trail::forgetting(Hlc(purged));
            for (id, revision, made_ms, is_applied) in entries {
                trail.push(TrailEntry { id, revision: Hlc(revision), made_ms, is_applied });
            }
            let mut bytes = Vec::new();
            trail.encode(&mut bytes);
            prop_assert_eq!(Trail::decode(&mut bytes.into()), Ok(trail));
        }
    }
}
