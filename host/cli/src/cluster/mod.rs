//! The commands that show and manage a cluster: its members, keyspaces and stores.

pub(crate) mod keygen;
pub(crate) mod moves;
mod outages;
pub(crate) mod node;
pub(crate) mod region;
pub(crate) mod recover;
pub(crate) mod ring;
pub(crate) mod epoch;
pub(crate) mod keyspace;
pub(crate) mod scrub;
pub(crate) mod repair;
pub(crate) mod compact;
pub(crate) mod storage;
pub(crate) mod status;
pub(crate) mod doctor;
