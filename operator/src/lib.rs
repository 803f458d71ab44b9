//! The Kubernetes operator: it runs a cluster for each resource of the kind `MyKeyStore`.
//!
//! Each reconcile pass reads the state of Kubernetes and the nodes ([`seen`]), calls the pure function
//! [`decide::next`], and executes the resulting actions. The operator keeps no state between passes, so it may be
//! killed at any moment.
//!
//! The modules are listed bottom up: each one imports only modules above it in this list, and a test checks that.

pub mod resource;
pub mod seen;
pub mod decide;

mod names;
mod manifests;

mod store;
mod secrets;
mod nodes;
mod observe;
mod act;
mod status;

pub mod metrics;
pub mod lease;
pub mod control;
