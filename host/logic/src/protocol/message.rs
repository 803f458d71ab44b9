//! Messages between nodes about data. The server encodes and sends them.

use crate::cluster::TableDigest;
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Incarnation, Key, NodeId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Durability, TypeError};
use crate::protocol::answer::Reply;
use crate::protocol::exchange::{SyncAnswer, SyncAsk};
use crate::protocol::page::{Page, PageAsk};
use crate::protocol::request::Request;
use bytes::Bytes;

/// Matches an answer to its request. The node that sends the request chooses it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Tag(pub u64);

/// One message. Each frame of messages also has the clock of the sender.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// The coordinator asks an owner to merge a version into its record.
    Write {
        /// Comes back in [`Message::Written`].
        tag: Tag,
        /// The key of the record.
        key: Key,
        /// The version to merge.
        version: Version,
        /// Dots that the version supersedes.
        past: Context,
        /// A client's write: refuse it if the record has a later timestamp.
        fresh: bool,
        /// A majority of the replicas stored the fresh write with its timestamp: merge it, also below a later one.
        ordered: bool,
        /// The coordinator's partition assignment in the epoch of the version. Only checked for fresh writes: a
        /// repaired version may be older than any known assignment.
        table: TableDigest,
        /// The durability that the answer must promise.
        durability: Durability,
        /// Of a version that an operation on a data type has just made: the receipt that the owner stores with it.
        receipt: Option<ReceiptId>,
    },
    /// The coordinator asks an owner whether it has an operation. Answered by [`Message::Written`]. See `node::recall`.
    Recall {
        /// Comes back in [`Message::Written`].
        tag: Tag,
        /// The key of the record.
        key: Key,
        /// The operation.
        id: ReceiptId,
        /// The timestamp of the retry: from then on, the owner applies no attempt with an earlier one.
        claim: Hlc,
    },
    /// The coordinator asks a fallback node to keep a hint: a write for an owner that is down, to be delivered later.
    Keep {
        /// Comes back in [`Message::Written`].
        tag: Tag,
        /// The owner that gets the write later.
        owner: NodeId,
        /// The key of the record.
        key: Key,
        /// The version to merge.
        version: Version,
        /// Dots that the version supersedes.
        past: Context,
        /// The coordinator's partition assignment in the epoch of the version.
        table: TableDigest,
        /// The durability that the answer must promise.
        durability: Durability,
    },
    /// The answer to [`Message::Write`], [`Message::Recall`] and [`Message::Keep`].
    Written {
        /// The tag of the request.
        tag: Tag,
        /// What the owner, or the fallback node, did.
        outcome: WriteOutcome,
    },
    /// The coordinator reads a record from an owner.
    Read {
        /// Comes back in [`Message::Found`].
        tag: Tag,
        /// The key of the record.
        key: Key,
        /// The coordinator's epoch.
        epoch: Epoch,
        /// The coordinator's partition assignment in that epoch.
        table: TableDigest,
        /// The whole record, or its digest.
        want: Want,
    },
    /// The answer to [`Message::Read`].
    Found {
        /// The tag of the request.
        tag: Tag,
        /// What the owner has.
        outcome: ReadOutcome,
    },
    /// The coordinator reads a page of records from an owner.
    List {
        /// Comes back in [`Message::Listed`].
        tag: Tag,
        /// The coordinator's epoch.
        epoch: Epoch,
        /// The coordinator's partition assignment in that epoch.
        table: TableDigest,
        /// Which records.
        ask: PageAsk,
    },
    /// The answer to [`Message::List`].
    Listed {
        /// The tag of the request.
        tag: Tag,
        /// What the owner has.
        outcome: PageOutcome,
    },
    /// A node that does not own the key passes the client's request to an owner. A request is forwarded once at most.
    Forward {
        /// Comes back in [`Message::Forwarded`].
        tag: Tag,
        /// The client's request.
        request: Request,
        /// How long the client will still wait, milliseconds.
        remaining_ms: u64,
        /// For a retry: the incarnation of the owner that got the first attempt and remembers it. A later incarnation
        /// must not serve the request. Zero: any may.
        incarnation: Incarnation,
    },
    /// The answer to [`Message::Forward`].
    Forwarded {
        /// The tag of the request.
        tag: Tag,
        /// The reply for the client.
        reply: Reply,
    },
    /// An owner compares its records with another owner (anti-entropy). See the module `sync`.
    Sync {
        /// Comes back in [`Message::Synced`].
        tag: Tag,
        /// The sender's partition assignment in the epoch of the request.
        table: TableDigest,
        /// The step of the session.
        ask: SyncAsk,
    },
    /// The answer to [`Message::Sync`].
    Synced {
        /// The tag of the request.
        tag: Tag,
        /// The answer.
        answer: SyncAnswer,
    },
}

impl Message {
    /// What connects a request with its answer.
    #[must_use]
    pub const fn tag(&self) -> Tag {
        match self {
            Self::Write { tag, .. } | Self::Keep { tag, .. } | Self::Recall { tag, .. } => *tag,
            Self::Read { tag, .. } | Self::List { tag, .. } | Self::Forward { tag, .. } | Self::Sync { tag, .. } => {
                *tag
            }
            Self::Written { tag, .. } | Self::Found { tag, .. } | Self::Listed { tag, .. } => *tag,
            Self::Forwarded { tag, .. } | Self::Synced { tag, .. } => *tag,
        }
    }

    /// True for answers. The other node waits for them, and asks again if one is lost.
    #[must_use]
    pub const fn is_answer(&self) -> bool {
        match self {
            Self::Written { .. } | Self::Found { .. } | Self::Forwarded { .. } | Self::Synced { .. } => true,
            Self::Listed { .. } => true,
            Self::Write { .. } | Self::Keep { .. } | Self::Read { .. } | Self::List { .. } => false,
            Self::Recall { .. } | Self::Forward { .. } | Self::Sync { .. } => false,
        }
    }
}

/// How much of a record a read returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Want {
    /// All of it.
    Record,
    /// Its hash, to be compared with another owner's record.
    Digest,
}

/// The result of a write on one owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    /// The version, or one that supersedes it, is stored with the requested durability.
    Held,
    /// This node's own store has the version, and assigned its counter. Other nodes never answer this.
    Minted {
        /// See [`crate::model::id::Dot::counter`].
        counter: u64,
    },
    /// This node's own store has applied an operation on a data type. Other nodes never answer this.
    Applied {
        /// See [`crate::model::id::Dot::counter`].
        counter: u64,
        /// The new state.
        state: Bytes,
        /// Versions that the operation started from, in the store and at its coordinator. The new version replaces
        /// them.
        past: Context,
        /// The data type's answer for the client.
        reply: Option<Bytes>,
    },
    /// The answer to [`Message::Recall`]: a version that contains the operation, and the record; `None`: the owner does
    /// not hold the operation.
    Recalled(Option<(Dot, Record)>),
    /// The data type refused the operation or failed: nothing was written. Other nodes never answer this.
    NotApplied(TypeError),
    /// The record has a later timestamp than this fresh write. The coordinator must write again with a later one.
    StaleStamp {
        /// The latest timestamp in the record.
        latest: Hlc,
    },
    /// The owner no longer accepts writes of that epoch.
    StaleEpoch {
        /// The owner's epoch.
        current: Epoch,
    },
    /// The owner refused. Nothing was written.
    Refused(Refused),
}

impl WriteOutcome {
    /// True when the owner has stored the write.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        matches!(self, Self::Held | Self::Minted { .. } | Self::Applied { .. } | Self::Recalled(Some(_)))
    }
}

/// The result of a read on one owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// The record; an absent one is the empty record.
    Record(Record),
    /// The hash of the record.
    Digest(u64),
    /// The node no longer accepts reads of that epoch, or owned the partition only in that epoch.
    StaleEpoch {
        /// The owner's epoch.
        current: Epoch,
    },
    /// The owner refused.
    Refused(Refused),
}

/// The result of reading a page of records on one owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PageOutcome {
    /// The page.
    Page(Page),
    /// As [`ReadOutcome::StaleEpoch`].
    StaleEpoch {
        /// The owner's epoch.
        current: Epoch,
    },
    /// The owner refused.
    Refused(Refused),
}

/// Why an owner refused a request. Nothing changed there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum Refused {
    /// It does not own the partition in its epoch.
    #[error("it does not own the partition")]
    NotOwner,
    /// It does not know the keyspace yet.
    #[error("it does not know the keyspace yet")]
    UnknownKeyspace,
    /// The write's timestamp is ahead of the owner's wall clock, and so is the coordinator's wall clock.
    #[error("the coordinator's clock is ahead of its own")]
    StampFromFuture,
    /// The value is not what the coordinator hashed.
    #[error("the value arrived damaged")]
    Damaged,
    /// Its queues are full.
    #[error("it is busy")]
    Busy,
    /// Its disk is full.
    #[error("its disk is full")]
    DiskFull,
    /// Its store failed.
    #[error("its store failed")]
    Store,
    /// The key holds as many siblings as are allowed: its writers do not say what they have seen, or its resolver
    /// fails.
    #[error("too many siblings")]
    TooManySiblings,
    /// The key's causal context has too many actors or gaps.
    #[error("the key's causal context is too large")]
    ContextTooLarge,
    /// The record of the key on its disk is damaged. It will be restored from the other owners.
    #[error("its record of the key is damaged")]
    DamagedRecord,
    /// The epoch of the write is closed: all its writes are on the owners' disks, so this is a late copy.
    #[error("the write belongs to an epoch that tombstone GC has closed")]
    Closed,
    /// The hints that it keeps for other nodes have reached their limit.
    #[error("its hints for other nodes have reached their limit")]
    HintsFull,
    /// It is in the coordinator's epoch and has other tables: one of the two has applied the epoch log wrongly.
    #[error("its table of owners differs from the coordinator's in the same epoch; the nodes' logs say what to do")]
    OtherTable,
}

impl Refused {
    /// True when the same request may succeed later.
    #[must_use]
    pub fn passes(self) -> bool {
        match self {
            Self::UnknownKeyspace | Self::StampFromFuture | Self::Busy => true,
            Self::DiskFull | Self::Store | Self::DamagedRecord | Self::HintsFull | Self::OtherTable => true,
            Self::NotOwner | Self::Damaged | Self::Closed => false,
            Self::TooManySiblings | Self::ContextTooLarge => false,
        }
    }
}
