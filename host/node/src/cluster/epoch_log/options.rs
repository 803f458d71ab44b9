//! The options with which the epoch log starts, and the errors of a start.

use super::wire::Wire;
use mks_logic::cluster::Addresses;
use mks_logic::model::id::NodeId;
use mks_logic::port::{ResolverHash, Store, StoreError};
use std::sync::Arc;
use std::time::Duration;

/// The options for starting the epoch log.
pub struct Options {
    /// The id of this node.
    pub node: NodeId,
    /// The node's store. The log is stored in [`mks_logic::port::Table::Log`], and the identity in `Meta`.
    pub store: Arc<dyn Store>,
    /// The transport for calls to other nodes.
    pub wire: Arc<dyn Wire>,
    /// The addresses that this node advertises to other nodes.
    pub addresses: Addresses,
    /// The failure domain of this node, such as a rack.
    pub zone: String,
    /// The relative share of the partitions that this node should own.
    pub weight: u32,
    /// Create a cluster if the data directory belongs to none. Has no effect otherwise.
    pub bootstrap: bool,
    /// Seed addresses: peer addresses of any nodes of the cluster, possibly including this node. A bootstrap node first
    /// checks that none of them has a cluster.
    pub join: Vec<String>,
    /// A cluster that this node creates has 2^`partition_bits` partitions.
    pub partition_bits: u8,
    /// The number of members that a cluster created by this node waits for before it forms its ring.
    pub expect: u32,
    /// The name and hash of the resolver for the first keyspace of a cluster that this node creates.
    pub resolver: (String, ResolverHash),
    /// The time after which the leader advances the epoch, if no change has done so.
    pub epoch_period: Duration,
    /// While this node is the leader, it accepts nodes that join a formed cluster without an operator's approval.
    pub auto_accept: bool,
    /// If this node forms the cluster, it turns on access control before the cluster serves requests.
    pub users: bool,
    pub timing: Timing,
    /// The highest level that this release supports: [`mks_logic::cluster::LEVEL`], or less in tests of older releases.
    pub level: u32,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").field("node", &self.node).field("join", &self.join).finish_non_exhaustive()
    }
}

/// Raft's heartbeat and election timers. The defaults tolerate two busy cores and a slow disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The heartbeat interval. It is also the timeout of one AppendEntries call.
    pub heartbeat_ms: u64,
    /// The minimum election timeout.
    pub election_ms: u64,
    /// The width of the range from which the election timeout is drawn.
    pub election_window_ms: u64,
    /// Added to the election timeout once for each rank of the node, so that two nodes seldom start an election
    /// together.
    pub stagger_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat_ms: 200, election_ms: 700, election_window_ms: 300, stagger_ms: 100 }
    }
}

/// Why the epoch log did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The data directory belongs to another node.
    #[error(
        "this data directory belongs to node {}, not to node {}; correct --id or --data-dir",
        .directory_of.0, .node.0
    )]
    OtherNode {
        /// The node that the directory belongs to.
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
    /// A seed node belongs to another cluster than the data directory.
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
         would split your data. Start without --bootstrap to join it. If this node has lost its disk, also give it a \
         new --id and --data-dir, then replace the old node (mks node replace)"
    )]
    ClusterExists {
        /// The address of the seed node.
        address: String,
        /// The cluster id of the seed node.
        cluster: u128,
    },
    /// A seed node refused the status request, so a cluster may exist. This node may have lost that cluster's key with
    /// its disk.
    #[error(
        "{address} does not tell this node whether a cluster exists ({reason}), so this node creates none. Give it \
         the key of the cluster (--key-file), or remove the address from --join"
    )]
    SeedRefused {
        /// The address of the seed node.
        address: String,
        /// The error that the seed node returned.
        reason: String,
    },
    /// A newer release wrote the directory.
    #[error(
        "this data directory belongs to a cluster at feature level {level}, but this release supports levels up to \
         {supported}. Nothing was changed. Start the release that ran here before, or a newer one"
    )]
    OldRelease {
        /// The level of the cluster.
        level: u32,
        /// The highest level that this release supports.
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
