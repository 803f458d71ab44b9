//! Jobs of tombstone GC.

use super::JobId;
use crate::cluster::Watermark;
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use crate::model::time::Hlc;
use alloc::vec::Vec;
use bytes::Bytes;

/// A disk job of tombstone GC.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GcJob {
    pub job: JobId,
    pub work: GcWork,
}

/// The kinds of disk work in tombstone GC.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GcWork {
    /// Load the watermark up to which each partition has been purged. The node requests this once, before other GC
    /// work.
    Watermarks,
    /// Check for stored hints of `epoch` or earlier. If there are none, fsync, so that a power cut can't bring any
    /// back.
    Drain { epoch: Epoch },
    /// Make all earlier writes durable (fsync).
    Flush,
    /// Remove tombstones.
    Purge(Purge),
}

/// One bounded step of purging the tombstones of a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Purge {
    pub partition: PartitionId,
    /// The partition's GC watermark. Only tombstones that it covers are removed.
    pub watermark: Watermark,
    /// The last-write-wins keyspaces. Tombstones of other keyspaces are never removed.
    pub keyspaces: Vec<KeyspaceId>,
    /// Scan all records instead of the tombstone index, because the partition has no stored watermark.
    pub whole: bool,
    /// Resume after this key. Empty: from the start.
    pub after: Bytes,
}

/// The result of a [`GcJob`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GcOutcome {
    /// The watermark up to which each partition has been purged. A partition that is not listed was never purged.
    Watermarks(Vec<(PartitionId, Watermark)>),
    /// No hint of the requested epoch or earlier is stored.
    Drained {
        /// The earliest timestamp of the remaining hints.
        least: Option<Hlc>,
    },
    /// A hint of the requested epoch or earlier is still stored for this owner.
    HintPending(NodeId),
    Flushed,
    Purged {
        /// The number of records removed.
        removed: u64,
        /// The key after which the next step resumes. `None`: the purge is complete, and its watermark is stored.
        next: Option<Bytes>,
    },
    /// The store returned an error. Nothing was changed.
    Failed,
}
