//! A property-based checker for the laws that resolvers, data types and storage engines must obey.
//!
//! Replicas receive versions and states in different orders, with duplicates and delays. They converge only if merging
//! is commutative, associative and idempotent. Results are compared byte for byte, unless a data type says what its
//! states mean.
//!
//! The checker generates small histories with three to five replicas, lost and duplicated messages, and network
//! partitions. It runs the plugin through each history. When a law is violated, it shrinks the history to a small
//! counterexample. A counterexample proves a bug, whereas a pass is only evidence of correctness.
//!
//! This crate does not depend on WebAssembly. The sandbox runs it against components, and the SDK runs it against
//! native code. Both use the same seeds and therefore the same histories.
//!
//! ```
//! use mks_laws::{DataType, Effect, Law, Life, Options, Update, check_data_type};
//!
//! /// Appends what clients send: not a join.
//! struct Text;
//!
//! impl DataType for Text {
//!     fn update(&self, _: Life, update: &Update<'_>) -> Result<Result<Effect, String>, String> {
//!         let state = [update.state.unwrap_or_default(), update.op].concat();
//!         Ok(Ok(Effect { state, delta: None, reply: None }))
//!     }
//!     fn merge(&self, _: Life, states: &[&[u8]]) -> Result<Result<Vec<u8>, String>, String> {
//!         Ok(Ok(states.concat()))
//!     }
//!     fn query(&self, _: Life, state: &[u8], _: &[u8]) -> Result<Result<Vec<u8>, String>, String> {
//!         Ok(Ok(state.to_vec()))
//!     }
//!     fn validate(&self, _: Life, _: &[u8]) -> Result<Result<(), String>, String> {
//!         Ok(Ok(()))
//!     }
//! }
//!
//! let broken = check_data_type(&Text, &Options::default()).expect_err("concatenation is no join");
//! assert_eq!(broken.law, Law::Repetition);
//! assert!(broken.history.lines().count() <= 2, "{}", broken.history);
//! ```

// Plugins are built without the checker. Otherwise a change of the checker could change their hashes.
#[cfg_attr(target_arch = "wasm32", allow(dead_code, reason = "only the checker generates values"))]
mod random;
mod edit;
#[cfg(not(target_arch = "wasm32"))]
mod literal;
#[cfg(not(target_arch = "wasm32"))]
mod law;
#[cfg(not(target_arch = "wasm32"))]
mod coverage;
#[cfg(not(target_arch = "wasm32"))]
mod history;
#[cfg(not(target_arch = "wasm32"))]
mod shrink;
#[cfg(not(target_arch = "wasm32"))]
mod record;
#[cfg(not(target_arch = "wasm32"))]
mod resolver;
#[cfg(not(target_arch = "wasm32"))]
mod compare;
#[cfg(not(target_arch = "wasm32"))]
mod data_type;
#[cfg(not(target_arch = "wasm32"))]
mod script;
#[cfg(not(target_arch = "wasm32"))]
mod play;
#[cfg(not(target_arch = "wasm32"))]
mod disk;
#[cfg(not(target_arch = "wasm32"))]
mod engine;

pub use edit::Edit;
pub use random::Random;
#[cfg(not(target_arch = "wasm32"))]
pub use {
    compare::compare_resolvers,
    coverage::{Coverage, Gap},
    data_type::{DataType, Effect, Update, check_data_type, examine_data_type},
    disk::{Disk, DiskError},
    engine::{Change, Engine, Failure, TABLES, check_engine},
    history::CLOCK_START,
    law::{Broken, Law, Life, Options, Passed, Rigor, Violation},
    literal::{abbreviated, literal},
    play::{Outcome, Played, View, play_data_type, play_resolver},
    record::{Answer, Version},
    resolver::{Resolver, check_resolver, examine_resolver},
    script::{Script, ScriptError},
};

/// The words with which the SDK refuses an operation whose result it could not decode again. That protects the stored
/// state, but it is a bug of the data type, so the checker reports it.
pub const UNREADABLE: &str = "the data type can't read the state that it has made";
