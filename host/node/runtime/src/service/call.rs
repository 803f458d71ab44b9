//! What the gRPC and HTTP handlers send to the event loop, and the channels on which they wait for its replies.

use crate::net::{Reservation, Unread};
use crate::observe::trace::Parent;
use crate::service::disclosure::Disclosure;
use mks_format::fault::Fault;
use mks_format::token::TokenSigner;
use mks_logic::model::id::PartitionId;
use mks_logic::node::{ScrubStats, SyncStats};
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::event::Ticket;
use mks_logic::protocol::request::Request;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A reply, with the memory that it takes until its handler has it.
pub type HeldReply = (Reply, Option<Reservation>);

/// Where the event loop sends the reply to a request.
#[derive(Debug)]
pub enum Waiter {
    /// A single request, outside a session. Its handler waits for the reply on this channel.
    One(oneshot::Sender<HeldReply>),
    /// A request that only waits for the turn of its call.
    Opening(oneshot::Sender<Result<OpenCall, OpError>>),
    /// The request is one of many in a pipelined gRPC session. Replies may arrive in any order, so each reply carries
    /// the operation id that the client chose.
    Session {
        /// The client's id for the operation.
        id: u64,
        /// Signs the causal contexts in the reply.
        signer: TokenSigner,
        /// Selects the current values that failed conditions return.
        disclosure: Disclosure,
        /// Accounts for the memory of responses that the client has not read yet.
        unread: Arc<Unread>,
        /// The queue of replies to a gRPC session's client. The queue stays bounded, because a session limits the
        /// number of operations in flight.
        replies: mpsc::UnboundedSender<SessionReply>,
    },
}

/// The turn of a call of several requests. Until this is dropped, the call counts as running.
#[derive(Debug)]
pub struct OpenCall {
    pub(crate) ticket: Ticket,
    pub(crate) closed: mpsc::UnboundedSender<Ticket>,
}

impl Drop for OpenCall {
    fn drop(&mut self) {
        // This fails only if the event loop has ended.
        let _ = self.closed.send(self.ticket);
    }
}

/// A reply that is queued in a session until the client reads it.
#[derive(Debug)]
pub struct SessionReply {
    /// The client's id for the operation.
    pub id: u64,
    /// Signs the causal contexts in the reply.
    pub signer: TokenSigner,
    /// The reply to the client's operation, with the memory that is reserved until the client reads the reply. `Err` if
    /// no memory was available.
    pub reply: Result<(Reply, Reservation), Fault>,
}

impl Waiter {
    /// Delivers the reply, or drops it if the receiver is gone.
    pub fn answer(self, reply: Reply) {
        self.answer_within(reply, None);
    }

    /// Whether the caller has stopped waiting for the reply.
    pub(crate) fn has_gone(&self) -> bool {
        match self {
            Self::One(reply) => reply.is_closed(),
            Self::Opening(turn) => turn.is_closed(),
            Self::Session { replies, .. } => replies.is_closed(),
        }
    }

    /// Delivers a reply, for which `memory` stays reserved until its handler runs.
    pub(crate) fn answer_within(self, mut reply: Reply, memory: Option<Reservation>) {
        match self {
            Self::One(sender) => drop(sender.send((reply, memory))),
            Self::Opening(turn) => drop(reply.map_err(|error| turn.send(Err(error)))),
            Self::Session { id, signer, disclosure, unread, replies } => {
                disclosure.apply(&mut reply);
                let reply = unread.hold(&mut reply).map(|held| (reply, held));
                drop(replies.send(SessionReply { id, signer, reply }));
            }
        }
    }
}

/// A client request for the event loop.
#[derive(Debug)]
pub struct Call {
    pub request: Request,
    pub waiter: Waiter,
    /// The span of the request, if it is traced.
    pub trace: Option<Parent>,
}

/// An operator's request to run anti-entropy immediately.
#[derive(Debug)]
pub struct RepairCall {
    /// The partition to repair. `None` means all partitions that this node owns.
    pub partition: Option<PartitionId>,
    /// Receives the anti-entropy statistics when the repair starts. `SyncStats::demanded` is the number of replica
    /// comparisons that are left to do.
    pub started: oneshot::Sender<SyncStats>,
}

/// An operator's request to scrub this node's disk immediately.
#[derive(Debug)]
pub struct ScrubCall {
    /// The partition to scrub. `None` means all partitions that this node owns.
    pub partition: Option<PartitionId>,
    /// Receives the scrub statistics when the scrub starts. `ScrubStats::demanded` is the number of partitions left to
    /// check.
    pub started: oneshot::Sender<ScrubStats>,
}

/// An operator's request for the event loop.
#[derive(Debug)]
pub enum OperatorCall {
    Repair(RepairCall),
    Scrub(ScrubCall),
    /// Deletes the partitions that this node has handed over, before a change of resolver.
    DropKept,
}
