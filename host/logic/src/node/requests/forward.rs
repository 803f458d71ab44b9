//! Forwards a request to an owner, which then coordinates it, and relays the reply.

use crate::cluster::Duty;
use crate::model::id::{Incarnation, KeyspaceId, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::MonoUs;
use crate::node::op_table::prefer_unknown;
use crate::node::shared::ranking::Work;
use crate::node::{Client, Node, Op, OpKind, Step};
use crate::port::TypeError;
use crate::protocol::answer::Reply;
use crate::protocol::error::OpError;
use crate::protocol::message::{Message, Tag};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use alloc::collections::BTreeSet;

/// After this many owners, a lost link ends a request. A refusal does not: only the last owner may be able to write.
const FORWARD_ATTEMPTS_MAX: usize = 3;

/// Whether the error means that the owner wrote nothing, and that another owner may succeed.
pub(super) const fn is_local_failure(error: &OpError) -> bool {
    matches!(
        error,
        OpError::NoDot { .. }
            | OpError::NoOwner
            | OpError::NotAdmitted
            | OpError::ClockOff { .. }
            | OpError::NotPacked(_)
    )
}

impl Node {
    /// Forwards a request to an owner of its partition. Prefers a fast owner, and skips the owners in `tried`.
    ///
    /// The owner must be known to support all features that the request uses ([`Request::level`]). `may_have_run`
    /// is true if an owner in `tried` may have applied the request.
    pub(crate) fn forward(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        mut request: Request,
        place @ (keyspace, _): (KeyspaceId, PartitionId),
        mut tried: BTreeSet<NodeId>,
        mut may_have_run: bool,
    ) -> Result<(), OpError> {
        self.view.keyspace(keyspace)?;
        let owners = self.view.owners(place, request.reach).read;
        let level = request.level();
        if level > 0 && owners.iter().all(|owner| self.view.is_below(*owner, level)) {
            return Err(OpError::NotUpgraded { nodes: owners.to_vec() });
        }
        let to = self.choose_coordinator(step.now.mono_us, &request, owners, &tried);
        let typed = self.is_typed_write(&request);
        let id = request.request_id.filter(|_| typed);
        let mut before = id.and_then(|id| self.forwarded_ops.owner_of(id));
        if self.owners_dedup() && (before.take().is_some() || may_have_run) {
            // A client that marks its retry knows of the earlier attempt, so it may get the refusal of this one.
            may_have_run |= !request.retried;
            request.retried = true;
        }
        let is_handover = !typed && !request.operation.reads() && self.owns(&request, place);
        let (to, incarnation, may_have_run) = match (before.or_else(|| self.handed_over_to(&request)), to) {
            (Some((node, incarnation)), _) if self.view.is_linked(node) => (node, incarnation, true),
            (Some(_), _) => return Err(self.unknown_outcome(&request)),
            (None, to) => {
                let to = to.ok_or_else(|| self.no_coordinator(&request, place))?;
                let incarnation = self
                    .view
                    .state
                    .members
                    .get(&to)
                    .filter(|_| id.is_some() || is_handover)
                    .map(|member| member.incarnation);
                (to, incarnation.unwrap_or(Incarnation(0)), may_have_run)
            }
        };
        id.into_iter().for_each(|id| self.forwarded_ops.insert(id, (to, incarnation)));
        if let Some(id) = request.request_id.filter(|_| !typed) {
            self.forwarded_puts.insert(id, (to, incarnation));
        }
        tried.insert(to);
        self.send_forward(
            step,
            (waiter, deadline),
            OpKind::Forward { to, request, place, tried, may_have_run },
            incarnation,
        );
        Ok(())
    }

    /// The error for a request that no further owner can take.
    fn no_coordinator(&self, request: &Request, place: (KeyspaceId, PartitionId)) -> OpError {
        let passes_on = self.passes_writes_on() && !request.operation.reads() && self.owns(request, place);
        if passes_on { OpError::NoAdmittedOwner } else { OpError::NoOwner }
    }

    /// Whether this node forwards writes even as their owner. Only the epoch log admits a process that has started, and
    /// a region that is cut off can't reach it.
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
            is_connected && !tried.contains(owner) && view.supports(*owner, request.level())
        };
        // Any other owner would have to rescan the watched keys, or would not recognize the retry.
        let earlier = match &request.operation {
            Operation::Watch(poll) => poll.cursor.source.map(|source| source.node),
            _ => request.request_id.and_then(|id| self.forwarded_puts.owner_of(id)).map(|(owner, _)| owner),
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

    /// The process to which this node, as an owner, has handed over an earlier attempt of a put or a delete. A retry
    /// through an owner must leave no second sibling, so no other process may get it.
    pub(super) fn handed_over_to(&self, request: &Request) -> Option<(NodeId, Incarnation)> {
        self.forwarded_puts.owner_of(request.request_id?).filter(|(_, incarnation)| incarnation.0 != 0)
    }

    /// Registers a [`OpKind::Forward`] operation, and sends its request. Returns the operation's tag.
    pub(crate) fn send_forward(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        kind: OpKind,
        incarnation: Incarnation,
    ) -> Tag {
        let tag = self.next_tag();
        let OpKind::Forward { to, request, .. } = &kind else { return impossible() };
        self.stats.forwards += 1;
        let remaining_ms = (deadline.saturating_sub(step.now.mono_us) / 1_000).max(1);
        self.send(step, *to, Message::Forward { tag, request: request.clone(), remaining_ms, incarnation });
        self.ops.insert(tag, Op { waiter, deadline, bytes: request.bytes(), kind });
        tag
    }

    /// Whether all members run a release that deduplicates retried CRDT operations across nodes ([`super::dedup`]).
    fn owners_dedup(&self) -> bool {
        self.view.state.level > 0
    }

    /// Whether any owner can find out if another one has applied the write.
    fn can_dedup(&self, request: &Request) -> bool {
        self.owners_dedup() && self.is_typed_write(request) && request.request_id.is_some()
    }

    /// Handles the reply of the owner that a request was forwarded to.
    pub(crate) fn on_forwarded(&mut self, step: &mut Step<'_>, tag: Tag, from: NodeId, reply: Reply) {
        let Some(Op { kind: OpKind::Forward { to, may_have_run, request, .. }, .. }) = self.ops.get(&tag) else {
            return;
        };
        match reply {
            _ if *to != from => {}
            reply if self.forwards_linearizable(tag) => self.linearizable_forwarded(step, tag, reply),
            // The retry wrote nothing, but the first attempt may have.
            Err(error) if *may_have_run && is_local_failure(&error) => {
                self.forward_to_next(step, tag, self.can_dedup(request), error);
            }
            // Nothing was written, so try another owner.
            Err(error) if is_local_failure(&error) => {
                if let Some(id) = request.request_id {
                    self.forwarded_ops.forget(id);
                    self.forwarded_puts.forget(id);
                }
                self.forward_to_next(step, tag, true, error);
            }
            reply => self.relay_reply(step, tag, reply),
        }
    }

    /// Ends a forwarded request with the owner's reply, unless that would deny an earlier attempt.
    pub(super) fn relay_reply(&mut self, step: &mut Step<'_>, tag: Tag, reply: Reply) {
        let Some(Op { kind: OpKind::Forward { request, may_have_run, .. }, .. }) = self.ops.get(&tag) else {
            return impossible();
        };
        let reply = reply.map_err(|error| match error {
            // A data type sees an operation only after the owner has found no earlier attempt.
            OpError::Type { error: TypeError::Refused(_) } => error,
            error => prefer_unknown(may_have_run.then(|| self.unknown_outcome(request)), error),
        });
        self.finish(step, tag, reply);
    }

    /// Forwards a read again after the owner has reconnected, because the reply may have been lost. A write is not
    /// forwarded again: it may still be running on the owner.
    pub(crate) fn forward_again(&mut self, step: &mut Step<'_>, tag: Tag, peer: NodeId) {
        let Some(Op { deadline, kind: OpKind::Forward { to, request, .. }, .. }) = self.ops.get(&tag) else { return };
        if *to == peer && request.operation.reads() {
            let remaining_ms = (deadline.saturating_sub(step.now.mono_us) / 1_000).max(1);
            let request = request.clone();
            let incarnation = Incarnation(0);
            self.send(step, peer, Message::Forward { tag, request, remaining_ms, incarnation });
        }
    }

    /// Handles a lost connection to the owner that coordinates a forwarded request.
    pub(crate) fn forward_lost(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Forward { request, tried, .. }, .. }) = self.ops.get(&tag) else {
            return impossible();
        };
        if self.forwards_linearizable(tag) {
            return self.take_over(step, tag, true);
        }
        let may_retry = (request.operation.reads() || self.can_dedup(request)) && tried.len() < FORWARD_ATTEMPTS_MAX;
        let unknown = self.unknown_outcome(request);
        self.forward_to_next(step, tag, may_retry, unknown);
    }

    /// Forwards the request to the next owner after an attempt has ended with `error`. Fails the request if no owner is
    /// left, or `may_retry` is false. Once an attempt may have been applied, that error is "outcome unknown".
    fn forward_to_next(&mut self, step: &mut Step<'_>, tag: Tag, may_retry: bool, error: OpError) {
        let Some(Op { waiter, deadline, kind: OpKind::Forward { request, place, tried, may_have_run, .. }, .. }) =
            self.ops.remove(tag)
        else {
            return impossible();
        };
        let (writes, was_refused) = (!request.operation.reads(), is_local_failure(&error));
        let may_have_run = writes && (may_have_run || !was_refused);
        let error = match error {
            _ if may_have_run => self.unknown_outcome(&request),
            OpError::NotAdmitted if writes && self.view.state.regions.exist() => OpError::NoAdmittedOwner,
            error => error,
        };
        let next = may_retry.then(|| self.forward(step, (waiter, deadline), request, place, tried, may_have_run));
        let error = match next {
            Some(Ok(())) => return,
            // The last owner's reason tells more than the fact that no other owner is left.
            Some(Err(OpError::NoOwner | OpError::NoAdmittedOwner)) if was_refused => error,
            Some(Err(other)) if !may_have_run => other,
            _ => error,
        };
        self.reply(step, waiter, Err(error));
    }

    /// Builds the timeout error for a request whose outcome is unknown. For example, this node forwarded the request to
    /// an owner and got no reply.
    pub(crate) fn unknown_outcome(&self, request: &Request) -> OpError {
        request.unknown_outcome(&self.view.state, self.view.me)
    }
}
