//! The WebAssembly sandbox that runs plugins: resolvers, data types, inspectors, storage adapters and engines.
//!
//! This crate has no dependency on the store, the network or an async runtime. No other crate in the workspace uses
//! `wasmtime`.
//!
//! These rules hold for built-in and uploaded plugins alike:
//! - A plugin gets no capabilities. It may read its own [`parameters`], a resolver may read the values of its conflict,
//!   and a storage engine gets one directory. The loader rejects a plugin that imports a clock, random numbers or other
//!   files.
//! - Every call has a deadline, and limits on memory, tables, stack and output size. The host discards an instance that
//!   traps or times out. A failed call returns an error to the caller and never decides a conflict.
//! - Native code is always compiled locally. It is cached by content hash and wasmtime configuration, and verified
//!   against a fingerprint before reuse.
//!
//! [`Sandbox`] is the entry point, and implements [`mks_logic::port::Resolve`], [`mks_logic::port::DataTypes`] and
//! [`mks_logic::port::Inspectors`]. [`ValueAdapter`] implements [`mks_logic::port::Adapt`], and [`StorageEngine`]
//! implements [`mks_logic::port::StartEngine`].
//! [`check`] tests a plugin against the laws that make replicas converge.
//!
//! The modules are listed bottom up: each one imports only modules above it in this list, and a test checks that.

#![warn(clippy::disallowed_macros)]

mod error;
mod options;
mod builtin;
mod counters;
mod runtime;
mod loader;
mod order;
mod components;
mod resolver;
mod data_type;
mod inspector;
mod storage;
pub mod check;
mod sandbox;
mod shadow;

pub use builtin::{Builtin, Builtins, builtin_filter_id};
pub use components::Components;
pub use counters::{CallCounters, PluginCounters, ResolverCounters, SandboxCounters};
pub use data_type::{DataType, DataTypeError, Effect, STATES_MAX, exports_documents};
pub use error::SandboxError;
pub use inspector::Inspector;
pub use loader::cache::CacheState;
pub use loader::debug_output::show_prints;
pub use loader::javascript::rounds_numbers;
pub use loader::parameters;
pub use options::{SMALL_COMPONENT_BYTES_MAX, SandboxOptions};
pub use order::{declare_order, declares_order};
pub use resolver::{Moment, Outcome, Resolver};
pub use runtime::activity::{LogLine, PluginLog};
pub use runtime::values::Values;
pub use sandbox::{Plugin, Sandbox};
pub use shadow::ShadowSandbox;
pub use storage::adapter::OpenedAdapter;
pub use storage::engine_plugin::{ENGINE_MEMORY_BYTES, StorageEngine};
pub use storage::plan::{AdapterConfig, AdapterInfo, AdapterSource, Compression, StoragePlan, Tuning};
pub use storage::value_adapter::{ValueAdapter, ValueAdapterCounters};
