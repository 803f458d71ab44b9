//! Defines the store operations, such as fsyncs and deletions, for moving partitions and dropped keyspaces.

use super::JobId;
use crate::model::id::{Key, KeyspaceId, PartitionId};
use crate::model::record::Record;
use crate::port::FreeSpace;
use alloc::vec::Vec;
use bytes::Bytes;

/// A disk job for a moving partition or a dropped keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MoveJob {
    pub job: JobId,
    pub work: MoveWork,
}

/// The kinds of disk work for moving partitions and dropped keyspaces.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveWork {
    /// Make all writes that have ended durable (fsync).
    Flush,
    /// List the partitions of which this node stores records.
    Survey,
    /// Report how much free space the disk has.
    CheckSpace,
    /// Remove this node's records of a partition, in bounded steps.
    Drop {
        partition: PartitionId,
        /// Restricts the removal of a partition's records to some keyspaces. `None`: all keyspaces.
        only: Option<KeyspaceFilter>,
        /// The deletion of the partition's records resumes after this storage key. Empty: start at the first record.
        after: Bytes,
    },
    /// Remove this node's records of dropped keyspaces, in bounded steps.
    Sweep {
        /// The id that the next new keyspace will get. If a keyspace has a lower id and this node does not know it, it
        /// was dropped.
        next: KeyspaceId,
        /// The storage key at which to resume deleting the records of dropped keyspaces. Empty: start at the beginning.
        from: Bytes,
    },
    /// Read the next records of the partition that a rebuild has withheld, after the key `after`.
    ReadWithheld { partition: PartitionId, after: Bytes },
    /// Delete the next of them.
    DiscardWithheld { partition: PartitionId, after: Bytes },
}

/// Selects the keyspaces to delete when this node gives up a partition. The node may still own the partition for
/// keyspaces with a higher replication factor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyspaceFilter {
    /// Only keyspaces with a replication factor below this are deleted. This protects a keyspace whose factor was
    /// raised after the deletion was planned.
    pub below: u8,
    /// The keyspaces that are safe to delete, because the current owners are known to have copies. For any other
    /// keyspace, this node may hold the only copy.
    pub keyspaces: Vec<KeyspaceId>,
}

/// The result of a store operation, such as an fsync or a deletion, for a moving partition or a dropped keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveOutcome {
    Flushed,
    /// The partitions for which this node stores records, as pairs of a partition and a replication factor. A partition
    /// appears several times if it holds records of keyspaces with different replication factors.
    Surveyed(Vec<(PartitionId, u8)>),
    Space(FreeSpace),
    /// One step of removing a partition's records has ended.
    Dropped {
        /// The number of the partition's records that this disk job removed.
        records: u64,
        /// The key at which the next disk job resumes deleting the partition's records. `None`: no records are left.
        next: Option<Bytes>,
    },
    /// One step of removing the records of dropped keyspaces has ended.
    Swept {
        /// The number of records of dropped keyspaces that this disk job removed.
        records: u64,
        /// The key at which the next disk job resumes deleting dropped keyspaces. `None`: no records are left.
        next: Option<Bytes>,
    },
    /// The withheld records that were read, and the last key that was read or deleted. `None`: there were no more.
    Withheld {
        records: Vec<(Key, Record)>,
        last: Option<Bytes>,
    },
    /// The store returned an error. Nothing was changed.
    Failed,
}
