//! Hinted handoff: stores the writes that owners missed, and delivers them later (DDIA chapter 5; the Dynamo paper,
//! 4.6).
//!
//! The hints are in the store ([`crate::replica::hint`]). Memory holds only their counts and the window of hints in
//! flight. A hint is delivered when the owner has stored it durably. A hint that cannot be stored or delivered is
//! dropped. Its partition is then recorded in [`NeedsSync`], and anti-entropy repairs it.
//!
//! A hint that counts towards a sloppy quorum is never dropped silently. It is refused if there is no space, and
//! otherwise stays until an owner of the key has stored it.

mod delivery;
mod sloppy;

use super::requests::linger::After;
use super::{HintDropped, Kind, Node, Op, Step};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::{Hint, HintCount, HintId, HintJob, HintOutcome, HintWork, Job, JobId};
use crate::protocol::message::{Refused, Tag, WriteOutcome};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The partitions in which owners lack writes whose hints were dropped. Anti-entropy must repair them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NeedsSync {
    /// Owner, partition, and the epoch of the writes.
    pub places: BTreeSet<(NodeId, PartitionId, Epoch)>,
    /// `places` overflowed, so all partitions need anti-entropy.
    pub everything: bool,
}

/// The smallest window for a busy owner. Hints that it always refuses must not block the others.
const WINDOW_MIN: usize = 8;

/// The state of the delivery to one owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    /// No delivery runs. The next one starts at `HintQueue::at` or later.
    #[default]
    Idle,
    /// The store reads the next window of hints.
    Loading,
    /// A window of hints is in flight.
    Sent,
    /// The owner has left the cluster, and the store removes its hints.
    Forgetting,
}

/// The part of a hint that stays in memory while the hint is being stored or delivered.
#[derive(Clone, Copy, Debug)]
struct Kept {
    id: HintId,
    bytes: u64,
    /// The hint counted towards a sloppy quorum.
    counted: bool,
}

/// The write that waits until a hint is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum KeepFor {
    /// No write waits. The hint is dropped if it cannot be stored.
    Nobody,
    /// A write that this node coordinates. This node is also its fallback node.
    Own(Tag),
    /// A write that a peer coordinates. This node is its fallback node.
    Peer { node: NodeId, tag: Tag },
}

/// The delivery state of the hints for one owner.
#[derive(Debug, Default)]
struct Debt {
    owed: HintCount,
    phase: Phase,
    /// In `Idle`, when to continue. In `Sent`, when to stop waiting for answers.
    at: MonoUs,
    /// The cursor of the current pass: the last hint that was loaded.
    after: Option<HintId>,
    /// The hints in flight.
    sent: BTreeMap<Tag, Kept>,
    /// Hints that were delivered or dropped, and must still be removed from the store.
    settled: Vec<Kept>,
    /// A hint of this window was refused or lost. Delivery pauses, and another pass follows.
    pause: bool,
    /// The number of unfinished jobs that add or remove hints.
    changing: usize,
    /// Hints were added after the last load started, so that load may have missed them.
    grown: bool,
    /// The owner refused a hint of this window with `Busy`.
    busy: bool,
    /// The reduced window size for an owner that was busy recently. Zero means the full window.
    window: usize,
}

/// The purpose of a hint job.
#[derive(Debug)]
enum For {
    Count,
    Keep(Kept, KeepFor),
    Load(NodeId),
    Drop(NodeId, Vec<Kept>),
    Forget(NodeId),
}

/// The progress of counting, at startup, the hints that are already in the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Counted {
    #[default]
    No,
    Asked,
    /// Counting failed, and is retried at this time.
    Again(MonoUs),
    Yes,
}

/// The in-memory state of hinted handoff.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    debts: BTreeMap<NodeId, Debt>,
    bytes: u64,
    counted: Counted,
    jobs: BTreeMap<JobId, For>,
    /// For each hint in flight: the owner that it was stored for, and its receiver. They differ if that owner has lost
    /// the partition.
    tags: BTreeMap<Tag, (NodeId, NodeId)>,
    needs_sync: NeedsSync,
}

impl Hints {
    fn next_wake(&self, is_payable: impl Fn(NodeId, &HintCount) -> bool) -> Option<MonoUs> {
        let due = |(owner, debt): (&NodeId, &Debt)| match debt.phase {
            Phase::Idle => is_payable(*owner, &debt.owed).then_some(debt.at),
            Phase::Sent => Some(debt.at),
            Phase::Loading | Phase::Forgetting => None,
        };
        let count = if let Counted::Again(at) = self.counted { Some(at) } else { None };
        self.debts.iter().filter_map(due).chain(count).min()
    }

    /// The number of unfinished hint jobs.
    pub(crate) fn jobs(&self) -> usize {
        self.jobs.len()
    }

    /// Subtracts a hint from the counts.
    fn forget(&mut self, owner: NodeId, Kept { bytes, counted, .. }: Kept) {
        let Some(debt) = self.debts.get_mut(&owner) else { return };
        debt.owed.count = debt.owed.count.saturating_sub(1);
        debt.owed.counted = debt.owed.counted.saturating_sub(u64::from(counted)).min(debt.owed.count);
        let bytes = if debt.owed.count == 0 { debt.owed.bytes } else { bytes.min(debt.owed.bytes) };
        debt.owed.bytes -= bytes;
        self.bytes -= bytes;
    }
}

impl Node {
    /// The number and size of the pending hints for each owner, for status output.
    pub fn hints(&self) -> impl Iterator<Item = (NodeId, HintCount)> + '_ {
        self.hints.debts.iter().filter(|(_, debt)| debt.owed.count > 0).map(|(owner, debt)| (*owner, debt.owed))
    }

    /// Returns the partitions whose hints were dropped since the last call.
    pub fn take_needs_sync(&mut self) -> NeedsSync {
        core::mem::take(&mut self.hints.needs_sync)
    }

    /// Records a partition for anti-entropy, up to [`crate::model::limits::Limits::needs_sync_max`] entries.
    fn note_needs_sync(&mut self, place: (NodeId, PartitionId, Epoch)) {
        let NeedsSync { places, everything } = &mut self.hints.needs_sync;
        if places.len() < self.limits.needs_sync_max || places.contains(&place) {
            places.insert(place);
        } else {
            *everything = true;
        }
    }

    fn hint_dropped(&mut self, id: &HintId, why: HintDropped) {
        self.figures.hints_dropped[why as usize] += 1;
        self.note_needs_sync((id.owner, id.partition, id.epoch));
    }

    fn hint_job(&mut self, step: &mut Step<'_>, whose: For, work: HintWork) {
        let job = self.serial.job();
        self.hints.jobs.insert(job, whose);
        step.out.push(Effect::Disk(Job::Hint(HintJob { job, work })));
    }

    /// Stores hints for a finished write: one for each owner that neither acknowledged it nor refused it permanently.
    pub(crate) fn owe(&mut self, step: &mut Step<'_>, tag: Tag, after: After) {
        let Some(Op { kind: Kind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        // A write that failed without any acknowledgement leaves no hints. After a timeout it does: its outcome is
        // unknown.
        let unacked = op.holders() == 0 && after != After::Deadline;
        if unacked || op.is_nameless() || op.owed().next().is_none() {
            return;
        }
        let (key, version, past) = (op.key.clone(), op.version.clone(), op.past.clone());
        // An unanswered local write will still complete, so it needs no hint.
        let still = op.unanswered().any(|o| o == self.me);
        // A removed member gets no hint, because the removal of its hints may already have run.
        let takes = |o: &NodeId| self.state.members.contains_key(o) && (*o != self.me || !still);
        let owed: Vec<NodeId> = op.owed().filter(takes).collect();
        for owner in owed {
            let id = self.hint_id(owner, &key, &version);
            let hint = Hint { id, key: key.clone(), version: version.clone(), past: past.clone(), counted: false };
            if owner == self.me {
                self.hint_dropped(&id, HintDropped::Store);
            } else if self.keep_hint(step, hint, Durability::Os, KeepFor::Nobody).is_err() {
                self.hint_dropped(&id, HintDropped::NoRoom);
            }
        }
    }

    /// Starts the job that stores a hint. Fails if the hints or their jobs have reached their limit.
    pub(crate) fn keep_hint(
        &mut self,
        step: &mut Step<'_>,
        hint: Hint,
        durability: Durability,
        whose: KeepFor,
    ) -> Result<(), Refused> {
        let Hint { id, counted, .. } = hint;
        let kept = Kept { id, bytes: hint.bytes(), counted };
        let total = self.hints.bytes + kept.bytes;
        let (max, of_one_max) = (self.limits.hint_bytes_max, self.limits.hint_bytes_per_owner_max);
        let owed_bytes = self.hints.debts.get(&id.owner).map_or(0, |debt| debt.owed.bytes);
        if owed_bytes + kept.bytes > of_one_max || total > max {
            return Err(Refused::HintsFull);
        }
        if self.hints.jobs.len() >= self.limits.disk_jobs_max {
            return Err(Refused::Busy);
        }
        let debt = self.hints.debts.entry(id.owner).or_default();
        if debt.owed.count == 0 {
            debt.owed.oldest = id.written;
            debt.at = debt.at.max(step.now.mono_us + self.limits.hint_retry_ms * 1_000);
        }
        debt.owed.count += 1;
        debt.owed.counted += u64::from(counted);
        debt.owed.bytes += kept.bytes;
        debt.owed.oldest = debt.owed.oldest.min(id.written);
        debt.changing += 1;
        debt.grown = true;
        self.hints.bytes = total;
        self.hint_job(step, For::Keep(kept, whose), HintWork::Keep(hint, durability));
        Ok(())
    }

    fn kept(&mut self, step: &mut Step<'_>, kept: Kept, whose: KeepFor, outcome: &HintOutcome) {
        self.changed(kept.id.owner);
        if *outcome == HintOutcome::Done {
            self.figures.hints_kept += 1;
            self.figures.hints_counted += u64::from(kept.counted);
            self.answer_keep(step, whose, WriteOutcome::Held);
            return;
        }
        self.hints.forget(kept.id.owner, kept);
        match (whose, outcome) {
            (KeepFor::Nobody, _) => self.hint_dropped(&kept.id, HintDropped::Store),
            (_, HintOutcome::Refused(refused)) => self.answer_keep(step, whose, WriteOutcome::Refused(*refused)),
            _ => self.answer_keep(step, whose, WriteOutcome::Refused(Refused::Store)),
        }
    }

    /// Handles the outcome of a hint job.
    pub(crate) fn hinted(&mut self, step: &mut Step<'_>, job: JobId, outcome: HintOutcome) {
        let Some(whose) = self.hints.jobs.remove(&job) else { return };
        match (whose, outcome) {
            (For::Count, HintOutcome::Counted(counts)) => self.hints_counted(step, counts),
            (For::Count, _) => {
                self.hints.counted = Counted::Again(step.now.mono_us + self.limits.hint_retry_ms * 1_000);
            }
            (For::Keep(kept, whose), outcome) => self.kept(step, kept, whose, &outcome),
            (For::Load(owner), HintOutcome::Loaded { hints, damaged }) => self.loaded(step, owner, hints, damaged),
            (For::Load(owner), _) => self.rest(step, owner),
            (For::Drop(owner, ids), outcome) => {
                self.changed(owner);
                // If the store failed to remove the hints, they are delivered again.
                if outcome == HintOutcome::Done {
                    ids.into_iter().for_each(|kept| self.hints.forget(owner, kept));
                }
            }
            (For::Forget(owner), HintOutcome::Forgotten { more: false }) => self.forgotten(step, owner),
            // Continue with the next batch. After a failure, the next cluster state or a restart resumes the removal.
            (For::Forget(owner), HintOutcome::Forgotten { more: true }) => {
                self.hint_job(step, For::Forget(owner), HintWork::Forget { owner });
            }
            (For::Forget(owner), _) => {
                if let Some(debt) = self.hints.debts.get_mut(&owner) {
                    debt.phase = Phase::Idle;
                }
            }
        }
    }

    fn changed(&mut self, owner: NodeId) {
        if let Some(debt) = self.hints.debts.get_mut(&owner) {
            debt.changing = debt.changing.saturating_sub(1);
        }
    }

    /// Adds the hints that the previous process left in the store. Hints of this process were stored after the count.
    fn hints_counted(&mut self, step: &mut Step<'_>, counts: BTreeMap<NodeId, HintCount>) {
        self.hints.counted = Counted::Yes;
        for (owner, HintCount { count, bytes, oldest, counted }) in counts {
            let owed = &mut self.hints.debts.entry(owner).or_default().owed;
            owed.oldest = if owed.count == 0 { oldest } else { owed.oldest.min(oldest) };
            owed.count += count;
            owed.bytes += bytes;
            owed.counted += counted;
            self.hints.bytes += bytes;
        }
        self.hints_of_members(step);
    }

    /// Counts the stored hints if that is still to do, and removes the hints of members that have left. Hints that
    /// counted towards a quorum are delivered first.
    pub(crate) fn hints_of_members(&mut self, step: &mut Step<'_>) {
        if self.hints.counted == Counted::No {
            self.hints.counted = Counted::Asked;
            self.hint_job(step, For::Count, HintWork::Count);
        }
        let gone = |(owner, debt): (&NodeId, &Debt)| {
            let gone = !self.state.members.contains_key(owner) && debt.owed.counted == 0;
            let gone = gone && matches!(debt.phase, Phase::Idle | Phase::Sent);
            gone.then_some(*owner)
        };
        let gone: Vec<NodeId> = self.hints.debts.iter().filter_map(gone).collect();
        for owner in gone {
            self.window_lost(step, owner);
            if let Some(debt) = self.hints.debts.get_mut(&owner) {
                debt.phase = Phase::Forgetting;
                self.hint_job(step, For::Forget(owner), HintWork::Forget { owner });
            }
        }
    }

    fn forgotten(&mut self, step: &mut Step<'_>, owner: NodeId) {
        if self.state.members.contains_key(&owner) {
            self.rest(step, owner);
        } else if let Some(debt) = self.hints.debts.remove(&owner) {
            self.hints.bytes -= debt.owed.bytes;
            self.figures.hints_dropped[HintDropped::Removed as usize] += debt.owed.count;
        }
    }

    /// Whether no hint is pending or in flight.
    #[cfg(test)]
    pub(crate) fn owes_nothing(&self) -> bool {
        let Hints { debts, bytes, jobs, tags, .. } = &self.hints;
        *bytes == 0 && jobs.is_empty() && tags.is_empty() && debts.values().all(|d| d.owed.count == 0)
    }
}
