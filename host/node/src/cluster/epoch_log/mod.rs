//! The epoch log: the cluster configuration, replicated with Raft. Other modules use it through the trait [`EpochLog`].
//!
//! Only this folder depends on openraft. Keys, values and hints never enter the log.
//!
//! Each module imports only modules above it in this list. To read from the top down, start at [`RaftLog::start`].

mod interface;
mod codec;
pub mod storage;
pub mod wire;
mod options;
mod identity;
mod seeds;
mod discovered;
mod network;
mod shared;
mod propose;
mod fence;
mod addresses;
mod admission;
mod contact;
mod reconcile;
mod level;
mod serve;
mod raft_log;

pub use contact::OPENRAFT_DIRECTIVES;
pub use identity::Identity;
pub use interface::{EpochLog, Fence, LogStatus, ProposeError};
pub use options::{Options, StartError, Timing};
pub use raft_log::RaftLog;
pub use wire::{Kind, ServeError, Wire, WireError};
