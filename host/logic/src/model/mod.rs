//! The data model: identifiers, clocks, versions, causal contexts and records.

pub mod id;
pub mod limits;
pub mod time;
pub mod version;
pub mod lineage;
pub mod context;
pub mod record;
