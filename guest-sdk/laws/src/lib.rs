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

mod random;
mod literal;
mod law;
mod coverage;
mod history;
mod shrink;
mod record;
mod resolver;
mod compare;
mod data_type;
mod script;
mod play;
mod disk;
mod engine;

pub use compare::compare_resolvers;
pub use coverage::{Coverage, Gap};
pub use data_type::{DataType, Effect, UNREADABLE, Update, check_data_type, examine_data_type};
pub use disk::{Disk, DiskError};
pub use engine::{Change, Engine, Failure, TABLES, check_engine};
pub use history::CLOCK_START;
pub use law::{Broken, Law, Life, Options, Passed, Rigor, Violation};
pub use literal::{abbreviated, literal};
pub use play::{Outcome, Played, View, play_data_type, play_resolver};
pub use random::Random;
pub use record::{Answer, Version};
pub use resolver::{Resolver, check_resolver, examine_resolver};
pub use script::{Script, ScriptError};
