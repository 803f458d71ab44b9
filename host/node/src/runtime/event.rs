//! The events that the disk threads and the peer streams send to the event loop.

use crate::observe::trace::Parent;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::Clocks;
use mks_logic::protocol::job::Done;
use mks_logic::protocol::message::{Message, Tag};

/// An input of the event loop that comes from one of this node's own threads or tasks.
#[derive(Debug)]
pub enum Event {
    /// A frame from a peer, with the feature level that the peer supports and the trace contexts of its traced
    /// requests.
    Frame { from: NodeId, clock: Clocks, level: u32, messages: Vec<Message>, traces: Vec<(Tag, Parent)> },
    /// This node's outgoing stream to a peer has come up, or has broken.
    Link { peer: NodeId, up: bool },
    /// A peer opened its stream to this node.
    Arrived { peer: NodeId },
    /// The results of completed disk jobs. A disk thread sends several results together, so that the event loop wakes
    /// up less often.
    Done(Vec<Done>),
    /// The store has failed permanently, or a disk thread has panicked. The node must stop.
    StoreBroken(String),
}
