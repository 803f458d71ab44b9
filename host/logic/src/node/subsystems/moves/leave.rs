//! Retains and then drops the records of partitions that this node has handed over to their new owners.

use super::{JobPurpose, MoveNeighbors, Moves, Outgoing, Survey};
use crate::cluster::MemberState;
use crate::model::id::{NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::view::NodeView;
use crate::port::FreeSpace;
use crate::protocol::job::{KeyspaceFilter, MoveOutcome, MoveWork};
use crate::replica::moves::{MoveDirection, Phase};
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::take;

/// How often the node checks its free disk space while it retains handed-over partitions.
const SPACE_CHECK_US: MonoUs = 1_000_000;

/// Partitions that this node has handed over but still keeps on disk for the retention period.
///
/// There may be thousands for a long time. So they are separate from the active moves, which the node scans at every
/// step.
#[derive(Debug, Default)]
pub(super) struct KeptPartitions {
    outgoing: BTreeMap<PartitionId, Outgoing>,
    /// A lower bound on the time at which the next handed-over partition is due for deletion.
    until: MonoUs,
    /// When to check the free disk space next.
    check_at: MonoUs,
}

impl KeptPartitions {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&PartitionId, &Outgoing)> {
        self.outgoing.iter()
    }

    pub(super) fn contains(&self, partition: PartitionId) -> bool {
        self.outgoing.contains_key(&partition)
    }

    pub(super) fn retain(&mut self, stays: impl FnMut(&PartitionId, &mut Outgoing) -> bool) {
        self.outgoing.retain(stays);
    }

    /// When this node must next delete a handed-over partition, or check the free disk space.
    pub(super) fn wake(&self) -> Option<MonoUs> {
        (!self.outgoing.is_empty()).then_some(self.until.min(self.check_at))
    }

    fn keep(&mut self, now: MonoUs, partition: PartitionId, until: MonoUs, mut out: Outgoing) {
        if self.outgoing.is_empty() {
            self.until = until;
            self.check_at = now;
        }
        // If the partition's deletion is already scheduled, keep that time. Otherwise the retry of a failed deletion
        // would wait for another full retention period.
        self.until = self.until.min(*out.kept_until.get_or_insert(until));
        out.progress.phase = Phase::Kept;
        self.outgoing.insert(partition, out);
    }

    fn make_all_due(&mut self, now: MonoUs) {
        self.until = now;
        self.outgoing.values_mut().for_each(|out| out.kept_until = Some(now));
    }

    /// Removes and returns the handed-over partitions that are due for deletion.
    fn due(&mut self, now: MonoUs) -> BTreeMap<PartitionId, Outgoing> {
        if self.outgoing.is_empty() || now < self.until {
            return BTreeMap::new();
        }
        let is_due = |(_, out): &(PartitionId, Outgoing)| out.kept_until.is_none_or(|until| until <= now);
        let (mut due, kept): (BTreeMap<_, _>, _) = take(&mut self.outgoing).into_iter().partition(is_due);
        self.outgoing = kept;
        self.until = self.outgoing.values().filter_map(|out| out.kept_until).min().unwrap_or(MonoUs::MAX);
        due.values_mut().for_each(|out| out.progress.phase = Phase::Due);
        due
    }
}

impl Moves {
    /// Whether this node is known to store only records that it owns.
    pub(crate) fn stores_only_owned(&self) -> bool {
        self.survey == Survey::Known
            && self.outgoing.is_empty()
            && self.kept.outgoing.is_empty()
            && self.jobs.is_empty()
    }

    /// Whether this node is known to have handed over all records that it does not own.
    pub(super) fn has_handed_over(&self) -> bool {
        let given = |one: &Outgoing| one.progress.phase == Phase::Due;
        self.survey == Survey::Known && self.outgoing.values().all(given) && self.jobs.is_empty()
    }

    /// Whether this node is deleting `partition` from the keyspaces whose replication factor is `copies`. No other work
    /// may access those records during the deletion.
    pub(crate) fn is_dropping(&self, partition: PartitionId, copies: u8) -> bool {
        let drops = |out: &&Outgoing| out.progress.phase == Phase::Dropping;
        self.outgoing
            .get(&partition)
            .filter(drops)
            .is_some_and(|out| out.only.as_ref().is_none_or(|only| copies < only.below))
    }

    /// Returns the next step of a partition's handover: a replication factor, and the owners that still need the
    /// keyspaces with that factor. The lowest factor goes first.
    pub(super) fn pending_targets(&self, view: &NodeView, partition: PartitionId) -> Option<(u8, Vec<NodeId>)> {
        self.outgoing.get(&partition)?.copies.iter().find_map(|(copies, given)| {
            let (owners, needed) = Self::targets(view, partition, *copies);
            let (done, open): (Vec<NodeId>, Vec<NodeId>) = owners.iter().partition(|owner| given.contains(owner));
            (done.len() < needed).then_some((*copies, open))
        })
    }

    /// Schedules the delayed deletion of a handed-over partition. If this node regains the partition before the
    /// deletion, the node only needs to fetch the writes that it has missed.
    pub(super) fn retain(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId) {
        let now = cx.now.mono_us;
        let keep = cx.view.limits.move_keep_ms * 1_000;
        // Add up to 25% of jitter per node, so that nodes delete partitions at different times. A deletion keeps the
        // storage engine busy, and would slow down quorums if all owners ran one at once.
        let jitter = cx.view.seed % (keep / 4).max(1);
        if let Some(out) = self.outgoing.remove(&partition) {
            self.kept.keep(now, partition, now + keep + jitter, out);
        }
        if self.keeps_nothing {
            self.kept.make_all_due(now);
        }
        self.drop_due(cx);
    }

    /// Starts a check of the free disk space, if one is due and this node still keeps handed-over partitions. If space
    /// is low, it deletes them early.
    pub(super) fn check_space(&mut self, cx: &mut NodeContext<'_>) {
        let now = cx.now.mono_us;
        if !self.kept.outgoing.is_empty() && self.kept.check_at <= now {
            self.kept.check_at = now + SPACE_CHECK_US;
            self.start_job(cx, JobPurpose::CheckSpace, MoveWork::CheckSpace);
        }
    }

    /// Makes all handed-over partitions due for deletion if the disk is so full that client writes are refused, or soon
    /// will be.
    pub(super) fn on_space_checked(&mut self, now: MonoUs, outcome: &MoveOutcome) {
        if matches!(outcome, MoveOutcome::Space(FreeSpace::Low | FreeSpace::Exhausted)) {
            self.kept.make_all_due(now);
        }
    }

    /// Deletes each partition as soon as it is handed over, until the next change begins. Its records are outdated, and
    /// another resolver could prefer them if this node became an owner again.
    pub(crate) fn drop_kept(&mut self, cx: &mut NodeContext<'_>) {
        self.keeps_nothing = true;
        self.kept.make_all_due(cx.now.mono_us);
        self.drop_due(cx);
    }

    /// Deletes the next handed-over partition whose retention has ended. Deletions make the storage engine rewrite
    /// nearby data, so they run one at a time, in key order.
    ///
    /// A leaving node skips them, because its data directory won't be used again.
    pub(super) fn drop_due(&mut self, cx: &mut NodeContext<'_>) {
        let now = cx.now.mono_us;
        self.outgoing.extend(self.kept.due(now));
        // Delete nothing until this node has listed the partitions on its disk. The listing may reveal that a partition
        // still has records of other keyspaces that must be handed over first.
        let is_known = self.survey == Survey::Known;
        let is_busy = self.outgoing.values().any(|one| one.progress.phase == Phase::Dropping);
        if !is_known || is_busy || self.is_departing(cx.view) {
            return;
        }
        let due =
            |(partition, one): (&PartitionId, &Outgoing)| (one.progress.phase == Phase::Due).then_some(*partition);
        while let Some(partition) = self.outgoing.iter().find_map(due) {
            if self.pending_targets(cx.view, partition).is_some() {
                // The partition's owners have changed since the handover. Too few of the current owners have this
                // node's records, so don't delete the records yet.
                self.postpone(cx.view, now, partition, MoveDirection::Out, None);
                continue;
            }
            self.set_phase(MoveDirection::Out, partition, Phase::Dropping);
            let narrower = |below| cx.view.state.all_copies_max().filter(move |(_, copies)| *copies < below);
            let only = self
                .owned
                .get(&partition)
                .map(|below| KeyspaceFilter { below: *below, keyspaces: narrower(*below).map(|(id, _)| id).collect() });
            let drop_barrier = cx.serial.last_job();
            self.outgoing.entry(partition).and_modify(|one| (one.only, one.drop_barrier) = (only, drop_barrier));
            self.drop_next_batch(cx, partition, Bytes::new());
            return;
        }
    }

    /// Whether both hold: this node is leaving the cluster or has left it, and the node owns no partition.
    pub(super) fn is_departing(&self, view: &NodeView) -> bool {
        let member = view.state.members.get(&view.me);
        member.is_none_or(|member| member.state == MemberState::Leaving) && self.owned.is_empty()
    }

    pub(super) fn drop_next_batch(&mut self, cx: &mut NodeContext<'_>, partition: PartitionId, after: Bytes) {
        let Some(only) = self.outgoing.get(&partition).map(|one| one.only.clone()) else { return };
        self.start_job(cx, JobPurpose::Drop(partition), MoveWork::Drop { partition, only, after });
    }

    /// Runs after this node has deleted the records of a partition that it no longer owns, in some or all keyspaces.
    pub(super) fn on_dropped(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn MoveNeighbors,
        partition: PartitionId,
    ) {
        let now = cx.now.mono_us;
        let gone = self.outgoing.remove(&partition);
        if gone.as_ref().is_some_and(|out| out.only.is_none()) {
            neighbors.on_partition_dropped(cx, self, partition);
        }
        let leaves = |out: Outgoing| out.only.is_some() && self.loss_barrier > out.drop_barrier;
        if self.survey == Survey::Running || gone.is_some_and(leaves) {
            // Restart the search for records to hand over. A running search may still report the records just deleted.
            // And during a deletion in only some keyspaces, this node may have lost the partition in others.
            self.jobs.retain(|_, whose| !matches!(whose, JobPurpose::Survey));
            self.survey = Survey::Due(now);
        } else if self.survey == Survey::Known && self.outgoing.is_empty() && self.kept.outgoing.is_empty() {
            // Everything seems handed over, but search the disk again to confirm it. The last search may have missed a
            // partition because of a wrong anti-entropy digest.
            self.survey = Survey::Due(now + cx.view.limits.move_retry_ms * 1_000);
        }
        self.drop_due(cx);
    }

    /// Schedules a handover for the records on disk that this node does not own. `held` lists what is on disk, as pairs
    /// of partition and replication factor.
    pub(crate) fn schedule_handovers(&mut self, cx: &NodeContext<'_>, held: Vec<(PartitionId, u8)>) {
        let now = cx.now.mono_us;
        let barrier = cx.serial.last_job();
        let Moves { owned, outgoing, kept, .. } = self;
        for (partition, copies) in held {
            let is_owned = owned.get(&partition).is_some_and(|least| *least <= copies);
            if is_owned || kept.outgoing.get(&partition).is_some_and(|out| out.copies.contains_key(&copies)) {
                continue;
            }
            let known = kept.outgoing.remove(&partition);
            let out = outgoing.entry(partition).or_insert_with(|| known.unwrap_or_else(|| Outgoing::new(now)));
            if let Entry::Vacant(unseen) = out.copies.entry(copies) {
                unseen.insert(BTreeSet::new());
                out.barrier = barrier;
                out.kept_until = None;
                if matches!(out.progress.phase, Phase::Kept | Phase::Due) {
                    out.progress.phase = Phase::Waiting;
                    out.progress.at = now;
                }
            }
        }
    }
}
