//! Traces and metrics.

pub mod trace;
pub mod metrics;
