//! Deduplicates retried writes by request id, so that a retry gets the original reply and is not applied again.

use crate::model::id::{Dot, Epoch, Incarnation, Key, NodeId};
use crate::model::time::{AHEAD_MAX_MS, Hlc};
use crate::model::version::Version;
use crate::protocol::answer::{Answer, Reply};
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
pub fn item_id(batch: RequestId, item: u32) -> RequestId {
    let hash = xxh3_128_with_seed(&batch.to_le_bytes(), u64::from(item) + 1);
    made_ms(batch).map_or(hash, |made_ms| uuid_v7(made_ms, hash))
}

/// The creation time of a request id in Unix milliseconds, if the id is a UUIDv7.
#[must_use]
pub const fn made_ms(id: RequestId) -> Option<u64> {
    let version = id >> 76 & 0xF;
    let variant = id >> 62 & 3;
    if version == 7 && variant == 2 { Some((id >> 80) as u64) } else { None }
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
    /// Whether a majority of the owners has stored the write. If so, a retry must not change the write's timestamp.
    pub ordered: bool,
    /// How many counters were skipped when `dot` was allocated. The write marks them as superseded, so that the causal
    /// context has no gap.
    pub skipped: u64,
}

impl WriteIdentity {
    /// Copies the dot, timestamp, epoch and expiry of `version`, for use in a retry of the write. The timestamp is not
    /// marked as final, so the retry may still raise it.
    #[must_use]
    pub const fn of(version: &Version) -> Self {
        let Version { dot, written, epoch, expires_ms, .. } = *version;
        Self { dot, written, epoch, expires_ms, ordered: false, skipped: 0 }
    }
}

#[derive(Clone, Debug)]
enum RememberedOutcome {
    InProgress,
    Done(Reply),
    /// The write ended without a quorum. Some owners may have stored the version.
    Unknown(WriteIdentity),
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

/// A bounded cache of the outcomes of recent writes, by request id. The oldest ids are evicted first.
#[derive(Debug)]
pub struct RetryCache {
    max: usize,
    known: BTreeMap<RequestId, (u64, RememberedOutcome)>,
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

impl RetryCache {
    /// Creates a cache for up to `max` request ids. A `max` of zero is treated as one.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { max: max.max(1), known: BTreeMap::new(), order: VecDeque::new() }
    }

    /// Looks up a write. If the write must be applied, marks its id as in progress.
    pub fn begin(&mut self, request: RequestId, fingerprint: u64) -> Seen {
        match self.known.get_mut(&request) {
            Some((known, _)) if *known != fingerprint => Seen::Different,
            Some((_, RememberedOutcome::InProgress)) => Seen::InProgress,
            Some((_, RememberedOutcome::Done(reply))) => Seen::Done(reply.clone()),
            Some((_, outcome @ RememberedOutcome::Unknown(_))) => {
                match core::mem::replace(outcome, RememberedOutcome::InProgress) {
                    RememberedOutcome::Unknown(identity) => Seen::Again(identity),
                    RememberedOutcome::InProgress | RememberedOutcome::Done(_) => Seen::New,
                }
            }
            None => {
                while self.order.len() >= self.max {
                    if let Some(oldest) = self.order.pop_front() {
                        self.known.remove(&oldest);
                    }
                }
                self.order.push_back(request);
                self.known.insert(request, (fingerprint, RememberedOutcome::InProgress));
                Seen::New
            }
        }
    }

    /// Marks a retried CRDT operation as in progress, regardless of the cached outcome of earlier attempts. Call this
    /// only after asking the owners whether they already applied the operation: see `node::requests::dedup`.
    pub fn resume(&mut self, request: RequestId, fingerprint: u64) -> Seen {
        match self.known.get_mut(&request) {
            Some((known, _)) if *known != fingerprint => Seen::Different,
            Some((_, outcome)) => {
                *outcome = RememberedOutcome::InProgress;
                Seen::New
            }
            None => self.begin(request, fingerprint),
        }
    }

    /// The reply of this write, if an earlier attempt has succeeded.
    #[must_use]
    pub fn reply_of(&self, request: RequestId, fingerprint: u64) -> Option<Reply> {
        match self.known.get(&request)? {
            (known, RememberedOutcome::Done(reply)) if *known == fingerprint => Some(reply.clone()),
            _ => None,
        }
    }

    /// Whether the cache proves that the CRDT operation `request` was applied. Either a successful reply or an
    /// allocated dot is proof.
    #[must_use]
    pub fn can_answer(&self, request: RequestId) -> bool {
        match self.known.get(&request) {
            Some((_, RememberedOutcome::Done(_))) => true,
            Some((_, RememberedOutcome::Unknown(identity))) => identity.dot.counter != 0,
            Some((_, RememberedOutcome::InProgress)) | None => false,
        }
    }

    #[must_use]
    pub fn contains(&self, request: RequestId) -> bool {
        self.known.contains_key(&request)
    }

    /// Records the outcome of a write. After a success, a retry gets the same reply. After an error, a retry reuses the
    /// write's dot and timestamp, which are in `identity`.
    pub fn end(&mut self, request: RequestId, identity: WriteIdentity, reply: &Reply) {
        let Some((_, outcome)) = self.known.get_mut(&request) else { return };
        *outcome = match reply.clone() {
            // The retry replicates the state again, and computes a new answer.
            Ok(Answer::Applied { answer: Some(answer), .. }) if answer.len() > REPLY_BYTES_MAX => {
                RememberedOutcome::Unknown(identity)
            }
            Ok(Answer::Applied { written, revision, acks, hints, reply, answer }) => {
                let reply = reply.filter(|output| output.len() <= REPLY_BYTES_MAX);
                RememberedOutcome::Done(Ok(Answer::Applied { written, revision, acks, hints, reply, answer }))
            }
            reply @ Ok(_) => RememberedOutcome::Done(reply),
            Err(_) => RememberedOutcome::Unknown(identity),
        };
    }
}

/// Remembers the owner (and its incarnation) to which each CRDT operation was forwarded. A retry must go to the same
/// owner, or the operation could be applied twice. The oldest entries are evicted first.
#[derive(Debug)]
pub struct ForwardedOps {
    max: usize,
    known: BTreeMap<RequestId, (NodeId, Incarnation)>,
    order: VecDeque<RequestId>,
}

impl ForwardedOps {
    /// Creates a table that remembers up to `max` forwarded operations. A `max` of zero is treated as one.
    #[must_use]
    pub fn new(max: usize) -> Self {
        Self { max: max.max(1), known: BTreeMap::new(), order: VecDeque::new() }
    }

    /// The owner to which the request was forwarded, and that owner's boot number (incarnation) at the time.
    #[must_use]
    pub fn owner_of(&self, request: RequestId) -> Option<(NodeId, Incarnation)> {
        self.known.get(&request).copied()
    }

    /// Forgets a forwarded request, so that a retry may go to any owner. Call this only if no owner applied the
    /// request.
    pub fn forget(&mut self, request: RequestId) {
        if self.known.remove(&request).is_some()
            && let Some(at) = self.order.iter().rposition(|known| *known == request)
        {
            self.order.remove(at);
        }
    }

    /// Records that the request was forwarded to the owner `to`. The caller must be sure that no other owner has
    /// applied the request.
    pub fn insert(&mut self, request: RequestId, to: (NodeId, Incarnation)) {
        if self.known.insert(request, to).is_none() {
            self.order.push_back(request);
        }
        if self.order.len() > self.max
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::error::{MissedQuorum, OpError};

    const KEY: RequestId = 7;

    fn identity(counter: u64) -> WriteIdentity {
        let (dot, written) = (Dot { counter, ..Dot::default() }, Hlc(counter));
        WriteIdentity { dot, written, epoch: Epoch(1), expires_ms: 0, ordered: false, skipped: 0 }
    }

    #[test]
    fn a_retry_of_a_completed_write_gets_the_cached_reply() {
        let mut cache = RetryCache::new(10);
        assert_eq!(cache.begin(KEY, 1), Seen::New);
        assert_eq!(cache.begin(KEY, 1), Seen::InProgress);
        let reply = Ok(Answer::Written {
            written: Hlc(1),
            revision: None,
            acks: 2,
            hints: 0,
            context: None,
            is_overruled: false,
        });
        cache.end(KEY, identity(1), &reply);
        assert_eq!(cache.begin(KEY, 1), Seen::Done(reply));
        assert_eq!(cache.begin(KEY, 2), Seen::Different);
    }

    #[test]
    fn long_replies_are_not_cached() {
        let mut cache = RetryCache::new(10);
        let applied =
            |reply| Ok(Answer::Applied { written: Hlc(1), revision: None, acks: 2, hints: 0, reply, answer: None });
        for (id, bytes, kept) in [(1, REPLY_BYTES_MAX, true), (2, REPLY_BYTES_MAX + 1, false)] {
            let output = Some(Bytes::from(alloc::vec![7; bytes]));
            cache.begin(id, 1);
            cache.end(id, identity(1), &applied(output.clone()));
            assert_eq!(cache.begin(id, 1), Seen::Done(applied(output.filter(|_| kept))));
        }
    }

    #[test]
    fn a_retry_after_an_unknown_outcome_reuses_the_identity() {
        let mut cache = RetryCache::new(10);
        cache.begin(KEY, 1);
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
        assert_eq!(cache.begin(KEY, 1), Seen::Again(identity(5)));
        assert_eq!(cache.begin(KEY, 1), Seen::InProgress);
    }

    #[test]
    fn the_oldest_ids_are_evicted_first() {
        let mut cache = RetryCache::new(2);
        for id in 0..3 {
            cache.begin(id, 1);
        }
        assert_eq!(cache.known.len(), 2);
        assert_eq!(cache.begin(2, 1), Seen::InProgress);
        assert_eq!(cache.begin(0, 1), Seen::New);
    }

    #[test]
    fn the_latest_owner_of_a_forwarded_operation_is_kept_until_eviction() {
        let (mut forwarded, to) = (ForwardedOps::new(2), |node| (NodeId(node), Incarnation(1)));
        forwarded.insert(1, to(1));
        forwarded.insert(1, to(2));
        forwarded.insert(2, to(3));
        assert_eq!(
            (forwarded.owner_of(1), forwarded.owner_of(2), forwarded.owner_of(3)),
            (Some(to(2)), Some(to(3)), None)
        );
        forwarded.insert(3, to(1));
        assert_eq!((forwarded.owner_of(1), forwarded.owner_of(3)), (None, Some(to(1))));
    }
}
