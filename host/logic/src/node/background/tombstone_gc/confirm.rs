//! What an owner does before it confirms a partition: it compares it with each other owner that has heard of the
//! closing as well, all epochs in one go, and makes what it holds then survive a power cut.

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

/// How far one partition is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    /// For its turn, or for an owner that can't be reached.
    #[default]
    Waiting,
    /// With that owner.
    Comparing(NodeId),
    /// With all of them: to be made durable, and said.
    Compared,
}

/// A partition of this node's that is to be confirmed.
#[derive(Debug, Default)]
pub(super) struct Confirming {
    /// Up to this closing; zero: it has not begun.
    closed: Epoch,
    compared: BTreeSet<NodeId>,
    phase: Phase,
    /// Its place among those that are due.
    due: MonoUs,
}

impl Node {
    /// Which partitions are to be confirmed.
    pub(super) fn confirm_cluster(&mut self, step: &Step<'_>) {
        let now = step.now.mono_us;
        if self.gc.changes != self.state.changes {
            // Whoever looked before it began looked at other owners.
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

    /// Whether the next seal of a partition waits for this node's word, and it may say it.
    fn waits_for_me(&self, partition: PartitionId) -> bool {
        let (state, me) = (&self.state, self.me);
        let is_mine = state.sealers(partition).contains(&me) && !state.is_moving(partition);
        let is_alone = state.leftovers(partition).next().is_none();
        is_mine && is_alone && state.confirmed(partition, me) < state.closed().epoch
    }

    /// From the start, after a pause.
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

    /// When what was compared is made durable: as soon as no comparison goes on, or after a pause.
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

    /// Compares the partitions that are due, as long as more comparisons may begin.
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
            // That pair is compared in its turn just now.
            self.put_off_confirming(now, partition, true);
        }
    }

    /// A comparison has ended; without an end it was lost, or its epoch is over.
    pub(crate) fn seal_compared(&mut self, step: &Step<'_>, (partition, node): Pair, end: Option<End>) {
        let now = step.now.mono_us;
        let Some(one) = self.gc.confirming.get_mut(&partition) else { return };
        // It may be one of before a change.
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

    /// What was compared is durable, or not.
    pub(super) fn confirm_flushed(&mut self, now: MonoUs, partitions: Vec<(PartitionId, Epoch)>, done: bool) {
        self.gc.flushing = false;
        for (partition, closed) in partitions {
            let Some(one) = self.gc.confirming.get(&partition) else { continue };
            // It may have begun anew meanwhile.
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

    /// What this node confirms, of the earliest closing.
    pub(super) fn confirm_entry(&mut self, now: MonoUs) -> Option<Entry> {
        let bits = self.state.partition_bits;
        for partition in self.gc.held.clone() {
            // What the disk holds may be less than what was compared.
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
