//! Storage adapters, such as compression and encryption, which transform values in front of the engine.

pub(crate) mod chain;
pub(crate) mod stack;
