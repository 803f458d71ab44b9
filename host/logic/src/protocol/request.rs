//! A client request: an operation with its options.

use crate::cluster::State;
use crate::model::context::Context;
use crate::model::id::{Dot, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Durability, ResolverHash};
use crate::protocol::error::{MissedQuorum, OpError};
use crate::protocol::operation::transaction::{ItemAction, TransactionItem};
use crate::protocol::operation::{Condition, Operation};
use crate::protocol::page::Filter;
use crate::protocol::reach::Reach;
use crate::protocol::session::Session;
use alloc::boxed::Box;
use alloc::sync::Arc;
use bytes::Bytes;

/// What a request is of its client's call. A call of several requests waits for its turn as a whole, because a part of
/// its answer is of little use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CallPart {
    Whole,
    /// Only waits for the turn of a call of this many such requests, and does nothing itself. It ends with
    /// [`Effect::Opened`](super::event::Effect::Opened), or with an error as its reply.
    Opens {
        requests: u32,
    },
    /// Belongs to a call that is open, and so does not wait.
    Continues,
}

/// What has sent a request. The limits on sizes and siblings apply only to clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Origin {
    Client,
    /// The restore of a closed keyspace. Only its requests reach that keyspace.
    Restore,
    /// The restore of some keys of an open keyspace.
    Undo,
}

impl Origin {
    /// Whether the request writes or reads for a backup's value.
    #[must_use]
    pub const fn restores(self) -> bool {
        !matches!(self, Self::Client)
    }
}

/// Which timestamps an attempt of a write in a plain keyspace may get. See [`crate::coordinator::fence`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Turn {
    /// Any. The write has no fence, or its coordinator has not decided yet.
    Free,
    /// New ones above the fence, until this Unix time in milliseconds.
    First { above: Hlc, until_ms: u64 },
    /// No new one.
    Retry { fence: Hlc },
}

/// A client's request with its options.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    pub operation: Operation,
    /// The quorum: R for a read, W for a write. `None`: the keyspace's setting.
    pub quorum: Option<u8>,
    /// The durability of a write. `None`: the keyspace's setting.
    pub durability: Option<Durability>,
    /// How long the client waits, in milliseconds. `None`: the node's default.
    pub deadline_ms: Option<u64>,
    /// The TTL of a put, in milliseconds. `None`: the keyspace's setting. Zero: the value does not expire.
    pub ttl_ms: Option<u64>,
    /// When the value of a put expires, in Unix milliseconds. It overrides `ttl_ms`. Zero: the value does not expire.
    pub expires_ms: Option<u64>,
    /// A put or an operation keeps the expiry of the key's value. Its own lifetime applies only if the key is absent.
    pub keeps_ttl: bool,
    /// For an operation of a data type: a query to answer on the state right after it.
    pub question: Option<Bytes>,
    /// An idempotency key that the client chooses, so that a write takes effect once however often it is sent.
    pub request_id: Option<u128>,
    /// The client sent this request before, to this node or to another one.
    pub retried: bool,
    /// The client sets `retried` on all attempts, because it can't tell which one is the first.
    pub may_be_first: bool,
    /// The highest timestamp that the client had seen before its first attempt, if it tells that.
    pub last_seen: Option<Hlc>,
    /// The client may not read the keys that it writes, so no reply may depend on whether it has guessed a value.
    pub is_write_only: bool,
    /// The server of the first node sets this for a call of several requests. It is not forwarded.
    pub part: CallPart,
    /// The coordinator sets this. It is not forwarded.
    pub turn: Turn,
    /// For a client's first attempt of a linearizable write: when the first node received it, in Unix milliseconds.
    /// That node sets the time. If `retried` is true as well, a node has repeated the request, and not the client.
    pub first_arrived_ms: Option<u64>,
    /// For a put or a delete in a causal keyspace: the context of the preceding read, whose versions the write
    /// supersedes. `None`: the write supersedes nothing. Items of a batch have their own contexts.
    pub context: Option<Context>,
    /// For writes: use a sloppy quorum, where fallback nodes count towards W. Until they have delivered their hints, a
    /// quorum read may miss the write.
    pub sloppy: bool,
    /// The number of distinct zones that the quorum must span. A node without a zone counts as its own zone. `None`: no
    /// requirement.
    pub node_confirms: Option<u8>,
    /// The regions in which the request needs its quorum.
    pub reach: Reach,
    /// Identifies the client connection, even after the request is forwarded. Zero: unknown.
    pub connection: u64,
    /// What the client has read and written before, if it wants session guarantees.
    pub session: Option<Box<Session>>,
    /// For a write in a linearizable keyspace: apply it only if this holds. Items of a batch have their own
    /// conditions. In any keyspace, the state of a data type may have the condition that its key is absent.
    pub condition: Option<Condition>,
    pub origin: Origin,
    /// For a put or a delete of a restore or an undo: it gets the timestamp directly after this one, and loses ties.
    pub backdated_after: Option<Hlc>,
    /// For a put: the validator that has accepted its value, on this node or on the one that forwarded it.
    pub validated_by: Option<Box<ResolverHash>>,
    /// For a range, a scan or a watch.
    pub filter: Option<Arc<Filter>>,
}

impl Request {
    /// The time that the request may take, in microseconds.
    pub(crate) fn allowed_us(&self, limits: &Limits) -> u64 {
        self.deadline_ms.unwrap_or(limits.deadline_default_ms).min(limits.deadline_max_ms) * 1_000
    }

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
            keeps_ttl: false,
            question: None,
            request_id: None,
            retried: false,
            may_be_first: false,
            last_seen: None,
            is_write_only: false,
            part: CallPart::Whole,
            turn: Turn::Free,
            first_arrived_ms: None,
            context: None,
            sloppy: false,
            node_confirms: None,
            reach: Reach::Own,
            connection: 0,
            session: None,
            condition: None,
            origin: Origin::Client,
            backdated_after: None,
            validated_by: None,
            filter: None,
        }
    }

    /// The dot that a restore has chosen for a sibling. It travels as the request id.
    #[must_use]
    pub fn restored_dot(&self) -> Option<Dot> {
        if self.origin.restores() { self.request_id.and_then(Version::restored_dot) } else { None }
    }

    /// Whether the coordinator of a write in a plain keyspace remembers its attempt. A client that sends `last_seen`
    /// retries at other nodes, so that would only cost time.
    #[must_use]
    pub const fn is_remembered(&self) -> bool {
        self.last_seen.is_none()
    }

    /// The size of all keys, values and contexts of the request.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.operation.bytes()
            + self.context.as_ref().map_or(0, Context::bytes)
            + self.question.as_ref().map_or(0, Bytes::len)
            + self.filter.as_ref().map_or(0, |filter| filter.argument.len())
    }

    /// The error of the node `me` if it does not know how this request has ended. For a batch, it counts the owners of
    /// the first item.
    #[must_use]
    pub fn unknown_outcome(&self, state: &State, me: NodeId) -> OpError {
        let mut keyspace = None;
        self.operation.for_each_access(|access| keyspace = keyspace.or(Some(access.keyspace)));
        let Some(keyspace) = keyspace else { return OpError::NoOwner };
        let write = !self.operation.reads();
        // Only R can differ between partitions. That saves a hash, as the server prepares this error for every write.
        let place = if write { None } else { self.operation.place(state.partition_bits) };
        let partition = place.map_or(PartitionId(0), |(_, partition)| partition);
        let at_home = state.owners_in(partition, keyspace, self.reach.home(state, me));
        let quorum = self.quorum.unwrap_or(if write { at_home.w[0] } else { at_home.r });
        let owners = if self.reach == Reach::All { state.owners_of(partition, keyspace).old } else { at_home.old };
        let regions = owners.len() / at_home.old.len().max(1);
        let needed = quorum.saturating_mul(regions.max(1) as u8);
        OpError::Timeout { write, acks: 0, needed, owners: owners.len() as u8, hints: 0, missed: MissedQuorum::Unknown }
    }
}

impl TransactionItem {
    /// The single request that does the same, apart from the condition of a read. `None` for a mere check.
    #[must_use]
    pub fn single_request(&self) -> Option<Request> {
        let (key, mut question) = (self.key.clone(), self.question.clone());
        let operation = match self.action.clone() {
            ItemAction::Check => Operation::View { key, query: question.take()? },
            ItemAction::Get => Operation::Get { key },
            ItemAction::Put(value) => Operation::Put { key, value },
            ItemAction::Delete => Operation::Delete { key },
            ItemAction::Apply(operation) => Operation::Apply { key, operation },
        };
        let Self { ttl_ms, expires_ms, keeps_ttl, .. } = *self;
        let condition = self.condition.filter(|_| self.writes());
        Some(Request { condition, question, ttl_ms, expires_ms, keeps_ttl, ..Request::new(operation) })
    }
}
