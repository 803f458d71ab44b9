//! Jobs on the hints that this node stores for other owners.

use super::JobId;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Key, NodeId, PartitionId};
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::Durability;
use crate::protocol::message::Refused;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The name of a hint. Hints of one owner, and of one place there, are one range of names, in the order of the writes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HintId {
    /// Who shall have it.
    pub owner: NodeId,
    /// Where its key falls.
    pub partition: PartitionId,
    /// The version's own epoch.
    pub epoch: Epoch,
    /// The version's clock.
    pub written: Hlc,
    /// The version's dot: tells equal clocks apart.
    pub dot: Dot,
}

/// A write kept for an owner that did not take it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hint {
    /// Its name.
    pub id: HintId,
    /// Which record.
    pub key: Key,
    /// What to merge.
    pub version: Version,
    /// Dots that the version supersedes.
    pub past: Context,
    /// It counts towards the quorum of a write: it is there until the owner holds the version.
    pub counted: bool,
}

/// See [`super::Job::Hint`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HintJob {
    pub job: JobId,
    /// What to do.
    pub work: HintWork,
}

/// What is done with hints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HintWork {
    /// Say how many there are: asked once, before anything else.
    Count,
    /// Keep one, as durable as that.
    Keep(Hint, Durability),
    /// Read the next ones of an owner.
    Load {
        /// Whose.
        owner: NodeId,
        /// The last one that was read; `None`: from the start.
        after: Option<HintId>,
        /// Most hints.
        count_max: usize,
        /// Most bytes, but one hint at least.
        bytes_max: usize,
    },
    /// Remove these.
    Drop(Vec<HintId>),
    /// Remove some of an owner.
    Forget {
        /// Whose.
        owner: NodeId,
    },
}

/// What came of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum HintOutcome {
    /// What is there per owner.
    Counted(BTreeMap<NodeId, HintCount>),
    /// Kept, or removed.
    Done,
    /// The next ones; none of either: there are no more.
    Loaded {
        /// In order.
        hints: Vec<Hint>,
        /// Those between them that can't be read.
        damaged: Vec<HintId>,
    },
    /// Some were removed.
    Forgotten {
        /// True when there may be more.
        more: bool,
    },
    /// The store could not: nothing was done.
    Refused(Refused),
}

/// What is owed to one owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HintCount {
    /// Hints.
    pub count: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
    /// No hint is older than this clock. It moves on when all that was owed is paid.
    pub oldest: Hlc,
    /// Hints among them that counted towards the quorum of a write.
    pub counted: u64,
}

impl HintCount {
    /// How old the oldest is at most, by the clock of this node, milliseconds.
    #[must_use]
    pub fn age_ms(&self, wall_ms: u64) -> u64 {
        if self.oldest == Hlc::ZERO { 0 } else { wall_ms.saturating_sub(self.oldest.ms()) }
    }
}
