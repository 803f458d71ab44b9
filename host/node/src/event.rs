//! What the disk's threads and the streams between nodes tell the pump.

use crate::trace::Parent;
use mks_logic::event::{HintOutcome, JobId, MoveOutcome, ScrubOutcome, SealOutcome, Told};
use mks_logic::exchange::Found;
use mks_logic::id::{Key, NodeId};
use mks_logic::message::{Message, PageOutcome, ReadOutcome, Tag, WriteOutcome};
use mks_logic::time::Clocks;

/// What reaches the pump from the node's own threads and tasks.
#[derive(Debug)]
pub enum Event {
    /// A peer's frame, the level that its release supports, and the trace contexts of its traced requests.
    Frame { from: NodeId, clock: Clocks, level: u32, messages: Vec<Message>, traces: Vec<(Tag, Parent)> },
    /// Our stream to a peer came up or broke.
    Link { peer: NodeId, up: bool },
    /// A peer opened its stream to us.
    Arrived { peer: NodeId },
    /// The writer committed a group.
    Written(Vec<(JobId, WriteOutcome)>),
    /// The writer worked on the hints.
    Hinted(Vec<(JobId, HintOutcome)>),
    /// A reader read.
    Found(Vec<(JobId, ReadOutcome)>),
    /// A page of records was read.
    Listed(JobId, PageOutcome),
    /// What was read for a comparison.
    Compared(JobId, Found),
    /// A part of a scrub is done.
    Scrubbed(JobId, ScrubOutcome),
    /// Work for partitions that move is done.
    Moved(JobId, MoveOutcome),
    /// Work for seals is done.
    Sealed(JobId, SealOutcome),
    /// The code of a keyspace answered a question.
    Told(JobId, Told),
    /// Reads or writes met damaged records.
    Damaged(Vec<Key>),
    /// The store gave up for good: the node has to stop.
    StoreBroken(String),
}
