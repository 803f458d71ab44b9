//! The data model: identifiers, clocks, versions, causal contexts and records.

pub mod id;
pub mod limits;
pub mod time;
pub mod context;
pub mod trail;
pub mod version;
pub mod lineage;
pub mod record;
