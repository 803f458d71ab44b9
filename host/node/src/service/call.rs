//! What the gRPC and HTTP handlers send to the event loop, and the channels on which they wait for its replies.

use crate::format::fault::Fault;
use crate::format::token::Seals;
use crate::net::{Held, Unread};
use crate::observe::trace::Parent;
use mks_logic::model::id::PartitionId;
use mks_logic::node::{ScrubFigures, SyncFigures};
use mks_logic::protocol::answer::Reply;
use mks_logic::protocol::request::Request;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// Where a reply goes.
#[derive(Debug)]
pub enum Waiter {
    /// One caller waits for one reply.
    One(oneshot::Sender<Reply>),
    /// A session collects replies out of order under the client's own numbers.
    Session {
        /// The client's number of the operation.
        id: u64,
        /// What its reply's contexts are sealed with.
        seals: Seals,
        /// What its connection has not read.
        unread: Arc<Unread>,
        /// The session's outbox; its bound is the session's window.
        replies: mpsc::UnboundedSender<SessionReply>,
    },
}

/// A reply that lies in a session until the client reads it.
#[derive(Debug)]
pub struct SessionReply {
    /// See [`Waiter::Session`].
    pub id: u64,
    /// See [`Waiter::Session`].
    pub seals: Seals,
    /// With the room that it takes; a fault where there was none.
    pub reply: Result<(Reply, Held), Fault>,
}

impl Waiter {
    /// Delivers the reply; a waiter that went away is no error.
    pub fn answer(self, reply: Reply) {
        match self {
            Self::One(sender) => drop(sender.send(reply)),
            Self::Session { id, seals, unread, replies } => {
                let reply = unread.hold(&reply).map(|held| (reply, held));
                drop(replies.send(SessionReply { id, seals, reply }));
            }
        }
    }
}

/// A request on its way to the pump.
#[derive(Debug)]
pub struct Call {
    /// What the client asks.
    pub request: Request,
    /// Who waits.
    pub waiter: Waiter,
    /// The span of the request, if it is traced.
    pub trace: Option<Parent>,
}

/// An operator who wants everything equal now, on the way to the pump.
#[derive(Debug)]
pub struct RepairCall {
    /// Left out: all partitions that the node owns.
    pub partition: Option<PartitionId>,
    /// Told when it has begun: the figures of before, with what there is to do as `demanded`.
    pub started: oneshot::Sender<SyncFigures>,
}

/// An operator who wants to know now whether this node's disk holds what was written, on the way to the pump.
#[derive(Debug)]
pub struct ScrubCall {
    /// Left out: all partitions that the node owns.
    pub partition: Option<PartitionId>,
    /// Told when it has begun: the figures of before, with the partitions there are to look at as `demanded`.
    pub started: oneshot::Sender<ScrubFigures>,
}

/// What operators ask of the pump.
#[derive(Debug)]
pub enum OperatorCall {
    /// Compare with the other owners.
    Repair(RepairCall),
    /// Look at the disk.
    Scrub(ScrubCall),
}
