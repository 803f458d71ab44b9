//! The *trail* of a key in a linearizable keyspace: its revision, and the ids of its latest writes.
//!
//! The trail is stored in the same version as the value, so Paxos agrees on both together. A retried write finds its
//! own id there, and so is not applied twice. The trail is bounded, and keeps a summary of the writes that it drops.
//!
//! ```text
//! varint revision | varint forgotten revision, forgotten time of first attempts | varint count, then per entry, oldest
//! first: u64 id | varint revision minus the previous entry's | zigzag varint arrival minus the revision's | u8 applied
//!
//! and then, if the trail has attempts:
//! varint forgotten time of take-overs, of retries | varint count, then per range of ids: varint start, length |
//! per entry: u8 attempt | varint time of the id minus the arrival
//!
//! and then, if the trail has answers, per entry: varint length plus one, or zero for no answer | the answer
//! ```

mod forgotten;

pub use forgotten::{Arrival, Attempt, CLIENT_CLOCK_ERROR_MS, Forgotten};

use crate::model::context::{MalformedContext, get_varint, put_varint};
use crate::model::holds::Holds;
use crate::model::time::Hlc;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};

/// The most writes of each kind that a trail lists. Each takes about 15 bytes.
pub const TRAIL_MAX: usize = 256;
/// The longest answer that a trail keeps for a retry. Every write of the key stores all kept answers again.
pub const ANSWER_BYTES_MAX: usize = 64;
/// A kept answer begins with this many bytes of a hash of its question.
pub const QUESTION_HASH_BYTES: usize = 4;
const KEPT_ANSWER_BYTES_MAX: usize = QUESTION_HASH_BYTES + ANSWER_BYTES_MAX;
/// A trail keeps this many writes regardless of their age, so that a jump of the clock can't empty it.
const TRAIL_MIN: usize = 16;
/// A client may retry a write for this many milliseconds. Older writes leave the trail.
pub const RETRY_WINDOW_MS: u64 = 600_000;
/// The shortest encoding of an entry.
const ENTRY_BYTES_MIN: usize = 11;
/// Enough for the encoding of a typical entry.
const ENTRY_BYTES_TYPICAL: usize = 18;

/// The revision of a key's value, and the key's latest writes.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Trail {
    /// The revision of the write that stored the value. It rises with every write of the key.
    pub revision: Hlc,
    pub forgotten: Forgotten,
    entries: VecDeque<TrailEntry>,
    /// The answers of the listed writes that had a question, by the id of the write.
    answers: BTreeMap<u64, Bytes>,
    /// `None` if they are empty.
    holds: Option<Box<Holds>>,
}

/// The outcome of one write, kept so that a retry of the write gets the same outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TrailEntry {
    /// A hash of the request id and the content of the write.
    pub id: u64,
    /// The revision that the write got, or would have got if it had been applied.
    pub revision: Hlc,
    pub attempt: Attempt,
    /// When the first node received the request, in Unix milliseconds.
    pub arrived_ms: u64,
    /// By how many milliseconds the time in the request id is later than the arrival.
    pub ahead_ms: u64,
    /// False if the write was rejected, for example because its condition failed.
    pub is_applied: bool,
}

/// A trail counts each kind of write apart, so that frequent writes don't push out those that are costly to forget.
#[derive(PartialEq, Eq)]
enum WriteKind {
    First,
    /// Once it is forgotten, first attempts that were sent before it fail.
    Repeated,
    /// A retry from a client whose clock is ahead. Once it is forgotten, first attempts fail until the time in its id.
    RetriedAhead,
}

impl TrailEntry {
    const fn kind(&self) -> WriteKind {
        match self.attempt {
            Attempt::First => WriteKind::First,
            Attempt::Retried if self.ahead_ms > 0 => WriteKind::RetriedAhead,
            Attempt::TakenOver | Attempt::Retried => WriteKind::Repeated,
        }
    }
}

impl Trail {
    /// Creates the trail of a key without a record. GC may have purged writes of the key up to the timestamp `purged`.
    #[must_use]
    pub fn forgetting(purged: Hlc) -> Self {
        Self { forgotten: Forgotten::of_first_attempts(purged, purged.ms()), ..Self::default() }
    }

    /// Creates a trail that has only a revision, for a reply to a client.
    #[must_use]
    pub fn of_revision(revision: Hlc) -> Self {
        Self { revision, ..Self::default() }
    }

    /// What transactions keep on the key.
    #[must_use]
    pub fn holds(&self) -> &Holds {
        self.holds.as_deref().unwrap_or(Holds::NONE)
    }

    /// Replaces the holds, and returns the earlier ones.
    pub fn replace_holds(&mut self, holds: Holds) -> Holds {
        let holds = (!holds.is_empty()).then(|| Box::new(holds));
        core::mem::replace(&mut self.holds, holds).map(|holds| *holds).unwrap_or_default()
    }

    /// The memory that the listed writes take.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let answers = self.answers.len() * (size_of::<(u64, Bytes)>() + KEPT_ANSWER_BYTES_MAX);
        self.entries.capacity() * size_of::<TrailEntry>() + answers
    }

    /// The kept answer of the listed write `id`.
    #[must_use]
    pub fn answer(&self, id: u64) -> Option<Bytes> {
        self.answers.get(&id).cloned()
    }

    /// Keeps the answer of the write `id` for as long as that write is listed.
    pub fn keep_answer(&mut self, id: u64, answer: Bytes) {
        if self.find(id).is_some() {
            self.answers.insert(id, answer);
        }
    }

    #[must_use]
    pub fn find(&self, id: u64) -> Option<TrailEntry> {
        self.entries.iter().find(|entry| entry.id == id).copied()
    }

    /// The revision that the key had just before the listed write `later`. `None` if the trail no longer knows it.
    #[must_use]
    pub fn revision_before(&self, later: TrailEntry) -> Option<Hlc> {
        let earlier = self.entries.iter().take_while(|entry| **entry != later);
        let latest = earlier.filter(|entry| entry.is_applied).last().map(|entry| entry.revision);
        latest.filter(|revision| *revision > self.forgotten.revision)
    }

    /// Whether the key's history may include a write with this revision: the trail lists it, or may have forgotten it.
    #[must_use]
    pub fn may_include(&self, revision: Hlc) -> bool {
        revision <= self.forgotten.revision || self.entries.iter().any(|entry| entry.revision == revision)
    }

    /// The latest time of any arrival or request id among the key's writes, in Unix milliseconds.
    #[must_use]
    pub fn latest_made_ms(&self) -> u64 {
        let listed = self.entries.iter().map(|entry| entry.arrived_ms.saturating_add(entry.ahead_ms));
        listed.fold(self.forgotten.latest_ms(), u64::max)
    }

    /// Whether the delayed first attempt of a repeated write could still pass for a new request at `now_ms`. Only this
    /// trail can refuse it until its id is [`CLIENT_CLOCK_ERROR_MS`] old.
    #[must_use]
    pub fn awaits_first_attempt(&self, now_ms: u64) -> bool {
        let has_repeats = self.forgotten.has_repeats() || self.entries.iter().any(|e| e.attempt != Attempt::First);
        has_repeats && now_ms < self.latest_made_ms().saturating_add(CLIENT_CLOCK_ERROR_MS)
    }

    /// Adds the latest write. Drops the writes that are too old, and the oldest one of its kind beyond `writes_max`.
    pub fn push(&mut self, entry: TrailEntry, writes_max: usize) {
        if entry.is_applied {
            self.revision = entry.revision;
        }
        self.entries.push_back(entry);
        while self.entries.len() > TRAIL_MIN && self.entries[0].revision.ms() + RETRY_WINDOW_MS < entry.revision.ms() {
            self.forget(0);
        }
        let is_alike = |other: &TrailEntry| other.kind() == entry.kind();
        if self.entries.iter().filter(|other| is_alike(other)).count() > writes_max
            && let Some(oldest) = self.entries.iter().position(is_alike)
        {
            self.forget(oldest);
        }
    }

    fn forget(&mut self, at: usize) {
        if let Some(TrailEntry { id, revision, attempt, arrived_ms, ahead_ms, .. }) = self.entries.remove(at) {
            self.answers.remove(&id);
            self.forgotten.add(revision, attempt, arrived_ms, ahead_ms);
        }
    }

    /// Whether the trail has more than first attempts with punctual ids. It then needs a later format.
    pub(super) fn has_attempts(&self) -> bool {
        let is_plain = |entry: &TrailEntry| entry.attempt == Attempt::First && entry.ahead_ms == 0;
        self.forgotten.has_attempts() || !self.entries.iter().all(is_plain)
    }

    pub(super) fn has_answers(&self) -> bool {
        !self.answers.is_empty()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.reserve((2 + self.entries.len()) * ENTRY_BYTES_TYPICAL);
        let mut previous = self.forgotten.revision;
        let first_ms = self.forgotten.arrived_ms[Attempt::First as usize];
        for number in [self.revision.0, previous.0, first_ms, self.entries.len() as u64] {
            put_varint(out, number);
        }
        for entry in &self.entries {
            let later_ms = entry.arrived_ms.wrapping_sub(entry.revision.ms()) as i64;
            out.put_u64_le(entry.id);
            put_varint(out, entry.revision.0.wrapping_sub(previous.0));
            put_varint(out, (later_ms << 1 ^ later_ms >> 63) as u64);
            out.put_u8(entry.is_applied.into());
            previous = entry.revision;
        }
        if self.has_attempts() {
            self.forgotten.encode_attempts(out);
            for entry in &self.entries {
                out.put_u8(entry.attempt as u8);
                put_varint(out, entry.ahead_ms);
            }
        }
        if self.has_answers() {
            for answer in self.entries.iter().map(|entry| self.answers.get(&entry.id)) {
                put_varint(out, answer.map_or(0, |answer| answer.len() as u64 + 1));
                out.put_slice(answer.map_or(&[], |answer| answer));
            }
        }
    }

    /// Decodes the answers that follow on what [`Self::decode`] has read.
    pub(super) fn decode_answers(mut self, bytes: &mut Bytes) -> Result<Self, MalformedContext> {
        for entry in &self.entries {
            let Some(length) = get_varint(bytes)?.checked_sub(1) else { continue };
            if length > bytes.len().min(KEPT_ANSWER_BYTES_MAX) as u64 {
                return Err(MalformedContext);
            }
            self.answers.insert(entry.id, bytes.split_to(length as usize));
        }
        if self.has_answers() { Ok(self) } else { Err(MalformedContext) }
    }

    /// Decodes a trail. `has_attempts` is what [`Self::has_attempts`] has returned for it.
    pub(super) fn decode(bytes: &mut Bytes, has_attempts: bool) -> Result<Self, MalformedContext> {
        let latest = Hlc(get_varint(bytes)?);
        let mut revision = Hlc(get_varint(bytes)?);
        let forgotten = Forgotten::of_first_attempts(revision, get_varint(bytes)?);
        let mut trail = Self { revision: latest, forgotten, ..Self::default() };
        let count = get_varint(bytes)?;
        trail.entries.reserve_exact((bytes.len() / ENTRY_BYTES_MIN).min(count as usize));
        for _ in 0..count {
            let id = bytes.try_get_u64_le().map_err(|_| MalformedContext)?;
            revision = Hlc(revision.0.wrapping_add(get_varint(bytes)?));
            let zigzag = get_varint(bytes)?;
            let arrived_ms = revision.ms().wrapping_add(zigzag >> 1 ^ (zigzag & 1).wrapping_neg());
            let is_applied = bytes.try_get_u8().ok().filter(|flag| *flag <= 1).ok_or(MalformedContext)? == 1;
            trail.entries.push_back(TrailEntry { id, revision, arrived_ms, is_applied, ..TrailEntry::default() });
        }
        if has_attempts {
            trail.forgotten.decode_attempts(bytes)?;
            for entry in &mut trail.entries {
                let attempt = bytes.try_get_u8().ok().and_then(|number| Attempt::ALL.get(usize::from(number)));
                entry.attempt = *attempt.ok_or(MalformedContext)?;
                entry.ahead_ms = get_varint(bytes)?;
            }
        }
        if trail.has_attempts() == has_attempts { Ok(trail) } else { Err(MalformedContext) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn entry(id: u64, arrived_ms: u64) -> TrailEntry {
        TrailEntry { id, revision: Hlc::from_ms(arrived_ms), arrived_ms, is_applied: true, ..TrailEntry::default() }
    }

    /// A trail of `count` writes, one every `period_ms`. Write `i` has the id `i`.
    fn written(count: u64, period_ms: u64) -> Trail {
        let mut trail = Trail::default();
        (1..=count).for_each(|id| trail.push(entry(id, id * period_ms), TRAIL_MAX));
        trail
    }

    #[test]
    fn a_full_trail_drops_its_oldest_write_and_records_that() {
        let trail = written(TRAIL_MAX as u64 + 2, 1);
        assert!(trail.find(2).is_none() && trail.find(3).is_some());
        assert_eq!(trail.forgotten, Forgotten::of_first_attempts(Hlc::from_ms(2), 2));
    }

    #[test]
    fn one_retry_from_a_fast_clock_does_not_fail_the_first_attempts_of_others() {
        let (mut trail, retry) = (Trail::default(), |id| TrailEntry { attempt: Attempt::Retried, ..entry(id, id) });
        trail.push(TrailEntry { ahead_ms: 9_000, ..retry(1) }, 2);
        (2..9).for_each(|id| trail.push(retry(id), 2));
        assert!(!trail.forgotten.may_include(Arrival { attempt: Attempt::First, at_ms: 9, id_ms: Some(9) }));
    }

    #[test]
    fn first_attempts_do_not_push_a_retry_out() {
        let (mut trail, retry) = (Trail::default(), TrailEntry { attempt: Attempt::Retried, ..entry(1, 1) });
        trail.push(retry, 2);
        (2..9).for_each(|id| trail.push(entry(id, id), 2));
        assert_eq!((trail.find(1), trail.entries.len()), (Some(retry), 3));
        assert_eq!([7, 8].map(|id| trail.revision_before(entry(id, id))), [None, Some(Hlc::from_ms(7))]);
    }

    #[test]
    fn a_repeated_write_awaits_its_first_attempt_until_its_id_is_old() {
        for attempt in Attempt::ALL {
            let mut trail = Trail::default();
            trail.push(TrailEntry { attempt, ahead_ms: 5, ..entry(1, 100) }, TRAIL_MAX);
            let awaits = [104, 105].map(|ms| trail.awaits_first_attempt(ms + CLIENT_CLOCK_ERROR_MS));
            assert_eq!(awaits, [attempt != Attempt::First, false]);
        }
    }

    #[test]
    fn old_writes_leave_the_trail_except_the_latest_sixteen() {
        assert_eq!(written(100, RETRY_WINDOW_MS / 50).entries.len(), 51);
        assert_eq!(written(100, RETRY_WINDOW_MS).entries.len(), TRAIL_MIN);
    }

    #[test]
    fn a_rejected_write_leaves_the_revision_unchanged() {
        let mut trail = written(1, 5);
        trail.push(TrailEntry { is_applied: false, ..entry(9, 6) }, TRAIL_MAX);
        assert_eq!(trail.revision, Hlc::from_ms(5));
    }

    #[test]
    fn an_answer_leaves_the_trail_with_its_write() {
        let mut trail = written(1, 1);
        trail.keep_answer(1, "7".into());
        trail.push(entry(2, 2), 2);
        assert_eq!([1, 2].map(|id| trail.answer(id)), [Some("7".into()), None]);
        trail.push(entry(3, 3), 2);
        assert!(!trail.has_answers());
    }

    proptest! {
        #[test]
        fn a_trail_round_trips(purged: u64, entries: Vec<(u64, u64, u32, u64, u8, bool)>, writes_max in 1usize..40) {
            let mut trail = Trail::forgetting(Hlc(purged >> 30));
            for (id, revision, arrived_ms, ahead_ms, kind, is_applied) in entries {
                let (revision, attempt) = (Hlc(revision), Attempt::ALL[usize::from(kind % 3)]);
                let arrived_ms = arrived_ms.into();
                trail.push(TrailEntry { id, revision, attempt, arrived_ms, ahead_ms, is_applied }, writes_max);
            }
            let mut bytes = Vec::new();
            trail.encode(&mut bytes);
            prop_assert_eq!(Trail::decode(&mut bytes.into(), trail.has_attempts()), Ok(trail));
        }
    }
}
