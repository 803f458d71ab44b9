//! Tests the cluster's Raft log (epoch log) with several nodes in one process, connected by an in-memory network.
#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

mod cuts;
mod forming;
mod level;
mod living;
mod net;
mod raft_storage;
mod rebuilds;
mod slow;
mod spread;
mod strangers;
