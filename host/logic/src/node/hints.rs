//! Hinted handoff: stores the writes that owners missed, and delivers them later (DDIA chapter 5; the Dynamo paper,
//! 4.6).
//!
//! The hints are in the store ([`crate::replica::hint`]). Memory holds only their counts and the batch that is being
//! sent. A hint counts as delivered once the owner has stored it durably. A hint that cannot be stored or delivered is
//! dropped. Its partition is then recorded in [`NeedsSync`], and anti-entropy repairs it.
//!
//! A hint that counts towards a sloppy quorum is never dropped silently. It is refused if there is no space, and
//! otherwise stays until an owner of the key has stored it.

mod delivery;
mod sloppy;

use super::requests::linger::Ending;
use super::{HintDropped, Kind, Node, Op, Step};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::MonoUs;
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::{Hint, HintCount, HintId, HintJob, HintOutcome, HintWork, Job, JobId};
use crate::protocol::message::{Refused, Tag, WriteOutcome};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// The partitions that need anti-entropy because this node dropped hints for them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NeedsSync {
    /// One entry for each dropped hint. An entry holds the owner that missed the write, the write's partition, and the
    /// write's epoch.
    pub places: BTreeSet<(NodeId, PartitionId, Epoch)>,
    /// Too many hints were dropped to list their partitions, so all partitions need anti-entropy.
    pub everything: bool,
}

/// The minimum number of hints per batch, even for a busy receiver. With fewer, a few hints that are always refused
/// could fill every batch and block the rest.
const WINDOW_MIN: usize = 8;

/// The state of hint delivery to one owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Phase {
    /// No hints are being delivered. The next delivery starts at `HintQueue::at` or later.
    #[default]
    Idle,
    /// Delivery is waiting for the next batch of hints to be read from disk.
    Loading,
    /// A batch of hints was sent, and is not fully answered yet.
    Sent,
    /// The owner has left the cluster, and a disk job removes the hints that were meant for that owner.
    Removing,
}

/// The metadata of a hint, without its key and value. It stays in memory while the hint is being stored or delivered.
#[derive(Clone, Copy, Debug)]
struct HintMeta {
    id: HintId,
    bytes: u64,
    /// Whether the hint counted as an acknowledgement in a sloppy quorum.
    counted: bool,
}

/// The sloppy write, if any, that waits for this node to store a hint.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HintWaiter {
    /// No write waits for the hint to be stored. The hint is dropped if it cannot be stored.
    None,
    /// A sloppy write for which this node is both the coordinator and a fallback node.
    Own(Tag),
    /// A sloppy write that a peer coordinates, and for which this node is a fallback node.
    Peer { node: NodeId, tag: Tag },
}

/// The delivery state of the hints for one owner.
#[derive(Debug, Default)]
struct HintQueue {
    pending: HintCount,
    phase: Phase,
    /// The next deadline of hint delivery. With hints in flight, it is their timeout. Otherwise delivery resumes at
    /// this time.
    at: MonoUs,
    /// The last hint that was loaded in the current scan of the owner's stored hints.
    after: Option<HintId>,
    /// The hints in flight.
    sent: BTreeMap<Tag, HintMeta>,
    /// Hints that were delivered or dropped, and must still be removed from the store.
    finished: Vec<HintMeta>,
    /// A hint of the current batch was refused or lost. Delivery pauses, and a later scan retries the hint.
    pause: bool,
    /// The number of unfinished jobs that add or remove hints.
    changing: usize,
    /// Whether new hints were stored since the last disk read of hints began. That read may have missed the new hints.
    grown: bool,
    /// The owner refused a hint of the current batch with `Busy`.
    busy: bool,
    /// A smaller batch size for hint delivery, used after the owner answered that it is busy. Zero: use the normal
    /// size.
    window: usize,
}

/// The purpose of a pending disk read or write of hinted handoff.
#[derive(Debug)]
enum HintJobFor {
    Count,
    Keep(HintMeta, HintWaiter),
    Load(NodeId),
    Drop(NodeId, Vec<HintMeta>),
    Forget(NodeId),
}

/// The progress of counting, at startup, the hints that are already in the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum CountState {
    #[default]
    NotStarted,
    Running,
    /// Counting the stored hints failed, and is retried at this time.
    RetryAt(MonoUs),
    Done,
}

/// The in-memory state of hinted handoff.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    queues: BTreeMap<NodeId, HintQueue>,
    bytes: u64,
    count_state: CountState,
    jobs: BTreeMap<JobId, HintJobFor>,
    /// For each hint in flight: its original target, and the node that it was sent to. They differ if the partition has
    /// moved.
    tags: BTreeMap<Tag, (NodeId, NodeId)>,
    needs_sync: NeedsSync,
}

impl Hints {
    fn next_wake(&self, is_deliverable: impl Fn(NodeId, &HintCount) -> bool) -> Option<MonoUs> {
        let due = |(owner, queue): (&NodeId, &HintQueue)| match queue.phase {
            Phase::Idle => is_deliverable(*owner, &queue.pending).then_some(queue.at),
            Phase::Sent => Some(queue.at),
            Phase::Loading | Phase::Removing => None,
        };
        let count = if let CountState::RetryAt(at) = self.count_state { Some(at) } else { None };
        self.queues.iter().filter_map(due).chain(count).min()
    }

    /// The number of unfinished hint jobs.
    pub(crate) fn jobs(&self) -> usize {
        self.jobs.len()
    }

    /// Subtracts a hint from the count and the size of an owner's pending hints.
    fn forget(&mut self, owner: NodeId, HintMeta { bytes, counted, .. }: HintMeta) {
        let Some(queue) = self.queues.get_mut(&owner) else { return };
        queue.pending.count = queue.pending.count.saturating_sub(1);
        queue.pending.counted = queue.pending.counted.saturating_sub(u64::from(counted)).min(queue.pending.count);
        let bytes = if queue.pending.count == 0 { queue.pending.bytes } else { bytes.min(queue.pending.bytes) };
        queue.pending.bytes -= bytes;
        self.bytes -= bytes;
    }
}

impl Node {
    /// The number and size of the pending hints for each owner, for status output.
    pub fn hints(&self) -> impl Iterator<Item = (NodeId, HintCount)> + '_ {
        self.hints
            .queues
            .iter()
            .filter(|(_, queue)| queue.pending.count > 0)
            .map(|(owner, queue)| (*owner, queue.pending))
    }

    /// Returns the partitions whose hints were dropped since the last call.
    pub fn take_needs_sync(&mut self) -> NeedsSync {
        core::mem::take(&mut self.hints.needs_sync)
    }

    /// Notes that an owner missed a write to a partition, so that anti-entropy repairs the partition. Keeps at most
    /// [`crate::model::limits::Limits::needs_sync_max`] such notes.
    pub(crate) fn note_needs_sync(&mut self, place: (NodeId, PartitionId, Epoch)) {
        let NeedsSync { places, everything } = &mut self.hints.needs_sync;
        if places.len() < self.limits.needs_sync_max || places.contains(&place) {
            places.insert(place);
        } else {
            *everything = true;
        }
    }

    fn hint_dropped(&mut self, id: &HintId, why: HintDropped) {
        self.stats.hints_dropped[why as usize] += 1;
        self.note_needs_sync((id.owner, id.partition, id.epoch));
    }

    fn hint_job(&mut self, step: &mut Step<'_>, purpose: HintJobFor, work: HintWork) {
        let job = self.serial.job();
        self.hints.jobs.insert(job, purpose);
        step.out.push(Effect::Disk(Job::Hint(HintJob { job, work })));
    }

    /// Stores a hint for each owner that neither acknowledged a finished write nor refused it permanently.
    pub(crate) fn create_hints(&mut self, step: &mut Step<'_>, tag: Tag, ending: Ending) {
        let Some(Op { kind: Kind::Write { op, .. }, .. }) = self.ops.get(&tag) else { return };
        // Store hints only if at least one node acknowledged the write, or if the write timed out. A write that timed
        // out may still have been stored.
        let unacked = op.holders() == 0 && ending != Ending::Deadline;
        if unacked || op.lacks_dot() || op.owners_needing_hints().next().is_none() {
            return;
        }
        let (key, version, superseded) = (op.key.clone(), op.version.clone(), op.superseded.clone());
        // If this node is an owner and its local write is still pending, it needs no hint. The local write will still
        // complete.
        let still = op.unanswered().any(|o| o == self.me);
        // Store no hint for a removed member. This node may already have deleted that member's hints, so a new hint
        // would stay on disk.
        let needs_hint = |o: &NodeId| self.state.members.contains_key(o) && (*o != self.me || !still);
        let missing: Vec<NodeId> = op.owners_needing_hints().filter(needs_hint).collect();
        for owner in missing {
            let id = self.hint_id(owner, &key, &version);
            let hint =
                Hint { id, key: key.clone(), version: version.clone(), superseded: superseded.clone(), counted: false };
            if owner == self.me {
                self.hint_dropped(&id, HintDropped::Store);
            } else if self.store_hint(step, hint, Durability::Os, HintWaiter::None).is_err() {
                self.hint_dropped(&id, HintDropped::NoSpace);
            }
        }
    }

    /// Starts the disk job that stores a hint. Fails if the stored hints are too large, or too many hint jobs run.
    pub(crate) fn store_hint(
        &mut self,
        step: &mut Step<'_>,
        hint: Hint,
        durability: Durability,
        waiter: HintWaiter,
    ) -> Result<(), Refused> {
        let Hint { id, counted, .. } = hint;
        let kept = HintMeta { id, bytes: hint.bytes(), counted };
        let total = self.hints.bytes + kept.bytes;
        let (max, of_one_max) = (self.limits.hint_bytes_max, self.limits.hint_bytes_per_owner_max);
        let pending_bytes = self.hints.queues.get(&id.owner).map_or(0, |queue| queue.pending.bytes);
        if pending_bytes + kept.bytes > of_one_max || total > max {
            return Err(Refused::HintsFull);
        }
        if self.hints.jobs.len() >= self.limits.disk_jobs_max {
            return Err(Refused::Busy);
        }
        let queue = self.hints.queues.entry(id.owner).or_default();
        if queue.pending.count == 0 {
            queue.pending.oldest = id.written;
            queue.at = queue.at.max(step.now.mono_us + self.limits.hint_retry_ms * 1_000);
        }
        queue.pending.count += 1;
        queue.pending.counted += u64::from(counted);
        queue.pending.bytes += kept.bytes;
        queue.pending.oldest = queue.pending.oldest.min(id.written);
        queue.changing += 1;
        queue.grown = true;
        self.hints.bytes = total;
        self.hint_job(step, HintJobFor::Keep(kept, waiter), HintWork::Keep(hint, durability));
        Ok(())
    }

    fn on_hint_stored(
        &mut self,
        step: &mut Step<'_>,
        on_hint_stored: HintMeta,
        waiter: HintWaiter,
        outcome: &HintOutcome,
    ) {
        self.hint_change_done(on_hint_stored.id.owner);
        if *outcome == HintOutcome::Done {
            self.stats.hints_kept += 1;
            self.stats.hints_counted += u64::from(on_hint_stored.counted);
            self.answer_store_hint(step, waiter, WriteOutcome::Stored);
            return;
        }
        self.hints.forget(on_hint_stored.id.owner, on_hint_stored);
        match (waiter, outcome) {
            (HintWaiter::None, _) => self.hint_dropped(&on_hint_stored.id, HintDropped::Store),
            (_, HintOutcome::Refused(refused)) => self.answer_store_hint(step, waiter, WriteOutcome::Refused(*refused)),
            _ => self.answer_store_hint(step, waiter, WriteOutcome::Refused(Refused::Store)),
        }
    }

    /// Handles the outcome of a disk job on this node's stored hints.
    pub(crate) fn hint_job_done(&mut self, step: &mut Step<'_>, job: JobId, outcome: HintOutcome) {
        let Some(purpose) = self.hints.jobs.remove(&job) else { return impossible() };
        match (purpose, outcome) {
            (HintJobFor::Count, HintOutcome::Counted(counts)) => self.hints_counted(step, counts),
            (HintJobFor::Count, _) => {
                self.hints.count_state = CountState::RetryAt(step.now.mono_us + self.limits.hint_retry_ms * 1_000);
            }
            (HintJobFor::Keep(kept, waiter), outcome) => self.on_hint_stored(step, kept, waiter, &outcome),
            (HintJobFor::Load(owner), HintOutcome::Loaded { hints, damaged }) => {
                self.on_hints_loaded(step, owner, hints, damaged)
            }
            (HintJobFor::Load(owner), _) => self.pause_hints(step, owner),
            (HintJobFor::Drop(owner, ids), outcome) => {
                self.hint_change_done(owner);
                // If the store failed to remove the hints, they are delivered again.
                if outcome == HintOutcome::Done {
                    ids.into_iter().for_each(|kept| self.hints.forget(owner, kept));
                }
            }
            (HintJobFor::Forget(owner), HintOutcome::Forgotten { more: false }) => self.on_hints_removed(step, owner),
            // Delete the next batch of hints that are addressed to a removed member. If the disk job fails, the
            // deletion resumes at the next change of the cluster state or at a restart.
            (HintJobFor::Forget(owner), HintOutcome::Forgotten { more: true }) => {
                self.hint_job(step, HintJobFor::Forget(owner), HintWork::Forget { owner });
            }
            (HintJobFor::Forget(owner), _) => {
                if let Some(queue) = self.hints.queues.get_mut(&owner) {
                    queue.phase = Phase::Idle;
                }
            }
        }
    }

    fn hint_change_done(&mut self, owner: NodeId) {
        if let Some(queue) = self.hints.queues.get_mut(&owner) {
            queue.changing = queue.changing.saturating_sub(1);
        }
    }

    /// Adds the hints that were found on disk at startup to each owner's count of pending hints. They are counted
    /// before any new hint is stored, so no hint counts twice.
    fn hints_counted(&mut self, step: &mut Step<'_>, counts: BTreeMap<NodeId, HintCount>) {
        self.hints.count_state = CountState::Done;
        for (owner, HintCount { count, bytes, oldest, counted }) in counts {
            let pending = &mut self.hints.queues.entry(owner).or_default().pending;
            pending.oldest = if pending.count == 0 { oldest } else { pending.oldest.min(oldest) };
            pending.count += count;
            pending.bytes += bytes;
            pending.counted += counted;
            self.hints.bytes += bytes;
        }
        self.reconcile_hints(step);
    }

    /// Counts the stored hints once after startup. Also deletes the hints for a former member, once none of them is
    /// needed to back a sloppy quorum.
    pub(crate) fn reconcile_hints(&mut self, step: &mut Step<'_>) {
        if self.hints.count_state == CountState::NotStarted {
            self.hints.count_state = CountState::Running;
            self.hint_job(step, HintJobFor::Count, HintWork::Count);
        }
        let gone = |(owner, queue): (&NodeId, &HintQueue)| {
            let gone = !self.state.members.contains_key(owner) && queue.pending.counted == 0;
            let gone = gone && matches!(queue.phase, Phase::Idle | Phase::Sent);
            gone.then_some(*owner)
        };
        let gone: Vec<NodeId> = self.hints.queues.iter().filter_map(gone).collect();
        for owner in gone {
            self.window_lost(step, owner);
            if let Some(queue) = self.hints.queues.get_mut(&owner) {
                queue.phase = Phase::Removing;
                self.hint_job(step, HintJobFor::Forget(owner), HintWork::Forget { owner });
            }
        }
    }

    fn on_hints_removed(&mut self, step: &mut Step<'_>, owner: NodeId) {
        if self.state.members.contains_key(&owner) {
            self.pause_hints(step, owner);
        } else if let Some(queue) = self.hints.queues.remove(&owner) {
            self.hints.bytes -= queue.pending.bytes;
            self.stats.hints_dropped[HintDropped::Removed as usize] += queue.pending.count;
        }
    }

    /// Whether no hint is pending or in flight.
    #[cfg(test)]
    pub(crate) fn has_no_hints(&self) -> bool {
        let Hints { queues, bytes, jobs, tags, .. } = &self.hints;
        *bytes == 0 && jobs.is_empty() && tags.is_empty() && queues.values().all(|d| d.pending.count == 0)
    }
}
