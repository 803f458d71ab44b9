//! Request ids, and what a node remembers of the attempts of recent writes.

use crate::model::id::{Dot, Epoch, Key, NodeId};
use crate::model::time::{AHEAD_MAX_MS, Hlc};
use crate::model::version::Version;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::WriteEffect;
use alloc::collections::{BTreeMap, VecDeque};
use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128_with_seed};

/// Maximum size of a CRDT operation's reply that is cached for retries, in bytes. Longer replies are not kept, because
/// the cache has thousands of entries.
const REPLY_BYTES_MAX: usize = 1 << 10;

/// The idempotency key of a write. The client chooses it, or [`item_id`] derives it for an item of a batch.
pub type RequestId = u128;

/// Derives the request id of a batch item. It is a hash, so it does not collide with a client's sequential ids. If the
/// batch's id is a UUIDv7, the item's id is one too, with the same creation time.
#[must_use]
pub fn item_id(batch: RequestId, item: u64) -> RequestId {
    let hash = xxh3_128_with_seed(&batch.to_le_bytes(), item.wrapping_add(1));
    made_ms(batch).map_or(hash, |made_ms| uuid_v7(made_ms, hash))
}

/// The creation time of a request id in Unix milliseconds, if the id is a UUIDv7.
#[must_use]
pub const fn made_ms(id: RequestId) -> Option<u64> {
    let version = id >> 76 & 0xF;
    let variant = id >> 62 & 3;
    if version == 7 && variant == 2 { Some((id >> 80) as u64) } else { None }
}

/// Whether a library has created this id for a write of its own. It has sent the first attempt without a claim.
#[must_use]
pub fn is_of_library(id: RequestId) -> bool {
    made_ms(id).is_some() && id.to_be_bytes().ends_with(b"mks")
}

/// The creation time of a request id, if it is within a day of `now_ms`. One random id in 64 looks like a UUIDv7.
#[must_use]
pub fn plausible_made_ms(id: RequestId, now_ms: u64) -> Option<u64> {
    made_ms(id).filter(|made_ms| made_ms.abs_diff(now_ms) <= AHEAD_MAX_MS)
}

/// Builds a UUIDv7 from its creation time in Unix milliseconds, and from 74 bits of `random`.
#[must_use]
pub const fn uuid_v7(made_ms: u64, random: u128) -> RequestId {
    const RANDOM_BITS: u128 = 0xFFF << 64 | ((1 << 62) - 1);
    (made_ms as u128) << 80 | 7 << 76 | 2 << 62 | random & RANDOM_BITS
}

/// The dot, timestamp and expiry of a write, and the cluster epoch (configuration version) in which it began. A retry
/// reuses them, so that both attempts write the same version.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WriteIdentity {
    /// The version's dot. The counter is zero if no dot was allocated.
    pub dot: Dot,
    pub written: Hlc,
    pub epoch: Epoch,
    /// When the written value expires, in Unix milliseconds. A retry does not extend this time.
    pub expires_ms: u64,
    /// How many counters were skipped when `dot` was allocated. The write marks them as superseded, so that the causal
    /// context has no gap.
    pub skipped: u64,
}

impl WriteIdentity {
    /// Copies the dot, timestamp, epoch and expiry of `version`, for use in a retry of the write.
    #[must_use]
    pub const fn of(version: &Version) -> Self {
        let Version { dot, written, epoch, expires_ms, .. } = *version;
        Self { dot, written, epoch, expires_ms, skipped: 0 }
    }

    /// The timestamp that the coordinator has issued. A touch keeps that of its value, and has its own in its dot.
    #[must_use]
    pub fn issued(&self) -> Hlc {
        Version::touch_of(self.dot).unwrap_or(self.written)
    }
}

/// The latest attempt of a write on this node.
#[derive(Clone, Debug)]
pub enum LastAttempt {
    /// This node coordinates it. `is_first` if no earlier attempt may have written.
    Running {
        is_first: bool,
    },
    Done(Reply),
    /// It has ended without a quorum. Some owners may have stored the version.
    Unknown(WriteIdentity),
    /// This node has forwarded it to this owner.
    SentTo(NodeId),
    /// No attempt has written anything.
    Refused,
}

/// The result of looking up a write's request id, which determines how the coordinator proceeds.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Seen {
    /// The request id is not in the cache, so the coordinator applies the write.
    New,
    /// The outcome of an earlier attempt is unknown. Repeat the write with that attempt's dot and timestamp.
    Again(WriteIdentity),
    /// An earlier attempt succeeded. Return its reply.
    Done(Reply),
    /// An earlier attempt with the same request id is still running.
    InProgress,
    /// The request id was already used for a write with another key or value.
    Different,
}

/// The attempts of recent writes, by request id. The oldest ids are evicted first.
#[derive(Debug)]
pub struct Attempts {
    max: usize,
    /// Each has the fingerprint of its write, if this node has coordinated it.
    known: BTreeMap<RequestId, (Option<u64>, LastAttempt)>,
    order: VecDeque<RequestId>,
}

/// Hashes a write's key and value, to detect a request id that is reused for a different write.
#[must_use]
pub fn fingerprint(key: &Key, value: Option<&Bytes>) -> u64 {
    let seed = value.map_or(1, |v| xxh3_64(v));
    let seed = xxh3_64_with_seed(&key.sort_key, seed ^ u64::from(key.keyspace.0));
    xxh3_64_with_seed(&key.partition_key, seed)
}

/// The fingerprint of a touch of `key`. It differs from that of a delete.
#[must_use]
pub fn touch_fingerprint(key: &Key) -> u64 {
    !fingerprint(key, None)
}

impl Attempts {
    /// Creates a table for up to `max` request ids. A `max` of zero is treated as one.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { max: max.max(1), known: BTreeMap::new(), order: VecDeque::new() }
    }

    /// The latest attempt of a write. An unknown id counts as [`LastAttempt::Refused`].
    #[must_use]
    pub fn last(&self, request: Option<RequestId>) -> &LastAttempt {
        request.and_then(|id| self.known.get(&id)).map_or(&LastAttempt::Refused, |(_, attempt)| attempt)
    }

    fn entry(&mut self, request: RequestId) -> &mut (Option<u64>, LastAttempt) {
        if !self.known.contains_key(&request) {
            if self.order.len() >= self.max
                && let Some(oldest) = self.order.pop_front()
            {
                self.known.remove(&oldest);
            }
            self.order.push_back(request);
        }
        self.known.entry(request).or_insert((None, LastAttempt::Refused))
    }

    /// Looks up a write, and marks it as running if it must be applied. If the owners have `fenced` off its earlier
    /// attempts, it also begins beside one that still runs.
    pub fn begin(&mut self, request: RequestId, fingerprint: u64, fenced: bool) -> Seen {
        let (known, attempt) = self.entry(request);
        let seen = match attempt {
            _ if *known.get_or_insert(fingerprint) != fingerprint => return Seen::Different,
            LastAttempt::Done(reply) => return Seen::Done(reply.clone()),
            LastAttempt::Running { .. } if !fenced => return Seen::InProgress,
            LastAttempt::Unknown(identity) => Seen::Again(*identity),
            LastAttempt::Running { .. } | LastAttempt::SentTo(_) | LastAttempt::Refused => Seen::New,
        };
        *attempt = LastAttempt::Running { is_first: matches!(attempt, LastAttempt::Refused) };
        seen
    }

    /// Whether this node has coordinated the write with this `fingerprint` under the id `request`.
    #[must_use]
    pub fn is_of(&self, request: RequestId, fingerprint: u64) -> bool {
        self.known.get(&request).is_some_and(|(known, _)| *known == Some(fingerprint))
    }

    /// The reply of this write, if an earlier attempt has succeeded.
    #[must_use]
    pub fn reply_of(&self, request: RequestId, fingerprint: u64) -> Option<Reply> {
        match self.known.get(&request)? {
            (known, LastAttempt::Done(reply)) if *known == Some(fingerprint) => Some(reply.clone()),
            _ => None,
        }
    }

    /// Records the outcome of a write. After a success, a retry gets the same reply. After an error, a retry reuses the
    /// write's dot and timestamp, which are in `identity`.
    pub fn end(&mut self, request: RequestId, identity: WriteIdentity, reply: &Reply) {
        let Some((_, attempt)) = self.known.get_mut(&request) else { return };
        let is_unwritten = matches!(attempt, LastAttempt::Running { is_first: true }) && identity.dot.counter == 0;
        *attempt = match reply.clone() {
            // The retry replicates the state again, and computes a new answer.
            Ok(Answer::Applied { answer: Some(answer), .. }) if answer.len() > REPLY_BYTES_MAX => {
                LastAttempt::Unknown(identity)
            }
            Ok(Answer::Applied { written, revision, acks, hints, reply, answer, expires_ms }) => {
                let reply = reply.filter(|output| output.len() <= REPLY_BYTES_MAX);
                LastAttempt::Done(Ok(Answer::Applied { written, revision, acks, hints, reply, answer, expires_ms }))
            }
            reply @ Ok(_) => LastAttempt::Done(reply),
            Err(error) if is_unwritten && error.effect() != WriteEffect::Unknown => LastAttempt::Refused,
            Err(_) => LastAttempt::Unknown(identity),
        };
    }

    pub fn forwarded(&mut self, request: RequestId, to: NodeId) {
        self.entry(request).1 = LastAttempt::SentTo(to);
    }

    /// Records that the only owner that has got a write has refused it.
    pub fn refused(&mut self, request: RequestId) {
        if let Some((_, attempt @ LastAttempt::SentTo(_))) = self.known.get_mut(&request) {
            *attempt = LastAttempt::Refused;
        }
    }
}

impl LastAttempt {
    /// Whether this node has coordinated an attempt that may have written.
    #[must_use]
    pub const fn was_coordinated(&self) -> bool {
        matches!(self, Self::Running { .. } | Self::Done(_) | Self::Unknown(_))
    }

    #[must_use]
    pub const fn may_have_written(&self) -> bool {
        !matches!(self, Self::Refused)
    }

    /// The owner to which this node has forwarded the attempt.
    #[must_use]
    pub const fn delegate(&self) -> Option<NodeId> {
        if let Self::SentTo(owner) = self { Some(*owner) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::error::{MissedQuorum, OpError};

    const KEY: RequestId = 7;

    fn identity(counter: u64) -> WriteIdentity {
        let (dot, written) = (Dot { counter, ..Dot::default() }, Hlc(counter));
        WriteIdentity { dot, written, epoch: Epoch(1), expires_ms: 0, skipped: 0 }
    }

    #[test]
    fn a_retry_of_a_completed_write_gets_the_cached_reply() {
        let mut cache = Attempts::new(10);
        assert_eq!(cache.begin(KEY, 1, false), Seen::New);
        assert_eq!(cache.begin(KEY, 1, false), Seen::InProgress);
        let reply = Ok(Answer::Written {
            written: Hlc(1),
            revision: None,
            acks: 2,
            hints: 0,
            context: None,
            is_overruled: false,
        });
        cache.end(KEY, identity(1), &reply);
        assert_eq!(cache.begin(KEY, 1, false), Seen::Done(reply));
        assert_eq!(cache.begin(KEY, 2, false), Seen::Different);
    }

    #[test]
    fn long_replies_are_not_cached() {
        let mut cache = Attempts::new(10);
        let applied = |reply| {
            Ok(Answer::Applied {
                written: Hlc(1),
                revision: None,
                acks: 2,
                hints: 0,
                reply,
                answer: None,
                expires_ms: 0,
            })
        };
        for (id, bytes, kept) in [(1, REPLY_BYTES_MAX, true), (2, REPLY_BYTES_MAX + 1, false)] {
            let output = Some(Bytes::from(alloc::vec![7; bytes]));
            cache.begin(id, 1, false);
            cache.end(id, identity(1), &applied(output.clone()));
            assert_eq!(cache.begin(id, 1, false), Seen::Done(applied(if kept { output } else { None })));
        }
    }

    #[test]
    fn a_retry_after_an_unknown_outcome_reuses_the_identity() {
        let mut cache = Attempts::new(10);
        cache.begin(KEY, 1, false);
        cache.end(
            KEY,
            identity(5),
            &Err(OpError::Timeout {
                write: true,
                acks: 1,
                needed: 2,
                owners: 3,
                hints: 0,
                missed: MissedQuorum::Owners,
            }),
        );
        assert_eq!(cache.begin(KEY, 1, false), Seen::Again(identity(5)));
        assert_eq!(cache.begin(KEY, 1, false), Seen::InProgress);
    }

    #[test]
    fn the_oldest_ids_are_evicted_first() {
        let mut cache = Attempts::new(2);
        for id in 0..3 {
            cache.begin(id, 1, false);
        }
        assert_eq!(cache.known.len(), 2);
        assert_eq!(cache.begin(2, 1, false), Seen::InProgress);
        assert_eq!(cache.begin(0, 1, false), Seen::New);
    }

    #[test]
    fn a_refusal_denies_no_earlier_attempt() {
        let (mut attempts, refusal) = (Attempts::new(10), Err(OpError::NoOwner));
        attempts.begin(KEY, 1, false);
        attempts.end(KEY, identity(0), &refusal);
        assert!(!attempts.last(Some(KEY)).may_have_written());
        attempts.forwarded(KEY, NodeId(2));
        assert_eq!(attempts.begin(KEY, 1, false), Seen::New);
        attempts.end(KEY, identity(0), &refusal);
        attempts.refused(KEY);
        assert!(attempts.last(Some(KEY)).may_have_written());
    }
}
