//! What the members share: the epoch log (Raft), the plugins that it lists, and the gossip socket.

pub mod epoch_log;
pub mod plugins;
pub mod gossip;
