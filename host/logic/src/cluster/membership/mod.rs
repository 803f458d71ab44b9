//! Which nodes are members, which partitions they own, and how both change.

pub(super) mod admission;
pub(super) mod change;
pub(super) mod tables;
pub(super) mod losses;
pub(super) mod guards;
pub(super) mod generation;
pub(super) mod regions;
mod copies;
pub(super) mod following;
mod formation;
mod requests;
pub(super) mod plan;
pub(super) mod recovery;
pub(super) mod ring_digest;
pub(super) mod voters;
