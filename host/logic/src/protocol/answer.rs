//! The replies to client requests.

use crate::model::context::Context;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::protocol::error::OpError;
use crate::protocol::page::Listed;
use crate::protocol::watch::Polled;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// The answer to a client.
pub type Reply = Result<Answer, OpError>;

/// The answer to a request that succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// At least `acks` owners have stored the write, and at least `hints` fallback nodes keep a hint.
    Written {
        /// The timestamp of the write.
        written: Hlc,
        /// Owners that have certainly stored it.
        acks: u8,
        /// In causal keyspaces: the context for the client's next write of the key. It includes this write.
        context: Option<Context>,
        /// Fallback nodes that have certainly stored a hint. Zero unless the request was sloppy.
        hints: u8,
    },
    /// The versions that R owners have. None: the key is absent. Several: siblings.
    Found {
        /// Without tombstones and expired versions.
        versions: Vec<Version>,
        /// In causal keyspaces: the context of this read.
        context: Option<Context>,
        /// For [`Session::read`]: the latest timestamp, tombstones included. Zero where a plugin merges the values.
        latest: Hlc,
    },
    /// At least `acks` owners have stored the operation, and at least `hints` fallback nodes keep a hint.
    Applied {
        /// The timestamp of the new version.
        written: Hlc,
        /// Owners that have certainly stored it.
        acks: u8,
        /// Fallback nodes that have certainly stored a hint.
        hints: u8,
        /// The data type's answer. `None`: it gave none, or the request was sent again and the answer is not known.
        reply: Option<Bytes>,
    },
    /// The data type's answer to a question.
    Viewed {
        /// `None`: the key is absent.
        answer: Option<Bytes>,
    },
    /// A page of keys.
    Listed {
        /// The keys, in order; none if only their number was asked for.
        found: Vec<Listed>,
        /// How many there are.
        count: u64,
        /// The boundary behind which the next page begins. `None`: that was the last one.
        rest: Option<Bytes>,
        /// Bytes of all keys and values that were read for it.
        read_bytes: u64,
    },
    /// Changes for a watcher.
    Polled(Box<Polled>),
    /// The replies to the items of a batch.
    Batch {
        /// One for each item, in order.
        replies: Vec<Reply>,
    },
}

impl Answer {
    /// The bytes of stored data that a get, a view or a page returns.
    #[must_use]
    pub fn read_bytes(&self) -> usize {
        match self {
            Self::Found { versions, .. } => versions.iter().map(Version::value_bytes).sum(),
            Self::Viewed { answer: Some(answer) } => answer.len(),
            Self::Listed { found, .. } => found.iter().map(Listed::bytes).sum(),
            _ => 0,
        }
    }
}

impl From<Polled> for Answer {
    fn from(polled: Polled) -> Self {
        Self::Polled(Box::new(polled))
    }
}
