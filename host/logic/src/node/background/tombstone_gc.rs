//! What this node does so that tombstones can go: it says that it is drained of an epoch, refuses late copies of what
//! is closed, compares its partitions with their other owners so that they can be sealed, and removes what seals cover.
//! Why nothing comes back: `docs/design/tombstones.md`; what its disk does for it: [`crate::replica::purge`].

mod confirm;
#[cfg(test)]
mod tests;

use super::agenda::{self, Due};
use crate::cluster::{Entry, Keyspace, Mark};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::node::{JobFor, Kind, Node, Op, SOON, Step};
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, JobId, Purge, SealJob, SealOutcome, SealWork};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use bytes::Bytes;
use confirm::Confirming;

/// See [`TombstoneGc::purge_at`].
const UNDER_WAY: MonoUs = MonoUs::MAX;
/// Epochs whose beginning is remembered.
const ENTERED_KEPT: usize = 4;

/// Why a node does not say that it is drained of the epoch before the previous one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Undrained {
    /// It is not to seal anything: see [`crate::model::limits::Limits::seals`].
    Off,
    /// It can speak of none: as this process it began two epochs ago at most.
    Young,
    /// It coordinates writes of that epoch, or of one before.
    Writes,
    /// It keeps such a write for that owner.
    Hints(NodeId),
    /// Its store failed.
    Store,
    /// It has said so, or is about to.
    Said,
}

/// How far a node is with seals, for status pages and metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sealing {
    /// The epoch that it should be drained of next, and why it does not say so; `None`: it is drained of all that it
    /// can be.
    pub undrained: Option<(Epoch, Undrained)>,
    /// Partitions of its own that it compares for their next seal.
    pub confirming: u32,
    /// Partitions that are sealed further than it has purged them.
    pub purging: u32,
    /// Tombstones that it removed since it started.
    pub purged: u64,
}

/// Whether this node knows up to where its disk purged each partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Marks {
    Due(MonoUs),
    Asked,
    Known,
}

/// How far it is with saying that it is drained.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Drain {
    /// Not before that moment.
    Idle(MonoUs),
    /// The disk looks.
    Asked,
    /// The epoch log is yet to say so.
    Done(Mark),
}

#[derive(Debug)]
enum Task {
    /// Ask the disk up to where it purged each partition.
    ReadMarks,
    /// All writes have ended that this node had taken before it heard that this epoch is closed.
    Close(Epoch),
    /// Find out whether this node is drained.
    Drain(Mark),
    /// Remove the tombstones of a partition that its seal covers.
    Purge(PartitionId),
    /// Compare the next partitions with their other owners, so that they can be sealed.
    Compare,
    /// Make durable what the comparisons brought.
    Flush,
    /// Tell the epoch log what has changed here.
    Propose,
}

/// What a job was for.
#[derive(Clone, Debug)]
enum For {
    Marks,
    Drain(Mark),
    Flush(Vec<(PartitionId, Epoch)>),
    Purge(Purge),
}

/// The node's part of it.
#[derive(Debug)]
pub(crate) struct TombstoneGc {
    marks: Marks,
    /// Up to where each partition was purged.
    purged: BTreeMap<PartitionId, Mark>,
    /// Closings that this node has heard of, each with the last job that it had given out before.
    closings: VecDeque<(Epoch, JobId)>,
    /// The last closing that it has heard of, and the last one before which all writes are done that it had taken.
    heard: Epoch,
    closed: Epoch,
    /// The epoch in which this process was granted its incarnation.
    granted: Option<Epoch>,
    /// The latest epochs that it entered, each with its clock of that moment.
    entered: VecDeque<(Epoch, Hlc)>,
    /// It stamps nothing at this clock or below, and keeps nothing for others.
    promised: Hlc,
    drain: Drain,
    why: Undrained,
    /// See [`crate::cluster::State::changes`].
    changes: u64,
    confirming: BTreeMap<PartitionId, Confirming>,
    due: BTreeSet<(MonoUs, PartitionId)>,
    /// Compared with all others, since so long, to be made durable.
    ripe: BTreeSet<PartitionId>,
    ripe_since: MonoUs,
    /// That is done: the epoch log is yet to say so.
    held: BTreeSet<PartitionId>,
    flushing: bool,
    /// Others wait for this node to be rid of what it does not own.
    leftover: bool,
    /// Partitions to be purged; writes that were taken before are among the jobs up to that one.
    purging: BTreeMap<PartitionId, JobId>,
    /// When the next part may begin; [`UNDER_WAY`] while one goes on.
    purge_at: MonoUs,
    jobs: BTreeMap<JobId, For>,
    /// When the epoch log may be asked again.
    ask_at: MonoUs,
    removed: u64,
}

impl Default for TombstoneGc {
    fn default() -> Self {
        Self {
            marks: Marks::Due(0),
            purged: BTreeMap::new(),
            closings: VecDeque::new(),
            heard: Epoch(0),
            closed: Epoch(0),
            granted: None,
            entered: VecDeque::new(),
            promised: Hlc::ZERO,
            drain: Drain::Idle(0),
            why: Undrained::Young,
            changes: 0,
            confirming: BTreeMap::new(),
            due: BTreeSet::new(),
            ripe: BTreeSet::new(),
            ripe_since: 0,
            held: BTreeSet::new(),
            flushing: false,
            leftover: false,
            purging: BTreeMap::new(),
            purge_at: 0,
            jobs: BTreeMap::new(),
            ask_at: 0,
            removed: 0,
        }
    }
}

impl TombstoneGc {
    /// Up to where this disk has purged a partition.
    pub(crate) fn purged(&self, partition: PartitionId) -> Mark {
        self.purged.get(&partition).copied().unwrap_or_default()
    }

    /// The partition's range was removed, and its mark with it.
    pub(crate) fn dropped(&mut self, partition: PartitionId) {
        self.purged.remove(&partition);
        self.purging.remove(&partition);
    }

    /// This node's clock when it had left all epochs up to this one.
    fn left(&self, epoch: Epoch) -> Option<Hlc> {
        self.entered.iter().find(|(entered, _)| *entered > epoch).map(|(_, clock)| *clock)
    }
}

impl Node {
    /// How far this node is with seals.
    #[must_use]
    pub fn sealing(&self) -> Sealing {
        let why = |epoch| self.never_drained(epoch).unwrap_or(self.gc.why);
        let undrained = self.drain_target().map(|epoch| (epoch, why(epoch)));
        Sealing {
            undrained,
            confirming: self.gc.confirming.len() as u32,
            purging: self.gc.purging.len() as u32,
            purged: self.gc.removed,
        }
    }

    /// Whether this node knows what its disk has purged. Before that it takes no writes of others.
    pub(crate) fn knows_purged(&self) -> bool {
        self.gc.marks == Marks::Known
    }

    /// Whether late copies of this version are refused: everything that there is of its epoch lies on disks, or it was
    /// stamped by a clock that was set back.
    pub(crate) fn is_closed(&self, partition: PartitionId, version: &Version, causal: bool) -> bool {
        let marks = [self.state.closed(), self.gc.purged(partition)];
        marks.iter().any(|mark| version.epoch <= mark.epoch || !causal && version.written <= mark.clock)
    }

    /// The clock above which a fresh write of that partition must be stamped.
    pub(crate) fn stamp_floor(&self, partition: PartitionId) -> Hlc {
        self.state.closed().clock.max(self.gc.purged(partition).clock)
    }

    /// The clock above which this node stamps, and keeps writes for others.
    pub(crate) fn promised(&self) -> Hlc {
        self.gc.promised.max(self.state.closed().clock)
    }

    /// Up to where a partition must be purged for a comparison of it with another owner; `None`: it is not, yet.
    pub(crate) fn comparable(&self, partition: PartitionId) -> Option<Epoch> {
        let (sealed, purged) = (self.state.sealed(partition).epoch, self.gc.purged(partition).epoch);
        let is_even = self.knows_purged() && sealed == purged && !self.gc.purging.contains_key(&partition);
        is_even.then_some(purged)
    }

    /// Whether all writes are done that this node had taken before it heard that this epoch is closed.
    pub(crate) fn has_closed(&self, epoch: Epoch) -> bool {
        self.gc.closed >= epoch
    }

    fn jobs_after(&self, job: JobId) -> bool {
        self.jobs.oldest().is_none_or(|first| first > job)
    }

    /// The epoch log moved on.
    pub(crate) fn gc_cluster(&mut self, step: &mut Step<'_>) {
        let (now, epoch, clock) = (step.now.mono_us, self.state.epoch, self.clock.latest());
        let gc = &mut self.gc;
        if gc.entered.back().is_none_or(|(entered, _)| *entered < epoch) {
            gc.entered.push_back((epoch, clock));
            if gc.entered.len() > ENTERED_KEPT {
                gc.entered.pop_front();
            }
        }
        if self.incarnation.0 != 0 && gc.granted.is_none() {
            gc.granted = Some(epoch);
        }
        let said = self.state.drained(self.me);
        gc.promised = gc.promised.max(said.clock);
        if matches!(gc.drain, Drain::Done(mark) if mark.epoch <= said.epoch) {
            gc.drain = Drain::Idle(now);
        }
        let closed = self.state.closed().epoch;
        if closed > gc.heard {
            gc.heard = closed;
            gc.closings.push_back((closed, self.serial.last_job()));
        }
        gc.leftover = self.state.is_leftover(self.me);
        self.confirm_cluster(step);
        self.purge_cluster();
    }

    /// Partitions that were sealed since they were purged here.
    pub(crate) fn purge_cluster(&mut self) {
        if !self.knows_purged() {
            return;
        }
        let since = self.serial.last_job();
        for partition in self.moves.holds() {
            if self.gc.purged(partition).epoch < self.state.sealed(partition).epoch {
                self.gc.purging.entry(partition).or_insert(since);
            }
        }
    }

    /// The epoch that this node should say it is drained of.
    fn drain_target(&self) -> Option<Epoch> {
        let member = self.state.has_living(self.me) && self.state.ring.is_some();
        let epoch = Epoch(self.state.epoch.0.checked_sub(2).filter(|epoch| *epoch > 0)?);
        (member && self.state.drained(self.me).epoch < epoch).then_some(epoch)
    }

    /// All that tombstone GC has to do. Of the tasks that are due, the first in the list is done first.
    fn gc_agenda(&self) -> impl Iterator<Item = Due<Task>> {
        let gc = &self.gc;
        let is_member = self.state.members.contains_key(&self.me);
        let marks = if let Marks::Due(at) = gc.marks { Some(Due { at, task: Task::ReadMarks }) } else { None };
        let closing = gc.closings.front().filter(|(_, last_job)| self.jobs_after(*last_job));
        let close = closing.map(|(epoch, _)| Due { at: 0, task: Task::Close(*epoch) });
        let drain = self.next_drain();
        let purge = self.next_to_purge().map(|partition| Due { at: gc.purge_at, task: Task::Purge(partition) });
        let compare = self.next_to_confirm().map(|(at, _)| Due { at, task: Task::Compare });
        let flush = self.flush_at().map(|at| Due { at, task: Task::Flush });
        let has_news = matches!(gc.drain, Drain::Done(_)) || !gc.held.is_empty() || self.is_rid();
        let propose = has_news.then_some(Due { at: gc.ask_at, task: Task::Propose });
        let all = [marks, close, drain, purge, compare, flush, propose];
        all.into_iter().flatten().filter(move |_| is_member)
    }

    /// When [`Self::gc_tick`] has something to do.
    pub(crate) fn gc_wake(&self) -> Option<MonoUs> {
        agenda::next_wake(self.gc_agenda())
    }

    /// Does what is due.
    pub(crate) fn gc_tick(&mut self, step: &mut Step<'_>) {
        while let Some(task) = self.gc_due(step.now.mono_us) {
            self.gc_start(step, task);
        }
    }

    fn gc_due(&self, now: MonoUs) -> Option<Task> {
        agenda::next_due(self.gc_agenda(), now)
    }

    fn gc_start(&mut self, step: &mut Step<'_>, task: Task) {
        match task {
            Task::ReadMarks => {
                self.gc.marks = Marks::Asked;
                self.seal_job(step, For::Marks, SealWork::Marks);
            }
            Task::Close(epoch) => {
                self.gc.closings.pop_front();
                self.gc.closed = epoch;
            }
            Task::Drain(mark) => self.drain(step, mark),
            Task::Purge(partition) => self.purge_whole(step, partition),
            Task::Compare => self.confirm_due(step),
            Task::Flush => self.flush_compared(step),
            Task::Propose => self.propose_news(step),
        }
    }

    fn seal_job(&mut self, step: &mut Step<'_>, whose: For, work: SealWork) {
        let job = self.job(JobFor::Seal);
        self.gc.jobs.insert(job, whose);
        step.out.push(Effect::Disk(Job::Seal(SealJob { job, work })));
    }

    /// Something new is to be said to the epoch log; what else there will be soon goes with it.
    fn says_soon(&mut self, now: MonoUs) {
        self.gc.ask_at = self.gc.ask_at.min(now + self.limits.move_retry_ms * 1_000 / SOON);
    }

    fn propose_news(&mut self, step: &mut Step<'_>) {
        let now = step.now.mono_us;
        let entries = self.seal_entries(now);
        if !entries.is_empty() {
            self.gc.ask_at = now + self.limits.move_retry_ms * 1_000;
            step.out.extend(entries.into_iter().map(|entry| Effect::Propose { entry }));
        }
    }

    /// What the epoch log should hear from this node.
    fn seal_entries(&mut self, now: MonoUs) -> Vec<Entry> {
        let (node, incarnation) = (self.me, self.incarnation);
        let mut entries = Vec::new();
        if let Drain::Done(mark) = self.gc.drain {
            entries.push(Entry::Drained { node, incarnation, mark });
        }
        if self.is_rid() {
            entries.push(Entry::Rid { node, changes: self.state.changes });
        }
        entries.extend(self.confirm_entry(now));
        entries
    }

    /// Whether this node, which others wait for, is rid of what it does not own.
    fn is_rid(&self) -> bool {
        self.gc.leftover && self.state.change.is_none() && self.incarnation.0 != 0 && self.moves.is_rid()
    }

    /// Why this process can't say that it is drained of this epoch, however long it waits.
    fn never_drained(&self, epoch: Epoch) -> Option<Undrained> {
        if !self.limits.seals {
            return Some(Undrained::Off);
        }
        let knows_it = self.gc.granted.is_some_and(|granted| granted <= epoch);
        (!knows_it).then_some(Undrained::Young)
    }

    fn next_drain(&self) -> Option<Due<Task>> {
        let Drain::Idle(at) = self.gc.drain else { return None };
        let epoch = self.drain_target().filter(|epoch| self.never_drained(*epoch).is_none())?;
        let clock = self.gc.left(epoch)?;
        Some(Due { at, task: Task::Drain(Mark { epoch, clock }) })
    }

    /// Looks whether anything of that epoch, or of one before, is under way here, or kept for others.
    fn drain(&mut self, step: &mut Step<'_>, mark: Mark) {
        let is_old = |op: &Op| matches!(&op.kind, Kind::Write { op, .. } if op.version.epoch <= mark.epoch);
        if self.ops.values().any(is_old) {
            self.gc.why = Undrained::Writes;
            self.gc.drain = Drain::Idle(step.now.mono_us + self.limits.move_retry_ms * 1_000 / SOON);
            return;
        }
        // Writes that it is asked to keep for others while the disk looks must have a later timestamp too.
        self.gc.promised = self.gc.promised.max(mark.clock);
        self.gc.drain = Drain::Asked;
        self.seal_job(step, For::Drain(mark), SealWork::Drain { epoch: mark.epoch });
    }

    fn drained(&mut self, now: MonoUs, mark: Mark, outcome: &SealOutcome) {
        let pause = self.limits.hint_retry_ms * 1_000;
        (self.gc.drain, self.gc.why) = match outcome {
            SealOutcome::Drained { least } => {
                // What is kept, of later epochs, may have been stamped by clocks that are slower than this one.
                let below = least.map_or(mark.clock, |least| mark.clock.min(Hlc(least.0.saturating_sub(1))));
                self.says_soon(now);
                (Drain::Done(Mark { clock: below, ..mark }), Undrained::Said)
            }
            SealOutcome::Keeps(owner) => (Drain::Idle(now + pause), Undrained::Hints(*owner)),
            _ => (Drain::Idle(now + pause), Undrained::Store),
        };
    }

    /// A sealed partition in which all writes have ended that came before its seal. One partition is purged at a time.
    fn next_to_purge(&self) -> Option<PartitionId> {
        if self.gc.purge_at == UNDER_WAY {
            return None;
        }
        let ready =
            |(partition, since): &(&PartitionId, &JobId)| self.jobs_after(**since) && !self.moves.drops(**partition, 0);
        self.gc.purging.iter().find(ready).map(|(partition, _)| *partition)
    }

    fn purge_whole(&mut self, step: &mut Step<'_>, partition: PartitionId) {
        let keyspaces = self.state.keyspaces.iter().filter(|(_, keyspace)| Keyspace::purges(keyspace));
        let (seal, whole) = (self.state.sealed(partition), !self.gc.purged.contains_key(&partition));
        let keyspaces = keyspaces.map(|(id, _)| *id).collect();
        self.purge(step, Purge { partition, seal, keyspaces, whole, after: Bytes::new() });
    }

    fn purge(&mut self, step: &mut Step<'_>, purge: Purge) {
        self.gc.purge_at = UNDER_WAY;
        self.seal_job(step, For::Purge(purge.clone()), SealWork::Purge(purge));
    }

    fn purged(&mut self, step: &mut Step<'_>, purge: Purge, outcome: &SealOutcome) {
        self.gc.purge_at = step.now.mono_us;
        let Purge { partition, seal, .. } = purge;
        match outcome {
            SealOutcome::Purged { removed, next: Some(after) } => {
                self.gc.removed += removed;
                // Another one may have been sealed further meanwhile; and one that went is nobody's business.
                if !self.moves.drops(partition, 0) {
                    self.purge(step, Purge { after: after.clone(), ..purge });
                }
            }
            SealOutcome::Purged { removed, next: None } => {
                self.gc.removed += removed;
                self.gc.purging.remove(&partition);
                self.gc.purged.insert(partition, seal);
                self.purge_cluster();
            }
            // It begins anew.
            _ => self.gc.purge_at += self.limits.move_retry_ms * 1_000,
        }
    }

    /// The disk has done it.
    pub(crate) fn sealed(&mut self, step: &mut Step<'_>, job: JobId, outcome: &SealOutcome) {
        let Some(whose) = self.gc.jobs.remove(&job) else { return };
        let now = step.now.mono_us;
        match (whose, outcome) {
            (For::Marks, SealOutcome::Marks(marks)) => {
                self.gc.purged = marks.iter().copied().collect();
                self.gc.marks = Marks::Known;
                self.purge_cluster();
            }
            (For::Marks, _) => self.gc.marks = Marks::Due(now + self.limits.move_retry_ms * 1_000),
            (For::Drain(mark), outcome) => self.drained(now, mark, outcome),
            (For::Flush(partitions), outcome) => {
                self.confirm_flushed(now, partitions, *outcome == SealOutcome::Flushed);
            }
            (For::Purge(purge), outcome) => self.purged(step, purge, outcome),
        }
        self.gc_tick(step);
    }
}
