//! Clusters with the regions `eu` and `us` of three nodes each, and a witness region.

pub(crate) mod layout;
pub(crate) mod keys;
mod backups;
mod changes;
mod conflicts;
mod cutoffs;
mod cuts;
mod load;
mod costs;
