//! A snapshot of the node's state, which the event loop publishes for status pages and metrics.

use mks_logic::admission::Overload;
use mks_logic::model::id::{Incarnation, Key, NodeId};
use mks_logic::node::{DiskFault, GcProgress, PeerDelay, ScrubStats, SyncStats};
use mks_logic::protocol::job::{HintCount, WideKey};
use mks_logic::replica::moves::Moving;
use std::time::Duration;
use tokio::time::Instant;

/// How often the event loop publishes its [`NodeView`] and updates the metrics.
pub(crate) const VIEW_PERIOD: Duration = Duration::from_millis(250);

/// This node's view of one peer, for status pages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerView {
    pub node: NodeId,
    /// Whether gossip considers the peer alive.
    pub alive: bool,
    /// Whether this node has an open connection to the peer.
    pub linked: bool,
    /// The highest feature level (cluster protocol version) that the peer supports. `None` until the peer reports it.
    pub level: Option<u32>,
    /// The peer's wall clock minus this node's, measured when the peer's latest frame arrived.
    pub clock_offset_ms: i64,
    pub delay: PeerDelay,
    /// The hinted writes that this node has yet to deliver to the peer.
    pub pending: HintCount,
    /// The number of partitions that need anti-entropy with this peer, because a replica missed writes and no hints
    /// were stored for them.
    pub needs_sync: u32,
}

impl PeerView {
    pub const fn is_reachable(&self) -> bool {
        self.alive && self.linked
    }
}

/// A snapshot of the node's status, which the event loop publishes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    /// Identifies this run of the node's process. The cluster assigns a new number after each restart. The value is
    /// zero until that number is assigned.
    pub incarnation: Incarnation,
    /// Whether this node has received another member's time to check for clock skew, or is the only member. The node is
    /// not ready until then.
    pub hears_clocks: bool,
    /// The offset of this node's clock from most other nodes' clocks. Positive means ahead. Set only if the offset
    /// exceeds the allowed clock skew. This node then refuses to coordinate writes.
    pub clock_off_ms: Option<i64>,
    /// The wall time up to which lifetimes have ended, by a clock that this node has checked against its peers.
    pub expired_ms: u64,
    /// How far this node's hybrid logical clock is ahead of its wall clock. A gap appears after a wall clock was set
    /// back.
    pub ahead_ms: u64,
    /// This node's view of each other member of the cluster.
    pub peers: Vec<PeerView>,
    /// The delay of this node's disk and of its nearest peer. Its round trip is zero.
    pub own_delay: PeerDelay,
    pub speed: SpeedView,
    /// The number of operations that this node is coordinating.
    pub operations: u64,
    /// The number of requests that wait until this node admits them.
    pub waiting: u64,
    /// Where and when this node has last refused requests because of an overload.
    pub overload: Option<(Overload, Instant)>,
    /// The percentage of its rate that background work gives up, because clients wait.
    pub yielded_percent: u8,
    /// Anti-entropy statistics.
    pub sync: SyncStats,
    /// Keys whose replicas still differ after repeated anti-entropy.
    pub disputed: Vec<Key>,
    /// The keys of this node that a transaction has held for too long.
    pub held: Vec<Key>,
    pub scrub: ScrubView,
    /// Partitions that are moving to or from this node.
    pub moves: Vec<Moving>,
    /// This node's progress in tombstone GC.
    pub gc: Option<GcProgress>,
    /// The ring change that is in progress.
    pub change: Option<ChangeView>,
}

/// The progress of a rebalancing when this node first saw it. This baseline is used to estimate the remaining time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeView {
    /// The id of the ring change ([`mks_logic::cluster::Change::id`]).
    pub id: u64,
    /// When this node first learned of the ring change that is now in progress.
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
    pub wide_keys: Vec<WideKey>,
}

/// The delays that have lasted long enough for a warning.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpeedView {
    /// The nodes whose disks are stalled. This node may be among them.
    pub stalled: Vec<NodeId>,
    /// Set if this node is much slower than the others.
    pub slowness: Option<Slowness>,
}

/// How a node is slower than the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowness {
    pub cause: SlowCause,
    pub delay_us: u64,
    /// The median delay of the other nodes.
    pub usual_us: u64,
}

/// The likely reason why a node is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlowCause {
    /// Round trips are long, and the node's own timers fire late.
    Paused,
    /// All round trips are long.
    Far,
    /// Some round trips are long.
    Lossy,
    Disk,
}
