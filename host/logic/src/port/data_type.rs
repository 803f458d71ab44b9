//! The interface to data types (CRDTs).

use super::resolver::ResolverHash;
use crate::model::id::Dot;
use crate::model::time::Hlc;
use alloc::string::String;
use bytes::Bytes;

/// Runs the data types that keyspaces name: values that clients change by operations, and that are joined where they
/// met nobody. What comes out is the logic's to store, or not; a failure never changes anything.
pub trait DataTypes: Send + Sync {
    /// Applies an operation to the join of `states`. The dot is fresh, and the states hold all that the same node and
    /// incarnation did to the key before.
    ///
    /// # Errors
    /// [`TypeError`]: there is no new state.
    fn apply(
        &self,
        data_type: ResolverHash,
        at: (Dot, Hlc),
        states: &[Bytes],
        operation: &Bytes,
    ) -> Result<NewState, TypeError>;

    /// The join of one state or more.
    ///
    /// # Errors
    /// [`TypeError`].
    fn join(&self, data_type: ResolverHash, states: &[Bytes]) -> Result<Bytes, TypeError>;

    /// Answers a question about the join of one state or more.
    ///
    /// # Errors
    /// [`TypeError`].
    fn view(&self, data_type: ResolverHash, states: &[Bytes], question: &Bytes) -> Result<Bytes, TypeError>;

    /// An operation on the key with this hash failed, which came from this connection ([`Request::connection`]). One
    /// client, or one key, must not stop a data type for all others.
    ///
    /// [`Request::connection`]: crate::protocol::request::Request::connection
    fn blame(&self, _data_type: ResolverHash, _key: u64, _connection: u64, _reason: &str) {}
}

/// What an operation made of some states.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewState {
    /// It holds all of them.
    pub state: Bytes,
    /// What the client is told.
    pub reply: Option<Bytes>,
}

/// Why a data type gave no answer. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TypeError {
    /// This node does not have the code.
    #[error("this node does not have the keyspace's data type ({0:?})")]
    Unknown(ResolverHash),
    /// The data type refuses the operation or the question. The text is its own.
    #[error("{0}")]
    Refused(String),
    /// The component trapped, ran out of its budget, or a state is none, or too large.
    #[error("the data type failed: {0}")]
    Failed(String),
    /// The node had no memory, or no free slot, for an instance. The same request may succeed a moment later.
    #[error("this node has no room to run the data type now: {0}. Try again")]
    NoRoom(String),
    /// The data type with this name failed too often, and is stopped on all nodes.
    #[error(
        "the data type {0} is in quarantine, as it failed too often. Stored values are unchanged. Release it with `mks \
         plugin alter {0} --release`, or alter the keyspace to another version of it"
    )]
    Quarantined(String),
}
