//! Data types on plain bytes, for CRDT libraries that have an encoding of their own, such as Yjs and Automerge.
//!
//! Such a library promises equal documents, but not equal bytes. That is enough for nodes: one node computes each
//! stored state, and the others copy it. The law check compares states by [`RawDataType::meaning`].
//!
//! On `wasm32-unknown-unknown`, this module needs the feature `no-arena`: libraries exhaust the bump allocator.
//!
//! ```
//! use mks_guest_sdk::data_type::Context;
//! use mks_guest_sdk::raw_data_type::{RawDataType, Updated};
//! use mks_guest_sdk::testing::{RawReplica, assert_raw_data_type};
//!
//! /// A set of bytes, which each replica stores in the order of their arrival.
//! struct Seen;
//!
//! impl RawDataType for Seen {
//!     const NAME: &'static str = "seen";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!
//!     fn update(_: &Context, state: Option<&[u8]>, op: &[u8]) -> Result<Updated, String> {
//!         Self::merge(&[state.unwrap_or_default(), op]).map(Updated::silent)
//!     }
//!     fn merge(states: &[&[u8]]) -> Result<Vec<u8>, String> {
//!         let mut seen = std::collections::HashSet::new();
//!         Ok(states.concat().into_iter().filter(|byte| seen.insert(*byte)).collect())
//!     }
//!     fn query(state: &[u8], _: &[u8]) -> Result<Vec<u8>, String> {
//!         Self::meaning(state)
//!     }
//!     fn validate(_: &[u8]) -> Result<(), String> {
//!         Ok(())
//!     }
//!     fn meaning(state: &[u8]) -> Result<Vec<u8>, String> {
//!         let mut sorted = state.to_vec();
//!         sorted.sort_unstable();
//!         Ok(sorted)
//!     }
//! }
//!
//! mks_guest_sdk::export_raw_data_type!(Seen);
//!
//! let (mut a, mut b) = (RawReplica::<Seen>::new(1), RawReplica::<Seen>::new(2));
//! a.apply("z")?;
//! b.apply("x")?;
//! a.merge(&b)?;
//! assert_eq!(a.query("")?, b"xz");
//! assert_raw_data_type::<Seen>();
//! # Ok::<(), String>(())
//! ```

use crate::bindings::datatype::exports::my_key_store::datatype::crdt;
use crate::bindings::datatype::my_key_store::common::types::Info;
use crate::bindings::meanings::exports::my_key_store::meaning::meaning;
use crate::data_type::{Context, unreadable};
use core::marker::PhantomData;

/// The result of a successful operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Updated {
    /// The whole state after the operation.
    pub state: Vec<u8>,
    /// The reply for the client that sent the operation.
    pub reply: Option<Vec<u8>>,
}

impl Updated {
    /// Creates the result of an operation that has no reply for the client.
    #[must_use]
    pub const fn silent(state: Vec<u8>) -> Self {
        Self { state, reply: None }
    }
}

/// A conflict-free replicated data type (CRDT) whose equal states may have different bytes.
pub trait RawDataType {
    /// The plugin's name: 1 to 64 characters from a-z, 0-9 and `-`.
    const NAME: &'static str;
    /// A human-readable version, typically `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;

    /// Applies the operation `op` to `state`, which is `None` if the key does not exist. The new state must include the
    /// old one, so that their merge has the meaning of the new state.
    ///
    /// # Errors
    /// If the operation is invalid. The client receives the error text. A panic counts as a failure of the plugin, so
    /// check `op` first if the library trusts its input.
    fn update(context: &Context, state: Option<&[u8]>, op: &[u8]) -> Result<Updated, String>;

    /// Merges one or more states. Their order, their grouping and repetitions must not change the result's meaning.
    ///
    /// # Errors
    /// If one of the states is invalid.
    fn merge(states: &[&[u8]]) -> Result<Vec<u8>, String>;

    /// Evaluates a client's query against `state`. An empty `question` requests the whole value in human-readable form.
    ///
    /// # Errors
    /// If the query or the state is invalid. The client receives the error text.
    fn query(state: &[u8], question: &[u8]) -> Result<Vec<u8>, String>;

    /// Checks that the other functions can read `state`, typically by loading it. The SDK calls this on each result of
    /// [`Self::update`] and [`Self::merge`], so that no node stores an unreadable state.
    ///
    /// # Errors
    /// If the state is invalid.
    fn validate(state: &[u8]) -> Result<(), String>;

    /// Returns bytes that are equal for two states exactly if no operation, merge or query can tell the states apart.
    /// Include tombstones, and changes that wait for an earlier change. Only tests call this.
    ///
    /// # Errors
    /// If the state is invalid.
    fn meaning(state: &[u8]) -> Result<Vec<u8>, String>;

    /// Generates a typical operation for property-based tests. The same seed must give the same operation. If the
    /// result is `None`, the tests use arbitrary bytes, which [`Self::update`] may reject.
    fn sample(seed: u64) -> Option<Vec<u8>> {
        let _ = seed;
        None
    }
}

/// Applies an operation, and checks that the new state is readable.
pub(crate) fn update<D: RawDataType>(context: &Context, state: Option<&[u8]>, op: &[u8]) -> Result<Updated, String> {
    let updated = D::update(context, state, op)?;
    D::validate(&updated.state).map_err(unreadable)?;
    Ok(updated)
}

/// Merges states, and checks that the result is readable.
pub(crate) fn merge<D: RawDataType>(states: &[&[u8]]) -> Result<Vec<u8>, String> {
    let merged = D::merge(states)?;
    D::validate(&merged).map_err(unreadable)?;
    Ok(merged)
}

/// Connects a [`RawDataType`] to the component's exports, through the `Guest` traits that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<D>(PhantomData<D>);

impl<D: RawDataType> crdt::Guest for Exported<D> {
    fn describe() -> Info {
        Info { name: D::NAME.into(), version: D::VERSION.into() }
    }

    fn update(context: crdt::Context, state: Option<Vec<u8>>, op: Vec<u8>) -> Result<crdt::Effect, String> {
        let crdt::Dot { node, incarnation, counter } = context.dot;
        let context = Context { node, incarnation, counter, now: context.now };
        let Updated { state, reply } = update::<D>(&context, state.as_deref(), &op)?;
        Ok(crdt::Effect { state, delta: None, reply })
    }

    fn merge(states: Vec<Vec<u8>>) -> Result<Vec<u8>, String> {
        merge::<D>(&states.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    fn query(state: Vec<u8>, question: Vec<u8>) -> Result<Vec<u8>, String> {
        D::query(&state, &question)
    }

    fn validate(state: Vec<u8>) -> Result<(), String> {
        D::validate(&state)
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        D::sample(seed)
    }
}

impl<D: RawDataType> meaning::Guest for Exported<D> {
    fn of(state: Vec<u8>) -> Result<Vec<u8>, String> {
        D::meaning(&state)
    }
}

/// Exports a type that implements [`RawDataType`](crate::raw_data_type::RawDataType) as the component's data type.
///
/// Use it once per crate. It installs no allocator. On native targets, it only checks that the type implements the
/// trait.
#[macro_export]
macro_rules! export_raw_data_type {
    ($data_type:ty) => {
        const _: () = {
            const fn fits<D: $crate::raw_data_type::RawDataType>() {}
            fits::<$data_type>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            type Exported = $crate::raw_data_type::Exported<$data_type>;
            $crate::bindings::datatype::export!(Exported with_types_in $crate::bindings::datatype);
            $crate::bindings::meanings::export!(Exported with_types_in $crate::bindings::meanings);
        }
    };
}
