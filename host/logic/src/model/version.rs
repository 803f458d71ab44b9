//! One write, or what a resolver made of several, and the total order that last-write-wins needs.

use crate::model::id::{Dot, Epoch, Incarnation, NodeId};
use crate::model::time::Hlc;
use bytes::Bytes;
use core::cmp::Ordering;
use xxhash_rust::xxh3::xxh3_64;

/// One value or tombstone of one key, with its stamp and dot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Version {
    /// The unique name of the write.
    pub dot: Dot,
    /// When it was written, by the coordinator's hybrid clock.
    pub written: Hlc,
    /// The epoch its coordinator was in.
    pub epoch: Epoch,
    /// After this Unix time in milliseconds the version reads as absent. Zero: never.
    pub expires_ms: u64,
    /// Hash of the value, made by the coordinator and checked by every owner: the end-to-end checksum.
    pub digest: u64,
    /// `None` is a tombstone.
    pub value: Option<Bytes>,
}

/// Position of a version in the strict total order of stamps: see [`Version::stamp`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stamp {
    /// Hybrid logical clock.
    pub written: Hlc,
    /// At equal clocks the higher node wins ...
    pub node: NodeId,
    /// ... but a delete wins before the node is asked ...
    pub tombstone: bool,
    /// ... and the value's hash decides what is left.
    pub digest: u64,
}

impl Ord for Stamp {
    fn cmp(&self, other: &Self) -> Ordering {
        let key = |s: &Self| (s.written, s.tombstone, s.node, s.digest);
        key(self).cmp(&key(other))
    }
}

impl PartialOrd for Stamp {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The hash of a value, as it stands in [`Version::digest`]. Part of the stored format.
#[must_use]
pub fn value_digest(value: Option<&[u8]>) -> u64 {
    value.map_or(0, xxh3_64)
}

impl Version {
    /// Bytes of the value; a tombstone has none.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }

    /// What `all` of them become where `value` takes their place: as late as the latest, and for as long as any.
    ///
    /// Owners merge alone and must agree, whichever versions met first. So no field says more than that, and the name
    /// is a hash of them all (part of the stored format), under a node and an incarnation that nobody has: equal names,
    /// equal versions. A version that is all this already stays as it is, by its own name.
    #[must_use]
    pub fn merged(all: &[Self], value: Bytes) -> Self {
        let written = all.iter().map(|version| version.written).max().unwrap_or_default();
        let epoch = all.iter().map(|version| version.epoch).max().unwrap_or_default();
        let forever = all.iter().any(|version| version.expires_ms == 0);
        let ends = all.iter().map(|version| version.expires_ms).filter(|_| !forever).max();
        let (expires_ms, digest) = (ends.unwrap_or(0), value_digest(Some(&value)));
        let about = [written.0, epoch.0, expires_ms, digest].map(u64::to_le_bytes).concat();
        let dot = Dot { node: NodeId(0), incarnation: Incarnation(0), counter: xxh3_64(&about).max(1) };
        let merged = Self { dot, written, epoch, expires_ms, digest, value: Some(value) };
        let is_it = |version: &&Self| Self { dot, ..(*version).clone() } == merged;
        all.iter().filter(is_it).max_by_key(|version| version.dot).cloned().unwrap_or(merged)
    }

    /// Where this version stands in the strict total order of all writes of its key.
    #[must_use]
    pub fn stamp(&self) -> Stamp {
        Stamp { written: self.written, node: self.dot.node, tombstone: self.is_tombstone(), digest: self.digest }
    }

    /// True for a delete.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.value.is_none()
    }

    /// True when a reader at `wall_ms` must not see the value: deleted or expired.
    #[must_use]
    pub fn is_absent(&self, wall_ms: u64) -> bool {
        self.is_tombstone() || self.is_expired(wall_ms)
    }

    /// True when its lifetime is over.
    #[must_use]
    pub fn is_expired(&self, wall_ms: u64) -> bool {
        self.expires_ms != 0 && self.expires_ms <= wall_ms
    }

    /// True when the value is what the coordinator hashed.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.digest == value_digest(self.value.as_deref())
    }
}
