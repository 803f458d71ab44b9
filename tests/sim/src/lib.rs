//! Deterministic simulation testing: runs a cluster of real nodes (`mks-logic`) on one thread, from one seed.
//!
//! The network, disks, clocks, plugins and the Raft log of cluster metadata are simulated. The seed selects the
//! cluster, the faults and the workload. The simulator uses no real clock, thread, socket or disk, and leaves all
//! decisions about data to the nodes.
//!
//! A run has three phases: load under faults (safety), recovery, and a bounded time in which all requests must succeed
//! (liveness).
//!
//! - [`invariants`] has the oracles, one in each file.
//! - [`workloads`] generates the requests of clients.
//! - [`fault::Fault`] lists the injected faults.
//! - [`mutation::Mutation`] lists the deliberate bugs that the invariants must catch.

mod access;
pub mod backups;
pub mod jobs;
pub mod clients;
mod clocks;
pub mod rng;
pub mod disk;
mod drops;
pub mod endings;
pub mod fault;
pub mod history;
pub mod invariants;
pub mod linearizable;
mod lists;
mod lone_owners;
pub mod log;
pub mod machine;
pub mod mutation;
pub mod network;
pub mod old_disks;
pub mod plan;
pub mod releases;
mod requests;
pub mod plugins;
pub mod run;
pub mod tombstone_gc;
pub mod sessions;
pub mod sim_state;
pub mod digests;
pub mod trace;
pub mod inject;
pub mod types;
mod watchers;
pub mod workloads;
pub mod world;
