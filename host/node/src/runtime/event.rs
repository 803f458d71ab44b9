//! What the disk's threads and the streams between nodes tell the pump.

use crate::observe::trace::Parent;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Clocks;
use mks_logic::protocol::job::Done;
use mks_logic::protocol::message::{Message, Tag};

/// What reaches the pump from the node's own threads and tasks.
#[derive(Debug)]
pub enum Event {
    /// A peer's frame, the level that its release supports, and the trace contexts of its traced requests.
    Frame { from: NodeId, clock: Clocks, level: u32, messages: Vec<Message>, traces: Vec<(Tag, Parent)> },
    /// Our stream to a peer came up or broke.
    Link { peer: NodeId, up: bool },
    /// A peer opened its stream to us.
    Arrived { peer: NodeId },
    /// Disk jobs have ended. A thread reports them in groups, which saves wake-ups of the receiver.
    Done(Vec<Done>),
    /// The store gave up for good: the node has to stop.
    StoreBroken(String),
}
