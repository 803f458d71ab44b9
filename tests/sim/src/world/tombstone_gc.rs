//! Drives tombstone GC in the simulation. Advances the epoch (cluster configuration number), skips time, runs GC jobs,
//! and injects deliberate GC bugs.

use super::World;
use super::event::{Event, ScheduledEvent};
use crate::mocks::log::KEYSPACE;
use crate::mutation::Mutation;
use crate::plan::{MS, PARTITION_BITS, part};
use crate::rng::Rng;
use crate::sim_state::{Phase, SimState};
use mks_logic::cluster::{Entry, PurgeRule};
use mks_logic::index::tombstones;
use mks_logic::model::id::{Key, NodeId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::port::Durability;
use mks_logic::protocol::job::{GcJob, GcOutcome, GcWork, Job, JobId, Outcome, Purge, WriteJob};
use mks_logic::protocol::message::Message;
use mks_logic::protocol::write::{Write, WriteOrigin};
use mks_logic::replica::purge;
use std::cmp::Reverse;

/// After the faults have ended, the cluster's epoch (configuration number) advances at this interval.
const CALM_EPOCH_US: u64 = 1_000 * MS;

impl World {
    /// Advances the cluster's epoch (configuration number), and schedules the next advance. Does nothing at the end of
    /// a run, while the simulator waits for tombstone GC to finish.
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
        let later = |ScheduledEvent { at: Reverse((at, number)), event }| ScheduledEvent {
            at: Reverse((at + by_us, number)),
            event,
        };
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
            (Some(mutation), GcWork::Purge(purge)) => self.purge_mutated(id, purge.clone(), mutation),
            (_, work) => self.gc_work(id, work),
        };
        self.end_job(id, Job::Gc(job).done(Outcome::Gc(outcome)));
    }

    /// Injects the bug [`Mutation::PurgeEarly`]: purges tombstones as soon as replicas reject older writes, without
    /// checking that all replicas hold the same data.
    pub(crate) fn purge_early(&mut self, id: NodeId) {
        let watermark = self.machine(id).state.closed();
        let applies = self.sim.plan.mutation == Some(Mutation::PurgeEarly) && self.sim.plan.last_write_wins();
        if !applies || self.machine(id).purged_early >= watermark.epoch {
            return;
        }
        self.machine(id).purged_early = watermark.epoch;
        for partition in (0..1 << PARTITION_BITS).map(PartitionId) {
            let rules = [(KEYSPACE, PurgeRule::Latest)].into();
            let after = bytes::Bytes::new();
            let purge = Purge {
                partition,
                watermark,
                horizon: None,
                rules,
                snapshots: Default::default(),
                scans_all: true,
                after,
            };
            self.gc_work(id, &GcWork::Purge(purge));
        }
    }

    /// Purges tombstones and expired values, with a deliberate bug that may change which records are removed.
    fn purge_mutated(&mut self, id: NodeId, mut purge: Purge, mutation: Mutation) -> GcOutcome {
        let partition = purge.partition;
        let watermark = purge.watermark;
        let wall_ms = self.sim.machine(id).now(self.sim.now_us).wall_ms;
        match (mutation, &mut purge.horizon) {
            (Mutation::IntentPurged, _) => self.purge_intents(id, partition),
            (Mutation::EpochAlone, _) => purge.watermark.clock = Hlc(u64::MAX),
            (Mutation::ExpiryByOwnClock, Some(horizon)) => horizon.expired_ms = wall_ms,
            (Mutation::ExpiredKept, Some(horizon)) => horizon.expired_ms = 0,
            (Mutation::ErasedKept, _) => purge.rules = [(KEYSPACE, PurgeRule::Never)].into(),
            (Mutation::LivingPurged, _) => {
                (purge.rules, purge.scans_all) = ([(KEYSPACE, PurgeRule::Latest)].into(), true)
            }
            _ => {}
        }
        // Injected bug: the node may reuse the dots (version ids) of purged records. The purge reports them to a
        // throwaway dot allocator instead of the real one.
        let own_dots = (mutation == Mutation::PurgedDotsForgotten).then(|| std::mem::take(&mut self.machine(id).dots));
        let is_wrong = purge.watermark != watermark;
        let outcome = self.gc_work(id, &GcWork::Purge(purge));
        own_dots.into_iter().for_each(|dots| self.machine(id).dots = dots);
        // The purge saved the injected wrong cutoff as its progress. Overwrite it with the correct one, so that the bug
        // affects only which records are purged.
        if is_wrong && matches!(outcome, GcOutcome::Purged { next: None, .. }) {
            let _ = self.machine(id).ports().store.apply(vec![tombstones::mark(partition, watermark)], Durability::Os);
        }
        outcome
    }

    /// Injects the bug [`Mutation::ClosedTaken`]: stores a repair write that arrives very late. A correct node rejects
    /// it, because the key may have been deleted since and the tombstone already purged.
    pub(crate) fn take_closed(&mut self, id: NodeId, message: &Message) {
        let Message::Write {
            write: Write { key, version, superseded, origin: WriteOrigin::Repair, durability, .. },
            ..
        } = message
        else {
            return;
        };
        let state = &self.sim.machine(id).state;
        let Some(keyspace) = state.keyspaces.get(&key.keyspace) else { return };
        let owns = state.holds(id, key.place(state.partition_bits).partition, state.copies_max(key.keyspace));
        if self.sim.plan.mutation != Some(Mutation::ClosedTaken) || !owns || version.epoch > state.closed().epoch {
            return;
        }
        let job = WriteJob::new(
            JobId(u64::MAX),
            Write::new(key.clone(), version.clone(), superseded.clone(), WriteOrigin::Repair, *durability),
            keyspace.policy(),
        );
        self.machine(id).waiting.push(job);
        self.commit_soon(id);
    }

    /// Injects the bug [`Mutation::RidEarly`]: a node tells the epoch log that it has deleted the partitions it no
    /// longer owns, without waiting for the deletion.
    pub(crate) fn rid_early(&mut self, id: NodeId) {
        let state = &self.sim.machine(id).state;
        if self.sim.plan.mutation == Some(Mutation::RidEarly) && state.is_leftover(id) && state.change.is_none() {
            let changes = state.changes;
            self.propose(Entry::Rid { node: id, changes });
        }
    }

    /// Runs a tombstone GC job, and reports each purged record to the simulator's invariant checkers.
    fn gc_work(&mut self, id: NodeId, work: &GcWork) -> GcOutcome {
        let purged = if let GcWork::Purge(purge) = work { Some(purge.partition) } else { None };
        let record = |sim: &SimState, key: &Key| sim.machine(id).disk.record(&key.engine_key(PARTITION_BITS));
        // An aborted transaction also leaves tombstones in the temporary keyspace.
        let keys = self.sim.keys.iter().cloned().chain(self.temp_keys(id));
        let keys = keys.filter(|key| Some(key.place(PARTITION_BITS).partition) == purged);
        let before: Vec<(Record, Key)> = keys.map(|key| (record(&self.sim, &key), key)).collect();
        let outcome = purge::work(self.machine(id).ports(), work);
        for (before, key) in before {
            let Some(timestamp) = before.latest() else { continue };
            if !record(&self.sim, &key).is_empty() {
                continue;
            }
            let position = self.sim.keys.iter().position(|known| *known == key);
            let known = self.sim.purged.entry(key).or_default();
            *known = timestamp.max(*known);
            if let Some(key) = position {
                self.note(|| format!("{id} purges key {key}: {before:?}"));
                self.check(|invariant, sim| invariant.purged(sim, id, key, &before));
            }
        }
        outcome
    }
}
