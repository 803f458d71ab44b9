//! The life cycle that all running operations share: deadlines, hedging, lost links, memory limits and the reply.

mod cancel;

use super::linger::Ending;
use crate::admission::fits;
use crate::model::id::NodeId;
use crate::model::time::MonoUs;
use crate::node::{Node, Op, OpKind, Step, Waiter};
use crate::protocol::answer::Reply;
use crate::protocol::event::Effect;
use crate::protocol::message::{Message, Tag};

impl Node {
    /// After a reconnect, resends all requests that the peer has not answered. A duplicate write is harmless, because
    /// owners recognize its dot.
    pub(crate) fn resend(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let tags = self.ops.tags();
        for tag in tags {
            match self.ops.get(&tag).map(|op| &op.kind) {
                Some(OpKind::Write { .. }) => {
                    self.send_write(step, tag, Some(peer));
                    self.resend_to_fallback(step, tag, peer);
                }
                Some(OpKind::Read(op)) => {
                    let ask = op.unanswered().find(|(owner, _)| *owner == peer).map(|(_, want)| (op.key.clone(), want));
                    if let Some((key, want)) = ask {
                        self.read_from(step, tag, peer, key, want);
                    }
                }
                Some(OpKind::List(op)) => {
                    let asks = op.unanswered().into_iter().filter(|(owner, _)| *owner == peer).collect();
                    self.list_from(step, tag, asks);
                }
                Some(OpKind::Forward { .. }) => self.forward_again(step, tag, peer),
                Some(OpKind::Dedup(_)) => self.send_claim(step, tag),
                Some(OpKind::Peek(_)) => self.send_peek(step, tag, Some(peer)),
                Some(OpKind::Batch(_) | OpKind::Plugin(_) | OpKind::Watch(_) | OpKind::Queued(_) | OpKind::Pack(_))
                | Some(OpKind::Validation(_) | OpKind::Held(_))
                | None => {}
            }
        }
        self.with_proposer(step, |proposer, cx, neighbors| proposer.resend(cx.view, neighbors, peer));
    }

    /// Handles a lost connection to a peer: the peer's pending answers will not arrive. Reads and sloppy writes ask
    /// other nodes instead. A write that was forwarded to the peer has an unknown outcome.
    pub(crate) fn link_lost(&mut self, step: &mut Step<'_>, peer: NodeId) {
        let tags = self.ops.tags();
        for tag in tags {
            match self.ops.get_mut(&tag).filter(|op| op.waiter != Waiter::Replied).map(|op| &mut op.kind) {
                Some(OpKind::Read(op)) => {
                    let next = op.lost(peer);
                    self.advance_read(step, tag, next);
                }
                Some(OpKind::List(op)) => {
                    let next = op.lost(peer);
                    self.advance_list(step, tag, next);
                }
                Some(OpKind::Write { .. }) => self.call_fallbacks(step, tag),
                Some(OpKind::Peek(_)) => self.advance_peek(step, tag, false),
                Some(OpKind::Forward { to, .. }) if *to == peer => self.forward_lost(step, tag),
                _ => {}
            }
        }
    }

    /// Handles the deadline of an operation. If the reply was already sent, this ends the wait for slow owners.
    pub(crate) fn timed_out(&mut self, step: &mut Step<'_>, at: MonoUs, tag: Tag) {
        if self.ops.get(&tag).is_some_and(|op| op.waiter == Waiter::Replied) {
            if !self.waits_for_dot(step, tag) {
                self.end_op(step, tag, Ending::Deadline);
            }
            return;
        }
        let error = match self.ops.get(&tag).map(|op| &op.kind) {
            Some(OpKind::Write { op, .. }) => op.timed_out(),
            Some(OpKind::Read(op)) => op.timed_out(),
            Some(OpKind::List(op)) => op.timed_out(),
            Some(OpKind::Dedup(op)) => self.dedup_timed_out(op),
            Some(OpKind::Held(held)) => held.timed_out(self),
            Some(OpKind::Pack(op)) => self.pack_timed_out(op),
            Some(OpKind::Peek(peek)) => peek.votes.timed_out(false),
            Some(OpKind::Queued(_)) => {
                return self.with_proposer(step, |proposer, cx, neighbors| proposer.on_deadline(cx, neighbors, tag));
            }
            Some(OpKind::Watch(_)) => return self.watch_timed_out(step, tag),
            Some(OpKind::Validation(op)) => op.timed_out(&self.view.state),
            Some(OpKind::Forward { request, .. }) => self.unknown_outcome(request),
            Some(OpKind::Plugin(op)) if op.awaits_plugin() => return self.plugin_timed_out(step, tag),
            // A batch or a plugin request needs no timeout of its own. Its sub-operations have the same deadline, and
            // their timeouts end the request.
            Some(OpKind::Batch(_) | OpKind::Plugin(_)) | None => {
                self.ops.cancel_deadline(at, tag);
                return;
            }
        };
        self.finish(step, tag, Err(error));
    }

    /// Times an operation out at once if it waits only for owners that are away.
    pub(crate) fn end_if_hopeless(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(op) = self.ops.get(&tag).filter(|op| op.waiter != Waiter::Replied) else { return };
        let now_us = step.now.mono_us;
        let is_hopeless = match &op.kind {
            OpKind::Write { op, .. } => self.view.are_away(now_us, op.awaited()) && !op.is_sloppy(),
            // A read that is behind its session asks the same owners again.
            OpKind::Read(op) => self.view.are_away(now_us, op.outstanding()) && !op.is_behind(),
            OpKind::List(op) => self.view.are_away(now_us, op.outstanding()) && !op.is_paused(),
            OpKind::Dedup(op) => op.is_hopeless(&self.view, now_us),
            OpKind::Held(held) => held.awaited().is_some_and(|owners| self.view.are_away(now_us, owners)),
            _ => false,
        };
        if is_hopeless && !self.ops.awaiting_epoch.contains_key(&tag) && !self.waits_for_quorum(op.waiter) {
            self.timed_out(step, op.deadline, tag);
        }
    }

    /// Whether a request waits until its deadline even for owners that are away.
    pub(crate) fn waits_for_quorum(&self, waiter: Waiter) -> bool {
        let waiter =
            if let Waiter::Plugin(tag) = waiter { self.ops.get(&tag).map(|op| op.waiter) } else { Some(waiter) };
        let Some(Waiter::Item { batch, .. }) = waiter else { return false };
        matches!(self.ops.get(&batch), Some(Op { kind: OpKind::Batch(op), .. }) if self.timed_out_batches.contains(op))
    }

    /// Runs the hedge timers that are due. A slow read asks all owners, and a slow sloppy write turns to fallback
    /// nodes.
    pub(crate) fn hedge(&mut self, step: &mut Step<'_>) {
        while let Some((at, tag)) = self.ops.hedges.first().copied().filter(|(at, _)| *at <= step.now.mono_us) {
            self.ops.hedges.remove(&(at, tag));
            let waited_for = self.ops.get_mut(&tag).filter(|op| op.waiter != Waiter::Replied);
            match waited_for.map(|op| &mut op.kind) {
                Some(OpKind::Read(_)) => self.hedge_read(step, tag),
                Some(OpKind::List(op)) if !op.is_paused() => self.hedge_list(step, tag),
                Some(OpKind::Write { op, .. }) => {
                    op.mark_owners_overdue();
                    self.call_fallbacks(step, tag);
                }
                Some(OpKind::Dedup(_)) => self.send_claim(step, tag),
                Some(OpKind::Held(_)) => self.advance_held(step, tag),
                Some(OpKind::Peek(_)) => self.advance_peek(step, tag, true),
                Some(OpKind::Pack(_)) => self.advance_pack(step, tag),
                // Only the forwarded requests of linearizable keyspaces have a timer.
                Some(OpKind::Forward { .. }) => self.take_over(step, tag, true),
                _ => {}
            }
        }
    }

    /// Fails an operation with a `Busy` error, which reports that this node is overloaded.
    pub(crate) fn reject_busy(&mut self, step: &mut Step<'_>, tag: Tag) {
        self.finish(step, tag, Err(self.busy()));
    }

    /// Sends an operation's reply, and records the outcome for retries. The operation then ends, or waits for slow
    /// owners.
    pub(crate) fn finish(&mut self, step: &mut Step<'_>, tag: Tag, reply: Reply) {
        let Some(op) = self.ops.get(&tag) else { return };
        if let OpKind::Write { op: write, request: Some(request) } = &op.kind
            && !write.is_allocating_dot()
        {
            self.attempts.end(*request, write.identity(), &reply);
        }
        let ending = Ending::of(&reply);
        self.reply(step, op.waiter, reply);
        self.linger(step, tag, ending);
    }

    pub(crate) fn reply(&mut self, step: &mut Step<'_>, waiter: Waiter, reply: Reply) {
        let unknown = self.ops.unknown_outcomes.remove(&waiter);
        let reply = reply.map_err(|error| error.after(unknown));
        if matches!(waiter, Waiter::Client(_) | Waiter::Peer { .. }) {
            self.stats.shed += u64::from(self.admission.release(step.now.mono_us, waiter, &reply));
        }
        match waiter {
            Waiter::Client(ticket) => step.out.push(Effect::Reply { ticket, reply }),
            Waiter::Peer { node, tag } => self.send(step, node, Message::Forwarded { tag, reply }),
            Waiter::Item { batch, item } => self.item_replied(step, batch, item, reply),
            Waiter::Plugin(tag) => self.on_plugin_read(step, tag, reply),
            Waiter::Watch(tag) => self.watch_listed(step, tag, reply),
            Waiter::Pack { page, record } => self.on_record_confirmed(step, page, record, reply),
            Waiter::List { page, read } => self.on_key_confirmed(step, page, read, reply),
            Waiter::Step { transaction, position } => self.step_replied(step, transaction, position, reply),
            Waiter::Replied => {}
        }
    }

    /// Tells admission the size of the stored value on which an operation works.
    pub(crate) fn note_found(&mut self, tag: Tag, bytes: usize) {
        if let Some(op) = self.ops.get(&tag) {
            self.admission.note_found(op.waiter, bytes);
        }
    }

    /// Records how much memory an operation uses. Returns false if all operations together have far more than their
    /// requests could reserve, because reads have found larger values than expected.
    pub(crate) fn reserve_bytes(&mut self, tag: Tag, bytes: usize) -> bool {
        self.ops.set_bytes(tag, bytes);
        fits(&self.view.limits, self.ops.unreplied_bytes().saturating_sub(bytes), bytes, true)
    }
}
