//! Turns a linearizable request into a command, and queues it for the proposer.

use crate::index::receipt::ReceiptId;
use crate::model::id::Key;
use crate::node::requests::plugin::check_quarantine;
use crate::node::requests::write::{expiry_ms, keeps_expiry};
use crate::node::shared::clocks::CheckedTime;
use crate::node::subsystems::proposer::QueuedCommand;
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::protocol::error::OpError;
use crate::protocol::job::{Action, Command, Sight};
use crate::protocol::operation::transaction::{ItemAction, KeyStep, TransactionItem, TransactionStep};
use crate::protocol::operation::{Condition, Operation};
use crate::protocol::request::Request;
use alloc::boxed::Box;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The kind and the number by which a condition goes into the id of a write.
const fn condition_code(condition: Option<Condition>) -> (u8, u64) {
    match condition {
        None => (0, 0),
        Some(Condition::Absent) => (1, 0),
        Some(Condition::Present) => (2, 0),
        Some(Condition::Revision(revision)) => (3, revision.0),
    }
}

/// Identifies a write across its attempts. The same request id with other content counts as another write.
/// A question is no content, so an operation counts once even if only its retry asks for the value.
fn write_id(request_id: u128, request: &Request, key: &Key, action: &Action) -> u64 {
    let (kind, content): (u8, &[u8]) = match action {
        Action::Read | Action::Check => return 0,
        Action::Put(value) | Action::PutDocument(value) => (0, value),
        Action::Delete => (1, &[]),
        Action::Apply(operation) => (2, operation),
        Action::PutState(state) => (3, state),
        Action::Touch => (4, &[]),
    };
    let (condition, revision) = condition_code(request.condition);
    let ReceiptId(id) = ReceiptId::of(request_id, key, content);
    xxh3_64_with_seed(&[kind, condition], id ^ revision)
}

/// Identifies a transaction across its attempts, as [`write_id`] does a write.
pub(super) fn transaction_id(request_id: u128, items: &[TransactionItem]) -> u64 {
    items.iter().fold(0, |earlier: u64, item| {
        let kind = match item.action {
            ItemAction::Check | ItemAction::Get => 5,
            ItemAction::Put(_) => 6,
            ItemAction::Delete => 7,
            ItemAction::Apply(_) => 8,
        };
        let (condition, revision) = condition_code(item.condition);
        let ReceiptId(id) = ReceiptId::of(request_id, &item.key, item.payload().map_or(&[], |payload| payload));
        xxh3_64_with_seed(&[&[kind, condition][..], &earlier.to_le_bytes()].concat(), id ^ revision)
    })
}

impl Node {
    /// The command for a request that is no step of a transaction.
    fn command_of(&self, request: &Request, key: &Key, now: CheckedTime) -> Result<Command, OpError> {
        let keyspace = self.view.keyspace(key.keyspace)?;
        let action = match &request.operation {
            Operation::Put { value, .. } if keyspace.typed() => Action::PutDocument(value.clone()),
            Operation::Put { value, .. } => Action::Put(value.clone()),
            Operation::Delete { .. } => Action::Delete,
            Operation::Touch { .. } => Action::Touch,
            Operation::Apply { operation, .. } => Action::Apply(operation.clone()),
            Operation::PutState { state, .. } => Action::PutState(state.clone()),
            Operation::Get { .. } | Operation::View { .. } => Action::Read,
            Operation::Batch { .. } | Operation::List(_) | Operation::Watch(_) | Operation::Pack(_) => {
                return Err(OpError::Invalid("only a request for one key can be linearizable".into()));
            }
            Operation::Transaction { .. } | Operation::Step(_) => return Err(OpError::NoOwner),
        };
        let checked = || check_quarantine(keyspace).and_then(|()| self.validator_of_value(request, key));
        Ok(Command {
            validator: if action.is_typed() { checked()? } else { None },
            condition: request.condition.or((action == Action::Touch).then_some(Condition::Present)),
            expires_ms: expiry_ms(request, keyspace, now),
            keeps_expiry: keeps_expiry(request, keyspace),
            question: request.question.clone(),
            id: request.request_id.map_or(0, |id| write_id(id, request, key, &action)),
            arrival: self.arrival_of(request, now),
            proposed: None,
            connection: request.connection,
            step: None,
            sight: Sight::Latest,
            action,
        })
    }

    fn command_of_step(&self, request: &Request, step: &KeyStep, now: CheckedTime) -> Result<Command, OpError> {
        let KeyStep { item, step } = step;
        let get = || Request::new(Operation::Get { key: item.key.clone() });
        let single = self.command_of(&item.single_request().unwrap_or_else(get), &item.key, now)?;
        if item.action == ItemAction::Get || item.question.is_some() {
            check_quarantine(self.view.keyspace(item.key.keyspace)?)?;
        }
        Ok(Command {
            action: if item.action == ItemAction::Check { Action::Check } else { single.action },
            condition: item.condition,
            question: item.question.clone(),
            id: match step {
                TransactionStep::Stage { age, .. } => age.id,
                TransactionStep::Commit(note) => note.id,
                _ => 0,
            },
            arrival: self.arrival_of(request, now),
            connection: request.connection,
            step: Some(Box::new(step.clone())),
            ..single
        })
    }

    /// Queues a request for the next Paxos round of its key, and starts that round unless one is running.
    pub(crate) fn join_round(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: Request,
        key: Key,
    ) -> Result<(), OpError> {
        let now = self.check_coordinates(step.now)?;
        let mut command = match &request.operation {
            Operation::Step(key_step) => self.command_of_step(&request, key_step, now)?,
            _ => self.command_of(&request, &key, now)?,
        };
        command.sight = match waiter {
            Waiter::List { .. } => Sight::Resolved,
            Waiter::Pack { page, .. } => self.sight_of_pack(page),
            _ => Sight::Latest,
        };
        let tag = self.next_tag();
        let bytes = request.bytes();
        let kind = OpKind::Queued(Box::new(QueuedCommand { key: key.clone(), command, request, waits: false }));
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind });
        self.with_proposer(step, |proposer, cx, neighbors| proposer.enqueue(cx, neighbors, key, tag));
        Ok(())
    }
}
