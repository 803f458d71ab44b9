//! Jobs on the hints that this node stores for other owners.

use super::JobId;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Key, NodeId, PartitionId};
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::Durability;
use crate::protocol::message::Refused;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The key of a stored hint. Hints sort by owner, then by partition, and then in the order of their writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HintId {
    /// The owner to which the hint must be delivered.
    pub owner: NodeId,
    /// The partition of the hint's key.
    pub partition: PartitionId,
    /// The epoch of the write that the hint holds.
    pub epoch: Epoch,
    /// The timestamp of the write that the hint holds.
    pub written: Hlc,
    /// The dot of the hinted write, which distinguishes writes with equal timestamps.
    pub dot: Dot,
}

/// A write that this node stores for an owner that did not acknowledge it (hinted handoff).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hint {
    pub id: HintId,
    pub key: Key,
    pub version: Version,
    /// The dots that the version supersedes.
    pub superseded: Context,
    /// Whether the hint counted towards a sloppy quorum. Such a hint must be kept until the owner has stored the
    /// version.
    pub counted: bool,
}

/// A disk job on the stored hints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HintJob {
    pub job: JobId,
    pub work: HintWork,
}

/// The kinds of disk work on hints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HintWork {
    /// Count a part of the stored hints, from the one after `after` on. The node counts them all once, at its start.
    Count { after: Option<HintId> },
    /// Store a hint with this durability.
    Keep(Box<Hint>, Durability),
    /// Read the next hints for an owner.
    Load {
        owner: NodeId,
        /// Reading resumes after this hint. `None`: from the owner's first hint.
        after: Option<HintId>,
        count_max: usize,
        /// The size limit of the returned hints. The first hint is returned even if it exceeds the limit.
        bytes_max: usize,
    },
    /// Remove these hints.
    Drop(Vec<HintId>),
    /// Remove a bounded number of the hints for an owner.
    Forget { owner: NodeId },
}

/// The result of a disk job on the stored hints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HintOutcome {
    /// The totals of the stored hints for each owner. The count goes on after the hint `next`.
    Counted { counts: BTreeMap<NodeId, HintCount>, next: Option<HintId> },
    /// The hint was stored, or the hints were removed.
    Done,
    /// The next batch of stored hints for an owner. An empty batch means that no hints are left.
    Loaded {
        /// The hints that were read, sorted by id.
        hints: Vec<Hint>,
        /// The hints in the scanned range that can't be decoded.
        damaged: Vec<HintId>,
    },
    /// The result of a request to delete all hints for one owner: the store has deleted one batch of them.
    Forgotten {
        /// Whether the store may still hold more hints for the owner.
        more: bool,
    },
    /// The store returned an error. Nothing was changed.
    Refused(Refused),
}

/// The totals of the pending hints for one owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HintCount {
    pub count: u64,
    /// The total size of the hints' keys and values.
    pub bytes: u64,
    /// A lower bound on the timestamps of the pending hints. The bound is not raised when only some of the hints are
    /// delivered.
    pub oldest: Hlc,
    /// The number of hints that counted towards a sloppy quorum.
    pub counted: u64,
}

impl HintCount {
    /// An upper bound of the age of the oldest hint at `wall_ms`, in milliseconds.
    #[must_use]
    pub fn age_ms(&self, wall_ms: u64) -> u64 {
        if self.oldest == Hlc::ZERO { 0 } else { wall_ms.saturating_sub(self.oldest.ms()) }
    }
}
