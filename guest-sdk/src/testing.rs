//! The native test kit for plugins: property-based checks and simulated replicas that run under `cargo test`.
//!
//! The checks generate the same histories that `mks plugin check` runs against the compiled component.
//!
//! ```
//! # use mks_guest_sdk::resolver::{Conflict, Resolver, Verdict};
//! use mks_guest_sdk::testing::{Options, check_resolver};
//!
//! /// Keeps the middle version. This is a bug: the winner depends on the order in which replicas merge.
//! struct Middle;
//! # impl Resolver for Middle {
//! #     const NAME: &'static str = "middle";
//! #     const VERSION: &'static str = "0.0.1";
//! #     fn settle(conflict: Conflict<'_>) -> Verdict { Verdict::Keep(conflict.len() / 2) }
//! # }
//! let broken = check_resolver::<Middle>(&Options::default()).expect_err("it breaks a law");
//! println!("{broken}");
//! ```

mod engine;
mod raw_data_type;

use crate::data_type::{Context, DataType, Plain, PlainEffect, Removals, Summary, Trimming, decode, encode};
use crate::inspector::{Finding, Inspector, Row};
use crate::parameters::{self, Configured};
use crate::raw_data_type::RawDataType;
use crate::resolver::{self, Resolver, Sibling, Verdict};
use crate::values::{self, Moment, Outcome, ValueResolver};
use core::fmt;
use core::marker::PhantomData;
use mks_laws::{Answer, DataType as TestedType, Edit, Effect, Life, Resolver as Tested, Update, Version};

pub use engine::{Opened, assert_engine, assert_indexed_engine, check_engine, check_indexed_engine};
pub use mks_laws::{Broken, Disk, Law, Options, Passed};
pub use raw_data_type::{RawReplica, check_raw_data_type};

/// Searches random test histories for a case in which a resolver violates a law, such as commutativity.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_resolver<R: Resolver>(options: &Options) -> Result<Passed, Box<Broken>> {
    mks_laws::check_resolver(&ByMetadata::<R>(PhantomData), options)
}

/// Searches random test histories for a case in which a value resolver violates a law, such as commutativity.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_value_resolver<R: ValueResolver>(options: &Options) -> Result<Passed, Box<Broken>> {
    mks_laws::check_resolver(&ByValue::<R>(PhantomData), options)
}

/// Searches random test histories for a case in which a data type violates a law, such as commutativity.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_data_type<D: DataType>(options: &Options) -> Result<Passed, Box<Broken>> {
    mks_laws::check_data_type(&Native::<D>::PLAIN, options)
}

/// Like [`check_data_type`], but also checks that [`Summary::diff`] returns all that a peer's state lacks.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_delta_data_type<D: DataType<State: Summary>>(options: &Options) -> Result<Passed, Box<Broken>> {
    mks_laws::check_data_type(&Native::<D> { diff: Some(diff::<D>), ..Native::PLAIN }, options)
}

/// Like [`check_data_type`], and also checks [`Trimming::drop_before`].
///
/// # Errors
/// The smallest counterexample found.
pub fn check_trimming_data_type<D: Trimming>(options: &Options) -> Result<Passed, Box<Broken>> {
    let native = Native::<D> { drop_before: Some(Plain::<D>::drop_before), ..Native::PLAIN };
    mks_laws::check_data_type(&native, options)
}

/// Runs [`check_trimming_data_type`] with the default options.
///
/// # Panics
/// If the data type violates a law, or refuses every operation.
#[track_caller]
pub fn assert_trimming_data_type<D: Trimming>() {
    assert_passed(check_trimming_data_type::<D>(&Options::default()));
}

/// Like [`check_data_type`], and also checks [`Removals`]. It is for a type without [`Trimming`].
///
/// # Errors
/// The smallest counterexample found.
pub fn check_removals<D: Removals>(options: &Options) -> Result<Passed, Box<Broken>> {
    mks_laws::check_data_type(&Native::<D> { edit: Some(Plain::<D>::edit), ..Native::PLAIN }, options)
}

/// Runs [`check_removals`] with the default options.
///
/// # Panics
/// If the data type violates a law, or refuses every operation.
#[track_caller]
pub fn assert_removals<D: Removals>() {
    assert_passed(check_removals::<D>(&Options::default()));
}

/// Like [`assert_trimming_data_type`], and also checks [`Removals`].
///
/// # Panics
/// If the data type violates a law, or refuses every operation.
#[track_caller]
pub fn assert_trimming_and_removals<D: Trimming + Removals>() {
    let native =
        Native::<D> { drop_before: Some(Plain::<D>::drop_before), edit: Some(Plain::<D>::edit), ..Native::PLAIN };
    assert_passed(mks_laws::check_data_type(&native, &Options::default()));
}

/// Asserts that a resolver passes [`check_resolver`] with the default [`Options`].
///
/// # Panics
/// If the resolver violates a law. The message shows the smallest counterexample found.
#[track_caller]
pub fn assert_resolver<R: Resolver>() {
    assert_passed(check_resolver::<R>(&Options::default()));
}

/// Asserts that a value resolver passes [`check_value_resolver`] with the default [`Options`].
///
/// # Panics
/// If the resolver violates a law. The message shows the smallest counterexample found.
#[track_caller]
pub fn assert_value_resolver<R: ValueResolver>() {
    assert_passed(check_value_resolver::<R>(&Options::default()));
}

/// Asserts that a data type passes [`check_data_type`] with the default [`Options`].
///
/// # Panics
/// If the data type violates a law, or rejects every generated operation.
#[track_caller]
pub fn assert_data_type<D: DataType>() {
    assert_passed(check_data_type::<D>(&Options::default()));
}

/// Asserts that a data type passes [`check_delta_data_type`] with the default [`Options`].
///
/// # Panics
/// If the data type violates a law, or rejects every generated operation.
#[track_caller]
pub fn assert_delta_data_type<D: DataType<State: Summary>>() {
    assert_passed(check_delta_data_type::<D>(&Options::default()));
}

/// Asserts that a data type passes [`check_raw_data_type`] with the default [`Options`].
///
/// # Panics
/// If the data type violates a law, or rejects every generated operation.
#[track_caller]
pub fn assert_raw_data_type<D: RawDataType>() {
    assert_passed(check_raw_data_type::<D>(&Options::default()));
}

#[track_caller]
fn assert_passed(result: Result<Passed, Box<Broken>>) {
    match result {
        Ok(Passed { refused, writes, .. }) => {
            assert!(refused < writes, "every operation was refused, so nothing was checked: write a `sample`");
        }
        Err(broken) => panic!("{broken}"),
    }
}

/// Sets the parameters that plugin code reads on this thread, and removes all earlier ones.
pub fn set_parameters(pairs: &[(&str, impl AsRef<[u8]>)]) {
    parameters::native::set(pairs);
}

/// Checks the parameters of [`set_parameters`], as a node does before it installs the plugin.
///
/// # Errors
/// If [`Configured::check`] refuses the parameters, or does not read one of them.
pub fn check_parameters<C: Configured>() -> Result<(), String> {
    parameters::native::forget_reads();
    parameters::native::forget_remarks();
    C::check()?;
    parameters::native::first_unread().map_or(Ok(()), |name| Err(format!("it has no parameter `{name}`")))
}

/// Returns the lines of [`parameters::remark`] on this thread, since the last [`check_parameters`] began.
#[must_use]
pub fn remarks() -> Vec<String> {
    parameters::native::remarks()
}

/// Returns an inspector's finding about `value`, under the key `key`. A validator gets an empty `argument`.
///
/// # Errors
/// If the inspector refuses the argument.
pub fn inspect<I: Inspector>(argument: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Finding, String> {
    Ok(I::new(argument.as_ref())?.inspect(Row { key: b"key", sort: b"", value: value.as_ref() }))
}

/// A simulated replica of one key of data type `D`, for scenario tests.
///
/// ```
/// # use mks_guest_sdk::data_type::{Change, Context, DataType, State};
/// # use mks_guest_sdk::codec::{Malformed, Reader, Writer};
/// # use mks_guest_sdk::testing::Replica;
/// # #[derive(Clone, Default)]
/// # struct Most(u64);
/// # impl State for Most {
/// #     fn join(&mut self, other: Self) { self.0 = self.0.max(other.0); }
/// #     fn write(&self, out: &mut Writer) { out.number(self.0); }
/// #     fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> { Ok(Self(reader.number()?)) }
/// # }
/// # struct Bytes;
/// # impl DataType for Bytes {
/// #     const NAME: &'static str = "bytes";
/// #     const VERSION: &'static str = "1";
/// #     type State = Most;
/// #     fn update(_: &Context, _: &Most, op: &[u8]) -> Result<Change<Most>, String> {
/// #         Ok(Change::silent(Most(op.len() as u64)))
/// #     }
/// #     fn query(state: &Most, _: &[u8]) -> Result<Vec<u8>, String> { Ok(state.0.to_string().into_bytes()) }
/// # }
/// let (mut a, mut b) = (Replica::<Bytes>::new(1), Replica::<Bytes>::new(2));
/// a.apply("four")?;
/// b.apply("seventeen")?;
/// a.merge(&b);
/// assert_eq!(a.query("")?, "9");
/// # Ok::<(), String>(())
/// ```
pub struct Replica<D> {
    next: Context,
    state: Option<Vec<u8>>,
    kind: PhantomData<D>,
}

impl<D> fmt::Debug for Replica<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("next", &self.next).field("state", &self.state).finish()
    }
}

impl<D: DataType> Replica<D> {
    /// Creates an empty replica on the node with this id.
    #[must_use]
    pub fn new(node: u64) -> Self {
        let next = Context { node, incarnation: 1, counter: 1, now: 1_700_000_000_000 << 16 };
        Self { next, state: None, kind: PhantomData }
    }

    /// Applies an operation and returns the reply for the client.
    ///
    /// # Errors
    /// If the data type rejects the operation.
    pub fn apply(&mut self, op: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, String> {
        let PlainEffect { state, reply, .. } =
            Plain::<D>::checked_update(&self.next, self.state.as_deref(), op.as_ref())?;
        self.next.counter += 1;
        self.next.now += 1;
        self.state = Some(state);
        Ok(reply)
    }

    /// Runs a read-only query on this test replica's CRDT state. If the replica has no state yet, the query runs on the
    /// CRDT's default state.
    ///
    /// # Errors
    /// If the data type rejects the query, or the result is not valid UTF-8.
    pub fn query(&self, question: impl AsRef<[u8]>) -> Result<String, String> {
        let default = encode(&D::State::default());
        let answer = Plain::<D>::query(self.state.as_deref().unwrap_or(&default), question.as_ref())?;
        String::from_utf8(answer).map_err(|error| error.to_string())
    }

    /// Merges the state of `other` into this replica.
    ///
    /// # Panics
    /// If the data type cannot decode one of the states.
    pub fn merge(&mut self, other: &Self) {
        let states: Vec<&Vec<u8>> = self.state.iter().chain(&other.state).collect();
        if !states.is_empty() {
            self.state = Some(Plain::<D>::checked_merge(&states).expect("a data type can merge its own states"));
        }
        self.next.now = self.next.now.max(other.next.now);
    }

    /// Returns this test replica's encoded CRDT state, or `None` if it has not yet applied an operation or merged a
    /// state.
    #[must_use]
    pub fn state(&self) -> Option<&[u8]> {
        self.state.as_deref()
    }
}

fn sibling(version: &Version) -> Sibling {
    Sibling {
        node: version.node,
        incarnation: version.incarnation,
        counter: version.counter,
        written: version.written,
        size: version.size,
        tombstone: version.tombstone,
        digest: version.digest(),
    }
}

struct ByMetadata<R>(PhantomData<R>);

impl<R: Resolver> Tested for ByMetadata<R> {
    fn by_metadata(&self, _: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
        let siblings: Vec<Vec<Sibling>> = batch.iter().map(|c| c.iter().map(sibling).collect()).collect();
        let conflicts: Vec<&[Sibling]> = siblings.iter().map(Vec::as_slice).collect();
        let answer = |verdict| match verdict {
            Verdict::Keep(row) => Answer::Keep(row),
            Verdict::KeepAll => Answer::KeepAll,
        };
        Ok(resolver::settle::<R>(&conflicts).into_iter().map(answer).collect())
    }

    fn by_value(&self, _: Life, _: &[Version]) -> Option<Result<Answer, String>> {
        None
    }

    fn sees_values(&self) -> bool {
        false
    }

    fn settles_at_read(&self) -> bool {
        false
    }

    fn sample(&self, _: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(None)
    }
}

struct ByValue<R>(PhantomData<R>);

/// Adapts [`ValueResolver::by_metadata`] to the [`Resolver`] trait.
struct MetadataPass<R>(PhantomData<R>);

impl<R: ValueResolver> Resolver for MetadataPass<R> {
    const NAME: &'static str = R::NAME;
    const VERSION: &'static str = R::VERSION;

    fn settle(conflict: resolver::Conflict<'_>) -> Verdict {
        // If the metadata is not enough to decide, return an out-of-range index. It tells the caller to call again with
        // the values.
        R::by_metadata(conflict).unwrap_or(Verdict::Keep(conflict.len()))
    }
}

impl<R: ValueResolver> Tested for ByValue<R> {
    fn by_metadata(&self, life: Life, batch: &[&[Version]]) -> Result<Vec<Answer>, String> {
        let mut answers = ByMetadata::<MetadataPass<R>>(PhantomData).by_metadata(life, batch)?;
        for (answer, conflict) in answers.iter_mut().zip(batch) {
            if *answer == Answer::Keep(conflict.len()) {
                *answer = Answer::AskByValue;
            }
        }
        Ok(answers)
    }

    fn by_value(&self, _: Life, conflict: &[Version]) -> Option<Result<Answer, String>> {
        let versions: Vec<Sibling> = conflict.iter().map(sibling).collect();
        let values: Vec<&[u8]> = conflict.iter().map(|version| version.value.as_slice()).collect();
        Some(Ok(match values::settle::<R>(b"key", &versions, &values) {
            Outcome::Keep(row) => Answer::Keep(row),
            Outcome::KeepSome(rows) => Answer::KeepSome(rows),
            Outcome::KeepAll => Answer::KeepAll,
            Outcome::Merged(value) => Answer::Merged(value),
        }))
    }

    fn sees_values(&self) -> bool {
        true
    }

    fn settles_at_read(&self) -> bool {
        R::WHEN == Moment::AtRead
    }

    fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(R::sample(seed))
    }
}

type Diff = fn(&[u8], &[u8]) -> Result<Option<Vec<u8>>, String>;
type DropBefore = fn(&[u8], u64) -> Result<Vec<u8>, String>;
type EditState = fn(&[u8], Edit) -> Result<Vec<u8>, String>;

struct Native<D> {
    diff: Option<Diff>,
    drop_before: Option<DropBefore>,
    edit: Option<EditState>,
    kind: PhantomData<D>,
}

impl<D> Native<D> {
    /// A data type without optional exports.
    const PLAIN: Self = Self { diff: None, drop_before: None, edit: None, kind: PhantomData };
}

fn diff<D: DataType<State: Summary>>(ours: &[u8], theirs: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let summary = decode::<D::State>(theirs)?.summary();
    Ok(decode::<D::State>(ours)?.diff(&summary)?.as_ref().map(encode))
}

impl<D: DataType> TestedType for Native<D> {
    fn update(&self, _: Life, update: &Update<'_>) -> Result<Result<Effect, String>, String> {
        let Update { node, incarnation, counter, now, state, op } = *update;
        let effect = Plain::<D>::checked_update(&Context { node, incarnation, counter, now }, state, op);
        Ok(effect.map(|PlainEffect { state, delta, reply }| Effect { state, delta, reply }))
    }

    fn merge(&self, _: Life, states: &[&[u8]]) -> Result<Result<Vec<u8>, String>, String> {
        Ok(Plain::<D>::checked_merge(states))
    }

    fn query(&self, _: Life, state: &[u8], question: &[u8]) -> Result<Result<Vec<u8>, String>, String> {
        Ok(Plain::<D>::query(state, question))
    }

    fn validate(&self, _: Life, state: &[u8]) -> Result<Result<(), String>, String> {
        Ok(Plain::<D>::validate(state))
    }

    fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(D::sample(seed))
    }

    fn diff(&self, _: Life, ours: &[u8], theirs: &[u8]) -> Option<Result<Result<Option<Vec<u8>>, String>, String>> {
        self.diff.map(|diff| Ok(diff(ours, theirs)))
    }

    fn trims(&self) -> bool {
        self.drop_before.is_some()
    }

    fn drop_before(&self, _: Life, state: &[u8], cutoff: u64) -> Result<Result<Vec<u8>, String>, String> {
        self.drop_before.map(|drop_before| drop_before(state, cutoff)).ok_or_else(|| "it does not trim".into())
    }

    fn keeps_removals(&self) -> bool {
        self.edit.is_some()
    }

    fn edit(&self, state: &[u8], edit: Edit) -> Result<Result<Vec<u8>, String>, String> {
        self.edit.map(|call| call(state, edit)).ok_or_else(|| "it keeps no removals".into())
    }
}
