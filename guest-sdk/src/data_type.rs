//! Conflict-free replicated data types (CRDTs): values that clients change with operations and that replicas merge.
//!
//! A plugin defines the *delta* that an operation adds to a state, and the join of two states. The SDK computes the new
//! state as the join of the old state and the delta. Every update is therefore inflationary.
//!
//! Nodes store and send whole states, never deltas. So the cost of an operation follows the size of the state.
//!
//! For a library that has its own encoding, see [`raw_data_type`](crate::raw_data_type).
//!
//! ```
//! use mks_guest_sdk::codec::{Malformed, Reader, Writer};
//! use mks_guest_sdk::data_type::{Change, Context, DataType, State};
//!
//! /// The longest text that was ever offered; of equally long ones the last in the alphabet.
//! #[derive(Clone, Default)]
//! struct Longest(String);
//!
//! impl State for Longest {
//!     fn join(&mut self, other: Self) {
//!         if (other.0.len(), &other.0) > (self.0.len(), &self.0) {
//!             *self = other;
//!         }
//!     }
//!     fn write(&self, out: &mut Writer) {
//!         out.bytes(self.0.as_bytes());
//!     }
//!     fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
//!         Ok(Self(reader.text()?.into()))
//!     }
//! }
//!
//! struct LongestText;
//!
//! impl DataType for LongestText {
//!     const NAME: &'static str = "longest-text";
//!     const VERSION: &'static str = env!("CARGO_PKG_VERSION");
//!     type State = Longest;
//!
//!     fn update(_: &Context, _: &Longest, op: &[u8]) -> Result<Change<Longest>, String> {
//!         let text = std::str::from_utf8(op).map_err(|_| "it must be text")?;
//!         Ok(Change::silent(Longest(text.into())))
//!     }
//!     fn query(state: &Longest, _: &[u8]) -> Result<Vec<u8>, String> {
//!         Ok(state.0.clone().into_bytes())
//!     }
//! }
//!
//! mks_guest_sdk::export_data_type!(LongestText);
//!
//! mks_guest_sdk::testing::assert_data_type::<LongestText>();
//! ```

use crate::bindings::datatype::exports::my_key_store::datatype::crdt;
use crate::bindings::datatype::my_key_store::common::types::Info;
use crate::bindings::removable::exports::my_key_store::removals::removals;
use crate::bindings::replaceable::exports::my_key_store::documents::documents;
use crate::bindings::summaries::exports::my_key_store::datatype::crdt_delta;
use crate::bindings::trimmable::exports::my_key_store::trimming::trimming;
use crate::codec::{Malformed, Reader, Writer};
use core::marker::PhantomData;
use mks_laws::Edit;

/// The unique id (dot) and the time of an update. On WASI, random numbers and the clock follow from them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Context {
    /// The id of the node that applies the client's operation to the CRDT.
    pub node: u64,
    /// An opaque id that, together with `node` and `counter`, identifies one CRDT operation. It changes when the node
    /// restarts, when it loses or drops records, and when the key's state is reset to empty.
    pub incarnation: u64,
    /// A sequence number that rises with each update that this node runs in its current incarnation. Successive updates
    /// of one key may skip numbers.
    pub counter: u64,
    /// The host's hybrid logical clock: 48 bits of Unix milliseconds, then a 16-bit counter.
    pub now: u64,
}

impl Context {
    /// Returns the actor (node and incarnation) that runs the update. Each actor updates a key sequentially, starting
    /// from a state that includes all its earlier updates.
    #[must_use]
    pub const fn actor(&self) -> Actor {
        (self.node, self.incarnation)
    }
}

/// The source of an update: (node id, incarnation). A node's incarnation changes, for example, at each restart.
pub type Actor = (u64, u64);

/// The replicated state of a data type. Deltas use the same type. `Default` gives the state of a key that does not
/// exist.
pub trait State: Default + Clone {
    /// Merges `other` into `self`, giving the smallest state that includes both. The join must be commutative,
    /// associative and idempotent.
    fn join(&mut self, other: Self);

    /// Encodes the state canonically: equal states must produce equal bytes. Write collections in sorted order, never
    /// in hash map order.
    fn write(&self, out: &mut Writer);

    /// Decodes a state written by [`Self::write`].
    ///
    /// # Errors
    /// If the bytes are not a valid state.
    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed>;
}

/// The result of a successful operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change<S> {
    /// The operation's effect as a delta, which the SDK merges into the key's state.
    pub delta: S,
    /// The reply for the client that sent the operation.
    pub reply: Option<Vec<u8>>,
}

impl<S> Change<S> {
    /// Creates the result of an operation that has a delta, but no reply for the client.
    pub const fn silent(delta: S) -> Self {
        Self { delta, reply: None }
    }
}

/// A conflict-free replicated data type (CRDT).
pub trait DataType {
    /// The plugin's name: 1 to 64 characters from a-z, 0-9 and `-`.
    const NAME: &'static str;
    /// A human-readable version, typically `env!("CARGO_PKG_VERSION")`.
    const VERSION: &'static str;
    /// The type of the CRDT state that each replica stores for a key.
    type State: State;
    /// Whether the SDK decodes each new state before it returns it. An operation or a merge is then refused if
    /// [`State::read`] can't read what [`State::write`] wrote. Without that check, such a bug makes a key unreadable.
    ///
    /// The check costs one more `read` and `write` in each call. The test kit always makes it.
    const READS_BACK: bool = true;

    /// Computes the delta that the operation `op` adds to `state`.
    ///
    /// # Errors
    /// If the operation is invalid. The client receives the error text.
    fn update(context: &Context, state: &Self::State, op: &[u8]) -> Result<Change<Self::State>, String>;

    /// Evaluates a client's query against `state`. An empty `question` requests the whole value in human-readable form.
    ///
    /// # Errors
    /// If the query is invalid. The client receives the error text.
    fn query(state: &Self::State, question: &[u8]) -> Result<Vec<u8>, String>;

    /// Generates a typical operation for property-based tests, for example with [`crate::Random`]. The same seed must
    /// give the same operation. If the result is `None`, the tests use arbitrary bytes, which [`Self::update`] may
    /// reject.
    fn sample(seed: u64) -> Option<Vec<u8>> {
        let _ = seed;
        None
    }
}

/// A state that can be compared with a peer's state without transferring either in full. Only the law
/// check does so: nodes send whole states.
pub trait Summary: State {
    /// Returns a compact summary of this state, which a peer passes to [`Self::diff`].
    fn summary(&self) -> Vec<u8>;

    /// Returns the part of this state that a peer is missing, given the peer's summary. Returns `None` if the peer is
    /// missing nothing.
    ///
    /// # Errors
    /// If `summary` is malformed.
    fn diff(&self, summary: &[u8]) -> Result<Option<Self>, Malformed>;
}

/// A data type that can tell old content from new. Content that is written after a delete then survives it, also if its
/// writer has not heard of the delete. Export it with [`export_trimming!`](crate::export_trimming).
///
/// For such a type, [`Context::counter`] equals [`Context::now`]. So a dot tells when it was written.
pub trait Trimming: DataType {
    /// Removes the content of all updates whose [`Context::now`] was below `cutoff`. This must commute with
    /// [`State::join`].
    fn drop_before(state: &mut Self::State, cutoff: u64);
}

/// A data type that keeps deletes, expiry and imports in its states. Export it with
/// [`export_removals!`](crate::export_removals). All times are those of [`Context::now`].
pub trait Removals: DataType {
    /// Returns what a delete leaves of `state`. Joined with any state, it removes all content that `state` has or has
    /// had, and spares the updates that `state` has not seen.
    ///
    /// Nodes don't call it for a type with [`Trimming`]. Each other type must replace the default.
    fn clear(state: Self::State, now: u64) -> Self::State {
        Self::expire(state, now)
    }

    /// Returns the start of the next value, after `state` has expired. It has no content, and keeps the removals.
    ///
    /// Another replica may have renewed `state`. So the result must remove no content from `state` in a join.
    fn expire(state: Self::State, now: u64) -> Self::State {
        let _ = (state, now);
        Self::State::default()
    }

    /// Returns a state with the same value, as if one update with `context` had written it. The deletes and removals
    /// that `state` has met before must not remove that content. No update has the actor of `context`.
    ///
    /// # Errors
    /// If the value can't be written as one update. The client receives the error text.
    fn restate(state: Self::State, context: &Context) -> Result<Self::State, String>;

    /// Drops what remembers the removals up to the time `stable`, and keeps the value. `state` includes every state
    /// that was written without knowledge of these removals.
    fn forget(state: &mut Self::State, stable: u64) {
        let _ = (state, stable);
    }
}

/// A data type whose value can also be written and read as a whole, so that its keyspaces take puts and gets. A get
/// returns the answer to the empty question. Export it with [`export_documents!`](crate::export_documents).
pub trait Documents {
    /// Returns the operation that replaces the whole value by `value`. A get must then return a value whose
    /// replacement changes nothing.
    ///
    /// # Errors
    /// If the value is invalid. The client receives the error text.
    fn replacement(value: &[u8]) -> Result<Vec<u8>, String>;
}

/// Splits an operation or query of the form `word` or `word rest` at its first space. The built-in data types use this
/// syntax.
///
/// # Errors
/// If `op` is not valid UTF-8.
pub fn command(op: &[u8]) -> Result<(&str, &str), String> {
    let text = core::str::from_utf8(op).map_err(|_| "operations and questions are text in UTF-8")?;
    Ok(text.split_once(' ').unwrap_or((text, "")))
}

/// Returns the canonical encoding of a state.
pub fn encode<S: State>(state: &S) -> Vec<u8> {
    let mut writer = Writer::default();
    state.write(&mut writer);
    writer.finish()
}

/// Decodes a state from its canonical encoding.
///
/// # Errors
/// If the bytes are not a valid state, or if encoding the state again gives different bytes.
pub fn decode<S: State>(bytes: &[u8]) -> Result<S, Malformed> {
    let mut reader = Reader::new(bytes);
    let state = S::read(&mut reader)?;
    reader.end()?;
    if encode(&state) == bytes { Ok(state) } else { Err(Malformed("not the form in which this state is written")) }
}

/// Returns the error for a new state that the data type itself rejects with `reason`.
pub(crate) fn unreadable(reason: String) -> String {
    format!("{}: {reason}. Nothing was stored. Correct the plugin", mks_laws::UNREADABLE)
}

/// The functions of a data type on encoded states, shared by the component's exports and the native test kit.
pub(crate) struct Plain<D>(PhantomData<D>);

pub(crate) struct PlainEffect {
    pub(crate) state: Vec<u8>,
    pub(crate) delta: Option<Vec<u8>>,
    pub(crate) reply: Option<Vec<u8>>,
}

impl<D: DataType> Plain<D> {
    fn update(context: &Context, state: Option<&[u8]>, op: &[u8]) -> Result<PlainEffect, String> {
        let mut new = state.map(decode::<D::State>).transpose()?.unwrap_or_default();
        let Change { delta, reply } = D::update(context, &new, op)?;
        let bytes = encode(&delta);
        new.join(delta);
        let state = encode(&new);
        let delta = (bytes.len() < state.len()).then_some(bytes);
        Ok(PlainEffect { state, delta, reply })
    }

    fn merge<B: AsRef<[u8]>>(states: &[B]) -> Result<Vec<u8>, String> {
        let mut merged = D::State::default();
        for state in states {
            merged.join(decode(state.as_ref())?);
        }
        Ok(encode(&merged))
    }

    /// Applies an operation, and checks that the new state is readable.
    pub(crate) fn checked_update(context: &Context, state: Option<&[u8]>, op: &[u8]) -> Result<PlainEffect, String> {
        let effect = Self::update(context, state, op)?;
        Self::validate(&effect.state).map_err(unreadable)?;
        Ok(effect)
    }

    /// Merges states, and checks that the result is readable.
    pub(crate) fn checked_merge<B: AsRef<[u8]>>(states: &[B]) -> Result<Vec<u8>, String> {
        let merged = Self::merge(states)?;
        Self::validate(&merged).map_err(unreadable)?;
        Ok(merged)
    }

    pub(crate) fn query(state: &[u8], question: &[u8]) -> Result<Vec<u8>, String> {
        D::query(&decode(state)?, question)
    }

    pub(crate) fn validate(state: &[u8]) -> Result<(), String> {
        Ok(decode::<D::State>(state).map(drop)?)
    }
}

impl<D: Trimming> Plain<D> {
    pub(crate) fn drop_before(state: &[u8], cutoff: u64) -> Result<Vec<u8>, String> {
        let mut state = decode(state)?;
        D::drop_before(&mut state, cutoff);
        let trimmed = encode(&state);
        Self::validate(&trimmed).map_err(unreadable)?;
        Ok(trimmed)
    }
}

impl<D: Removals> Plain<D> {
    pub(crate) fn edit(state: &[u8], edit: Edit) -> Result<Vec<u8>, String> {
        let mut state = decode(state)?;
        let edited = encode(&match edit {
            Edit::Clear(now) => D::clear(state, now),
            Edit::Expire(now) => D::expire(state, now),
            Edit::Restate { node, incarnation, counter, now } => {
                D::restate(state, &Context { node, incarnation, counter, now })?
            }
            Edit::Forget(stable) => {
                D::forget(&mut state, stable);
                state
            }
        });
        if D::READS_BACK {
            Self::validate(&edited).map_err(unreadable)?;
        }
        Ok(edited)
    }
}

/// Connects a [`DataType`] to the component's exports, through the `Guest` traits that wit-bindgen generates.
#[doc(hidden)]
#[derive(Debug)]
pub struct Exported<D>(PhantomData<D>);

impl<D: DataType> crdt::Guest for Exported<D> {
    fn describe() -> Info {
        Info { name: D::NAME.into(), version: D::VERSION.into() }
    }

    fn update(context: crdt::Context, state: Option<Vec<u8>>, op: Vec<u8>) -> Result<crdt::Effect, String> {
        let crdt::Dot { node, incarnation, counter } = context.dot;
        let context = Context { node, incarnation, counter, now: context.now };
        let PlainEffect { state, delta, reply } = if D::READS_BACK {
            Plain::<D>::checked_update(&context, state.as_deref(), &op)
        } else {
            Plain::<D>::update(&context, state.as_deref(), &op)
        }?;
        Ok(crdt::Effect { state, delta, reply })
    }

    fn merge(states: Vec<Vec<u8>>) -> Result<Vec<u8>, String> {
        if D::READS_BACK { Plain::<D>::checked_merge(&states) } else { Plain::<D>::merge(&states) }
    }

    fn query(state: Vec<u8>, question: Vec<u8>) -> Result<Vec<u8>, String> {
        Plain::<D>::query(&state, &question)
    }

    fn validate(state: Vec<u8>) -> Result<(), String> {
        Plain::<D>::validate(&state)
    }

    fn sample(seed: u64) -> Option<Vec<u8>> {
        D::sample(seed)
    }
}

impl<D: DataType<State: Summary>> crdt_delta::Guest for Exported<D> {
    fn summary(state: Vec<u8>) -> Result<Vec<u8>, String> {
        Ok(decode::<D::State>(&state)?.summary())
    }

    fn diff(state: Vec<u8>, peer_summary: Vec<u8>) -> Result<Option<Vec<u8>>, String> {
        Ok(decode::<D::State>(&state)?.diff(&peer_summary)?.as_ref().map(encode))
    }
}

impl<D: Trimming> trimming::Guest for Exported<D> {
    fn drop_before(state: Vec<u8>, cutoff: u64) -> Result<Vec<u8>, String> {
        Plain::<D>::drop_before(&state, cutoff)
    }
}

impl<D: Removals> removals::Guest for Exported<D> {
    fn clear(state: Vec<u8>, now: u64) -> Result<Vec<u8>, String> {
        Plain::<D>::edit(&state, Edit::Clear(now))
    }

    fn expire(state: Vec<u8>, now: u64) -> Result<Vec<u8>, String> {
        Plain::<D>::edit(&state, Edit::Expire(now))
    }

    fn restate(state: Vec<u8>, context: removals::Context) -> Result<Vec<u8>, String> {
        let removals::Context { node, incarnation, counter, now } = context;
        Plain::<D>::edit(&state, Edit::Restate { node, incarnation, counter, now })
    }

    fn forget(state: Vec<u8>, stable: u64) -> Result<Vec<u8>, String> {
        Plain::<D>::edit(&state, Edit::Forget(stable))
    }
}

impl<D: Documents> documents::Guest for Exported<D> {
    fn replacement(value: Vec<u8>) -> Result<Vec<u8>, String> {
        D::replacement(&value)
    }
}

/// Exports a type that implements [`data_type::DataType`](crate::data_type::DataType) as the component's data type.
///
/// Use it once per crate. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_data_type {
    ($data_type:ty) => {
        const _: () = {
            const fn fits<D: $crate::data_type::DataType>() {}
            fits::<$data_type>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            $crate::install_arena!();
            type Exported = $crate::data_type::Exported<$data_type>;
            $crate::bindings::datatype::export!(Exported with_types_in $crate::bindings::datatype);
        }
    };
}

/// Exports a data type whose state implements [`data_type::Summary`](crate::data_type::Summary), including its
/// `summary` and `diff` functions.
///
/// Use it once per crate, instead of `export_data_type!`. On native targets, it only checks the trait bounds.
#[macro_export]
macro_rules! export_delta_data_type {
    ($data_type:ty) => {
        const _: () = {
            const fn fits<D: $crate::data_type::DataType<State: $crate::data_type::Summary>>() {}
            fits::<$data_type>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export {
            use super::*;
            $crate::install_arena!();
            type Exported = $crate::data_type::Exported<$data_type>;
            $crate::bindings::datatype::export!(Exported with_types_in $crate::bindings::datatype);
            $crate::bindings::summaries::export!(Exported with_types_in $crate::bindings::summaries);
        }
    };
}

/// Exports [`data_type::Trimming`](crate::data_type::Trimming). Use it once per crate, beside `export_data_type!` or
/// `export_delta_data_type!`. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_trimming {
    ($data_type:ty) => {
        const _: () = {
            const fn fits<D: $crate::data_type::Trimming>() {}
            fits::<$data_type>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export_trimming {
            use super::*;
            type Exported = $crate::data_type::Exported<$data_type>;
            $crate::bindings::trimmable::export!(Exported with_types_in $crate::bindings::trimmable);
        }
    };
}

/// Exports [`data_type::Removals`](crate::data_type::Removals). Use it once per crate, beside the macro that exports
/// the data type. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_removals {
    ($data_type:ty) => {
        const _: () = {
            const fn fits<D: $crate::data_type::Removals>() {}
            fits::<$data_type>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export_removals {
            use super::*;
            type Exported = $crate::data_type::Exported<$data_type>;
            $crate::bindings::removable::export!(Exported with_types_in $crate::bindings::removable);
        }
    };
}

/// Exports [`data_type::Documents`](crate::data_type::Documents). Use it once per crate, beside the macro that exports
/// the data type. On native targets, it only checks that the type implements the trait.
#[macro_export]
macro_rules! export_documents {
    ($data_type:ty) => {
        const _: () = {
            const fn fits<D: $crate::data_type::Documents>() {}
            fits::<$data_type>();
        };
        #[cfg(target_arch = "wasm32")]
        mod __mks_export_documents {
            use super::*;
            type Exported = $crate::data_type::Exported<$data_type>;
            $crate::bindings::replaceable::export!(Exported with_types_in $crate::bindings::replaceable);
        }
    };
}
