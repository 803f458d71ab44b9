//! Tests of the public surface: its help, and the interfaces and formats that earlier releases have promised.
#![allow(clippy::unwrap_used, reason = "helpers of tests may end the test")]

mod help;
mod released;
