//! Jobs for linearizable keyspaces.

use super::JobId;
use crate::model::holds::{Age, AttemptId, OpenSnapshots};
use crate::model::id::{Epoch, Key};
use crate::model::time::{Hlc, MonoUs};
use crate::model::trail::Arrival;
use crate::model::version::Version;
use crate::port::{ResolverHash, TypeError};
use crate::protocol::message::Purged;
use crate::protocol::operation::Condition;
use crate::protocol::operation::transaction::{StepOutcome, TransactionStep};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;

/// Stores an upper bound for the Paxos ballots that this node promises. After a restart, the bound replaces the
/// promises, which are kept only in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BoundJob {
    pub job: JobId,
    /// The new bound. A higher stored bound stays, so zero only loads the stored bound.
    pub raise_to: Hlc,
}

/// Computes the next version of a key whose requests need the keyspace's data type plugin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DecideJob {
    pub job: JobId,
    pub plugin: ResolverHash,
    /// Whether a failed condition reports the value, as a get would return it.
    pub has_documents: bool,
    pub draft: Draft,
    /// The latest deadline of the round's requests.
    pub until: MonoUs,
}

/// The input of one Paxos round: the latest version of a key, and the requests to apply to it in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Draft {
    pub key: Key,
    /// A hash of the key. It is the actor that a data type sees, and a plugin failure is attributed to it.
    pub key_hash: u64,
    /// The version with the highest ballot among a majority of the owners. `None` if none of them has a record.
    pub base: Option<Version>,
    pub purged: Purged,
    pub ballot: Hlc,
    pub epoch: Epoch,
    /// Values have expired up to this Unix time in milliseconds.
    pub wall_ms: u64,
    /// The most first attempts that the key's trail lists.
    pub trail_writes_max: usize,
    pub snapshots: OpenSnapshots,
    /// At most [`Self::COMMANDS_MAX`] requests.
    pub commands: Vec<Command>,
}

impl Draft {
    /// The most requests in one round. Ballots are multiples of this number, and the requests of a round get the
    /// numbers up to their ballot as revisions. So no two writes of a key share a revision.
    pub const COMMANDS_MAX: usize = 64;
}

/// A client's request for one key of a linearizable keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Command {
    pub action: Action,
    pub condition: Option<Condition>,
    /// When the new value expires, in Unix milliseconds. Zero: never.
    pub expires_ms: u64,
    /// Whether `expires_ms` applies only if the key is absent.
    pub keeps_expiry: bool,
    /// A query to answer on the state right after the write.
    pub question: Option<Bytes>,
    /// The inspector that must accept the new value of a data type.
    pub validator: Option<ResolverHash>,
    /// Identifies the write across its attempts: a hash of the request id and the content.
    pub id: u64,
    pub arrival: Arrival,
    /// The revision under which this coordinator first proposed the write, in a round that did not finish.
    pub proposed: Option<Hlc>,
    /// The client connection that sent the request. A plugin failure is attributed to this connection.
    pub connection: u64,
    /// Set if the command belongs to a transaction.
    pub step: Option<Box<TransactionStep>>,
    pub sight: Sight,
}

impl Command {
    /// Whether the command may change the key's version.
    #[must_use]
    pub fn writes(&self) -> bool {
        self.step.as_deref().map_or(self.action != Action::Read, |step| *step != TransactionStep::Read)
    }
}

/// What a read returns of a key that transactions write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sight {
    /// The latest value. The read waits for an intent.
    Latest,
    /// The value without the key's intent, whose transaction has not been acknowledged.
    Resolved,
    /// The value without the transactions that come after this snapshot.
    Snapshot(Epoch),
}

/// The intent or the note for which a request must wait.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocker {
    pub attempt: AttemptId,
    pub age: Age,
    pub patience_ms: u64,
    /// A note stops only the transactions whose pivot the key would be.
    pub is_note: bool,
}

/// What a request does to a key of a linearizable keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Read,
    /// Only for a step of a transaction: neither returns the value nor changes it.
    Check,
    Put(Bytes),
    Delete,
    /// Writes the current value again. The command needs a condition that no absent key meets.
    Touch,
    /// Applies this operation of the keyspace's data type.
    Apply(Bytes),
    /// Applies the operation of the data type that replaces the whole value by this one.
    PutDocument(Bytes),
    /// Replaces the value by this exported state of the keyspace's data type.
    PutState(Bytes),
}

impl Action {
    /// Whether the data type computes the new value.
    #[must_use]
    pub const fn is_typed(&self) -> bool {
        matches!(self, Self::Apply(_) | Self::PutDocument(_) | Self::PutState(_))
    }
}

/// The result of applying the requests of one Paxos round. It takes effect once a majority accepts the version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    /// The version to propose.
    pub version: Version,
    /// False if the version only repeats the key's previous one under the new ballot.
    pub is_change: bool,
    /// The result of each request, in order.
    pub results: Vec<Decided>,
}

/// The result of one request in a linearizable keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Decided {
    /// The value that a read found, or `None` if the key is absent.
    Read(Option<Version>),
    /// This attempt of the write, or an earlier one, was applied.
    Applied {
        revision: Hlc,
        /// The data type's reply. `None` if there is none, or if an earlier attempt got it.
        reply: Option<Bytes>,
        /// The answer to the command's question, from the attempt that was applied. `None` if that did not ask it.
        answer: Option<Bytes>,
        /// When the key's value expires, in Unix milliseconds. Zero: never, or the key is absent.
        expires_ms: u64,
    },
    /// The condition does not hold. The field is the key's value, or `None` if the key is absent.
    ConditionFailed(Option<Version>),
    /// The condition does not hold for a document. The version has its value instead of its state.
    DocumentDiffers(Version),
    /// The data type or the validator rejected the write, or failed.
    NotApplied(TypeError),
    /// The key no longer records whether an earlier attempt of the write was applied.
    Forgotten,
    /// The request has not run, and must wait until a transaction has finished with the key.
    Blocked(Box<Blocker>),
    Stepped(Box<StepOutcome>),
}

impl Decided {
    /// Whether a condition or a plugin has refused the write itself.
    #[must_use]
    pub const fn is_rejection(&self) -> bool {
        match self {
            Self::ConditionFailed(_) | Self::DocumentDiffers(_) => true,
            Self::NotApplied(error) => error.is_refusal(),
            _ => false,
        }
    }
}
