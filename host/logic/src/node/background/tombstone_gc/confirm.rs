//! Confirms partitions to the epoch log, so that their GC watermarks can advance.
//!
//! An owner compares the partition, all epochs in one session, with each other owner that has also closed the epoch. It
//! then flushes its store and proposes `Confirm`.

use super::For;
use crate::cluster::{CONFIRM_MAX, Entry};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::background::anti_entropy::{Mover, Pair};
use crate::node::{Node, SOON, Step};
use crate::protocol::exchange::SyncRefused;
use crate::protocol::job::SealWork;
use crate::replica::sync::End;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// The progress of one partition's confirmation.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    /// The partition waits for a free session, or for an unreachable owner.
    #[default]
    Waiting,
    /// A comparison with this owner is in progress.
    Comparing(NodeId),
    /// The partition was compared with all other owners, and waits for the flush and the `Confirm` entry.
    Compared,
}

/// A partition that this node has to confirm.
#[derive(Debug, Default)]
pub(super) struct Confirming {
    /// The closed epoch that is being confirmed; zero: the comparisons have not started.
    closed: Epoch,
    compared: BTreeSet<NodeId>,
    phase: Phase,
    /// The time under which the partition is listed in `TombstoneGc::due`.
    due: MonoUs,
}

impl Node {
    /// Recomputes the partitions that this node has to confirm, after the cluster state has changed.
    pub(super) fn confirm_cluster(&mut self, step: &Step<'_>) {
        let now = step.now.mono_us;
        if self.gc.changes != self.state.changes {
            // A ring change has begun, so earlier comparisons may have been with other owners and don't count.
            self.gc.changes = self.state.changes;
            for partition in self.gc.confirming.keys().copied().collect::<Vec<_>>() {
                self.unconfirm(partition);
            }
        }
        let stale = |(partition, one): (&PartitionId, &Confirming)| {
            let said = self.state.confirmed(*partition, self.me) >= one.closed || !self.state.knows_closing(one.closed);
            (one.closed > Epoch(0) && said || !self.waits_for_me(*partition)).then_some(*partition)
        };
        for partition in self.gc.confirming.iter().filter_map(stale).collect::<Vec<_>>() {
            self.unconfirm(partition);
        }
        let new = |p: &PartitionId| !self.gc.confirming.contains_key(p) && self.waits_for_me(*p);
        for partition in self.state.partitions().filter(new).collect::<Vec<_>>() {
            self.gc.confirming.insert(partition, Confirming { due: now, ..Confirming::default() });
            self.gc.due.insert((now, partition));
        }
    }

    /// Whether the partition's GC watermark waits for this node's confirmation, and no move or former owner blocks
    /// that.
    fn waits_for_me(&self, partition: PartitionId) -> bool {
        let (state, me) = (&self.state, self.me);
        let is_mine = state.sealers(partition).contains(&me) && !state.is_moving(partition);
        let is_alone = state.leftovers(partition).next().is_none();
        is_mine && is_alone && state.confirmed(partition, me) < state.closed().epoch
    }

    /// Restarts a partition's confirmation after a pause.
    fn confirm_anew(&mut self, now: MonoUs, partition: PartitionId) {
        self.unconfirm(partition);
        self.gc.confirming.insert(partition, Confirming::default());
        self.put_off_confirming(now, partition, false);
    }

    fn unconfirm(&mut self, partition: PartitionId) {
        let gc = &mut self.gc;
        if let Some(one) = gc.confirming.remove(&partition) {
            gc.due.remove(&(one.due, partition));
        }
        gc.ripe.remove(&partition);
        gc.held.remove(&partition);
    }

    /// When to flush the compared partitions: as soon as no comparison is running, or after `move_retry_ms`.
    pub(super) fn flush_at(&self) -> Option<MonoUs> {
        let gc = &self.gc;
        if gc.ripe.is_empty() || gc.flushing {
            return None;
        }
        let is_comparing = gc.confirming.values().any(|one| matches!(one.phase, Phase::Comparing(_)));
        Some(if is_comparing { gc.ripe_since + self.limits.move_retry_ms * 1_000 } else { 0 })
    }

    pub(super) fn flush_compared(&mut self, step: &mut Step<'_>) {
        let ripe = core::mem::take(&mut self.gc.ripe);
        let closed = |partition: PartitionId| self.gc.confirming.get(&partition).map(|one| one.closed);
        let ripe = ripe.into_iter().filter_map(|p| closed(p).map(|closed| (p, closed))).collect();
        self.gc.flushing = true;
        self.seal_job(step, For::Flush(ripe), SealWork::Flush);
    }

    /// The partition that is compared next, and when.
    pub(super) fn next_to_confirm(&self) -> Option<(MonoUs, PartitionId)> {
        let may_begin = self.sync_has_room() && self.knows_purged();
        self.gc.due.first().copied().filter(|_| may_begin)
    }

    /// Compares the partitions that are due, as long as sessions are free.
    pub(super) fn confirm_due(&mut self, step: &mut Step<'_>) {
        while let Some((at, partition)) = self.next_to_confirm().filter(|(at, _)| *at <= step.now.mono_us) {
            self.gc.due.remove(&(at, partition));
            self.confirm(step, partition);
        }
    }

    fn put_off_confirming(&mut self, now: MonoUs, partition: PartitionId, soon: bool) {
        let pause = self.limits.move_retry_ms * 1_000 / if soon { SOON } else { 1 };
        if let Some(one) = self.gc.confirming.get_mut(&partition) {
            (one.phase, one.due) = (Phase::Waiting, now + pause);
            self.gc.due.insert((one.due, partition));
        }
    }

    /// Compares a partition with the next of its other owners.
    fn confirm(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let now = step.now.mono_us;
        let doubts = self.scrub.may_lack_writes_in(partition, self.state.partition_bits);
        let may = self.comparable(partition).is_some() && !doubts;
        let (before, closed) = (self.state.confirmed(partition, self.me), self.gc.closed);
        let Some(one) = self.gc.confirming.get_mut(&partition) else { return };
        if one.compared.is_empty() {
            one.closed = closed;
        }
        if !may || one.closed <= before {
            one.closed = Epoch(0);
            one.compared.clear();
            return self.put_off_confirming(now, partition, true);
        }
        let missing = |node: &NodeId| *node != self.me && !one.compared.contains(node);
        let mut missing: Vec<NodeId> = self.state.sealers(partition).iter().copied().filter(missing).collect();
        if missing.is_empty() {
            one.phase = Phase::Compared;
            if self.gc.ripe.is_empty() {
                self.gc.ripe_since = now;
            }
            self.gc.ripe.insert(partition);
            return;
        }
        let turn = self.serial.last() as usize % missing.len();
        missing.rotate_left(turn);
        let Some(node) = missing.into_iter().find(|node| self.is_linked(*node)) else {
            return self.put_off_confirming(now, partition, false);
        };
        let Some(one) = self.gc.confirming.get_mut(&partition) else { return };
        let closed = one.closed;
        one.phase = Phase::Comparing(node);
        if !self.sync_move(step, (partition, node), Mover::Seal(closed)) {
            // The comparison can't start yet, for example because anti-entropy is comparing the same pair.
            self.put_off_confirming(now, partition, true);
        }
    }

    /// Handles the end of a comparison for tombstone GC. `end` is `None` after a timeout, a lost connection or an epoch
    /// change.
    pub(crate) fn seal_compared(&mut self, step: &Step<'_>, (partition, node): Pair, end: Option<End>) {
        let now = step.now.mono_us;
        let Some(one) = self.gc.confirming.get_mut(&partition) else { return };
        // The comparison may have started before a ring change.
        if one.phase != Phase::Comparing(node) {
            return;
        }
        match end {
            Some(End::Clean | End::Mended) => {
                (one.phase, one.due) = (Phase::Waiting, now);
                one.compared.insert(node);
                self.gc.due.insert((now, partition));
            }
            None | Some(End::Cut | End::Refused(SyncRefused::OtherEpoch(_) | SyncRefused::Busy)) => {
                self.put_off_confirming(now, partition, true);
            }
            Some(End::Partial | End::PluginDrift | End::Unready | End::Refused(_) | End::Nonsense) => {
                self.put_off_confirming(now, partition, false);
            }
        }
    }

    /// Handles the outcome of the flush of compared partitions. `done` is false if the flush failed.
    pub(super) fn confirm_flushed(&mut self, now: MonoUs, partitions: Vec<(PartitionId, Epoch)>, done: bool) {
        self.gc.flushing = false;
        for (partition, closed) in partitions {
            let Some(one) = self.gc.confirming.get(&partition) else { continue };
            // The confirmation may have restarted during the flush.
            if one.phase != Phase::Compared || one.closed != closed {
                continue;
            }
            if done {
                self.gc.held.insert(partition);
            } else {
                self.put_off_confirming(now, partition, false);
            }
        }
        self.says_soon(now);
    }

    /// The `Confirm` entry for the flushed partitions with the earliest closed epoch.
    pub(super) fn confirm_entry(&mut self, now: MonoUs) -> Option<Entry> {
        let bits = self.state.partition_bits;
        for partition in self.gc.held.clone() {
            // If scrub found corruption after the comparison, the disk may lack records that were compared.
            if self.scrub.may_lack_writes_in(partition, bits) {
                self.confirm_anew(now, partition);
            }
        }
        let of = |partition: &PartitionId| self.gc.confirming.get(partition).map(|one| one.closed);
        let closed = self.gc.held.iter().filter_map(of).min()?;
        let same = self.gc.held.iter().copied().filter(|partition| of(partition) == Some(closed));
        let partitions: Vec<PartitionId> = same.take(CONFIRM_MAX).collect();
        Some(Entry::Confirm { node: self.me, closed, changes: self.state.changes, partitions })
    }
}
