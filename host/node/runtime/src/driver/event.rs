//! The events that the disk threads and the peer streams send to the event loop.

use crate::observe::trace::Parent;
use mks_logic::model::id::NodeId;
use mks_logic::model::time::{Clocks, MonoUs};
use mks_logic::protocol::job::Done;
use mks_logic::protocol::message::{Message, Tag};
use mks_logic::protocol::timing::FrameTiming;

/// A decoded frame from a peer.
#[derive(Debug)]
pub struct PeerFrame {
    pub from: NodeId,
    pub clock: Clocks,
    pub timing: FrameTiming,
    /// The time on the peer's monotonic clock that this node must echo. `None` for bulk frames.
    pub sent_us: Option<MonoUs>,
    /// The feature level that the peer supports.
    pub level: u32,
    pub messages: Vec<Message>,
    /// The trace contexts of the traced requests.
    pub traces: Vec<(Tag, Parent)>,
}

/// An input of the event loop that comes from one of this node's own threads or tasks.
#[derive(Debug)]
pub enum Event {
    Frame(PeerFrame),
    /// This node's outgoing stream to a peer has come up, or has broken.
    Link {
        peer: NodeId,
        up: bool,
    },
    /// A peer opened its stream to this node.
    Arrived {
        peer: NodeId,
    },
    /// The results of completed disk jobs. A disk thread sends several results together, so that the event loop wakes
    /// up less often.
    Done(Vec<Done>),
    /// The store has failed permanently, or a disk thread has panicked. The node must stop.
    StoreBroken(String),
}
