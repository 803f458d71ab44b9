//! Tests the cluster's Raft log (epoch log) with several nodes in one process, connected by an in-memory network.

mod cuts;
mod forming;
mod level;
mod living;
mod net;
mod slow;
mod spread;
mod strangers;
