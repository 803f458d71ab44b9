//! Traces, metrics, and the traffic of each keyspace.

pub mod trace;
pub mod traffic;
pub mod metrics;
