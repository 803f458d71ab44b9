//! Checks that the owners of a partition have the same records, so that tombstone GC may purge its tombstones.
//!
//! First the owners *close* an epoch: they accept no more writes from it. Each owner then runs anti-entropy on the
//! whole partition with every other owner, flushes its store, and proposes `Confirm` to Raft. These entries let the
//! partition's GC watermark advance.

use super::{GcNeighbors, JobPurpose, TombstoneGc};
use crate::cluster::{CONFIRM_MAX, Entry};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::MonoUs;
use crate::node::SHORT_RETRY_DIVISOR;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::comparison::{Pair, SyncPurpose};
use crate::node::subsystems::scrub::Scrubber;
use crate::protocol::exchange::SyncRefused;
use crate::protocol::job::GcWork;
use crate::replica::sync::End;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// How far this node is in confirming, for tombstone GC, that a partition is in sync with its other owners.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum ConfirmPhase {
    /// The partition's comparison has not started: too many anti-entropy sessions are running, or an owner is
    /// unreachable.
    #[default]
    Waiting,
    /// This node is comparing the partition with the given owner, in an anti-entropy session.
    Comparing(NodeId),
    /// The partition is in sync with all other owners. This node must still fsync, and then report the result to the
    /// cluster.
    Compared,
}

/// A partition that this node must compare with its other owners before tombstone GC can proceed.
#[derive(Debug, Default)]
pub(super) struct Confirming {
    /// The epoch up to which the partition may be purged once this comparison succeeds. Zero until the comparison
    /// starts.
    closed: Epoch,
    compared: BTreeSet<NodeId>,
    phase: ConfirmPhase,
    /// The time of the partition's next anti-entropy session with another owner. This time is also the sort key in
    /// `TombstoneGc::due`.
    due: MonoUs,
}

impl TombstoneGc {
    /// Recomputes which partitions this node must compare with their other owners for tombstone GC.
    pub(super) fn update_confirming(&mut self, cx: &NodeContext<'_>) {
        let now = cx.now.mono_us;
        if self.changes != cx.view.state.changes {
            // A ring change has begun, so partitions may have new owners. Forget which owners each partition was
            // already synced with.
            self.changes = cx.view.state.changes;
            for partition in self.confirming.keys().copied().collect::<Vec<_>>() {
                self.unconfirm(partition);
            }
        }
        let stale = |(partition, one): (&PartitionId, &Confirming)| {
            let is_obsolete = cx.view.state.confirmed(*partition, cx.view.me) >= one.closed
                || !cx.view.state.knows_closing(one.closed);
            (one.closed > Epoch(0) && is_obsolete || !Self::needs_confirmation(cx.view, *partition))
                .then_some(*partition)
        };
        for partition in self.confirming.iter().filter_map(stale).collect::<Vec<_>>() {
            self.unconfirm(partition);
        }
        let new = |p: &PartitionId| !self.confirming.contains_key(p) && Self::needs_confirmation(cx.view, *p);
        for partition in cx.view.state.partitions().filter(new).collect::<Vec<_>>() {
            self.confirming.insert(partition, Confirming { due: now, ..Confirming::default() });
            self.due.insert((now, partition));
        }
    }

    /// Whether the partition is due for the anti-entropy run that precedes a tombstone purge. Never during a move, or
    /// while a former owner has a copy that could resurrect deleted data.
    fn needs_confirmation(view: &NodeView, partition: PartitionId) -> bool {
        let state = &view.state;
        let me = view.me;
        let is_mine = state.gc_owners(partition).contains(&me) && !state.is_moving(partition);
        let is_alone = state.leftovers(partition).next().is_none();
        let closed = state.closed().epoch;
        is_mine && is_alone && state.confirmed(partition, me) < closed && state.may_confirm(me, partition, closed)
    }

    /// Restarts the comparison of a partition with all its other owners, after a pause. Tombstone GC waits for this
    /// comparison.
    fn confirm_restart(&mut self, view: &NodeView, now: MonoUs, partition: PartitionId) {
        self.unconfirm(partition);
        self.confirming.insert(partition, Confirming::default());
        self.confirm_postpone(view, now, partition, false);
    }

    fn unconfirm(&mut self, partition: PartitionId) {
        if let Some(one) = self.confirming.remove(&partition) {
            self.due.remove(&(one.due, partition));
        }
        self.unflushed.remove(&partition);
        self.flushed.remove(&partition);
    }

    /// When to next fsync the records that anti-entropy fetched for tombstone GC. Waits up to `move_retry_ms` for
    /// running sessions, so that they share one fsync.
    pub(super) fn flush_at(&self, view: &NodeView) -> Option<MonoUs> {
        if self.unflushed.is_empty() || self.flushing {
            return None;
        }
        let is_comparing = self.confirming.values().any(|one| matches!(one.phase, ConfirmPhase::Comparing(_)));
        Some(if is_comparing { self.unflushed_since + view.limits.move_retry_ms * 1_000 } else { 0 })
    }

    pub(super) fn flush_compared(&mut self, cx: &mut NodeContext<'_>) {
        let unflushed = core::mem::take(&mut self.unflushed);
        let closed = |partition: PartitionId| self.confirming.get(&partition).map(|one| one.closed);
        let unflushed = unflushed.into_iter().filter_map(|p| closed(p).map(|closed| (p, closed))).collect();
        self.flushing = true;
        self.start_job(cx, JobPurpose::Flush(unflushed), GcWork::Flush);
    }

    /// The partition that tombstone GC compares next with its other owners, and when.
    pub(super) fn next_to_confirm(&self, can_compare: bool) -> Option<(MonoUs, PartitionId)> {
        let may_begin = can_compare && self.knows_purged();
        if may_begin { self.due.first().copied() } else { None }
    }

    /// Starts to compare the partitions that are due for tombstone GC with their other owners, as long as anti-entropy
    /// has capacity.
    pub(super) fn confirm_due(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut GcNeighbors<'_>) {
        while let Some((at, partition)) =
            self.next_to_confirm(neighbors.anti_entropy.has_capacity(cx.view)).filter(|(at, _)| *at <= cx.now.mono_us)
        {
            self.due.remove(&(at, partition));
            self.confirm(cx, neighbors, partition);
        }
    }

    fn confirm_postpone(&mut self, view: &NodeView, now: MonoUs, partition: PartitionId, soon: bool) {
        let pause = view.limits.move_retry_ms * 1_000 / if soon { SHORT_RETRY_DIVISOR } else { 1 };
        if let Some(one) = self.confirming.get_mut(&partition) {
            one.phase = ConfirmPhase::Waiting;
            one.due = now + pause;
            self.due.insert((one.due, partition));
        }
    }

    /// Compares a partition with the next of its other owners.
    fn confirm(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut GcNeighbors<'_>, partition: PartitionId) {
        let now = cx.now.mono_us;
        let may_lack_writes = neighbors.scrub.may_lack_writes_in(partition, cx.view.state.partition_bits);
        let may = self.comparable_epoch(cx.view, partition).is_some() && !may_lack_writes;
        let before = cx.view.state.confirmed(partition, cx.view.me);
        let closed = self.closed;
        let Some(one) = self.confirming.get_mut(&partition) else { return };
        if one.compared.is_empty() {
            one.closed = closed;
        }
        if !may || one.closed <= before || !cx.view.state.may_confirm(cx.view.me, partition, one.closed) {
            one.closed = Epoch(0);
            one.compared.clear();
            return self.confirm_postpone(cx.view, now, partition, true);
        }
        let missing = |node: &NodeId| *node != cx.view.me && !one.compared.contains(node);
        let mut missing: Vec<NodeId> = cx.view.state.gc_owners(partition).iter().copied().filter(missing).collect();
        if missing.is_empty() {
            one.phase = ConfirmPhase::Compared;
            if self.unflushed.is_empty() {
                self.unflushed_since = now;
            }
            self.unflushed.insert(partition);
            return;
        }
        let offset = cx.serial.last() as usize % missing.len();
        missing.rotate_left(offset);
        let Some(node) = missing.into_iter().find(|node| cx.view.is_linked(*node)) else {
            return self.confirm_postpone(cx.view, now, partition, false);
        };
        let Some(one) = self.confirming.get_mut(&partition) else { return impossible() };
        let closed = one.closed;
        one.phase = ConfirmPhase::Comparing(node);
        let comparable = self.comparable_epoch(cx.view, partition);
        if !neighbors.anti_entropy.start_full(cx, (partition, node), SyncPurpose::Gc(closed), comparable, None) {
            // Retry later. Anti-entropy is busy, for example with another comparison of the same partition and owner.
            self.confirm_postpone(cx.view, now, partition, true);
        }
    }

    /// Handles the end of an anti-entropy session that tombstone GC requested. `end` is `None` if a timeout, a lost
    /// connection or an epoch change aborted the session.
    pub(crate) fn on_compared(&mut self, cx: &NodeContext<'_>, (partition, node): Pair, end: Option<End>) {
        let now = cx.now.mono_us;
        let Some(one) = self.confirming.get_mut(&partition) else { return };
        // Ignore the result of a comparison that is no longer awaited, such as one from before a ring change.
        if one.phase != ConfirmPhase::Comparing(node) {
            return;
        }
        match end {
            Some(End::Clean | End::Repaired) => {
                one.phase = ConfirmPhase::Waiting;
                one.due = now;
                one.compared.insert(node);
                self.due.insert((now, partition));
            }
            None | Some(End::StepLimit | End::Refused(SyncRefused::OtherEpoch(_) | SyncRefused::Busy)) => {
                self.confirm_postpone(cx.view, now, partition, true);
            }
            Some(End::Partial | End::PluginDrift | End::Unready | End::Refused(_) | End::InvalidAnswer) => {
                self.confirm_postpone(cx.view, now, partition, false);
            }
        }
    }

    /// Handles the end of an fsync that makes the results of anti-entropy durable before tombstones are purged. `done`
    /// is false if the fsync failed.
    pub(super) fn confirm_flushed(
        &mut self,
        view: &NodeView,
        now: MonoUs,
        partitions: Vec<(PartitionId, Epoch)>,
        done: bool,
    ) {
        self.flushing = false;
        for (partition, closed) in partitions {
            let Some(one) = self.confirming.get(&partition) else { continue };
            // If the partition's anti-entropy restarted during the fsync, it may have written records that are not
            // synced. Skip the partition.
            if one.phase != ConfirmPhase::Compared || one.closed != closed {
                continue;
            }
            if done {
                self.flushed.insert(partition);
            } else {
                self.confirm_postpone(view, now, partition, false);
            }
        }
        self.propose_soon(view, now);
    }

    /// Builds the Raft entry `Confirm`, which lists the partitions that this node has compared with the other owners
    /// and fsynced. An entry names only one epoch, so the partitions with the lowest epoch go first.
    pub(super) fn confirm_entry(&mut self, view: &NodeView, scrub: &Scrubber, now: MonoUs) -> Option<Entry> {
        let bits = view.state.partition_bits;
        for partition in self.flushed.clone() {
            // Compare the partition with its other owners again if scrub has found corruption since the last
            // comparison. The disk may have lost records.
            if scrub.may_lack_writes_in(partition, bits) {
                self.confirm_restart(view, now, partition);
            }
        }
        let of = |partition: &PartitionId| self.confirming.get(partition).map(|one| one.closed);
        let closed = self.flushed.iter().filter_map(of).min()?;
        let same = self.flushed.iter().copied().filter(|partition| of(partition) == Some(closed));
        let partitions: Vec<PartitionId> = same.take(CONFIRM_MAX).collect();
        Some(Entry::Confirm { node: view.me, closed, changes: view.state.changes, partitions })
    }
}
