//! Jobs that verify the records on this node's disk, and restore damaged ones.

use super::JobId;
use crate::model::id::{Key, KeyspaceId, PartitionId, Place};
use crate::model::record::Record;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;

/// A disk job of scrub, the background check for corrupt records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScrubJob {
    pub job: JobId,
    pub work: ScrubWork,
}

/// The kinds of disk work in a scrub.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScrubWork {
    /// Compare a bounded number of a partition's records with the stored digests. A concurrent write can cause a false
    /// mismatch, so a `Check` must confirm each mismatch.
    Scan {
        partition: PartitionId,
        /// The first hash bucket to scan within the partition.
        bucket: u16,
    },
    /// A request to verify the records of one hash bucket, and to correct the bucket's stored digests. The node's
    /// writes wait until the check ends.
    Check { partition: PartitionId, bucket: u16 },
    /// Replace a damaged record with the other owners' copy.
    Restore {
        key: Key,
        /// The merge of the other owners' records of the key. Empty if no other owner has the key.
        record: Record,
    },
    /// A request to note on disk that anti-entropy has checked these repaired records, so that a restart does not
    /// repeat the check.
    Trust { keys: Vec<Key> },
    /// Store the progress, so that a restart continues there.
    Save(ScrubProgress),
}

/// The position of a full scrub, which scans all of this node's records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pass {
    pub next: Place,
    /// Partitions that are not completely scanned yet.
    pub partitions_left: usize,
}

/// How far the periodic scrub has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ScrubProgress {
    /// `None` between two passes.
    pub pass: Option<Pass>,
    /// When the last full pass ended, in Unix milliseconds. Zero: none has.
    pub ended_ms: u64,
}

/// The stored size of all records of one partition key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WideKey {
    /// Its sort key is empty.
    pub key: Key,
    pub bytes: u64,
}

/// The result of a disk job of scrub.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScrubOutcome {
    Scanned(Scanned),
    Checked(Checked),
    /// The corrupt record was replaced with the other owners' copy. The node serves the key again once anti-entropy has
    /// compared the new record with those owners.
    Restored,
    Trusted,
    Saved,
    /// The engine can't read a hash bucket of the partition, because one of the engine's files is corrupt.
    Unreadable {
        bucket: u16,
    },
    /// The store returned an error. Nothing was changed.
    Failed,
}

/// The result of scanning a part of a partition for corruption, while writes continue.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Scanned {
    /// The number of records scanned.
    pub records: u64,
    /// The total size of the scanned records.
    pub bytes: u64,
    /// The size of the records that were read again, because a write had met the scan.
    pub bytes_again: u64,
    /// The largest of the scanned partition keys.
    pub widest: Option<WideKey>,
    /// The hash bucket at which the next scan starts. `None`: the scan reached the end of the partition.
    pub next: Option<u16>,
    /// The hash buckets whose records did not match their stored digests. A concurrent write can also cause a mismatch.
    pub suspects: Vec<u16>,
}

/// The result of checking one hash bucket's records against their checksums and digests. The node's writes wait during
/// this check.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Checked {
    /// The number of records checked.
    pub records: u64,
    /// The total size of the records that scrub checked, in bytes.
    pub bytes: u64,
    /// The storage keys of the damaged records. These records stay on disk, but are not served.
    pub damaged: Vec<Bytes>,
    /// The keyspaces whose digests disagreed with their records. A mismatch means that the disk has lost or changed
    /// data, even if `damaged` is empty.
    pub differing: BTreeSet<KeyspaceId>,
}
