//! The snapshot of its state that the event loop publishes for status pages and metrics.

use mks_logic::model::id::{Incarnation, Key, NodeId};
use mks_logic::node::{DiskFault, GcProgress, ScrubStats, SyncStats};
use mks_logic::protocol::job::HintCount;
use mks_logic::replica::moves::Moving;
use tokio::time::Instant;

/// This node's view of one peer, for status pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerView {
    pub node: NodeId,
    /// Whether gossip considers the peer alive.
    pub alive: bool,
    /// Whether this node has an open connection to the peer.
    pub linked: bool,
    /// The highest feature level that the peer supports. `None` until the peer has reported it.
    pub level: Option<u32>,
    /// The peer's wall clock minus this node's, measured when the peer's latest frame arrived.
    pub clock_offset_ms: i64,
    /// The hints that this node holds for the peer.
    pub pending: HintCount,
    /// The number of shared partitions that need anti-entropy, because writes were missed and no hint covers them.
    pub needs_sync: u32,
}

/// A snapshot of the node's status, which the event loop publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// This node's incarnation. Zero until the epoch log has granted one.
    pub incarnation: Incarnation,
    /// Whether this node has received the clock time of another member, or is the only member.
    pub hears_clocks: bool,
    /// How far this node's clock is ahead of most other nodes' clocks (negative: behind). Set only if the offset
    /// exceeds the limit, in which case this node coordinates no writes.
    pub clock_off_ms: Option<i64>,
    /// How far timestamps are ahead of this node's wall clock. This happens after clocks were set back.
    pub ahead_ms: u64,
    /// This node's view of each other member of the cluster.
    pub peers: Vec<PeerView>,
    /// The number of operations that this node is coordinating.
    pub operations: u64,
    /// Anti-entropy statistics.
    pub sync: SyncStats,
    /// Keys whose replicas still differ after repeated anti-entropy.
    pub disputed: Vec<Key>,
    pub scrub: ScrubView,
    /// Partitions that are moving to or from this node.
    pub moves: Vec<Moving>,
    /// This node's progress in tombstone GC.
    pub gc: Option<GcProgress>,
    /// The ring change that is in progress.
    pub change: Option<ChangeView>,
}

/// When this node first saw a ring change, and its progress at that time. Used to estimate when the change completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeView {
    /// The id of the ring change ([`mks_logic::cluster::Change::id`]).
    pub id: u64,
    /// When this node first saw the ring change.
    pub since: Instant,
    /// The number of partitions that still had to move when this node first saw the ring change.
    pub left_then: u32,
}

/// The results of scrubbing this node's disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubView {
    pub stats: ScrubStats,
    /// The most recent cases of silent corruption, oldest first.
    pub faults: Vec<DiskFault>,
}
