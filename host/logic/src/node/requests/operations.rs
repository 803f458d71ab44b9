//! The life cycle that all running operations share: deadlines, hedging, lost links, memory limits and the reply.

use super::linger::Ending;
use super::plugin::prefer_unknown;
use crate::model::id::NodeId;
use crate::model::time::MonoUs;
use crate::node::{Kind, Node, Op, Step, Waiter};
use crate::protocol::answer::Reply;
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::message::{Message, Tag};
use alloc::vec::Vec;

impl Node {
    /// After a reconnect, resends all requests that the peer has not answered. A duplicate write is harmless, because
    /// owners recognize its dot.
    pub(crate) fn resend(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let tags: Vec<Tag> = self.ops.keys().copied().collect();
        for tag in tags {
            match self.ops.get(&tag).map(|op| &op.kind) {
                Some(Kind::Write { .. }) => {
                    self.send_write(step, tag, Some(peer));
                    self.resend_to_fallback(step, tag, peer);
                }
                Some(Kind::Read(op)) => {
                    let ask = op.unanswered().find(|(owner, _)| *owner == peer).map(|(_, want)| (op.key.clone(), want));
                    if let Some((key, want)) = ask {
                        self.read_from(step, tag, peer, key, want);
                    }
                }
                Some(Kind::List(op)) => {
                    let asks = op.unanswered().into_iter().filter(|(owner, _)| *owner == peer).collect();
                    self.list_from(step, tag, asks);
                }
                Some(Kind::Forward { .. }) => self.forward_again(step, tag, peer),
                Some(Kind::Dedup(_)) => self.send_claim(step, tag),
                Some(Kind::Peek(_)) => self.send_peek(step, tag, Some(peer)),
                Some(Kind::Batch(_) | Kind::Plugin(_) | Kind::Watch(_) | Kind::Queued(_) | Kind::Pack(_)) | None => {}
            }
        }
        self.resend_rounds(step, peer);
    }

    /// Handles a lost connection to a peer: the peer's pending answers will not arrive. Reads and sloppy writes ask
    /// other nodes instead. A write that was forwarded to the peer has an unknown outcome.
    pub(crate) fn link_lost(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let tags: Vec<Tag> = self.ops.keys().copied().collect();
        for tag in tags {
            match self.ops.get_mut(&tag).filter(|op| op.waiter != Waiter::Replied).map(|op| &mut op.kind) {
                Some(Kind::Read(op)) => {
                    let next = op.lost(peer);
                    self.advance_read(step, tag, next);
                }
                Some(Kind::List(op)) => {
                    let next = op.lost(peer);
                    self.advance_list(step, tag, next);
                }
                Some(Kind::Write { .. }) => self.call_fallbacks(step, tag),
                Some(Kind::Peek(_)) => self.advance_peek(step, tag, false),
                Some(Kind::Forward { to, .. }) if *to == peer => self.forward_lost(step, tag),
                _ => {}
            }
        }
    }

    /// Handles the deadline of an operation. If the reply was already sent, this ends the wait for slow owners.
    pub(crate) fn timed_out(&mut self, step: &mut Step<'_>, at: MonoUs, tag: Tag) {
        if self.ops.get(&tag).is_some_and(|op| op.waiter == Waiter::Replied) {
            if !self.waits_for_dot(step, tag) {
                self.end_op(step, tag, Ending::Success);
            }
            return;
        }
        let error = match self.ops.get(&tag).map(|op| &op.kind) {
            Some(Kind::Write { op, .. }) => op.timed_out(),
            Some(Kind::Read(op)) => op.timed_out(),
            Some(Kind::List(op)) => op.timed_out(),
            Some(Kind::Dedup(op)) => op.timed_out(),
            Some(Kind::Pack(op)) => self.pack_timed_out(op),
            Some(Kind::Peek(peek)) => peek.votes.timed_out(false),
            Some(Kind::Queued(_)) => return self.queued_timed_out(step, tag),
            Some(Kind::Watch(_)) => return self.watch_timed_out(step, tag),
            Some(Kind::Forward { request, .. }) => self.unknown_outcome(request),
            Some(Kind::Plugin(op)) if op.awaits_plugin() => return self.plugin_timed_out(step, tag),
            // A batch or a plugin request needs no timeout of its own. Its sub-operations have the same deadline, and
            // their timeouts end the request.
            Some(Kind::Batch(_) | Kind::Plugin(_)) | None => {
                self.deadlines.remove(&(at, tag));
                return;
            }
        };
        self.finish(step, tag, Err(error));
    }

    /// Runs the hedge timers that are due. A slow read asks all owners, and a slow sloppy write turns to fallback
    /// nodes.
    pub(crate) fn hedge(&mut self, step: &mut Step<'_>) {
        while let Some((at, tag)) = self.hedges.first().copied().filter(|(at, _)| *at <= step.now.mono_us) {
            self.hedges.remove(&(at, tag));
            let waited_for = self.ops.get_mut(&tag).filter(|op| op.waiter != Waiter::Replied);
            match waited_for.map(|op| &mut op.kind) {
                Some(Kind::Read(_)) => self.hedge_read(step, tag),
                Some(Kind::List(op)) if !op.awaits_plugin() => {
                    let next = op.hedge();
                    self.advance_list(step, tag, next);
                }
                Some(Kind::Write { op, .. }) => {
                    op.mark_owners_overdue();
                    self.call_fallbacks(step, tag);
                }
                Some(Kind::Dedup(_)) => self.send_claim(step, tag),
                Some(Kind::Peek(_)) => self.advance_peek(step, tag, true),
                Some(Kind::Pack(_)) => self.advance_pack(step, tag),
                // Only the forwarded requests of linearizable keyspaces have a timer.
                Some(Kind::Forward { .. }) => self.take_over(step, tag, true),
                _ => {}
            }
        }
    }

    pub(crate) fn insert_op(&mut self, tag: Tag, op: Op) {
        self.deadlines.insert((op.deadline, tag));
        self.ops_bytes += op.bytes;
        self.awaited += usize::from(op.keeps_client_waiting());
        let replaced = self.ops.insert(tag, op);
        debug_assert!(replaced.is_none(), "each operation has its own tag");
    }

    /// Records how much memory an operation uses. Returns false if all operations together now exceed the node's memory
    /// limit. An operation that runs alone may exceed the limit.
    pub(crate) fn reserve_bytes(&mut self, tag: Tag, bytes: usize) -> bool {
        let Some(op) = self.ops.get_mut(&tag) else { return true };
        self.ops_bytes = self.ops_bytes - op.bytes + bytes;
        op.bytes = bytes;
        self.ops_bytes <= self.limits.operations_bytes_max.max(bytes)
    }

    pub(crate) fn remove_op(&mut self, tag: Tag) -> Option<Op> {
        let op = self.ops.remove(&tag)?;
        self.deadlines.remove(&(op.deadline, tag));
        self.awaited -= usize::from(op.keeps_client_waiting());
        if op.waiter == Waiter::Replied {
            self.lingering -= 1;
            self.lingering_bytes -= op.bytes;
        } else {
            self.ops_bytes -= op.bytes;
        }
        self.awaiting_epoch.remove(&tag);
        Some(op)
    }

    /// Fails an operation with a `Busy` error, which reports that this node is overloaded.
    pub(crate) fn reject_busy(&mut self, step: &mut Step<'_>, tag: Tag) {
        let operations = self.operations() as u64;
        self.finish(step, tag, Err(OpError::Busy { operations }));
    }

    /// Sends an operation's reply, and records the outcome for retries. The operation then ends, or waits for slow
    /// owners.
    pub(crate) fn finish(&mut self, step: &mut Step<'_>, tag: Tag, reply: Reply) {
        let Some(op) = self.ops.get(&tag) else { return };
        let reply = match &op.kind {
            Kind::Plugin(plugin) => {
                reply.map_err(|error| prefer_unknown(self.unknown_if_retry(plugin.request()), error))
            }
            _ => reply,
        };
        if let Kind::Write { op: write, request: Some(request) } = &op.kind
            && !write.is_allocating_dot()
        {
            self.request_ids.end(*request, write.identity(), &reply);
        }
        let ending = Ending::of(&reply);
        self.reply(step, op.waiter, reply);
        self.linger(step, tag, ending);
    }

    pub(crate) fn reply(&mut self, step: &mut Step<'_>, waiter: Waiter, reply: Reply) {
        match waiter {
            Waiter::Client(ticket) => step.out.push(Effect::Reply { ticket, reply }),
            Waiter::Peer { node, tag } => self.send(step, node, Message::Forwarded { tag, reply }),
            Waiter::Item { batch, item } => {
                let Some(Op { kind: Kind::Batch(op), .. }) = self.ops.get_mut(&batch) else { return };
                if let Some(reply) = op.replied(item, reply) {
                    self.finish(step, batch, reply);
                }
            }
            Waiter::Plugin(tag) => self.on_plugin_read(step, tag, reply),
            Waiter::Watch(tag) => self.watch_listed(step, tag, reply),
            Waiter::Replied => {}
        }
    }
}
