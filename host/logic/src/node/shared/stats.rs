//! The counters and gauges that a node reports for metrics.

use crate::cluster::gossip::Dropped;

/// Counters since the process started, for metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stats {
    /// Writes that were sent again with a later timestamp.
    pub retimestamps: u64,
    /// Requests that admission has refused, because the node was overloaded.
    pub shed: u64,
    /// Requests forwarded to an owner.
    pub forwards: u64,
    /// The number of full records that reads had to fetch. A read fetches a record if the owners' digests differ, or if
    /// an owner returned no record.
    pub records_fetched: u64,
    /// Slow reads that were hedged by asking all owners.
    pub hedges: u64,
    /// The number of records sent to owners that lacked them, with one counter for each [`Cause`]. A read repair of
    /// several owners counts once for each owner.
    pub repairs: [u64; Cause::ALL.len()],
    /// Read repairs that were skipped: too many were in flight, or the owner was unreachable or busy.
    pub repairs_dropped: u64,
    /// Hints stored for owners that missed a write.
    pub hints_kept: u64,
    /// Number of requests that this node sent to fallback nodes, asking them to store a hint.
    pub hints_counted: u64,
    /// Requests to a fallback node to store a hint for an owner.
    pub fallbacks: u64,
    /// Hints that were delivered and acknowledged.
    pub hints_replayed: u64,
    /// Hints that were dropped without delivery, by [`HintDropped`] reason.
    pub hints_dropped: [u64; HintDropped::ALL.len()],
    /// Invalid messages, such as those from unknown nodes or with oversized keys.
    pub invalid_messages: u64,
    /// Requests that were refused because the peer has a different ring in the same epoch.
    pub forks: u64,
    /// Gossip datagrams that had a valid MAC but were dropped, by [`Dropped`] reason.
    pub gossip_dropped: [u64; Dropped::ALL.len()],
    pub paxos: PaxosStats,
    pub transactions: TransactionStats,
}

/// Counters of what transactions have cost each other and other requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TransactionStats {
    /// Attempts of this node's transactions that others have aborted, and that it has begun again.
    pub conflicts: u64,
    /// Requests and steps that had to wait on this node, because a transaction held their key.
    pub waits: u64,
    /// Attempts that this node has begun to abort or to finish in place of their coordinator.
    pub settlements: u64,
}

/// Counters of the requests that this node has coordinated in linearizable keyspaces.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PaxosStats {
    /// Reads that were answered in one round trip, without a Paxos round.
    pub fast_reads: u64,
    /// Paxos rounds that had to ask the owners for a promise first (phase 1).
    pub prepares: u64,
    /// Paxos rounds that proposed a version (phase 2).
    pub accepts: u64,
    /// Those of the accepts that were offers, and so included phase 1.
    pub offers: u64,
    /// Paxos rounds that were abandoned, mostly because another node coordinated the same key.
    pub retries: u64,
}

/// The work in progress on a node, from [`Node::load`](crate::node::Node::load). All counts are zero on an idle node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Load {
    /// Number of client requests that the node is coordinating and has not answered yet.
    pub operations: usize,
    /// The operations that slow background work: reads and writes of one key that have not replied yet.
    pub awaited: usize,
    /// Operations that have replied, and only wait for slow owners.
    pub lingering: usize,
    /// The size of the keys and values in the operations that have not replied yet.
    pub operations_bytes: usize,
    /// Requests that wait for their grant.
    pub waiting: usize,
    /// The memory that the grants of running requests have reserved.
    pub reserved_bytes: usize,
    /// Pending deadlines of operations.
    pub deadlines: usize,
    /// Unfinished disk jobs for clients. Background jobs are not counted, because some are always running.
    pub jobs: usize,
    /// Messages from peers that are queued until this node reaches the sender's epoch.
    pub early: usize,
    /// Operations that an owner refused as stale, and that wait until this node reaches that owner's epoch.
    pub awaiting_epoch: usize,
    /// Number of pending timers that hedge a slow read, or send a slow sloppy write to fallback nodes.
    pub hedges: usize,
    /// Paxos rounds that the node is running.
    pub rounds: usize,
    /// Transactions that the node coordinates or settles.
    pub transactions: usize,
    /// Those of them that it settles.
    pub settlements: usize,
    /// Read repairs in flight.
    pub repairs: usize,
    /// Unfinished disk jobs of hinted handoff.
    pub hint_jobs: usize,
}

/// Why a hint was dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HintDropped {
    /// The stored hints reached their size limit, or too many disk jobs for hints were running.
    NoSpace,
    /// This node's store failed to write the hint. Also used if this node itself missed the write, as it keeps no hints
    /// for itself.
    Store,
    /// The stored hint is corrupt.
    Damaged,
    /// The owner refused the hint permanently.
    Refused,
    /// The owner left the cluster or lost the partition, or the keyspace was dropped.
    Removed,
}

impl HintDropped {
    /// All reasons for dropping a hint, in the order of their counters in [`Stats::hints_dropped`].
    pub const ALL: [Self; 5] = [Self::NoSpace, Self::Store, Self::Damaged, Self::Refused, Self::Removed];

    /// The name of the reason for dropping a hint, as a label in metrics and human-readable output.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "no_room",
            Self::Store => "store",
            Self::Damaged => "damaged",
            Self::Refused => "refused",
            Self::Removed => "removed",
        }
    }
}

/// Why an owner was sent a record that it lacked.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// A read found that a peer had different versions.
    Stale,
    /// A read found that a peer had no record of the key.
    Absent,
    /// A read found that this node's own store was stale.
    OwnDisk,
    /// The repair came from hinted handoff: this node delivered a write that an owner had missed.
    Hint,
    /// An anti-entropy session that this node started found a difference between the two owners' records.
    Sync,
}

impl Cause {
    /// All causes of a repair, in the order of their counters in [`Stats::repairs`].
    pub const ALL: [Self; 5] = [Self::Stale, Self::Absent, Self::OwnDisk, Self::Hint, Self::Sync];

    /// The name of the cause of a repair, as a label in metrics and human-readable output.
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
