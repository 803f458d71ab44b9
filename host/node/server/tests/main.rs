//! Integration tests that run parts of a node in one process.
#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

mod allocations;
mod surface;
