//! The indexes that an owner maintains next to its records: metadata cache, dots, digests, tombstones and receipts.

pub mod metadata;
pub mod dots;
pub mod digest;
pub mod tombstones;
pub mod receipt;
