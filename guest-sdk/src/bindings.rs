//! Generated bindings, with one module per world in `proto/plugin`. `./dev bindings` regenerates them. Plugin authors
//! should use the traits and macros of this crate instead.
#![allow(missing_debug_implementations, clippy::all, rustdoc::all)]

#[rustfmt::skip]
pub mod resolver;

/// The bindings that a resolver needs to read values. With `resolver`, they form the WIT world `value-resolver`.
#[rustfmt::skip]
pub mod settling;

#[rustfmt::skip]
pub mod datatype;

/// The bindings for summaries and diffs of CRDT states. With `datatype`, they form the WIT world `delta-datatype`.
#[rustfmt::skip]
pub mod summaries;

/// The bindings with which a data type says what its states mean. Built-in plugins leave them out, because even
/// unused bindings change a plugin's hash.
#[cfg(any(not(target_os = "unknown"), feature = "no-arena"))]
#[rustfmt::skip]
pub mod meanings;

#[rustfmt::skip]
pub mod trimmable;

#[rustfmt::skip]
pub mod removable;

#[rustfmt::skip]
pub mod replaceable;

#[rustfmt::skip]
pub mod inspector;

/// The import of parameters. A component has it only if its code reads a parameter.
#[cfg(target_arch = "wasm32")]
#[rustfmt::skip]
pub mod parameterized;

/// The export with which a plugin checks its parameters.
#[rustfmt::skip]
pub mod checking;

#[rustfmt::skip]
pub mod storage_adapter;

/// The generated bindings for plugins that transform stored values. This module and the module `storage_adapter`
/// together cover the WIT world `value-adapter`.
#[rustfmt::skip]
pub mod seeing;

#[rustfmt::skip]
pub mod storage_engine;

/// The optional interfaces of a storage engine.
#[rustfmt::skip]
pub mod engine_extensions;

/// The import for a plugin's debug output and remarks. A component has it only if its code prints.
#[cfg(target_arch = "wasm32")]
#[rustfmt::skip]
pub mod author;
