//! The implementations of [`crate::engine::Engine`], and the helpers that they share.

pub(crate) mod effects;
mod failure;
mod trash;
pub(crate) mod memory;
pub(crate) mod fjall;
#[cfg(feature = "rocksdb")]
pub(crate) mod rocks;
pub(crate) mod component;
