//! Unit tests of [`Node`](super::Node), with scripted inputs or a small test cluster. Full simulations are in
//! `tests/sim`.

mod admission;
mod answers;
mod backups;
mod causal;
mod clocks;
mod coordinator;
mod plugin;
mod hints;
mod levels;
mod lifetimes;
mod linearizable;
mod list;
mod merging;
mod order;
mod owner;
mod dedup;
mod questions;
mod queues;
mod repair;
mod restores;
mod retries;
mod sloppy;
mod slow_nodes;
mod solo;
mod watch;
