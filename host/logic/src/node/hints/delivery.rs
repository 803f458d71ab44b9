//! Delivers stored hints to their owners, one window at a time, and removes those that an owner has acknowledged.

use super::{Counted, Debt, For, Kept, Phase, WINDOW_MIN};
use crate::cluster::TableDigest;
use crate::model::id::NodeId;
use crate::model::time::MonoUs;
use crate::node::owner::WriteAsked;
use crate::node::{Cause, HintDropped, JobFor, Node, SOON, Step};
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::{Hint, HintCount, HintId, HintWork};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

impl Node {
    /// Whether an owner's hints can be delivered now. If the owner has left, hints that counted towards a quorum go to
    /// the new owners.
    fn is_payable(&self, owner: NodeId, owed: &HintCount) -> bool {
        if self.state.members.contains_key(&owner) { owed.count > 0 && self.is_linked(owner) } else { owed.counted > 0 }
    }

    /// When hinted handoff next needs a tick.
    pub(crate) fn hints_wake(&self) -> Option<MonoUs> {
        self.hints.next_wake(|owner, owed| self.is_payable(owner, owed))
    }

    /// The node that a hint goes to, normally its owner. `None` if there is no receiver now.
    ///
    /// If that owner has lost the partition, a hint that counted towards a quorum goes to a current owner.
    fn hint_receiver(&self, hint: &Hint) -> Option<NodeId> {
        let owner = hint.id.owner;
        if self.state.is_dropped(hint.key.keyspace) {
            return None;
        }
        let owners = self.state.tables(hint.id.partition, hint.key.keyspace).all();
        if owners.is_empty() || owners.contains(&owner) {
            return self.state.members.contains_key(&owner).then_some(owner);
        }
        // Other owners acknowledged this write, and the new owner fetched it from them during the move.
        if !hint.counted {
            return None;
        }
        owners.iter().copied().find(|other| *other == self.me || self.is_linked(*other))
    }

    /// Loads the next window of an owner's hints, if the owner is reachable and no pause is running.
    fn pay(&mut self, step: &mut Step<'_>, owner: NodeId) {
        let payable = self.hints.debts.get(&owner).is_some_and(|debt| self.is_payable(owner, &debt.owed));
        let Some(debt) = self.hints.debts.get_mut(&owner) else { return };
        if debt.phase != Phase::Idle || debt.at > step.now.mono_us || !payable {
            return;
        }
        (debt.phase, debt.grown) = (Phase::Loading, false);
        let most = self.limits.hint_window_max;
        let count_max = if debt.window == 0 { most } else { debt.window.min(most) };
        let (after, bytes_max) = (debt.after, self.limits.hint_window_bytes_max);
        self.hint_job(step, For::Load(owner), HintWork::Load { owner, after, count_max, bytes_max });
    }

    /// Sends a window of hints that the store has loaded.
    pub(super) fn loaded(&mut self, step: &mut Step<'_>, owner: NodeId, hints: Vec<Hint>, damaged: Vec<HintId>) {
        if !self.hints.debts.get(&owner).is_some_and(|debt| self.is_payable(owner, &debt.owed)) {
            self.rest(step, owner);
            return;
        }
        if hints.is_empty() && damaged.is_empty() {
            self.passed(step, owner);
            return;
        }
        for id in &damaged {
            self.hint_dropped(id, HintDropped::Damaged);
        }
        let routes: Vec<(Tag, Option<NodeId>)> =
            hints.iter().map(|hint| (self.tag(), self.hint_receiver(hint))).collect();
        let Some(debt) = self.hints.debts.get_mut(&owner) else { return };
        debt.phase = Phase::Sent;
        debt.at = step.now.mono_us + self.limits.sync_answer_ms * 1_000;
        debt.after = hints.iter().map(|hint| &hint.id).chain(&damaged).max().copied();
        debt.settled.extend(damaged.into_iter().map(|id| Kept { id, bytes: 0, counted: false }));
        let mut ours = Vec::new();
        for ((tag, to), hint) in routes.into_iter().zip(hints) {
            let kept = Kept { id: hint.id, bytes: hint.bytes(), counted: hint.counted };
            let Some(to) = to else {
                if kept.counted && !self.state.is_dropped(hint.key.keyspace) {
                    // No owner is reachable. Keep the hint for a later pass.
                    debt.pause = true;
                } else {
                    debt.settled.push(kept);
                    self.figures.hints_dropped[HintDropped::Removed as usize] += 1;
                }
                continue;
            };
            debt.sent.insert(tag, kept);
            self.hints.tags.insert(tag, (owner, to));
            // The hint is deleted after the acknowledgement, so the owner must fsync it.
            let (fresh, ordered, table, durability) = (false, false, TableDigest::default(), Durability::Sync);
            let Hint { key, version, past, .. } = hint;
            if to == self.me {
                ours.push((tag, WriteAsked::plain(key, version, past, fresh, durability)));
                continue;
            }
            let message = Message::Write { tag, key, version, past, fresh, ordered, table, durability, receipt: None };
            step.out.push(Effect::Send { to, message });
        }
        for (tag, asked) in ours {
            match self.admit(&asked.key) {
                Ok(policy) => self.write_here(step, JobFor::Own(tag), asked, policy),
                Err(refused) => drop(self.hint_answered(step, tag, self.me, &WriteOutcome::Refused(refused))),
            }
        }
        self.window_ends(step, owner);
    }

    /// Ends a pass that has reached the last of an owner's hints.
    fn passed(&mut self, step: &mut Step<'_>, owner: NodeId) {
        let Some(debt) = self.hints.debts.get_mut(&owner) else { return };
        if debt.after.is_none() && debt.changing == 0 && !debt.grown {
            // A whole pass found no hint, so all are delivered. Reset the counts in case they have drifted.
            self.hints.bytes -= debt.owed.bytes;
            debt.owed = HintCount::default();
        }
        debt.after = None;
        debt.phase = Phase::Idle;
        let pause_ms = if debt.changing == 0 { 0 } else { self.limits.hint_retry_ms };
        debt.at = step.now.mono_us + pause_ms * 1_000;
        self.pay(step, owner);
    }

    /// Handles the answer to a delivered hint. Returns false if `tag` does not belong to a hint sent to `from`.
    pub(crate) fn hint_answered(
        &mut self,
        step: &mut Step<'_>,
        tag: Tag,
        from: NodeId,
        outcome: &WriteOutcome,
    ) -> bool {
        let Some((owner, _)) = self.hints.tags.get(&tag).copied().filter(|(_, to)| *to == from) else { return false };
        self.hints.tags.remove(&tag);
        let Some(debt) = self.hints.debts.get_mut(&owner) else { return true };
        let Some(kept) = debt.sent.remove(&tag) else { return true };
        match outcome {
            WriteOutcome::Held
            | WriteOutcome::Minted { .. }
            | WriteOutcome::Applied { .. }
            | WriteOutcome::Recalled(_) => {
                debt.settled.push(kept);
                self.figures.hints_replayed += 1;
                self.figures.repairs[Cause::Hint as usize] += 1;
            }
            WriteOutcome::Refused(refused) if refused.passes() => {
                debt.pause = true;
                debt.busy |= *refused == Refused::Busy;
            }
            // The hint counted towards a quorum, so it stays pending, whatever the refusal is.
            _ if kept.counted => debt.pause = true,
            WriteOutcome::Refused(Refused::NotOwner) => {
                // The partition has moved, and its new owner got the write in the move. No anti-entropy is needed.
                debt.settled.push(kept);
                self.figures.hints_dropped[HintDropped::Refused as usize] += 1;
            }
            // Peers never answer `NotApplied`.
            WriteOutcome::Refused(_)
            | WriteOutcome::StaleStamp { .. }
            | WriteOutcome::StaleEpoch { .. }
            | WriteOutcome::NotApplied(_) => {
                debt.settled.push(kept);
                self.hint_dropped(&kept.id, HintDropped::Refused);
            }
        }
        self.window_ends(step, owner);
        true
    }

    /// Once a whole window is answered, removes its finished hints from the store and continues with the next window.
    fn window_ends(&mut self, step: &mut Step<'_>, owner: NodeId) {
        let Some(debt) = self.hints.debts.get_mut(&owner) else { return };
        if debt.phase != Phase::Sent || !debt.sent.is_empty() {
            return;
        }
        debt.phase = Phase::Idle;
        debt.at = step.now.mono_us;
        let (busy, settled) = (core::mem::take(&mut debt.busy), core::mem::take(&mut debt.settled));
        if core::mem::take(&mut debt.pause) {
            // A busy owner restarts the pass. Otherwise refused hints wait for the next pass, so they block no others.
            debt.after = debt.after.filter(|_| !busy);
            // Pause only briefly if the busy owner accepted some hints.
            let part = if busy && !settled.is_empty() { SOON } else { 1 };
            debt.at += self.limits.hint_retry_ms * 1_000 / part;
        }
        // Shrink the window to what a busy owner accepted, and double it again once the owner keeps up.
        let grown = if 2 * debt.window < self.limits.hint_window_max { 2 * debt.window } else { 0 };
        debt.window = if busy { settled.len().max(WINDOW_MIN) } else { grown };
        if !settled.is_empty() {
            debt.changing += 1;
            let ids = settled.iter().map(|kept| kept.id).collect();
            self.hint_job(step, For::Drop(owner, settled), HintWork::Drop(ids));
        }
        self.pay(step, owner);
    }

    /// Gives up on the hints in flight to an owner. A new pass starts after a pause.
    pub(super) fn window_lost(&mut self, step: &mut Step<'_>, owner: NodeId) {
        let Some(debt) = self.hints.debts.get_mut(&owner) else { return };
        for tag in core::mem::take(&mut debt.sent).into_keys() {
            self.hints.tags.remove(&tag);
        }
        debt.pause = true;
        self.window_ends(step, owner);
        if let Some(debt) = self.hints.debts.get_mut(&owner) {
            debt.after = None;
        }
    }

    /// Pauses the delivery to an owner. It then restarts at the first hint.
    pub(super) fn rest(&mut self, step: &mut Step<'_>, owner: NodeId) {
        if let Some(debt) = self.hints.debts.get_mut(&owner) {
            debt.phase = Phase::Idle;
            debt.after = None;
            debt.at = step.now.mono_us + self.limits.hint_retry_ms * 1_000;
        }
        self.hints_of_members(step);
    }

    /// Starts delivery when the link to `node` comes up, and gives up on the hints in flight when it breaks.
    pub(crate) fn hints_link(&mut self, step: &mut Step<'_>, node: NodeId, up: bool) {
        if !up {
            for owner in self.hints_sent_to(node) {
                self.window_lost(step, owner);
            }
        } else if let Some(debt) = self.hints.debts.get_mut(&node).filter(|debt| debt.phase == Phase::Idle) {
            debt.at = step.now.mono_us;
            self.pay(step, node);
        }
    }

    /// The owners whose hints are in flight to `node`. A hint can go to another node than the one it was stored for.
    fn hints_sent_to(&self, node: NodeId) -> BTreeSet<NodeId> {
        self.hints.tags.values().filter(|(_, to)| *to == node).map(|(owner, _)| *owner).collect()
    }

    /// Resends the hints in flight to `node` at once, because its answers may have been lost.
    pub(crate) fn hints_again(&mut self, step: &mut Step<'_>, node: NodeId) {
        for owner in self.hints_sent_to(node) {
            self.window_lost(step, owner);
            if let Some(debt) = self.hints.debts.get_mut(&owner).filter(|debt| debt.phase == Phase::Idle) {
                debt.at = step.now.mono_us;
                self.pay(step, owner);
            }
        }
    }

    pub(crate) fn hints_tick(&mut self, step: &mut Step<'_>) {
        if matches!(self.hints.counted, Counted::Again(at) if at <= step.now.mono_us) {
            self.hints.counted = Counted::No;
            self.hints_of_members(step);
        }
        let due = |(owner, debt): (&NodeId, &Debt)| (debt.at <= step.now.mono_us).then_some((*owner, debt.phase));
        let due: Vec<(NodeId, Phase)> = self.hints.debts.iter().filter_map(due).collect();
        for (owner, phase) in due {
            match phase {
                Phase::Idle => self.pay(step, owner),
                Phase::Sent => self.window_lost(step, owner),
                Phase::Loading | Phase::Forgetting => {}
            }
        }
    }
}
