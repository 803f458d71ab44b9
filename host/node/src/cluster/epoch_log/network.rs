//! Implements the network traits of openraft: sends entries, heartbeats, votes and snapshots over a [`Wire`].

use super::codec::{decode, encode};
use super::found::Found;
use super::storage::{LogId, TypeConfig, Vote};
use super::wire::{Kind, Sealed, Wire, WireError};
use bytes::Bytes;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, SnapshotMismatch, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, RaftMetrics, RaftNetwork, RaftNetworkFactory, SnapshotSegmentId};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::debug;

/// A node that can't be reached is tried again after this long, milliseconds.
const UNREACHABLE_BACKOFF_MS: u64 = 200;

/// A learner hears only so often that there is nothing new. Raft's heartbeats keep voters from standing for election; a
/// learner never does, and there may be hundreds of them.
const LEARNER_SILENCE: Duration = Duration::from_secs(5);

/// What entries may take on their way to another node.
const ENTRIES_WAIT: Duration = Duration::from_secs(6);

/// Learners that get entries of more than [`LARGE_BYTES`] at a time: what hundreds of them are sent at once keeps the
/// voters from hearing of their leader.
const LARGE_AT_ONCE: usize = 16;
const LARGE_BYTES: usize = 16 << 10;

/// Whoever takes longer for them does so beside the others.
const TURN_MAX: Duration = Duration::from_secs(1);

/// When other nodes last answered this one as the leader of Raft.
#[derive(Debug, Default)]
pub(super) struct Heard(Mutex<BTreeMap<NodeId, Instant>>);

impl Heard {
    fn note(&self, node: NodeId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(node, Instant::now());
    }

    /// Whether a node has answered when it was last asked, or may not have been asked since.
    pub(super) fn lately(&self, node: NodeId) -> bool {
        let heard = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        heard.get(&node).is_some_and(|at| at.elapsed() < 2 * LEARNER_SILENCE)
    }
}

/// What Raft says of itself, once it has started.
pub(super) type Metrics = Arc<OnceLock<watch::Receiver<RaftMetrics<u64, BasicNode>>>>;

/// The network as openraft sees it.
pub(super) struct Network {
    wire: Arc<dyn Wire>,
    /// Ours; zero while we have none, when nothing is sent.
    cluster: watch::Receiver<u128>,
    state: watch::Receiver<Arc<State>>,
    /// Says who votes.
    metrics: Metrics,
    found: Arc<Found>,
    heard: Arc<Heard>,
    large: Arc<Semaphore>,
}

impl Network {
    pub(super) fn new(
        wire: Arc<dyn Wire>,
        cluster: watch::Receiver<u128>,
        state: watch::Receiver<Arc<State>>,
        metrics: Metrics,
        (found, heard): (Arc<Found>, Arc<Heard>),
    ) -> Self {
        Self { wire, cluster, state, metrics, found, heard, large: Arc::new(Semaphore::new(LARGE_AT_ONCE)) }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Connection {
        Connection {
            wire: Arc::clone(&self.wire),
            cluster: self.cluster.clone(),
            state: self.state.clone(),
            target: NodeId(target),
            first_address: node.addr.clone(),
            metrics: Arc::clone(&self.metrics),
            found: Arc::clone(&self.found),
            heard: Arc::clone(&self.heard),
            large: Arc::clone(&self.large),
            told: None,
            sending: None,
        }
    }
}

/// Calls from Raft to one other node.
pub(super) struct Connection {
    wire: Arc<dyn Wire>,
    cluster: watch::Receiver<u128>,
    state: watch::Receiver<Arc<State>>,
    target: NodeId,
    /// As Raft's membership has it: used until the state knows better.
    first_address: String,
    metrics: Metrics,
    found: Arc<Found>,
    heard: Arc<Heard>,
    large: Arc<Semaphore>,
    /// The last heartbeat that was answered, and when, if nothing was sent since.
    told: Option<(Heartbeat, Instant)>,
    sending: Option<Sending>,
}

/// Entries on their way to the other node.
struct Sending {
    vote: Vote,
    /// The entry before them.
    after: Option<LogId>,
    last: LogId,
    /// One task, which ends with this.
    answer: JoinSet<Result<Bytes, WireError>>,
}

/// All that a call without entries says: who leads, the last entry that the other node has, and the last one that
/// counts.
type Heartbeat = (Vote, Option<LogId>, Option<LogId>);

type CallError<E = openraft::error::Infallible> = RPCError<u64, BasicNode, RaftError<u64, E>>;

impl Connection {
    async fn call<M, A, E>(&self, kind: Kind, message: M, option: &RPCOption) -> Result<A, CallError<E>>
    where
        M: Serialize,
        A: DeserializeOwned,
        E: std::error::Error,
    {
        let (address, body) = (self.address(), self.seal(message)?);
        Ok(read(self.wire.call(&address, kind, body, option.hard_ttl()).await)?)
    }

    fn address(&self) -> String {
        self.found.address(&self.state.borrow(), self.target).unwrap_or_else(|| self.first_address.clone())
    }

    fn seal(&self, message: impl Serialize) -> Result<Vec<u8>, Unreachable> {
        let cluster = *self.cluster.borrow();
        encode("control message", &Sealed { cluster, to: self.target, message }).map_err(|e| Unreachable::new(&e))
    }

    /// Sends entries, and waits for as long as Raft does.
    ///
    /// That is one heartbeat, after which it begins again with the same entries; a large one on its way to hundreds of
    /// nodes takes longer. So what is under way goes on, and the next try waits for the rest of it.
    async fn send(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        last: LogId,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        let (vote, after) = (rpc.vote, rpc.prev_log_id);
        let is_same = |sending: &Sending| (sending.vote, sending.after) == (vote, after) && sending.last <= last;
        let sending = match self.sending.take().filter(is_same) {
            Some(sending) => sending,
            None => Sending { vote, after, last, answer: self.begin(rpc)? },
        };
        let sent = sending.last;
        let answer = self.sending.insert(sending).answer.join_next().await;
        self.sending = None;
        let answer = read(answer.and_then(Result::ok).unwrap_or(Err(WireError::Timeout)))?;
        self.heard.note(self.target);
        match answer {
            AppendEntriesResponse::Success if sent < last => Ok(AppendEntriesResponse::PartialSuccess(Some(sent))),
            answer => Ok(answer),
        }
    }

    fn begin(&self, rpc: AppendEntriesRequest<TypeConfig>) -> Result<JoinSet<Result<Bytes, WireError>>, Unreachable> {
        let (wire, address, body) = (Arc::clone(&self.wire), self.address(), self.seal(rpc)?);
        let waits = (body.len() > LARGE_BYTES && !self.votes()).then(|| Arc::clone(&self.large));
        let mut answer = JoinSet::new();
        answer.spawn(async move {
            let turn = match waits {
                Some(large) => large.acquire_owned().await.ok(),
                None => None,
            };
            let mut call = wire.call(&address, Kind::Append, body, ENTRIES_WAIT);
            if let Ok(answer) = timeout(TURN_MAX, &mut call).await {
                return answer;
            }
            // Whoever is off holds nobody else up.
            drop(turn);
            call.await
        });
        Ok(answer)
    }

    /// Whether the other node votes, or may.
    fn votes(&self) -> bool {
        let Some(metrics) = self.metrics.get() else { return true };
        metrics.borrow().membership_config.membership().voter_ids().any(|voter| voter == self.target.0)
    }
}

/// Whatever went wrong, Raft shall wait a moment and try again: all of its messages may be repeated.
fn read<A: DeserializeOwned>(answer: Result<Bytes, WireError>) -> Result<A, Unreachable> {
    let answer = answer.map_err(|e| Unreachable::new(&e))?;
    decode("control answer", &answer).map_err(|e| Unreachable::new(&e))
}

impl RaftNetwork<TypeConfig> for Connection {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        if let Some(last) = rpc.entries.last().map(|entry| entry.log_id) {
            self.told = None;
            return self.send(rpc, last).await;
        }
        let heartbeat = (rpc.vote, rpc.prev_log_id, rpc.leader_commit);
        let known = self.told.filter(|(told, at)| *told == heartbeat && at.elapsed() < LEARNER_SILENCE);
        if known.is_some() && !self.votes() {
            return Ok(AppendEntriesResponse::Success);
        }
        self.told = None;
        let answer = self.call(Kind::Append, rpc, &option).await?;
        self.heard.note(self.target);
        if let AppendEntriesResponse::Success = answer {
            self.told = Some((heartbeat, Instant::now()));
        }
        Ok(answer)
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, CallError<InstallSnapshotError>> {
        let piece = |offset| SnapshotSegmentId { id: rpc.meta.snapshot_id.clone(), offset };
        let (expect, got) = (piece(0), piece(rpc.offset));
        let (address, body) = (self.address(), self.seal(rpc)?);
        match self.wire.call(&address, Kind::Snapshot, body, option.hard_ttl()).await {
            // A node that was started again has lost the pieces before this one. openraft sends the snapshot from the
            // beginning only if it gets exactly this error.
            Err(WireError::Refused(reason)) if got.offset > 0 => {
                debug!(node = %self.target, reason, "a piece of a snapshot was refused: it is sent from the beginning");
                let mismatch = InstallSnapshotError::SnapshotMismatch(SnapshotMismatch { expect, got });
                Err(RPCError::RemoteError(RemoteError::new(self.target.0, RaftError::APIError(mismatch))))
            }
            answer => Ok(read(answer)?),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, option: RPCOption) -> Result<VoteResponse<u64>, CallError> {
        self.call(Kind::Vote, rpc, &option).await
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(Duration::from_millis(UNREACHABLE_BACKOFF_MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::BoxFuture;

    /// Has lost what came before, as after a restart.
    struct Forgetful;

    impl Wire for Forgetful {
        fn call<'a>(&'a self, _: &'a str, _: Kind, _: Vec<u8>, _: Duration) -> BoxFuture<'a, Result<Bytes, WireError>> {
            Box::pin(async { Err(WireError::Refused("snapshot segment id mismatch".to_owned())) })
        }
    }

    #[tokio::test]
    async fn a_snapshot_whose_receiver_was_restarted_is_sent_from_the_beginning() {
        let (cluster, state) = (watch::Sender::new(1), watch::Sender::new(Arc::default()));
        let (cluster, state) = (cluster.subscribe(), state.subscribe());
        let mut network = Network::new(Arc::new(Forgetful), cluster, state, Metrics::default(), Default::default());
        let mut connection = network.new_client(3, &BasicNode::new("node3:1")).await;
        let meta = openraft::SnapshotMeta { snapshot_id: "1-1-9".to_owned(), ..Default::default() };
        let mut send = async |offset| {
            let (vote, meta) = (Vote::new(1, 1), meta.clone());
            let piece = InstallSnapshotRequest { vote, meta, offset, data: vec![0], done: false };
            connection.install_snapshot(piece, RPCOption::new(Duration::from_secs(1))).await
        };
        let error = send(1 << 20).await.unwrap_err();
        let RPCError::RemoteError(RemoteError { source: RaftError::APIError(mismatch), .. }) = &error else {
            panic!("{error:?}")
        };
        let InstallSnapshotError::SnapshotMismatch(SnapshotMismatch { expect, got }) = mismatch;
        assert_eq!((expect.offset, got.offset), (0, 1 << 20));
        // There is nothing to begin again with.
        assert!(matches!(send(0).await, Err(RPCError::Unreachable(_))));
    }
}
