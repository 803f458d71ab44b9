//! Versions of a key, and the total order of timestamps that last-write-wins uses.

use crate::model::holds::{Holds, SavedValue};
use crate::model::id::{Dot, Epoch, Incarnation, Key, NodeId};
use crate::model::time::Hlc;
use crate::model::trail::Trail;
use alloc::sync::Arc;
use bytes::Bytes;
use core::cmp::Ordering;
use xxhash_rust::xxh3::xxh3_64;

/// One value or tombstone of a key, with its timestamp and dot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version {
    /// The unique id of the write.
    pub dot: Dot,
    /// The coordinator's hybrid logical clock at the time of the write. In a linearizable keyspace, this is also the
    /// Paxos ballot of the version.
    pub written: Hlc,
    /// The coordinator's epoch at the time of the write.
    pub epoch: Epoch,
    /// From this Unix time in milliseconds on, the version reads as absent. Zero: it never expires.
    pub expires_ms: u64,
    /// The end-to-end checksum of the value. The coordinator computes it, and every owner verifies it.
    pub digest: u64,
    /// The stored value, or `None` for a tombstone.
    pub value: Option<Bytes>,
    /// What deletes and expiry have removed, for a data type and for [erasing deletes](super::erasure). Zero otherwise.
    pub lineage: Lineage,
    /// In a linearizable keyspace: the revision of the value, and the ids of the key's latest writes.
    pub trail: Option<Arc<Trail>>,
}

/// Decides whether a CRDT state counts as deleted: it does if its `born` is before the `cutoff` of any version of the
/// same key.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lineage {
    /// The time at which this CRDT state was created from an empty value. Merging two states keeps the earlier time.
    /// Zero if the state was written by a release that could not delete CRDT values.
    pub born: Hlc,
    /// All CRDT states of the key that were created before this timestamp count as deleted.
    pub cutoff: Hlc,
    /// A state that was created before the cutoff and changed after it lives on, without the content that its type
    /// can tell to be older.
    pub trims: bool,
    /// When a write last found that values had expired, or cleared them. Unlike the cutoff, it removes no value that
    /// was renewed.
    pub expired_by: Hlc,
    /// When the content was last changed, if the version only repeats it, as after a touch. Zero otherwise.
    pub changed: Hlc,
}

impl Lineage {
    pub const NONE: Self =
        Self { born: Hlc::ZERO, cutoff: Hlc::ZERO, trims: false, expired_by: Hlc::ZERO, changed: Hlc::ZERO };
}

/// The sort key by which last-write-wins orders versions. The fields are compared in this order: `written`,
/// `tombstone`, `node`, `digest`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timestamp {
    pub written: Hlc,
    /// The coordinator of the write. The second tie-breaker between writes with equal timestamps: the higher node id
    /// wins.
    pub node: NodeId,
    /// The first tie-breaker between two writes with equal timestamps: a delete wins over a put.
    pub tombstone: bool,
    /// The hash of the value: the last tie-breaker between writes with equal clocks.
    pub digest: u64,
}

impl Ord for Timestamp {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |s: &Self| (s.written, s.tombstone, s.node, s.digest);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Timestamp {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Computes [`Version::digest`] for a value, or zero for a tombstone. The hash is part of the stored format.
#[must_use]
pub fn value_digest(value: Option<&[u8]>) -> u64 {
    value.map_or(0, xxh3_64)
}

impl Version {
    /// The dot of every version in a linearizable keyspace. Of two versions with the same dot, a record keeps the later
    /// one. So such a key never has siblings, and needs no resolver.
    pub const REGISTER_DOT: Dot = Dot { node: NodeId(0), incarnation: Incarnation(0), counter: 1 };

    /// The expiry time of *remains*: the state of a data type that has only the removals of a deleted or expired value.
    /// Alone, it reads as absent and is purged. A sibling that lives is joined with it.
    pub const REMAINS_EXPIRE_MS: u64 = 1;

    const BACKDATED_DOT: Dot = Dot { node: NodeId(0), incarnation: Incarnation(1), counter: 0 };

    /// The dot of a marker of [erasing deletes](super::erasure), without its counter.
    pub(super) const MARKER_DOT: Dot = Dot { node: NodeId(0), incarnation: Incarnation(2), counter: 0 };

    /// The dot of a [repeated delete](super::erasure::KnownDelete::old_tombstone), without its counter.
    pub(super) const REPEATED_DELETE_DOT: Dot = Dot { node: NodeId(0), incarnation: Incarnation(3), counter: 0 };

    /// Marks the incarnation in the dot of a [retried](Self::retried) version. The other bits are a Unix time in
    /// milliseconds.
    const RETRIED_BIT: u64 = 1 << 61;

    /// Marks the incarnation in the dot of a touched version. The other bits are the timestamp of the touch.
    const TOUCHED_BIT: u64 = 1 << 63;
    /// Marks the counter in the dot of a touched version whose epoch is not later than that of its read.
    const SAME_EPOCH_BIT: u64 = 1;
    /// The bits of that counter that say by how many milliseconds another attempt of the touch may be later.
    const TOUCH_DELAY_BITS: u64 = 0xfffe;

    /// Marks the incarnation in the dot of a sibling that a restore has written. The lower bits identify the restore.
    pub(crate) const RESTORED_BIT: u64 = 1 << 62;

    /// The dot of a restored sibling, from a request id that holds its incarnation and its counter. No UUID has such a
    /// low counter.
    #[must_use]
    pub fn restored_dot(id: u128) -> Option<Dot> {
        let (incarnation, counter) = ((id >> 64) as u64, id as u64);
        let is_dot = incarnation / Self::RESTORED_BIT == 1 && (1..=u64::from(u32::MAX)).contains(&counter);
        is_dot.then_some(Dot { node: NodeId(0), incarnation: Incarnation(incarnation), counter })
    }

    /// Whether the version has only [the removals of a value](Self::REMAINS_EXPIRE_MS).
    #[must_use]
    pub fn is_remains(&self) -> bool {
        self.expires_ms == Self::REMAINS_EXPIRE_MS && self.lineage.expired_by > Hlc::ZERO
    }

    /// This version with the value that a transaction has saved for a backup. `None` if the key was absent.
    #[must_use]
    pub fn with_saved(self, SavedValue { revision, content, .. }: &SavedValue) -> Option<Self> {
        let (digest, expires_ms) = (value_digest(content.value.as_deref()), content.expires_ms);
        let trail = Some(Arc::new(Trail::of_revision(*revision)));
        content.value.is_some().then(|| Self { value: content.value.clone(), digest, expires_ms, trail, ..self })
    }

    /// When the state of a data type was last changed.
    #[must_use]
    pub fn changed(&self) -> Hlc {
        if self.lineage.changed == Hlc::ZERO { self.written } else { self.lineage.changed }
    }

    /// The revision of the value. `None` outside linearizable keyspaces.
    #[must_use]
    pub fn revision(&self) -> Option<Hlc> {
        self.trail.as_ref().map(|trail| trail.revision)
    }

    /// The size of the value in bytes. Zero for a tombstone.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }

    /// What transactions keep on the key.
    #[must_use]
    pub fn holds(&self) -> &Holds {
        self.trail.as_deref().map_or(Holds::NONE, Trail::holds)
    }

    /// The size of the value, and of those that transactions keep beside it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.value_bytes() + self.holds().bytes()
    }

    /// Builds the version that replaces the siblings `all` with the merged `value`. The new version takes the latest
    /// timestamp, epoch and expiry found among the siblings.
    ///
    /// Each owner merges on its own, and all must produce the same version, including its dot. So the dot is synthetic:
    /// its node and incarnation are 0, which no real write uses. Its counter is a hash of the version's other fields.
    /// This hash is part of the stored format.
    ///
    /// If a sibling equals the result in everything but the dot, that sibling is returned instead.
    #[must_use]
    pub fn merged(all: &[Self], value: Bytes) -> Self {
        let written = all.iter().map(|version| version.written).max().unwrap_or_default();
        let epoch = all.iter().map(|version| version.epoch).max().unwrap_or_default();
        let forever = all.iter().any(|version| version.expires_ms == 0);
        let expires_ms = if forever { 0 } else { all.iter().map(|version| version.expires_ms).max().unwrap_or(0) };
        let digest = value_digest(Some(&value));
        let about = [written.0, epoch.0, expires_ms, digest].map(u64::to_le_bytes).concat();
        let dot = Dot { node: NodeId(0), incarnation: Incarnation(0), counter: xxh3_64(&about).max(1) };
        let merged =
            Self { dot, written, epoch, expires_ms, digest, value: Some(value), lineage: Lineage::NONE, trail: None };
        let equals_merged = |version: &&Self| Self { dot, ..(*version).clone() } == merged;
        all.iter().filter(equals_merged).max_by_key(|version| version.dot).cloned().unwrap_or(merged)
    }

    /// Returns this version of `key` with the lowest rank under last-write-wins that is above the timestamp `after`.
    ///
    /// It wins against versions up to `after`, and loses against all later writes, because no coordinator has its node
    /// id 0. Its dot is a hash, so that a repeat is the same version. The incarnation 1 tells it from a merged one.
    #[must_use]
    pub fn backdated(self, key: &Key, after: Hlc) -> Self {
        Self { dot: Self::BACKDATED_DOT, written: after.next(), ..self }.with_hashed_counter(key)
    }

    /// Returns this [backdated](Self::backdated) version of `key` as that of a retry. Another attempt of its write may
    /// lie on a minority of the owners, with a timestamp up to the Unix time `until_ms`.
    #[must_use]
    pub fn retried(self, key: &Key, until_ms: u64) -> Self {
        let dot = Dot { incarnation: Incarnation(Self::RETRIED_BIT | until_ms), ..self.dot };
        Self { dot, ..self }.with_hashed_counter(key)
    }

    fn retried_until(&self) -> Option<Hlc> {
        let Dot { node, incarnation: Incarnation(bits), .. } = self.dot;
        (node == NodeId(0) && bits / Self::RETRIED_BIT == 1).then(|| Hlc::from_ms(bits % Self::RETRIED_BIT))
    }

    /// The highest timestamp that any attempt of this write may have.
    #[must_use]
    pub fn written_until(&self) -> Hlc {
        self.written.max(self.retried_until().unwrap_or_default())
    }

    /// Returns this version of `key` with the dot of a touch at the timestamp `at`.
    ///
    /// It keeps its [`Self::timestamp`], so it wins and loses against the same writes as before. Last-write-wins breaks
    /// a full tie by the higher dot. So it replaces only its original, and the earlier touches of that.
    #[must_use]
    pub fn touched(self, key: &Key, at: Hlc) -> Self {
        let dot = Dot { incarnation: Incarnation(Self::TOUCHED_BIT | at.0), ..self.dot };
        let mut touched = Self { dot, ..self }.with_hashed_counter(key);
        touched.dot.counter = touched.dot.counter & !Self::TOUCH_DELAY_BITS | Self::SAME_EPOCH_BIT;
        touched
    }

    /// Returns this [touched](Self::touched) version as that of a retry. Another attempt of the touch may lie on a
    /// minority of the owners, with a timestamp up to the Unix time `until_ms`, and at most half a minute later.
    #[must_use]
    pub fn touch_retried(mut self, until_ms: u64) -> Self {
        let delay_ms = until_ms.saturating_sub(self.touched_at().unwrap_or_default().ms());
        self.dot.counter |= delay_ms.saturating_mul(2).min(Self::TOUCH_DELAY_BITS);
        self
    }

    /// The highest timestamp that any attempt of the touch may have, if this is a result of [`Self::touched`].
    #[must_use]
    pub fn touched_until(&self) -> Option<Hlc> {
        let delay_ms = (self.dot.counter & Self::TOUCH_DELAY_BITS) / 2;
        self.touched_at().map(|at| at.max(Hlc::from_ms(at.ms() + delay_ms)))
    }

    /// Returns this touched version of `key` for a new attempt in `epoch`, which does not read the key again.
    #[must_use]
    pub fn resent_in(self, key: &Key, epoch: Epoch) -> Self {
        let (delay, flags) = (self.dot.counter & Self::TOUCH_DELAY_BITS, Self::TOUCH_DELAY_BITS | Self::SAME_EPOCH_BIT);
        let mut resent = Self { epoch, ..self }.with_hashed_counter(key);
        resent.dot.counter = resent.dot.counter.max(flags + 1) & !flags | delay;
        resent
    }

    /// The epoch in which the read of a touch has ended. `None` for other versions, and after [`Self::resent_in`].
    #[must_use]
    pub fn read_in(&self) -> Option<Epoch> {
        (self.is_touched() && self.dot.counter & Self::SAME_EPOCH_BIT != 0).then_some(self.epoch)
    }

    /// The timestamp of the touch, if this is a result of [`Self::touched`].
    #[must_use]
    pub fn touched_at(&self) -> Option<Hlc> {
        Self::touch_of(self.dot)
    }

    /// The timestamp of the touch, if a result of [`Self::touched`] has this dot.
    #[must_use]
    pub fn touch_of(dot: Dot) -> Option<Hlc> {
        dot.incarnation.0.checked_sub(Self::TOUCHED_BIT).map(Hlc)
    }

    /// Whether this is a result of [`Self::touched`].
    #[must_use]
    pub fn is_touched(&self) -> bool {
        self.touched_at().is_some()
    }

    fn with_hashed_counter(self, key: &Key) -> Self {
        let numbers = [self.written.0, self.epoch.0, self.expires_ms, self.digest].map(u64::to_le_bytes);
        let counter = xxh3_64(&[numbers.as_flattened(), &key.engine_key(1)].concat()).max(1);
        Self { dot: Dot { counter, ..self.dot }, ..self }
    }

    /// Whether this is a result of [`Self::backdated`].
    #[must_use]
    pub fn is_backdated(&self) -> bool {
        Dot { counter: 0, ..self.dot } == Self::BACKDATED_DOT || self.retried_until().is_some()
    }

    /// Whether a version with this dot is a marker of [erasing deletes](super::erasure), which no client has written.
    #[must_use]
    pub fn is_marker(dot: Dot) -> bool {
        Dot { counter: 0, ..dot } == Self::MARKER_DOT
    }

    /// Returns the sort key by which last-write-wins orders this version. It gives a strict total order of all writes
    /// of a key.
    #[must_use]
    pub fn timestamp(&self) -> Timestamp {
        Timestamp { written: self.written, node: self.dot.node, tombstone: self.is_tombstone(), digest: self.digest }
    }

    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    /// Whether the version is a tombstone or has expired at `wall_ms`, so that readers must not see its value.
    #[must_use]
    pub fn is_absent(&self, wall_ms: u64) -> bool {
        self.is_tombstone() || self.is_expired(wall_ms)
    }

    /// Whether the version's TTL has run out at `wall_ms`.
    #[must_use]
    pub fn is_expired(&self, wall_ms: u64) -> bool {
        self.expires_ms != 0 && self.expires_ms <= wall_ms
    }

    /// Whether the value matches the checksum that the coordinator computed.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.digest == value_digest(self.value.as_deref())
    }
}
