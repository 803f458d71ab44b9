//! Runs the storage plugins: adapters, which choose an engine or transform values, and engines.

pub(crate) mod plan;
pub(crate) mod engine_files;
pub(crate) mod running_engine;
pub(crate) mod engine_plugin;
pub(crate) mod value_adapter;
pub(crate) mod adapter;
