//! The options with which the epoch log starts, and the errors of a start.

use super::wire::Wire;
use mks_logic::cluster::Addresses;
use mks_logic::model::id::NodeId;
use mks_logic::port::{ResolverHash, Store, StoreError};
use std::sync::Arc;
use std::time::Duration;

/// What a log needs to start.
pub struct Options {
    /// This node.
    pub node: NodeId,
    /// Its store: the log lies in [`mks_logic::port::Table::Log`] and the identity in `Meta`.
    pub store: Arc<dyn Store>,
    /// Calls to other nodes.
    pub wire: Arc<dyn Wire>,
    /// Where this node listens, as other nodes shall call it.
    pub addresses: Addresses,
    /// See [`mks_logic::cluster::Member::zone`].
    pub zone: String,
    /// See [`mks_logic::cluster::Member::weight`].
    pub weight: u32,
    /// With an empty data directory: found a cluster. With any other it has no effect.
    pub bootstrap: bool,
    /// Peer addresses of any nodes of the cluster; our own may be among them. Whoever founds one asks them first.
    pub join: Vec<String>,
    /// Partitions of a cluster that is founded here: 2^bits.
    pub partition_bits: u8,
    /// Members that a cluster founded here waits for before it makes its ring.
    pub expect: u32,
    /// Name and code of the resolver of the first keyspace of a cluster founded here.
    pub resolver: (String, ResolverHash),
    /// How long one slice of writes lasts; the leader ends it.
    pub epoch_period: Duration,
    /// While this node leads, whoever joins a formed cluster is accepted at once.
    pub auto_accept: bool,
    /// A cluster that this node forms enforces rights before it serves.
    pub users: bool,
    /// Raft's clockwork.
    pub timing: Timing,
    /// The highest level that this release supports: [`mks_logic::cluster::LEVEL`], or less in tests of older releases.
    pub level: u32,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options").field("node", &self.node).field("join", &self.join).finish_non_exhaustive()
    }
}

/// Raft's clockwork, milliseconds. The defaults bear two busy cores and a slow disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Between two heartbeats. Also what one call to append entries may take.
    pub heartbeat_ms: u64,
    /// Shortest silence after which a follower stands for election.
    pub election_ms: u64,
    /// The silence is drawn from a window this wide.
    pub election_window_ms: u64,
    /// Each rank waits this much longer, so that two nodes seldom stand at the same moment.
    pub stagger_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat_ms: 200, election_ms: 700, election_window_ms: 300, stagger_ms: 100 }
    }
}

/// Why a log did not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The directory is somebody else's.
    #[error(
        "this data directory belongs to node {}, not to node {}; correct --id or --data-dir",
        .directory_of.0, .node.0
    )]
    OtherNode {
        /// Whose it is.
        directory_of: NodeId,
        /// Who we are.
        node: NodeId,
    },
    /// An empty directory, and nothing was said about what to do with it.
    #[error(
        "the data directory is empty and belongs to no cluster. Start the first node with --bootstrap, and all others \
         with --join and the peer address of any node"
    )]
    NoCluster,
    /// The nodes that it was told to join are of another cluster.
    #[error(
        "this data directory belongs to cluster {ours:032x}, but {address} in --join belongs to {theirs:032x}. \
         Correct the addresses; to move the node to that cluster, give it an empty data directory"
    )]
    OtherCluster {
        /// Who said so.
        address: String,
        /// Ours.
        ours: u128,
        /// Theirs.
        theirs: u128,
    },
    /// A second cluster would be founded beside the one that is there.
    #[error(
        "{address} already belongs to the cluster {cluster:032x}, and this data directory is empty: a second cluster \
         would split your data. Start without --bootstrap to join it. If this node has lost its disk, also give it a \
         new --id and --data-dir, then replace the old node (mks node replace)"
    )]
    AlreadyFounded {
        /// Who said so.
        address: String,
        /// Which one.
        cluster: u128,
    },
    /// Nobody can tell whether a second cluster would be founded: the key of the first may have gone with a lost disk.
    #[error(
        "{address} does not tell this node whether a cluster exists ({reason}), so this node creates none. Give it \
         the key of the cluster (--key-file), or remove the address from --join"
    )]
    NotTold {
        /// Who was asked.
        address: String,
        /// In its words.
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
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The system gave no random bytes.
    #[error("the operating system returned no random bytes: {0}")]
    Entropy(String),
    /// Raft refused.
    #[error("the epoch log can't start: {0}")]
    Raft(String),
}
