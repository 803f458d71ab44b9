//! Transactions, and the steps by which their coordinator runs them. Each step is a Paxos command for one key.

use crate::model::holds::{Age, AttemptId, Note};
use crate::model::id::{Epoch, Key};
use crate::model::time::Hlc;
use crate::protocol::operation::{Condition, OperationKind};
use alloc::vec::Vec;
use bytes::Bytes;

/// The most keys of a transaction.
pub const ITEMS_MAX: usize = 100;
/// The size limit of all keys, values, operations and questions of a transaction.
pub const BYTES_MAX: usize = 4 << 20;
/// The size limit of all values, replies and answers that a transaction returns.
pub const RESULT_BYTES_MAX: usize = 16 << 20;

/// What a transaction does with one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TransactionItem {
    pub key: Key,
    pub condition: Option<Condition>,
    pub action: ItemAction,
    /// A query of the key's data type, about the state after the action.
    pub question: Option<Bytes>,
    /// As in a single request.
    pub ttl_ms: Option<u64>,
    pub expires_ms: Option<u64>,
    pub keeps_ttl: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ItemAction {
    /// Nothing beyond the condition and the question.
    Check,
    Get,
    Put(Bytes),
    Delete,
    /// Applies this operation of the keyspace's data type.
    Apply(Bytes),
}

/// What one item has found or written.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ItemResult {
    /// The revision of the write, or of the value that was found. `None` if the key is absent and was not written.
    pub revision: Option<Hlc>,
    /// The value, for a get.
    pub value: Option<Bytes>,
    /// The data type's reply to an operation.
    pub reply: Option<Bytes>,
    pub answer: Option<Bytes>,
    /// When the value expires, in Unix milliseconds. Zero: never.
    pub expires_ms: u64,
}

/// The answer to a transaction that has committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transacted {
    /// One for each item. Empty if another attempt has committed, whose results this one can't know.
    pub results: Vec<ItemResult>,
    /// For each item, a ballot from which on its key shows the transaction. These go into a session token.
    pub ballots: Vec<Hlc>,
    pub has_written: bool,
}

/// The item for which a transaction was refused. The pivot keeps this for retries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RefusedItem {
    pub position: u8,
    /// Whether its condition has failed. Otherwise a plugin has refused it.
    pub by_condition: bool,
}

/// One step of a transaction for the key of `item`. Only `Read` and `Stage` use the rest of the item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyStep {
    pub item: TransactionItem,
    pub step: TransactionStep,
}

/// A step may run several times and late. That has no other effect than an intent which nobody commits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TransactionStep {
    /// Waits until the key has no intent, and evaluates the item.
    Read,
    /// Waits likewise, evaluates the item, and stores an intent. On the pivot, `attempt` is `None`.
    Stage { attempt: Option<AttemptId>, age: Age, patience_ms: u64, position: u8 },
    /// On the pivot: applies its intent, and leaves this note if there are other keys.
    Commit(Note),
    /// On the pivot: drops its intent, because another item was refused.
    Fail { number: Hlc, refused: RefusedItem },
    /// On the pivot: drops its intent, unless the attempt has committed. Anyone may send this at any time.
    Abort { number: Hlc },
    /// On another key: applies the attempt's intent if it has the number `committed`, and drops it otherwise.
    Resolve { attempt: AttemptId, committed: Option<Hlc>, snapshot: Epoch },
    /// On the pivot: drops the note, once all other keys are resolved.
    Clear { number: Hlc },
}

/// The result of a step, unless that is an error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StepOutcome {
    /// `changed` rises with each write of the key, also if the key is absent before and after.
    Read {
        result: ItemResult,
        changed: Hlc,
    },
    Staged {
        result: ItemResult,
        number: Hlc,
        snapshot: Epoch,
    },
    /// The transaction has committed, as the attempt with this `number`. Its note is gone once all keys are resolved.
    Committed {
        number: Hlc,
        note: Option<Note>,
    },
    /// An earlier attempt of the request was refused.
    Refused(RefusedItem),
    /// The step has found the intent or the note, and has ended it.
    Ended,
    /// The key has no intent and no note of the attempt.
    Gone,
}

/// The answer to a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stepped {
    pub outcome: StepOutcome,
    /// The ballot of the key's version after the step.
    pub ballot: Hlc,
}

impl TransactionItem {
    /// An item that only names its key.
    #[must_use]
    pub const fn of(key: Key) -> Self {
        let action = ItemAction::Check;
        Self { key, condition: None, action, question: None, ttl_ms: None, expires_ms: None, keeps_ttl: false }
    }

    #[must_use]
    pub const fn writes(&self) -> bool {
        !matches!(self.action, ItemAction::Check | ItemAction::Get)
    }

    /// The kind of the single request that does the same.
    #[must_use]
    pub const fn kind(&self) -> OperationKind {
        match self.action {
            ItemAction::Check if self.question.is_some() => OperationKind::View,
            ItemAction::Check | ItemAction::Get => OperationKind::Get,
            ItemAction::Put(_) => OperationKind::Put,
            ItemAction::Delete => OperationKind::Delete,
            ItemAction::Apply(_) => OperationKind::Apply,
        }
    }

    /// The value or the operation.
    #[must_use]
    pub const fn payload(&self) -> Option<&Bytes> {
        match &self.action {
            ItemAction::Put(payload) | ItemAction::Apply(payload) => Some(payload),
            ItemAction::Check | ItemAction::Get | ItemAction::Delete => None,
        }
    }
}

impl ItemResult {
    /// The size of the value, the reply and the answer.
    #[must_use]
    pub fn bytes(&self) -> usize {
        [&self.value, &self.reply, &self.answer].into_iter().flatten().map(Bytes::len).sum()
    }
}

impl TransactionStep {
    /// Whether the step ends an intent or a note. Such a step never waits, and no limit or closing refuses it.
    #[must_use]
    pub const fn settles(&self) -> bool {
        !matches!(self, Self::Read | Self::Stage { .. })
    }
}
