//! Requests of clients, and their answers.

use crate::context::Context;
use crate::id::{Key, KeyspaceId, NodeId, PartitionId};
use crate::page::{Listed, Listing};
use crate::port::{Durability, TypeError};
use crate::session::Session;
use crate::time::Hlc;
use crate::version::Version;
use crate::watch::{Poll, Polled};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// A client's request with its options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// What to do.
    pub operation: Operation,
    /// R of a read or W of a write. `None`: as the keyspace has it.
    pub quorum: Option<u8>,
    /// Durability of a write. `None`: as the keyspace has it.
    pub durability: Option<Durability>,
    /// How long the client waits, milliseconds. `None`: the node's default.
    pub deadline_ms: Option<u64>,
    /// Lifetime of a put, milliseconds. `None`: as the keyspace has it. Zero: the value does not expire.
    pub ttl_ms: Option<u64>,
    /// When the value of a put expires, Unix milliseconds. It goes before `ttl_ms`. Zero: the value does not expire.
    pub expires_ms: Option<u64>,
    /// Chosen by the client, so that a write that it sends to the same node again counts once.
    pub request_id: Option<u128>,
    /// The client sent this request before, to this node or to another one.
    pub retried: bool,
    /// For a put or a delete in a causal keyspace: the context of the read that it follows. The write supersedes those
    /// versions. Items of a batch have their own. `None`: it supersedes none.
    pub context: Option<Context>,
    /// For writes: use a sloppy quorum, where fallback nodes count towards W. Until they have delivered their hints, a
    /// quorum read may miss the write.
    pub sloppy: bool,
    /// The least number of distinct zones of the nodes that count. A node without a zone is a zone of its own. `None`:
    /// any.
    pub node_confirms: Option<u8>,
    /// Which connection sent it, on whichever node. Zero: not known.
    pub connection: u64,
    /// What the client has read and written before, if it wants session guarantees.
    pub session: Option<Box<Session>>,
}

impl Request {
    /// A request with the default options.
    #[must_use]
    pub const fn new(operation: Operation) -> Self {
        Self {
            operation,
            quorum: None,
            durability: None,
            deadline_ms: None,
            ttl_ms: None,
            expires_ms: None,
            request_id: None,
            retried: false,
            context: None,
            sloppy: false,
            node_confirms: None,
            connection: 0,
            session: None,
        }
    }
}

/// What a request does.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Store a value.
    Put { key: Key, value: Bytes },
    /// Read a value.
    Get { key: Key },
    /// Remove a value.
    Delete { key: Key },
    /// Several puts and deletes. Items are independent: there is no atomicity across keys.
    Batch { items: Vec<Item> },
    /// Change a value by an operation of the keyspace's data type.
    Apply { key: Key, operation: Bytes },
    /// Ask the keyspace's data type about a value. The empty question asks for the whole value.
    View { key: Key, question: Bytes },
    /// Read a page of keys.
    List(Listing),
    /// Wait for changes of a partition, or read them.
    Watch(Box<Poll>),
}

impl Operation {
    /// The key, if it is about a single one.
    #[must_use]
    pub const fn key(&self) -> Option<&Key> {
        match self {
            Self::Put { key, .. } | Self::Get { key } | Self::Delete { key } => Some(key),
            Self::Apply { key, .. } | Self::View { key, .. } => Some(key),
            Self::Batch { .. } | Self::List(_) | Self::Watch(_) => None,
        }
    }

    /// The keyspace and the partition, if it is about a single partition.
    #[must_use]
    pub fn place(&self, partition_bits: u8) -> Option<(KeyspaceId, PartitionId)> {
        match self {
            Self::List(listing) => Some(listing.span.place()),
            Self::Watch(poll) => Some(poll.span.place()),
            _ => self.key().map(|key| (key.keyspace, key.place(partition_bits).partition)),
        }
    }

    /// True when it changes nothing.
    #[must_use]
    pub const fn reads(&self) -> bool {
        matches!(self, Self::Get { .. } | Self::View { .. } | Self::List(_) | Self::Watch(_))
    }
}

/// One write of a batch: `None` deletes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Item {
    /// The key to write.
    pub key: Key,
    /// The new value; `None` deletes.
    pub value: Option<Bytes>,
    /// See [`Request::context`].
    pub context: Option<Context>,
    /// See [`Request::expires_ms`].
    pub expires_ms: Option<u64>,
}

/// The answer to a client.
pub type Reply = Result<Answer, OpError>;

/// The answer to a request that succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// At least `acks` owners have stored the write, and at least `hints` fallback nodes keep a hint.
    Written {
        /// The timestamp of the write.
        written: Hlc,
        /// Owners that have certainly stored it.
        acks: u8,
        /// In causal keyspaces: the context for the client's next write of the key. It includes this write.
        context: Option<Context>,
        /// Fallback nodes that have certainly stored a hint. Zero unless the request was sloppy.
        hints: u8,
    },
    /// The versions that R owners have. None: the key is absent. Several: siblings.
    Found {
        /// Without tombstones and expired versions.
        versions: Vec<Version>,
        /// In causal keyspaces: the context of this read.
        context: Option<Context>,
        /// For [`Session::read`]: the latest timestamp, tombstones included. Zero where a plugin merges the values.
        latest: Hlc,
    },
    /// At least `acks` owners have stored the operation, and at least `hints` fallback nodes keep a hint.
    Applied {
        /// The timestamp of the new version.
        written: Hlc,
        /// Owners that have certainly stored it.
        acks: u8,
        /// Fallback nodes that have certainly stored a hint.
        hints: u8,
        /// The data type's answer. `None`: it gave none, or the request was sent again and the answer is not known.
        reply: Option<Bytes>,
    },
    /// The data type's answer to a question.
    Viewed {
        /// `None`: the key is absent.
        answer: Option<Bytes>,
    },
    /// A page of keys.
    Listed {
        /// The keys, in order; none if only their number was asked for.
        found: Vec<Listed>,
        /// How many there are.
        count: u64,
        /// The boundary behind which the next page begins. `None`: that was the last one.
        rest: Option<Bytes>,
        /// Bytes of all keys and values that were read for it.
        read_bytes: u64,
    },
    /// Changes for a watcher.
    Polled(Box<Polled>),
    /// The replies to the items of a batch.
    Batch {
        /// One for each item, in order.
        replies: Vec<Reply>,
    },
}

impl Answer {
    /// The bytes of stored data that a get, a view or a page returns.
    #[must_use]
    pub fn read_bytes(&self) -> usize {
        match self {
            Self::Found { versions, .. } => versions.iter().map(Version::value_bytes).sum(),
            Self::Viewed { answer: Some(answer) } => answer.len(),
            Self::Listed { found, .. } => found.iter().map(Listed::bytes).sum(),
            _ => 0,
        }
    }
}

impl From<Polled> for Answer {
    fn from(polled: Polled) -> Self {
        Self::Polled(Box::new(polled))
    }
}

/// Why a request failed, and what state it left. The text also says what to do next.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpError {
    /// The cluster has no ring yet.
    #[error("{}; nothing was done, try again shortly", forming(*.joined, *.expected))]
    Forming { joined: u32, expected: u32 },
    /// This node may not write yet: the epoch log has not granted its incarnation, or it has not heard another member's
    /// clock since it started.
    #[error(
        "this node has just started and does not serve requests yet. It waits for its store, for its incarnation from \
         the epoch log, or for the clock of another node. Nothing was done; send the request to another node"
    )]
    NotAdmitted,
    /// No such keyspace.
    #[error("there is no keyspace with id {0}; nothing was done")]
    UnknownKeyspace(KeyspaceId),
    /// The request contradicts itself or a limit.
    #[error("{0}")]
    Invalid(String),
    /// Beyond a limit of size.
    #[error("{what} is {bytes}{}, the limit is {max}; nothing was done", unit(.what))]
    TooLarge { what: &'static str, bytes: u64, max: u64 },
    /// The node has reached its limit of running operations. Nothing was started.
    #[error("this node is busy with {operations} operations; nothing was done. Try again later, or ask another node")]
    Busy { operations: u64 },
    /// Not enough owners answered in time.
    #[error(
        "{acks} of {owners} owners answered in time{}; the request needs {needed}. {}",
        stand_ins(*.hints),
        if *.write { "The write may be on more of them. To retry, send it to this node again with the same request id" }
        else { "Nothing was changed; the request can be sent again" }
    )]
    Timeout { write: bool, acks: u8, needed: u8, owners: u8, hints: u8 },
    /// The quorum can't be reached, because too many owners refused.
    #[error(
        "{acks} of {owners} owners {}{}; the request needs {needed}. The others refused ({refused}). {}",
        if *.write { "stored the write" } else { "answered" },
        stand_ins(*.hints),
        if *.write { "The write is not undone, and may be on more owners. To retry, use the same request id" }
        else { "Nothing was changed" }
    )]
    QuorumLost { write: bool, acks: u8, needed: u8, owners: u8, hints: u8, refused: String },
    /// A delete in a causal keyspace came without the context of a read.
    #[error(
        "a delete in a causal keyspace needs the causal context of a read; nothing was deleted. Read the key, and send \
         the delete with the context of that answer"
    )]
    ContextNeeded,
    /// The key has the most siblings that a key may have.
    #[error(
        "the key has the most siblings that a key may have: {max}, or 16 MiB together. {}. {}",
        if *.acks == 0 && *.causal { "Nothing was written".into() }
        else { alloc::format!("This write is on {acks} owners, and may be on others") },
        unsettled(*.causal)
    )]
    TooManySiblings { max: u32, acks: u8, needed: u8, owners: u8, causal: bool },
    /// The keyspace's data type did not do it. Nothing was written.
    #[error("{error}; nothing was written")]
    Type { error: TypeError },
    /// In a causal keyspace the coordinator must store a write first, and this one can't.
    #[error(
        "the coordinator can't store this write itself ({refused}). In a causal keyspace it must, to assign the id of \
         the version. Nothing was written; send the write to another node"
    )]
    NotNamed { refused: String },
    /// No owner of the key can be reached from this node.
    #[error("this node can't reach any owner of the key; nothing was done. Send the request to another node")]
    NoOwner,
    /// The same request id is being worked on.
    #[error(
        "a request with this id is still running on this node, so this one was not started. Send it again later to get \
         the outcome"
    )]
    UnderWay,
    /// No replica can tell yet whether an earlier attempt of this operation was applied. This one was not.
    #[error("{}; this attempt changed nothing. Send it again with the same request id, to any node", attempt(.silent))]
    EarlierAttempt { silent: Vec<NodeId> },
    /// This node's wall clock is ahead of most others by more than is allowed (negative: behind).
    #[error(
        "this node's clock is {} ms {} those of most other nodes; nothing was written. Send the write to another node, \
         and correct this node's clock (NTP)",
        offset_ms.unsigned_abs(),
        if *offset_ms < 0 { "behind" } else { "ahead of" }
    )]
    ClockOff { offset_ms: i64 },
    /// Too many owners run a release that does not know the request.
    #[error(
        "{} a release without ranges, scans, watches and session tokens; nothing was done. Upgrade {}, then send the \
         request again",
        runs(.nodes), names(.nodes)
    )]
    NotUpgraded { nodes: Vec<NodeId> },
    /// The owners that answered in time have only versions older than one that the session has seen.
    #[error(
        "no owner that answered in time has the version of this key that the session has seen; nothing was changed. \
         Try again when all owners are up, or read an older version without the session token"
    )]
    BehindSession,
}

fn forming(joined: u32, expected: u32) -> String {
    match expected {
        0 => "this node is starting, or belongs to no cluster yet".into(),
        _ => alloc::format!("the cluster is forming: {joined} of {expected} nodes have joined"),
    }
}

/// The unit of a size, as [`OpError::TooLarge`] shows it.
fn unit(what: &str) -> &'static str {
    if what.starts_with("the number") { "" } else { " bytes" }
}

/// Why a retry can't be decided yet.
fn attempt(silent: &[NodeId]) -> String {
    if silent.is_empty() {
        return "another attempt of this operation is under way on another node".into();
    }
    let nodes = names(silent);
    alloc::format!(
        "an earlier attempt of this operation may have been applied by {nodes}, which did not answer in time"
    )
}

fn names(nodes: &[NodeId]) -> String {
    let mut all = String::new();
    for node in nodes {
        let comma = if all.is_empty() { "" } else { ", " };
        all += &alloc::format!("{comma}{node}");
    }
    all
}

fn runs(nodes: &[NodeId]) -> String {
    alloc::format!("{} {}", names(nodes), if nodes.len() == 1 { "runs" } else { "run" })
}

/// What a client or an operator does about too many siblings.
const fn unsettled(causal: bool) -> &'static str {
    if causal {
        "Read the key, merge its siblings, and write the result with the context of that answer"
    } else {
        "The keyspace's resolver fails or is in quarantine: see `mks status`. Release it with `mks plugin alter NAME \
         --release`, or alter the keyspace to another resolver"
    }
}

/// What an error says of fallback nodes that keep hints.
fn stand_ins(hints: u8) -> String {
    match hints {
        0 => String::new(),
        1 => ", and 1 fallback node keeps a hint".into(),
        hints => alloc::format!(", and {hints} fallback nodes keep hints"),
    }
}
