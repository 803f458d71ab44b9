//! Tests the cluster's Raft log (epoch log) with several nodes in one process, connected by an in-memory network.

mod forming;
mod level;
mod living;
mod net;
mod spread;
mod strangers;
