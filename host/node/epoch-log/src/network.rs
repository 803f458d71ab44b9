//! Implements the network traits of openraft: sends entries, heartbeats, votes and snapshots over a [`Wire`].

pub(crate) mod discovered;

use super::codec::{decode, encode};
use super::storage::{LogId, TypeConfig, Vote};
use super::wire::{Envelope, Kind, Wire, WireError};
use bytes::Bytes;
use discovered::DiscoveredAddresses;
use mks_logic::cluster::State;
use mks_logic::model::id::NodeId;
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, SnapshotMismatch, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, RaftMetrics, RaftNetwork, RaftNetworkFactory, SnapshotSegmentId};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tracing::debug;

/// The pause before Raft retries an unreachable node.
const UNREACHABLE_BACKOFF_MS: u64 = 200;

/// The heartbeat interval for learners. Heartbeats keep voters from starting an election, but learners never start one,
/// and there may be hundreds of them.
pub(super) const LEARNER_HEARTBEAT: Duration = Duration::from_secs(5);

/// The timeout of an AppendEntries call.
const APPEND_WAIT: Duration = Duration::from_secs(6);

/// The most learners that concurrently receive a message above [`LARGE_BYTES`]. Sending to hundreds at once would delay
/// the heartbeats to the voters.
const LARGE_AT_ONCE: usize = 16;
const LARGE_BYTES: usize = 16 << 10;

/// Only a few large messages may be in flight to Raft learners at once. A message that is unanswered for this long
/// stops counting toward that limit.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(1);

/// When each node last answered an AppendEntries call of this node.
#[derive(Debug, Default)]
pub(super) struct LastContact(Mutex<BTreeMap<NodeId, Instant>>);

impl LastContact {
    fn record(&self, node: NodeId) {
        self.0.lock().insert(node, Instant::now());
    }

    /// Whether `node` has answered within the last two learner heartbeat intervals.
    pub(super) fn is_recent(&self, node: NodeId) -> bool {
        let last_contact = self.0.lock();
        last_contact.get(&node).is_some_and(|at| at.elapsed() < 2 * LEARNER_HEARTBEAT)
    }
}

/// A subscription to openraft's metrics. It is unset until Raft has started.
pub(super) type Metrics = Arc<OnceLock<watch::Receiver<RaftMetrics<u64, BasicNode>>>>;

/// Creates a [`Connection`] for each node that openraft calls.
pub(super) struct Network {
    wire: Arc<dyn Wire>,
    /// The id of this node's cluster, or zero until this node has joined a cluster. Raft sends no messages while the id
    /// is zero.
    cluster: watch::Receiver<u128>,
    state: watch::Receiver<Arc<State>>,
    /// Raft's metrics, which list the current voters.
    metrics: Metrics,
    discovered: Arc<DiscoveredAddresses>,
    last_contact: Arc<LastContact>,
    gives_way: watch::Receiver<bool>,
    large: Arc<Semaphore>,
}

impl Network {
    pub(super) fn new(
        wire: Arc<dyn Wire>,
        cluster: watch::Receiver<u128>,
        state: watch::Receiver<Arc<State>>,
        metrics: Metrics,
        discovered: Arc<DiscoveredAddresses>,
        last_contact: Arc<LastContact>,
        gives_way: watch::Receiver<bool>,
    ) -> Self {
        Self {
            wire,
            cluster,
            state,
            metrics,
            discovered,
            last_contact,
            gives_way,
            large: Arc::new(Semaphore::new(LARGE_AT_ONCE)),
        }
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
            discovered: Arc::clone(&self.discovered),
            last_contact: Arc::clone(&self.last_contact),
            gives_way: self.gives_way.clone(),
            large: Arc::clone(&self.large),
            last_heartbeat: None,
            entries_in_flight: None,
            heartbeat_in_flight: None,
        }
    }
}

/// Sends Raft's calls to one other node.
pub(super) struct Connection {
    wire: Arc<dyn Wire>,
    cluster: watch::Receiver<u128>,
    state: watch::Receiver<Arc<State>>,
    target: NodeId,
    /// The peer's address according to Raft's membership. This address is used only until the cluster state lists an
    /// address for the peer.
    first_address: String,
    metrics: Metrics,
    discovered: Arc<DiscoveredAddresses>,
    last_contact: Arc<LastContact>,
    gives_way: watch::Receiver<bool>,
    large: Arc<Semaphore>,
    /// The last heartbeat that the peer acknowledged, and when. Used to skip redundant heartbeats to learners. Any
    /// other AppendEntries call clears it.
    last_heartbeat: Option<(Heartbeat, Instant)>,
    entries_in_flight: Option<AppendInFlight>,
    heartbeat_in_flight: Option<AppendInFlight>,
}

/// An AppendEntries call in flight.
struct AppendInFlight {
    address: String,
    vote: Vote,
    /// The id of the log entry that precedes the entries of this AppendEntries call.
    after: Option<LogId>,
    /// The last entry of the call. `None` for a heartbeat.
    last: Option<LogId>,
    committed: Option<LogId>,
    /// The task that runs the AppendEntries call. Dropping the `JoinSet` aborts the task.
    answer: JoinSet<Result<Bytes, WireError>>,
}

impl AppendInFlight {
    /// Whether the response to this call also answers `rpc`, or its first entries.
    fn answers(&self, address: &str, rpc: &AppendEntriesRequest<TypeConfig>) -> bool {
        let has_content = match rpc.entries.last() {
            Some(entry) => self.last <= Some(entry.log_id),
            None => self.committed == rpc.leader_commit,
        };
        has_content && self.address == address && self.vote == rpc.vote && self.after == rpc.prev_log_id
    }
}

/// The content of a Raft heartbeat: (the leader's term and node id, the id of the follower's last log entry, the id of
/// the last committed entry).
type Heartbeat = (Vote, Option<LogId>, Option<LogId>);

type CallError<E = openraft::error::Infallible> = RPCError<u64, BasicNode, RaftError<u64, E>>;

impl Connection {
    fn address(&self) -> String {
        self.discovered.address(&self.state.borrow(), self.target).unwrap_or_else(|| self.first_address.clone())
    }

    fn wrap(&self, message: impl Serialize) -> Result<Vec<u8>, Unreachable> {
        let cluster = *self.cluster.borrow();
        encode("control message", &Envelope { cluster, to: self.target, message }).map_err(|e| Unreachable::new(&e))
    }

    /// Sends log entries or a heartbeat to the peer, and waits for the response.
    ///
    /// openraft cancels and retries this call after one heartbeat interval, which is too short for large entries and
    /// long links. So the RPC runs in its own task, and a retry waits for that task instead of resending.
    #[expect(clippy::result_large_err, reason = "the error is that of openraft")]
    async fn send(&mut self, rpc: AppendEntriesRequest<TypeConfig>) -> Result<AppendEntriesResponse<u64>, CallError> {
        let last = rpc.entries.last().map(|entry| entry.log_id);
        // Entries make a heartbeat obsolete. But a heartbeat between two retries must not cancel the entries.
        let heartbeat = self.heartbeat_in_flight.take();
        let earlier = if last.is_some() { self.entries_in_flight.take() } else { heartbeat };
        let address = self.address();
        let sending = match earlier.filter(|earlier| earlier.answers(&address, &rpc)) {
            Some(sending) => sending,
            None => AppendInFlight {
                address,
                vote: rpc.vote,
                after: rpc.prev_log_id,
                last,
                committed: rpc.leader_commit,
                answer: self.begin(rpc)?,
            },
        };
        let sent = sending.last;
        let in_flight = if last.is_some() { &mut self.entries_in_flight } else { &mut self.heartbeat_in_flight };
        let answer = in_flight.insert(sending).answer.join_next().await;
        *in_flight = None;
        let answer = decode_response(answer.and_then(Result::ok).unwrap_or(Err(WireError::Timeout)))?;
        self.last_contact.record(self.target);
        match answer {
            AppendEntriesResponse::Success if sent < last => Ok(AppendEntriesResponse::PartialSuccess(sent)),
            answer => Ok(answer),
        }
    }

    fn begin(&self, rpc: AppendEntriesRequest<TypeConfig>) -> Result<JoinSet<Result<Bytes, WireError>>, Unreachable> {
        let wire = Arc::clone(&self.wire);
        let address = self.address();
        let body = self.wrap(rpc)?;
        let waits = (body.len() > LARGE_BYTES && !self.votes()).then(|| Arc::clone(&self.large));
        let mut answer = JoinSet::new();
        answer.spawn(async move {
            let permit = match waits {
                Some(large) => large.acquire_owned().await.ok(),
                None => None,
            };
            let mut call = wire.call(&address, Kind::Append, body, APPEND_WAIT);
            if let Ok(answer) = timeout(PERMIT_HOLD_MAX, &mut call).await {
                return answer;
            }
            // This learner is slow, and may be down. Release its permit early, so that it doesn't block large messages
            // to other learners.
            drop(permit);
            call.await
        });
        Ok(answer)
    }

    /// Waits while this leader gives way. Each of its messages would keep the peer from voting for another node.
    async fn hold_back(&mut self) -> Result<(), Unreachable> {
        self.gives_way.wait_for(|gives_way| !gives_way).await.map(drop).map_err(|e| Unreachable::new(&e))
    }

    /// Whether the peer of this connection is a Raft voter. True while Raft's membership is unknown.
    fn votes(&self) -> bool {
        let Some(metrics) = self.metrics.get() else { return true };
        metrics.borrow().membership_config.membership().voter_ids().any(|voter| voter == self.target.0)
    }
}

/// Decodes a response. Every error becomes `Unreachable`, so that Raft backs off and retries: all its messages are
/// idempotent.
fn decode_response<A: DeserializeOwned>(answer: Result<Bytes, WireError>) -> Result<A, Unreachable> {
    let answer = answer.map_err(|e| Unreachable::new(&e))?;
    decode("control answer", &answer).map_err(|e| Unreachable::new(&e))
}

impl RaftNetwork<TypeConfig> for Connection {
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, CallError> {
        self.hold_back().await?;
        if !rpc.entries.is_empty() {
            self.last_heartbeat = None;
            return self.send(rpc).await;
        }
        let heartbeat = (rpc.vote, rpc.prev_log_id, rpc.leader_commit);
        let known = self
            .last_heartbeat
            .filter(|(last_heartbeat, at)| *last_heartbeat == heartbeat && at.elapsed() < LEARNER_HEARTBEAT);
        if known.is_some() && !self.votes() {
            return Ok(AppendEntriesResponse::Success);
        }
        self.last_heartbeat = None;
        let answer = self.send(rpc).await?;
        if let AppendEntriesResponse::Success = answer {
            self.last_heartbeat = Some((heartbeat, Instant::now()));
        }
        Ok(answer)
    }

    async fn install_snapshot(
        &mut self,
        rpc: InstallSnapshotRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, CallError<InstallSnapshotError>> {
        self.hold_back().await?;
        let piece = |offset| SnapshotSegmentId { id: rpc.meta.snapshot_id.clone(), offset };
        let (expect, got) = (piece(0), piece(rpc.offset));
        let address = self.address();
        let body = self.wrap(rpc)?;
        match self.wire.call(&address, Kind::Snapshot, body, option.hard_ttl()).await {
            // A follower that restarts during a snapshot transfer loses the earlier chunks, and refuses the next chunk.
            // Report the refusal as `SnapshotMismatch`, because only that error makes openraft resend the whole
            // snapshot.
            Err(WireError::Refused(reason)) if got.offset > 0 => {
                debug!(node = %self.target, reason, "a chunk of a snapshot was refused, so the snapshot is sent again \
                                                     from the beginning");
                let mismatch = InstallSnapshotError::SnapshotMismatch(SnapshotMismatch { expect, got });
                Err(RPCError::RemoteError(RemoteError::new(self.target.0, RaftError::APIError(mismatch))))
            }
            answer => Ok(decode_response(answer)?),
        }
    }

    async fn vote(&mut self, rpc: VoteRequest<u64>, option: RPCOption) -> Result<VoteResponse<u64>, CallError> {
        let address = self.address();
        let body = self.wrap(rpc)?;
        Ok(decode_response(self.wire.call(&address, Kind::Vote, body, option.hard_ttl()).await)?)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(Duration::from_millis(UNREACHABLE_BACKOFF_MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::BoxFuture;

    /// Rejects every snapshot chunk, like a node that has restarted and lost the earlier chunks.
    struct RestartedPeer;

    impl Wire for RestartedPeer {
        fn call<'a>(&'a self, _: &'a str, _: Kind, _: Vec<u8>, _: Duration) -> BoxFuture<'a, Result<Bytes, WireError>> {
            Box::pin(async { Err(WireError::Refused("snapshot segment id mismatch".to_owned())) })
        }
    }

    #[tokio::test]
    async fn a_snapshot_whose_receiver_was_restarted_is_sent_from_the_beginning() {
        let (cluster, state) = (watch::Sender::new(1), watch::Sender::new(Arc::default()));
        let (cluster, state) = (cluster.subscribe(), state.subscribe());
        let mut network = Network::new(
            Arc::new(RestartedPeer),
            cluster,
            state,
            Metrics::default(),
            Arc::default(),
            Arc::default(),
            watch::channel(false).1,
        );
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
        // `SnapshotMismatch` restarts the transfer, which is pointless at the first chunk. So expect `Unreachable`.
        assert!(matches!(send(0).await, Err(RPCError::Unreachable(_))));
    }
}
