//! Delivers stored hints to their owners, one batch (*window*) at a time, and removes each acknowledged hint.

use super::{CountState, DeliveryPhase, HintJobFor, HintMeta, HintNeighbors, HintQueue, Hints, WINDOW_MIN};
use crate::model::id::NodeId;
use crate::model::time::MonoUs;
use crate::node::SHORT_RETRY_DIVISOR;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::stats::{Cause, HintDropped};
use crate::node::shared::view::NodeView;
use crate::node::subsystems::Subsystem;
use crate::node::subsystems::local_store::{admit_key, submit_write};
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::{Hint, HintCount, HintId, HintWork, WriteJob};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use crate::protocol::reach::Reach;
use crate::protocol::write::{Write, WriteOrigin};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

impl Hints {
    /// Whether the hints for `owner` can be delivered now. If it has left the cluster, hints that counted towards a
    /// sloppy quorum go to the keys' current owners instead.
    fn is_deliverable(view: &NodeView, owner: NodeId, pending: &HintCount) -> bool {
        if view.state.members.contains_key(&owner) {
            pending.count > 0 && view.is_linked(owner)
        } else {
            pending.counted > 0
        }
    }

    /// The node to deliver a hint to now, if any. Normally this is the node that missed the write.
    ///
    /// If that node no longer owns the key, a current owner gets the hint, but only if the hint counted towards a
    /// sloppy quorum.
    fn receiver_of(view: &NodeView, hint: &Hint) -> Option<NodeId> {
        let owner = hint.id.owner;
        if view.state.is_dropped(hint.key.keyspace) {
            return None;
        }
        let owners = view.state.owners_of(hint.id.partition, hint.key.keyspace).all();
        if owners.is_empty() || owners.contains(&owner) {
            return view.state.members.contains_key(&owner).then_some(owner);
        }
        // The hint's target no longer owns the partition. Drop the hint, because the new owner has copied the write
        // from the other owners. But redirect it if it counted towards a sloppy quorum.
        if !hint.counted {
            return None;
        }
        let near = view.owners((hint.key.keyspace, hint.id.partition), Reach::Own).all();
        near.into_iter().find(|other| *other == view.me || view.is_linked(*other))
    }

    /// Makes up for a hint whose owner has lost the partition. In this node's region, the move has copied the write to
    /// the new owner. In another region, no source of the move may have had it.
    fn compare_for_former_owner(&mut self, view: &NodeView, id: &HintId) {
        if view.state.regions.of(id.owner) != view.state.regions.of(view.me) {
            self.note_needs_sync(view, (view.me, id.partition, id.epoch));
        }
    }

    /// Loads the next batch of hints for an owner, if the owner is reachable and delivery is not paused.
    fn deliver(&mut self, cx: &mut NodeContext<'_>, owner: NodeId) {
        let deliverable =
            self.queues.get(&owner).is_some_and(|queue| Self::is_deliverable(cx.view, owner, &queue.pending));
        let Some(queue) = self.queues.get_mut(&owner) else { return };
        if queue.phase != DeliveryPhase::Idle
            || queue.at > cx.now.mono_us
            || !deliverable
            || self.counted_upto.is_some()
        {
            return;
        }
        queue.phase = DeliveryPhase::Loading;
        queue.grown = false;
        let most = cx.view.limits.hint_window_max;
        let count_max = if queue.window == 0 { most } else { queue.window.min(most) };
        let after = queue.after;
        let bytes_max = cx.view.limits.hint_window_bytes_max;
        self.start_job(cx, HintJobFor::Load(owner), HintWork::Load { owner, after, count_max, bytes_max });
    }

    /// Sends a batch of hints that a disk job has loaded.
    pub(super) fn on_loaded(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut HintNeighbors<'_>,
        owner: NodeId,
        hints: Vec<Hint>,
        damaged: Vec<HintId>,
    ) {
        if !self.queues.get(&owner).is_some_and(|queue| Self::is_deliverable(cx.view, owner, &queue.pending)) {
            self.pause(cx, owner);
            return;
        }
        if hints.is_empty() && damaged.is_empty() {
            self.end_pass(cx, owner);
            return;
        }
        for id in &damaged {
            self.note_dropped(cx, id, HintDropped::Damaged);
        }
        let routes: Vec<(Tag, Option<NodeId>)> =
            hints.iter().map(|hint| (cx.serial.tag(), Self::receiver_of(cx.view, hint))).collect();
        for (_, hint) in routes.iter().zip(&hints).filter(|((_, to), _)| to.is_none()) {
            self.compare_for_former_owner(cx.view, &hint.id);
        }
        let Some(queue) = self.queues.get_mut(&owner) else { return };
        queue.phase = DeliveryPhase::Sent;
        queue.at = cx.now.mono_us + cx.view.limits.sync_answer_ms * 1_000;
        queue.after = hints.iter().map(|hint| &hint.id).chain(&damaged).max().copied();
        queue.finished.extend(damaged.into_iter().map(|id| HintMeta { id, bytes: 0, counted: false }));
        let mut local = Vec::new();
        for ((tag, to), hint) in routes.into_iter().zip(hints) {
            let kept = HintMeta { id: hint.id, bytes: hint.bytes(), counted: hint.counted };
            let Some(to) = to else {
                if kept.counted && !cx.view.state.is_dropped(hint.key.keyspace) {
                    // No owner is reachable. Keep the hint for a later attempt.
                    queue.pause = true;
                } else {
                    queue.finished.push(kept);
                    cx.stats.hints_dropped[HintDropped::Removed as usize] += 1;
                }
                continue;
            };
            queue.sent.insert(tag, kept);
            self.tags.insert(tag, (owner, to));
            // The owner must fsync the write before acknowledging, because this node then deletes the hint.
            let write = Write::new(hint.key, hint.version, hint.superseded, WriteOrigin::Repair, Durability::Sync);
            if to == cx.view.me {
                local.push((tag, write));
            } else {
                cx.out.push(Effect::Send { to, message: Message::repair(tag, write) });
            }
        }
        for (tag, write) in local {
            match admit_key(cx, neighbors.moves, &write.key) {
                Ok(policy) => {
                    let job = WriteJob::new(cx.new_job(JobFor::Own(tag)), write, policy);
                    submit_write(cx, neighbors.acceptor, job);
                }
                Err(refused) => drop(self.on_answer(cx, tag, cx.view.me, &WriteOutcome::Refused(refused))),
            }
        }
        self.try_end_window(cx, owner);
    }

    /// Ends a scan that has reached the last stored hint for an owner. A new scan follows if hints remain.
    fn end_pass(&mut self, cx: &mut NodeContext<'_>, owner: NodeId) {
        let Some(queue) = self.queues.get_mut(&owner) else { return };
        if queue.after.is_none() && queue.changing == 0 && !queue.grown {
            // A full scan found no hint for this owner. Reset the counters of pending hints, in case they have drifted.
            self.bytes -= queue.pending.bytes;
            queue.pending = HintCount::default();
        }
        queue.after = None;
        queue.phase = DeliveryPhase::Idle;
        let pause_ms = if queue.changing == 0 { 0 } else { cx.view.limits.hint_retry_ms };
        queue.at = cx.now.mono_us + pause_ms * 1_000;
        self.deliver(cx, owner);
    }

    /// Handles the answer to a delivered hint. Returns false if `tag` does not belong to a hint sent to `from`.
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut NodeContext<'_>,
        tag: Tag,
        from: NodeId,
        outcome: &WriteOutcome,
    ) -> bool {
        let Some((owner, _)) = self.tags.get(&tag).copied().filter(|(_, to)| *to == from) else { return false };
        self.tags.remove(&tag);
        let Some(queue) = self.queues.get_mut(&owner) else { return true };
        let Some(kept) = queue.sent.remove(&tag) else { return true };
        match outcome {
            WriteOutcome::Stored
            | WriteOutcome::StoredUnseen
            | WriteOutcome::StoredAfter(_)
            | WriteOutcome::Overruled
            | WriteOutcome::DotAllocated { .. }
            | WriteOutcome::Applied { .. }
            | WriteOutcome::DedupAnswer(_)
            | WriteOutcome::DedupUnknown { .. } => {
                queue.finished.push(kept);
                cx.stats.hints_replayed += 1;
                cx.stats.repairs[Cause::Hint as usize] += 1;
            }
            WriteOutcome::Refused(refused) if refused.is_transient() => {
                queue.pause = true;
                queue.busy |= *refused == Refused::Busy;
            }
            // The owner did not accept the write. This hint counted towards a sloppy quorum, so it must not be lost:
            // keep it, and deliver it again later.
            _ if kept.counted => queue.pause = true,
            WriteOutcome::Refused(Refused::NotOwner) => {
                queue.finished.push(kept);
                cx.stats.hints_dropped[HintDropped::Refused as usize] += 1;
                self.compare_for_former_owner(cx.view, &kept.id);
            }
            // These refusals are permanent, so drop the hint. A peer never gives the last two answers.
            WriteOutcome::Refused(_)
            | WriteOutcome::StaleTimestamp { .. }
            | WriteOutcome::StaleEpoch { .. }
            | WriteOutcome::NotApplied(_)
            | WriteOutcome::HasValue(_) => {
                queue.finished.push(kept);
                self.note_dropped(cx, &kept.id, HintDropped::Refused);
            }
        }
        self.try_end_window(cx, owner);
        true
    }

    /// Once a whole batch of hints is answered, removes the finished hints from the store and loads the next batch.
    fn try_end_window(&mut self, cx: &mut NodeContext<'_>, owner: NodeId) {
        let Some(queue) = self.queues.get_mut(&owner) else { return };
        if queue.phase != DeliveryPhase::Sent || !queue.sent.is_empty() {
            return;
        }
        queue.phase = DeliveryPhase::Idle;
        queue.at = cx.now.mono_us;
        let busy = core::mem::take(&mut queue.busy);
        let finished = core::mem::take(&mut queue.finished);
        if core::mem::take(&mut queue.pause) {
            // The owner refused some hints. If it was busy, start over from the first hint. Otherwise skip them until
            // the next pass, so that they don't block the rest.
            if busy {
                queue.after = None;
            }
            // Shorten the pause before the next batch if the owner answered `Busy` but still accepted some hints.
            let part = if busy && !finished.is_empty() { SHORT_RETRY_DIVISOR } else { 1 };
            queue.at += cx.view.limits.hint_retry_ms * 1_000 / part;
        }
        // If the owner was busy, shrink the next batch to the number of hints that it accepted. Otherwise double the
        // batch size.
        let grown = if 2 * queue.window < cx.view.limits.hint_window_max { 2 * queue.window } else { 0 };
        queue.window = if busy { finished.len().max(WINDOW_MIN) } else { grown };
        if !finished.is_empty() {
            queue.changing += 1;
            let ids = finished.iter().map(|kept| kept.id).collect();
            self.start_job(cx, HintJobFor::Drop(owner, finished), HintWork::Drop(ids));
        }
        self.deliver(cx, owner);
    }

    /// Gives up on the hints in flight to an owner. After a pause, delivery restarts at the first stored hint.
    pub(super) fn window_lost(&mut self, cx: &mut NodeContext<'_>, owner: NodeId) {
        let Some(queue) = self.queues.get_mut(&owner) else { return };
        for tag in core::mem::take(&mut queue.sent).into_keys() {
            self.tags.remove(&tag);
        }
        queue.pause = true;
        self.try_end_window(cx, owner);
        if let Some(queue) = self.queues.get_mut(&owner) {
            queue.after = None;
        }
    }

    /// Pauses hint delivery to an owner. After the pause, delivery restarts at the first stored hint.
    pub(super) fn pause(&mut self, cx: &mut NodeContext<'_>, owner: NodeId) {
        if let Some(queue) = self.queues.get_mut(&owner) {
            queue.phase = DeliveryPhase::Idle;
            queue.after = None;
            queue.at = cx.now.mono_us + cx.view.limits.hint_retry_ms * 1_000;
        }
        self.reconcile(cx);
    }

    /// Starts hint delivery when `node` connects, and gives up on the hints in flight when `node` disconnects.
    pub(crate) fn on_link_change(&mut self, cx: &mut NodeContext<'_>, node: NodeId, up: bool) {
        if !up {
            for owner in self.owners_sent_to(node) {
                self.window_lost(cx, owner);
            }
        } else if let Some(queue) = self.queues.get_mut(&node).filter(|queue| queue.phase == DeliveryPhase::Idle) {
            queue.at = cx.now.mono_us;
            self.deliver(cx, node);
        }
    }

    /// Returns the original targets of the hints in flight to `node`: normally just `node`, but after a partition move
    /// also former owners.
    fn owners_sent_to(&self, node: NodeId) -> BTreeSet<NodeId> {
        self.tags.values().filter(|(_, to)| *to == node).map(|(owner, _)| *owner).collect()
    }

    /// Resends the hints in flight to `node` at once, because its answers may have been lost.
    pub(crate) fn resend(&mut self, cx: &mut NodeContext<'_>, node: NodeId) {
        for owner in self.owners_sent_to(node) {
            self.window_lost(cx, owner);
            if let Some(queue) = self.queues.get_mut(&owner).filter(|queue| queue.phase == DeliveryPhase::Idle) {
                queue.at = cx.now.mono_us;
                self.deliver(cx, owner);
            }
        }
    }
}

impl Subsystem for Hints {
    type Neighbors<'a> = ();
    type Preconditions<'a> = ();

    fn next_wake(&self, view: &NodeView, (): Self::Preconditions<'_>) -> Option<MonoUs> {
        let due = |(owner, queue): (&NodeId, &HintQueue)| match queue.phase {
            DeliveryPhase::Idle if self.counted_upto.is_some() => None,
            DeliveryPhase::Idle => Self::is_deliverable(view, *owner, &queue.pending).then_some(queue.at),
            DeliveryPhase::Sent => Some(queue.at),
            DeliveryPhase::Loading | DeliveryPhase::Removing => None,
        };
        let count = if let CountState::RetryAt(at) = self.count_state { Some(at) } else { None };
        self.queues.iter().filter_map(due).chain(count).min()
    }

    fn tick(&mut self, cx: &mut NodeContext<'_>, _: &mut Self::Neighbors<'_>) {
        if matches!(self.count_state, CountState::RetryAt(at) if at <= cx.now.mono_us) {
            self.count_state = CountState::NotStarted;
            self.reconcile(cx);
        }
        let due = |(owner, queue): (&NodeId, &HintQueue)| (queue.at <= cx.now.mono_us).then_some((*owner, queue.phase));
        let due: Vec<(NodeId, DeliveryPhase)> = self.queues.iter().filter_map(due).collect();
        for (owner, phase) in due {
            match phase {
                DeliveryPhase::Idle => self.deliver(cx, owner),
                DeliveryPhase::Sent => self.window_lost(cx, owner),
                DeliveryPhase::Loading | DeliveryPhase::Removing => {}
            }
        }
    }

    fn on_state_change(&mut self, cx: &mut NodeContext<'_>, _: &mut Self::Neighbors<'_>) {
        self.reconcile(cx);
    }
}
