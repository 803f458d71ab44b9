//! A client request: an operation with its options.

use crate::cluster::QUERIES_LEVEL;
use crate::model::context::Context;
use crate::port::Durability;
use crate::protocol::operation::Operation;
use crate::protocol::session::Session;
use alloc::boxed::Box;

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

    /// The size of all keys, values and contexts of the request.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.operation.bytes() + self.context.as_ref().map_or(0, Context::bytes)
    }

    /// The lowest level of a release that honours every part of the request.
    ///
    /// An older release ignores the fields that it does not know. So a node forwards a request only to a node of at
    /// least this level. The pattern names every field, so a new option does not compile without its level.
    #[must_use]
    pub fn level(&self) -> u32 {
        let Self {
            operation,
            session,
            // The first release has these options.
            quorum: _,
            durability: _,
            deadline_ms: _,
            ttl_ms: _,
            request_id: _,
            context: _,
            sloppy: _,
            node_confirms: _,
            // `ttl_ms` carries the same lifetime for the first release.
            expires_ms: _,
            // The first release finds a retry by its request id, and a request id always selects the same owner.
            retried: _,
            // It only attributes the failures of a plugin, and does not change the outcome.
            connection: _,
        } = self;
        operation.kind().level().max(if session.is_some() { QUERIES_LEVEL } else { 0 })
    }
}
