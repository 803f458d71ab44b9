//! What the nodes of the epoch log say to each other, and the little that it needs from the network.
//!
//! Every message is one unary call: a kind, a body, an answer. Who may call at all is settled below, by the cluster
//! key. Raft's own messages name the cluster besides, so that a node that strayed in from another one changes nothing,
//! and whom they are for, so that nobody votes in the place of another node whose address it has now.

use super::addresses::Found;
use super::codec::{CodecError, decode, decode_grown, encode};
use super::storage::{LogId, TypeConfig, Vote};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_logic::cluster::{Addresses, Applied, Entry, Openings, Refusal, State};
use mks_logic::id::{Incarnation, NodeId};
use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError, SnapshotMismatch, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, RaftMetrics, RaftNetwork, RaftNetworkFactory, SnapshotSegmentId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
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

/// Calls to other nodes: the peer module does it over gRPC, tests in memory.
pub trait Wire: Send + Sync + 'static {
    /// Sends one call to `address` and waits for the answer, `timeout` at most.
    fn call<'a>(
        &'a self,
        address: &'a str,
        kind: Kind,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, WireError>>;

    /// Whether the address leads to this node itself. Only known before the log has started.
    fn is_own<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }
}

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// It was never delivered: nothing happened there.
    #[error("can't reach {address}: {reason}")]
    Unreachable {
        /// Where.
        address: String,
        /// As the network says it.
        reason: String,
    },
    /// No answer came in time: nobody knows what happened there.
    #[error("no answer in time")]
    Timeout,
    /// The connection ended before the answer: nobody knows what happened there.
    #[error("{address} did not answer: {reason}")]
    Broken {
        /// Where.
        address: String,
        /// As the network says it.
        reason: String,
    },
    /// The other node answered with an error: see [`ServeError`].
    #[error("{0}")]
    Refused(String),
}

/// What the body of a call is. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Kind {
    /// Raft: entries, or a heartbeat.
    Append = 1,
    /// Raft: a candidate asks for a vote.
    Vote = 2,
    /// Raft: a piece of a snapshot.
    Snapshot = 3,
    /// An entry on its way to the leader.
    Propose = 4,
    /// A node wants in, for the first time or again.
    Join = 5,
    /// Who are you?
    Status = 6,
}

impl TryFrom<u32> for Kind {
    type Error = ServeError;

    fn try_from(kind: u32) -> Result<Self, ServeError> {
        let all = [Self::Append, Self::Vote, Self::Snapshot, Self::Propose, Self::Join, Self::Status];
        all.into_iter().find(|known| *known as u32 == kind).ok_or(ServeError::UnknownKind(kind))
    }
}

/// Reads `body` as a call of this kind and forgets it: for those who try bytes that nobody would send.
///
/// # Errors
/// [`ServeError::Malformed`].
#[doc(hidden)]
pub fn try_read(kind: Kind, body: &[u8]) -> Result<(), ServeError> {
    fn read<T: DeserializeOwned>(body: &[u8]) -> Result<(), ServeError> {
        Ok(decode::<T>("control message", body).map(drop)?)
    }
    match kind {
        Kind::Append => read::<Sealed<AppendEntriesRequest<TypeConfig>>>(body),
        Kind::Vote => read::<Sealed<VoteRequest<u64>>>(body),
        Kind::Snapshot => read::<Sealed<InstallSnapshotRequest<TypeConfig>>>(body),
        Kind::Propose => read::<Propose>(body),
        Kind::Join => Ok(decode_grown::<Join, Release>("join", body).map(drop)?),
        Kind::Status => Ok(()),
    }
}

/// Why a call was not served. Nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServeError {
    /// A kind that this version does not know.
    #[error("unknown control message of kind {0}; the other node may run a newer release")]
    UnknownKind(u32),
    /// The body is no message of that kind.
    #[error("malformed control message: {0}")]
    Malformed(String),
    /// The body is larger than any honest one.
    #[error("a control message is {bytes} bytes, the limit is {max}")]
    TooLarge {
        /// Its size.
        bytes: u64,
        /// The limit.
        max: u64,
    },
    /// The sender belongs to another cluster, or this node to none yet.
    #[error("this node belongs to {ours}, but the message is for {theirs}")]
    OtherCluster {
        /// For people.
        ours: String,
        /// For people.
        theirs: String,
    },
    /// It listens where another node did.
    #[error("this is {ours}, but the message is for {theirs}")]
    OtherNode {
        /// This one.
        ours: NodeId,
        /// The other one.
        theirs: NodeId,
    },
    /// More calls than this node serves at a time.
    #[error("busy with {0} control calls, try again")]
    Busy(usize),
    /// Raft can't go on here.
    #[error("the epoch log of this node has stopped: {0}")]
    Stopped(String),
}

impl From<CodecError> for ServeError {
    fn from(error: CodecError) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// A message between members: whose cluster, for whom, and what.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Sealed<T> {
    pub(super) cluster: u128,
    pub(super) to: NodeId,
    pub(super) message: T,
}

/// See [`Kind::Propose`]. It is not handed on again: one hop, or the sender asks somebody else.
pub(super) type Propose = Sealed<Entry>;

/// The answer to [`Kind::Propose`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Proposed {
    /// The entry is in the log at `index`, and this is what applying it gave.
    Applied { result: Result<Applied, Refusal>, index: u64 },
    /// Not the leader, or a leader without a majority. The entry is not in the log.
    NotNow,
    /// It is in the log of a leader that could not confirm it in time.
    Unconfirmed,
}

/// See [`Kind::Join`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Join {
    /// Zero for a directory that belongs to none yet.
    pub(super) cluster: u128,
    pub(super) node: NodeId,
    pub(super) directory: u128,
    pub(super) opening: u128,
    pub(super) addresses: Addresses,
    pub(super) zone: String,
    pub(super) weight: u32,
    /// It came through a member that is not the leader, and is not handed on again.
    pub(super) handed_on: bool,
    pub(super) openings: Openings,
}

/// The answer to [`Kind::Join`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Joined {
    /// In.
    In { cluster: u128, incarnation: Incarnation },
    /// Never, and why.
    Refused(Refused),
    /// Not yet, and why.
    Later(String),
}

/// Why a node can't join, whatever it tries.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
pub(super) enum Refused {
    #[error(
        "this data directory belongs to cluster {theirs:032x}, but the nodes of --join belong to cluster {ours:032x}. \
         Correct the addresses; to move the node to that cluster, give it an empty data directory"
    )]
    OtherCluster { ours: u128, theirs: u128 },
    #[error(transparent)]
    Entry(#[from] Refusal),
}

/// The answer to [`Kind::Status`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) node: NodeId,
    /// Zero: none yet.
    pub(super) cluster: u128,
}

/// Asks who answers at an address.
pub(super) async fn ask_status(
    wire: &dyn Wire,
    address: &str,
    limit: Duration,
) -> Result<(Status, Process), WireError> {
    let answer = timeout(limit, wire.call(address, Kind::Status, Vec::new(), limit)).await;
    let body = answer.unwrap_or(Err(WireError::Timeout))?;
    decode_grown("status", &body)
        .map_err(|error| WireError::Broken { address: address.to_owned(), reason: error.to_string() })
}

/// Follows a [`Status`]. The first release does not send it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) release: Release,
    /// Where it has found other members: peer addresses to ask as well.
    pub(super) others: Vec<String>,
}

/// Follows a [`Join`]. The first release does not send it, which reads as level 0.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Release {
    /// Random name of the process's opening of its data directory.
    pub(super) opening: u128,
    /// The highest level that it supports.
    pub(super) level: u32,
}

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
