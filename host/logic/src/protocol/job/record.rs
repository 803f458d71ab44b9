//! Defines the requests that a node's state machine sends to its local store to write or read records.

use super::JobId;
use super::paxos::Draft;
use crate::index::receipt::ReceiptId;
use crate::model::id::{Dot, Key};
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::{Version, value_digest};
use crate::port::{Policy, ResolverHash};
use crate::protocol::exchange::Work;
use crate::protocol::message::Want;
use crate::protocol::page::PageAsk;
use crate::protocol::write::Write;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// Merges a write into a record in this node's store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteJob {
    pub job: JobId,
    pub write: Write,
    pub policy: Policy,
    /// If set, the local store allocates a dot for the new version. Holds the current hybrid logical time, to which the
    /// dot's counter jumps if counting on could reuse a dot.
    pub allocate_dot: Option<u64>,
    /// The dots of siblings that must be stored before this write. Otherwise the write could delete older versions
    /// before all their replacements have arrived. Empty if this write alone replaces them.
    pub required_dots: Vec<Dot>,
    /// The version is a touch of a value so old that tombstone GC may have purged its delete. So it is stored only in
    /// place of a version that is at least as old.
    pub needs_original: bool,
    /// A data type operation that computes the version's value from the stored versions.
    pub apply: Option<Apply>,
}

impl WriteJob {
    /// A job that stores the version of `write` as it is.
    #[must_use]
    pub const fn new(job: JobId, write: Write, policy: Policy) -> Self {
        Self { job, write, policy, allocate_dot: None, required_dots: Vec::new(), needs_original: false, apply: None }
    }

    /// Whether this write is a delete.
    #[must_use]
    pub fn is_delete(&self) -> bool {
        let is_tombstone = self.write.version.is_tombstone() && !self.stages_value();
        self.apply.as_ref().map_or(is_tombstone, |apply| apply.action == ApplyAction::Delete)
    }

    /// The lowest revision that the Paxos round of this write can have given.
    const fn first_of_round(&self) -> Hlc {
        Hlc((self.write.version.written.0 + 1).saturating_sub(Draft::COMMANDS_MAX as u64))
    }

    /// Whether this write brings a new value in the intent of a transaction.
    fn stages_value(&self) -> bool {
        let intent = self.write.version.holds().intent.as_ref().filter(|intent| intent.number >= self.first_of_round());
        intent.and_then(|intent| intent.write.as_ref()).is_some_and(|content| content.value.is_some())
    }

    /// Whether this write is a Paxos proposal of a value from an earlier round. A read makes one if it can't tell that
    /// the value is chosen, and a transaction when it applies or drops an intent.
    #[must_use]
    pub fn restates_value(&self) -> bool {
        self.write.origin.is_tentative()
            && self.write.version.revision().is_some_and(|revision| revision < self.first_of_round())
            && !self.stages_value()
    }
}

/// A CRDT operation to apply to a record. It runs on the single writer thread, so it sees the results of all operations
/// that this node applied earlier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Apply {
    /// The versions that the coordinator read from a quorum before this operation. The new version supersedes
    /// everything in the causal context of that read.
    pub seen: Vec<Version>,
    pub action: ApplyAction,
    /// A query to answer on the new state. If it fails, nothing is written.
    pub question: Option<Bytes>,
    /// The inspector that must accept the new value.
    pub validator: Option<Box<ResolverHash>>,
    /// The client connection that sent the operation. A plugin failure is attributed to this connection.
    pub connection: u64,
    /// The coordinator's wall clock in Unix milliseconds, which decides whether the value has expired.
    pub wall_ms: u64,
    /// Whether an existing value keeps its expiry.
    pub keeps_expiry: bool,
    /// When a restore has closed the keyspace. All its attempts share this cutoff and this birth. So an attempt that
    /// has failed, and spreads later, removes no operation that followed the restore, and outlives no delete.
    pub closed_at: Option<Hlc>,
    /// Whether the cluster has reached [`crate::cluster::REMOVALS_LEVEL`].
    pub keeps_removals: bool,
    /// The data type may forget the removals up to this time.
    pub stable: Hlc,
    /// The deadline of the client's request. The write may be refused as busy if it can't be applied by then.
    pub until: Option<MonoUs>,
}

impl Apply {
    /// Creates a CRDT write that performs the given action. All other fields are empty or zero.
    #[must_use]
    pub const fn new(action: ApplyAction) -> Self {
        Self {
            seen: Vec::new(),
            action,
            question: None,
            validator: None,
            connection: 0,
            wall_ms: 0,
            keeps_expiry: false,
            closed_at: None,
            keeps_removals: false,
            stable: Hlc::ZERO,
            until: None,
        }
    }
}

/// The kinds of write to a key that holds a CRDT.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ApplyAction {
    /// Apply this client operation to the CRDT state.
    Operate(Bytes),
    /// Apply the operation that replaces the whole value by this one.
    Put(Bytes),
    /// Give the value the expiry of the write.
    Touch,
    /// Delete the value, so that the next operation starts from an empty state.
    Delete,
    /// Overwrite the key's CRDT value with the given state. Like a delete, it spares later operations.
    Replace(Bytes),
    /// Give an absent key this state. It is joined with concurrent states. If the key has another value, a client's
    /// write fails, and that of a restore only replicates the value again.
    Fill(Bytes),
    /// A retry of the CRDT operation with this dot, which was applied but may have missed its quorum. Only replicates
    /// the current state again.
    Rewrite(Dot),
}

impl ApplyAction {
    /// What tells this write from others with the same request id and key.
    #[must_use]
    pub fn input(&self) -> Bytes {
        match self {
            Self::Operate(input) | Self::Replace(input) | Self::Fill(input) => input.clone(),
            Self::Put(value) => [&b"\0put"[..], &value_digest(Some(value)).to_le_bytes()].concat().into(),
            Self::Touch => Bytes::from_static(b"\0touch"),
            Self::Delete => Bytes::from_static(b"\0delete"),
            Self::Rewrite(_) => Bytes::new(),
        }
    }

    /// The operation, value or state that the client has sent, if any.
    #[must_use]
    pub const fn payload(&self) -> Option<&Bytes> {
        match self {
            Self::Operate(input) | Self::Put(input) | Self::Replace(input) | Self::Fill(input) => Some(input),
            Self::Touch | Self::Delete | Self::Rewrite(_) => None,
        }
    }
}

/// Reads a record or its digest from this node's store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadJob {
    pub job: JobId,
    pub key: Key,
    pub want: Want,
}

/// Looks for the receipt of a causal write, and reads what that write has left of itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReceiptJob {
    pub job: JobId,
    pub key: Key,
    pub id: ReceiptId,
}

impl ReceiptJob {
    /// This many lookups may exceed the limit on disk jobs, which the writes to a stalled disk use up.
    pub const RESERVE: usize = 64;
}

/// Reads one page of records for a range or a scan from this node's store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListJob {
    pub job: JobId,
    pub ask: PageAsk,
}

/// Reads digests or records for an anti-entropy session with another owner.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompareJob {
    pub job: JobId,
    pub work: Work,
    /// The approximate maximum size of the digests or records to read. They must fit into one message to the
    /// anti-entropy peer.
    pub bytes_max: usize,
}
