//! Tests of whole repositories, with a cluster in memory.

mod cluster;
mod stores;

mod servers;

mod creating;
mod damage;
mod deleting;
mod fixture;
mod resuming;
mod s3;
mod targets;
