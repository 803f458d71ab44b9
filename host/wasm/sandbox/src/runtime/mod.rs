//! What plugins run on: wasmtime with its limits, the bindings of the contracts, and the handling of failures.

pub(crate) mod bindings;
pub(crate) mod values;
pub(crate) mod cpu_clock;
mod panic_text;
mod ticker;
pub(crate) mod engine;
pub(crate) mod budget;
mod siblings;
pub(crate) mod activity;
pub(crate) mod circuit_breaker;
