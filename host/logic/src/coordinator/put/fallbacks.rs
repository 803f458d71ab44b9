//! The sloppy quorum of a write: chooses fallback nodes for unavailable owners, and counts their answers.

use super::{WriteOp, WriteStage, WriteStep};
use crate::coordinator::quorum::Verdict;
use crate::model::id::NodeId;
use crate::protocol::message::WriteOutcome;
use alloc::vec::Vec;

/// A fallback node of a sloppy quorum: a non-owner that can store a hint for an owner (Dynamo paper, section 4.6).
#[derive(Clone, Debug)]
pub(super) struct Fallback {
    node: NodeId,
    zone: u8,
    /// The index of the owner for which this fallback node substitutes. `None`: the fallback node is unused.
    slot: Option<usize>,
    /// Whether the node stored the hint. `None`: it has not answered.
    answer: Option<bool>,
}

impl Fallback {
    pub(super) const fn unused(node: NodeId, zone: u8) -> Self {
        Self { node, zone, slot: None, answer: None }
    }
}

impl WriteOp {
    /// Whether the write has fallback nodes that can substitute for owners.
    #[must_use]
    pub fn is_sloppy(&self) -> bool {
        !self.fallbacks.is_empty()
    }

    /// Stops waiting for slow owners: [`Self::choose_fallbacks`] then treats owners that have not answered as
    /// unavailable.
    pub fn mark_owners_overdue(&mut self) {
        self.owners_overdue = true;
    }

    /// Chooses fallback nodes for owners that are unreachable, are overdue or have refused. Chooses only as many as the
    /// quorum needs.
    ///
    /// Returns `(fallback node, owner)` pairs. The caller must send each fallback node a hint for its owner.
    pub fn choose_fallbacks(&mut self, is_reachable: impl Fn(NodeId) -> bool) -> Vec<(NodeId, NodeId)> {
        let mut chosen = Vec::new();
        let not_applicable = self.fallbacks.is_empty() || self.lacks_dot();
        if not_applicable || self.tally.verdict() != Verdict::Pending {
            return chosen;
        }
        // Find the owners that have acknowledged or may still acknowledge, directly or through a fallback node.
        let mut slots = 0u32;
        let mut spread = self.spread;
        for (i, owner) in self.owners.iter().enumerate() {
            let expected = !self.tally.answered(i) && !self.owners_overdue && is_reachable(*owner);
            slots |= u32::from(expected || self.tally.acked(i)) << i;
        }
        for Fallback { node, zone, slot, answer } in &self.fallbacks {
            let Some(slot) = slot.filter(|slot| slots & 1 << slot == 0) else { continue };
            if *answer == Some(true) || answer.is_none() && is_reachable(*node) {
                slots |= 1 << slot;
                spread.zones[slot] = *zone;
            }
        }
        // Assign fallback nodes to unavailable owners until the quorum is within reach.
        while !self.tally.suffices(slots, &spread) {
            // Choose the unavailable owner that a fallback node replaces next. While a partition moves, prefer a node
            // that is both an old and a new owner, because its hint counts towards both quorums.
            let free = (0..self.owners.len()).filter(|i| slots & 1 << i == 0 && self.tally.counts(*i));
            let worth = |i: &usize| core::cmp::Reverse(self.tally.unmet_quorums(*i, slots, &spread));
            let slot = free.min_by_key(worth);
            let known = |zone: u8| (0..self.owners.len()).any(|i| slots & 1 << i != 0 && spread.zones[i] == zone);
            let free = |s: &&mut Fallback| s.slot.is_none() && is_reachable(s.node);
            // If zones are required, prefer a node in a zone that is not covered yet. `min_by_key` keeps the order of
            // ties.
            let next = self.fallbacks.iter_mut().filter(free).min_by_key(|s| spread.zones_min > 1 && known(s.zone));
            let (Some(slot), Some(next)) = (slot, next) else { break };
            next.slot = Some(slot);
            slots |= 1 << slot;
            spread.zones[slot] = next.zone;
            chosen.push((next.node, self.owners[slot]));
        }
        chosen
    }

    /// The `(fallback node, owner)` pairs of the hints that were sent and have not been answered.
    pub fn unanswered_fallbacks(&self) -> impl Iterator<Item = (NodeId, NodeId)> + '_ {
        let unanswered = self.fallbacks.iter().filter(|fallback| fallback.answer.is_none());
        unanswered.filter_map(|fallback| Some((fallback.node, self.owners[fallback.slot?])))
    }

    /// Handles a non-owner's answer to the write. The answer counts towards W only if the node was sent a hint.
    pub(super) fn fallback_answered(&mut self, node: NodeId, outcome: &WriteOutcome) -> WriteStep {
        let asked = self.fallbacks.iter_mut().find(|s| s.node == node);
        let Some((fallback, slot)) = asked.and_then(|s| s.slot.map(|slot| (s, slot))) else { return WriteStep::Wait };
        match outcome {
            WriteOutcome::Stored | WriteOutcome::StoredUnseen => {
                fallback.answer = Some(true);
                self.tally.ack_hint(slot, fallback.zone);
            }
            WriteOutcome::StaleEpoch { current } => return WriteStep::AwaitEpoch { epoch: *current },
            // The fallback node rejected the hint, because such an old timestamp would make tombstone GC unsafe. Retry
            // with a timestamp above `latest`.
            WriteOutcome::StaleTimestamp { latest } if self.stage != WriteStage::Ordered => {
                return WriteStep::Retimestamp { above: *latest };
            }
            WriteOutcome::StaleTimestamp { .. } | WriteOutcome::Refused(_) => {
                fallback.answer.get_or_insert(false);
                if let WriteOutcome::Refused(refused) = outcome {
                    self.refusals.insert(*refused);
                }
                self.tally.set_spare(self.fallbacks.iter().filter(|s| s.answer.is_none()).count());
            }
            WriteOutcome::DotAllocated { .. } | WriteOutcome::Applied { .. } => {}
            WriteOutcome::DedupAnswer(_) | WriteOutcome::DedupUnknown { .. } => {}
            WriteOutcome::NotApplied(_) | WriteOutcome::HasValue(_) => {}
            WriteOutcome::StoredAfter(_) | WriteOutcome::Overruled => {}
        }
        self.next_step()
    }
}
