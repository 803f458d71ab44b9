//! Cluster coordination: disk marks, the epoch log (Raft), the distribution of plugins, and the gossip transport.

pub mod marks;
pub mod epoch_log;
pub mod plugins;
pub mod gossip;
