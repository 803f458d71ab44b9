//! What the nodes of the epoch log say to each other, and the little that it needs from the network.
//!
//! Every message is one unary call: a kind, a body, an answer. Who may call at all is settled below, by the cluster
//! key. Raft's own messages name the cluster besides, so that a node that strayed in from another one changes nothing,
//! and whom they are for, so that nobody votes in the place of another node whose address it has now.

use super::codec::{CodecError, decode, decode_grown};
use super::storage::TypeConfig;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_logic::cluster::{Addresses, Applied, Entry, Openings, Refusal};
use mks_logic::model::id::{Incarnation, NodeId};
use openraft::raft::{AppendEntriesRequest, InstallSnapshotRequest, VoteRequest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::timeout;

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
