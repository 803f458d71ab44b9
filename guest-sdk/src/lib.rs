//! The Rust SDK for my-key-store plugins: one trait and one export macro per kind of plugin.
//!
//! A plugin is a small library crate (`crate-type = ["cdylib", "rlib"]`) that implements a trait and exports it with a
//! macro. Its tests run natively with `cargo test`, without WebAssembly:
//!
//! ```
//! use mks_guest_sdk::resolver::{Conflict, Resolver, Verdict};
//!
//! /// Keeps the biggest value; between equally big ones the newer, then the one with the higher hash.
//! struct Biggest;
//!
//! impl Resolver for Biggest {
//!     const NAME: &'static str = "biggest";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!
//!     fn settle(conflict: Conflict<'_>) -> Verdict {
//!         conflict.keep_max_by_key(|version| (version.size, version.written, version.digest))
//!     }
//! }
//!
//! mks_guest_sdk::export_resolver!(Biggest);
//! ```
//!
//! Replicas converge only if a plugin obeys certain laws, such as commutativity. The [`testing`] module checks them
//! natively on generated histories: `mks_guest_sdk::testing::assert_resolver::<Biggest>()`.
//!
//! | kind | trait | macro | contract in `proto/plugin` |
//! |---|---|---|---|
//! | resolver by metadata | [`resolver::Resolver`] | [`export_resolver!`] | `resolver.wit` |
//! | resolver by values | [`values::ValueResolver`] | [`export_value_resolver!`] | `resolver.wit` |
//! | data type (CRDT) | [`data_type::DataType`] | [`export_data_type!`] | `datatype.wit` |
//! | data type with summaries | [`data_type::Summary`] | [`export_delta_data_type!`] | `datatype.wit` |
//! | data type on a library | [`raw_data_type::RawDataType`] | [`export_raw_data_type!`] | also `meaning.wit` |
//! | validator or filter | [`inspector::Inspector`] | [`export_inspector!`] | `inspector.wit` |
//! | storage adapter | [`adapter::StorageAdapter`] | [`export_storage_adapter!`] | `storage-adapter.wit` |
//! | value adapter | [`value_adapter::ValueAdapter`] | [`export_value_adapter!`] | `storage-adapter.wit` |
//! | storage engine | [`engine::StorageEngine`] | [`export_storage_engine!`] | `storage-engine.wit` |
//! | engine with an index | [`engine::IndexedEngine`] | [`export_indexed_engine!`] | also `engine-extensions.wit` |
//! | check of [`parameters`] | [`parameters::Configured`] | [`export_configured!`] | also `parameters.wit` |
//!
//! Plugins are built for `wasm32-wasip1` or `wasm32-unknown-unknown`. A node gives them no clock, randomness or files,
//! except the private directory of a storage engine. For WASI, `mks plugin build` links deterministic substitutes into
//! the component. On native targets, the macros export nothing.
//!
//! A crate from `mks plugin new` has Rust's allocator, and may set another one. Most built-in plugins use a
//! [bump allocator](arena) that suits short calls.

#[doc(hidden)]
pub mod bindings;
pub mod arena;
pub mod codec;
pub mod size;
pub mod debug;
pub mod parameters;
pub mod adapter;
pub mod value_adapter;
pub mod engine;
pub mod resolver;
pub mod values;
pub mod inspector;
pub mod data_type;
#[cfg(any(not(target_os = "unknown"), feature = "no-arena"))]
pub mod raw_data_type;
#[cfg(not(target_arch = "wasm32"))]
pub mod testing;

pub use mks_laws::Random;
