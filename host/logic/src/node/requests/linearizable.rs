//! Routes the requests for single keys of linearizable keyspaces, and serves reads in one round trip.
//!
//! Any node could run a Paxos round, but two that do so for the same key abort each other's rounds. So requests go to
//! the key's first owner that is reachable and not slow, which acts as the proposer. That choice affects only speed:
//! if the owner fails or does not answer, the next one takes over at once.
//!
//! A read first *peeks* at the owners. If a majority has accepted the same version, that version is the answer.
//! Otherwise the read joins a round.

mod attempts;
mod queue;
pub(crate) mod transaction;

use super::plugin::PluginCall;
use crate::cluster::{Keyspace, Owners};
use crate::coordinator::quorum::Verdict;
use crate::coordinator::votes::Votes;
use crate::model::id::{Key, KeyspaceId, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::node::shared::ranking::Work;
use crate::node::subsystems::acceptor::VoteRecipient;
use crate::node::subsystems::proposer::{PaxosTarget, found};
use crate::node::{Client, Node, Op, OpKind, Step, Waiter};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::{OpError, WriteEffect};
use crate::protocol::message::{Message, PaxosAsk, Tag, Vote, Want};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The longest wait for the owner that a request was forwarded to, in microseconds. Then the next owner takes over.
const TAKE_OVER_US: u64 = 1_000_000;
/// A read is passed on after this many times `limits.hedge_after_ms`. It may have had to wait for a round.
const READ_TAKE_OVER_FACTOR: u64 = 5;
/// The round trips that a forwarded request may need on top: its own, and two for each of two rounds.
const TAKE_OVER_ROUND_TRIPS: u64 = 5;

/// A linearizable read that waits for the owners to report their versions.
#[derive(Debug)]
pub(crate) struct Peek {
    request: Request,
    pub(crate) key: Key,
    pub(super) votes: Votes,
    /// Whether the read has stopped waiting for slow owners.
    is_overdue: bool,
}

const fn may_forward(waiter: Waiter) -> bool {
    matches!(waiter, Waiter::Client(_) | Waiter::Item { .. } | Waiter::Step { .. })
}

impl Node {
    /// The key of a request that must be linearizable. `None` for any other request, and for a read that asks for fewer
    /// owners than a majority.
    pub(crate) fn linearizable_key<'a>(&self, request: &'a Request) -> Option<&'a Key> {
        request.operation.key().filter(|key| self.needs_majority(request, key.keyspace))
    }

    /// Whether `keyspace` is linearizable, and `request` is no read that asks for fewer owners than a majority.
    pub(super) fn needs_majority(&self, request: &Request, keyspace: KeyspaceId) -> bool {
        let is_weak = |keyspace: &Keyspace| request.operation.reads() && request.quorum.is_some_and(|r| r < keyspace.r);
        self.view.keyspace(keyspace).is_ok_and(|keyspace| keyspace.is_linearizable() && !is_weak(keyspace))
    }

    /// Starts a linearizable request for `key`.
    pub(crate) fn start_linearizable(
        &mut self,
        step: &mut Step<'_>,
        client: Client,
        mut request: Request,
        key: Key,
    ) -> Result<(), OpError> {
        let place @ (keyspace, partition) = self.view.place_of(&key);
        if self.view.state.losses.include(place) && !request.origin.restores() {
            return Err(OpError::DataLost { keyspace: self.view.keyspace(keyspace)?.name.clone() });
        }
        if !request.operation.reads() && !matches!(client.0, Waiter::Peer { .. } | Waiter::Step { .. }) {
            self.identify_write(step, client.0, &mut request);
        }
        let is_owner = self.view.state.owners_of(partition, keyspace).read.contains(&self.view.me);
        let is_stored_read = matches!(request.operation, Operation::Get { .. }) && !self.needs_document(client.0, &key);
        if is_stored_read && is_owner && !self.proposer.is_running(&key) {
            return self.start_peek(step, client, request, key);
        }
        self.route_linearizable(step, client, request, key, BTreeSet::new())
    }

    /// Whether a get must return the value of a data type. The read within that get returns the stored state, and so
    /// do those of a backup and of a range.
    fn needs_document(&self, waiter: Waiter, key: &Key) -> bool {
        !matches!(waiter, Waiter::Plugin(_) | Waiter::Pack { .. } | Waiter::List { .. })
            && self.view.keyspace(key.keyspace).is_ok_and(Keyspace::typed)
    }

    /// Forwards a request to the first fit owner of `key` that is not in `tried`, or coordinates it here.
    fn route_linearizable(
        &mut self,
        step: &mut Step<'_>,
        client @ (waiter, deadline): Client,
        request: Request,
        key: Key,
        mut tried: BTreeSet<NodeId>,
    ) -> Result<(), OpError> {
        let place @ (keyspace, partition) = self.view.place_of(&key);
        let Owners { read: owners, r: majority, .. } = self.view.state.owners_of(partition, keyspace);
        // A peer would answer the read of a range with the value of a data type, and not with its state.
        let is_typed = || self.view.keyspace(keyspace).is_ok_and(Keyspace::typed);
        let forwards = may_forward(waiter) || matches!(waiter, Waiter::List { .. }) && !is_typed();
        let proposer = forwards.then(|| self.choose_proposer(step, partition, owners, majority, &tried)).flatten();
        let Some(to) = proposer.filter(|owner| *owner != self.view.me) else {
            if !owners.iter().any(|owner| *owner == self.view.me || self.view.is_linked(*owner)) {
                return Err(OpError::NoOwner);
            }
            let away = owners.iter().filter(|owner| self.view.is_away(step.now.mono_us, **owner)).count();
            if away > owners.len().saturating_sub(majority.into()) && !self.waits_for_quorum(waiter) {
                return Err(self.unknown_outcome(&request));
            }
            let call = match &request.operation {
                Operation::View { query, .. } => PluginCall::View(query.clone()),
                Operation::Get { .. } if self.needs_document(waiter, &key) => PluginCall::Get,
                _ => return self.join_round(step, client, request, key),
            };
            // A query takes one operation while it is forwarded, and two once this node has taken it over.
            self.check_capacity(1)?;
            return self.start_plugin_op(step, client, request, key, call);
        };
        let wait_us =
            self.take_over_us(step, &request, owners, majority, to).min(deadline.saturating_sub(step.now.mono_us) / 2);
        tried.insert(to);
        let forward = OpKind::Forward { to, request: Box::new(request), place, tried };
        let tag = self.send_forward(step, client, forward);
        // A timer that is due at once could pass the request around without end, within one step.
        self.ops.hedges.insert((step.now.mono_us + wait_us.max(1), tag));
        Ok(())
    }

    fn choose_proposer(
        &self,
        step: &Step<'_>,
        partition: PartitionId,
        owners: &[NodeId],
        majority: u8,
        tried: &BTreeSet<NodeId>,
    ) -> Option<NodeId> {
        let is_fit = |owner: &NodeId| match *owner == self.view.me {
            true => self.check_coordinates(step.now).is_ok(),
            false => self.view.is_reachable(*owner) && !tried.contains(owner),
        };
        let ranking = self.view.rank(step.now.mono_us, owners.iter().copied(), Work::Propose);
        let is_complete = |owner: &NodeId| !self.view.state.rebuilds.doubts(*owner, partition);
        owners.iter().copied().filter(is_fit).filter(is_complete).find(|owner| !ranking.is_slow(*owner, majority))
    }

    /// How long to wait for `proposer`, in microseconds.
    fn take_over_us(
        &self,
        step: &Step<'_>,
        request: &Request,
        owners: &[NodeId],
        majority: u8,
        proposer: NodeId,
    ) -> u64 {
        let now_us = step.now.mono_us;
        let to_majority_us = self.view.rank(now_us, owners.iter().copied(), Work::Write).round_trip_us(majority);
        let round_trip_us = self.view.delay_of(now_us, proposer).round_trip_us.unwrap_or(0).max(to_majority_us);
        let working_us = match request.operation {
            Operation::Get { .. } => READ_TAKE_OVER_FACTOR * self.view.limits.hedge_after_ms * 1_000,
            _ => TAKE_OVER_US,
        };
        working_us.min(TAKE_OVER_US) + TAKE_OVER_ROUND_TRIPS * round_trip_us
    }

    /// Whether the operation is a linearizable request that this node has forwarded to an owner.
    pub(crate) fn forwards_linearizable(&self, tag: Tag) -> bool {
        let kind = self.ops.get(&tag).map(|op| &op.kind);
        matches!(kind, Some(OpKind::Forward { request, .. }) if self.linearizable_key(request).is_some())
    }

    /// Handles the reply to a linearizable request that this node has forwarded.
    pub(crate) fn linearizable_forwarded(&mut self, step: &mut Step<'_>, tag: Tag, reply: Reply) {
        match reply {
            Ok(Answer::Waiting) => self.ops.postpone_hedge(tag, step.now.mono_us + TAKE_OVER_US),
            Err(error) if error.effect() == WriteEffect::NothingHere => self.take_over(step, tag, false),
            reply => self.finish(step, tag, reply),
        }
        self.ops.drop_ended_hedges();
    }

    /// Tells the node that has forwarded the operation `tag`, if any, that it waits for a transaction. Another proposer
    /// could not serve it sooner.
    pub(crate) fn keep_waiting(&self, step: &mut Step<'_>, tag: Tag) {
        let waiter_of = |tag| self.ops.get(&tag).map(|op| op.waiter);
        let waiter =
            waiter_of(tag).and_then(|own| if let Waiter::Plugin(outer) = own { waiter_of(outer) } else { Some(own) });
        if let Some(Waiter::Peer { node, tag }) = waiter {
            self.send(step, node, Message::Forwarded { tag, reply: Ok(Answer::Waiting) });
        }
    }

    /// Gives up on the owner that a linearizable request was forwarded to, and passes the request to the next owner.
    /// `may_have_run` is false if the first owner has reported that it did nothing.
    pub(crate) fn take_over(&mut self, step: &mut Step<'_>, tag: Tag, may_have_run: bool) {
        let Some(Op { waiter, deadline, kind: OpKind::Forward { request, tried, .. }, .. }) = self.ops.remove(tag)
        else {
            return impossible();
        };
        self.route_again(step, (waiter, deadline), *request, tried, may_have_run);
    }

    /// Passes the requests of a failed round to a faster proposer. On a busy key, that one would abort all further
    /// rounds of this node. A request from a peer stays, because the peer takes it over.
    pub(crate) fn give_way_if_slow(&mut self, step: &mut Step<'_>, key: &Key, requests: Vec<Tag>) {
        let (keyspace, partition) = self.view.place_of(key);
        let Owners { read: owners, r: majority, .. } = self.view.state.owners_of(partition, keyspace);
        if !self.view.rank(step.now.mono_us, owners.iter().copied(), Work::Propose).is_slow(self.view.me, majority) {
            return;
        }
        for tag in requests {
            // The read of a query belongs to an operation of its own, which has the client's request.
            let waiter = self.ops.get(&tag).map(|op| op.waiter);
            let outer = if let Some(Waiter::Plugin(query)) = waiter { query } else { tag };
            let Some(op) = self.ops.get(&outer).filter(|op| may_forward(op.waiter)) else { continue };
            let request = match &op.kind {
                OpKind::Queued(queued) => queued.request.clone(),
                OpKind::Plugin(query) => query.request().clone(),
                _ => return impossible(),
            };
            let client = (op.waiter, op.deadline);
            self.ops.remove(tag);
            self.ops.remove(outer);
            self.route_again(step, client, request, BTreeSet::new(), true);
        }
    }

    fn route_again(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        mut request: Request,
        tried: BTreeSet<NodeId>,
        may_have_run: bool,
    ) {
        let Some(key) = request.operation.key().cloned() else { return impossible() };
        if may_have_run && request.operation.needs_trail() {
            self.note_unknown_outcome(waiter, &request);
            request.retried = true;
        }
        if let Err(error) = self.route_linearizable(step, (waiter, deadline), request, key, tried) {
            self.reply(step, waiter, Err(error));
        }
    }

    fn start_peek(
        &mut self,
        step: &mut Step<'_>,
        (waiter, deadline): Client,
        request: Request,
        key: Key,
    ) -> Result<(), OpError> {
        let votes = Votes::new(self.view.voters(&key)?);
        let tag = self.next_tag();
        let bytes = request.bytes();
        let kind = OpKind::Peek(Box::new(Peek { request, key, votes, is_overdue: false }));
        self.ops.insert(tag, Op { waiter, deadline, bytes, kind });
        self.ops.hedges.insert((step.now.mono_us + self.view.limits.hedge_after_ms * 1_000, tag));
        self.send_peek(step, tag, None);
        Ok(())
    }

    /// Asks the owners that have not answered a peek, or only the given owner. Only this node returns the value, and
    /// the other owners return digests.
    pub(crate) fn send_peek(&mut self, step: &mut Step<'_>, tag: Tag, only: Option<NodeId>) {
        let Some(Op { kind: OpKind::Peek(peek), .. }) = self.ops.get(&tag) else { return };
        let key = peek.key.clone();
        let me = self.view.me;
        let owners = peek.votes.unanswered().filter(|owner| only.is_none_or(|only| only == *owner)).collect();
        let ask = |owner| PaxosAsk::Peek(if owner == me { Want::Record } else { Want::Digest });
        let epoch = self.view.state.epoch;
        let ring_digest = self.view.ring_digests.of(epoch);
        self.ask_owners(step, PaxosTarget { tag, key, epoch, ring_digest, owners }, ask);
    }

    /// Sends a Paxos request to `owners`. This node is asked last, because its answer may end the operation at once.
    pub(crate) fn ask_owners(
        &mut self,
        step: &mut Step<'_>,
        PaxosTarget { tag, key, epoch, ring_digest, owners }: PaxosTarget,
        ask: impl Fn(NodeId) -> PaxosAsk,
    ) {
        for peer in owners.iter().copied().filter(|owner| *owner != self.view.me) {
            self.send(step, peer, Message::Paxos { tag, key: key.clone(), epoch, ring_digest, ask: ask(peer) });
        }
        if owners.contains(&self.view.me) {
            self.serve_paxos(step, VoteRecipient { node: self.view.me, tag }, key, epoch, ask(self.view.me));
        }
    }

    /// Handles an owner's answer to a peek, a prepare or an accept.
    pub(crate) fn on_voted(&mut self, step: &mut Step<'_>, tag: Tag, owner: NodeId, vote: Vote) {
        let Some(Op { kind: OpKind::Peek(peek), bytes, .. }) = self.ops.get_mut(&tag) else {
            return self
                .with_proposer(step, |proposer, cx, neighbors| proposer.on_vote(cx, neighbors, tag, owner, vote));
        };
        let bytes = *bytes + vote.bytes();
        peek.votes.count(owner, vote);
        if self.reserve_bytes(tag, bytes) { self.advance_peek(step, tag, false) } else { self.reject_busy(step, tag) }
    }

    /// Answers a read if the owners agree, or passes it to a round if they can't. With `is_overdue`, stops waiting for
    /// slow owners.
    pub(crate) fn advance_peek(&mut self, step: &mut Step<'_>, tag: Tag, is_overdue: bool) {
        if let Some(Op { kind: OpKind::Peek(peek), .. }) = self.ops.get_mut(&tag) {
            peek.is_overdue |= is_overdue;
        }
        let Some(Op { waiter, kind: OpKind::Peek(peek), .. }) = self.ops.get(&tag) else { return };
        let votes = &peek.votes;
        let version = peek.votes.latest();
        let expired_ms = self.view.time_passed(step.now).unix_ms().max(votes.purged().expired_ms);
        let is_expired = version.is_some_and(|version| version.is_expired(expired_ms));
        // Answers from the owners of an earlier ring prove nothing if they were given in a later epoch.
        let is_current = self.view.is_for_current_owners(&peek.key, votes);
        // A backup may need a value that the key has saved, and a range ignores intents.
        let is_held = version.is_some_and(|version| match waiter {
            Waiter::Pack { .. } => !version.holds().is_empty(),
            Waiter::List { .. } => false,
            _ => version.holds().intent.is_some(),
        });
        let needs_round = !is_current || is_expired || is_held;
        if votes.is_chosen() && !needs_round {
            let latest = version.map(|version| version.written).unwrap_or_default();
            let answer = found(version.filter(|version| !version.is_tombstone()).cloned(), latest);
            self.stats.paxos.fast_reads += 1;
            return self.finish(step, tag, Ok(answer));
        }
        let is_due = |owner: NodeId| {
            owner == self.view.me || self.view.is_linked(owner) && !self.view.is_away(step.now.mono_us, owner)
        };
        let is_quorate = votes.verdict() == Verdict::Won && !votes.unanswered().any(|owner| owner == self.view.me);
        let waits =
            votes.unanswered().any(is_due) && !(peek.is_overdue && (is_quorate || votes.refusers().count() > 0));
        if waits && !needs_round {
            return;
        }
        let Some(Op { waiter, deadline, kind: OpKind::Peek(peek), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        if let Err(error) = self.route_linearizable(step, (waiter, deadline), peek.request, peek.key, BTreeSet::new()) {
            self.reply(step, waiter, Err(error));
        }
    }
}
