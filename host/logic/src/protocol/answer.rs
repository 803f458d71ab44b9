//! The replies to client requests.

use crate::model::context::Context;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::protocol::error::OpError;
use crate::protocol::operation::transaction::{ItemResult, StepOutcome, Stepped, Transacted};
use crate::protocol::pack::Packed;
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
    /// A put, delete or touch succeeded on a write quorum of owners and, for a sloppy quorum, fallback nodes.
    Written {
        /// The timestamp of the write.
        written: Hlc,
        /// In a linearizable keyspace: the revision of the write.
        revision: Option<Hlc>,
        /// The number of owners that acknowledged the write.
        acks: u8,
        /// In causal keyspaces: the context for the client's next write of the key. It includes this write.
        context: Option<Context>,
        /// The number of fallback nodes that stored a hint. Zero unless the request was sloppy.
        hints: u8,
        /// For a delete: the keyspace's resolver has kept the value.
        is_overruled: bool,
    },
    /// The merged result of a read from R owners.
    Found {
        /// The live versions, without tombstones and expired versions. Empty if the key is absent. More than one
        /// version means that the key has siblings.
        versions: Vec<Version>,
        /// In causal keyspaces: the causal context that the client gets with this read, and passes to its next write.
        context: Option<Context>,
        /// The latest timestamp among the versions read, including tombstones. It goes into the client's session token.
        /// Zero if a plugin merges the values.
        latest: Hlc,
    },
    /// A CRDT operation succeeded on a write quorum of owners and, for a sloppy quorum, fallback nodes.
    Applied {
        /// The timestamp of the new version.
        written: Hlc,
        /// In a linearizable keyspace: the revision of the write.
        revision: Option<Hlc>,
        /// The number of owners that acknowledged the new version.
        acks: u8,
        /// The number of fallback nodes that stored a hint.
        hints: u8,
        /// The result that the data type plugin returned for the operation. `None` if the plugin returned nothing, or
        /// if a retry could not recover the original result.
        reply: Option<Bytes>,
        /// The answer to the request's question, if it had one.
        answer: Option<Bytes>,
        /// When the value expires, in Unix milliseconds. Zero: never.
        expires_ms: u64,
    },
    /// The result of a query on a data type.
    Viewed {
        /// The data type's answer to the query. `None` if the key does not exist.
        answer: Option<Bytes>,
        /// In a linearizable keyspace: the revision of the value.
        revision: Option<Hlc>,
        /// When the value expires, in Unix milliseconds. Zero: never.
        expires_ms: u64,
    },
    /// One page of the results of a range or a scan.
    Listed {
        /// The keys that the range or scan found, in order. Empty if the client requested only a count.
        found: Vec<Listed>,
        /// The number of keys in the page.
        count: u64,
        /// The boundary at which the next page begins. `None`: this is the last page.
        rest: Option<Bytes>,
        /// The size of all keys and values that were read for the page.
        read_bytes: u64,
    },
    /// The changes that a watch request returns.
    Polled(Box<Polled>),
    /// Digests or stored records for a backup.
    Packed(Box<Packed>),
    /// The replies to the items of a batch.
    Batch {
        /// One reply for each item, in order.
        replies: Vec<Reply>,
    },
    Transacted(Box<Transacted>),
    Stepped(Box<Stepped>),
    /// Only between nodes: the forwarded request waits for a transaction, and its reply follows.
    Waiting,
}

impl Answer {
    /// The size of the stored data that this answer returns to the client. Zero for a plain write.
    #[must_use]
    pub fn read_bytes(&self) -> usize {
        match self {
            Self::Found { versions, .. } => versions.iter().map(Version::value_bytes).sum(),
            Self::Viewed { answer: Some(answer), .. } | Self::Applied { answer: Some(answer), .. } => answer.len(),
            Self::Listed { found, .. } => found.iter().map(Listed::bytes).sum(),
            Self::Packed(packed) => packed.bytes(),
            Self::Transacted(transacted) => transacted.results.iter().map(ItemResult::bytes).sum(),
            Self::Stepped(stepped) => match &stepped.outcome {
                StepOutcome::Read { result, .. } | StepOutcome::Staged { result, .. } => result.bytes(),
                _ => 0,
            },
            _ => 0,
        }
    }
}

impl From<Polled> for Answer {
    fn from(polled: Polled) -> Self {
        Self::Polled(Box::new(polled))
    }
}
