//! Moves partitions to and from this node (rebalancing).
//!
//! The node fetches a partition before it becomes an owner. It hands over and drops a partition after it stops being an
//! owner. It reports both to the epoch log. `docs/design/membership.md` explains why no write is lost.

mod leave;
mod sweep;
#[cfg(test)]
mod tests;

use super::anti_entropy::{Mover, Pair};
use crate::cluster::Entry;
use crate::model::id::{Epoch, KeyspaceId, NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::{JobFor, Node, SOON, Step};
use crate::protocol::event::Effect;
use crate::protocol::exchange::SyncRefused;
use crate::protocol::job::{Job, JobId, MoveJob, MoveOutcome, MoveWork, Narrow};
use crate::replica::moves::{MoveError, Moving, Phase, Way};
use crate::replica::sync::{End, Tally};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use leave::Kept;
use sweep::Sweep;

/// The progress of one partition's move.
#[derive(Debug)]
struct Progress {
    phase: Phase,
    /// When the next step may start.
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
struct In {
    progress: Progress,
    /// The old owners that this node has compared the partition with during the current change.
    compared: BTreeSet<NodeId>,
}

/// A partition in which this node stores records that it does not own.
#[derive(Debug)]
struct Out {
    progress: Progress,
    /// For each replication factor: the owners that have received all local records of such keyspaces.
    copies: BTreeMap<u8, BTreeSet<NodeId>>,
    /// The handover waits for all jobs up to this one, as they may include writes that this node accepted as an owner.
    since: JobId,
    /// The records stay on disk until this time, although they were handed over.
    kept_until: Option<MonoUs>,
    /// The keyspaces that the drop is limited to; `None`: the whole partition.
    only: Option<Narrow>,
    /// The last job that was submitted before the drop started.
    begun: JobId,
}

impl Out {
    fn new(now: MonoUs) -> Self {
        let (progress, copies) = (Progress::new(now), BTreeMap::new());
        Self { progress, copies, since: JobId(0), kept_until: None, only: None, begun: JobId(0) }
    }
}

/// The state of the survey: the disk job that lists the partitions in which this node stores records.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Survey {
    Due(MonoUs),
    Asked,
    Known,
}

/// The purpose of a disk job.
#[derive(Clone, Copy, Debug)]
enum For {
    Survey,
    Flush {
        change: u64,
        partition: PartitionId,
    },
    /// A flush that makes it durable that this node has reached this epoch.
    Epoch(Epoch),
    Drop(PartitionId),
    Room,
    Sweep,
}

/// The state of this node's partition moves.
#[derive(Debug)]
pub(crate) struct Moves {
    /// The id of the ring change in progress; zero: none.
    change: u64,
    /// The epoch in which the current change entered its closing step: [`crate::cluster::Change::closing`].
    closing: Option<Epoch>,
    /// The epoch of the latest drop of a keyspace that this node has yet to report as applied.
    unreported_drop: Option<Epoch>,
    /// The latest epoch that this node has flushed. The node reports only epochs that a power cut can't undo.
    durable: Epoch,
    flushing: bool,
    /// The last job submitted before the latest change began or ended. No later job is a write accepted before that.
    before: JobId,
    /// This node's partitions in the current or next ring, each with the lowest replication factor that makes it an
    /// owner.
    mine: BTreeMap<PartitionId, u8>,
    /// The replication factor of each keyspace; the larger one while it changes.
    copies: BTreeMap<KeyspaceId, u8>,
    ins: BTreeMap<PartitionId, In>,
    outs: BTreeMap<PartitionId, Out>,
    kept: Kept,
    sweep: Sweep,
    survey: Survey,
    /// The last job submitted before this node last lost ownership of data. The survey waits for it, to see all writes.
    lost: JobId,
    jobs: BTreeMap<JobId, For>,
    /// The earliest time for the next proposal to the epoch log.
    ask_at: MonoUs,
}

impl Default for Moves {
    fn default() -> Self {
        Self {
            change: 0,
            closing: None,
            unreported_drop: None,
            durable: Epoch(0),
            flushing: false,
            before: JobId(0),
            mine: BTreeMap::new(),
            copies: BTreeMap::new(),
            ins: BTreeMap::new(),
            outs: BTreeMap::new(),
            kept: Kept::default(),
            sweep: Sweep::default(),
            survey: Survey::Due(0),
            lost: JobId(0),
            jobs: BTreeMap::new(),
            ask_at: 0,
        }
    }
}

impl Moves {
    /// The partitions that this node owns in the current or the next ring.
    pub(crate) fn holds(&self) -> Vec<PartitionId> {
        self.mine.keys().copied().collect()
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
            let groups = self.sources(*partition).into_iter();
            let of = |(owners, needed): (Vec<NodeId>, usize)| {
                (owners.iter().filter(|owner| one.compared.contains(owner)).count(), needed)
            };
            // Report the group that needs the most further comparisons.
            let worst = groups.map(of).max_by_key(|(done, needed)| needed.saturating_sub(*done)).unwrap_or((0, 0));
            show(*partition, Way::In, &one.progress, worst.0, worst.1)
        });
        let outs = self.moves.outs.iter().map(|(partition, one)| {
            let of = |(copies, given): (&u8, &BTreeSet<NodeId>)| {
                let (owners, needed) = self.heirs(*partition, *copies);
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

    /// Whether all writes have finished that this node accepted before the current change began.
    pub(crate) fn is_drained(&self) -> bool {
        self.jobs.oldest().is_none_or(|job| job > self.moves.before)
    }

    /// The old owners to fetch a partition from, in one group for each replication factor. Each group comes with the
    /// number of owners needed to intersect every write quorum.
    fn sources(&self, partition: PartitionId) -> Vec<(Vec<NodeId>, usize)> {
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
            // This node may be an old owner itself, if the replication factor changes.
            let needed = usize::from(n + 1 - w) - usize::from(old.contains(&self.me));
            (owners.clone(), needed.min(owners.len()))
        };
        least.into_iter().map(group).collect()
    }

    /// The partition's owners at replication factor `copies`, and how many must have the local records before the drop.
    fn heirs(&self, partition: PartitionId, copies: u8) -> (Vec<NodeId>, usize) {
        let of_so_many = self.state.keyspaces.keys().filter(|id| self.state.copies_max(**id) == copies);
        let w = of_so_many.filter_map(|id| self.state.copies(*id)).map(|(now, next)| now.w.max(next.w)).max();
        (self.state.owners(partition, copies).to_vec(), usize::from(w.unwrap_or(0)))
    }

    /// Updates the incoming and outgoing partitions after the cluster state has changed.
    pub(crate) fn moves_cluster(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        let change = self.state.change.as_ref().map_or(0, |change| change.id);
        let closing = self.state.change.as_ref().and_then(|change| change.closing);
        if (change, closing) != (self.moves.change, self.moves.closing) {
            (self.moves.closing, self.moves.ask_at) = (closing, now);
        }
        if change != self.moves.change {
            (self.moves.change, self.moves.before) = (change, self.serial.last_job());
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
            let fresh = || In { progress: Progress::new(now), compared: BTreeSet::new() };
            self.moves.ins.entry(partition).or_insert_with(fresh);
        }
        let mine: BTreeMap<PartitionId, u8> =
            state.partitions().filter_map(|p| state.copies_at(self.me, p).map(|copies| (p, copies))).collect();
        let less = |(partition, copies): (&PartitionId, &u8)| mine.get(partition).is_none_or(|now| now > copies);
        if self.moves.mine.iter().any(less) {
            self.moves.lost = self.serial.last_job();
            self.moves.survey = Survey::Due(now);
        }
        self.moves.mine = mine;
        self.recopied(now);
        // Keep the records that this node owns again, unless their drop has started.
        let Moves { mine, outs, kept, .. } = &mut self.moves;
        let is_left = |partition: &PartitionId, out: &mut Out| {
            if out.progress.phase == Phase::Dropping {
                return true;
            }
            out.copies.retain(|copies, _| mine.get(partition).is_none_or(|least| least > copies));
            !out.copies.is_empty()
        };
        outs.retain(is_left);
        kept.retain(is_left);
        self.sweep_cluster(now);
        self.drop_due(step);
    }

    /// Restarts the survey and the handovers if a keyspace's replication factor has changed, and with it the owners.
    /// Running drops continue: [`Narrow`] limits them to keyspaces that were handed over.
    fn recopied(&mut self, now: MonoUs) {
        let copies: BTreeMap<KeyspaceId, u8> = self.state.all_copies_max().collect();
        let moves = &mut self.moves;
        let differs = |(id, before): (&KeyspaceId, &u8)| copies.get(id).is_some_and(|now| now != before);
        if moves.copies.iter().any(differs) {
            moves.outs.retain(|_, out| out.progress.phase == Phase::Dropping);
            moves.kept = Kept::default();
            moves.jobs.retain(|_, whose| !matches!(whose, For::Survey));
            (moves.lost, moves.survey) = (self.serial.last_job(), Survey::Due(now));
        }
        moves.copies = copies;
    }

    /// When [`Self::moves_tick`] must run next.
    pub(crate) fn moves_wake(&self) -> Option<MonoUs> {
        if !self.state.members.contains_key(&self.me) {
            return None;
        }
        let moves = &self.moves;
        let survey = if let Survey::Due(at) = moves.survey { Some(at) } else { None };
        let survey = survey.filter(|_| self.state.ring.is_some());
        let ask = (self.epoch_to_flush().is_some() || self.entries_due().next().is_some()).then_some(moves.ask_at);
        let waits = |progress: &Progress| (progress.phase == Phase::Waiting).then_some(progress.at);
        let ins = moves.ins.values().filter_map(|one| waits(&one.progress));
        let outs = moves.outs.values().filter_map(|one| waits(&one.progress));
        let next = ins.chain(outs).min().filter(|_| self.sync_has_room());
        survey.into_iter().chain(ask).chain(next).chain(moves.kept.wake()).chain(moves.sweep.wake()).min()
    }

    /// Starts the surveys, reports, fetches, handovers and drops that are due.
    pub(crate) fn moves_tick(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        if !self.state.members.contains_key(&self.me) || self.state.ring.is_none() {
            return;
        }
        if matches!(self.moves.survey, Survey::Due(at) if at <= now) {
            if self.jobs.oldest().is_some_and(|job| job <= self.moves.lost) {
                self.moves.survey = Survey::Due(now + self.limits.move_retry_ms * 1_000 / SOON);
            } else {
                self.moves.survey = Survey::Asked;
                self.move_job(step, For::Survey, MoveWork::Survey);
            }
        }
        if self.moves.ask_at <= now {
            self.report(step);
        }
        let due = |progress: &Progress| progress.phase == Phase::Waiting && progress.at <= now;
        let ins = self.moves.ins.iter().filter(|(_, one)| due(&one.progress)).map(|(partition, _)| *partition);
        for partition in ins.collect::<Vec<_>>() {
            if self.sync_has_room() {
                self.fetch(step, partition);
            }
        }
        let outs = self.moves.outs.iter().filter(|(_, one)| due(&one.progress)).map(|(partition, _)| *partition);
        for partition in outs.collect::<Vec<_>>() {
            if self.sync_has_room() {
                self.hand_over(step, partition);
            }
        }
        self.look_for_room(step);
        self.drop_due(step);
        self.sweep_tick(step);
    }

    fn move_job(&mut self, step: &mut Step<'_>, whose: For, work: MoveWork) {
        let job = self.job(JobFor::Move);
        self.moves.jobs.insert(job, whose);
        step.out.push(Effect::Disk(Job::Move(MoveJob { job, work })));
    }

    /// The epoch that this node must flush before reporting it: that of a change's closing or of a keyspace drop.
    fn epoch_to_flush(&self) -> Option<Epoch> {
        let latest = self.moves.closing.max(self.moves.unreported_drop);
        latest.filter(|epoch| *epoch > self.moves.durable && !self.moves.flushing)
    }

    fn report(&mut self, step: &mut Step<'_>) {
        if let Some(epoch) = self.epoch_to_flush() {
            self.moves.flushing = true;
            self.move_job(step, For::Epoch(epoch), MoveWork::Flush);
        }
        for entry in self.entries_due() {
            self.moves.ask_at = step.now.mono_us + self.limits.move_retry_ms * 1_000;
            step.out.push(Effect::Propose { entry });
        }
    }

    /// The entries that this node has to propose to the epoch log.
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
        let leaves = self.is_going() && moves.has_given();
        // A leaving node delivers its hints first. For an unreachable owner, only hints that counted in a quorum block
        // it.
        let owes = self.hints().any(|(owner, owed)| owed.counted > 0 || self.is_linked(owner));
        (leaves && !owes).then_some(Entry::Left { node: me })
    }

    /// Compares an incoming partition with the next old owner. After enough comparisons, flushes the fetched records.
    fn fetch(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let now = step.now.mono_us;
        let Some(one) = self.moves.ins.get(&partition).filter(|_| !self.moves.drops(partition, 0)) else {
            self.put_off(now, partition, Way::In, None);
            return;
        };
        let mut missing = Vec::new();
        for (owners, needed) in self.sources(partition) {
            let (done, open): (Vec<NodeId>, Vec<NodeId>) = owners.iter().partition(|o| one.compared.contains(o));
            if done.len() < needed {
                missing.extend(open);
            }
        }
        if missing.is_empty() {
            self.advance(Way::In, partition, Phase::Flushing);
            self.move_job(step, For::Flush { change: self.moves.change, partition }, MoveWork::Flush);
            return;
        }
        // Rotate the candidates, so that one failing owner does not block the fetch: any of them will do.
        let turn = self.serial.last() as usize % missing.len();
        missing.rotate_left(turn);
        self.compare_with(step, partition, missing, Mover::In);
    }

    /// Sends an outgoing partition to the next owner. Once enough owners have it, its retention period starts.
    fn hand_over(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let Some(one) = self.moves.outs.get(&partition) else { return };
        let first_job = self.jobs.oldest();
        if first_job.is_some_and(|job| job <= one.since) {
            // A write that this node accepted as an owner may not be on disk yet.
            self.put_off(step.now.mono_us, partition, Way::Out, None);
            return;
        }
        match self.lacking(partition) {
            Some((copies, mut open)) => {
                let turn = self.serial.last() as usize % open.len().max(1);
                open.rotate_left(turn);
                self.compare_with(step, partition, open, Mover::Out(copies));
            }
            None => self.given(step, partition),
        }
    }

    fn compare_with(&mut self, step: &mut Step<'_>, partition: PartitionId, nodes: Vec<NodeId>, mover: Mover) {
        let now = step.now.mono_us;
        let way = if mover == Mover::In { Way::In } else { Way::Out };
        let there = nodes.iter().copied().find(|node| self.is_linked(*node));
        let Some(node) = there else {
            let error = nodes.first().map(|node| MoveError::Unreachable(*node));
            self.put_off(now, partition, way, error);
            return;
        };
        self.advance(way, partition, Phase::Comparing(node));
        if let Some(progress) = self.progress(way, partition) {
            // An owner is reachable, so an earlier `Unreachable` error is out of date.
            progress.error = progress.error.filter(|error| !matches!(error, MoveError::Unreachable(_)));
        }
        if !self.sync_move(step, (partition, node), mover) {
            // The comparison can't start yet, for example because anti-entropy is comparing the same pair.
            self.advance(way, partition, Phase::Waiting);
            self.put_off(now, partition, way, None);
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

    /// Retries a partition's move later: after `move_retry_ms` if there is an error, otherwise sooner.
    fn put_off(&mut self, now: MonoUs, partition: PartitionId, way: Way, error: Option<MoveError>) {
        let pause = self.limits.move_retry_ms * 1_000 / if error.is_some() { 1 } else { SOON };
        if let Some(progress) = self.progress(way, partition) {
            progress.phase = Phase::Waiting;
            progress.at = now + pause;
            progress.error = error.or(progress.error);
        }
    }

    /// Handles the end of a move's comparison. `end` is `None` after a timeout, a lost connection or an epoch change.
    pub(crate) fn move_compared(
        &mut self,
        step: &Step<'_>,
        (partition, node): Pair,
        mover: Mover,
        end: Option<End>,
        tally: Tally,
    ) {
        let now = step.now.mono_us;
        let way = if mover == Mover::In { Way::In } else { Way::Out };
        // The comparison may belong to a change that has ended.
        let Some(progress) = self.progress(way, partition).filter(|p| p.phase == Phase::Comparing(node)) else {
            return;
        };
        progress.bytes += tally.bytes;
        progress.records += if way == Way::In { tally.received } else { tally.sent };
        let error = match end {
            Some(End::Clean | End::Mended) => {
                (progress.phase, progress.at, progress.error) = (Phase::Waiting, now, None);
                match mover {
                    Mover::In => {
                        if let Some(one) = self.moves.ins.get_mut(&partition) {
                            one.compared.insert(node);
                        }
                    }
                    // An owner at one replication factor is also an owner at every higher one.
                    Mover::Out(copies) => {
                        if let Some(one) = self.moves.outs.get_mut(&partition) {
                            one.copies.range_mut(copies..).for_each(|(_, given)| given.extend([node]));
                        }
                    }
                    Mover::Seal(_) => {}
                }
                None
            }
            None | Some(End::Cut | End::Refused(SyncRefused::OtherEpoch(_) | SyncRefused::Busy)) => {
                self.put_off(now, partition, way, None);
                None
            }
            Some(End::Partial) => Some(MoveError::Partial(node)),
            Some(End::PluginDrift) => Some(MoveError::PluginDrift(node)),
            Some(End::Unready) => Some(MoveError::Store),
            Some(End::Refused(_) | End::Nonsense) => Some(MoveError::Failed(node)),
        };
        if error.is_some() {
            self.put_off(now, partition, way, error);
        }
    }

    /// Handles the outcome of a move's disk job.
    pub(crate) fn moved(&mut self, step: &mut Step<'_>, job: JobId, outcome: MoveOutcome) {
        let Some(whose) = self.moves.jobs.remove(&job) else { return };
        let now = step.now.mono_us;
        match (whose, outcome) {
            (For::Survey, MoveOutcome::Surveyed(held)) => {
                // If another survey became due while this one ran, it stays due.
                if self.moves.survey == Survey::Asked {
                    self.moves.survey = Survey::Known;
                }
                self.surveyed(now, held);
            }
            (For::Survey, _) => self.moves.survey = Survey::Due(now + self.limits.move_retry_ms * 1_000),
            (For::Flush { change, partition }, outcome) if change == self.moves.change => {
                if outcome == MoveOutcome::Flushed {
                    self.advance(Way::In, partition, Phase::Held);
                    self.moves.ask_at = self.moves.ask_at.min(now + self.limits.move_retry_ms * 1_000 / SOON);
                } else {
                    self.put_off(now, partition, Way::In, Some(MoveError::Store));
                }
            }
            (For::Flush { .. }, _) => {}
            (For::Epoch(epoch), outcome) => {
                self.moves.flushing = false;
                if outcome == MoveOutcome::Flushed {
                    self.moves.durable = epoch;
                } else {
                    self.moves.ask_at = now + self.limits.move_retry_ms * 1_000;
                }
            }
            (For::Drop(partition), MoveOutcome::Dropped { records, next }) => {
                if let Some(one) = self.moves.outs.get_mut(&partition) {
                    one.progress.records += records;
                }
                match next {
                    Some(after) => self.drop_on(step, partition, after),
                    None => self.dropped(step, partition),
                }
            }
            (For::Room, outcome) => self.make_room(now, &outcome),
            (For::Sweep, outcome) => self.swept(now, outcome),
            (For::Drop(partition), _) => self.put_off(now, partition, Way::Out, Some(MoveError::Store)),
        }
        self.moves_tick(step);
    }
}
