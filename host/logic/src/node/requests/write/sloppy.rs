//! Sloppy quorums: fallback nodes store a write as a hint for owners that are down (the Dynamo paper, 4.6; DDIA chapter
//! 5).
//!
//! Sloppy quorums are opt-in for each request. The coordinator chooses the fallback nodes among the reachable members
//! that do not own the key. The coordinator may be a fallback node too. A hint stored on an owner never counts towards
//! the quorum, because that owner would count twice.

use crate::cluster::{Duty, MemberState};
use crate::coordinator::quorum::{FALLBACKS_MAX, OWNERS_MAX, Spread};
use crate::model::id::{Key, NodeId};
use crate::model::impossible::impossible;
use crate::model::time::MonoUs;
use crate::model::version::{Version, value_digest};
use crate::node::shared::context::context;
use crate::node::shared::ranking::Work;
use crate::node::subsystems::hints::HintWaiter;
use crate::node::{Node, Op, OpKind, Step, Waiter};
use crate::protocol::error::OpError;
use crate::protocol::job::Hint;
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::vec::Vec;

impl Node {
    /// Whether a node may act as a fallback node. A leaving member may not, because the hints would delay its removal.
    fn can_be_fallback(&self, node: NodeId) -> bool {
        self.view.state.members.get(&node).is_some_and(|member| member.state != MemberState::Leaving)
    }

    /// The reachable non-owners that could store hints for a sloppy write. The fastest come first, and equal ones
    /// take turns. They are in a region of the `owners`.
    pub(crate) fn fallback_nodes(&self, now_us: MonoUs, owners: &[NodeId]) -> Vec<NodeId> {
        let regions = &self.view.state.regions;
        let is_near = |node: NodeId| owners.iter().any(|owner| regions.of(*owner) == regions.of(node));
        let may = |node: &NodeId| {
            !owners.contains(node) && self.can_be_fallback(*node) && self.view.is_reachable(*node) && is_near(*node)
        };
        let mut all: Vec<NodeId> = self.view.state.members.keys().copied().filter(may).collect();
        let rotation = self.serial.last() as usize % all.len().max(1);
        all.rotate_left(rotation);
        self.view.rank(now_us, all, Work::Write).best_first().take(FALLBACKS_MAX).collect()
    }

    /// Prepares a quorum that must span `zones_min` zones: gives each owner and fallback node the index of its zone. A
    /// node without a zone counts as a separate zone.
    ///
    /// # Errors
    /// If the nodes span fewer than `zones_min` zones.
    pub(crate) fn spread(
        &self,
        owners: &[NodeId],
        fallbacks: &[NodeId],
        zones_min: Option<u8>,
    ) -> Result<(Spread, Vec<u8>), OpError> {
        let Some(zones_min) = zones_min.filter(|min| *min > 1) else {
            return Ok((Spread::default(), alloc::vec![0; fallbacks.len()]));
        };
        let all: Vec<NodeId> = owners.iter().chain(fallbacks).copied().collect();
        let name = |node: &NodeId| self.view.state.members.get(node).map(|m| &*m.zone).filter(|zone| !zone.is_empty());
        let zone = |i: usize| {
            let own = name(&all[i]);
            all[..i].iter().position(|other| own.is_some() && name(other) == own).unwrap_or(i) as u8
        };
        let ids: Vec<u8> = (0..all.len()).map(zone).collect();
        let zone_count = ids.iter().collect::<BTreeSet<_>>().len();
        if zone_count < usize::from(zones_min) {
            return Err(OpError::Invalid(format!(
                "node_confirms is {zones_min}, but the nodes that could confirm are in {zone_count} zones; ask for fewer"
            )));
        }
        let mut zones = [0; OWNERS_MAX];
        zones[..owners.len()].copy_from_slice(&ids[..owners.len()]);
        Ok((Spread { zones_min, zones, ..Spread::default() }, ids[owners.len()..].to_vec()))
    }

    /// Sends a sloppy write to fallback nodes. Uses one fallback node for each acknowledgement that the quorum still
    /// lacks.
    pub(crate) fn call_fallbacks(&mut self, step: &mut Step<'_>, tag: Tag) {
        let is_open = |op: &&Op| op.waiter != Waiter::Replied;
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag).filter(is_open) else { return };
        if !op.is_sloppy() {
            return;
        }
        let may = |node: &NodeId| self.can_be_fallback(*node) && self.view.is_reachable(*node);
        let available: BTreeSet<NodeId> = self.view.state.members.keys().copied().filter(may).collect();
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get_mut(&tag) else { return impossible() };
        for (node, owner) in op.choose_fallbacks(|node| available.contains(&node)) {
            self.stats.fallbacks += 1;
            self.send_to_fallback(step, tag, node, owner);
        }
    }

    fn send_to_fallback(&mut self, step: &mut Step<'_>, tag: Tag, node: NodeId, owner: NodeId) {
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        let key = op.write.key.clone();
        let version = op.write.version.clone();
        let superseded = op.write.superseded.clone();
        let durability = op.write.durability;
        let ring_digest = op.ring_digest;
        if node != self.view.me {
            self.send(step, node, Message::StoreHint { tag, owner, key, version, superseded, ring_digest, durability });
            return;
        }
        // A retry can have an old timestamp. Its owner would refuse the hint for ever, and tombstone GC wait for it.
        if version.written <= self.gc.promised_clock(&self.view) {
            return self.on_written(step, tag, node, &WriteOutcome::Refused(Refused::Closed));
        }
        let id = self.view.hint_id(owner, &key, &version);
        let hint = Hint { id, key, version, superseded, counted: true };
        if let Err(refused) = self.hints.store(&mut context!(self, step), hint, durability, HintWaiter::Own(tag)) {
            self.on_written(step, tag, node, &WriteOutcome::Refused(refused));
        }
    }

    /// Resends a write to a fallback node after a reconnect, if that node has not answered the write yet.
    pub(crate) fn resend_to_fallback(&mut self, step: &mut Step<'_>, tag: Tag, peer: NodeId) {
        let Some(Op { kind: OpKind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        let owner = op.unanswered_fallbacks().find(|(node, _)| *node == peer).map(|(_, owner)| owner);
        if let Some(owner) = owner {
            self.send_to_fallback(step, tag, peer, owner);
        }
    }

    /// Serves a coordinator's request to store a hint as the fallback node for an owner.
    pub(crate) fn serve_store_hint(&mut self, step: &mut Step<'_>, from: NodeId, message: Message) {
        let Message::StoreHint { tag, owner, key, version, superseded, durability, .. } = message else {
            return impossible();
        };
        let waiter = HintWaiter::Peer { node: from, tag };
        if !self.view.accepts_epoch(version.epoch) {
            self.answer_store_hint(step, waiter, WriteOutcome::StaleEpoch { current: self.view.state.epoch });
            return;
        }
        if !self.view.may(Duty::TakeRepairs) {
            // Refuse hints until this node's start is in the epoch log. Only then does it know which hints are too old
            // for tombstone GC.
            self.answer_store_hint(step, waiter, WriteOutcome::Refused(Refused::Busy));
            return;
        }
        if version.written <= self.gc.promised_clock(&self.view) {
            self.answer_store_hint(
                step,
                waiter,
                WriteOutcome::StaleTimestamp { latest: self.gc.promised_clock(&self.view) },
            );
            return;
        }
        let verdict = if self.view.is_from_future(step.now, from, version.written) {
            Err(Refused::TimestampFromFuture)
        } else {
            self.check_fallback(owner, &key, &version)
        };
        let id = self.view.hint_id(owner, &key, &version);
        let hint = Hint { id, key, version, superseded, counted: true };
        let sent_in = hint.version.epoch;
        let current = self.view.state.epoch;
        match verdict.and_then(|()| self.hints.store(&mut context!(self, step), hint, durability, waiter)) {
            Ok(()) => {}
            // The write is from an earlier epoch, so the coordinator may have used an outdated ring. Answer
            // `StaleEpoch`, so that the coordinator retries with the new ring.
            Err(Refused::NotOwner) if sent_in < current => {
                self.answer_store_hint(step, waiter, WriteOutcome::StaleEpoch { current });
            }
            Err(refused) => self.answer_store_hint(step, waiter, WriteOutcome::Refused(refused)),
        }
    }

    /// Checks that a hint is valid, that its target owns the key, and that this node may act as a fallback node.
    fn check_fallback(&mut self, owner: NodeId, key: &Key, version: &Version) -> Result<(), Refused> {
        let damaged = value_digest(version.value.as_deref()) != version.digest;
        if damaged || key.partition_key.len().max(key.sort_key.len()) > self.view.limits.key_bytes_max {
            self.stats.invalid_messages += 1;
            return Err(Refused::Damaged);
        }
        if !self.view.state.keyspaces.contains_key(&key.keyspace) {
            return Err(Refused::UnknownKeyspace);
        }
        let copies = self.view.state.copies_max(key.keyspace);
        let partition = key.place(self.view.state.partition_bits).partition;
        let may = owner != self.view.me
            && self.can_be_fallback(self.view.me)
            && self.view.state.holds(owner, partition, copies);
        if may { Ok(()) } else { Err(Refused::NotOwner) }
    }

    /// Reports to the coordinator of a sloppy write whether this node has stored the hint.
    pub(crate) fn answer_store_hint(&mut self, step: &mut Step<'_>, waiter: HintWaiter, outcome: WriteOutcome) {
        match waiter {
            HintWaiter::None => {}
            HintWaiter::Own(tag) => self.on_written(step, tag, self.view.me, &outcome),
            HintWaiter::Peer { node, tag } => self.send(step, node, Message::Written { tag, outcome }),
        }
    }
}
