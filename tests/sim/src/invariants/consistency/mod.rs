//! What clients may see: the guarantees of reads and writes in each kind of keyspace.

pub mod visibility;
pub mod siblings;
pub(super) mod joins;
pub(super) mod erasure;
pub(super) mod merging;
pub(super) mod data_types;
pub(super) mod linearizable;
pub(super) mod sessions;
pub(super) mod writes;
pub(super) mod expiry;
pub(super) mod phantoms;
pub(crate) mod ranges;
pub(crate) mod watched;
pub(crate) mod filters;
