//! What a node knows about itself, the cluster and its peers.

use super::delays::{OwnSpeed, PeerDelay, PeerSpeed};
use super::pace::Pace;
use super::ring_digests::RingDigests;
use crate::cluster::gossip::{GossipSettings, Membership};
use crate::cluster::{Duty, KEEPER_WAIT_MS, Keyspace, NodeStatus, Owners, State};
use crate::coordinator::put::ReplicaSet;
use crate::coordinator::votes::Votes;
use crate::model::id::{Epoch, Incarnation, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::protocol::error::OpError;
use crate::protocol::job::HintId;
use crate::protocol::message::Message;
use crate::protocol::reach::Reach;
use crate::protocol::timing::{DiskDelay, HEARTBEAT_US};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

/// An overload counts for this long after a request has waited, because a short queue is often empty.
const OVERLOAD_LASTS_US: u64 = 250_000;
/// A peer that gossip has declared dead is away if it has also sent no frame for this many microseconds.
const AWAY_AFTER_US: u64 = 3 * HEARTBEAT_US;

/// What this node knows about a peer: its connection state, its speed, its clock and its release.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    pub(crate) linked: bool,
    pub(crate) speed: PeerSpeed,
    /// The peer's wall clock minus this node's, in milliseconds, as of the peer's last message.
    pub(crate) clock_offset_ms: i64,
    /// This node's wall clock minus its monotonic clock at the peer's last message, if any, in milliseconds. Used to
    /// detect a later jump of the wall clock.
    pub(crate) clock_base_ms: Option<i64>,
    /// The feature level of the peer's release. `None` until the peer reports it.
    pub(crate) level: Option<u32>,
    /// Whether the connection broke after the peer's last message. If so, the peer may have restarted, and may now run
    /// another release.
    pub(crate) may_have_restarted: bool,
    /// The highest Paxos ballot that the peer has promised, as of its latest anti-entropy answer.
    pub(crate) promised: Hlc,
}

impl Peer {
    /// Whether the peer has just sent a frame. `None` before its first one.
    fn is_heard(&self, now_us: MonoUs) -> Option<bool> {
        self.speed.heard_us().map(|at_us| now_us <= at_us + AWAY_AFTER_US)
    }
}

/// A node's identity and settings, and what it knows about the cluster. Subsystems can only read it.
#[derive(Debug)]
pub(crate) struct NodeView {
    pub(crate) me: NodeId,
    /// A random id that identifies this run of the node's process.
    pub(crate) boot_id: u128,
    /// This process's incarnation: a number that the cluster assigns each time the node starts. Zero until it is
    /// assigned.
    pub(crate) incarnation: Incarnation,
    /// Whether this process has been admitted while no other member was up. Its clock is then the cluster's own.
    pub(crate) has_served_alone: bool,
    /// When this process got its first cluster state.
    pub(crate) started_us: Option<MonoUs>,
    /// When the current or latest step began.
    pub(crate) step_us: MonoUs,
    /// The latency that admission has last allowed while requests waited, and when that was.
    pub(crate) overload: (u64, MonoUs),
    pub(crate) limits: Limits,
    pub(crate) gossip: GossipSettings,
    /// The seed for all random choices that the node makes.
    pub(crate) seed: u64,
    /// The latest cluster state from the epoch log: members, keyspaces and the ring.
    pub(crate) state: Arc<State>,
    /// The epoch of the latest request that was ahead of `state`.
    pub(crate) epoch_of_peers: Epoch,
    /// Digests of the current and the previous ring, to detect a peer with a different ring.
    pub(crate) ring_digests: RingDigests,
    /// The connection state, the clock offset and the feature level of each peer.
    pub(crate) peers: BTreeMap<NodeId, Peer>,
    /// The failure detector (SWIM gossip). `None` after startup, until this node has registered with the cluster.
    pub(crate) membership: Option<Membership>,
    pub(crate) pace: Pace,
    pub(crate) own_speed: OwnSpeed,
}

impl NodeView {
    fn status(&self) -> NodeStatus {
        match NodeStatus::of(self.incarnation) {
            NodeStatus::Checked if self.is_cut_off() => NodeStatus::CutOff,
            status => status,
        }
    }

    /// A neighbor links only with a process whose disk it has accepted. The wait lets all other mark keepers answer.
    fn is_cut_off(&self) -> bool {
        let regions = &self.state.regions;
        let has_waited = self.started_us.is_some_and(|at_us| self.step_us >= at_us + KEEPER_WAIT_MS * 1_000);
        let mut neighbors = regions.members_of(regions.of(self.me)).filter(|node| self.state.has_living(*node));
        has_waited && neighbors.any(|node| self.is_linked(node))
    }

    /// The incarnation in the dots of this process.
    pub(crate) const fn dot_incarnation(&self) -> Incarnation {
        if self.incarnation.0 == 0 { Incarnation::provisional(self.boot_id) } else { self.incarnation }
    }

    /// Whether the status of this process allows `duty`, apart from any partition.
    pub(crate) fn may(&self, duty: Duty) -> bool {
        self.status().may(duty)
    }

    /// Whether the status of this process allows `duty` in `partition`.
    pub(crate) fn may_in(&self, partition: PartitionId, duty: Duty) -> bool {
        self.status().within(&self.state.rebuilds, self.me, partition).may(duty)
    }

    /// The highest feature level that a peer's release supports. `None` until the peer reports it.
    pub(crate) fn level_of(&self, node: NodeId) -> Option<u32> {
        self.peers.get(&node)?.level
    }

    /// Whether a member is known to run a release that supports this feature level.
    pub(crate) fn supports(&self, node: NodeId, level: u32) -> bool {
        let reports = |peer: &Peer| !peer.may_have_restarted && peer.level >= Some(level);
        level <= self.state.level || node == self.me || self.peers.get(&node).is_some_and(reports)
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.membership.as_ref().is_some_and(|m| m.is_alive(node)) || self.is_alive_without_gossip(node)
    }

    /// A node that restarts in a cut-off region serves before it is admitted, and has no gossip until then. So it
    /// judges all peers by their frames, and its neighbors judge it by its frames.
    fn is_alive_without_gossip(&self, node: NodeId) -> bool {
        let regions = &self.state.regions;
        regions.exist()
            && (self.membership.is_none() || regions.of(node) == regions.of(self.me))
            && self.peers.get(&node).is_some_and(|peer| peer.linked && peer.is_heard(self.step_us) == Some(true))
    }

    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|p| p.linked)
    }

    /// Whether `node` is this node, or is connected and alive according to gossip.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        node == self.me || self.is_linked(node) && self.is_alive(node)
    }

    /// Whether `node` is reachable, and has not fallen silent. That shows long before gossip declares it dead.
    pub(crate) fn hears(&self, now_us: MonoUs, node: NodeId) -> bool {
        self.is_reachable(node) && self.peers.get(&node).is_none_or(|peer| peer.is_heard(now_us) != Some(false))
    }

    /// Whether gossip has declared `node` dead, and its stream agrees. No request waits for such a node.
    pub(crate) fn is_away(&self, now_us: MonoUs, node: NodeId) -> bool {
        let is_silent = |peer: &Peer| !peer.is_heard(now_us).unwrap_or(peer.linked);
        self.membership.as_ref().is_some_and(|gossip| !gossip.is_alive(node))
            && self.peers.get(&node).is_none_or(is_silent)
    }

    /// Whether there are `nodes`, and all of them are away.
    pub(crate) fn are_away(&self, now_us: MonoUs, nodes: impl Iterator<Item = NodeId>) -> bool {
        let mut nodes = nodes.peekable();
        nodes.peek().is_some() && nodes.all(|node| self.is_away(now_us, node))
    }

    /// The latency that an overload of this node explains. Zero without one.
    ///
    /// An owner that is no later is not slow. Hedges, hints and other proposers would only add to the load.
    pub(crate) const fn overload_latency_us(&self) -> u64 {
        let (latency_us, at) = self.overload;
        if self.step_us < at + OVERLOAD_LASTS_US { latency_us } else { 0 }
    }

    pub(crate) const fn is_disk_stalled(&self) -> bool {
        self.own_speed.report().disk.stalls_writes()
    }

    /// Whether the disk of `owner` is stalled, while a quorum of the other owners goes on storing writes.
    pub(crate) fn misses_writes(&self, owner: NodeId, place: (KeyspaceId, PartitionId)) -> bool {
        let is_stalled = |node| match node == self.me {
            true => self.is_disk_stalled(),
            false => self.peers.get(&node).is_some_and(|peer| peer.speed.report().disk.stalls_writes()),
        };
        let owners = self.owners(place, Reach::RegionOf(owner));
        let storing = owners.read.iter().filter(|node| self.is_reachable(**node) && !is_stalled(**node));
        is_stalled(owner) && storing.count() >= usize::from(owners.w[0])
    }

    /// Whether the other owners refuse this node's epoch, while its disk can't store a later one.
    pub(crate) fn is_left_behind(&self) -> bool {
        self.is_disk_stalled() && self.epoch_of_peers.0 > self.state.epoch.0 + 1
    }

    /// How fast a member answers this node. `node` may be this node.
    pub(crate) fn delay_of(&self, now_us: MonoUs, node: NodeId) -> PeerDelay {
        if node == self.me {
            return PeerDelay { round_trip_us: Some(0), peak_us: 0, report: self.own_speed.report() };
        }
        self.peers.get(&node).map(|peer| peer.speed.delay(now_us)).unwrap_or_default()
    }

    /// Updates what this node reports about its own speed, and adapts gossip to the longest link. A peer that is not
    /// measured yet counts as near.
    pub(crate) fn update_speed(&mut self, now_us: MonoUs, disk: DiskDelay) {
        let delays = self.peers.values().filter(|peer| peer.linked).map(|peer| peer.speed.delay(now_us));
        self.own_speed.observe(now_us, disk, delays.clone().map(|delay| delay.peak_us).min().unwrap_or(0));
        if let Some(membership) = &mut self.membership {
            membership.allow_for(delays.filter_map(|delay| delay.round_trip_us).max().unwrap_or(0));
        }
    }

    pub(crate) fn keyspace(&self, id: KeyspaceId) -> Result<&Keyspace, OpError> {
        self.state.keyspaces.get(&id).ok_or(OpError::UnknownKeyspace(id))
    }

    pub(crate) fn place_of(&self, key: &Key) -> (KeyspaceId, PartitionId) {
        (key.keyspace, key.place(self.state.partition_bits).partition)
    }

    /// The owners of a partition in the home region of a request. Unless the keyspace is regional, those are all.
    pub(crate) fn owners(&self, (keyspace, partition): (KeyspaceId, PartitionId), reach: Reach) -> Owners<'_> {
        self.state.owners_in(partition, keyspace, reach.home(&self.state, self.me))
    }

    /// Whether owners still accept client reads and writes from `epoch`. A coordinator may be one epoch behind.
    pub(crate) fn accepts_epoch(&self, epoch: Epoch) -> bool {
        epoch.0.saturating_add(1) >= self.state.epoch.0
    }

    /// The id of the hint that stores `version` for `owner`.
    pub(crate) fn hint_id(&self, owner: NodeId, key: &Key, version: &Version) -> HintId {
        let partition = key.place(self.state.partition_bits).partition;
        // The old timestamp of a touched value would hold back tombstone GC, and make the hint look overdue.
        let written = version.touched_at().unwrap_or(version.written);
        HintId { owner, partition, epoch: version.epoch, written, dot: version.dot }
    }

    /// Whether `votes` counts the answers of exactly the nodes that own `key` now.
    pub(crate) fn is_for_current_owners(&self, key: &Key, votes: &Votes) -> bool {
        self.voters(key).is_ok_and(|now| now == *votes.replicas())
    }

    /// The other owners of a partition, except those declared dead. Empty if this node is not an owner.
    pub(crate) fn other_owners(&self, partition: PartitionId) -> BTreeSet<NodeId> {
        let owners = self.state.all_owners(partition, self.state.widest());
        if !owners.contains(&self.me) {
            return BTreeSet::new();
        }
        owners.into_iter().filter(|owner| *owner != self.me && self.state.has_living(*owner)).collect()
    }

    /// The owners that vote on `key` in the current ring, with the keyspace's own quorum.
    pub(crate) fn voters(&self, key: &Key) -> Result<ReplicaSet, OpError> {
        self.keyspace(key.keyspace)?;
        let (keyspace, partition) = self.place_of(key);
        Ok(ReplicaSet::of(self.state.owners_of(partition, keyspace), None))
    }

    /// Whether a message can go to a peer now. A request needs a connection.
    ///
    /// An answer is always sent, because a request can arrive before this node is notified of the connection.
    pub(crate) fn can_send(&self, to: NodeId, message: &Message) -> bool {
        self.is_linked(to) || message.is_answer()
    }
}
