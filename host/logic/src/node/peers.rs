//! What this node knows of its peers, and the entry of all that they send: messages, link changes and gossip.

use super::{Node, Step, Waiter};
use crate::cluster::gossip::Membership;
use crate::model::id::{Incarnation, NodeId};
use crate::model::time::Clocks;
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::message::{Message, Refused};
use crate::protocol::request::Request;
use alloc::string::ToString;
use alloc::vec::Vec;

/// What a node knows of a peer from its frames.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Peer {
    pub(crate) linked: bool,
    /// Its wall clock minus ours when its last frame came, milliseconds.
    pub(crate) clock_offset_ms: i64,
    /// Our clock minus our monotonic one at that moment, milliseconds; `None`: no frame came yet.
    pub(crate) heard: Option<i64>,
    /// The level that its release supports; `None`: it has not said.
    pub(crate) level: Option<u32>,
    /// The link broke after the peer's last frame. The peer may have restarted with another release.
    pub(crate) may_have_restarted: bool,
}

impl Node {
    /// The other members: alive by gossip, linked by stream, and their wall clock minus ours in milliseconds.
    pub fn peers(&self) -> impl Iterator<Item = (NodeId, bool, bool, i64)> + '_ {
        self.state.members.keys().filter(|id| **id != self.me).map(|id| {
            let peer = self.peers.get(id).copied().unwrap_or_default();
            (*id, self.is_alive(*id), peer.linked, peer.clock_offset_ms)
        })
    }

    /// The highest level that the release of another member supports, once it has said so.
    #[must_use]
    pub fn level_of(&self, node: NodeId) -> Option<u32> {
        self.peers.get(&node)?.level
    }

    /// Whether a member certainly runs a release of at least this level.
    pub(crate) fn supports(&self, node: NodeId, level: u32) -> bool {
        let reports = |peer: &Peer| !peer.may_have_restarted && peer.level >= Some(level);
        level <= self.state.level || node == self.me || self.peers.get(&node).is_some_and(reports)
    }

    /// Whether a member has reported a release below this level.
    pub(crate) fn is_below(&self, node: NodeId, level: u32) -> bool {
        self.level_of(node).is_some_and(|reported| reported < level)
    }

    /// Members that seem dead now and did not when this was last asked, or the other way round: `true` means alive.
    pub fn take_liveness_changes(&mut self) -> Vec<(NodeId, bool)> {
        self.membership.as_mut().map(Membership::take_changes).unwrap_or_default()
    }

    pub(crate) fn is_alive(&self, node: NodeId) -> bool {
        self.membership.as_ref().is_some_and(|m| m.is_alive(node))
    }

    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|p| p.linked)
    }

    /// Sends where there is a link; what can't be sent is sent when the link comes up, as long as somebody waits. An
    /// answer goes out in any case: whoever asks saw our stream arrive, perhaps before we heard that it is up.
    pub(crate) fn send(&self, step: &mut Step<'_>, to: NodeId, message: Message) {
        if self.is_linked(to) || message.is_answer() {
            step.out.push(Effect::Send { to, message });
        }
    }

    pub(crate) fn heard(&mut self, step: &mut Step<'_>, from: NodeId, clock: Clocks, message: Message) {
        // One that was declared dead may live, and know nothing of tables without it: what it holds counts for nothing.
        if !self.state.has_living(from) {
            self.figures.nonsense += 1;
            return;
        }
        self.clock_of(step.now, from, clock);
        match message {
            Message::Write { .. } | Message::Keep { .. } | Message::Read { .. } | Message::List { .. } => {
                self.asked(step, from, message);
            }
            Message::Listed { tag, outcome } => self.listed(step, tag, from, outcome),
            Message::Recall { tag, key, id, claim } => self.recall_asked(step, from, tag, key, (id, claim)),
            Message::Written { tag, outcome } => self.written(step, tag, from, &outcome),
            Message::Found { tag, outcome } if self.scrub.is_fetching(tag) => {
                self.scrub_answered(step, tag, from, outcome);
            }
            Message::Found { tag, outcome } => self.found(step, tag, from, outcome),
            Message::Forward { tag, incarnation, .. } if incarnation.0 != 0 && incarnation != self.incarnation => {
                let refused = Refused::NotOwner.to_string();
                self.send(step, from, Message::Forwarded { tag, reply: Err(OpError::NotNamed { refused }) });
            }
            Message::Forward { tag, request, remaining_ms, .. } => {
                let deadline_ms = Some(request.deadline_ms.map_or(remaining_ms, |own| own.min(remaining_ms)));
                // Earlier releases do not say which connection it was.
                let connection = if request.connection == 0 { from.0 } else { request.connection };
                let request = Request { deadline_ms, connection, ..request };
                self.ask(step, Waiter::Peer { node: from, tag }, request);
            }
            Message::Forwarded { tag, reply } => self.forwarded(step, tag, from, reply),
            Message::Sync { tag, table, ask } => self.sync_asked(step, from, tag, (table, ask)),
            Message::Synced { tag, answer } => self.sync_answered(step, from, tag, answer),
        }
    }

    pub(crate) fn link(&mut self, step: &mut Step<'_>, peer: NodeId, up: bool) {
        let known = self.peers.entry(peer).or_default();
        known.linked = up;
        known.may_have_restarted |= !up;
        if up {
            self.recall_link(step);
            self.resend(step, peer);
        } else {
            self.link_lost(step, peer);
            self.sync_lost(step, peer);
        }
        self.hints_link(step, peer, up);
    }

    /// A peer opened a new stream to this node. Answers that it sent into the old one may be lost, so whatever waits
    /// for one asks again.
    pub(crate) fn arrived(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.resend(step, peer);
        self.sync_ask_again(step, peer);
        self.scrub_ask_again(step, peer);
        self.hints_again(step, peer);
    }

    pub(crate) fn gossiped(&mut self, step: &mut Step<'_>, from: NodeId, incarnation: Incarnation, data: &[u8]) {
        let Some(membership) = &mut self.membership else { return };
        let mut datagrams = Vec::new();
        if let Err(dropped) = membership.datagram(step.now, from, incarnation, data, &mut datagrams) {
            self.figures.gossip_dropped[dropped as usize] += 1;
        }
        step.datagrams(datagrams);
    }
}
