//! What a node tells of its work in numbers.

use crate::cluster::gossip::Dropped;

/// Figures since the start, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Figures {
    /// Writes sent again above a later stamp.
    pub restamps: u64,
    /// Requests handed to an owner.
    pub forwards: u64,
    /// Whole records asked for because digests differed, or because an owner did not give its own.
    pub records_fetched: u64,
    /// Reads whose answers were late, so that everybody was asked.
    pub hedges: u64,
    /// Records that owners lacked and were sent, by [`Cause`]: of a read, one for each owner.
    pub repairs: [u64; Cause::ALL.len()],
    /// The same, but left as they are, because as many repairs as are allowed were under way.
    pub repairs_dropped: u64,
    /// Hints kept for owners that did not take a write.
    pub hints_kept: u64,
    /// Those of them that counted towards the quorum of a write.
    pub hints_counted: u64,
    /// Nodes that were asked to stand in for an owner.
    pub stand_ins: u64,
    /// Hints that their owner holds now.
    pub hints_replayed: u64,
    /// Hints that nobody will get, by [`HintDropped`] reason.
    pub hints_dropped: [u64; HintDropped::ALL.len()],
    /// Messages that made no sense here: unknown nodes, keys out of bounds.
    pub nonsense: u64,
    /// Questions of peers that were refused because their tables differ from ours in the same epoch.
    pub forks: u64,
    /// Gossip datagrams that were dropped although their seal was right, by [`Dropped`] reason.
    pub gossip_dropped: [u64; Dropped::ALL.len()],
}

/// The work in progress on a node, from [`Node::load`](super::Node::load). All counts are zero on an idle node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// Operations that it coordinates and that somebody waits for.
    pub operations: usize,
    /// Operations that stay for the answers of late owners.
    pub lingering: usize,
    /// Bytes of keys and values that these hold.
    pub operations_bytes: usize,
    /// Deadlines that are set.
    pub deadlines: usize,
    /// Jobs that its disk has not answered, but for comparisons and scrubbing, which go on for ever.
    pub jobs: usize,
    /// Messages from an epoch that it has not reached.
    pub early: usize,
    /// Writes that wait for an epoch that other owners have reached.
    pub awaiting_epoch: usize,
    /// Reads that may still ask everybody, and sloppy writes that may still take owners for absent.
    pub hedges: usize,
    /// Repairs without an answer.
    pub repairs: usize,
    /// Work on the hints that the store has not answered.
    pub hint_jobs: usize,
}

/// Why a hint was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HintDropped {
    /// As many bytes as are allowed are kept already.
    NoRoom,
    /// This node's store refused it, or the write was for this node's own disk, which refused it.
    Store,
    /// The bytes in the store are damaged.
    Damaged,
    /// The owner refused it for a reason that does not pass.
    Refused,
    /// The owner left the cluster.
    Removed,
}

impl HintDropped {
    /// All reasons, in the order of the figures.
    pub const ALL: [Self; 5] = [Self::NoRoom, Self::Store, Self::Damaged, Self::Refused, Self::Removed];

    /// For people and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoRoom => "no_room",
            Self::Store => "store",
            Self::Damaged => "damaged",
            Self::Refused => "refused",
            Self::Removed => "removed",
        }
    }
}

/// Why an owner was given something that it lacked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// A read found that a peer held other versions.
    Stale,
    /// A read found that a peer held nothing of the key.
    Absent,
    /// A read found that this node's own disk was behind.
    OwnDisk,
    /// It was away when this node coordinated the write, or stood in for it.
    Hint,
    /// A comparison of this node's own found a difference, on either side.
    Sync,
}

impl Cause {
    /// All causes, in the order of the figures.
    pub const ALL: [Self; 5] = [Self::Stale, Self::Absent, Self::OwnDisk, Self::Hint, Self::Sync];

    /// For people and metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stale => "stale",
            Self::Absent => "absent",
            Self::OwnDisk => "own_disk",
            Self::Hint => "hint",
            Self::Sync => "sync",
        }
    }
}
