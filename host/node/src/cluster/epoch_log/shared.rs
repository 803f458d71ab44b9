//! The state that all tasks of the epoch log share, and calls to other nodes.

use super::codec::{CodecError, decode, encode};
use super::found::Found;
use super::identity::Identity;
use super::interface::Fence;
use super::network::Heard;
use super::options::Options;
use super::storage::{TypeConfig, blocking};
use super::wire::{Kind, Release, WireError};
use mks_logic::cluster::{Openings, State};
use mks_logic::model::id::NodeId;
use mks_logic::port::StoreError;
use openraft::{BasicNode, Raft, RaftMetrics, ServerState};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, timeout, timeout_at};
use tracing::{error, info};

/// What the log and its tasks share.
pub(super) struct Core {
    pub(super) options: Options,
    pub(super) raft: Raft<TypeConfig>,
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) identity: Mutex<Identity>,
    /// The cluster of [`Self::identity`], for those who wait for it. Zero: none yet.
    pub(super) cluster: watch::Sender<u128>,
    /// Random name of this process's opening of the data directory.
    pub(super) opening: u128,
    /// What the data directory knows of them, this one included.
    pub(super) openings: Openings,
    /// Joins go through the leader one at a time.
    pub(super) admissions: tokio::sync::Mutex<()>,
    /// See [`Found`].
    pub(super) found: Arc<Found>,
    /// See [`Heard`].
    pub(super) heard: Arc<Heard>,
    pub(super) fenced: watch::Sender<Option<Fence>>,
    pub(super) served: Semaphore,
}

impl Core {
    pub(super) fn metrics(&self) -> RaftMetrics<u64, BasicNode> {
        self.raft.metrics().borrow().clone()
    }

    pub(super) fn identity(&self) -> Identity {
        self.identity.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) fn release(&self) -> Release {
        Release { opening: self.opening, level: self.options.level }
    }

    /// Remembers the cluster that took us in; from now on Raft's messages of that cluster are taken.
    pub(super) async fn adopt(self: &Arc<Self>, cluster: u128) -> Result<(), StoreError> {
        let identity = Identity { cluster, ..self.identity() };
        let saved = identity.clone();
        blocking(&self.options.store, move |store| saved.save(store)).await?;
        *self.identity.lock().unwrap_or_else(PoisonError::into_inner) = identity;
        self.cluster.send_replace(cluster);
        Ok(())
    }

    /// This process must stop.
    pub(super) fn fence(&self, fence: Fence) {
        self.fenced.send_if_modified(|fenced| {
            let first = fenced.is_none();
            if first {
                match &fence {
                    Fence::Left(_) => info!("{fence}"),
                    Fence::MustStop(_) => error!("this node must stop: {fence}"),
                }
                *fenced = Some(fence);
            }
            first
        });
    }

    pub(super) fn is_leader(&self) -> bool {
        self.metrics().state == ServerState::Leader
    }

    /// The leader, and where it listens, unless it is this node or unknown.
    pub(super) fn leader_address(&self) -> Option<(NodeId, String)> {
        let metrics = self.metrics();
        let leader = metrics.current_leader.filter(|&leader| leader != self.options.node.0)?;
        let known = self.found.address(&self.state.borrow(), NodeId(leader));
        let first = || metrics.membership_config.membership().get_node(&leader).map(|node| node.addr.clone());
        known.or_else(first).map(|address| (NodeId(leader), address))
    }

    /// Calls another node and reads its answer.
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

/// Waits for a change of the state, but not past `deadline`.
pub(super) async fn changed(state: &mut watch::Receiver<Arc<State>>, deadline: Instant) {
    if let Ok(Err(_)) = timeout_at(deadline, state.changed()).await {
        // The log has stopped; whoever waits is about to be stopped as well.
        tokio::time::sleep_until(deadline).await;
    }
}
