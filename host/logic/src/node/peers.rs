//! Tracks the state of each peer, and dispatches all input from peers: messages, link changes and gossip.

use super::requests::dedup::DedupAsk;
use super::shared::context::context;
use super::{Node, Step, Waiter};
use crate::cluster::gossip::Membership;
use crate::model::id::{Incarnation, NodeId};
use crate::model::time::Clocks;
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::message::Message;
use crate::protocol::request::Request;
use alloc::vec::Vec;

impl Node {
    /// For each other member: its id, whether gossip considers it alive, whether it is connected, and its clock offset.
    /// The offset is the member's wall clock minus this node's, in milliseconds.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, bool, bool, i64)> + '_ {
        self.view.state.members.keys().filter(|id| **id != self.view.me).map(|id| {
            let peer = self.view.peers.get(id).copied().unwrap_or_default();
            (*id, self.view.is_alive(*id), peer.linked, peer.without_delay(peer.clock_offset_ms))
        })
    }

    /// The members that gossip has declared dead or alive since the last call. `true` means alive.
    pub fn take_liveness_changes(&mut self) -> Vec<(NodeId, bool)> {
        self.view.membership.as_mut().map(Membership::take_changes).unwrap_or_default()
    }

    /// Sends a message to a peer. A request to a disconnected peer is dropped, and [`Self::resend`] repeats it after
    /// the reconnect.
    pub(crate) fn send(&self, step: &mut Step<'_>, to: NodeId, message: Message) {
        if self.view.can_send(to, &message) {
            step.out.push(Effect::Send { to, message });
        }
    }

    /// Dispatches a message from a peer, after recording the clock readings that came with the message.
    pub(crate) fn on_peer_message(&mut self, step: &mut Step<'_>, from: NodeId, clock: Clocks, message: Message) {
        // Drop messages from non-members and from members that were declared dead. Such a node may still run, with an
        // outdated ring.
        if !self.view.state.has_living(from) {
            self.stats.invalid_messages += 1;
            return;
        }
        self.view.observe_clock(&mut self.clock, step.now, from, clock);
        match message {
            Message::Write { .. }
            | Message::StoreHint { .. }
            | Message::Read { .. }
            | Message::List { .. }
            | Message::Paxos { .. } => {
                self.serve_peer(step, from, message);
            }
            Message::Relay { coordinator, next, write } => self.serve_relay(step, coordinator, &next, *write),
            Message::Listed { tag, outcome } => self.on_listed(step, tag, from, outcome),
            Message::Dedup { tag, key, id, claim, epoch } => {
                self.serve_dedup(step, from, tag, DedupAsk { key, id, claim, epoch });
            }
            Message::Claim { tag, id, is_timed, keyspace, partition } => {
                let answer = self.answer_claim(step, (from, tag), id, is_timed, (keyspace, partition));
                self.send(step, from, Message::Claimed { tag, answer });
            }
            Message::Claimed { tag, answer } => self.on_claimed(step, tag, from, answer),
            Message::Written { tag, outcome } => self.on_written(step, tag, from, &outcome),
            Message::Found { tag, outcome } if self.scrub.is_fetching(tag) => {
                self.with_scrub(step, |scrub, cx, neighbors| scrub.on_answer(cx, neighbors, tag, from, outcome));
            }
            Message::Found { tag, outcome } => self.on_found(step, tag, from, outcome),
            Message::Forward { tag, remaining_ms, .. } if self.has_outwaited(step, clock, remaining_ms) => {
                self.send(step, from, Message::Forwarded { tag, reply: Err(OpError::Busy { operations: 0 }) });
            }
            Message::Forward { tag, request, remaining_ms } => {
                let deadline_ms = Some(request.deadline_ms.map_or(remaining_ms, |own| own.min(remaining_ms)));
                // A request that names no client connection counts as one of the peer's own, with its node id.
                let connection = if request.connection == 0 { from.0 } else { request.connection };
                let request = Request { deadline_ms, connection, reach: request.reach.forwarded_by(from), ..*request };
                self.handle_request(step, Waiter::Peer { node: from, tag }, request);
            }
            Message::Cancel { tag } => self.on_cancel(step, from, tag),
            Message::Forwarded { tag, reply } => self.on_forwarded(step, tag, from, reply),
            Message::Sync { tag, ring_digest, ask } => self.with_anti_entropy(step, |sync, cx, neighbors| {
                sync.on_request(cx, neighbors, from, tag, ring_digest, ask)
            }),
            Message::Synced { tag, answer, promised } => {
                let peer = self.view.peers.entry(from).or_default();
                peer.promised = peer.promised.max(promised);
                self.with_anti_entropy(step, |sync, cx, neighbors| sync.on_answer(cx, neighbors, from, tag, answer));
            }
            Message::Voted { tag, vote } => self.on_voted(step, tag, from, vote),
        }
    }

    /// Whether a forwarded request has waited beyond its deadline while this process was paused.
    fn has_outwaited(&self, step: &Step<'_>, sent: Clocks, remaining_ms: u64) -> bool {
        let waited_ms = step.now.since(sent);
        waited_ms > remaining_ms.saturating_add(self.view.limits.clock_offset_max_ms) && self.was_just_paused(step)
    }

    pub(crate) fn on_link_change(&mut self, step: &mut Step<'_>, peer: NodeId, up: bool) {
        let known = self.view.peers.entry(peer).or_default();
        known.linked = up;
        known.may_have_restarted |= !up;
        if up {
            self.dedup_link(step);
            self.resend(step, peer);
        } else {
            self.link_lost(step, peer);
            self.with_anti_entropy(step, |sync, cx, neighbors| sync.on_link_lost(cx, neighbors, peer));
        }
        self.hints.on_link_change(&mut context!(self, step), peer, up);
    }

    /// Handles a new stream from a peer. Answers on its old stream may be lost, so all open requests are sent again.
    pub(crate) fn on_peer_stream(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.resend(step, peer);
        self.anti_entropy.resend(&mut context!(self, step), peer);
        self.scrub.resend(&mut context!(self, step), peer);
        self.hints.resend(&mut context!(self, step), peer);
    }

    pub(crate) fn on_gossip(&mut self, step: &mut Step<'_>, from: NodeId, incarnation: Incarnation, data: &[u8]) {
        let Some(membership) = &mut self.view.membership else { return };
        let mut datagrams = Vec::new();
        if let Err(dropped) = membership.datagram(step.now.mono_us, from, incarnation, data, &mut datagrams) {
            self.stats.gossip_dropped[dropped as usize] += 1;
        }
        step.datagrams(datagrams);
    }
}
