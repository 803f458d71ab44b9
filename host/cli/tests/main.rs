//! Backward compatibility tests: the current code must keep the interfaces and formats of earlier releases.
#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

mod released;
