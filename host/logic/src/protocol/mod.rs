//! The input and output types of a node's state machine: client requests, messages between nodes, disk jobs, events and
//! effects.

pub mod exchange;
pub mod page;
pub mod pack;
pub mod reach;
pub mod session;
pub mod watch;
pub mod operation;
pub mod error;
pub mod request;
pub mod answer;
pub mod write;
pub mod message;
pub mod job;
pub mod timing;
pub mod event;
