//! Maintains incremental digests of each partition, so that owners detect differences without reading records.
//!
//! Each version is stamped with the *epoch* of its write: the version number of the cluster's configuration.
//!
//! Each partition has [`BUCKETS`] digests of 128 bits for each epoch. A digest is the wrapping sum of [`contribution`]
//! over the live versions of that bucket and epoch. A write adds its own contribution and subtracts those of the
//! versions that it replaces. Addition ignores order and grouping, so owners with equal versions have equal digests.
//!
//! The digest of several epochs is the sum of their digests. The digests of all epochs before the latest two are added
//! up into one *base* digest per bucket. An owner that still keeps them apart computes the same total.
//!
//! A keyspace with a lower replication factor is stored on fewer owners of a partition. So each keyspace has its own
//! digests, and two owners add up those of the keyspaces that both store. Changing a replication factor only changes
//! which digests are added. It reads no record and changes no stored digest.
//!
//! # Persistence
//!
//! After a crash, the digests must exactly equal a recomputation from the records. Persisting them may add at most 5 %
//! to the cost of a put. A commit touches up to hundreds of random buckets, so storing each changed digest would double
//! the number of puts.
//!
//! Instead, the digests are in memory (4 MiB per epoch for 256 partitions), and only the writer thread changes them.
//! Each commit adds one put to its engine batch: a log entry with its *deltas*, about 24 bytes per record. So records
//! and deltas survive a crash together.
//!
//! Recovery loads a checkpoint and replays the later deltas. Checkpoints are incremental and never stop writers. For
//! every [`FLUSH_EVERY`] deltas, a commit also writes one *page*: the digests of the partition whose stored page is the
//! most out of date. A page stores the number of its last commit, so that no delta is replayed twice. Log entries that
//! no page needs are deleted.
//!
//! These bounds hold for each keyspace, and a keyspace with few records needs far less (module `part`):
//! - Memory: the digests of three epochs per partition.
//! - Log: [`FLUSH_EVERY`] deltas per partition, or 12 MiB for 256 partitions.
//! - Commit: a few pages, usually none.
//! - Recovery: reads the log, and one page per partition.
//!
//! If a page or a log entry fails its checksum, the digests are recomputed from the records.

mod part;
mod page;
mod codec;
mod table;
#[cfg(test)]
mod tests;

pub use page::FLUSH_EVERY;
pub use table::{DigestTable, recompute};

use crate::index::metadata::{RecordMeta, Row};
use crate::model::id::{BUCKETS, Epoch, KeyspaceId, PartitionId, Place};
use crate::model::record::Record;
use crate::port::Batch;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128_with_seed};

/// One digest for each bucket of a partition.
pub type BucketDigests = Vec<u128>;

/// Selects records for anti-entropy by how many cluster epochs (configuration versions) ago they were written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Age {
    /// Selects the records that were written two or more cluster epochs ago.
    Closed,
    /// The epoch before the current one.
    Previous,
    /// Selects the records that were written in the current cluster epoch. Their digests change while clients write.
    Open,
    /// Selects the records of all epochs, for partition moves. Going epoch by epoch could miss a record that is
    /// rewritten during the move.
    Any,
}

impl Age {
    /// The three groups of records that anti-entropy compares separately, oldest first. Records are grouped by the
    /// cluster epoch (configuration version) in which they were written.
    pub const ALL: [Self; 3] = [Self::Closed, Self::Previous, Self::Open];

    /// Classifies `epoch` as the current epoch, the previous one, or an older one. Returns `None` for a future epoch.
    #[must_use]
    pub fn of(epoch: Epoch, current: Epoch) -> Option<Self> {
        match current.0.checked_sub(epoch.0)? {
            0 => Some(Self::Open),
            1 => Some(Self::Previous),
            _ => Some(Self::Closed),
        }
    }

    /// Whether this group of cluster epochs includes `epoch`, given that the current epoch is `current`.
    #[must_use]
    pub fn spans(self, epoch: Epoch, current: Epoch) -> bool {
        self == Self::Any || Self::of(epoch, current) == Some(self)
    }
}

/// The records that two owners compare: one partition, filtered by replication factor and epoch.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Range {
    pub partition: PartitionId,
    /// Only keyspaces with at least this replication factor are compared. The others are not stored on both owners.
    pub copies_min: u8,
    /// The cluster epoch in which the comparison runs. `age` is relative to it.
    pub epoch: Epoch,
    pub age: Age,
    /// The epoch up to which the partition's tombstones are purged. Both owners must agree on it, or anti-entropy would
    /// bring purged tombstones back.
    pub purged: Epoch,
    /// If tombstone GC requested this comparison, the epoch up to which it wants to purge the partition's tombstones.
    /// Otherwise zero.
    pub closed: Epoch,
}

/// A change to the digest of one bucket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Delta {
    pub partition: PartitionId,
    pub keyspace: KeyspaceId,
    /// The bucket's index, below [`BUCKETS`].
    pub bucket: u16,
    pub epoch: Epoch,
    /// The amount to add to the bucket's digest, modulo 2^128.
    pub digest: u128,
}

/// A node's digests, shared by the writer thread and anti-entropy.
///
/// Only the writer thread changes them. It calls [`Self::stage`] before each engine commit, and [`Self::finish`]
/// afterwards.
pub trait Digests: Send + Sync {
    /// The replication factor of a keyspace: the highest in any active ring. Returns `None` for an unknown keyspace.
    fn copies(&self, keyspace: KeyspaceId) -> Option<u8>;

    /// Returns the store changes that persist the digest changes `deltas`. The caller must commit the store changes in
    /// the same batch as the records. The digests in memory don't change yet.
    fn stage(&self, deltas: Vec<Delta>) -> Batch;

    /// Ends the update of the anti-entropy digests that `stage` began. Applies the changes in memory if the storage
    /// engine committed the batch, and discards them otherwise.
    fn finish(&self, committed: bool);

    /// Returns each bucket's digest of the records that `range` selects.
    ///
    /// Returns `None` if this node has records newer than `range.epoch`. Only the latest two epochs have separate
    /// digests, so the requested ones may already be merged.
    fn bucket_digests(&self, range: Range) -> Option<BucketDigests>;

    /// Returns each bucket's digest of the records of one keyspace, over all epochs.
    fn keyspace_digests(&self, partition: PartitionId, keyspace: KeyspaceId) -> BucketDigests;

    /// Returns the changes that correct a bucket's digests. The argument `records` holds the correct digest for each
    /// keyspace and epoch, recomputed from the stored records.
    fn corrections(
        &self,
        partition: PartitionId,
        bucket: u16,
        records: &BTreeMap<(KeyspaceId, Epoch), u128>,
    ) -> Vec<Delta>;

    /// The sum of a bucket's digests over all keyspaces and epochs. `None` while a commit changes the bucket.
    fn bucket_sum(&self, place: Place) -> Option<u128>;

    /// The memory that the digests take.
    fn bytes(&self) -> u64;

    /// The distinct (partition, replication factor) pairs for which this node stores records.
    fn held(&self) -> Vec<(PartitionId, u8)>;

    /// The first bucket from `bucket` on in which the keyspace has records.
    fn first_filled(&self, partition: PartitionId, keyspace: KeyspaceId, bucket: u16) -> Option<u16>;

    /// Returns the first partition that still has digests of a dropped keyspace. Ids from `next` on are not assigned
    /// yet, so they don't count as dropped.
    fn dropped(&self, next: KeyspaceId) -> Option<PartitionId>;

    /// Returns those of `buckets` whose digests differ from `records`, the digests recomputed from the stored records.
    fn differing(&self, partition: PartitionId, buckets: Buckets, records: &Contributions) -> Vec<u16>;
}

/// Gives access to a [`DigestTable`], usually behind a lock. A blanket implementation provides the trait [`Digests`]
/// for every type that implements this trait.
pub trait HoldsDigests: Send + Sync {
    /// Calls `work` with exclusive access to the digest table. `work` may run under a lock, so it must not access the
    /// disk.
    fn with_digests<T>(&self, work: impl FnOnce(&mut DigestTable) -> T) -> T;
}

impl<H: HoldsDigests> Digests for H {
    fn copies(&self, keyspace: KeyspaceId) -> Option<u8> {
        self.with_digests(|table| table.copies(keyspace))
    }

    fn stage(&self, deltas: Vec<Delta>) -> Batch {
        self.with_digests(|table| table.stage(deltas))
    }

    fn finish(&self, committed: bool) {
        self.with_digests(|table| table.finish(committed));
    }

    fn bucket_digests(&self, range: Range) -> Option<BucketDigests> {
        self.with_digests(|table| table.bucket_digests(range))
    }

    fn keyspace_digests(&self, partition: PartitionId, keyspace: KeyspaceId) -> BucketDigests {
        self.with_digests(|table| table.keyspace_digests(partition, keyspace))
    }

    fn corrections(
        &self,
        partition: PartitionId,
        bucket: u16,
        records: &BTreeMap<(KeyspaceId, Epoch), u128>,
    ) -> Vec<Delta> {
        self.with_digests(|table| table.corrections(partition, bucket, records))
    }

    fn bucket_sum(&self, place: Place) -> Option<u128> {
        self.with_digests(|table| table.bucket_sum(place))
    }

    fn bytes(&self) -> u64 {
        self.with_digests(|table| table.bytes())
    }

    fn held(&self) -> Vec<(PartitionId, u8)> {
        self.with_digests(|table| table.held())
    }

    fn first_filled(&self, partition: PartitionId, keyspace: KeyspaceId, bucket: u16) -> Option<u16> {
        self.with_digests(|table| table.first_filled(partition, keyspace, bucket))
    }

    fn dropped(&self, next: KeyspaceId) -> Option<PartitionId> {
        self.with_digests(|table| table.dropped(next))
    }

    fn differing(&self, partition: PartitionId, buckets: Buckets, records: &Contributions) -> Vec<u16> {
        self.with_digests(|table| table.differing(partition, buckets, records))
    }
}

/// A range of bucket indexes.
pub type Buckets = core::ops::RangeInclusive<u16>;

/// Anti-entropy digests that were recomputed by reading the records, rather than maintained with each write. The map
/// has one digest per keyspace, bucket and epoch.
pub type Contributions = BTreeMap<(KeyspaceId, u16, Epoch), u128>;

/// The hash that one version adds to its bucket's digest. It is part of the stored format, and must be equal on every
/// owner.
///
/// It depends only on the version's metadata, so no value is read. `key` is the record's [`key_hash`].
#[must_use]
pub fn contribution(key: u64, row: &Row) -> u128 {
    let mut bytes = [0; 57];
    let parts = [row.dot.node.0, row.dot.incarnation.0, row.dot.counter, row.written.0, row.epoch.0, row.digest];
    for (at, part) in bytes.as_chunks_mut().0.iter_mut().zip(parts.into_iter().chain([u64::from(row.size)])) {
        *at = part.to_le_bytes();
    }
    bytes[56] = u8::from(row.tombstone);
    let key = if row.superseded == 0 { key } else { xxh3_64_with_seed(&row.superseded.to_le_bytes(), key) };
    xxh3_128_with_seed(&bytes, key)
}

/// The sum that all versions of a record add to its bucket's digest.
#[must_use]
pub fn record_digest(engine_key: &[u8], record: &Record) -> u128 {
    let key = key_hash(engine_key);
    RecordMeta::of(record).rows.iter().fold(0, |sum, row| sum.wrapping_add(contribution(key, row)))
}

/// Hashes a record's storage key. The hash is an input to the anti-entropy digests: see [`contribution`].
#[must_use]
pub fn key_hash(engine_key: &[u8]) -> u64 {
    xxh3_64(engine_key)
}

/// Appends to `deltas` the digest changes for a record whose versions change from `before` to `after`. Both are ordered
/// by dot.
pub fn difference(engine_key: &[u8], keyspace: KeyspaceId, before: &[Row], after: &[Row], deltas: &mut Vec<Delta>) {
    let Some(place) = Place::of_engine_key(engine_key) else { return };
    let key = key_hash(engine_key);
    let first = deltas.len();
    let mut add = |epoch: Epoch, digest: u128| match deltas[first..].iter_mut().find(|delta| delta.epoch == epoch) {
        Some(delta) => delta.digest = delta.digest.wrapping_add(digest),
        None => deltas.push(Delta { partition: place.partition, keyspace, bucket: place.bucket, epoch, digest }),
    };
    for row in before.iter().filter(|row| !after.contains(row)) {
        add(row.epoch, contribution(key, row).wrapping_neg());
    }
    for row in after.iter().filter(|row| !before.contains(row)) {
        add(row.epoch, contribution(key, row));
    }
}

/// The root digest: the sum of the digests of all buckets.
#[must_use]
pub fn root(digests: &[u128]) -> u128 {
    // A plain sum would miss a record in the wrong bucket. That can't happen, because the key determines the bucket.
    digests.iter().fold(0, |root, digest| root.wrapping_add(*digest))
}

/// Returns the bucket digests of an empty partition, which are all zero.
#[must_use]
pub fn zeroed() -> BucketDigests {
    alloc::vec![0; BUCKETS as usize]
}
