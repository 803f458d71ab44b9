//! The interface to data types (CRDTs).

use super::inspector::{InspectError, InspectedRow, Inspectors, objection};
use super::resolver::ResolverHash;
use crate::model::id::{Dot, Key};
use crate::model::time::Hlc;
use crate::model::version::Version;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

/// Runs the data type plugins (CRDTs) of keyspaces. Clients change values by operations, and concurrent states are
/// joined. The calls have no side effects on stored data: the caller decides whether to store a result.
pub trait DataTypes: Send + Sync {
    /// Merges the given CRDT states, and applies an operation to the result.
    ///
    /// The operation's dot must be new. The states must include all earlier operations on this key from the dot's node,
    /// since that node's last start.
    ///
    /// # Errors
    /// [`TypeError`] if the plugin rejects the operation or fails.
    fn apply(
        &self,
        data_type: ResolverHash,
        at: (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError>;

    /// Merges (joins) one or more CRDT states into one.
    ///
    /// # Errors
    /// [`TypeError`] if the plugin fails.
    fn join(&self, data_type: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError>;

    /// Runs a client's query on the merge (join) of one or more CRDT states.
    ///
    /// # Errors
    /// [`TypeError`] if the plugin rejects the query or fails.
    fn view(&self, data_type: ResolverHash, states: &[Bytes], query: &Bytes) -> Result<Bytes, TypeError>;

    /// Whether the data type can tell old content from new.
    fn trims(&self, _data_type: ResolverHash) -> bool {
        false
    }

    /// Removes the content of a state that was written before `cutoff`. A type that does not trim keeps all of it.
    ///
    /// # Errors
    /// [`TypeError`] if the plugin fails.
    fn drop_before(&self, _data_type: ResolverHash, state: &Bytes, _cutoff: Hlc) -> Result<Bytes, TypeError> {
        Ok(state.clone())
    }

    /// Whether the data type keeps deletes, expiry and imports in its states, so that [`Self::edit`] works.
    fn keeps_removals(&self, _data_type: ResolverHash) -> bool {
        false
    }

    /// Calls a function of the interface `removals`.
    ///
    /// # Errors
    /// [`TypeError::Refused`] if the plugin can't read the state. Another [`TypeError`] if it fails.
    fn edit(&self, _data_type: ResolverHash, _state: &Bytes, _edit: Edit) -> Result<Bytes, TypeError> {
        Err(TypeError::Failed("it keeps no removals".into()))
    }

    /// Returns the operation that replaces the whole value by `value`.
    ///
    /// # Errors
    /// [`TypeError`] if the plugin rejects the value, fails, or has no documents.
    fn replacement(&self, _data_type: ResolverHash, _value: &Bytes) -> Result<Bytes, TypeError> {
        Err(TypeError::lacks_documents())
    }

    /// Records which key and client connection caused a plugin failure, so that one bad key or client can't get the
    /// plugin disabled for all clients. `input_bytes` is the total size of the states and the operation.
    fn blame(&self, _data_type: ResolverHash, _key: u64, _connection: u64, _input_bytes: usize, _reason: &str) {}
}

/// A function of `proto/plugin/removals.wit`, with its arguments beside the state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Edit {
    /// Returns what a delete at this time leaves. It removes the state's content from every state that it meets.
    Clear(Hlc),
    /// Returns the removals of a state that a write at this time has found expired.
    Expire(Hlc),
    /// Returns the same value, as one update with this dot and time.
    Restate(Dot, Hlc),
    /// Returns the state without its memory of the removals up to this time.
    Forget(Hlc),
}

/// The living states of one key, or its expired ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct States {
    pub intact: Vec<Bytes>,
    /// The states of which a delete has removed a part, each with the cutoff of that delete.
    pub straddling: Vec<(Bytes, Hlc)>,
}

impl States {
    /// Takes the result of [`crate::model::lineage::living_states`] or [`crate::model::lineage::expired_states`].
    #[must_use]
    pub fn of(living: &[Version]) -> Self {
        let mut states = Self::default();
        for (state, lineage) in living.iter().filter_map(|version| Some((version.value.clone()?, version.lineage))) {
            if lineage.born < lineage.cutoff {
                states.straddling.push((state, lineage.cutoff));
            } else {
                states.intact.push(state);
            }
        }
        states
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.intact.is_empty() && self.straddling.is_empty()
    }

    /// The only state, if it needs neither a join nor trimming.
    #[must_use]
    pub fn single(&self) -> Option<&Bytes> {
        if self.intact.len() == 1 && self.straddling.is_empty() { self.intact.first() } else { None }
    }

    #[must_use]
    pub fn bytes(&self) -> usize {
        self.intact.iter().chain(self.straddling.iter().map(|(state, _)| state)).map(Bytes::len).sum()
    }

    /// The states without their deleted content.
    ///
    /// # Errors
    /// [`TypeError`] if the plugin fails.
    pub fn trimmed(&self, types: &dyn DataTypes, data_type: ResolverHash) -> Result<Vec<Bytes>, TypeError> {
        let trimmed = self.straddling.iter().map(|(state, cutoff)| types.drop_before(data_type, state, *cutoff));
        self.intact.iter().cloned().map(Ok).chain(trimmed).collect()
    }
}

impl From<Vec<Bytes>> for States {
    fn from(intact: Vec<Bytes>) -> Self {
        Self { intact, straddling: Vec::new() }
    }
}

/// The result of applying a client's update to a CRDT.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewState {
    /// The CRDT state after the operation. It subsumes all states that the operation started from.
    pub state: Bytes,
    /// The data type's reply to the client.
    pub reply: Option<Bytes>,
}

/// Why a call to a CRDT plugin failed. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TypeError {
    /// This node does not have the plugin.
    #[error("this node does not have the keyspace's data type ({0:?})")]
    Unknown(ResolverHash),
    /// The data type rejected the operation or the query, with this message.
    #[error("{0}")]
    Refused(String),
    /// The plugin trapped or exceeded its budget, or a state is invalid or too large.
    #[error("the data type failed: {0}")]
    Failed(String),
    /// The node had no memory to run the plugin, or was running too many plugin instances. A retry may succeed.
    #[error("this node has no capacity to run the data type now: {0}. Try again")]
    NoSpace(String),
    /// The CRDT plugin with this name failed too often, and is disabled on all nodes.
    #[error(
        "the data type {0} is in quarantine, as it failed too often. Stored values are unchanged. Release it with `mks \
         plugin alter {0} --release`, or alter the keyspace to another version of it"
    )]
    Quarantined(String),
    /// The keyspace's validator refuses the value that the write would leave, for this reason.
    #[error("{0}")]
    Invalid(String),
    /// The keyspace's validator has failed.
    #[error(transparent)]
    Validator(InspectError),
}

impl TypeError {
    /// Whether the write would fail again on the same state.
    #[must_use]
    pub const fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::Invalid(_))
    }

    /// The error for a put that meets the rollback of its data type to a version without documents.
    #[must_use]
    pub fn lacks_documents() -> Self {
        Self::Refused("this version of the data type takes no puts. Send an operation".into())
    }
}

/// Asks the validator of a keyspace about the whole value of the `state` that a write would leave.
pub(crate) fn validate_state(
    (types, data_type): (&dyn DataTypes, ResolverHash),
    (inspectors, validator): (&dyn Inspectors, ResolverHash),
    key: &Key,
    state: &Bytes,
) -> Result<(), TypeError> {
    let value = types.view(data_type, core::slice::from_ref(state), &Bytes::new())?;
    match objection(inspectors.inspect(validator, &[], &[InspectedRow::of(key, value)])) {
        Ok(objection) => objection.map_or(Ok(()), |reason| Err(TypeError::Invalid(reason))),
        Err(InspectError::NoSpace(why)) => Err(TypeError::NoSpace(why)),
        Err(error) => Err(TypeError::Validator(error)),
    }
}
