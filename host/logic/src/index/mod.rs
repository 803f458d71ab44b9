//! What an owner keeps beside its records: cached metadata, dots, digests, the tombstone index and receipts.

pub mod metadata;
pub mod dots;
pub mod digest;
pub mod tombstones;
pub mod receipt;
