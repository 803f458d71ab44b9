//! The messages that nodes exchange to read, write and repair data. The server encodes and sends them.

mod paxos;

pub use paxos::{OfferBase, PaxosAsk, Purged, Report, Vote};

use crate::cluster::{Nodes, RingDigest};
use crate::index::dots::Allocated;
use crate::index::receipt::ReceiptId;
use crate::model::context::Context;
use crate::model::erasure::KnownDelete;
use crate::model::id::{Dot, Epoch, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Durability, TypeError};
use crate::protocol::answer::Reply;
use crate::protocol::exchange::{SyncAnswer, SyncAsk};
use crate::protocol::page::{Page, PageAsk};
use crate::protocol::request::Request;
use crate::protocol::write::Write;
use alloc::boxed::Box;
use bytes::Bytes;

/// Correlates an answer with its request. The node that sends the request chooses the tag.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Tag(pub u64);

/// A message between two nodes. Messages are sent in frames, and each frame also carries the sender's clocks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Message {
    /// The coordinator asks an owner to merge a version into its record.
    Write {
        tag: Tag,
        /// A hash of the coordinator's ring in [`Write::quorum_epoch`], by which the owner detects that the
        /// coordinator has a different ring. A repair has no such epoch, and the owner ignores its hash.
        ring_digest: RingDigest,
        write: Write,
    },
    /// A [`Message::Write`] for several owners in another region, which crosses the long link once. Each owner answers
    /// the coordinator itself.
    Relay {
        coordinator: NodeId,
        /// The owners to which the receiver passes the write.
        next: Nodes,
        write: Box<Self>,
    },
    /// Asks an owner whether it has already stored a causal write that is being retried. The answer is
    /// [`Message::Written`].
    Dedup {
        tag: Tag,
        key: Key,
        /// The id under which owners record the write for deduplication.
        id: ReceiptId,
        /// The timestamp of the retried write. The owner promises to reject any delayed attempt of that write
        /// with an earlier timestamp.
        claim: Hlc,
        /// The epoch in which the coordinator has chosen whom to ask. An owner that knows a later ring answers
        /// [`WriteOutcome::StaleEpoch`]. `None` unless both nodes support [`crate::cluster::DEDUP_EPOCH_LEVEL`].
        epoch: Option<Epoch>,
    },
    /// Asks an owner to grant the request id of a write in a plain keyspace to this attempt, and to no other.
    Claim {
        tag: Tag,
        id: u128,
        /// Whether the id is a UUIDv7 with a plausible time.
        is_timed: bool,
        keyspace: KeyspaceId,
        partition: PartitionId,
    },
    /// The answer to [`Message::Claim`].
    Claimed { tag: Tag, answer: ClaimAnswer },
    /// The coordinator asks a fallback node to store a hint for an unavailable owner (sloppy quorum).
    StoreHint {
        tag: Tag,
        /// The owner to which the fallback node must deliver the hint.
        owner: NodeId,
        key: Key,
        version: Version,
        /// The dots of the older versions that the hinted write supersedes.
        superseded: Context,
        /// A hash of the coordinator's ring for the epoch in `version`. The fallback node compares it with its own
        /// ring, to detect a mismatch.
        ring_digest: RingDigest,
        /// The durability that the fallback node must reach before it acknowledges.
        durability: Durability,
    },
    /// The answer to [`Message::Write`], [`Message::Dedup`] and [`Message::StoreHint`].
    Written { tag: Tag, outcome: WriteOutcome },
    /// The coordinator reads a record from an owner.
    Read {
        tag: Tag,
        key: Key,
        epoch: Epoch,
        /// A hash of the ring of `epoch`, by which the owner detects that the coordinator has a different ring.
        ring_digest: RingDigest,
        /// Whether to return the whole record or its digest.
        want: Want,
    },
    /// The answer to [`Message::Read`].
    Found { tag: Tag, outcome: ReadOutcome },
    /// The coordinator reads a page of records from an owner.
    List {
        tag: Tag,
        epoch: Epoch,
        /// A hash of the ring of `epoch`, by which the owner detects that the coordinator has a different ring.
        ring_digest: RingDigest,
        ask: PageAsk,
    },
    /// The answer to [`Message::List`].
    Listed { tag: Tag, outcome: PageOutcome },
    /// A node that does not own the key passes the client's request to an owner. A request is forwarded once at most.
    Forward {
        tag: Tag,
        request: Box<Request>,
        /// The time left until the client's deadline, in milliseconds.
        remaining_ms: u64,
    },
    /// The answer to [`Message::Forward`].
    Forwarded { tag: Tag, reply: Reply },
    /// The sender no longer needs the answer to its [`Message::Read`], its [`Message::List`] or its forwarded read.
    Cancel { tag: Tag },
    /// A request of an anti-entropy session, in which an owner compares its records with another owner.
    Sync {
        tag: Tag,
        /// A hash of the sender's ring at the request's epoch. The receiver checks it against its own ring.
        ring_digest: RingDigest,
        ask: SyncAsk,
    },
    /// The answer to [`Message::Sync`].
    Synced {
        tag: Tag,
        answer: SyncAnswer,
        /// The highest Paxos ballot that the sender has promised for any key. A node that takes over a partition from
        /// the sender must keep these promises too.
        promised: Hlc,
    },
    /// The coordinator of a key in a linearizable keyspace asks an owner for its vote.
    Paxos {
        tag: Tag,
        key: Key,
        epoch: Epoch,
        /// A hash of the ring of `epoch`, by which the owner detects that the coordinator has a different ring.
        ring_digest: RingDigest,
        ask: PaxosAsk,
    },
    /// The answer to [`Message::Paxos`].
    Voted { tag: Tag, vote: Vote },
}

impl Message {
    /// The message for a write whose answer counts towards no quorum.
    #[must_use]
    pub fn repair(tag: Tag, write: Write) -> Self {
        Self::Write { tag, ring_digest: RingDigest::default(), write }
    }

    /// The tag that correlates a request with its answer.
    #[must_use]
    pub const fn tag(&self) -> Tag {
        match self {
            Self::Write { tag, .. } | Self::StoreHint { tag, .. } | Self::Dedup { tag, .. } => *tag,
            Self::Read { tag, .. } | Self::List { tag, .. } | Self::Forward { tag, .. } | Self::Sync { tag, .. } => {
                *tag
            }
            Self::Written { tag, .. } | Self::Found { tag, .. } | Self::Listed { tag, .. } => *tag,
            Self::Forwarded { tag, .. } | Self::Synced { tag, .. } => *tag,
            Self::Paxos { tag, .. } | Self::Voted { tag, .. } => *tag,
            Self::Claim { tag, .. } | Self::Claimed { tag, .. } | Self::Cancel { tag } => *tag,
            Self::Relay { write, .. } => write.tag(),
        }
    }

    /// Whether the message answers a request. If an answer is lost, the requesting node sends its request again.
    #[must_use]
    pub const fn is_answer(&self) -> bool {
        match self {
            Self::Written { .. } | Self::Found { .. } | Self::Forwarded { .. } | Self::Synced { .. } => true,
            Self::Listed { .. } | Self::Voted { .. } | Self::Claimed { .. } => true,
            Self::Write { .. } | Self::StoreHint { .. } | Self::Read { .. } | Self::List { .. } => false,
            Self::Dedup { .. } | Self::Forward { .. } | Self::Sync { .. } | Self::Paxos { .. } => false,
            Self::Relay { .. } | Self::Claim { .. } | Self::Cancel { .. } => false,
        }
    }
}

/// What an owner knows of other attempts with the request id of a [`Message::Claim`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClaimAnswer {
    /// Another attempt has claimed the id, or may have, at least this many milliseconds ago. `None`: it is granted.
    pub taken_ms: Option<u64>,
    /// Whether the owner remembers that other attempt.
    pub has_rival: bool,
}

/// How much of a record a read returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Want {
    /// The read returns the whole record, including its values.
    Record,
    /// Only the record's digest, to compare with another owner's record.
    Digest,
}

/// The result of a write on one owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOutcome {
    /// The version, or one that supersedes it, is stored with the requested durability.
    Stored,
    /// Like `Stored`, but readers find what they found before: only the holds of transactions have changed. The disk
    /// job reports this as `Stored`, and wakes no watcher.
    StoredUnseen,
    /// Like `Stored`, for a put where deletes erase: the owner has judged it after this delete.
    StoredAfter(KnownDelete),
    /// Like `Stored`, for a delete: the resolver has let an earlier value win over it.
    Overruled,
    /// The coordinator's own store has assigned a dot to the new version and stored it. This write result never crosses
    /// the network.
    DotAllocated {
        dot: Allocated,
        /// The size of the other values that the record keeps. Each owner has to write them again.
        siblings_bytes: usize,
    },
    /// The local store has applied a data type operation. Peers never send this outcome.
    Applied {
        /// The new version, with its allocated dot. Its value is the updated CRDT state, unless the write was a delete.
        version: Box<Version>,
        /// The dots that the new version supersedes: those of all versions in the local record and in the coordinator's
        /// quorum read.
        superseded: Context,
        /// The data type's reply to the client.
        reply: Option<Bytes>,
        /// The answer to the client's question about the new state.
        answer: Option<Bytes>,
    },
    /// The answer to [`Message::Dedup`]. If the owner remembers applying the operation, holds the dot of a version that
    /// includes it, and the whole record. For a put or a delete, the record has only that version: without its value if
    /// it is superseded, and not at all if the owner no longer has a trace of it.
    DedupAnswer(Option<(Dot, Record)>),
    /// Another answer to [`Message::Dedup`]: the owner has no receipt, but may have lost one.
    DedupUnknown {
        /// It has all receipts of the last this many milliseconds.
        known_ms: u64,
        /// It also has the older receipts that were synced: its store was not closed in order, but not rebuilt.
        has_synced: bool,
    },
    /// Nothing was written, because the CRDT plugin rejected the operation or failed. The plugin runs on the
    /// coordinator, so this result never crosses the network.
    NotApplied(TypeError),
    /// Nothing was written, because the write was only for an absent key. Holds a version of the key, without its
    /// value. This result never crosses the network.
    HasValue(Box<Version>),
    /// The record has a later timestamp than this client write. The coordinator must retry with a greater timestamp.
    StaleTimestamp {
        /// The latest timestamp in the record.
        latest: Hlc,
    },
    /// The owner no longer accepts writes of the request's epoch. For [`Message::Dedup`]: the ring has changed since.
    StaleEpoch {
        /// The current cluster epoch on the node that rejected the request.
        current: Epoch,
    },
    /// The owner refused. Nothing was written.
    Refused(Refused),
}

impl WriteOutcome {
    /// Whether the owner has stored the write.
    #[must_use]
    pub const fn is_stored(&self) -> bool {
        matches!(self, Self::Stored | Self::StoredUnseen | Self::StoredAfter(_) | Self::Overruled)
            || matches!(self, Self::DotAllocated { .. } | Self::Applied { .. } | Self::DedupAnswer(Some(_)))
    }
}

/// The result of a read on one owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// The owner's record, which is empty if the key is absent.
    Record(Record),
    /// The digest of the owner's record.
    Digest(u64),
    /// The node rejected the read, because the request's cluster epoch is outdated. Either that epoch is too old to
    /// accept, or the node no longer owns the partition.
    StaleEpoch {
        /// The current cluster epoch on the node that rejected the request.
        current: Epoch,
    },
    Refused(Refused),
}

/// The result of reading a page of records on one owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PageOutcome {
    Page(Page),
    /// The node rejected the read, because the request's cluster epoch is outdated. Either that epoch is too old to
    /// accept, or the node no longer owns the partition.
    StaleEpoch {
        /// The current cluster epoch on the node that rejected the request.
        current: Epoch,
    },
    Refused(Refused),
}

/// Why an owner has not served a request. It converts into the answer to each kind of request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Declined {
    /// The coordinator must send the request again once it has reached the epoch `current`.
    StaleEpoch {
        current: Epoch,
    },
    Refused(Refused),
}

impl From<Refused> for Declined {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

macro_rules! from_declined {
    ($($answer:ty),*) => {$(
        impl From<Declined> for $answer {
            fn from(declined: Declined) -> Self {
                match declined {
                    Declined::StaleEpoch { current } => Self::StaleEpoch { current },
                    Declined::Refused(refused) => Self::Refused(refused),
                }
            }
        }
    )*};
}

from_declined!(WriteOutcome, ReadOutcome, PageOutcome, Vote);

/// Why an owner refused a request. The owner's data is unchanged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, thiserror::Error)]
pub enum Refused {
    /// The node does not own the partition in its current epoch.
    #[error("it does not own the partition")]
    NotOwner,
    #[error("it does not know the keyspace yet")]
    UnknownKeyspace,
    /// The write's timestamp and the coordinator's wall clock are both too far ahead of the owner's wall clock.
    #[error("the coordinator's clock is ahead of its own")]
    TimestampFromFuture,
    /// The value does not match the coordinator's checksum.
    #[error("the value arrived damaged")]
    Damaged,
    /// The owner's queues are full.
    #[error("it is busy")]
    Busy,
    #[error("its disk is full")]
    DiskFull,
    /// The storage engine keeps its keys in memory, and the write would add one.
    #[error(
        "its storage engine has no memory for more keys; raise node.memory_bytes_max, drop a keyspace, or wait until \
         deleted keys are purged"
    )]
    MemoryFull,
    #[error("its store failed")]
    Store,
    /// The write is refused because the key has the maximum number of siblings. Likely causes: clients send no causal
    /// context, or the conflict resolver fails.
    #[error("too many siblings")]
    TooManySiblings,
    /// The key's causal context has too many actors or gaps.
    #[error("the key's causal context is too large")]
    ContextTooLarge,
    /// The owner's stored record is corrupt. The owner will restore it from the other owners.
    #[error("its record of the key is damaged")]
    DamagedRecord,
    /// The write is a delayed duplicate: tombstone GC has confirmed that all writes from its epoch are already on the
    /// owners' disks.
    #[error("the write belongs to an epoch that tombstone GC has closed")]
    Closed,
    #[error("its hints for other nodes have reached their limit")]
    HintsFull,
    /// The owner's ring differs from the coordinator's in the same epoch, so one node's cluster state is wrong.
    #[error("its table of owners differs from the coordinator's in the same epoch; the nodes' logs say what to do")]
    RingMismatch,
    /// The owner may have forgotten writes of the partition, and counts in no quorum until it has fetched them.
    #[error("it is rebuilding the partition after damage to its disk; `mks moves` shows the progress")]
    Rebuilding,
}

impl Refused {
    /// Whether the same request may succeed later.
    #[must_use]
    pub fn is_transient(self) -> bool {
        match self {
            Self::UnknownKeyspace | Self::TimestampFromFuture | Self::Busy | Self::MemoryFull | Self::Rebuilding => {
                true
            }
            Self::DiskFull | Self::Store | Self::DamagedRecord | Self::HintsFull | Self::RingMismatch => true,
            Self::NotOwner | Self::Damaged | Self::Closed => false,
            Self::TooManySiblings | Self::ContextTooLarge => false,
        }
    }
}
