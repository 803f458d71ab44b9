//! Tracks the state of each peer, and dispatches all input from peers: messages, link changes and gossip.

use super::{Node, Step, Waiter};
use crate::cluster::gossip::Membership;
use crate::model::id::{Incarnation, NodeId};
use crate::model::time::{Clocks, Hlc};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::message::{Message, Refused};
use crate::protocol::request::Request;
use alloc::string::ToString;
use alloc::vec::Vec;

/// What this node knows about a peer: its connection state, its clock and its release.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    pub(crate) linked: bool,
    /// The peer's wall clock minus this node's, in milliseconds, as of the peer's last message.
    pub(crate) clock_offset_ms: i64,
    /// This node's wall clock minus its monotonic clock at the peer's last message, if any, in milliseconds. Used to
    /// detect a later jump of the wall clock.
    pub(crate) clock_base_ms: Option<i64>,
    /// The feature level of the peer's release. `None` until the peer reports it.
    pub(crate) level: Option<u32>,
    /// Whether the connection broke after the peer's last message. If so, the peer may have restarted, and may now run
    /// another release.
    pub(crate) may_have_restarted: bool,
    /// The highest Paxos ballot that the peer has promised, as of its latest anti-entropy answer.
    pub(crate) promised: Hlc,
}

impl Node {
    /// For each other member: its id, whether gossip considers it alive, whether it is connected, and its clock offset.
    /// The offset is the member's wall clock minus this node's, in milliseconds.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, bool, bool, i64)> + '_ {
        self.state.members.keys().filter(|id| **id != self.me).map(|id| {
            let peer = self.peers.get(id).copied().unwrap_or_default();
            (*id, self.is_alive(*id), peer.linked, peer.clock_offset_ms)
        })
    }

    /// The highest feature level that a peer's release supports. `None` until the peer reports it.
    #[must_use]
    pub fn level_of(&self, node: NodeId) -> Option<u32> {
        self.peers.get(&node)?.level
    }

    /// Whether a member is known to run a release that supports this feature level.
    pub(crate) fn supports(&self, node: NodeId, level: u32) -> bool {
        let reports = |peer: &Peer| !peer.may_have_restarted && peer.level >= Some(level);
        level <= self.state.level || node == self.me || self.peers.get(&node).is_some_and(reports)
    }

    /// Whether a member has reported that its release does not support this feature level.
    pub(crate) fn is_below(&self, node: NodeId, level: u32) -> bool {
        self.level_of(node).is_some_and(|reported| reported < level)
    }

    /// The members that gossip has declared dead or alive since the last call. `true` means alive.
    pub fn take_liveness_changes(&mut self) -> Vec<(NodeId, bool)> {
        self.membership.as_mut().map(Membership::take_changes).unwrap_or_default()
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.membership.as_ref().is_some_and(|m| m.is_alive(node))
    }

    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|p| p.linked)
    }

    /// Sends a message to a peer. A request to a disconnected peer is dropped, and [`Self::resend`] repeats it after
    /// the reconnect.
    ///
    /// An answer is always sent, because a request can arrive before this node is notified of the connection.
    pub(crate) fn send(&self, step: &mut Step<'_>, to: NodeId, message: Message) {
        if self.is_linked(to) || message.is_answer() {
            step.out.push(Effect::Send { to, message });
        }
    }

    /// Dispatches a message from a peer, after recording the clock readings that came with the message.
    pub(crate) fn on_peer_message(&mut self, step: &mut Step<'_>, from: NodeId, clock: Clocks, message: Message) {
        // Drop messages from non-members and from members that were declared dead. Such a node may still run, with an
        // outdated ring.
        if !self.state.has_living(from) {
            self.stats.invalid_messages += 1;
            return;
        }
        self.observe_clock(step.now, from, clock);
        match message {
            Message::Write { .. }
            | Message::StoreHint { .. }
            | Message::Read { .. }
            | Message::List { .. }
            | Message::Paxos { .. } => {
                self.serve_peer(step, from, message);
            }
            Message::Listed { tag, outcome } => self.on_listed(step, tag, from, outcome),
            Message::Dedup { tag, key, id, claim } => self.serve_dedup(step, from, tag, key, (id, claim)),
            Message::Written { tag, outcome } => self.on_written(step, tag, from, &outcome),
            Message::Found { tag, outcome } if self.scrub.is_fetching(tag) => {
                self.scrub_answered(step, tag, from, outcome);
            }
            Message::Found { tag, outcome } => self.on_found(step, tag, from, outcome),
            Message::Forward { tag, incarnation, .. } if incarnation.0 != 0 && incarnation != self.incarnation => {
                let refused = Refused::NotOwner.to_string();
                self.send(step, from, Message::Forwarded { tag, reply: Err(OpError::NoDot { refused }) });
            }
            Message::Forward { tag, request, remaining_ms, .. } => {
                let deadline_ms = Some(request.deadline_ms.map_or(remaining_ms, |own| own.min(remaining_ms)));
                // A peer on an earlier release forwards a request without the id of the client's connection. Use the
                // peer's node id as the connection id.
                let connection = if request.connection == 0 { from.0 } else { request.connection };
                let request = Request { deadline_ms, connection, ..request };
                self.handle_request(step, Waiter::Peer { node: from, tag }, request);
            }
            Message::Forwarded { tag, reply } => self.on_forwarded(step, tag, from, reply),
            Message::Sync { tag, ring_digest, ask } => self.sync_asked(step, from, tag, (ring_digest, ask)),
            Message::Synced { tag, answer, promised } => {
                let peer = self.peers.entry(from).or_default();
                peer.promised = peer.promised.max(promised);
                self.sync_answered(step, from, tag, answer);
            }
            Message::Voted { tag, vote } => self.on_voted(step, tag, from, vote),
        }
    }

    pub(crate) fn on_link_change(&mut self, step: &mut Step<'_>, peer: NodeId, up: bool) {
        let known = self.peers.entry(peer).or_default();
        known.linked = up;
        known.may_have_restarted |= !up;
        if up {
            self.dedup_link(step);
            self.resend(step, peer);
        } else {
            self.link_lost(step, peer);
            self.sync_link_lost(step, peer);
        }
        self.hints_link(step, peer, up);
    }

    /// Handles a new stream from a peer. Answers on its old stream may be lost, so all open requests are sent again.
    pub(crate) fn on_peer_stream(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.resend(step, peer);
        self.sync_resend(step, peer);
        self.scrub_resend(step, peer);
        self.resend_hints(step, peer);
    }

    pub(crate) fn on_gossip(&mut self, step: &mut Step<'_>, from: NodeId, incarnation: Incarnation, data: &[u8]) {
        let Some(membership) = &mut self.membership else { return };
        let mut datagrams = Vec::new();
        if let Err(dropped) = membership.datagram(step.now.mono_us, from, incarnation, data, &mut datagrams) {
            self.stats.gossip_dropped[dropped as usize] += 1;
        }
        step.datagrams(datagrams);
    }
}
