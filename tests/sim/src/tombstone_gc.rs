//! Drives tombstone GC: advances epochs, skips time, runs GC jobs, and injects the deliberate bugs of GC.

use crate::log::{KEYSPACE, PARTITION_BITS};
use crate::mutation::Mutation;
use crate::plan::{MS, part};
use crate::rng::Rng;
use crate::sim_state::{Phase, SimState};
use crate::world::{Event, Timed, World};
use mks_logic::cluster::{Entry, Watermark};
use mks_logic::index::metadata::RecordMeta;
use mks_logic::index::tombstones::{self, tombstone};
use mks_logic::model::id::{NodeId, PartitionId};
use mks_logic::model::time::Hlc;
use mks_logic::node::Node;
use mks_logic::port::Durability;
use mks_logic::protocol::job::{GcJob, GcOutcome, GcWork, Job, JobId, Outcome, Purge, WriteJob};
use mks_logic::protocol::message::Message;
use mks_logic::replica::purge;
use std::cmp::Reverse;

/// The duration of an epoch after the faults have ended.
const CALM_EPOCH_US: u64 = 1_000 * MS;

impl SimState {
    /// Describes what tombstone GC must still do to purge all tombstones up to the epoch `gc_goal`. Returns `None` if
    /// no work remains.
    #[must_use]
    pub fn pending_gc(&self) -> Option<String> {
        let (state, goal) = (&self.log.state, self.gc_goal?);
        let mut partitions = (0..1 << PARTITION_BITS).map(PartitionId);
        if let Some(partition) = partitions.find(|partition| state.watermark(*partition).epoch < goal) {
            let (watermark, closed, waits) = (state.watermark(partition), state.closed(), state.awaits(partition));
            let nodes = self.present().map(|machine| (machine.id, machine.node.as_ref().map(Node::gc_progress)));
            let nodes: Vec<_> = nodes.collect();
            return Some(format!(
                "{partition} has the watermark {watermark:?}, below {goal}; {closed:?} is closed, awaiting {waits:?}: \
                 {nodes:?}"
            ));
        }
        let busy = |node: &Node| {
            let progress = node.gc_progress();
            progress.confirming + progress.purging > 0 || progress.undrained.is_some()
        };
        let late = |machine: &&crate::machine::Machine| {
            machine.applied < self.log.entries.len() || machine.node.as_ref().is_none_or(busy)
        };
        let late = self.present().find(late)?;
        Some(format!("{} is not done: {:?}", late.id, late.node.as_ref().map(Node::gc_progress)))
    }
}

impl World {
    /// Advances the epoch, and schedules the next advance. Does nothing in the last phase of a run, in which the
    /// simulator only waits for tombstone GC to catch up.
    pub(crate) fn epoch(&mut self) {
        if self.sim.gc_goal.is_some() {
            return;
        }
        self.propose(Entry::Advance);
        let usual = self.sim.plan.epoch_us;
        let mut rng = Rng::new(self.sim.plan.seed ^ self.sim.now_us, part::EPOCHS);
        let pause = if self.sim.phase == Phase::Safety { rng.between(usual / 2, 2 * usual) } else { CALM_EPOCH_US };
        self.schedule(pause.max(2 * self.sim.plan.lag_us), Event::Epoch);
    }

    /// Skips time: advances all clocks, and postpones all scheduled events by the same amount.
    pub(crate) fn skip_time(&mut self, by_us: u64) {
        if self.sim.phase != Phase::Safety {
            return;
        }
        self.note(|| format!("{} days pass", by_us / 86_400_000_000));
        let later = |Timed { at: Reverse((at, number)), event }| Timed { at: Reverse((at + by_us, number)), event };
        self.heap = std::mem::take(&mut self.heap).into_iter().map(later).collect();
        self.sim.now_us += by_us;
        self.sim.skipped_us += by_us;
        self.sim.log.stalled_until += by_us;
        self.clients.skip_time(by_us);
        for machine in &mut self.sim.machines {
            machine.skipped_us += by_us;
            for until in [&mut machine.log_lag_until, &mut machine.paused_until].into_iter().filter(|until| **until > 0)
            {
                *until += by_us;
            }
        }
        for (from, to) in self.net.pairs() {
            self.net.stream(from, to).last_arrival += by_us;
        }
    }

    /// Runs a tombstone GC job. Simulated commits are atomic, so the job never overlaps a commit.
    pub(crate) fn gc_job(&mut self, id: NodeId, job: GcJob) {
        let mutation = self.sim.plan.mutation;
        let outcome = match (mutation, &job.work) {
            (Some(Mutation::DrainedWithHints), GcWork::Drain { .. }) => GcOutcome::Drained { least: None },
            (Some(Mutation::EpochAlone), GcWork::Purge(purge)) => self.purge_by_epoch(id, purge),
            (_, work) => self.gc_work(id, work),
        };
        self.end_job(id, Job::Gc(job).done(Outcome::Gc(outcome)));
    }

    /// For [`Mutation::PurgeEarly`]: purges the tombstones of an epoch as soon as the epoch accepts no more writes,
    /// without waiting for the replicas to agree.
    pub(crate) fn purge_early(&mut self, id: NodeId) {
        let watermark = self.machine(id).state.closed();
        if self.sim.plan.mutation != Some(Mutation::PurgeEarly) || self.machine(id).purged_early >= watermark.epoch {
            return;
        }
        self.machine(id).purged_early = watermark.epoch;
        for partition in (0..1 << PARTITION_BITS).map(PartitionId) {
            let (keyspaces, after) = (vec![KEYSPACE], bytes::Bytes::new());
            self.gc_work(id, &GcWork::Purge(Purge { partition, watermark, keyspaces, whole: true, after }));
        }
    }

    /// Injects the bug [`Mutation::EpochAlone`]: selects the tombstones to purge by their epoch alone, and ignores
    /// their timestamps.
    fn purge_by_epoch(&mut self, id: NodeId, purge: &Purge) -> GcOutcome {
        let blind = Purge { watermark: Watermark { clock: Hlc(u64::MAX), ..purge.watermark }, ..purge.clone() };
        let outcome = self.gc_work(id, &GcWork::Purge(blind));
        // The bug `EpochAlone` must only change which tombstones are purged. The purge ran with a falsified GC
        // watermark, so store the correct watermark afterwards.
        let mark = vec![tombstones::mark(purge.partition, purge.watermark)];
        if matches!(outcome, GcOutcome::Purged { next: None, .. }) {
            let _ = self.machine(id).ports().store.apply(mark, Durability::Os);
        }
        outcome
    }

    /// Injects the bug [`Mutation::ClosedTaken`]: stores a delayed write from an epoch that tombstone GC has closed. A
    /// correct node refuses such a write.
    pub(crate) fn take_closed(&mut self, id: NodeId, message: &Message) {
        let Message::Write { key, version, superseded, fresh: false, durability, .. } = message else { return };
        let state = &self.sim.machine(id).state;
        let Some(keyspace) = state.keyspaces.get(&key.keyspace) else { return };
        let owns = state.holds(id, key.place(state.partition_bits).partition, state.copies_max(key.keyspace));
        if self.sim.plan.mutation != Some(Mutation::ClosedTaken) || !owns || version.epoch > state.closed().epoch {
            return;
        }
        let job = WriteJob {
            job: JobId(u64::MAX),
            key: key.clone(),
            version: version.clone(),
            superseded: superseded.clone(),
            allocate_dot: None,
            fresh: false,
            durability: *durability,
            policy: keyspace.policy(),
            replaces: false,
            required_dots: Vec::new(),
            apply: None,
            receipt: None,
        };
        self.machine(id).waiting.push(job);
        self.commit_soon(id);
    }

    /// Injects the bug [`Mutation::RidEarly`]: reports that a node has deleted its former partitions. The node may
    /// still store them.
    pub(crate) fn rid_early(&mut self, id: NodeId) {
        let state = &self.sim.machine(id).state;
        if self.sim.plan.mutation == Some(Mutation::RidEarly) && state.is_leftover(id) && state.change.is_none() {
            let changes = state.changes;
            self.propose(Entry::Rid { node: id, changes });
        }
    }

    fn gc_work(&mut self, id: NodeId, work: &GcWork) -> GcOutcome {
        let purged = if let GcWork::Purge(purge) = work { Some(purge.partition) } else { None };
        let timestamps = |world: &Self| -> Vec<Option<Hlc>> {
            let deleted_at = |key: &mks_logic::model::id::Key| {
                purged.filter(|partition| key.place(PARTITION_BITS).partition == *partition)?;
                let record = world.sim.machine(id).disk.record(&key.engine_key(PARTITION_BITS));
                tombstone(&RecordMeta::of(&record).rows).map(|row| row.written)
            };
            world.sim.keys.iter().map(deleted_at).collect()
        };
        let before = timestamps(self);
        let outcome = purge::work(self.machine(id).ports(), work);
        let after = timestamps(self);
        for (key, (before, after)) in before.into_iter().zip(after).enumerate() {
            if let (Some(timestamp), None) = (before, after) {
                self.note(|| format!("{id} purges key {key}, deleted at {timestamp:?}"));
                let known = self.sim.purged.entry(key).or_default();
                *known = timestamp.max(*known);
                self.check(|invariant, sim| invariant.purged(sim, id, key, timestamp));
            }
        }
        outcome
    }
}
