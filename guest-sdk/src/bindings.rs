//! Generated bindings, with one module per world in `proto/plugin`. `./dev bindings` regenerates them. Plugin authors
//! should use the traits and macros of this crate instead.
#![allow(missing_debug_implementations, clippy::all, rustdoc::all)]

#[rustfmt::skip]
pub mod resolver;

/// Combines with `resolver` to form the `value-resolver` world.
#[rustfmt::skip]
pub mod settling;

#[rustfmt::skip]
pub mod datatype;

/// Combines with `datatype` to form the `delta-datatype` world.
#[rustfmt::skip]
pub mod summaries;

#[rustfmt::skip]
pub mod storage_adapter;

/// Combines with `storage_adapter` to form the `value-adapter` world.
#[rustfmt::skip]
pub mod seeing;

#[rustfmt::skip]
pub mod storage_engine;

/// Debug output. It is behind a feature so that built-in plugins do not import it.
#[cfg(all(target_arch = "wasm32", feature = "panic-text"))]
#[rustfmt::skip]
pub mod author;
