//! Moves partitions to and from this node (rebalancing).
//!
//! The node fetches a partition before it becomes an owner. It hands over and drops a partition after it stops being an
//! owner. The node reports its progress through the cluster's epoch log. `docs/design/membership.md` explains why no
//! write is lost. An owner fetches the partitions that are in doubt after a rebuild in the same way.

mod revival;
mod transfer;
mod leave;
mod sweep;
mod report;
#[cfg(test)]
mod tests;

use super::Subsystem;
use super::comparison::{Pair, SyncPurpose};
use crate::model::id::{Epoch, Key, KeyspaceId, NodeId, PartitionId};
use crate::model::record::Record;
use crate::model::time::MonoUs;
use crate::node::SHORT_RETRY_DIVISOR;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::{JobFor, Jobs};
use crate::node::shared::view::NodeView;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, JobId, KeyspaceFilter, MoveJob, MoveOutcome, MoveWork};
use crate::replica::moves::{MoveDirection, MoveError, Phase};
use crate::replica::sync::CopyCursor;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use leave::KeptPartitions;
use revival::Revival;
use sweep::Sweep;

/// The progress of moving one partition to or from this node.
#[derive(Debug)]
struct MoveProgress {
    phase: Phase,
    /// The earliest time for the next step of this partition's move.
    at: MonoUs,
    records: u64,
    bytes: u64,
    error: Option<MoveError>,
}

impl MoveProgress {
    fn new(at: MonoUs) -> Self {
        Self { phase: Phase::Waiting, at, records: 0, bytes: 0, error: None }
    }
}

/// A partition that this node gains or rebuilds.
#[derive(Debug)]
struct Incoming {
    progress: MoveProgress,
    /// The old owners from which this node has fetched the partition during the current ring change, each with whether
    /// it was complete.
    compared: BTreeMap<NodeId, bool>,
    /// Whether the owner of the running comparison was complete when that began.
    is_source_complete: bool,
    /// How far the copy has come that precedes the first comparison. `None` once it has ended, and if this node may
    /// have had most of the records before.
    copy: Option<CopyCursor>,
    revival: Revival,
}

/// A partition in which this node stores records that it does not own.
#[derive(Debug)]
struct Outgoing {
    progress: MoveProgress,
    /// For each replication factor, the owners that have received all of this node's records. Keyspaces with different
    /// factors have different sets of owners, so each factor is handed over separately.
    copies: BTreeMap<u8, BTreeSet<NodeId>>,
    /// The handover starts only after all disk operations up to this id have finished. They may include writes that
    /// this node accepted while it was still an owner.
    barrier: JobId,
    /// After the handover to the new owners, this node keeps the partition's records on disk until this time.
    kept_until: Option<MonoUs>,
    /// The keyspaces whose records this node deletes from the partition; `None`: all keyspaces.
    only: Option<KeyspaceFilter>,
    /// The id of the last disk operation submitted before this node started to delete the partition's records.
    drop_barrier: JobId,
}

impl Outgoing {
    fn new(now: MonoUs) -> Self {
        let progress = MoveProgress::new(now);
        let copies = BTreeMap::new();
        Self { progress, copies, barrier: JobId(0), kept_until: None, only: None, drop_barrier: JobId(0) }
    }
}

/// The progress of the survey, a disk operation that lists the partitions in which this node stores records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Survey {
    Due(MonoUs),
    Running,
    Known,
}

/// The purpose of a disk operation that this node started for a partition move.
#[derive(Clone, Copy, Debug)]
enum JobPurpose {
    Survey,
    Flush {
        change: u64,
        partition: PartitionId,
    },
    /// Flush the store, so that this node never restarts in an epoch before the given one, even after a power cut.
    Epoch(Epoch),
    Drop(PartitionId),
    /// Read or discard the records that a rebuild has withheld.
    Withheld(PartitionId),
    CheckSpace,
    Sweep,
}

/// What partition moves need from anti-entropy, hinted handoff, the Paxos acceptor and tombstone GC.
pub(crate) trait MoveNeighbors {
    /// Whether anti-entropy has room for another comparison.
    fn can_compare(&self, view: &NodeView) -> bool;

    /// Starts to transfer a partition's records. Returns false if that can't start yet.
    fn start_comparison(
        &mut self,
        cx: &mut NodeContext<'_>,
        pair: Pair,
        purpose: SyncPurpose,
        copy: Option<CopyCursor>,
    ) -> bool;

    /// Whether this node has hints that it must deliver before it leaves the cluster.
    fn has_hints(&self, view: &NodeView) -> bool;

    /// Whether the Paxos promises of previous owners would survive a restart. If not, starts to store them.
    fn store_inherited_promises(&mut self, cx: &mut NodeContext<'_>) -> bool;

    /// Merges a record into the store. Returns the number of writes, or `None` if it can't be written now.
    fn merge(
        &mut self,
        cx: &mut NodeContext<'_>,
        moves: &Moves,
        origin: JobFor,
        key: &Key,
        record: Record,
    ) -> Option<usize>;

    /// Reports that this node has deleted a partition in all keyspaces.
    fn on_partition_dropped(&mut self, cx: &NodeContext<'_>, moves: &Moves, partition: PartitionId);
}

/// The answers of [`MoveNeighbors`] that decide which steps of moves can start.
pub(crate) struct MovePreconditions {
    pub(crate) can_compare: bool,
    pub(crate) has_hints: bool,
}

/// The state of this node's partition moves.
#[derive(Debug)]
pub(crate) struct Moves {
    /// The id of the ring change in progress; zero: none.
    change: u64,
    /// The epoch in which the last partition of the current ring change switched to its new owners.
    closing: Option<Epoch>,
    /// The cluster epoch of the most recent drop of any keyspace. `None` once this node has acknowledged that drop in
    /// the cluster's epoch log.
    unreported_drop: Option<Epoch>,
    /// The cluster epoch at this node's latest flush to disk. The node tells the cluster that it has reached an epoch
    /// only after a flush. Otherwise it could restart in an earlier epoch after a power cut.
    durable: Epoch,
    flushing: bool,
    /// The epoch in which the latest rebuild of any member began.
    rebuild_began: Epoch,
    /// The epoch in which the latest snapshot of a backup began.
    snapshot_began: Epoch,
    /// The last disk job submitted before a ring change last started or ended, or a rebuild or a snapshot began. Once
    /// it has finished, so have all earlier writes.
    change_barrier: JobId,
    /// For each partition that this node owns in the current or next ring, the lowest replication factor that makes it
    /// an owner. For example, 3 if it is third in the owner list.
    owned: BTreeMap<PartitionId, u8>,
    /// The replication factor of each keyspace; the larger one while it changes.
    copies: BTreeMap<KeyspaceId, u8>,
    incoming: BTreeMap<PartitionId, Incoming>,
    outgoing: BTreeMap<PartitionId, Outgoing>,
    kept: KeptPartitions,
    /// See [`Self::drop_kept`].
    keeps_nothing: bool,
    sweep: Sweep,
    survey: Survey,
    /// The last disk job submitted before this node last lost a partition. The search for records to hand over waits
    /// for this job, so that it sees all earlier writes.
    loss_barrier: JobId,
    jobs: BTreeMap<JobId, JobPurpose>,
    /// The earliest time for the next Raft proposal about partition moves or dropped keyspaces.
    propose_at: MonoUs,
}

impl Default for Moves {
    fn default() -> Self {
        Self {
            change: 0,
            closing: None,
            unreported_drop: None,
            durable: Epoch(0),
            flushing: false,
            rebuild_began: Epoch(0),
            snapshot_began: Epoch(0),
            change_barrier: JobId(0),
            owned: BTreeMap::new(),
            copies: BTreeMap::new(),
            incoming: BTreeMap::new(),
            outgoing: BTreeMap::new(),
            kept: KeptPartitions::default(),
            keeps_nothing: false,
            sweep: Sweep::default(),
            survey: Survey::Due(0),
            loss_barrier: JobId(0),
            jobs: BTreeMap::new(),
            propose_at: 0,
        }
    }
}

/// Whether the running change waits for this node to fetch `partition`.
fn gains(view: &NodeView, partition: PartitionId) -> bool {
    let change = view.state.change.as_ref().filter(|change| change.closing.is_none());
    change.and_then(|change| change.waits.get(&partition)).is_some_and(|waits| waits.contains(&view.me))
}

impl Moves {
    /// Whether this node is fetching the given partition from the given owner.
    pub(crate) fn is_fetching(&self, (partition, owner): Pair) -> bool {
        self.incoming.get(&partition).is_some_and(|one| one.progress.phase == Phase::Comparing(owner))
    }

    /// The partitions that this node owns in the current or the next ring.
    pub(crate) fn owned_partitions(&self) -> Vec<PartitionId> {
        self.owned.keys().copied().collect()
    }

    /// Whether this node has finished all writes that it accepted before the latest ring change, rebuild or snapshot
    /// began.
    pub(crate) fn is_drained(&self, jobs: &Jobs) -> bool {
        jobs.have_ended_up_to(self.change_barrier)
    }

    /// Whether this node knows that it stores no record of the partition.
    fn has_nothing_of(&self, partition: PartitionId) -> bool {
        let has_left_over = self.outgoing.contains_key(&partition) || self.kept.contains(partition);
        let is_owner = |least: &u8| self.copies.values().any(|copies| copies >= least);
        self.survey == Survey::Known && !self.owned.get(&partition).is_some_and(is_owner) && !has_left_over
    }

    /// Restarts all handovers if a keyspace's replication factor has changed. A running deletion may finish, because it
    /// covers only keyspaces that were already handed over.
    fn update_copies(&mut self, cx: &NodeContext<'_>, now: MonoUs) {
        let copies: BTreeMap<KeyspaceId, u8> = cx.view.state.all_copies_max().collect();
        let differs = |(id, before): (&KeyspaceId, &u8)| copies.get(id).is_some_and(|now| now != before);
        if self.copies.iter().any(differs) {
            self.outgoing.retain(|_, out| out.progress.phase == Phase::Dropping);
            self.kept = KeptPartitions::default();
            self.jobs.retain(|_, purpose| !matches!(purpose, JobPurpose::Survey));
            self.loss_barrier = cx.serial.last_job();
            self.survey = Survey::Due(now);
        }
        self.copies = copies;
    }

    fn start_job(&mut self, cx: &mut NodeContext<'_>, purpose: JobPurpose, work: MoveWork) -> JobId {
        let job = cx.new_job(JobFor::Move);
        self.jobs.insert(job, purpose);
        cx.out.push(Effect::Disk(Job::Move(MoveJob { job, work })));
        job
    }

    fn progress(&mut self, way: MoveDirection, partition: PartitionId) -> Option<&mut MoveProgress> {
        match way {
            MoveDirection::In => self.incoming.get_mut(&partition).map(|one| &mut one.progress),
            MoveDirection::Out => self.outgoing.get_mut(&partition).map(|one| &mut one.progress),
        }
    }

    fn set_phase(&mut self, way: MoveDirection, partition: PartitionId, phase: Phase) {
        if let Some(progress) = self.progress(way, partition) {
            progress.phase = phase;
        }
    }

    /// Schedules a retry of a partition's move. The delay is `move_retry_ms` after an error, and shorter otherwise.
    fn postpone(
        &mut self,
        view: &NodeView,
        now: MonoUs,
        partition: PartitionId,
        way: MoveDirection,
        error: Option<MoveError>,
    ) {
        let pause = view.limits.move_retry_ms * 1_000 / if error.is_some() { 1 } else { SHORT_RETRY_DIVISOR };
        if let Some(progress) = self.progress(way, partition) {
            progress.phase = Phase::Waiting;
            progress.at = now + pause;
            progress.error = error.or(progress.error);
        }
    }

    /// Handles the result of a disk operation for a partition move.
    pub(crate) fn on_job_done(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn MoveNeighbors,
        job: JobId,
        outcome: MoveOutcome,
    ) {
        let Some(purpose) = self.jobs.remove(&job) else { return };
        let now = cx.now.mono_us;
        match (purpose, outcome) {
            (JobPurpose::Survey, MoveOutcome::Surveyed(held)) => {
                // This node has listed the partitions on its disk. If another listing was requested in the meantime,
                // leave that one scheduled.
                if self.survey == Survey::Running {
                    self.survey = Survey::Known;
                }
                self.schedule_handovers(cx, held);
            }
            (JobPurpose::Survey, _) => self.survey = Survey::Due(now + cx.view.limits.move_retry_ms * 1_000),
            (JobPurpose::Flush { change, partition }, outcome) if change == self.change => {
                if outcome == MoveOutcome::Flushed {
                    self.set_phase(MoveDirection::In, partition, Phase::Held);
                    self.propose_at =
                        self.propose_at.min(now + cx.view.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR);
                } else {
                    self.postpone(cx.view, now, partition, MoveDirection::In, Some(MoveError::Store));
                }
            }
            (JobPurpose::Flush { .. }, _) => {}
            (JobPurpose::Epoch(epoch), outcome) => {
                self.flushing = false;
                if outcome == MoveOutcome::Flushed {
                    self.durable = epoch;
                } else {
                    self.propose_at = now + cx.view.limits.move_retry_ms * 1_000;
                }
            }
            (JobPurpose::Drop(partition), MoveOutcome::Dropped { records, next }) => {
                if let Some(one) = self.outgoing.get_mut(&partition) {
                    one.progress.records += records;
                }
                match next {
                    Some(after) => self.drop_next_batch(cx, partition, after),
                    None => self.on_dropped(cx, neighbors, partition),
                }
            }
            (JobPurpose::Withheld(partition), outcome) => self.on_withheld(cx, neighbors, partition, job, outcome),
            (JobPurpose::CheckSpace, outcome) => self.on_space_checked(now, &outcome),
            (JobPurpose::Sweep, outcome) => self.on_swept(cx.view, now, outcome),
            (JobPurpose::Drop(partition), _) => {
                self.postpone(cx.view, now, partition, MoveDirection::Out, Some(MoveError::Store))
            }
        }
        self.tick(cx, neighbors);
    }
}

impl Subsystem for Moves {
    type Neighbors<'a> = dyn MoveNeighbors + 'a;
    type Preconditions<'a> = MovePreconditions;

    fn next_wake(&self, view: &NodeView, preconditions: Self::Preconditions<'_>) -> Option<MonoUs> {
        let MovePreconditions { can_compare, has_hints } = preconditions;
        if !view.state.members.contains_key(&view.me) {
            return None;
        }
        let survey = match self.survey {
            Survey::Due(at) if view.state.ring.is_some() => Some(at),
            _ => None,
        };
        let ask = (self.epoch_to_flush().is_some() || self.entries_due(view, has_hints).next().is_some())
            .then_some(self.propose_at);
        let waits = |progress: &MoveProgress| (progress.phase == Phase::Waiting).then_some(progress.at);
        let incoming = self.incoming.values().filter_map(|one| waits(&one.progress));
        let outgoing = self.outgoing.values().filter_map(|one| waits(&one.progress));
        let next = if can_compare { incoming.chain(outgoing).min() } else { None };
        survey.into_iter().chain(ask).chain(next).chain(self.kept.wake()).chain(self.sweep.wake()).min()
    }

    /// Runs all due work for partition moves. This node lists the partitions on its disk, reports its progress to the
    /// cluster and fetches gained partitions. It also hands over and deletes the partitions that it no longer owns.
    fn tick(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>) {
        let now = cx.now.mono_us;
        if !cx.view.state.members.contains_key(&cx.view.me) || cx.view.state.ring.is_none() {
            return;
        }
        if matches!(self.survey, Survey::Due(at) if at <= now) {
            if !cx.jobs.have_ended_up_to(self.loss_barrier) {
                self.survey = Survey::Due(now + cx.view.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR);
            } else {
                self.survey = Survey::Running;
                self.start_job(cx, JobPurpose::Survey, MoveWork::Survey);
            }
        }
        if self.propose_at <= now {
            self.report(cx, neighbors.has_hints(cx.view));
        }
        let due = |progress: &MoveProgress| progress.phase == Phase::Waiting && progress.at <= now;
        let incoming = self.incoming.iter().filter(|(_, one)| due(&one.progress)).map(|(partition, _)| *partition);
        for partition in incoming.collect::<Vec<_>>() {
            if neighbors.can_compare(cx.view) {
                self.fetch(cx, neighbors, partition);
            }
        }
        let outgoing = self.outgoing.iter().filter(|(_, one)| due(&one.progress)).map(|(partition, _)| *partition);
        for partition in outgoing.collect::<Vec<_>>() {
            if neighbors.can_compare(cx.view) {
                self.hand_over(cx, neighbors, partition);
            }
        }
        self.check_space(cx);
        self.drop_due(cx);
        self.sweep_tick(cx);
    }

    /// Updates the incoming and outgoing partitions after the cluster state has changed.
    fn on_state_change(&mut self, cx: &mut NodeContext<'_>, _: &mut Self::Neighbors<'_>) {
        let now = cx.now.mono_us;
        let change = cx.view.state.change.as_ref().map_or(0, |change| change.id);
        let closing = cx.view.state.change.as_ref().and_then(|change| change.closing);
        if (change, closing) != (self.change, self.closing) {
            self.closing = closing;
            self.propose_at = now;
        }
        if change != self.change {
            self.change = change;
            self.keeps_nothing &= change == 0;
            self.change_barrier = cx.serial.last_job();
            self.incoming.clear();
        }
        let state = &cx.view.state;
        if core::mem::replace(&mut self.rebuild_began, state.rebuilds.last_began()) < self.rebuild_began {
            self.change_barrier = cx.serial.last_job();
        }
        if let Some(snapshot) = state.snapshots.last().filter(|snapshot| snapshot.epoch > self.snapshot_began) {
            (self.snapshot_began, self.change_barrier) = (snapshot.epoch, cx.serial.last_job());
        }
        let lacks =
            |partition: &PartitionId| gains(cx.view, *partition) || state.rebuilds.doubts(cx.view.me, *partition);
        self.incoming.retain(|partition, _| lacks(partition));
        for partition in state.partitions().filter(lacks) {
            if !self.incoming.contains_key(&partition) {
                let (progress, compared) = (MoveProgress::new(now), BTreeMap::new());
                let copy = self.has_nothing_of(partition).then(CopyCursor::default);
                self.incoming.insert(
                    partition,
                    Incoming { progress, compared, is_source_complete: false, copy, revival: Revival::default() },
                );
            }
        }
        let owned: BTreeMap<PartitionId, u8> =
            state.partitions().filter_map(|p| state.copies_at(cx.view.me, p).map(|copies| (p, copies))).collect();
        let less = |(partition, copies): (&PartitionId, &u8)| owned.get(partition).is_none_or(|now| now > copies);
        if self.owned.iter().any(less) {
            self.loss_barrier = cx.serial.last_job();
            self.survey = Survey::Due(now);
        }
        self.owned = owned;
        self.update_copies(cx, now);
        // Cancel the handover of records that this node owns again. A running deletion may finish: its records were
        // already handed over, and this node fetches them back afterwards.
        let Moves { owned, outgoing, kept, .. } = self;
        let is_left = |partition: &PartitionId, out: &mut Outgoing| {
            if out.progress.phase == Phase::Dropping {
                return true;
            }
            out.copies.retain(|copies, _| owned.get(partition).is_none_or(|least| least > copies));
            !out.copies.is_empty()
        };
        outgoing.retain(is_left);
        kept.retain(is_left);
        self.schedule_sweep(cx.view, now);
        self.drop_due(cx);
    }
}
