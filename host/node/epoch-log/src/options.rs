//! The options and errors for starting the epoch log that replicates the cluster state.

use super::interface::Fence;
use super::wire::Wire;
use crate::marks::{Marks, OldCopy};
use mks_logic::cluster::{Addresses, Refusal};
use mks_logic::model::id::NodeId;
use mks_logic::port::{ResolverHash, Store, StoreError};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub struct Options {
    pub node: NodeId,
    /// The node's local store, which holds the epoch log and the identity of the data directory.
    pub store: Arc<dyn Store>,
    /// Returns the age of the store's oldest unfinished write. It shows a hung disk while the log itself is idle.
    pub write_wait: Box<dyn Fn() -> Duration + Send + Sync>,
    /// The transport for calls to other nodes.
    pub wire: Arc<dyn Wire>,
    /// The disk marks, which the transport shows and checks. The epoch log loads them when it starts.
    pub marks: Arc<Marks>,
    /// Whether to start although a mark keeper has seen the data directory in a later state.
    pub accept_old_copy: bool,
    /// The data directory, which gets copies of what a rebuild needs. `None` if the store is in memory.
    pub directory: Option<PathBuf>,
    /// Whether the store is the result of a rebuild that has not kept the epoch log.
    pub has_lost_log: bool,
    /// The addresses that this node advertises to other nodes.
    pub addresses: Addresses,
    /// The failure domain of this node, such as a rack.
    pub zone: String,
    /// The relative share of the partitions that this node should own.
    pub weight: u32,
    /// Whether to create a new cluster. Ignored if the data directory already belongs to a cluster.
    pub bootstrap: bool,
    /// The addresses of seed nodes, which may include this node. Before this node creates a cluster, it checks that no
    /// seed already belongs to one.
    pub join: Vec<String>,
    /// A cluster that this node creates has 2^`partition_bits` partitions.
    pub partition_bits: u8,
    /// If this node creates the cluster: the number of members that must join before partitions are assigned.
    pub expect: u32,
    /// If this node creates the cluster: the name and hash of the conflict resolver of the first keyspace.
    pub resolver: (String, ResolverHash),
    /// The leader starts a new epoch (a version of the cluster configuration) at least this often, even if nothing has
    /// changed. Tombstone GC needs this, because it makes progress only when a new epoch starts.
    pub epoch_period: Duration,
    /// Whether this node, as the leader, accepts new nodes into a running cluster without an operator's approval.
    pub auto_accept: bool,
    /// Whether to turn on access control before a new cluster serves requests. Applies only if this node forms the
    /// cluster.
    pub users: bool,
    /// Whether this node refuses to start in a cluster whose access control is not on.
    pub needs_access_control: bool,
    pub timing: Timing,
    /// The highest feature level that this node supports: [`mks_logic::cluster::LEVEL`], except in upgrade tests.
    pub level: u32,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").field("node", &self.node).field("join", &self.join).finish_non_exhaustive()
    }
}

/// Raft's heartbeat and election timers. The defaults tolerate two busy cores, a slow disk, and round trips of 500 ms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The heartbeat interval.
    pub heartbeat_ms: u64,
    /// The minimum election timeout. A voter refuses candidates for this long after it has heard its leader, and a
    /// candidate waits this long for votes.
    pub election_ms: u64,
    /// The width of the range from which the election timeout is drawn.
    pub election_window_ms: u64,
    /// Each voter adds a multiple of this to its election timeout, depending on its index among the voters. Two
    /// nodes then seldom start an election at once.
    pub stagger_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat_ms: 200, election_ms: 1_700, election_window_ms: 300, stagger_ms: 100 }
    }
}

/// The reason why this node could not start Raft.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The data directory belongs to another node.
    #[error(
        "this data directory belongs to node {}, not to node {}; correct --id or --data-dir",
        .directory_of.0, .node.0
    )]
    OtherNode {
        /// The node that the data directory belongs to.
        directory_of: NodeId,
        /// The configured id of this node.
        node: NodeId,
    },
    /// The data directory belongs to no cluster, and neither `--bootstrap` nor `--join` was given.
    #[error(
        "the data directory is empty and belongs to no cluster. Start the first node with --bootstrap, and all others \
         with --join and the peer address of any node"
    )]
    NoCluster,
    /// This node needs access control, and its cluster has none.
    #[error(
        "other machines can reach this node, and the cluster does not require a credential, so the node does not \
         start. Turn access control on (`mks access on`; docs/security.md has the steps), or let every machine read \
         and delete all data with security.insecure = true (--insecure)"
    )]
    NoAccessControl,
    /// This node needs access control, and would create a cluster without it.
    #[error(
        "other machines can reach this node, and a new cluster would not require a credential, so the node refuses to \
         create it. Set security.users = true, or let every machine read and delete all data with security.insecure = \
         true (--insecure)"
    )]
    NoUsers,
    /// A seed node and this node's data directory belong to different clusters.
    #[error(
        "this data directory belongs to cluster {ours:032x}, but {address} in --join belongs to {theirs:032x}. \
         Correct the addresses; to move the node to that cluster, give it an empty data directory"
    )]
    OtherCluster {
        /// The address of the seed node.
        address: String,
        /// The cluster id of the data directory.
        ours: u128,
        /// The cluster id of the seed node.
        theirs: u128,
    },
    /// This node should bootstrap a cluster, but a seed node already belongs to one.
    #[error(
        "{address} already belongs to the cluster {cluster:032x}, and this data directory is empty: a second cluster \
         would split your data. Start without --bootstrap to join it. If this node has lost its disk, run \
         `mks node rebuild` with its id, and start it again"
    )]
    ClusterExists {
        /// The address of the seed node.
        address: String,
        /// The cluster id of the seed node.
        cluster: u128,
    },
    /// A seed refused to say whether it is in a cluster, so creating one is unsafe. This happens, for example, if this
    /// node lost the cluster key with its disk.
    #[error(
        "{address} refuses to say whether it belongs to a cluster ({reason}), so this node will not create one. Give \
         this node the cluster key (--key-file), or remove the address from --join"
    )]
    SeedRefused {
        /// The address of the seed node.
        address: String,
        /// The seed node's reason for refusing to report its cluster.
        reason: String,
    },
    #[error(transparent)]
    OldCopy(#[from] OldCopy),
    /// The data directory is a copy, and the member still runs on the original.
    #[error(
        "{node} still runs at {address}, so this data directory must have been copied from that node. The running node \
         remains the member. To add a node, start it with an empty data directory and a new node id"
    )]
    StillRuns {
        node: NodeId,
        /// The peer address of the running member.
        address: String,
    },
    /// A recovery has given up this node.
    #[error("{}", Refusal::Removed { node: *.0 })]
    Removed(NodeId),
    #[error("{}", Fence::Recovered)]
    Recovered,
    /// The leader does not let this node return with a new store.
    #[error("{0}")]
    NoRebuild(String),
    /// A newer release wrote the data directory, at a feature level that this release does not support.
    #[error(
        "this data directory belongs to a cluster at feature level {level}, but this release supports levels up to \
         {supported}. Nothing was changed. Start the release that ran here before, or a newer one"
    )]
    OldRelease {
        /// The feature level of the cluster.
        level: u32,
        /// The highest feature level that this release supports.
        supported: u32,
    },
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the operating system returned no random bytes: {0}")]
    Entropy(String),
    /// openraft failed to start.
    #[error("the epoch log can't start: {0}")]
    Raft(String),
}
