//! Drives the node's state machine (`mks-logic`) with the event loop, the streams to peers, and the disk threads.

pub mod event;
pub mod peer;
pub mod disk;
mod pauses;
pub mod event_loop;
