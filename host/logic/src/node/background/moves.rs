//! Moves partitions to and from this node (rebalancing).
//!
//! The node fetches a partition before it becomes an owner. It hands over and drops a partition after it stops being an
//! owner. The node reports its progress through the cluster's Raft log. `docs/design/membership.md` explains why no
//! write is lost.

mod leave;
mod sweep;
#[cfg(test)]
mod tests;

use super::anti_entropy::{Pair, Purpose};
use crate::cluster::Entry;
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::{JobFor, Node, SHORT_RETRY_DIVISOR, Step};
use crate::protocol::event::Effect;
use crate::protocol::exchange::SyncRefused;
use crate::protocol::job::{Job, JobId, KeyspaceFilter, MoveJob, MoveOutcome, MoveWork};
use crate::replica::moves::{MoveError, Moving, Phase, Way};
use crate::replica::sync::{End, SessionStats};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use leave::Kept;
use sweep::Sweep;

/// The progress of moving one partition to or from this node.
#[derive(Debug)]
struct Progress {
    phase: Phase,
    /// The earliest time for the next step of this partition's move.
    at: MonoUs,
    records: u64,
    bytes: u64,
    error: Option<MoveError>,
}

impl Progress {
    fn new(at: MonoUs) -> Self {
        Self { phase: Phase::Waiting, at, records: 0, bytes: 0, error: None }
    }
}

/// A partition that this node gains.
#[derive(Debug)]
struct Incoming {
    progress: Progress,
    /// The old owners from which this node has fetched the partition during the current ring change.
    compared: BTreeSet<NodeId>,
}

/// A partition in which this node stores records that it does not own.
#[derive(Debug)]
struct Outgoing {
    progress: Progress,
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
        let (progress, copies) = (Progress::new(now), BTreeMap::new());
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
    CheckSpace,
    Sweep,
}

/// The state of this node's partition moves.
#[derive(Debug)]
pub(crate) struct Moves {
    /// The id of the ring change in progress; zero: none.
    change: u64,
    /// The epoch in which the last partition of the current ring change switched to its new owners.
    closing: Option<Epoch>,
    /// The cluster epoch of the most recent drop of any keyspace. `None` once this node has acknowledged that drop in
    /// the cluster's Raft log.
    unreported_drop: Option<Epoch>,
    /// The cluster epoch at this node's latest flush to disk. The node tells the cluster that it has reached an epoch
    /// only after a flush. Otherwise it could restart in an earlier epoch after a power cut.
    durable: Epoch,
    flushing: bool,
    /// The last disk job submitted before a ring change last started or ended. Once it has finished, so have all
    /// earlier writes.
    change_barrier: JobId,
    /// For each partition that this node owns in the current or next ring, the lowest replication factor that makes it
    /// an owner. For example, 3 if it is third in the owner list.
    owned: BTreeMap<PartitionId, u8>,
    /// The replication factor of each keyspace; the larger one while it changes.
    copies: BTreeMap<KeyspaceId, u8>,
    ins: BTreeMap<PartitionId, Incoming>,
    outs: BTreeMap<PartitionId, Outgoing>,
    kept: Kept,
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
            change_barrier: JobId(0),
            owned: BTreeMap::new(),
            copies: BTreeMap::new(),
            ins: BTreeMap::new(),
            outs: BTreeMap::new(),
            kept: Kept::default(),
            sweep: Sweep::default(),
            survey: Survey::Due(0),
            loss_barrier: JobId(0),
            jobs: BTreeMap::new(),
            propose_at: 0,
        }
    }
}

impl Moves {
    /// The partitions that this node owns in the current or the next ring.
    pub(crate) fn owned_partitions(&self) -> Vec<PartitionId> {
        self.owned.keys().copied().collect()
    }
}

impl Node {
    /// The partitions that are moving to or from this node.
    #[must_use]
    pub fn moves(&self) -> Vec<Moving> {
        let show = |partition, way, progress: &Progress, compared: usize, needed: usize| {
            let Progress { phase, records, bytes, error, .. } = *progress;
            let (compared, needed) = (compared.min(needed) as u8, needed as u8);
            Moving { partition, way, phase, compared, needed, records, bytes, error }
        };
        let ins = self.moves.ins.iter().map(|(partition, one)| {
            let groups = self.moves_sources(*partition).into_iter();
            let of = |(owners, needed): (Vec<NodeId>, usize)| {
                (owners.iter().filter(|owner| one.compared.contains(owner)).count(), needed)
            };
            // Keyspaces are grouped by replication factor, and each group moves separately. Report the progress of the
            // group that has the most old owners left to fetch from.
            let worst = groups.map(of).max_by_key(|(done, needed)| needed.saturating_sub(*done)).unwrap_or((0, 0));
            show(*partition, Way::In, &one.progress, worst.0, worst.1)
        });
        let outs = self.moves.outs.iter().map(|(partition, one)| {
            let of = |(copies, given): (&u8, &BTreeSet<NodeId>)| {
                let (owners, needed) = self.moves_targets(*partition, *copies);
                (owners.iter().filter(|owner| given.contains(owner)).count(), needed)
            };
            let worst = one.copies.iter().map(of).max_by_key(|(done, needed)| needed.saturating_sub(*done));
            let worst = worst.unwrap_or((0, 0));
            show(*partition, Way::Out, &one.progress, worst.0, worst.1)
        });
        let kept = self.moves.kept.iter().map(|(partition, one)| {
            let given = one.copies.values().map(BTreeSet::len).min().unwrap_or(0);
            show(*partition, Way::Out, &one.progress, given, given)
        });
        ins.chain(outs).chain(kept).collect()
    }

    /// Whether this node has finished all writes that it accepted before the current ring change began.
    pub(crate) fn moves_is_drained(&self) -> bool {
        self.jobs.oldest().is_none_or(|job| job > self.moves.change_barrier)
    }

    /// For each replication factor N, returns a partition's old owners and how many of them to fetch from. That is
    /// normally N - W + 1, enough to overlap every write quorum.
    fn moves_sources(&self, partition: PartitionId) -> Vec<(Vec<NodeId>, usize)> {
        let mut least: BTreeMap<u8, u8> = BTreeMap::new();
        for (id, keyspace) in &self.state.keyspaces {
            if self.state.gains(self.me, partition, *id) {
                let w = least.entry(keyspace.n).or_insert(keyspace.w);
                *w = (*w).min(keyspace.w);
            }
        }
        let group = |(n, w): (u8, u8)| {
            let old = self.state.owners(partition, n);
            let others = old.iter().copied().filter(|owner| *owner != self.me);
            let owners: Vec<NodeId> = others.filter(|owner| self.state.has_living(*owner)).collect();
            // A new owner must fetch the partition from N - W + 1 old owners. When the replication factor changes, this
            // node may itself be an old owner. Its own copy then counts as one of them.
            let needed = usize::from(n + 1 - w) - usize::from(old.contains(&self.me));
            (owners.clone(), needed.min(owners.len()))
        };
        least.into_iter().map(group).collect()
    }

    /// Returns the owners to hand a partition over to, for the replication factor `copies`. Also returns how many must
    /// receive it before this node may delete its copy.
    fn moves_targets(&self, partition: PartitionId, copies: u8) -> (Vec<NodeId>, usize) {
        let keyspaces = self.state.keyspaces.keys().filter(|id| self.state.copies_max(**id) == copies);
        let w = keyspaces.filter_map(|id| self.state.copies(*id)).map(|(now, next)| now.w.max(next.w)).max();
        (self.state.owners(partition, copies).to_vec(), usize::from(w.unwrap_or(0)))
    }

    /// Updates the incoming and outgoing partitions after the cluster state has changed.
    pub(crate) fn moves_cluster(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        let change = self.state.change.as_ref().map_or(0, |change| change.id);
        let closing = self.state.change.as_ref().and_then(|change| change.closing);
        if (change, closing) != (self.moves.change, self.moves.closing) {
            (self.moves.closing, self.moves.propose_at) = (closing, now);
        }
        if change != self.moves.change {
            (self.moves.change, self.moves.change_barrier) = (change, self.serial.last_job());
            self.moves.ins.clear();
        }
        let state = &self.state;
        let gains = |partition: &PartitionId| {
            let change = state.change.as_ref().filter(|change| change.closing.is_none());
            let waits = change.and_then(|change| change.waits.get(partition));
            waits.is_some_and(|waits| waits.contains(&self.me))
        };
        self.moves.ins.retain(|partition, _| gains(partition));
        for partition in state.partitions().filter(gains) {
            let fresh = || Incoming { progress: Progress::new(now), compared: BTreeSet::new() };
            self.moves.ins.entry(partition).or_insert_with(fresh);
        }
        let owned: BTreeMap<PartitionId, u8> =
            state.partitions().filter_map(|p| state.copies_at(self.me, p).map(|copies| (p, copies))).collect();
        let less = |(partition, copies): (&PartitionId, &u8)| owned.get(partition).is_none_or(|now| now > copies);
        if self.moves.owned.iter().any(less) {
            self.moves.loss_barrier = self.serial.last_job();
            self.moves.survey = Survey::Due(now);
        }
        self.moves.owned = owned;
        self.moves_update_copies(now);
        // Cancel the handover of records that this node owns again. A running deletion may finish: its records were
        // already handed over, and this node fetches them back afterwards.
        let Moves { owned, outs, kept, .. } = &mut self.moves;
        let is_left = |partition: &PartitionId, out: &mut Outgoing| {
            if out.progress.phase == Phase::Dropping {
                return true;
            }
            out.copies.retain(|copies, _| owned.get(partition).is_none_or(|least| least > copies));
            !out.copies.is_empty()
        };
        outs.retain(is_left);
        kept.retain(is_left);
        self.sweep_cluster(now);
        self.drop_due(step);
    }

    /// Restarts all handovers if a keyspace's replication factor has changed. A running deletion may finish, because it
    /// covers only keyspaces that were already handed over.
    fn moves_update_copies(&mut self, now: MonoUs) {
        let copies: BTreeMap<KeyspaceId, u8> = self.state.all_copies_max().collect();
        let moves = &mut self.moves;
        let differs = |(id, before): (&KeyspaceId, &u8)| copies.get(id).is_some_and(|now| now != before);
        if moves.copies.iter().any(differs) {
            moves.outs.retain(|_, out| out.progress.phase == Phase::Dropping);
            moves.kept = Kept::default();
            moves.jobs.retain(|_, purpose| !matches!(purpose, JobPurpose::Survey));
            (moves.loss_barrier, moves.survey) = (self.serial.last_job(), Survey::Due(now));
        }
        moves.copies = copies;
    }

    /// Returns when the next work for partition moves is due, such as a fetch. Call [`Self::moves_tick`] at that time.
    pub(crate) fn moves_wake(&self) -> Option<MonoUs> {
        if !self.state.members.contains_key(&self.me) {
            return None;
        }
        let moves = &self.moves;
        let survey = if let Survey::Due(at) = moves.survey { Some(at) } else { None };
        let survey = survey.filter(|_| self.state.ring.is_some());
        let ask = (self.epoch_to_flush().is_some() || self.entries_due().next().is_some()).then_some(moves.propose_at);
        let waits = |progress: &Progress| (progress.phase == Phase::Waiting).then_some(progress.at);
        let ins = moves.ins.values().filter_map(|one| waits(&one.progress));
        let outs = moves.outs.values().filter_map(|one| waits(&one.progress));
        let next = ins.chain(outs).min().filter(|_| self.sync_has_capacity());
        survey.into_iter().chain(ask).chain(next).chain(moves.kept.wake()).chain(moves.sweep.wake()).min()
    }

    /// Runs all due work for partition moves. This node lists the partitions on its disk, reports its progress to the
    /// cluster and fetches gained partitions. It also hands over and deletes the partitions that it no longer owns.
    pub(crate) fn moves_tick(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        if !self.state.members.contains_key(&self.me) || self.state.ring.is_none() {
            return;
        }
        if matches!(self.moves.survey, Survey::Due(at) if at <= now) {
            if self.jobs.oldest().is_some_and(|job| job <= self.moves.loss_barrier) {
                self.moves.survey = Survey::Due(now + self.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR);
            } else {
                self.moves.survey = Survey::Running;
                self.move_job(step, JobPurpose::Survey, MoveWork::Survey);
            }
        }
        if self.moves.propose_at <= now {
            self.report(step);
        }
        let due = |progress: &Progress| progress.phase == Phase::Waiting && progress.at <= now;
        let ins = self.moves.ins.iter().filter(|(_, one)| due(&one.progress)).map(|(partition, _)| *partition);
        for partition in ins.collect::<Vec<_>>() {
            if self.sync_has_capacity() {
                self.fetch(step, partition);
            }
        }
        let outs = self.moves.outs.iter().filter(|(_, one)| due(&one.progress)).map(|(partition, _)| *partition);
        for partition in outs.collect::<Vec<_>>() {
            if self.sync_has_capacity() {
                self.hand_over(step, partition);
            }
        }
        self.moves_check_space(step);
        self.drop_due(step);
        self.sweep_tick(step);
    }

    fn move_job(&mut self, step: &mut Step<'_>, purpose: JobPurpose, work: MoveWork) {
        let job = self.new_job(JobFor::Move);
        self.moves.jobs.insert(job, purpose);
        step.out.push(Effect::Disk(Job::Move(MoveJob { job, work })));
    }

    /// The epoch that this node must flush to disk before it acknowledges a finished ring change or a keyspace drop, if
    /// any. Otherwise a crash could take it back to an earlier epoch.
    fn epoch_to_flush(&self) -> Option<Epoch> {
        let latest = self.moves.closing.max(self.moves.unreported_drop);
        latest.filter(|epoch| *epoch > self.moves.durable && !self.moves.flushing)
    }

    fn report(&mut self, step: &mut Step<'_>) {
        if let Some(epoch) = self.epoch_to_flush() {
            self.moves.flushing = true;
            self.move_job(step, JobPurpose::Epoch(epoch), MoveWork::Flush);
        }
        for entry in self.entries_due() {
            self.moves.propose_at = step.now.mono_us + self.limits.move_retry_ms * 1_000;
            step.out.push(Effect::Propose { entry });
        }
    }

    /// The Raft entries that this node must propose to report its progress with keyspace drops and partition moves.
    fn entries_due(&self) -> impl Iterator<Item = Entry> + use<> {
        let drop = self.moves.unreported_drop.filter(|epoch| *epoch <= self.moves.durable);
        let drops = drop.map(|epoch| Entry::DropsApplied { node: self.me, epoch });
        drops.into_iter().chain(self.change_entry())
    }

    fn change_entry(&self) -> Option<Entry> {
        let (me, moves) = (self.me, &self.moves);
        self.state.members.get(&me).filter(|_| self.incarnation.0 != 0)?;
        if let Some(change) = &self.state.change {
            if let Some(closing) = change.closing {
                let is_due = !change.seen.contains(&me) && moves.durable >= closing;
                return is_due.then_some(Entry::Seen { change: change.id, node: me });
            }
            let held = moves.ins.iter().filter(|(_, one)| one.progress.phase == Phase::Held);
            let partitions: Vec<PartitionId> = held.map(|(partition, _)| *partition).collect();
            return (!partitions.is_empty()).then_some(Entry::Hold { change: change.id, node: me, partitions });
        }
        let leaves = self.is_departing() && moves.has_handed_over();
        // A leaving node first delivers its hints. If an owner is unreachable, the node waits only for the hints that
        // counted towards a write quorum.
        let has_hints = self.hints().any(|(owner, pending)| pending.counted > 0 || self.is_linked(owner));
        (leaves && !has_hints).then_some(Entry::Left { node: me })
    }

    /// Fetches a partition that this node gains, by running anti-entropy with one old owner per call. Once the node has
    /// synced with enough old owners to overlap every write quorum, flushes the fetched records to disk.
    fn fetch(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let now = step.now.mono_us;
        let Some(one) = self.moves.ins.get(&partition).filter(|_| !self.moves.is_dropping(partition, 0)) else {
            self.moves_postpone(now, partition, Way::In, None);
            return;
        };
        let mut missing = Vec::new();
        for (owners, needed) in self.moves_sources(partition) {
            let (done, open): (Vec<NodeId>, Vec<NodeId>) = owners.iter().partition(|o| one.compared.contains(o));
            if done.len() < needed {
                missing.extend(open);
            }
        }
        if missing.is_empty() {
            if !self.store_inherited(step) {
                return self.moves_postpone(now, partition, Way::In, None);
            }
            self.advance(Way::In, partition, Phase::Flushing);
            self.move_job(step, JobPurpose::Flush { change: self.moves.change, partition }, MoveWork::Flush);
            return;
        }
        // Any of these owners can supply the partition. Vary their order, so that one failing owner can't block the
        // fetch.
        let offset = self.serial.last() as usize % missing.len();
        missing.rotate_left(offset);
        self.compare_with(step, partition, missing, Purpose::Fetch);
    }

    /// Starts sending a partition that this node no longer owns to one of its current owners. This node keeps its copy
    /// until enough owners have the partition, and for a limited time after that.
    fn hand_over(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(one) = self.moves.outs.get(&partition) else { return };
        let first_job = self.jobs.oldest();
        if first_job.is_some_and(|job| job <= one.barrier) {
            // Postpone the handover: a write that this node accepted while it was an owner may not be on disk yet.
            self.moves_postpone(step.now.mono_us, partition, Way::Out, None);
            return;
        }
        match self.moves_pending_targets(partition) {
            Some((copies, mut open)) => {
                let offset = self.serial.last() as usize % open.len().max(1);
                open.rotate_left(offset);
                self.compare_with(step, partition, open, Purpose::HandOver(copies));
            }
            None => self.moves_retain(step, partition),
        }
    }

    fn compare_with(&mut self, step: &mut Step<'_>, partition: PartitionId, nodes: Vec<NodeId>, purpose: Purpose) {
        let now = step.now.mono_us;
        let way = if purpose == Purpose::Fetch { Way::In } else { Way::Out };
        let there = nodes.iter().copied().find(|node| self.is_linked(*node));
        let Some(node) = there else {
            let error = nodes.first().map(|node| MoveError::Unreachable(*node));
            self.moves_postpone(now, partition, way, error);
            return;
        };
        self.advance(way, partition, Phase::Comparing(node));
        if let Some(progress) = self.progress(way, partition) {
            // This node has found a reachable owner, so clear any `Unreachable` error from the move's status.
            progress.error = progress.error.filter(|error| !matches!(error, MoveError::Unreachable(_)));
        }
        if !self.sync_start_full(step, (partition, node), purpose) {
            // The partition's transfer can't start yet, so retry later. For example, anti-entropy may be comparing this
            // partition with the same owner.
            self.advance(way, partition, Phase::Waiting);
            self.moves_postpone(now, partition, way, None);
        }
    }

    fn progress(&mut self, way: Way, partition: PartitionId) -> Option<&mut Progress> {
        match way {
            Way::In => self.moves.ins.get_mut(&partition).map(|one| &mut one.progress),
            Way::Out => self.moves.outs.get_mut(&partition).map(|one| &mut one.progress),
        }
    }

    fn advance(&mut self, way: Way, partition: PartitionId, phase: Phase) {
        if let Some(progress) = self.progress(way, partition) {
            progress.phase = phase;
        }
    }

    /// Schedules a retry of a partition's move. The delay is `move_retry_ms` after an error, and shorter otherwise.
    fn moves_postpone(&mut self, now: MonoUs, partition: PartitionId, way: Way, error: Option<MoveError>) {
        let pause = self.limits.move_retry_ms * 1_000 / if error.is_some() { 1 } else { SHORT_RETRY_DIVISOR };
        if let Some(progress) = self.progress(way, partition) {
            progress.phase = Phase::Waiting;
            progress.at = now + pause;
            progress.error = error.or(progress.error);
        }
    }

    /// Handles the end of an anti-entropy comparison that transferred the records of a moving partition. `end` is
    /// `None` after a timeout, a lost connection or an epoch change.
    pub(crate) fn move_compared(
        &mut self,
        step: &Step<'_>,
        (partition, node): Pair,
        purpose: Purpose,
        end: Option<End>,
        tally: SessionStats,
    ) {
        let now = step.now.mono_us;
        let way = if purpose == Purpose::Fetch { Way::In } else { Way::Out };
        // Ignore the result of a comparison that the move no longer waits for, such as one from an earlier ring change.
        let Some(progress) = self.progress(way, partition).filter(|p| p.phase == Phase::Comparing(node)) else {
            return;
        };
        progress.bytes += tally.bytes;
        progress.records += if way == Way::In { tally.received } else { tally.sent };
        let error = match end {
            Some(End::Clean | End::Repaired) => {
                (progress.phase, progress.at, progress.error) = (Phase::Waiting, now, None);
                match purpose {
                    Purpose::Fetch => {
                        self.inherit_promises(partition, node);
                        if let Some(one) = self.moves.ins.get_mut(&partition) {
                            one.compared.insert(node);
                        }
                    }
                    // `node` has received all keyspaces with a replication factor of `copies` or more, so mark it as
                    // done for all those factors. A higher factor only adds owners, so `node` is an owner at each.
                    Purpose::HandOver(copies) => {
                        if let Some(one) = self.moves.outs.get_mut(&partition) {
                            one.copies.range_mut(copies..).for_each(|(_, given)| given.extend([node]));
                        }
                    }
                    Purpose::Gc(_) | Purpose::Pack(_) => {}
                }
                None
            }
            None | Some(End::StepLimit | End::Refused(SyncRefused::OtherEpoch(_) | SyncRefused::Busy)) => {
                self.moves_postpone(now, partition, way, None);
                None
            }
            Some(End::Partial) => Some(MoveError::Partial(node)),
            Some(End::PluginDrift) => Some(MoveError::PluginDrift(node)),
            Some(End::Unready) => Some(MoveError::Store),
            Some(End::Refused(_) | End::InvalidAnswer) => Some(MoveError::Failed(node)),
        };
        if error.is_some() {
            self.moves_postpone(now, partition, way, error);
        }
    }

    /// Handles the result of a disk operation for a partition move.
    pub(crate) fn moves_job_done(&mut self, step: &mut Step<'_>, job: JobId, outcome: MoveOutcome) {
        let Some(purpose) = self.moves.jobs.remove(&job) else { return };
        let now = step.now.mono_us;
        match (purpose, outcome) {
            (JobPurpose::Survey, MoveOutcome::Surveyed(held)) => {
                // This node has listed the partitions on its disk. If another listing was requested in the meantime,
                // leave that one scheduled.
                if self.moves.survey == Survey::Running {
                    self.moves.survey = Survey::Known;
                }
                self.surveyed(now, held);
            }
            (JobPurpose::Survey, _) => self.moves.survey = Survey::Due(now + self.limits.move_retry_ms * 1_000),
            (JobPurpose::Flush { change, partition }, outcome) if change == self.moves.change => {
                if outcome == MoveOutcome::Flushed {
                    self.advance(Way::In, partition, Phase::Held);
                    self.moves.propose_at =
                        self.moves.propose_at.min(now + self.limits.move_retry_ms * 1_000 / SHORT_RETRY_DIVISOR);
                } else {
                    self.moves_postpone(now, partition, Way::In, Some(MoveError::Store));
                }
            }
            (JobPurpose::Flush { .. }, _) => {}
            (JobPurpose::Epoch(epoch), outcome) => {
                self.moves.flushing = false;
                if outcome == MoveOutcome::Flushed {
                    self.moves.durable = epoch;
                } else {
                    self.moves.propose_at = now + self.limits.move_retry_ms * 1_000;
                }
            }
            (JobPurpose::Drop(partition), MoveOutcome::Dropped { records, next }) => {
                if let Some(one) = self.moves.outs.get_mut(&partition) {
                    one.progress.records += records;
                }
                match next {
                    Some(after) => self.drop_next_batch(step, partition, after),
                    None => self.dropped(step, partition),
                }
            }
            (JobPurpose::CheckSpace, outcome) => self.moves_space_checked(now, &outcome),
            (JobPurpose::Sweep, outcome) => self.swept(now, outcome),
            (JobPurpose::Drop(partition), _) => self.moves_postpone(now, partition, Way::Out, Some(MoveError::Store)),
        }
        self.moves_tick(step);
    }
}
