//! The indexes that an owner maintains next to its records: metadata cache, gaps, dots, digests, tombstones, expiry
//! times, and receipts that deduplicate retried writes.

pub mod expiry;
pub mod metadata;
pub mod gaps;
pub mod dots;
pub mod digest;
pub mod tombstones;
pub mod purgeable;
pub mod receipt;
