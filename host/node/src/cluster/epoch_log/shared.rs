//! The state that the tasks of the epoch log share. Also has the functions with which those
//! tasks call other nodes.

use super::codec::{CodecError, decode, encode};
use super::discovered::DiscoveredAddresses;
use super::identity::Identity;
use super::interface::Fence;
use super::network::LastContact;
use super::options::Options;
use super::storage::{TypeConfig, blocking};
use super::wire::{Kind, Release, WireError};
use mks_logic::cluster::{BootIds, State};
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

/// The state that the epoch log's handle (`RaftLog`) shares with its background tasks.
pub(super) struct SharedLog {
    pub(super) options: Options,
    pub(super) raft: Raft<TypeConfig>,
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) identity: Mutex<Identity>,
    /// This node's cluster id, as a channel that tasks can wait on. Zero until the node has joined.
    pub(super) cluster: watch::Sender<u128>,
    /// A random number that identifies this run of the node.
    pub(super) boot_id: u128,
    /// The boot ids that the data directory has recorded, including the current one. A boot id is a random number that
    /// identifies one start of the node.
    pub(super) boot_ids: BootIds,
    /// This lock makes the leader handle one join request at a time.
    pub(super) admissions: tokio::sync::Mutex<()>,
    pub(super) discovered: Arc<DiscoveredAddresses>,
    pub(super) last_contact: Arc<LastContact>,
    pub(super) fenced: watch::Sender<Option<Fence>>,
    pub(super) served: Semaphore,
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
                    Fence::Left(_) => info!("{fence}"),
                    Fence::OldCopy(_) | Fence::MustStop(_) => error!("this node must stop: {fence}"),
                }
                *fenced = Some(fence);
            }
            first
        });
    }

    pub(super) fn is_leader(&self) -> bool {
        self.metrics().state == ServerState::Leader
    }

    /// The id and peer address of the leader. `None` if the leader is this node or unknown.
    pub(super) fn leader_address(&self) -> Option<(NodeId, String)> {
        let metrics = self.metrics();
        let leader = metrics.current_leader.filter(|&leader| leader != self.options.node.0)?;
        let known = self.discovered.address(&self.state.borrow(), NodeId(leader));
        let first = || metrics.membership_config.membership().get_node(&leader).map(|node| node.addr.clone());
        known.or_else(first).map(|address| (NodeId(leader), address))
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
