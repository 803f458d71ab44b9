//! What is here of partitions that others own: who must have it, how long it is kept, and how it is dropped.

use super::{For, Moves, Out, Survey, Way};
use crate::cluster::Standing;
use crate::model::id::{NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::{Node, Step};
use crate::port::FreeSpace;
use crate::protocol::job::{MoveOutcome, MoveWork, Narrow};
use crate::replica::moves::Phase;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::take;

/// How often it is looked whether the disk has room for what is kept.
const ROOM_EVERY_US: MonoUs = 1_000_000;

/// Partitions whose owners hold all that is here of them. A node may keep thousands for long, and asks at each step
/// what comes next: so they are apart from those that something is done with.
#[derive(Debug, Default)]
pub(super) struct Kept {
    outs: BTreeMap<PartitionId, Out>,
    /// Nobody's time is over before this.
    until: MonoUs,
    /// When to look how much room there is.
    look_at: MonoUs,
}

impl Kept {
    pub(super) fn iter(&self) -> impl Iterator<Item = (&PartitionId, &Out)> {
        self.outs.iter()
    }

    pub(super) fn retain(&mut self, stays: impl FnMut(&PartitionId, &mut Out) -> bool) {
        self.outs.retain(stays);
    }

    /// When something has to be done.
    pub(super) fn wake(&self) -> Option<MonoUs> {
        (!self.outs.is_empty()).then_some(self.until.min(self.look_at))
    }

    fn keep(&mut self, now: MonoUs, partition: PartitionId, until: MonoUs, mut out: Out) {
        if self.outs.is_empty() {
            (self.until, self.look_at) = (until, now);
        }
        // One whose drop has failed does not wait once more.
        self.until = self.until.min(*out.kept_until.get_or_insert(until));
        out.progress.phase = Phase::Kept;
        self.outs.insert(partition, out);
    }

    /// Takes out those whose time is over.
    fn due(&mut self, now: MonoUs) -> BTreeMap<PartitionId, Out> {
        if self.outs.is_empty() || now < self.until {
            return BTreeMap::new();
        }
        let is_due = |(_, out): &(PartitionId, Out)| out.kept_until.is_none_or(|until| until <= now);
        let (mut due, kept): (BTreeMap<_, _>, _) = take(&mut self.outs).into_iter().partition(is_due);
        self.outs = kept;
        self.until = self.outs.values().filter_map(|out| out.kept_until).min().unwrap_or(MonoUs::MAX);
        due.values_mut().for_each(|out| out.progress.phase = Phase::Due);
        due
    }
}

impl Moves {
    /// Whether it is known that nothing is here of what this node does not own.
    pub(crate) fn is_rid(&self) -> bool {
        self.survey == Survey::Known && self.outs.is_empty() && self.kept.outs.is_empty() && self.jobs.is_empty()
    }

    /// Whether it is known that owners hold all that is here and not this node's.
    pub(super) fn has_given(&self) -> bool {
        let given = |one: &Out| one.progress.phase == Phase::Due;
        self.survey == Survey::Known && self.outs.values().all(given) && self.jobs.is_empty()
    }

    /// Whether what is here of a partition, of keyspaces of so many copies, is being removed: nothing else may touch it
    /// then.
    pub(crate) fn drops(&self, partition: PartitionId, copies: u8) -> bool {
        let drops = |out: &&Out| out.progress.phase == Phase::Dropping;
        self.outs
            .get(&partition)
            .filter(drops)
            .is_some_and(|out| out.only.as_ref().is_none_or(|only| copies < only.below))
    }
}

impl Node {
    /// Owners that are yet to be given what is here of a partition, of keyspaces of so many copies.
    pub(super) fn lacking(&self, partition: PartitionId) -> Option<(u8, Vec<NodeId>)> {
        self.moves.outs.get(&partition)?.copies.iter().find_map(|(copies, given)| {
            let (owners, needed) = self.heirs(partition, *copies);
            let (done, open): (Vec<NodeId>, Vec<NodeId>) = owners.iter().partition(|owner| given.contains(owner));
            (done.len() < needed).then_some((*copies, open))
        })
    }

    /// Its owners hold what is here of a partition. It stays for a while: should this node own it again, as when a
    /// change is taken back, it fetches only what was written meanwhile.
    pub(super) fn given(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let (now, keep) = (step.now.mono_us, self.limits.move_keep_ms * 1_000);
        // Up to a quarter longer, each node for itself: engines are busy after drops, and a quorum needs some that are
        // not.
        let longer = self.seed % (keep / 4).max(1);
        if let Some(out) = self.moves.outs.remove(&partition) {
            self.moves.kept.keep(now, partition, now + keep + longer, out);
        }
        self.drop_due(step);
    }

    /// Looks whether the disk has room for what is kept.
    pub(super) fn look_for_room(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        if !self.moves.kept.outs.is_empty() && self.moves.kept.look_at <= now {
            self.moves.kept.look_at = now + ROOM_EVERY_US;
            self.move_job(step, For::Room, MoveWork::Room);
        }
    }

    /// Where clients are refused, or soon will be, what others hold goes now.
    pub(super) fn make_room(&mut self, now: MonoUs, outcome: &MoveOutcome) {
        if matches!(outcome, MoveOutcome::Room(FreeSpace::Low | FreeSpace::Spent)) {
            self.moves.kept.until = now;
            self.moves.kept.outs.values_mut().for_each(|out| out.kept_until = Some(now));
        }
    }

    /// Drops the first partition that was kept for long enough, if none is being dropped. Engines rewrite what lies
    /// around removed keys: one partition after the other, that is a little at a time, and nothing twice.
    ///
    /// What a leaving node has goes with it: nobody lets its directory in again.
    pub(super) fn drop_due(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        self.moves.outs.extend(self.moves.kept.due(now));
        // More of a partition may have been lost since its owners were given what is here.
        let is_known = self.moves.survey == Survey::Known;
        let is_busy = self.moves.outs.values().any(|one| one.progress.phase == Phase::Dropping);
        if !is_known || is_busy || self.is_going() {
            return;
        }
        let due = |(partition, one): (&PartitionId, &Out)| (one.progress.phase == Phase::Due).then_some(*partition);
        while let Some(partition) = self.moves.outs.iter().find_map(due) {
            if self.lacking(partition).is_some() {
                // It has other owners since.
                self.put_off(now, partition, Way::Out, None);
                continue;
            }
            self.advance(Way::Out, partition, Phase::Dropping);
            let narrower = |below| self.state.all_copies_max().filter(move |(_, copies)| *copies < below);
            let only = self
                .moves
                .mine
                .get(&partition)
                .map(|below| Narrow { below: *below, keyspaces: narrower(*below).map(|(id, _)| id).collect() });
            let begun = self.serial.last_job();
            self.moves.outs.entry(partition).and_modify(|one| (one.only, one.begun) = (only, begun));
            self.drop_on(step, partition, Bytes::new());
            return;
        }
    }

    /// Whether this node is leaving, or has left, and owns nothing any more.
    pub(super) fn is_going(&self) -> bool {
        let member = self.state.members.get(&self.me);
        member.is_none_or(|member| member.standing == Standing::Leaving) && self.moves.mine.is_empty()
    }

    pub(super) fn drop_on(&mut self, step: &mut Step<'_>, partition: PartitionId, after: Bytes) {
        let Some(only) = self.moves.outs.get(&partition).map(|one| one.only.clone()) else { return };
        self.move_job(step, For::Drop(partition), MoveWork::Drop { partition, only, after });
    }

    /// Nothing is left of a partition, or of its narrower keyspaces.
    pub(super) fn dropped(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let now = step.now.mono_us;
        let gone = self.moves.outs.remove(&partition);
        if gone.as_ref().is_some_and(|out| out.only.is_none()) {
            self.gc.dropped(partition);
            // It may be this node's again, and is compared with nobody before it is marked.
            self.purge_cluster();
        }
        let leaves = |out: Out| out.only.is_some() && self.moves.lost > out.begun;
        if self.moves.survey == Survey::Asked || gone.is_some_and(leaves) {
            // The answer may still name it; or more of it was lost meanwhile, and is still here.
            self.moves.jobs.retain(|_, whose| !matches!(whose, For::Survey));
            self.moves.survey = Survey::Due(now);
        } else if self.moves.survey == Survey::Known && self.moves.outs.is_empty() && self.moves.kept.outs.is_empty() {
            // Where the sums lied, something may be left.
            self.moves.survey = Survey::Due(now + self.limits.move_retry_ms * 1_000);
        }
        self.drop_due(step);
    }

    /// What is here, and is not this node's.
    pub(crate) fn surveyed(&mut self, now: MonoUs, held: Vec<(PartitionId, u8)>) {
        let since = self.serial.last_job();
        let Moves { mine, outs, kept, .. } = &mut self.moves;
        for (partition, copies) in held {
            let is_mine = mine.get(&partition).is_some_and(|least| *least <= copies);
            if is_mine || kept.outs.get(&partition).is_some_and(|out| out.copies.contains_key(&copies)) {
                continue;
            }
            let known = kept.outs.remove(&partition);
            let out = outs.entry(partition).or_insert_with(|| known.unwrap_or_else(|| Out::new(now)));
            if let Entry::Vacant(unseen) = out.copies.entry(copies) {
                unseen.insert(BTreeSet::new());
                (out.since, out.kept_until) = (since, None);
                if matches!(out.progress.phase, Phase::Kept | Phase::Due) {
                    (out.progress.phase, out.progress.at) = (Phase::Waiting, now);
                }
            }
        }
    }
}
