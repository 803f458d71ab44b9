//! The data model: identifiers, clocks, versions, causal contexts and records.

pub(crate) mod impossible;
pub mod counter_map;
pub mod id;
pub mod kind;
pub mod time;
pub mod context;
pub mod holds;
pub mod trail;
pub mod limits;
pub mod version;
pub mod lineage;
pub mod erasure;
pub mod record;
