//! Jobs for partitions that move to or from this node, and for dropped keyspaces.

use super::JobId;
use crate::model::id::{KeyspaceId, PartitionId};
use crate::port::FreeSpace;
use alloc::vec::Vec;
use bytes::Bytes;

/// See [`super::Job::Move`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MoveJob {
    pub job: JobId,
    /// What to do.
    pub work: MoveWork,
}

/// What is done for partitions that move.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveWork {
    /// Make everything that was written so far survive a power cut.
    Flush,
    /// Say of which partitions there are records here.
    Survey,
    /// Say how much room the disk has.
    Room,
    /// Remove what is here of a partition, a part at a time.
    Drop {
        /// Which partition.
        partition: PartitionId,
        /// Only some keyspaces; `None`: all of it.
        only: Option<Narrow>,
        /// Only engine keys after this one; empty: from the start.
        after: Bytes,
    },
    /// Remove what is here of dropped keyspaces, a part at a time.
    Sweep {
        /// The next id that a keyspace gets: all below it that this node does not know were dropped.
        next: KeyspaceId,
        /// Where the part before ended; empty: there was none.
        from: Bytes,
    },
}

/// Keyspaces with fewer copies than others: a node may own what is here of those, and not of these.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Narrow {
    /// They have fewer than so many. One that gets more meanwhile stays.
    pub below: u8,
    /// Those whose owners hold what is here. Another one that gets fewer copies meanwhile may be here alone.
    pub keyspaces: Vec<KeyspaceId>,
}

/// What came of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveOutcome {
    /// See [`MoveWork::Flush`].
    Flushed,
    /// Each partition with the copies of a keyspace that it has records of.
    Surveyed(Vec<(PartitionId, u8)>),
    /// See [`MoveWork::Room`].
    Room(FreeSpace),
    /// See [`MoveWork::Drop`].
    Dropped {
        /// Records that were removed.
        records: u64,
        /// Where to go on; `None`: nothing is left.
        next: Option<Bytes>,
    },
    /// See [`MoveWork::Sweep`].
    Swept {
        /// Records that were removed.
        records: u64,
        /// Where to go on; `None`: nothing is left.
        next: Option<Bytes>,
    },
    /// The store could not; nothing was done.
    Failed,
}
