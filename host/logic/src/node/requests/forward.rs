//! Forwards a request to an owner, which then coordinates it, and relays the reply.

use crate::cluster::Duty;
use crate::model::id::{KeyspaceId, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::MonoUs;
use crate::node::shared::ranking::Work;
use crate::node::{Client, Node, Op, OpKind, Step};
use crate::protocol::answer::Reply;
use crate::protocol::error::{OpError, WriteEffect};
use crate::protocol::message::{Message, Tag};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;

/// After this many owners, a lost link ends a request. A refusal does not: only the last owner may be able to write.
const FORWARD_ATTEMPTS_MAX: usize = 3;

impl Node {
    /// Forwards a request to an owner of its partition. Prefers a fast owner, and skips the owners in `tried`.
    pub(crate) fn forward(
        &mut self,
        step: &mut Step<'_>,
        client: Client,
        request: Request,
        place @ (keyspace, _): (KeyspaceId, PartitionId),
        mut tried: BTreeSet<NodeId>,
    ) -> Result<(), OpError> {
        self.view.keyspace(keyspace)?;
        let owners = self.view.owners(place, request.reach).read;
        let to = self.choose_coordinator(step.now.mono_us, &request, owners, &tried);
        let to = to.ok_or_else(|| self.no_coordinator(&request, place))?;
        if let Some(id) = request.request_id.filter(|_| request.is_remembered() || self.is_causal_write(&request)) {
            self.attempts.forwarded(id, to);
        }
        tried.insert(to);
        self.send_forward(step, client, OpKind::Forward { to, request: Box::new(request), place, tried });
        Ok(())
    }

    /// The error for a request that no further owner can take.
    fn no_coordinator(&self, request: &Request, place: (KeyspaceId, PartitionId)) -> OpError {
        let passes_on = self.passes_writes_on() && !request.operation.reads() && self.owns(request, place);
        if passes_on { OpError::NoAdmittedOwner } else { OpError::NoOwner }
    }

    /// Whether this node forwards writes even as their owner. A process that has just started can't tell yet whether
    /// its region is cut off from the leader.
    pub(crate) fn passes_writes_on(&self) -> bool {
        !self.view.may(Duty::Coordinate) && self.view.state.regions.exist()
    }

    fn choose_coordinator(
        &self,
        now_us: MonoUs,
        request: &Request,
        owners: &[NodeId],
        tried: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let view = &self.view;
        let is_fit = |owner: &NodeId| {
            let is_connected = view.is_linked(*owner) && !view.is_away(now_us, *owner);
            is_connected && !tried.contains(owner)
        };
        // Any other owner would have to rescan the watched keys, or would not recognize the retry.
        let earlier = match &request.operation {
            Operation::Watch(poll) => poll.cursor.source.map(|source| source.node),
            _ => self.attempts.last(request.request_id).delegate(),
        };
        // Among equally fast owners, a request id selects the same one on all nodes and in all releases.
        let rotation = request.request_id.unwrap_or(u128::from(self.serial.last())) % owners.len().max(1) as u128;
        let (before, after) = owners.split_at(rotation as usize);
        let in_turn = after.iter().chain(before).rev().copied().filter(is_fit);
        let work = if request.operation.reads() { Work::Read } else { Work::Write };
        earlier
            .filter(|owner| owners.contains(owner) && is_fit(owner) && view.is_alive(*owner))
            .or_else(|| view.rank(now_us, in_turn, work).best_first().next())
    }

    /// Registers a [`OpKind::Forward`] operation, and sends its request. Returns the operation's tag.
    pub(crate) fn send_forward(&mut self, step: &mut Step<'_>, (waiter, deadline): Client, kind: OpKind) -> Tag {
        let tag = self.next_tag();
        let OpKind::Forward { to, request, .. } = &kind else { return impossible() };
        self.stats.forwards += 1;
        let remaining_ms = (deadline.saturating_sub(step.now.mono_us) / 1_000).max(1);
        self.send(step, *to, Message::Forward { tag, request: request.clone(), remaining_ms });
        // A long poll has no grant, and its watcher renews it at once. So its memory would never become free.
        let bytes = if request.operation.is_long_poll() { 0 } else { request.bytes() };
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind });
        tag
    }

    /// Handles the reply of the owner that a request was forwarded to.
    pub(crate) fn on_forwarded(&mut self, step: &mut Step<'_>, tag: Tag, from: NodeId, reply: Reply) {
        let Some(Op { waiter, kind: OpKind::Forward { to, request, .. }, .. }) = self.ops.get(&tag) else { return };
        match reply {
            _ if *to != from => {}
            reply if self.forwards_linearizable(tag) => self.linearizable_forwarded(step, tag, reply),
            Err(error) if error.effect() == WriteEffect::NothingHere => {
                if let Some(id) = request.request_id
                    && !self.ops.unknown_outcomes.contains_key(waiter)
                {
                    self.attempts.refused(id);
                }
                let lacks_admission =
                    error == OpError::NotAdmitted && !request.operation.reads() && self.view.state.regions.exist();
                self.forward_to_next(step, tag, Some(if lacks_admission { OpError::NoAdmittedOwner } else { error }));
            }
            reply => self.finish(step, tag, reply),
        }
    }

    /// Forwards a read again after the owner has reconnected, because the reply may have been lost. A write is not
    /// forwarded again: it may still be running on the owner.
    pub(crate) fn forward_again(&mut self, step: &mut Step<'_>, tag: Tag, peer: NodeId) {
        let Some(Op { deadline, kind: OpKind::Forward { to, request, .. }, .. }) = self.ops.get(&tag) else { return };
        if *to == peer && request.operation.reads() {
            let remaining_ms = (deadline.saturating_sub(step.now.mono_us) / 1_000).max(1);
            let request = request.clone();
            self.send(step, peer, Message::Forward { tag, request, remaining_ms });
        }
    }

    /// Handles a lost connection to the owner that coordinates a forwarded request.
    pub(crate) fn forward_lost(&mut self, step: &mut Step<'_>, tag: Tag) {
        if self.forwards_linearizable(tag) {
            return self.take_over(step, tag, true);
        }
        let Some(Op { kind: OpKind::Forward { request, tried, .. }, .. }) = self.ops.get(&tag) else {
            return impossible();
        };
        let may_repeat = request.operation.reads() || self.has_receipts(request) || self.has_fence(step, request);
        if may_repeat && tried.len() < FORWARD_ATTEMPTS_MAX {
            self.forward_to_next(step, tag, None);
        } else {
            self.finish(step, tag, Err(self.unknown_outcome(request)));
        }
    }

    /// Forwards a request to the next owner. The last one has sent a `refusal`, or else may have applied the request.
    fn forward_to_next(&mut self, step: &mut Step<'_>, tag: Tag, refusal: Option<OpError>) {
        let Some(Op { waiter, deadline, kind: OpKind::Forward { mut request, place, tried, .. }, .. }) =
            self.ops.remove(tag)
        else {
            return impossible();
        };
        if refusal.is_none() && !request.operation.reads() {
            self.note_unknown_outcome(waiter, &request);
            request.retried = true;
        }
        match (self.forward(step, (waiter, deadline), *request, place, tried), refusal) {
            (Ok(()), _) => {}
            // The last owner's reason tells more than the fact that no other owner is left.
            (Err(OpError::NoOwner | OpError::NoAdmittedOwner), Some(error)) | (Err(error), _) => {
                self.reply(step, waiter, Err(error));
            }
        }
    }
}
