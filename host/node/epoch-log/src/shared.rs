//! The state that the tasks of the epoch log share. Also has the functions with which those
//! tasks call other nodes.

use super::codec::{CodecError, decode, decode_extended, encode};
use super::identity::Identity;
use super::identity::member_file::MemberFile;
use super::interface::Fence;
use super::leadership::Leadership;
use super::network::discovered::DiscoveredAddresses;
use super::network::{LEARNER_HEARTBEAT, LastContact};
use super::options::Options;
use super::storage::{LogId, Machine, Membership, TypeConfig, Vote, blocking};
use super::wire::{Envelope, Kind, PROBE_WAIT, Probed, Release, WireError, probe_request};
use mks_logic::cluster::{BootIds, NodeStatus, State};
use mks_logic::model::id::NodeId;
use mks_logic::port::StoreError;
use openraft::{BasicNode, Raft, RaftMetrics, ServerState};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{error, info};

/// A node whose disk has kept a write waiting for this long neither leads nor votes.
pub(super) const STALLED_AFTER: Duration = Duration::from_secs(3);

/// The state that the epoch log's handle (`RaftLog`) shares with its background tasks.
pub(super) struct SharedLog {
    pub(super) options: Options,
    pub(super) raft: Raft<TypeConfig>,
    pub(super) machine: Machine,
    pub(super) leadership: Leadership,
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) identity: Mutex<Identity>,
    /// [`Identity::cluster`], as a channel that tasks can wait on. Zero until the node has joined.
    pub(super) cluster: watch::Sender<u128>,
    /// A random number that identifies this run of the node.
    pub(super) boot_id: u128,
    /// The boot ids that the data directory has recorded, including the current one. A boot id is a random number that
    /// identifies one start of the node.
    pub(super) boot_ids: BootIds,
    /// The last entry that this node may have acknowledged before it lost its log.
    pub(super) lost_up_to: Option<LogId>,
    pub(super) member_file: Option<Arc<MemberFile>>,
    /// This lock makes the leader handle one join request at a time.
    pub(super) admissions: tokio::sync::Mutex<()>,
    pub(super) discovered: Arc<DiscoveredAddresses>,
    pub(super) last_contact: Arc<LastContact>,
    pub(super) fenced: watch::Sender<Option<Fence>>,
    pub(super) served: Semaphore,
    /// See [`crate::LogStatus::behind`].
    pub(super) behind: Mutex<Vec<(NodeId, crate::Behind)>>,
}

impl SharedLog {
    pub(super) fn metrics(&self) -> RaftMetrics<u64, BasicNode> {
        self.raft.metrics().borrow().clone()
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    pub(super) fn release(&self) -> Release {
        Release { boot_id: self.boot_id, level: self.options.level }
    }

    /// Stores the id of the cluster that admitted this node. From then on, the node accepts Raft messages of that
    /// cluster.
    pub(super) async fn adopt(self: &Arc<Self>, cluster: u128) -> Result<(), StoreError> {
        let identity = Identity { cluster, ..self.identity() };
        let saved = identity.clone();
        blocking(&self.options.store, move |store| saved.save(store)).await?;
        *self.identity.lock() = identity;
        self.cluster.send_replace(cluster);
        Ok(())
    }

    /// Signals that this process must stop. Only the first reason is kept and logged.
    pub(super) fn fence(&self, fence: Fence) {
        self.fenced.send_if_modified(|fenced| {
            let first = fenced.is_none();
            if first {
                match &fence {
                    Fence::Left(_) | Fence::Recovered => info!("{fence}"),
                    Fence::OldCopy(_) | Fence::NoAccessControl | Fence::MustStop(_) => {
                        error!("this node must stop: {fence}")
                    }
                }
                *fenced = Some(fence);
            }
            first
        });
    }

    pub(super) fn last_log(&self) -> Option<LogId> {
        self.raft.data_metrics().borrow().last_log
    }

    /// The status of this node as a voter.
    pub(super) fn voter_status(&self) -> NodeStatus {
        if self.last_log() < self.lost_up_to { NodeStatus::Unchecked } else { NodeStatus::Checked }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.raft.metrics().borrow().state == ServerState::Leader
    }

    pub(super) fn membership(&self) -> Arc<Membership> {
        Arc::clone(&self.raft.metrics().borrow().membership_config)
    }

    pub(super) fn stored_vote(&self) -> Vote {
        self.raft.metrics().borrow().vote
    }

    /// How long this node has been waiting for its disk.
    pub(super) fn disk_wait(&self) -> Duration {
        self.leadership.raft_wait().max((self.options.write_wait)())
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.disk_wait() >= STALLED_AFTER
    }

    /// The time since this node last heard a leader, or voted in an election that is still open.
    pub(super) fn silence(&self) -> Duration {
        let heard = self.leadership.heard().at;
        let is_candidate = self.raft.metrics().borrow().state == ServerState::Candidate;
        let since = if is_candidate { heard.max(*self.leadership.campaigned.lock()) } else { heard };
        since.elapsed()
    }

    /// The leader, unless it is silent, or is this node and gives way.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let me = self.options.node;
        let heard = self.leadership.heard();
        let stored = self.stored_vote();
        let vote = if heard.vote > stored { heard.vote } else { stored };
        let leader = vote.is_committed().then_some(NodeId(vote.leader_id.node_id))?;
        if leader == me {
            return (self.is_leader() && !*self.leadership.gives_way.borrow()).then_some(me);
        }
        // The leader sends no heartbeats to a voter that is still storing entries.
        let timing = self.options.timing;
        let is_storing = self.leadership.raft_wait() > Duration::from_millis(timing.heartbeat_ms);
        let expects_heartbeats = !is_storing && self.membership().voter_ids().any(|voter| voter == me.0);
        let election_ms = timing.election_ms + timing.election_window_ms;
        let limit = if expects_heartbeats { Duration::from_millis(election_ms) } else { 2 * LEARNER_HEARTBEAT };
        (heard.at.elapsed() <= limit).then_some(leader)
    }

    /// The id and peer address of the last known leader. `None` if that is this node.
    pub(super) fn leader_address(&self) -> Option<(NodeId, String)> {
        let leader = self.leader().or_else(|| self.raft.metrics().borrow().current_leader.map(NodeId));
        let leader = leader.filter(|leader| *leader != self.options.node)?;
        Some((leader, self.address_of(leader)?))
    }

    pub(super) fn address_of(&self, node: NodeId) -> Option<String> {
        let known = self.discovered.address(&self.state.borrow(), node);
        known.or_else(|| self.membership().membership().get_node(&node.0).map(|node| node.addr.clone()))
    }

    /// Asks another node for its view of the log. `None` if it does not answer.
    pub(super) async fn probe(&self, to: NodeId) -> Option<Probed> {
        let address = self.address_of(to)?;
        let request = Envelope { cluster: *self.cluster.borrow(), to, message: probe_request() };
        let body = encode("control message", &request).ok()?;
        let answer = self.options.wire.call(&address, Kind::Vote, body, PROBE_WAIT).await.ok()?;
        let (raft, view) = decode_extended("control answer", &answer).ok()?;
        Some(Probed { raft, view })
    }

    /// Sends an epoch log message to another node and decodes the response.
    pub(super) async fn call<A: DeserializeOwned>(
        &self,
        address: &str,
        kind: Kind,
        message: &impl Serialize,
        limit: Duration,
    ) -> Result<A, WireError> {
        let refused = |error: CodecError| WireError::Refused(error.to_string());
        let body = encode("control message", message).map_err(refused)?;
        let answer = timeout(limit, self.options.wire.call(address, kind, body, limit));
        decode("control answer", &answer.await.unwrap_or(Err(WireError::Timeout))?).map_err(refused)
    }
}

/// Waits until the cluster state changes or `deadline` passes.
pub(super) async fn wait_for_change(state: &mut watch::Receiver<Arc<State>>, deadline: Instant) {
    if let Ok(Err(_)) = timeout_at(deadline, state.changed()).await {
        // Raft has stopped, and the calling task will soon be aborted. Sleep for the rest of the caller's timeout, so
        // that the caller does not busy-loop.
        tokio::time::sleep_until(deadline).await;
    }
}
