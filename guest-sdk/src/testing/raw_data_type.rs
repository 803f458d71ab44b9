//! The test kit for data types on plain bytes.

use crate::data_type::Context;
use crate::raw_data_type::{self, RawDataType, Updated};
use core::fmt;
use core::marker::PhantomData;
use mks_laws::{Broken, Effect, Life, Options, Passed, Update};

/// Searches random test histories for a case in which a data type violates a law. States are compared by
/// [`RawDataType::meaning`].
///
/// # Errors
/// The smallest counterexample found.
pub fn check_raw_data_type<D: RawDataType>(options: &Options) -> Result<Passed, Box<Broken>> {
    mks_laws::check_data_type(&Native::<D>(PhantomData), options)
}

/// A simulated replica of one key of the [`RawDataType`] `D`, for scenario tests.
pub struct RawReplica<D> {
    next: Context,
    state: Option<Vec<u8>>,
    kind: PhantomData<D>,
}

impl<D> fmt::Debug for RawReplica<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RawReplica").field("next", &self.next).field("state", &self.state).finish()
    }
}

impl<D: RawDataType> RawReplica<D> {
    /// Creates an empty replica on the node with this id.
    #[must_use]
    pub fn new(node: u64) -> Self {
        let next = Context { node, incarnation: 1, counter: 1, now: 1_700_000_000_000 << 16 };
        Self { next, state: None, kind: PhantomData }
    }

    /// Applies an operation and returns the reply for the client.
    ///
    /// # Errors
    /// If the data type rejects the operation, or can't read the new state. The replica is then unchanged.
    pub fn apply(&mut self, op: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, String> {
        let Updated { state, reply } = raw_data_type::update::<D>(&self.next, self.state(), op.as_ref())?;
        self.next.counter += 1;
        self.next.now += 1;
        self.state = Some(state);
        Ok(reply)
    }

    /// Runs a query on the replica's state.
    ///
    /// # Errors
    /// If the replica has no state yet, or the data type rejects the query.
    pub fn query(&self, question: impl AsRef<[u8]>) -> Result<Vec<u8>, String> {
        D::query(self.state().ok_or("the key does not exist on this replica")?, question.as_ref())
    }

    /// Merges the state of `other` into this replica.
    ///
    /// # Errors
    /// If the data type can't read one of the states, or their merge. The replica is then unchanged.
    pub fn merge(&mut self, other: &Self) -> Result<(), String> {
        let states: Vec<&[u8]> = self.state().into_iter().chain(other.state()).collect();
        if !states.is_empty() {
            self.state = Some(raw_data_type::merge::<D>(&states)?);
        }
        self.next.now = self.next.now.max(other.next.now);
        Ok(())
    }

    /// Returns the replica's state, or `None` if it has not yet applied an operation or merged a state.
    #[must_use]
    pub fn state(&self) -> Option<&[u8]> {
        self.state.as_deref()
    }
}

struct Native<D>(PhantomData<D>);

impl<D: RawDataType> mks_laws::DataType for Native<D> {
    fn update(&self, _: Life, update: &Update<'_>) -> Result<Result<Effect, String>, String> {
        let Update { node, incarnation, counter, now, state, op } = *update;
        let updated = raw_data_type::update::<D>(&Context { node, incarnation, counter, now }, state, op);
        Ok(updated.map(|Updated { state, reply }| Effect { state, delta: None, reply }))
    }

    fn merge(&self, _: Life, states: &[&[u8]]) -> Result<Result<Vec<u8>, String>, String> {
        Ok(raw_data_type::merge::<D>(states))
    }

    fn query(&self, _: Life, state: &[u8], question: &[u8]) -> Result<Result<Vec<u8>, String>, String> {
        Ok(D::query(state, question))
    }

    fn validate(&self, _: Life, state: &[u8]) -> Result<Result<(), String>, String> {
        Ok(D::validate(state))
    }

    fn sample(&self, seed: u64) -> Result<Option<Vec<u8>>, String> {
        Ok(D::sample(seed))
    }

    fn meaning(&self, state: &[u8]) -> Option<Result<Result<Vec<u8>, String>, String>> {
        Some(Ok(D::meaning(state)))
    }
}
