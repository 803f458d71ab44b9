//! Computes how long to wait: after a failure, and to keep a rate.
//!
//! Nothing here reads a clock or sleeps. So the same code serves the logic, tokio's tasks and plain threads.
#![no_std]

mod backoff;
mod token_bucket;

pub use backoff::Backoff;
pub use token_bucket::TokenBucket;
