//! Counts what becomes of Paxos offers, and keeps the order of disk jobs that they rely on.

use crate::world::World;
use mks_logic::model::id::NodeId;
use mks_logic::protocol::job::{GcJob, GcWork, Job, MoveJob, MoveWork, ScrubJob, ScrubWork, WriteJob};
use mks_logic::protocol::message::{Message, PaxosAsk, WriteOutcome};
use mks_logic::protocol::write::WriteOrigin;

impl World {
    /// Counts an offer that reaches an owner.
    pub(crate) fn count_offer(&mut self, to: NodeId, message: &Message) {
        let Message::Paxos { ask: PaxosAsk::Accept { version, offer: Some(_), .. }, .. } = message else { return };
        self.report.count_offer("received");
        if self.sim.machine(to).disk.synced_bound() < version.written {
            self.report.count_offer("above the bound");
        }
    }

    /// Counts the offers of a group commit by their outcomes.
    pub(crate) fn count_committed_offers(&mut self, group: &[WriteJob], outcomes: &[WriteOutcome]) {
        for (_, outcome) in
            group.iter().zip(outcomes).filter(|(job, _)| matches!(job.write.origin, WriteOrigin::Offer { .. }))
        {
            self.report.count_offer(match outcome {
                WriteOutcome::Stored => "stored",
                WriteOutcome::StaleTimestamp { .. } => "on a stale base",
                _ => "failed on the disk",
            });
        }
    }

    /// Commits the waiting offers before a job that may remove their keys' versions. The real writer keeps that order
    /// for all writes. Runs whose only fault is an illness leave it out, because it would cure a hung disk.
    pub(crate) fn commit_offers_before(&mut self, id: NodeId, job: &Job) {
        let removes = matches!(
            job,
            Job::Gc(GcJob { work: GcWork::Purge(_), .. })
                | Job::Move(MoveJob { work: MoveWork::Drop { .. }, .. })
                | Job::Scrub(ScrubJob { work: ScrubWork::Restore { .. }, .. })
        );
        let has_offers =
            || self.sim.machine(id).waiting.iter().any(|write| matches!(write.write.origin, WriteOrigin::Offer { .. }));
        if removes && !self.sim.plan.is_only_ill && has_offers() {
            self.commit(id);
        }
    }
}
