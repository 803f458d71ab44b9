//! Keeps clients out of a keyspace while a restore fills it, and keeps the restore out afterwards.

use crate::cluster::{Keyspace, State};
use crate::model::id::{Key, KeyspaceId};
use crate::node::{Node, Op, OpKind, Step, Waiter};
use crate::protocol::error::OpError;
use crate::protocol::request::{Origin, Request};

impl Node {
    /// Rejects a restore's request for an open keyspace, and any other request for a closed one.
    pub(crate) fn check_restore(&self, request: &Request) -> Result<(), OpError> {
        let restores = &self.view.state.backups.restores;
        let needs_closed = request.origin == Origin::Restore;
        // The restore's own writes wait for the intents that are left.
        if restores.is_empty() && !needs_closed || request.operation.settles() {
            return Ok(());
        }
        let mut unfit = None;
        request.operation.for_each_access(|access| {
            unfit = unfit.or(Some(access.keyspace).filter(|id| restores.contains_key(id) != needs_closed));
        });
        let Some(id) = unfit else { return Ok(()) };
        // A restore's request is told to retry, because this node may not have heard of the restore yet.
        Err(OpError::if_restoring(&self.view.state, id).unwrap_or(self.busy()))
    }

    /// Ends the requests for single keys of each keyspace that was closed or opened since the state `before`, or is
    /// linearizable and has a new loss. They would otherwise restart in the new epoch, and so get past their checks.
    pub(crate) fn end_ops_across_closing(&mut self, step: &mut Step<'_>, before: &State) {
        let is_open = |state: &State| state.backups.restores.is_empty() && state.losses.open.is_empty();
        if is_open(before) && is_open(&self.view.state) {
            return;
        }
        let began = |state: &State, id: KeyspaceId| {
            let is_linearizable = state.keyspaces.get(&id).is_some_and(Keyspace::is_linearizable);
            let loss = if is_linearizable { state.losses.open.get(&id) } else { None };
            (
                state.backups.restores.get(&id).map(|restore| restore.epoch),
                loss.map(|loss| (loss.epoch, loss.partitions.len())),
            )
        };
        let is_affected = |op: &Op| {
            let has_changed = |key: &Key| began(before, key.keyspace) != began(&self.view.state, key.keyspace);
            op.waiter != Waiter::Replied && op.kind.key().is_some_and(has_changed)
        };
        for tag in self.ops.tags_where(is_affected) {
            let Some(op) = self.ops.get(&tag) else { continue };
            self.timed_out(step, op.deadline, tag);
        }
    }
}

impl OpKind {
    /// The key of an operation that this node runs against the key's owners.
    fn key(&self) -> Option<&Key> {
        match self {
            Self::Write { op, .. } => Some(&op.write.key),
            Self::Read(op) => Some(&op.key),
            Self::Dedup(op) => Some(&op.key),
            Self::Held(held) => Some(&held.key),
            Self::Peek(peek) => Some(&peek.key),
            Self::Queued(queued) => Some(&queued.key),
            // These wait for one of the operations above, or for another node.
            Self::Batch(_) | Self::Plugin(_) | Self::Forward { .. } => None,
            Self::List(_) | Self::Watch(_) | Self::Pack(_) => None,
            // It is checked again before it starts.
            Self::Validation(_) => None,
        }
    }
}
