//! The operator and its stores on a real Kubernetes cluster: `./dev test --lane kubernetes`. That command starts the
//! cluster, and runs this binary in its network. Ignored tests are for the nightly run.
#![allow(clippy::unwrap_used, reason = "a test that fails here shows the error")]

mod backups;
mod chart;
mod evictions;
mod faults;
mod harness;
mod life;
mod manual;
mod upgrade;
mod writer;
