//! Jobs of tombstone GC.

use super::JobId;
use crate::cluster::{Horizon, PurgeRule, Watermark};
use crate::model::holds::OpenSnapshots;
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use crate::model::time::Hlc;
use alloc::collections::BTreeMap;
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
    /// Load the epoch up to which each partition's tombstones were purged. The node requests this once, before other GC
    /// work.
    Watermarks,
    /// Check for stored hints of `epoch` or earlier. If there are none, fsync, so that a power cut can't bring back a
    /// removed hint.
    Drain { epoch: Epoch },
    /// Make all earlier writes durable (fsync).
    Flush,
    /// Remove tombstones and expired values.
    Purge(Purge),
    /// Remove the stored ids that deduplicate retried causal writes, if the ids have expired at `now_ms`. The scan
    /// resumes after the key `after`. An empty key starts a new scan.
    Receipts { now_ms: u64, after: Bytes },
}

/// The arguments of a disk job that purges one batch of a partition's tombstones and expired values.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Purge {
    pub partition: PartitionId,
    /// The GC watermark: tombstones up to this epoch and timestamp are purged. All owners of the partition have the
    /// same writes up to the watermark.
    pub watermark: Watermark,
    /// The limits up to which expired values and tombstones of causal keyspaces are purged. `None`: purge only
    /// last-write-wins tombstones, as older releases do.
    pub horizon: Option<Horizon>,
    pub rules: BTreeMap<KeyspaceId, PurgeRule>,
    /// The purge drops the saved values that none of these needs.
    pub snapshots: OpenSnapshots,
    /// Whether the purge must scan all records of the partition. Set if the indexes of tombstones and of expiring
    /// values may be incomplete.
    pub scans_all: bool,
    /// The purge of tombstones resumes after this key. If the key is empty, the purge starts at the beginning.
    pub after: Bytes,
}

/// The result of a disk job of tombstone GC.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GcOutcome {
    /// The progress of tombstone GC in each partition. A tombstone was purged only if both its epoch and its timestamp
    /// are within the partition's watermark. An unlisted partition was never purged.
    Watermarks(Vec<(PartitionId, Watermark)>),
    /// No hint of the requested epoch or earlier is stored.
    Drained {
        /// The earliest timestamp among the hints that are still stored.
        least: Option<Hlc>,
    },
    /// This node has not yet delivered an old hint to the given owner, so tombstone GC must wait.
    HintPending(NodeId),
    Flushed,
    Purged {
        /// The number of tombstone records that this disk job removed.
        removed: u64,
        /// The key after which the purge of tombstones and expired values resumes. `None`: the partition's purge is
        /// complete, and its completion is recorded on disk.
        next: Option<Bytes>,
    },
    /// The store returned an error. Nothing was changed.
    Failed,
}
