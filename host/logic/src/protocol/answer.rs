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

/// The result of a client request.
pub type Reply = Result<Answer, OpError>;

/// The answer to a request that succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// A put or a delete succeeded. At least `acks` owners have stored the write, and at least `hints` fallback nodes a
    /// hint.
    Written {
        /// The timestamp of the write.
        written: Hlc,
        /// The number of owners that acknowledged the write.
        acks: u8,
        /// In causal keyspaces: the context for the client's next write of the key. It includes this write.
        context: Option<Context>,
        /// The number of fallback nodes that stored a hint. Zero unless the request was sloppy.
        hints: u8,
    },
    /// The merged result of a read from R owners.
    Found {
        /// The live versions, without tombstones and expired versions. Empty if the key is absent; several are
        /// siblings.
        versions: Vec<Version>,
        /// In causal keyspaces: the context of this read.
        context: Option<Context>,
        /// For [`Session::read`]: the latest timestamp, tombstones included. Zero where a plugin merges the values.
        latest: Hlc,
    },
    /// A data type operation succeeded. At least `acks` owners have stored it, and at least `hints` fallback nodes a
    /// hint.
    Applied {
        /// The timestamp of the new version.
        written: Hlc,
        /// The number of owners that acknowledged the new version.
        acks: u8,
        /// The number of fallback nodes that stored a hint.
        hints: u8,
        /// The data type's reply. `None`: the data type returned none, or this is a retry and the original reply is
        /// unknown.
        reply: Option<Bytes>,
    },
    /// The result of a query on a data type.
    Viewed {
        /// `None`: the key is absent.
        answer: Option<Bytes>,
    },
    /// A page of keys.
    Listed {
        /// The keys, in order. Empty if the client requested only a count.
        found: Vec<Listed>,
        /// The number of keys in the page.
        count: u64,
        /// The boundary at which the next page begins. `None`: this is the last page.
        rest: Option<Bytes>,
        /// The size of all keys and values that were read for the page.
        read_bytes: u64,
    },
    /// Changes for a watcher.
    Polled(Box<Polled>),
    /// The replies to the items of a batch.
    Batch {
        /// One reply for each item, in order.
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
