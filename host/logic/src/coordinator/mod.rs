//! The state machines of single client operations: quorum counting, puts, gets, pages, batches and watches.
//!
//! They know neither the cluster nor the other operations. [`crate::node`] connects them to both.

pub mod quorum;
pub mod latency;
pub mod retry;
pub mod put;
pub mod get;
pub mod list;
pub mod batch;
pub mod subscription;
