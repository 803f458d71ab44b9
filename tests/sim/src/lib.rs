//! Deterministic simulation testing: runs a cluster of real nodes (`mks-logic`) on one thread, from one seed.
//!
//! The network, disks, clocks, plugins and the epoch log are simulated. The seed selects the
//! cluster, the faults and the workload. The simulator uses no real clock, thread, socket or disk, and leaves all
//! decisions about data to the nodes.
//!
//! A run has three phases: load under faults (safety), recovery, and a bounded time in which all requests must succeed
//! (liveness).
//!
//! - [`plan`] derives the parameters of a run from its seed.
//! - [`world`] runs the events, on the [`mocks`].
//! - [`invariants`] has the oracles, one in each file.
//! - [`excuse::Excuse`] lists the cases that the oracles leave out.
//! - [`workloads`] generates the requests of clients.
//! - [`fault::Fault`] lists the injected faults.
//! - [`mutation::Mutation`] lists the deliberate bugs that the invariants must catch.

pub mod rng;
pub mod trace;
pub mod excuse;
pub mod history;
pub mod workloads;
pub mod fault;
pub mod mutation;
pub mod plan;
pub mod mocks;
pub mod sim_state;
pub mod clients;
pub mod invariants;
pub mod report;
pub mod world;
pub mod run;

// The fuzz targets run nodes on these mocks too.
pub use mocks::{digests, disk, log, plugins};
