//! The messages of the epoch log, and the transport trait that carries them as authenticated unary calls.
//!
//! An address may pass to another node, which must not answer Raft messages meant for the old one. So each Raft message
//! names its cluster and its recipient.

use super::codec::{CodecError, decode, decode_extended};
use super::storage::{Acknowledged, LogId, TypeConfig, Vote};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_logic::cluster::{Addresses, Applied, BootIds, Entry, Refusal};
use mks_logic::model::id::{Incarnation, NodeId};
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest, VoteResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::timeout;

/// The timeout of a probe. The first call to a node takes four round trips: TCP, TLS, the challenge, and the call.
pub(super) const PROBE_WAIT: Duration = Duration::from_secs(3);

/// The transport for calls to other nodes. Nodes use gRPC, and tests call in memory.
pub trait Wire: Send + Sync + 'static {
    /// Sends one call to `address` and waits up to `timeout` for the response.
    fn call<'a>(
        &'a self,
        address: &'a str,
        kind: Kind,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Bytes, WireError>>;

    /// Whether the machine at `address` accepts a connection. It does that for a hung process too.
    fn is_listening<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    /// Whether `address` leads to this node itself. The check drops pending connections on the peer port, so call it
    /// only before Raft and the peer server start.
    fn is_own<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }
}

/// Why a call to another node failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The call was not delivered, so it had no effect.
    #[error("can't reach {address}: {reason}")]
    Unreachable {
        address: String,
        /// The transport's error message.
        reason: String,
    },
    /// No response arrived in time. The call may have taken effect.
    #[error("no answer in time")]
    Timeout,
    /// The connection closed before the response. The call may have taken effect.
    #[error("{address} did not answer: {reason}")]
    Broken {
        address: String,
        /// The transport's error message.
        reason: String,
    },
    /// The other node rejected the call, with this error message.
    #[error("{0}")]
    Refused(String),
}

/// The type of a call's body. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u32)]
pub enum Kind {
    /// Raft's AppendEntries request, which carries log entries or serves as a heartbeat.
    Append = 1,
    /// Raft: a candidate requests a vote. With the lowest vote, the call is a probe and changes nothing.
    Vote = 2,
    /// Raft: a chunk of a snapshot.
    Snapshot = 3,
    /// A follower forwards a proposed log entry to the leader.
    Propose = 4,
    /// A node requests to join the cluster, at its first start or after a restart.
    Join = 5,
    /// Requests the recipient's node id, cluster id and release.
    Status = 6,
    /// A member that hears no leader requests the recipient's cluster state.
    Fetch = 7,
    /// A node that has lost its epoch log, or that the cluster refuses, asks about its rebuild.
    Rebuild = 8,
    /// A step of a recovery.
    Recovery = 9,
}

impl TryFrom<u32> for Kind {
    type Error = ServeError;

    fn try_from(kind: u32) -> Result<Self, ServeError> {
        let all = [Self::Append, Self::Vote, Self::Snapshot, Self::Propose, Self::Join, Self::Status, Self::Fetch];
        let mut all = all.into_iter().chain([Self::Rebuild, Self::Recovery]);
        all.find(|known| *known as u32 == kind).ok_or(ServeError::UnknownKind(kind))
    }
}

/// Decodes `body` as a call of this kind and discards the result. For fuzz tests.
///
/// # Errors
/// [`ServeError::Malformed`].
#[doc(hidden)]
pub fn try_read(kind: Kind, body: &[u8]) -> Result<(), ServeError> {
    fn read<T: DeserializeOwned>(body: &[u8]) -> Result<(), ServeError> {
        Ok(decode::<T>("control message", body).map(drop)?)
    }
    match kind {
        Kind::Append => read::<Envelope<AppendEntriesRequest<TypeConfig>>>(body),
        Kind::Vote => read::<Envelope<VoteRequest<u64>>>(body),
        Kind::Snapshot => read::<Envelope<InstallSnapshotRequest<TypeConfig>>>(body),
        Kind::Propose => read::<Propose>(body),
        Kind::Join => Ok(decode_extended::<Join, Release>("join", body).map(drop)?),
        Kind::Status => Ok(()),
        Kind::Fetch => read::<Fetch>(body),
        Kind::Rebuild => read::<RebuildCall>(body),
        Kind::Recovery => read::<RecoveryCall>(body),
    }
}

/// Why this node rejected a call. The call had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServeError {
    /// This release does not know the kind of the call.
    #[error("unknown control message of kind {0}; the other node may run a newer release")]
    UnknownKind(u32),
    /// The body can't be decoded as a message of its kind.
    #[error("malformed control message: {0}")]
    Malformed(String),
    /// The body is larger than any valid message.
    #[error("a control message is {bytes} bytes, the limit is {max}")]
    TooLarge { bytes: u64, max: u64 },
    /// The sender belongs to another cluster, or this node has not joined a cluster yet.
    #[error("this node belongs to {ours}, but the message is for {theirs}")]
    OtherCluster {
        /// The human-readable id of this node's cluster.
        ours: String,
        /// The human-readable id of the sender's cluster.
        theirs: String,
    },
    /// The message is for another node, which had this node's address before.
    #[error("this is {ours}, but the message is for {theirs}")]
    OtherNode {
        /// The id of this node.
        ours: NodeId,
        /// The node that the message is addressed to.
        theirs: NodeId,
    },
    /// This node already serves its maximum of concurrent calls.
    #[error("busy with {0} control calls, try again")]
    Busy(usize),
    #[error("the epoch log of this node waits for its disk")]
    Stalled,
    /// Raft has stopped on this node.
    #[error("the epoch log of this node has stopped: {0}")]
    Stopped(String),
}

impl From<CodecError> for ServeError {
    fn from(error: CodecError) -> Self {
        Self::Malformed(error.to_string())
    }
}

/// A Raft RPC message between members, wrapped with the id of the sender's cluster and the id of the recipient.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Envelope<T> {
    pub(super) cluster: u128,
    pub(super) to: NodeId,
    pub(super) message: T,
}

/// Asks a node for its view of the log. No candidate has so low a vote, so Raft refuses it, and still answers with
/// its own vote and its last entry.
pub(super) fn probe_request() -> VoteRequest<u64> {
    VoteRequest::new(Vote::default(), None)
}

/// The response to a [`probe_request`].
#[derive(Debug)]
pub(super) struct Probed {
    pub(super) raft: VoteResponse<u64>,
    /// `None` from releases before 0.3.0, which may still vote while the upgraded members wait for them.
    pub(super) view: Option<LogView>,
}

/// What a node appends to its response to a probe.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct LogView {
    /// Whether the node leads, hears a leader, or waits for the outcome of an election.
    pub(super) has_leader: bool,
    /// Whether the node's disk keeps it from storing votes and entries.
    pub(super) is_stalled: bool,
    /// The last entry that the node's cluster state includes.
    pub(super) applied: Option<LogId>,
}

/// A request for the cluster state, with the id of a member: that of the sender, once it has joined. The response is
/// the encoded state, or `None` if that node is no member in it.
pub(super) type Fetch = Envelope<NodeId>;

/// A call about the rebuild of the calling node. It has no envelope, because that node may not know its cluster.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum RebuildCall {
    /// The response is whether an operator has asked for the rebuild.
    IsRequested(NodeId),
    /// The response is a [`Permit`].
    Permit(NodeId),
}

/// A call between the survivors of a lost majority. The response is an encoded state, or `None`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum RecoveryCall {
    /// Asks for the state after all entries that the recipient has, also those that it does not know as committed.
    LastState(Envelope<()>),
    /// Orders the recipient to begin a new log with this encoded state.
    Begin(Envelope<Vec<u8>>),
    /// Asks for the state of a later log that waits for the caller, which still follows `log`.
    Follow { log: u128, node: NodeId, directory: u128 },
    /// Asks what the recipient's store lacks, if its rebuild waits for the log. The response encodes that scope instead
    /// of a state. Known from level 9 on.
    Lacks(Envelope<()>),
}

/// Whether a node that has lost its epoch log may take part in Raft again.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Permit {
    /// The encoded cluster state, and a bound on all that the node can have acknowledged.
    Given {
        state: Vec<u8>,
        acknowledged: Acknowledged,
    },
    /// The recipient is no leader, or has no majority. `leader` is the address of the leader that it knows.
    Later {
        leader: Option<String>,
    },
    Refused(String),
}

/// A log entry that a node forwards to the leader. The recipient never forwards it further; the sender retries instead.
pub(super) type Propose = Envelope<Entry>;

/// The response to a log entry that was forwarded to the leader.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Proposed {
    /// The entry was committed at `index`, and applying it returned `result`.
    Applied { result: Result<Applied, Refusal>, index: u64 },
    /// The node that received the proposal is not the Raft leader, or has no majority. The proposed entry is not in the
    /// epoch log.
    NotNow,
    /// Raft did not commit and apply the proposed entry before the timeout. The entry may still be committed later.
    Unconfirmed,
}

/// A node's request to be admitted to the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Join {
    /// The joining node's cluster id, or zero if its data directory belongs to no cluster yet.
    pub(super) cluster: u128,
    pub(super) node: NodeId,
    pub(super) directory: u128,
    pub(super) boot_id: u128,
    pub(super) addresses: Addresses,
    pub(super) zone: String,
    pub(super) weight: u32,
    /// True if a Raft follower has forwarded this join request. A join request is forwarded at most once.
    pub(super) forwarded: bool,
    pub(super) boot_ids: BootIds,
}

/// The response to a join request.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Joined {
    /// The cluster has admitted the joining node.
    Admitted { cluster: u128, incarnation: Incarnation },
    /// The cluster has permanently rejected the node's join request.
    Refused(Refused),
    /// The node should retry its join request later. The string is the reason.
    Later(String),
}

/// Why a node is permanently rejected.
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

/// The response to a status request: the responding node's id and cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Status {
    pub(super) node: NodeId,
    /// The responding node's cluster id, or zero if it has not joined a cluster yet.
    pub(super) cluster: u128,
}

/// Requests the status of the node at `address`.
pub(super) async fn request_status(
    wire: &dyn Wire,
    address: &str,
    limit: Duration,
) -> Result<(Status, Process), WireError> {
    let answer = timeout(limit, wire.call(address, Kind::Status, Vec::new(), limit)).await;
    let body = answer.unwrap_or(Err(WireError::Timeout))?;
    decode_extended("status", &body)
        .map_err(|error| WireError::Broken { address: address.to_owned(), reason: error.to_string() })
}

/// Extra data about the responding process, appended to a [`Status`] response. Nodes that run the oldest release don't
/// send it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) release: Release,
    /// The addresses at which the responding node has reached other members, where these differ from the addresses in
    /// its epoch log.
    pub(super) others: Vec<String>,
}

/// What a node's software supports, appended to its [`Join`] request. Without it, the oldest protocol version (level 0)
/// is assumed.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Release {
    /// The random id that the node's process chose at startup.
    pub(super) boot_id: u128,
    /// The highest feature level (protocol version) that the joining node's software supports.
    pub(super) level: u32,
}
