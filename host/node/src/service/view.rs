//! The snapshot of its state that the event loop publishes for status pages and metrics.

use mks_logic::model::id::{Incarnation, Key, NodeId};
use mks_logic::node::{DiskFault, ScrubFigures, Sealing, SyncFigures};
use mks_logic::protocol::job::HintCount;
use mks_logic::replica::moves::Moving;
use tokio::time::Instant;

/// What a node knows of another one, for status pages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerView {
    /// Who.
    pub node: NodeId,
    /// What gossip says.
    pub alive: bool,
    /// Whether the peer stream is up.
    pub linked: bool,
    /// The highest level that its release supports, once it has said so.
    pub level: Option<u32>,
    /// Its wall clock minus ours when its last frame arrived, milliseconds.
    pub clock_offset_ms: i64,
    /// Writes that this node keeps for it.
    pub owed: HintCount,
    /// Partitions of both that need a comparison, because writes are missing that no hint stands for.
    pub needs_sync: u32,
}

/// What the pump publishes about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PumpView {
    /// Ours; zero while the epoch log has not granted it.
    pub incarnation: Incarnation,
    /// Another member's clock was heard, if there is another one.
    pub hears_clocks: bool,
    /// How far this node's clock is ahead of most others (negative: behind), milliseconds; `None`: not too far. While
    /// it is too far, the node coordinates no writes.
    pub clock_off_ms: Option<i64>,
    /// How far timestamps run ahead of this node's clock, milliseconds: since clocks were set back.
    pub ahead_ms: u64,
    /// All other members.
    pub peers: Vec<PeerView>,
    /// Operations that this node coordinates now.
    pub operations: u64,
    /// Comparisons with other owners.
    pub sync: SyncFigures,
    /// Keys on which owners do not agree, whatever they compare.
    pub disputed: Vec<Key>,
    /// Looks at this node's own disk.
    pub scrub: ScrubView,
    /// Partitions on their way in or out of this node.
    pub moves: Vec<Moving>,
    /// How far it is with seals.
    pub sealing: Option<Sealing>,
    /// The change of the table that is under way.
    pub change: Option<ChangeView>,
}

/// Since when this node knows of a change, and how far that was then: from that follows when it ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeView {
    /// See [`mks_logic::cluster::Change::id`].
    pub id: u64,
    /// When this node heard of it.
    pub since: Instant,
    /// Partitions that were not cut over then.
    pub left_then: u32,
}

/// What a node found out about its own disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScrubView {
    /// In figures.
    pub figures: ScrubFigures,
    /// The latest lies of the disk, the oldest first.
    pub faults: Vec<DiskFault>,
}
