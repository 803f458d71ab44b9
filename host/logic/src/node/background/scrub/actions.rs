//! Connects the scrubber to the node: executes its actions and passes events to it.

use super::fetch::FetchAnswer;
use super::{Action, DiskFault, ScrubStats, Scrubber};
use crate::model::id::{Key, NodeId, PartitionId};
use crate::node::background::context::NodeContext;
use crate::node::{JobFor, Node, Reading, Step};
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, JobId, ScrubOutcome};
use crate::protocol::message::{Message, ReadOutcome, Tag, Want};
use alloc::vec;

impl Node {
    /// Scrub statistics since this process started.
    #[must_use]
    pub fn scrub_stats(&self) -> ScrubStats {
        self.scrub.stats()
    }

    /// The latest faults of this node's disk, the oldest first.
    pub fn disk_faults(&self) -> impl Iterator<Item = &DiskFault> {
        self.scrub.faults.iter()
    }

    /// Returns a mutable reference to the scrubber, and a view of the node state that the scrubber needs.
    fn scrubber(&mut self, now: Reading) -> (&mut Scrubber, NodeContext<'_>) {
        let context = NodeContext {
            now,
            time: self.cluster_time(now),
            me: self.me,
            limits: &self.limits,
            pace: self.pace,
            state: &self.state,
            peers: &self.peers,
            serial: &mut self.serial,
        };
        (&mut self.scrub, context)
    }

    /// Runs all scrub tasks that are due.
    pub(crate) fn scrub_tick(&mut self, step: &mut Step<'_>) {
        loop {
            let (scrubber, mut context) = self.scrubber(step.now);
            let Some(action) = scrubber.poll(&mut context) else { return };
            self.scrub_act(step, action);
        }
    }

    fn scrub_act(&mut self, step: &mut Step<'_>, action: Action) {
        match action {
            Action::Disk(job) => {
                self.jobs.insert(job.job, JobFor::Scrub);
                step.out.push(Effect::Disk(Job::Scrub(job)));
            }
            Action::Fetch { tag, owners, key } => {
                for owner in owners {
                    self.scrub_send_read(step, owner, tag, key.clone());
                }
            }
            Action::Compare(partition) => self.sync_soon(partition),
            Action::CompareAgain(partition) => {
                self.sync_restart_partition(step, partition);
                self.sync_soon(partition);
            }
            Action::HandOver { partition, copies } => {
                self.surveyed(step.now.mono_us, vec![(partition, copies)]);
                self.moves_tick(step);
            }
        }
    }

    fn scrub_send_read(&self, step: &mut Step<'_>, owner: NodeId, tag: Tag, key: Key) {
        let epoch = self.state.epoch;
        let ring_digest = self.ring_digests.of(epoch);
        self.send(step, owner, Message::Read { tag, key, epoch, ring_digest, want: Want::Record });
    }

    /// Resends the reads that `peer` has not answered, because its responses may have been lost.
    pub(crate) fn scrub_resend(&self, step: &mut Step<'_>, peer: NodeId) {
        for (tag, key) in self.scrub.unanswered_by(peer) {
            self.scrub_send_read(step, peer, tag, key.clone());
        }
    }

    /// Handles another owner's response with its copy of a damaged record.
    pub(crate) fn scrub_answered(&mut self, step: &mut Step<'_>, tag: Tag, from: NodeId, outcome: ReadOutcome) {
        let (scrubber, mut context) = self.scrubber(step.now);
        let answer = FetchAnswer { tag, from, outcome };
        if let Some(action) = scrubber.fetch_answered(&mut context, step.resolve, answer) {
            self.scrub_act(step, action);
        }
    }

    /// Handles the outcome of a scrub job on the disk.
    pub(crate) fn scrub_job_done(&mut self, step: &mut Step<'_>, job: JobId, outcome: ScrubOutcome) {
        let (scrubber, context) = self.scrubber(step.now);
        if let Some(action) = scrubber.job_ended(&context, job, outcome) {
            self.scrub_act(step, action);
        }
        self.scrub_tick(step);
    }

    /// Updates the scrubber after the ring or the keyspaces may have changed.
    pub(crate) fn scrub_cluster(&mut self, step: &Step<'_>) {
        let (scrubber, mut context) = self.scrubber(step.now);
        scrubber.cluster_changed(&mut context);
    }

    /// Starts an operator's scrub of one partition, or of all partitions of this node if `None`.
    pub(crate) fn scrub_requested(&mut self, step: &mut Step<'_>, partition: Option<PartitionId>) {
        self.scrub.request(partition);
        self.scrub_tick(step);
    }

    /// Schedules a check of the bucket in which a client's read or write hit a damaged record.
    pub(crate) fn scrub_damage_found(&mut self, step: &mut Step<'_>, key: &Key) {
        if !self.scrub.is_known_damaged(key) {
            self.scrub.suspect(key.place(self.state.partition_bits));
            self.scrub_tick(step);
        }
    }

    /// Reports to the scrubber that anti-entropy has compared all of a partition's records with another owner.
    pub(crate) fn scrub_compared(&mut self, step: &Step<'_>, partition: PartitionId, owner: NodeId) {
        let (scrubber, context) = self.scrubber(step.now);
        scrubber.compared(&context, partition, owner);
    }
}
