//! Local storage engines behind one trait, [`mks_logic::port::Store`]: fjall, RocksDB, memory, and WebAssembly plugins.
//!
//! This crate stores opaque keys and values, synchronously on the caller's thread. Versions, quorums and networking
//! belong to other crates. Only an engine's own module names the crate of that engine.
//!
//! [`open`](open()) opens a store. [`open_with_progress`] also reports the progress of a migration to another engine.
//! Both wrap the engine (`fjall`, `rocks`, `memory`, `component`) in a guard, which adds these guarantees:
//! - A failed fsync stops the store.
//! - A full disk is reported before the engine runs out of space.
//! - Waiting writers share one fsync (group commit).
//! - Writers are throttled gradually before the engine would stall them.
//! - The space of deleted data returns to the file system without further writes.
//!
//! [`Adapters`] can transform values between the caller and the guard. A shadow engine ([`ShadowOptions`]) can receive
//! a copy of every batch, and is compared with the primary engine.
//!
//! [`rebuild`] replaces a damaged store by a copy of what is readable.
//!
//! Limits for callers:
//! - A damaged value in a blob file is no error: it reads as a value that begins with [`mks_logic::port::UNREADABLE`].
//! - A key has 1 to [`KEY_BYTES_MAX`] bytes and sorts before [`KEYS_END`]. A value has up to [`VALUE_BYTES_MAX`] bytes.
//! - On fjall, one `DeleteRange` covers up to [`RANGE_DELETE_KEYS_MAX`] stored keys, because fjall has no range
//!   tombstones and needs a tombstone per key. A larger range is rejected as a whole; delete it in parts.
//!
//! The modules are listed bottom up: each one imports only modules above it in this list, and a test checks that.

mod files;
mod space;
mod engine;
mod options;
mod adapters;
mod error;
mod engines;
mod marker;
mod directory;
mod migration;
mod shadow;
mod guard;
pub mod rebuild;
mod open;

#[cfg(feature = "conformance")]
pub mod conformance;

pub use adapters::stack::{Adapters, Stack};
pub use engine::{KEY_BYTES_MAX, KEYS_END, VALUE_BYTES_MAX};
pub use engines::effects::RANGE_DELETE_KEYS_MAX;
pub use error::OpenError;
pub use migration::{Migrated, SwapProgress, TableDigest};
pub use open::{migrate, open, open_with_progress, stack_of};
pub use options::{BUILT, Components, Engine, Options, ShadowOptions};
pub use shadow::compare::{Difference, DifferenceKind};
pub use shadow::verify::{TableCompared, Verified, promote, verify};
