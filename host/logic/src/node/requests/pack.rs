//! Serves the reads of a backup ([`crate::protocol::pack`]) as an owner.
//!
//! The owner first compares the partition with N - W other owners. Together they include one of any W owners that have
//! acknowledged a write. The owner remembers these comparisons, so the backup's further requests need none.

mod confirm;

use crate::cluster::Duty;
use crate::model::id::{NodeId, PartitionId};
use crate::model::impossible::impossible;
use crate::model::time::Hlc;
use crate::node::shared::context::context;
use crate::node::shared::jobs::JobFor;
use crate::node::subsystems::comparison::{FullComparisons, Pair, SyncPurpose};
use crate::node::{Client, Node, Op, OpKind, SHORT_RETRY_DIVISOR, Step, Waiter};
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, PackJob, PackOutcome};
use crate::protocol::message::Tag;
use crate::protocol::operation::Operation;
use crate::protocol::pack::{Pack, Packed};
use crate::protocol::reach::Reach;
use crate::protocol::request::Request;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

/// The maximum number of comparisons that a node remembers. A forgotten comparison is repeated.
const COMPARED_MAX: usize = 16_384;

/// A backup's request that waits for comparisons or for the disk.
#[derive(Debug)]
pub(crate) struct PackOp {
    pack: Pack,
    stage: PackStage,
    /// The page that was read, while linearizable reads confirm its records.
    confirming: Option<confirm::Confirming>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PackStage {
    Compare,
    Read,
    /// The records did not match their digests, so the writer thread reads them again.
    Recheck,
}

/// The comparisons that this node has finished for backups in the current epoch, each with the id of its attempt.
#[derive(Debug, Default)]
pub(crate) struct Packs {
    compared: BTreeSet<(u64, Pair)>,
    /// Whether a request has found no free slot for its comparison.
    awaits_slot: bool,
}

/// The comparisons that an owner still needs before it may answer.
struct ComparisonProgress {
    done: usize,
    needed: usize,
    /// The owners that were not compared yet.
    open: Vec<NodeId>,
}

impl Node {
    pub(crate) fn start_pack(&mut self, step: &mut Step<'_>, (waiter, deadline): Client, pack: &Pack) {
        let tag = self.next_tag();
        let op = PackOp { pack: pack.clone(), stage: PackStage::Compare, confirming: None };
        self.ops.insert(tag, Op { waiter, deadline, bytes: 0, kind: OpKind::Pack(Box::new(op)) });
        self.advance_pack(step, tag);
    }

    /// Returns the comparisons that `pack` still needs.
    ///
    /// # Errors
    /// If this node can't serve the request, however often it compares.
    fn comparison_progress(&self, pack: &Pack) -> Result<ComparisonProgress, OpError> {
        let Pack { attempt, span, without_regions, .. } = pack;
        let keyspace = self.view.keyspace(span.keyspace)?;
        // The backup would look complete, and would push out those that have the data.
        if self.view.state.losses.open.contains_key(&span.keyspace) {
            return Err(OpError::DataLost { keyspace: keyspace.name.clone() });
        }
        if let Some(snapshot) = pack.snapshot.filter(|epoch| !self.view.state.open_snapshots().open.contains(epoch)) {
            let closed = "the snapshot of the backup has closed. Run the backup again";
            return Err(if snapshot > self.view.state.epoch {
                OpError::NoOwner
            } else {
                OpError::Invalid(closed.into())
            });
        }
        let owners = self.view.state.owners_of(span.partition, span.keyspace);
        // No leader may be there to admit a node of the remaining regions.
        let duty = if without_regions.is_empty() { Duty::Represent } else { Duty::Count };
        let is_trusted = self.view.may_in(span.partition, duty) && self.view.state.has_living(self.view.me);
        if !is_trusted || !owners.read.contains(&self.view.me) {
            return Err(OpError::NoOwner);
        }
        // Scrub takes a damaged record out of the digests, so a backup would not even ask for it.
        if self.scrub.may_lack_writes_in(span.partition, self.view.state.partition_bits) {
            return Err(self.damage(span.partition));
        }
        let mut progress = ComparisonProgress { done: 0, needed: 0, open: Vec::new() };
        let is_compared = |owner: &NodeId| self.packs.compared.contains(&(*attempt, (span.partition, *owner)));
        let regions = &self.view.state.regions;
        let is_left_out = |owner| regions.get(regions.of(owner)).is_some_and(|it| without_regions.contains(&it.name));
        let region_width = self.view.owners(span.place(), Reach::Own).read.len();
        // Each region acknowledges writes alone. N - W + 1 of its owners overlap all its write quorums.
        for region in owners.read.chunks(region_width) {
            let others = region.iter().copied().filter(|owner| *owner != self.view.me);
            let others = others.filter(|owner| self.view.state.has_living(*owner) && !is_left_out(*owner));
            let (done, open): (Vec<NodeId>, Vec<NodeId>) = others.partition(is_compared);
            let overlapping = (region.len() + 1).saturating_sub(owners.w[0].min(owners.w[1]).into());
            let needed = overlapping.saturating_sub(region.contains(&self.view.me).into()).min(done.len() + open.len());
            progress.done += done.len().min(needed);
            progress.needed += needed;
            if done.len() < needed {
                progress.open.extend(open);
            }
        }
        Ok(progress)
    }

    /// Starts the next comparison for a backup's request, or its read if it needs no more comparisons.
    pub(crate) fn advance_pack(&mut self, step: &mut Step<'_>, tag: Tag) {
        let Some(Op { kind: OpKind::Pack(op), .. }) = self.ops.get(&tag) else { return };
        if op.confirming.is_some() {
            return self.confirm_next_records(step, tag);
        }
        let (attempt, place @ (_, partition)) = (op.pack.attempt, op.pack.span.place());
        let progress = match self.comparison_progress(&op.pack) {
            _ if op.stage != PackStage::Compare => return,
            Ok(progress) => progress,
            Err(error) => return self.pack_elsewhere(step, tag, error),
        };
        // A comparison with a stalled disk on either side would not end.
        let can_compare = |owner: &NodeId| {
            self.view.is_linked(*owner)
                && self.view.state.is_complete(*owner, partition)
                && ![self.view.me, *owner].iter().any(|side| self.view.misses_writes(*side, place))
        };
        let reachable: Vec<NodeId> = progress.open.iter().copied().filter(can_compare).collect();
        if progress.done + reachable.len() < progress.needed {
            return self.pack_elsewhere(step, tag, self.uncompared(partition, &progress));
        }
        // This node may still be storing an intent of a transaction that belongs to the snapshot.
        let is_drained = op.pack.snapshot.is_none() || self.moves.is_drained(&self.jobs);
        if progress.done >= progress.needed && is_drained && self.store_refusal(place).is_none() {
            return self.read_pack(step, tag, PackStage::Read);
        }
        let (running, idle): (Vec<NodeId>, Vec<NodeId>) =
            reachable.iter().partition(|owner| self.anti_entropy.is_running((partition, **owner)));
        if progress.done + running.len() < progress.needed {
            // Choose at random, so that one failing owner can't block the backup.
            let owner = idle[self.serial.random_below(idle.len() as u64) as usize];
            let comparable = self.gc.comparable_epoch(&self.view, partition);
            self.packs.awaits_slot |= !self.anti_entropy.has_capacity(&self.view);
            self.anti_entropy.start_full(
                &mut context!(self, step),
                (partition, owner),
                SyncPurpose::Pack(attempt),
                comparable,
                None,
            );
        }
        self.ops.hedges.insert((step.now.mono_us + self.view.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR, tag));
    }

    fn read_pack(&mut self, step: &mut Step<'_>, tag: Tag, stage: PackStage) {
        let job = self.new_job(JobFor::Own(tag));
        let Some(Op { kind: OpKind::Pack(op), .. }) = self.ops.get_mut(&tag) else { return impossible() };
        op.stage = stage;
        let pack = op.pack.clone();
        let bytes_max = self.view.limits.page_bytes_max;
        let job = PackJob { job, pack, bytes_max, is_exclusive: stage == PackStage::Recheck };
        step.out.push(Effect::Disk(Job::Pack(Box::new(job))));
    }

    /// Handles a comparison for a backup that has succeeded.
    pub(crate) fn pack_compared(&mut self, step: &Step<'_>, attempt: u64, pair: Pair) {
        if self.packs.compared.len() >= COMPARED_MAX {
            self.packs.compared.clear();
        }
        self.packs.compared.insert((attempt, pair));
        self.wake_packs(step);
    }

    /// Gives a free slot for comparisons to the backup that waits for one. On its timer alone it could wait for good,
    /// because tombstone GC, moves and repairs take each slot as soon as it is free.
    pub(crate) fn offer_slot_to_packs(&mut self, step: &Step<'_>) {
        if self.packs.awaits_slot && self.anti_entropy.has_capacity(&self.view) {
            self.wake_packs(step);
        }
    }

    /// Lets all requests that wait for comparisons go on in the next tick, before any background work.
    fn wake_packs(&mut self, step: &Step<'_>) {
        self.packs.awaits_slot = false;
        self.ops
            .hedge_now(step.now.mono_us, |op| matches!(&op.kind, OpKind::Pack(op) if op.stage == PackStage::Compare));
    }

    /// Forgets all comparisons. A new epoch may bring other owners or quorums.
    pub(crate) fn forget_packs(&mut self) {
        self.packs.compared.clear();
    }

    /// Handles the result of the disk job of a backup's request.
    pub(crate) fn on_packed(&mut self, step: &mut Step<'_>, tag: Tag, outcome: PackOutcome) {
        let Some(Op { kind: OpKind::Pack(op), .. }) = self.ops.get(&tag) else { return };
        let partition = op.pack.span.partition;
        // This node may have lost the partition during the read, and may have begun to delete its records.
        match self.comparison_progress(&op.pack).map(|_| outcome) {
            Ok(PackOutcome::Packed(page)) => self.confirm_page(step, tag, page),
            Ok(PackOutcome::Mismatch) if op.stage == PackStage::Read => self.read_pack(step, tag, PackStage::Recheck),
            Ok(PackOutcome::Mismatch) => {
                self.with_scrub(step, |scrub, cx, neighbors| scrub.start_requested(cx, neighbors, Some(partition)));
                self.pack_elsewhere(step, tag, self.damage(partition));
            }
            Ok(PackOutcome::Damaged | PackOutcome::Failed) => self.pack_elsewhere(step, tag, self.damage(partition)),
            Err(error) => self.pack_elsewhere(step, tag, error),
        }
    }

    fn answer_pack(&mut self, step: &mut Step<'_>, tag: Tag, page: Packed) {
        let clock = self.timestamp(step.now, Hlc::ZERO);
        self.finish(step, tag, Ok(Answer::Packed(Box::new(Packed { clock, ..page }))));
    }

    /// Passes a backup's request to another owner. It fails with `error` if it was forwarded here, or no owner is left.
    fn pack_elsewhere(&mut self, step: &mut Step<'_>, tag: Tag, error: OpError) {
        let Some(Op { waiter, deadline, kind: OpKind::Pack(op), .. }) = self.ops.remove(tag) else {
            return impossible();
        };
        let place = op.pack.span.place();
        let request = Request::new(Operation::Pack(Box::new(op.pack)));
        let tried = BTreeSet::from([self.view.me]);
        if matches!(waiter, Waiter::Peer { .. })
            || matches!(error, OpError::DataLost { .. })
            || self.forward(step, (waiter, deadline), request, place, tried).is_err()
        {
            self.reply(step, waiter, Err(error));
        }
    }

    /// The error for a backup's request that has reached its deadline.
    pub(crate) fn pack_timed_out(&self, op: &PackOp) -> OpError {
        match self.comparison_progress(&op.pack) {
            Ok(progress) if progress.done < progress.needed => self.uncompared(op.pack.span.partition, &progress),
            Ok(_) => self.busy(),
            Err(error) => error,
        }
    }

    fn uncompared(
        &self,
        partition: PartitionId,
        ComparisonProgress { done, needed, open }: &ComparisonProgress,
    ) -> OpError {
        let open: Vec<String> = open.iter().map(ToString::to_string).collect();
        OpError::NotPacked(format!(
            "{} has compared partition {} with {done} of {needed} required owners, so acknowledged writes could be \
             missing. Check {} with `mks doctor`",
            self.view.me,
            partition.0,
            open.join(" and ")
        ))
    }

    fn damage(&self, partition: PartitionId) -> OpError {
        OpError::NotPacked(format!(
            "the disk of {} returns wrong records of partition {}. `mks scrub` repairs them from other owners",
            self.view.me, partition.0
        ))
    }
}
