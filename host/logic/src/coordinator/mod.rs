//! The state machines of single client operations: quorum counting, puts, gets, pages, batches, transactions and
//! watches.
//!
//! The state machines have no access to the cluster state or to other operations. [`crate::node`] connects them to
//! both.

pub mod quorum;
pub mod retry;
pub mod fence;
pub mod put;
pub mod availability;
pub mod votes;
pub mod get;
pub mod list;
pub mod batch;
pub mod transaction;
pub mod subscription;
