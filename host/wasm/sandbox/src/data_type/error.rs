//! The errors of calls to a data type.

use crate::runtime::engine::CallError;
use mks_logic::port::TypeError;

/// Why a call of a data type failed. No state was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DataTypeError {
    /// The data type rejected the operation, query or state. The message comes from the plugin.
    #[error("refused by the data type: {0}")]
    Refused(String),
    /// An input or output exceeds its size limit, or a merge has too many states.
    #[error("{what} has a size of {amount}, and the limit is {max}")]
    TooLarge {
        /// The item that is too large, such as a state or an operation.
        what: &'static str,
        /// The amount that exceeded the limit: a size in bytes, or the number of CRDT states in a merge.
        amount: usize,
        max: usize,
    },
    /// The operation would make a CRDT value so large that its replicas could not be merged later.
    #[error(
        "the value would get too large: {reason}. Remove something from it, or use several keys. Recent removals count \
         too, for about two hours or until the key is deleted"
    )]
    Full { reason: String },
    /// The operation would grow a CRDT value whose calls already need much of their time.
    #[error(
        "the data type is too slow to let this value grow: {what} takes {ms} ms, and the limit is {ms_max}. \
         Remove something from the value if it is large. Otherwise make the plugin faster"
    )]
    TooSlow { what: &'static str, ms: u64, ms_max: u64 },
    /// The component trapped, or ran out of time or memory.
    #[error("the data type failed: {0}")]
    Failed(String),
    /// The node ran out of memory, or its pool of plugin instances was full.
    #[error("this node has no capacity to run the data type now: {0}")]
    NoSpace(String),
}

impl From<CallError> for DataTypeError {
    fn from(call_error: CallError) -> Self {
        match call_error {
            CallError::Failed(reason) => Self::Failed(reason),
            CallError::NoSpace(reason) => Self::NoSpace(reason),
        }
    }
}

impl From<DataTypeError> for TypeError {
    fn from(error: DataTypeError) -> Self {
        match error {
            // An oversized input or value is the client's fault, so it counts as a rejection and not as a plugin
            // failure.
            DataTypeError::Refused(_)
            | DataTypeError::TooLarge { .. }
            | DataTypeError::Full { .. }
            | DataTypeError::TooSlow { .. } => Self::Refused(error.to_string()),
            DataTypeError::Failed(reason) => Self::Failed(reason),
            DataTypeError::NoSpace(reason) => Self::NoSpace(reason),
        }
    }
}
