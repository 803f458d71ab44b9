//! Turns a linearizable request into a command, and queues it for the proposer.

use crate::index::receipt::ReceiptId;
use crate::model::id::Key;
use crate::node::requests::plugin::check_quarantine;
use crate::node::requests::write::{expiry_ms, keeps_expiry};
use crate::node::subsystems::proposer::QueuedCommand;
use crate::node::{Client, Node, Op, OpKind, Step};
use crate::protocol::error::OpError;
use crate::protocol::job::{Action, Command};
use crate::protocol::operation::{Condition, Operation};
use crate::protocol::request::Request;
use alloc::boxed::Box;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Identifies a write across its attempts. The same request id with other content counts as another write.
/// A question is no content, so an operation counts once even if only its retry asks for the value.
fn write_id(request: &Request, key: &Key, action: &Action) -> u64 {
    let (kind, content): (u8, &[u8]) = match action {
        Action::Read => return 0,
        Action::Put(value) | Action::PutDocument(value) => (0, value),
        Action::Delete => (1, &[]),
        Action::Apply(operation) => (2, operation),
        Action::PutState(state) => (3, state),
        Action::Touch => (4, &[]),
    };
    let (condition, revision) = match request.condition {
        None => (0, 0),
        Some(Condition::Absent) => (1, 0),
        Some(Condition::Present) => (2, 0),
        Some(Condition::Revision(revision)) => (3, revision.0),
    };
    let ReceiptId(id) = ReceiptId::of(request.request_id.unwrap_or_default(), key, content);
    xxh3_64_with_seed(&[kind, condition], id ^ revision)
}

impl Node {
    /// Queues a request for the next Paxos round of its key, and starts that round unless one is running.
    pub(crate) fn join_round(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: Request,
        key: Key,
    ) -> Result<(), OpError> {
        let now = self.check_coordinates(step.now)?;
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
        };
        let checked = || check_quarantine(keyspace).and_then(|()| self.validator_of_value(&request, &key));
        let validator = if action.is_typed() { checked()? } else { None };
        let command = Command {
            condition: request.condition.or((action == Action::Touch).then_some(Condition::Present)),
            expires_ms: expiry_ms(&request, keyspace, now),
            keeps_expiry: keeps_expiry(&request, keyspace),
            validator,
            question: request.question.clone(),
            id: write_id(&request, &key, &action),
            arrival: self.arrival_of(&request, now),
            proposed: None,
            connection: request.connection,
            action,
        };
        let tag = self.next_tag();
        let bytes = request.bytes();
        let kind = OpKind::Queued(Box::new(QueuedCommand { key: key.clone(), command, request }));
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind });
        self.with_proposer(step, |proposer, cx, neighbors| proposer.enqueue(cx, neighbors, key, tag));
        Ok(())
    }
}
