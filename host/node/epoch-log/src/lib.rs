//! The epoch log: the cluster configuration, replicated with Raft. Other crates use it through the trait [`EpochLog`].
//!
//! Only this crate depends on openraft. Keys, values and hints never enter the log.
//!
//! The modules below are declared in dependency order: each imports only those declared before it. For an overview,
//! start reading at [`RaftLog::start`].

#![warn(clippy::disallowed_methods, clippy::print_stderr, clippy::print_stdout)]

pub mod marks;
mod interface;
mod codec;
pub mod storage;
pub mod wire;
mod options;
mod identity;
mod seeds;
mod leadership;
mod network;
mod shared;
mod propose;
mod tasks;
mod serve;
mod raft_log;

pub use identity::Identity;
pub use identity::member_file::{restore_member_files, stored_state};
pub use interface::{Behind, EpochLog, Fence, LogStatus, ProposeError, RecoveryRequest, Survey};
pub use options::{Options, StartError, Timing};
pub use raft_log::RaftLog;
pub use seeds::access::lacks_access_control;
pub use seeds::restore::{assume_vote, is_rebuild_requested};
pub use storage::forget_vote;
pub use tasks::contact::OPENRAFT_DIRECTIVES;
pub use wire::{Kind, ServeError, Wire, WireError};
