//! Tests of whole repositories, with a cluster in memory.

mod cluster;
mod stores;

pub(crate) mod servers;

mod checks;
mod conditional_puts;
mod creating;
mod damage;
mod deleting;
mod fixture;
mod patches;
mod large;
mod resuming;
mod retention;
mod s3;
mod targets;
