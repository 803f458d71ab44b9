//! Runs the disk jobs of simulated nodes, with random delays and the deliberate bugs that affect these jobs.

use super::World;
use super::event::ProcessEvent;
use crate::mocks::plugins::run_shadow;
use crate::mutation::Mutation;
use crate::plan::MS;
use crate::sim_state::Phase;
use crate::workloads::Workload;
use mks_logic::model::id::NodeId;
use mks_logic::port::Durability;
use mks_logic::protocol::event::Input;
use mks_logic::protocol::exchange::Found;
use mks_logic::protocol::job::{
    Done, HintJob, HintOutcome, HintWork, Job, MoveJob, MoveOutcome, MoveWork, Outcome, PluginInput, PluginJob,
    PluginOutput, ReadJob, Scanned, ScrubJob, ScrubOutcome, ScrubWork, WriteJob,
};
use mks_logic::protocol::message::WriteOutcome;
use mks_logic::protocol::write::WriteOrigin;
use mks_logic::replica::shadow::Replay;
use mks_logic::replica::{self, Fsync, hint, moves, scrub};
use std::collections::BTreeMap;

impl World {
    pub(crate) fn submit_job(&mut self, id: NodeId, job: Job) {
        self.commit_offers_before(id, &job);
        match job {
            Job::Write(job) => self.write_soon(id, *job),
            Job::Read(job) => self.read_soon(id, job),
            Job::List(job) => self.list_soon(id, job),
            Job::Plugin(job) => self.call_plugin(id, job),
            Job::Hint(job) => self.hint(id, job),
            Job::Scrub(job) => self.scrub(id, job),
            Job::Move(job) => self.moves_soon(id, job),
            Job::Gc(job) => self.gc_job(id, job),
            mut job => {
                self.mutate_commands(&mut job);
                let mut done = job.run(self.machine(id).ports());
                self.mutate_bound(id, &mut done);
                self.mutate_pack(&mut done);
                if let Outcome::Compared(Found::Sketches { sketches, rest, .. }) = &mut done.outcome
                    && self.sim.plan.mutation == Some(Mutation::SectionsSkipped)
                {
                    sketches.retain(|sketch| sketch.section.after.is_empty());
                    rest.retain(|section| section.after.is_empty());
                }
                self.end_job(id, done);
            }
        }
    }

    /// Delivers the result of a disk job to its simulated node after a delay.
    pub(crate) fn report_done(&mut self, id: NodeId, delay_us: u64, done: Done) {
        self.schedule_local(id, delay_us, ProcessEvent::Input(Box::new(Input::Done(done))));
    }

    /// Delivers the result of a disk job to its node after a random delay. The node then crashes if an fsync has
    /// failed.
    pub(crate) fn end_job(&mut self, id: NodeId, done: Done) {
        let delay = self.rng.between(20, MS) * self.machine(id).slow;
        self.report_done(id, delay, done);
        if self.machine(id).disk.is_stopped() {
            self.schedule_local(id, delay, ProcessEvent::Die);
        }
    }

    fn read_soon(&mut self, id: NodeId, job: ReadJob) {
        let delay = self.rng.between(20, MS) * self.machine(id).slow;
        if self.rng.chance(50) {
            self.read(id, job, delay);
        } else {
            self.schedule_local(id, delay, ProcessEvent::Read(Box::new(job)));
        }
    }

    pub(crate) fn read(&mut self, id: NodeId, job: ReadJob, delay: u64) {
        let done = self.run_unless_cancelled(id, Job::Read(job));
        self.report_done(id, delay, done);
    }

    pub(crate) fn run_unless_cancelled(&mut self, id: NodeId, job: Job) -> Done {
        if self.machine(id).cancelled.contains(&job.id()) {
            return job.done(Outcome::Cancelled);
        }
        self.check(|invariant, sim| invariant.read_begins(sim, id, job.id()));
        job.run(self.machine(id).ports())
    }

    fn write_soon(&mut self, id: NodeId, mut job: WriteJob) {
        let mutation = self.sim.plan.mutation;
        if mutation == Some(Mutation::WriteAsRepair) {
            job.write.origin = WriteOrigin::Repair;
        }
        if mutation == Some(Mutation::AckBeforeCommit) {
            self.report_done(id, 0, job.clone().done(WriteOutcome::Stored));
        }
        self.mutate_write(id, &mut job);
        if !self.mutate_erasure(&mut job) {
            return self.report_done(id, 0, job.done(WriteOutcome::Stored));
        }
        self.machine(id).waiting.push(job);
        self.commit_soon(id);
    }

    pub(crate) fn commit_soon(&mut self, id: NodeId) {
        let delay = self.rng.between(50, 3 * MS);
        let (now_us, ill_us) = (self.sim.now_us, self.ill_commit_us(id));
        let machine = self.machine(id);
        if !machine.committing && !machine.waiting.is_empty() {
            machine.committing = true;
            machine.commit_began_us = now_us;
            let delay = delay * machine.slow + ill_us;
            self.schedule_local(id, delay, ProcessEvent::Commit);
        }
    }

    pub(crate) fn commit(&mut self, id: NodeId) {
        let mutation = self.sim.plan.mutation;
        let now_us = self.sim.now_us;
        let machine = self.machine(id);
        machine.longest_commit_us = machine.longest_commit_us.max(now_us - machine.commit_began_us);
        let group: Vec<WriteJob> = std::mem::take(&mut machine.waiting);
        machine.committing = false;
        let shadows = machine.state.shadowed();
        let before = self.rows_before(id, &group);
        let fsync = self.fsync();
        self.machine(id).disk.hide_gaps(mutation == Some(Mutation::StaleGap));
        let (outcomes, _, replays) = replica::merge_writes_shadowed(self.machine(id).ports(), &group, &shadows, fsync);
        self.machine(id).disk.hide_gaps(false);
        self.add_again(id, before);
        self.count_committed_offers(&group, &outcomes);
        replays.iter().for_each(run_shadow);
        let machine = self.machine(id);
        let stopped = machine.disk.is_stopped();
        let slow = machine.slow;
        self.check(|invariant, sim| invariant.committed(sim, id, &group));
        let delay = self.rng.between(10, MS) * slow;
        if fsync == Fsync::Later && replica::needs_fsync(&group, &outcomes) && mutation != Some(Mutation::AckBeforeSync)
        {
            // The fsync takes long enough for further commits, reads and crashes to come before its end.
            self.schedule_local(id, 5 * delay, ProcessEvent::Sync(group.into_iter().zip(outcomes).collect()));
        } else if mutation != Some(Mutation::AckBeforeCommit) {
            for (job, mut outcome) in group.into_iter().zip(outcomes) {
                if let (Some(Mutation::OldName), WriteOutcome::DotAllocated { dot, .. }) = (mutation, &mut outcome) {
                    dot.counter -= 1;
                    dot.skipped = 0;
                }
                self.mutate_outcome(&mut outcome);
                self.report_done(id, delay, job.done(outcome));
            }
        }
        if stopped {
            self.die_soon(id, delay);
        }
        self.commit_soon(id);
    }

    /// When the nodes of this run sync their commits. In every twelfth run, other work comes between the two.
    fn fsync(&self) -> Fsync {
        match self.sim.plan.mutation {
            Some(Mutation::AckBeforeSync) => Fsync::Later,
            None if self.sim.plan.seed % 12 == 11 => Fsync::Later,
            _ => Fsync::Now,
        }
    }

    pub(crate) fn sync(&mut self, id: NodeId, mut written: Vec<(WriteJob, WriteOutcome)>) {
        let disk = &self.machine(id).disk;
        replica::sync_writes(disk, written.iter_mut().map(|(_, outcome)| outcome));
        // A real store that can't sync takes no more writes until it is reopened, whatever the error is.
        if !written.iter().any(|(_, outcome)| outcome.is_stored()) {
            disk.stop();
        }
        for (job, outcome) in written {
            self.report_done(id, 0, job.done(outcome));
        }
        if self.machine(id).disk.is_stopped() {
            self.die_soon(id, 0);
        }
    }

    fn call_plugin(&mut self, id: NodeId, mut job: PluginJob) {
        self.mutate_plugin_input(&mut job);
        let machine = self.machine(id);
        let output = job.call(&machine.plugins, &machine.plugins, &machine.plugins);
        let slow = machine.slow;
        if let (PluginInput::Merge(siblings), PluginOutput::Merge(Ok(merged))) = (&job.input, &output) {
            let shadows = machine.state.shadowed();
            Replay::by_value(&shadows, job.plugin, &job.key, siblings, merged).iter().for_each(run_shadow);
        }
        let output = self.mutate_plugin_output(output);
        let delay = self.rng.between(20, MS) * slow;
        self.report_done(id, delay, Job::Plugin(job).done(Outcome::Called(output)));
    }

    fn hint(&mut self, id: NodeId, mut job: HintJob) {
        let mutation = self.sim.plan.mutation;
        let fake = match (&mut job.work, mutation) {
            (HintWork::Keep(_, durability), Some(Mutation::HintNotSynced)) => {
                *durability = Durability::Os;
                None
            }
            (HintWork::Keep(..), Some(Mutation::HintNotKept)) => Some(HintOutcome::Done),
            (HintWork::Count { .. }, Some(Mutation::HintsForgotten)) => {
                Some(HintOutcome::Counted { counts: BTreeMap::new(), next: None })
            }
            _ => None,
        };
        let machine = self.machine(id);
        let mut outcome = fake.unwrap_or_else(|| hint::work(&machine.disk, std::slice::from_ref(&job)).remove(0));
        if let (HintOutcome::Loaded { hints, .. }, Some(Mutation::HintDroppedEarly)) = (&outcome, mutation) {
            let work = HintWork::Drop(hints.iter().map(|hint| hint.id).collect());
            hint::work(&machine.disk, &[HintJob { job: job.job, work }]);
        }
        let stopped = machine.disk.is_stopped();
        let slow = machine.slow;
        self.inspect_hints(id, &job, &mut outcome);
        let delay = self.rng.between(20, MS) * slow;
        self.report_done(id, delay, Job::Hint(job).done(Outcome::Hinted(outcome)));
        if stopped {
            self.die_soon(id, delay);
        }
    }

    /// Runs a step of the background check for corrupt records (scrub). Simulated commits are atomic, so the step never
    /// overlaps a commit.
    fn scrub(&mut self, id: NodeId, job: ScrubJob) {
        let outcome = match (self.sim.plan.mutation, &job.work) {
            (Some(Mutation::NoScrub), ScrubWork::Scan { .. }) => ScrubOutcome::Scanned(Scanned::default()),
            (_, work) => scrub::work(self.machine(id).ports(), work),
        };
        self.end_job(id, Job::Scrub(job).done(Outcome::Scrubbed(outcome)));
    }

    /// Runs a disk task of a partition move. In runs with tombstone GC or two keyspaces, often delays the deletion of
    /// the old owner's copy.
    fn moves_soon(&mut self, id: NodeId, job: MoveJob) {
        let slow = self.sim.plan.workload == Workload::Tombstones || self.sim.plan.neighbour;
        let drops = slow && matches!(job.work, MoveWork::Drop { .. });
        if drops && self.sim.phase == Phase::Safety && self.rng.chance(70) {
            // Delay the deletion longer under the injected bug `RidEarly`, which reports a partition as deleted too
            // early. The invariants need time to notice that the data is still there.
            let longer = if self.sim.plan.mutation == Some(Mutation::RidEarly) { 8 } else { 2 };
            let delay = self.rng.between(0, longer * self.sim.plan.lasting_us);
            return self.schedule_local(id, delay, ProcessEvent::Move(job));
        }
        self.moves(id, job);
    }

    /// Immediately runs a disk task for moving a partition between nodes. The task need not wait for a group commit in
    /// progress, because simulated commits are atomic.
    pub(crate) fn moves(&mut self, id: NodeId, job: MoveJob) {
        let keeps = self.sim.plan.mutation == Some(Mutation::NothingDropped);
        let outcome = match job.work {
            MoveWork::Drop { .. } if keeps => MoveOutcome::Dropped { records: 0, next: None },
            MoveWork::Sweep { .. } if self.sim.plan.mutation == Some(Mutation::DroppedKept) => {
                MoveOutcome::Swept { records: 0, next: None }
            }
            MoveWork::Survey if keeps => MoveOutcome::Surveyed(Vec::new()),
            _ => moves::work(self.machine(id).ports(), &job.work),
        };
        self.end_job(id, Job::Move(job).done(Outcome::Moved(outcome)));
    }
}
