//! The interface of a node's state machine: every input that it takes, and every effect that it emits.

use crate::cluster::{Entry, State};
use crate::model::id::{Incarnation, NodeId, PartitionId};
use crate::model::limits::Rates;
use crate::model::time::Clocks;
use crate::protocol::answer::Reply;
use crate::protocol::job::{Done, Job, JobId};
use crate::protocol::message::Message;
use crate::protocol::request::Request;
use crate::protocol::timing::{DiskDelay, FrameTiming};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

/// Identifies a waiting client request. The server chooses it, and the reply carries it back.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// An event that the server passes to [`crate::node::Node::step`].
#[derive(Clone, Debug)]
pub enum Input {
    /// A client request. Exactly one [`Effect::Reply`] with this ticket follows.
    Client { ticket: Ticket, request: Request },
    /// The callers of these requests have gone. Each request still gets its reply: at once, unless it is a write that
    /// has begun.
    Abandoned(Vec<Ticket>),
    /// The call for which [`Effect::Opened`] had this ticket has ended.
    Closed(Ticket),
    /// The size of all answers that the server has not written to its clients yet has changed to this many bytes.
    Unwritten(usize),
    /// A message from a peer, with the readings of the peer's wall clock and hybrid logical clock.
    Peer { from: NodeId, clock: Clocks, message: Message },
    /// The readings of a peer's clocks. A peer sends them periodically when it has no other message to send.
    Clock { from: NodeId, clock: Clocks },
    /// A frame has arrived from a peer. Its messages, or its [`Self::Clock`], follow.
    Timing { from: NodeId, timing: FrameTiming },
    /// The longest calls of this node's store since the previous such input. It comes at least once in each heartbeat.
    DiskDelay(DiskDelay),
    /// The feature level that a peer's release supports. See [`crate::cluster::LEVEL`].
    Supports { peer: NodeId, level: u32 },
    /// This node's stream to a peer came up or broke. Requests that were in flight on the stream are lost.
    Link { peer: NodeId, up: bool },
    /// A peer opened a new stream to this node. Answers that it sent over the previous stream may be lost.
    Arrived { peer: NodeId },
    /// A gossip datagram whose sender the server has authenticated.
    Datagram { from: NodeId, incarnation: Incarnation, data: Bytes },
    /// A disk job that the node started has ended.
    Done(Done),
    /// The new cluster state, after this node has applied changes from the epoch log.
    Cluster(Arc<State>),
    /// The time that the node requested by [`crate::node::Node::next_wake`] has come, so its timers must run.
    Tick,
    /// An operator requests immediate anti-entropy of a partition (`None`: all), including the most recent writes.
    Repair { partition: Option<PartitionId> },
    /// The resolver of a keyspace is about to change, so the node must not keep the partitions that it has handed over.
    DropKept,
    /// An operator requests an immediate check for corrupt records in a partition (`None`: all of this node's
    /// partitions).
    Scrub { partition: Option<PartitionId> },
    /// An operator has changed the rates of background work.
    Rates(Rates),
}

/// An action that the server must carry out for the node's state machine, which does no I/O itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    /// Send a message to a peer. It may be lost.
    Send { to: NodeId, message: Message },
    /// Send a gossip datagram. It may be lost.
    Datagram { to: NodeId, data: Bytes },
    /// Run a disk job in the queue that [`Job::queue`] names, and report its end with [`Input::Done`].
    Disk(Job),
    /// Nobody needs the outcome of this disk job any more. If the job has not begun, end it with
    /// [`Outcome::Cancelled`](crate::protocol::job::Outcome::Cancelled).
    Cancel(JobId),
    /// Reply to a client request.
    Reply { ticket: Ticket, reply: Reply },
    /// A call has its turn. It keeps its grant until [`Input::Closed`].
    Opened(Ticket),
    /// Propose a change to the cluster state through Raft. A proposal may be lost, so the node repeats it until the
    /// change is applied.
    Propose { entry: Entry },
}
