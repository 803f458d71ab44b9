//! Jobs for partitions that move to or from this node, and for dropped keyspaces.

use super::JobId;
use crate::model::id::{KeyspaceId, PartitionId};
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
    /// Make all earlier writes durable (fsync).
    Flush,
    /// List the partitions of which this node stores records.
    Survey,
    /// Report how much free space the disk has.
    CheckSpace,
    /// Remove this node's records of a partition, in bounded steps.
    Drop {
        partition: PartitionId,
        /// Restricts the removal to some keyspaces. `None`: all keyspaces.
        only: Option<KeyspaceFilter>,
        /// Resume after this engine key. Empty: from the start.
        after: Bytes,
    },
    /// Remove this node's records of dropped keyspaces, in bounded steps.
    Sweep {
        /// The next keyspace id to be assigned. Every lower id that this node does not know belongs to a dropped
        /// keyspace.
        next: KeyspaceId,
        /// The position at which the previous step ended. Empty for the first step.
        from: Bytes,
    },
}

/// Selects the keyspaces to remove from a partition. A node can lose a partition for keyspaces with a small N, and
/// still own it for keyspaces with a larger N.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyspaceFilter {
    /// Remove only keyspaces whose N is less than this. A keyspace whose N has grown in the meantime stays.
    pub below: u8,
    /// Remove only these keyspaces, whose owners are known to have the records. If another keyspace's N has shrunk in
    /// the meantime, this node may have its only copy.
    pub keyspaces: Vec<KeyspaceId>,
}

/// The result of a [`MoveJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveOutcome {
    Flushed,
    /// One `(partition, N)` pair for each replication factor N of which this node stores records in that partition.
    Surveyed(Vec<(PartitionId, u8)>),
    Space(FreeSpace),
    /// One step of [`MoveWork::Drop`] has ended.
    Dropped {
        /// The number of records removed.
        records: u64,
        /// The key at which the next step resumes. `None`: nothing is left.
        next: Option<Bytes>,
    },
    /// One step of [`MoveWork::Sweep`] has ended.
    Swept {
        /// The number of records removed.
        records: u64,
        /// The key at which the next step resumes. `None`: nothing is left.
        next: Option<Bytes>,
    },
    /// The store returned an error. Nothing was changed.
    Failed,
}
