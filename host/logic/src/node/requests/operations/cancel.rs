//! Ends the work for a read when nobody waits for it any more: on this node's disk, in plugins, and on other owners.
//!
//! A write that has begun is never cancelled, because an owner may have stored it.

use crate::cluster::CANCEL_LEVEL;
use crate::model::id::NodeId;
use crate::node::{Node, Op, OpKind, Step, Waiter};
use crate::protocol::event::{Effect, Ticket};
use crate::protocol::message::{Message, Tag};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

impl Node {
    /// Removes an operation, and cancels the reads that it has still waited for.
    pub(crate) fn remove_op(&mut self, step: &mut Step<'_>, tag: Tag) -> Option<Op> {
        let op = self.ops.remove(tag)?;
        match &op.kind {
            OpKind::Read(read) => read.unanswered().for_each(|(owner, _)| self.send_cancel(step, owner, tag)),
            OpKind::List(list) => list.unanswered().iter().for_each(|(owner, _)| self.send_cancel(step, *owner, tag)),
            _ => {}
        }
        step.out.extend(self.jobs.take_cancellable(self.view.me, tag).map(Effect::Cancel));
        Some(op)
    }

    /// Ends the requests of clients that have gone.
    pub(crate) fn on_abandoned(&mut self, step: &mut Step<'_>, tickets: Vec<Ticket>) {
        let mut running = BTreeSet::new();
        for waiter in tickets.into_iter().map(Waiter::Client) {
            if self.admission.withdraw(waiter).is_some() {
                self.reply(step, waiter, Err(self.busy()));
            } else {
                running.insert(waiter);
            }
        }
        self.end_reads(step, &running);
    }

    /// Handles a coordinator's [`Message::Cancel`].
    pub(crate) fn on_cancel(&mut self, step: &mut Step<'_>, from: NodeId, tag: Tag) {
        step.out.extend(self.jobs.take_cancellable(from, tag).map(Effect::Cancel));
        self.early.forget_read(from, tag);
        let waiter = Waiter::Peer { node: from, tag };
        if self.admission.has_grant(waiter) {
            self.end_reads(step, &BTreeSet::from([waiter]));
        }
    }

    fn send_cancel(&self, step: &mut Step<'_>, owner: NodeId, tag: Tag) {
        if owner != self.view.me && self.view.supports(owner, CANCEL_LEVEL) {
            self.send(step, owner, Message::Cancel { tag });
        }
    }

    /// Lets the reads for `waiters` time out now. A read in a Paxos round goes on, because others share that round.
    fn end_reads(&mut self, step: &mut Step<'_>, waiters: &BTreeSet<Waiter>) {
        let is_read = |op: &Op| match &op.kind {
            OpKind::Read(_) | OpKind::List(_) | OpKind::Peek(_) | OpKind::Watch(_) | OpKind::Pack(_) => true,
            OpKind::Plugin(op) => op.request().operation.reads(),
            OpKind::Forward { request, .. } => request.operation.reads(),
            OpKind::Write { .. } | OpKind::Batch(_) | OpKind::Validation(_) | OpKind::Dedup(_) => false,
            OpKind::Held(_) | OpKind::Queued(_) => false,
        };
        let outer = BTreeSet::from_iter(self.ops.tags_where(|op| waiters.contains(&op.waiter) && is_read(op)));
        if outer.is_empty() {
            return;
        }
        let serves_outer =
            |op: &Op| matches!(op.waiter, Waiter::Plugin(tag) | Waiter::Watch(tag) if outer.contains(&tag));
        let inner = self.ops.tags_where(|op| serves_outer(op) && is_read(op));
        for tag in inner.into_iter().chain(outer) {
            let Some(op) = self.ops.get(&tag).filter(|op| op.waiter != Waiter::Replied) else { continue };
            if let OpKind::Forward { to, .. } = op.kind {
                self.send_cancel(step, to, tag);
            }
            // Such a request ends with the round that its own read has joined.
            if !matches!(&op.kind, OpKind::Plugin(plugin) if !plugin.awaits_plugin()) {
                self.timed_out(step, op.deadline, tag);
            }
        }
    }
}
