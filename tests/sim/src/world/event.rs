//! The events of a simulation, and their order in time.

use crate::fault::Fault;
use bytes::Bytes;
use mks_logic::cluster::{DiskMark, Entry};
use mks_logic::model::id::{Incarnation, KeyspaceId, NodeId, PartitionId};
use mks_logic::model::time::Clocks;
use mks_logic::protocol::event::{Input, Ticket};
use mks_logic::protocol::job::{ListJob, MoveJob, ReadJob, WriteJob};
use mks_logic::protocol::message::{Message, WriteOutcome};
use mks_logic::protocol::request::Request;
use mks_logic::protocol::timing::FrameTiming;
use std::cmp::Reverse;

/// A scheduled event of the simulation.
#[derive(Debug)]
pub(crate) enum Event {
    Arrive {
        from: NodeId,
        to: NodeId,
        connection: u32,
        /// Identifies the receiver's process at the time of sending, to detect a restart before the message arrives.
        boot_id: u128,
        header: FrameHeader,
        frame: Frame,
    },
    /// A write reaches a replica long after its connection broke.
    Late {
        from: NodeId,
        to: NodeId,
        boot_id: u128,
        clock: Clocks,
        message: Box<Message>,
    },
    /// A sending node notices that its connection to a peer broke.
    Broken {
        from: NodeId,
        to: NodeId,
        boot_id: u128,
    },
    Connect {
        from: NodeId,
        to: NodeId,
    },
    Datagram {
        from: NodeId,
        incarnation: Incarnation,
        to: NodeId,
        data: Bytes,
    },
    Local {
        node: NodeId,
        boot_id: u128,
        what: ProcessEvent,
    },
    /// A node receives the epoch log up to, but excluding, the index `upto`.
    Deliver {
        node: NodeId,
        upto: usize,
    },
    Propose(Box<Entry>),
    /// The Raft leader starts the next waiting change of membership or replication, by proposing a log entry.
    Lead,
    /// Every node sends a heartbeat on each of its connections.
    Idle,
    /// The client with this index sends its next request.
    Client(usize),
    /// A watching client requests the changes in one partition. The event is ignored if the client has since scheduled
    /// another request for that partition.
    Poll(Ticket),
    /// A first attempt that was held up reaches its node, unless the load phase has ended.
    Held(NodeId, Ticket, Box<Request>),
    /// A backup begins, unless the load phase has ended.
    Backup,
    /// The running backup sends its next request for one keyspace in one partition.
    Pack((KeyspaceId, PartitionId)),
    Start {
        node: NodeId,
    },
    Fault(Fault),
    /// A periodic timer event that advances the cluster's epoch (configuration number).
    Epoch,
    /// All clocks skip this many microseconds, in which nothing happens.
    SkipTime(u64),
    /// One machine is switched off for a long time, [`crate::plan::Plan::away_us`] microseconds.
    Away,
    /// Cuts a network link in one direction. The fields are the sender, the receiver, the duration in microseconds, and
    /// a random number that decides whether the connection breaks.
    Cut(NodeId, NodeId, u64, u64),
    FaultEnd(FaultEnd),
}

impl Event {
    /// The node whose process handles this event. The event waits while that process is suspended.
    pub(super) const fn target(&self) -> Option<NodeId> {
        match self {
            Self::Arrive { to, .. } | Self::Datagram { to, .. } | Self::Late { to, .. } => Some(*to),
            Self::Broken { from, .. } | Self::Connect { from, .. } => Some(*from),
            Self::Local { node, .. } | Self::Deliver { node, .. } => Some(*node),
            _ => None,
        }
    }
}

/// A scheduled event for one node's process. The event is dropped if that process crashes before the event is due.
#[derive(Debug)]
pub(crate) enum ProcessEvent {
    Commit,
    /// The fsync of committed writes, on a node that syncs apart from its commits.
    Sync(Vec<(WriteJob, WriteOutcome)>),
    Read(Box<ReadJob>),
    List(Box<ListJob>),
    Move(MoveJob),
    Die,
    Input(Box<Input>),
}

/// The scheduled end of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FaultEnd {
    /// Ends one fault that cuts the network link from the first node to the second. Several such faults can overlap.
    Cut(NodeId, NodeId),
    /// A slow network link returns to its normal speed.
    SlowLink(NodeId, NodeId),
    /// The disk stops failing.
    DiskError(NodeId),
    /// A slow disk returns to its normal speed.
    DiskSlow(NodeId),
    /// The node's resolver works again.
    Resolver(NodeId),
    /// The keyspace's plugin, which was quarantined (stopped on all nodes), may run again.
    Quarantine,
    /// The validators that were quarantined may run again.
    ValidatorQuarantine,
    /// All processes crash and restart.
    RestartAll,
    /// The wall clock, which was far ahead, is corrected.
    ClockAhead(NodeId),
}

/// What one node sends to another over a simulated connection: a handshake, a heartbeat or a message.
#[derive(Clone, Debug)]
pub(crate) enum Frame {
    /// The handshake that opens a connection.
    Opened,
    /// A heartbeat, which carries only the sender's clocks.
    Clock,
    Message(Box<Message>),
}

/// What every frame tells about its sender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameHeader {
    pub(super) clock: Clocks,
    pub(super) mark: DiskMark,
    /// The sender's monotonic clock.
    pub(super) sent_us: u64,
    pub(super) timing: FrameTiming,
}

pub(crate) struct ScheduledEvent {
    pub(crate) at: Reverse<(u64, u64)>,
    pub(crate) event: Event,
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        self.at == other.at
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.at.cmp(&other.at)
    }
}
