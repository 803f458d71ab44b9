//! Jobs of tombstone GC.

use super::JobId;
use crate::cluster::Mark;
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use crate::model::time::Hlc;
use alloc::vec::Vec;
use bytes::Bytes;

/// See [`super::Job::Seal`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SealJob {
    pub job: JobId,
    /// What to do.
    pub work: SealWork,
}

/// What is done for seals.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SealWork {
    /// Say up to where each partition was purged: asked once, before anything else.
    Marks,
    /// Say whether any hint of this epoch is kept, or of one before. If not, make that survive a power cut.
    Drain {
        /// The epoch.
        epoch: Epoch,
    },
    /// Make everything that was written so far survive a power cut.
    Flush,
    /// Remove tombstones.
    Purge(Purge),
}

/// A part of a purge.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Purge {
    /// Of which partition.
    pub partition: PartitionId,
    /// What its seal covers.
    pub seal: Mark,
    /// Keyspaces in which the last write wins: of others nothing is removed.
    pub keyspaces: Vec<KeyspaceId>,
    /// All records are looked at, for want of a mark.
    pub whole: bool,
    /// Only keys after this one; empty: from the start.
    pub after: Bytes,
}

/// What came of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SealOutcome {
    /// See [`SealWork::Marks`]: where there is none, the partition was never purged.
    Marks(Vec<(PartitionId, Mark)>),
    /// No such hint is kept.
    Drained {
        /// The least stamp of all that are.
        least: Option<Hlc>,
    },
    /// One is, for this owner.
    Keeps(NodeId),
    /// See [`SealWork::Flush`].
    Flushed,
    /// See [`SealWork::Purge`].
    Purged {
        /// Records that were removed.
        removed: u64,
        /// Where to go on; `None`: nothing is left, and the mark says so.
        next: Option<Bytes>,
    },
    /// The store could not; nothing was done.
    Failed,
}
