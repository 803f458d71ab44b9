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

use super::acceptor::Acceptor;
use super::moves::Moves;
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::stats::HintDropped;
use crate::node::shared::view::NodeView;
use crate::port::Durability;
use crate::protocol::event::Effect;
use crate::protocol::job::{Hint, HintCount, HintId, HintJob, HintOutcome, HintWork, Job, JobId};
use crate::protocol::message::{Refused, Tag, WriteOutcome};
use alloc::boxed::Box;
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
enum DeliveryPhase {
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
    phase: DeliveryPhase,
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

/// What hinted handoff needs to deliver a hint to this node itself.
pub(crate) struct HintNeighbors<'a> {
    pub(crate) moves: &'a Moves,
    pub(crate) acceptor: &'a mut Acceptor,
}

/// The in-memory state of hinted handoff.
#[derive(Debug, Default)]
pub(crate) struct Hints {
    queues: BTreeMap<NodeId, HintQueue>,
    bytes: u64,
    count_state: CountState,
    /// The last hint that was counted, while further ones follow. No hint is removed until the count has ended.
    counted_upto: Option<HintId>,
    jobs: BTreeMap<JobId, HintJobFor>,
    /// For each hint in flight: its original target, and the node that it was sent to. They differ if the partition has
    /// moved.
    tags: BTreeMap<Tag, (NodeId, NodeId)>,
    needs_sync: NeedsSync,
}

impl Hints {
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

    /// The number and size of the pending hints for each owner, for status output.
    pub(crate) fn pending(&self) -> impl Iterator<Item = (NodeId, HintCount)> + '_ {
        self.queues.iter().filter(|(_, queue)| queue.pending.count > 0).map(|(owner, queue)| (*owner, queue.pending))
    }

    /// Returns the partitions whose hints were dropped since the last call.
    pub(crate) fn take_needs_sync(&mut self) -> NeedsSync {
        core::mem::take(&mut self.needs_sync)
    }

    /// Notes that an owner missed a write to a partition, so that anti-entropy repairs the partition. Keeps at most
    /// [`crate::model::limits::Limits::needs_sync_max`] such notes.
    pub(crate) fn note_needs_sync(&mut self, view: &NodeView, place: (NodeId, PartitionId, Epoch)) {
        let NeedsSync { places, everything } = &mut self.needs_sync;
        if places.len() < view.limits.needs_sync_max || places.contains(&place) {
            places.insert(place);
        } else {
            *everything = true;
        }
    }

    /// Counts a hint that is lost, and leaves the repair of its partition to anti-entropy.
    pub(crate) fn note_dropped(&mut self, cx: &mut NodeContext<'_>, id: &HintId, why: HintDropped) {
        cx.stats.hints_dropped[why as usize] += 1;
        self.note_needs_sync(cx.view, (id.owner, id.partition, id.epoch));
    }

    fn start_job(&mut self, cx: &mut NodeContext<'_>, purpose: HintJobFor, work: HintWork) {
        let job = cx.serial.job();
        self.jobs.insert(job, purpose);
        cx.out.push(Effect::Disk(Job::Hint(HintJob { job, work })));
    }

    /// Starts the disk job that stores a hint. Fails if the stored hints are too large, or too many hint jobs run.
    pub(crate) fn store(
        &mut self,
        cx: &mut NodeContext<'_>,
        hint: Hint,
        durability: Durability,
        waiter: HintWaiter,
    ) -> Result<(), Refused> {
        let Hint { id, counted, .. } = hint;
        let kept = HintMeta { id, bytes: hint.bytes(), counted };
        let total = self.bytes + kept.bytes;
        let max = cx.view.limits.hint_bytes_max;
        let of_one_max = cx.view.limits.hint_bytes_per_owner_max;
        let pending_bytes = self.queues.get(&id.owner).map_or(0, |queue| queue.pending.bytes);
        if pending_bytes + kept.bytes > of_one_max || total > max {
            return Err(Refused::HintsFull);
        }
        if self.jobs.len() >= cx.view.limits.disk_jobs_max {
            return Err(Refused::Busy);
        }
        let queue = self.queues.entry(id.owner).or_default();
        if queue.pending.count == 0 {
            queue.pending.oldest = id.written;
            queue.at = queue.at.max(cx.now.mono_us + cx.view.limits.hint_retry_ms * 1_000);
        }
        queue.pending.count += 1;
        queue.pending.counted += u64::from(counted);
        queue.pending.bytes += kept.bytes;
        queue.pending.oldest = queue.pending.oldest.min(id.written);
        queue.changing += 1;
        queue.grown = true;
        self.bytes = total;
        self.start_job(cx, HintJobFor::Keep(kept, waiter), HintWork::Keep(Box::new(hint), durability));
        Ok(())
    }

    fn on_stored(
        &mut self,
        cx: &mut NodeContext<'_>,
        meta: HintMeta,
        waiter: HintWaiter,
        outcome: &HintOutcome,
    ) -> Option<(HintWaiter, WriteOutcome)> {
        self.end_change(meta.id.owner);
        if *outcome == HintOutcome::Done {
            cx.stats.hints_kept += 1;
            cx.stats.hints_counted += u64::from(meta.counted);
            return Some((waiter, WriteOutcome::Stored));
        }
        self.forget(meta.id.owner, meta);
        match (waiter, outcome) {
            (HintWaiter::None, _) => {
                self.note_dropped(cx, &meta.id, HintDropped::Store);
                None
            }
            (_, HintOutcome::Refused(refused)) => Some((waiter, WriteOutcome::Refused(*refused))),
            _ => Some((waiter, WriteOutcome::Refused(Refused::Store))),
        }
    }

    /// Handles the outcome of a disk job on this node's stored hints. Returns the answer for a write that waited.
    pub(crate) fn on_job_done(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut HintNeighbors<'_>,
        job: JobId,
        outcome: HintOutcome,
    ) -> Option<(HintWaiter, WriteOutcome)> {
        let Some(purpose) = self.jobs.remove(&job) else { return impossible() };
        match (purpose, outcome) {
            (HintJobFor::Count, HintOutcome::Counted { counts, next }) => self.on_counted(cx, counts, next),
            (HintJobFor::Count, _) => {
                self.count_state = CountState::RetryAt(cx.now.mono_us + cx.view.limits.hint_retry_ms * 1_000);
            }
            (HintJobFor::Keep(kept, waiter), outcome) => return self.on_stored(cx, kept, waiter, &outcome),
            (HintJobFor::Load(owner), HintOutcome::Loaded { hints, damaged }) => {
                self.on_loaded(cx, neighbors, owner, hints, damaged)
            }
            (HintJobFor::Load(owner), _) => self.pause(cx, owner),
            (HintJobFor::Drop(owner, ids), outcome) => {
                self.end_change(owner);
                // If the store failed to remove the hints, they are delivered again.
                if outcome == HintOutcome::Done {
                    ids.into_iter().for_each(|kept| self.forget(owner, kept));
                }
            }
            (HintJobFor::Forget(owner), HintOutcome::Forgotten { more: false }) => self.on_removed(cx, owner),
            // Delete the next batch of hints that are addressed to a removed member. If the disk job fails, the
            // deletion resumes at the next change of the cluster state or at a restart.
            (HintJobFor::Forget(owner), HintOutcome::Forgotten { more: true }) => {
                self.start_job(cx, HintJobFor::Forget(owner), HintWork::Forget { owner });
            }
            (HintJobFor::Forget(owner), _) => {
                if let Some(queue) = self.queues.get_mut(&owner) {
                    queue.phase = DeliveryPhase::Idle;
                }
            }
        }
        None
    }

    fn end_change(&mut self, owner: NodeId) {
        if let Some(queue) = self.queues.get_mut(&owner) {
            queue.changing = queue.changing.saturating_sub(1);
        }
    }

    /// Adds the hints that were found on disk at startup to each owner's count of pending hints. A new hint counts
    /// twice if a later part finds it. The delivery that finds no more hints corrects that.
    fn on_counted(&mut self, cx: &mut NodeContext<'_>, counts: BTreeMap<NodeId, HintCount>, next: Option<HintId>) {
        self.counted_upto = next;
        self.count_state = if next.is_some() { CountState::NotStarted } else { CountState::Done };
        for (owner, HintCount { count, bytes, oldest, counted }) in counts {
            let pending = &mut self.queues.entry(owner).or_default().pending;
            pending.oldest = if pending.count == 0 { oldest } else { pending.oldest.min(oldest) };
            pending.count += count;
            pending.bytes += bytes;
            pending.counted += counted;
            self.bytes += bytes;
        }
        self.reconcile(cx);
    }

    /// Counts the stored hints once after startup. Also deletes the hints for a former member, once none of them is
    /// needed to back a sloppy quorum.
    fn reconcile(&mut self, cx: &mut NodeContext<'_>) {
        if self.count_state == CountState::NotStarted {
            self.count_state = CountState::Running;
            self.start_job(cx, HintJobFor::Count, HintWork::Count { after: self.counted_upto });
        }
        if self.counted_upto.is_some() {
            return;
        }
        let gone = |(owner, queue): (&NodeId, &HintQueue)| {
            let gone = !cx.view.state.members.contains_key(owner) && queue.pending.counted == 0;
            let gone = gone && matches!(queue.phase, DeliveryPhase::Idle | DeliveryPhase::Sent);
            gone.then_some(*owner)
        };
        let gone: Vec<NodeId> = self.queues.iter().filter_map(gone).collect();
        for owner in gone {
            self.window_lost(cx, owner);
            if let Some(queue) = self.queues.get_mut(&owner) {
                queue.phase = DeliveryPhase::Removing;
                self.start_job(cx, HintJobFor::Forget(owner), HintWork::Forget { owner });
            }
        }
    }

    fn on_removed(&mut self, cx: &mut NodeContext<'_>, owner: NodeId) {
        if cx.view.state.members.contains_key(&owner) {
            self.pause(cx, owner);
        } else if let Some(queue) = self.queues.remove(&owner) {
            self.bytes -= queue.pending.bytes;
            cx.stats.hints_dropped[HintDropped::Removed as usize] += queue.pending.count;
            // The member's successors have fetched in its region, where these writes may not have arrived by then.
            self.needs_sync.everything |= queue.pending.count > 0 && cx.view.state.regions.exist();
        }
    }

    /// Whether no hint is pending or in flight.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        let Hints { queues, bytes, jobs, tags, .. } = self;
        *bytes == 0 && jobs.is_empty() && tags.is_empty() && queues.values().all(|d| d.pending.count == 0)
    }

    /// Whether a leaving node must still deliver hints. For an unreachable owner, it waits only for the hints that
    /// counted towards a write quorum.
    pub(crate) fn delay_leaving(&self, view: &NodeView) -> bool {
        self.counted_upto.is_some()
            || self.pending().any(|(owner, pending)| pending.counted > 0 || view.is_linked(owner))
    }
}
