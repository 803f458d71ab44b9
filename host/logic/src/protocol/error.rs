//! The errors that end a client request.

use crate::cluster::State;
use crate::model::id::{KeyspaceId, NodeId};
use crate::model::trail::TRAIL_MAX;
use crate::model::version::Version;
use crate::port::{InspectError, TypeError};
use crate::protocol::operation::transaction::RefusedItem;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The quorum that a request has missed. If it has several, the total number of answers does not show that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MissedQuorum {
    /// R or W of the key's owners.
    Owners,
    /// W of the owners that a moving partition had before its move.
    OldOwners,
    /// W of the owners that a moving partition has after its move.
    NewOwners,
    /// The number of zones that the client has asked for.
    Zones,
    /// This node lacks the count, for example because the owner that coordinates the request has not replied.
    Unknown,
}

/// Continues the clause "the request needs 2".
impl fmt::Display for MissedQuorum {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Owners | Self::Unknown => "",
            Self::OldOwners => " of the old owners, because the key's partition is moving",
            Self::NewOwners => " of the new owners, because the key's partition is moving",
            Self::Zones => ", and answers from more zones",
        })
    }
}

/// Why a request failed, and what state it left. The text also says what to do next.
///
/// A node may refuse the retry of a write that an earlier attempt has applied. So a refusal whose cause can arise
/// between two attempts speaks only of "this attempt".
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpError {
    /// The cluster has no ring yet.
    #[error("{}; this attempt changed nothing. Try again shortly", forming(*.joined, *.expected))]
    Forming { joined: u32, expected: u32 },
    /// This node has just started, and may not coordinate writes yet. It waits until the epoch log assigns its
    /// incarnation number, and until it can check its clock against another member's.
    #[error(
        "this node does not serve requests yet: it has just started, or it waits until all members are upgraded. `mks \
         status` says what it waits for. This attempt changed nothing; send the request to another node"
    )]
    NotAdmitted,
    #[error("there is no keyspace with id {0}; nothing was done")]
    UnknownKeyspace(KeyspaceId),
    /// The request has conflicting options, or violates a limit.
    #[error("{0}")]
    Invalid(String),
    /// A size or a count in the request exceeds its limit.
    #[error("{what} is {bytes}{}, the limit is {max}; nothing was done", unit(.what))]
    TooLarge { what: &'static str, bytes: u64, max: u64 },
    /// The node has reached its limit of running operations. Nothing was started.
    #[error(
        "this node is busy with {operations} operations; this attempt changed nothing. Try again later, or ask \
         another node"
    )]
    Busy { operations: u64 },
    /// Not enough owners answered in time.
    #[error(
        "{} of {owners} owners answered in time{}; the request needs {needed}{missed}. {}",
        if *.missed == MissedQuorum::Unknown { "this node does not know how many".into() }
        else { alloc::format!("{acks}") },
        hints_clause(*.hints),
        timeout_advice(*.write, *.missed)
    )]
    Timeout { write: bool, acks: u8, needed: u8, owners: u8, hints: u8, missed: MissedQuorum },
    /// The quorum can't be reached, because too many owners refused.
    #[error(
        "{acks} of {owners} owners {}{}; the request needs {needed}{missed}. Too many refused ({refused}). {}",
        if *.write { "stored the write" } else { "answered" },
        hints_clause(*.hints),
        if *.write { "The write is not undone, and may be on more owners. If it has a request id, send it again with \
                      that id and the option `retried`" }
        else { "Nothing was changed" }
    )]
    QuorumLost { write: bool, acks: u8, needed: u8, owners: u8, hints: u8, missed: MissedQuorum, refused: String },
    /// A delete in a causal keyspace came without the context of a read.
    #[error(
        "a delete in a causal keyspace needs the causal context of a read; nothing was deleted. Read the key, and send \
         the delete with the context of that answer"
    )]
    ContextNeeded,
    /// The key has reached the maximum number or total size of siblings.
    #[error(
        "the key has reached the limit on siblings: {max}, or 16 MiB together. {}. {}",
        if *.acks == 0 && *.causal { "This attempt changed nothing".into() }
        else { alloc::format!("This write is on {acks} owners, and may be on others") },
        siblings_advice(*.causal)
    )]
    TooManySiblings { max: u32, acks: u8, needed: u8, owners: u8, causal: bool },
    /// The keyspace's data type rejected the operation or failed.
    #[error("{error}; this attempt changed nothing")]
    Type { error: TypeError },
    /// The coordinator could not store the write locally. In a causal keyspace, that local write is needed to allocate
    /// the version's dot.
    #[error(
        "the coordinator can't store this write itself ({refused}). In a causal keyspace, it must store the write \
         first to assign the version's id. This attempt changed nothing; send the write to another node"
    )]
    NoDot { refused: String },
    /// No owner of the key can be reached from this node.
    #[error(
        "this node can't reach any owner of the key; this attempt changed nothing. Send the request to another node"
    )]
    NoOwner,
    /// In a cluster with regions, no owner of a write's home region is both reachable and admitted by the epoch log.
    #[error(
        "no owner in the region can coordinate the write. All owners that this node can reach have restarted, and are \
         waiting for a majority of the voters to admit them. This attempt changed nothing; try another node, or wait \
         until the voters are reachable"
    )]
    NoAdmittedOwner,
    /// A request with the same id is still running on this node.
    #[error(
        "a request with this id is still running on this node, so this one was not started. Send it again later to get \
         the outcome"
    )]
    InProgress,
    /// The owners have not ruled out an earlier attempt of a write. This one was not applied.
    #[error(
        "{}; this attempt changed nothing. Send it again with the same request id and the option `retried`, to any \
         node",
        attempt(.silent)
    )]
    EarlierAttempt { silent: Vec<NodeId> },
    /// This node's wall clock differs too much from those of most other nodes. A negative offset means that this node's
    /// clock is behind.
    #[error(
        "this node's clock is {} ms {} those of most other nodes; this attempt changed nothing. Send the write to \
         another node, and correct this node's clock (NTP)",
        offset_ms.unsigned_abs(),
        if *offset_ms < 0 { "behind" } else { "ahead of" }
    )]
    ClockOff { offset_ms: i64 },
    /// Too many of the key's owners run an older software release that does not support the request.
    #[error(
        "{} a release that does not support this request or one of its options; this attempt changed nothing. \
         Upgrade {}, then send the request again",
        runs(.nodes), names(.nodes)
    )]
    NotUpgraded { nodes: Vec<NodeId> },
    /// A read timed out, because the owners returned only versions older than one that the client has already seen.
    #[error(
        "no owner that answered in time has the version of this key that the session has seen; nothing was changed. \
         Try again when all owners are up, or read an older version without the session token"
    )]
    BehindSession,
    /// The condition of a put or a delete did not hold. `current` is the key's version, or `None` if the key is
    /// absent. The version may lack its value.
    #[error("the condition does not hold: {}; nothing was written", current_clause(.current.as_deref()))]
    ConditionFailed { current: Option<Box<Version>> },
    /// A write may have been sent before, but the owners no longer record whether another attempt was applied.
    #[error(
        "another attempt of this write may have been applied, but owners remember writes for only ten minutes, and \
         at most {TRAIL_MAX} of a linearizable key. This attempt changed nothing. Read the key, then send the write \
         with a new UUIDv7 as its request id if needed. If this was a first attempt, correct the client's clock"
    )]
    Forgotten,
    /// The retry of a write in a plain keyspace can't rule out that it would undo a later write.
    #[error(
        "an earlier attempt of this write may have been applied, and the key may have been written again since. This \
         attempt changed nothing. Read the key, then send the write with a new UUIDv7 as its request id if needed"
    )]
    Overtaken,
    /// The first attempt of a write in a plain keyspace has an id whose time is far from `now_ms`.
    #[error(
        "the time in the request id is too far from this node's clock, so a retry could undo later writes. This \
         attempt changed nothing. Create the id just before the write, and correct the client's clock (NTP)"
    )]
    ClientClock { now_ms: u64 },
    /// A restore is filling the keyspace, so clients can't use it.
    #[error(
        "keyspace {keyspace:?} is closed while it is restored from backup {backup:?}. This attempt changed nothing; \
         try again when `mks restore --status` no longer lists it"
    )]
    Restoring { keyspace: String, backup: String },
    /// The keyspace has a loss, so an answer or a backup could lack acknowledged writes.
    #[error(
        "keyspace {keyspace:?} has lost copies, and may lack acknowledged writes. This attempt changed nothing; restore \
         the keyspace from a backup, or run `mks keyspace accept-loss {keyspace}`. `mks export --r 1` shows what is left"
    )]
    DataLost { keyspace: String },
    /// No owner could give a backup complete and correct records. The text says why, and what to do.
    #[error("{0}")]
    NotPacked(String),
    /// The validator of the keyspace has refused a value. `retried`: an earlier attempt may have passed,
    /// before the keyspace got this validator.
    #[error(
        "the validator of the keyspace refuses the value: {reason}. {}",
        if *.retried { "This attempt wrote nothing. An earlier attempt may have succeeded, if it ran before the \
                        validator was set" }
        else { "Nothing was written" }
    )]
    ValueRefused { reason: String, retried: bool },
    /// A validator or a filter gave no findings.
    #[error("{error}; this attempt changed nothing")]
    Inspector { error: InspectError },
    /// A read has found versions of `key` of which one may have removed the others, and only the resolver can tell.
    #[error(
        "the keyspace's resolver must decide which value the key {key} has, if any, but it {}. Nothing was changed; {}",
        if *.is_quarantined { "is in quarantine" } else { "has failed" },
        if *.is_quarantined { "release it with `mks plugin alter NAME --release`, or alter the keyspace to another version" }
        else { "try again, and see `mks plugin logs NAME` if the error persists" }
    )]
    NoVerdict { key: String, is_quarantined: bool },
    /// The request has waited for a transaction until its deadline.
    #[error(
        "a transaction has held the key for as long as the request could wait; this attempt changed nothing. Try again. \
         If the key stays locked, `mks doctor` says why"
    )]
    Locked,
    /// The retry of a transaction has learned that a condition has failed for an earlier attempt.
    #[error("the condition did not hold for an earlier attempt of this request; nothing was written")]
    ConditionFailedBefore,
    /// A transaction has failed because of its item at this position.
    #[error("item {position} of the transaction: {error}")]
    Item { position: u8, error: Box<Self> },
}

/// What the attempt that has ended with an error may have written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteEffect {
    /// Nothing, for a cause on the node that has answered. Another owner may succeed.
    NothingHere,
    /// Nothing. The cause may have arisen after an earlier attempt.
    Nothing,
    /// Nothing. The error is the verdict on the request itself, so it holds for all attempts.
    Rejected,
    Unknown,
}

impl From<TypeError> for OpError {
    fn from(error: TypeError) -> Self {
        match error {
            // A write of a data type is validated only after the owner has found no earlier attempt.
            TypeError::Invalid(reason) => Self::ValueRefused { reason, retried: false },
            TypeError::Validator(error) => Self::Inspector { error },
            error => Self::Type { error },
        }
    }
}

impl OpError {
    /// No arm is a wildcard, so that each new error must say this.
    #[must_use]
    pub const fn effect(&self) -> WriteEffect {
        match self {
            Self::Item { error, .. } => error.effect(),
            Self::NotAdmitted | Self::ClockOff { .. } | Self::NoDot { .. } | Self::NoOwner | Self::NotPacked(_) => {
                WriteEffect::NothingHere
            }
            // A data type sees an operation only after the owner has found no earlier attempt.
            Self::Type { error: TypeError::Refused(_) }
            | Self::TooManySiblings { acks: 0, causal: true, .. }
            | Self::UnknownKeyspace(_)
            | Self::Invalid(_)
            | Self::TooLarge { .. }
            | Self::ContextNeeded
            | Self::ConditionFailedBefore
            | Self::ConditionFailed { .. } => WriteEffect::Rejected,
            Self::Timeout { write: false, .. }
            | Self::QuorumLost { write: false, .. }
            | Self::BehindSession
            | Self::NoVerdict { .. }
            | Self::Forming { .. }
            | Self::Busy { .. }
            | Self::Locked
            | Self::NoAdmittedOwner
            | Self::NotUpgraded { .. }
            | Self::Restoring { .. }
            | Self::DataLost { .. }
            | Self::ClientClock { .. }
            | Self::Type { .. }
            | Self::ValueRefused { retried: false, .. }
            | Self::Inspector { .. } => WriteEffect::Nothing,
            Self::Timeout { write: true, .. }
            | Self::QuorumLost { write: true, .. }
            | Self::TooManySiblings { .. }
            | Self::ValueRefused { retried: true, .. }
            | Self::InProgress
            | Self::EarlierAttempt { .. }
            | Self::Overtaken
            | Self::Forgotten => WriteEffect::Unknown,
        }
    }

    /// Whether a condition, a data type or a validator has refused the request.
    #[must_use]
    pub const fn is_refusal(&self) -> bool {
        matches!(
            self,
            Self::ConditionFailed { .. }
                | Self::ConditionFailedBefore
                | Self::ValueRefused { .. }
                | Self::Type { error: TypeError::Refused(_) }
        )
    }

    /// The error of a transaction whose item at `position` has got this one. It names the item if that is the cause.
    #[must_use]
    pub fn of_item(self, position: usize) -> Self {
        let is_cause = self.is_refusal() || matches!(self, Self::Type { .. } | Self::Inspector { .. });
        if is_cause { Self::Item { position: position as u8, error: Box::new(self) } } else { self }
    }

    /// The error for the retry of a transaction that was refused before.
    #[must_use]
    pub fn refused_before(refused: RefusedItem) -> Self {
        let by_plugin = || TypeError::Refused("an earlier attempt of this request was refused".into()).into();
        if refused.by_condition { Self::ConditionFailedBefore } else { by_plugin() }
    }

    /// This error for a request that changes nothing, although its steps have written.
    #[must_use]
    pub const fn of_read(mut self) -> Self {
        if let Self::Timeout { write, .. } | Self::QuorumLost { write, .. } = &mut self {
            *write = false;
        }
        self
    }

    /// The error for the client, if an earlier attempt has ended with `unknown`. It must not hear that nothing was
    /// written, or it would send the write elsewhere as a new one.
    #[must_use]
    pub fn after(self, unknown: Option<Self>) -> Self {
        match self.effect() {
            WriteEffect::NothingHere | WriteEffect::Nothing => unknown.unwrap_or(self),
            WriteEffect::Rejected | WriteEffect::Unknown => self,
        }
    }

    /// The error for a client's request, if its keyspace is closed for a restore.
    #[must_use]
    pub fn if_restoring(state: &State, id: KeyspaceId) -> Option<Self> {
        let (keyspace, restore) = state.keyspaces.get(&id).zip(state.backups.restores.get(&id))?;
        Some(Self::Restoring { keyspace: keyspace.name.clone(), backup: restore.backup.clone() })
    }
}

fn timeout_advice(write: bool, missed: MissedQuorum) -> String {
    if !write {
        return "Nothing was changed; the request can be sent again".into();
    }
    let owners = if missed == MissedQuorum::Unknown { "any of them" } else { "more of them" };
    alloc::format!(
        "The write may be on {owners}. If it has a request id, send it again with that id and the option \
         `retried`"
    )
}

fn current_clause(current: Option<&Version>) -> String {
    match current.map(Version::revision) {
        None => "the key is absent".into(),
        Some(None) => "the key has a value".into(),
        Some(Some(revision)) => alloc::format!("the key has revision {}", revision.0),
    }
}

fn forming(joined: u32, expected: u32) -> String {
    match expected {
        0 => "this node is starting, or belongs to no cluster yet".into(),
        _ => alloc::format!("the cluster is forming: {joined} of {expected} nodes have joined"),
    }
}

/// Returns the unit for the error message about the exceeded limit `what`: " bytes" for a size, and nothing for a
/// count.
fn unit(what: &str) -> &'static str {
    if what.starts_with("the number") { "" } else { " bytes" }
}

/// Builds the error text for a retry whose earlier attempt has an unknown outcome. `silent` lists the nodes that were
/// asked about it and did not answer.
fn attempt(silent: &[NodeId]) -> String {
    if silent.is_empty() {
        return "another attempt of this operation is under way on another node".into();
    }
    let nodes = names(silent);
    alloc::format!(
        "an earlier attempt of this operation may have been applied by {nodes}, which did not answer in time"
    )
}

fn names(nodes: &[NodeId]) -> String {
    let mut all = String::new();
    for node in nodes {
        let comma = if all.is_empty() { "" } else { ", " };
        all += &alloc::format!("{comma}{node}");
    }
    all
}

fn runs(nodes: &[NodeId]) -> String {
    alloc::format!("{} {}", names(nodes), if nodes.len() == 1 { "runs" } else { "run" })
}

/// Returns the part of the "too many siblings" error message that tells the user what to do.
const fn siblings_advice(causal: bool) -> &'static str {
    if causal {
        "Read the key, merge its siblings, and write the result with the context of that answer"
    } else {
        "The keyspace's resolver fails or is in quarantine: see `mks status`. Release it with `mks plugin alter NAME \
         --release`, or alter the keyspace to another resolver"
    }
}

/// Formats the number of fallback nodes that stored a hint, for use in an error message. Empty if the number is zero.
fn hints_clause(hints: u8) -> String {
    match hints {
        0 => String::new(),
        1 => ", and 1 fallback node keeps a hint".into(),
        hints => alloc::format!(", and {hints} fallback nodes keep hints"),
    }
}
