//! What a simulated node has instead of real plugins, a disk, the epoch log and a machine.

pub mod data_types;
pub(crate) mod rules;
pub mod plugins;
pub(crate) mod inspectors;
pub mod disk;
pub mod digests;
pub mod log;
pub mod machine;
