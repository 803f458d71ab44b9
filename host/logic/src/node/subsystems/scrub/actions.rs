//! Handles the events that reach the scrubber, and executes the actions that it decides on.

use super::fetch::FetchAnswer;
use super::{Action, DiskFault, ScrubNeighbors, Scrubber};
use crate::model::id::{Key, NodeId, PartitionId};
use crate::model::time::MonoUs;
use crate::node::shared::context::NodeContext;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::view::NodeView;
use crate::node::subsystems::Subsystem;
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, JobId, ScrubOutcome, WideKey};
use crate::protocol::message::{Message, ReadOutcome, Tag, Want};

impl Scrubber {
    /// The latest faults of this node's disk, the oldest first.
    pub(crate) fn disk_faults(&self) -> impl Iterator<Item = &DiskFault> {
        self.faults.iter()
    }

    pub(crate) fn wide_keys(&self) -> impl Iterator<Item = &WideKey> {
        self.wide_keys.iter()
    }

    fn execute(cx: &mut NodeContext<'_>, neighbors: &mut dyn ScrubNeighbors, action: Action) {
        match action {
            Action::Disk(job) => {
                cx.jobs.insert(job.job, JobFor::Scrub);
                cx.out.push(Effect::Disk(Job::Scrub(job)));
            }
            Action::Fetch { tag, owners, key } => {
                for owner in owners {
                    Self::send_read(cx, owner, tag, key.clone());
                }
            }
            Action::Compare { partition, owners } => {
                neighbors.compare_soon(cx.view, partition, &|owner| owners.contains(&owner));
            }
            Action::CompareAgain(partition) => {
                neighbors.restart_comparisons(cx, partition);
                neighbors.compare_soon(cx.view, partition, &|_| true);
            }
            Action::HandOver { partition, copies } => neighbors.hand_over(cx, partition, copies),
        }
    }

    fn send_read(cx: &mut NodeContext<'_>, owner: NodeId, tag: Tag, key: Key) {
        let epoch = cx.view.state.epoch;
        let ring_digest = cx.view.ring_digests.of(epoch);
        cx.send(owner, Message::Read { tag, key, epoch, ring_digest, want: Want::Record });
    }

    /// Resends the reads that `peer` has not answered, because its responses may have been lost.
    pub(crate) fn resend(&self, cx: &mut NodeContext<'_>, peer: NodeId) {
        for (tag, key) in self.unanswered_by(peer) {
            Self::send_read(cx, peer, tag, key.clone());
        }
    }

    /// Handles another owner's response with its copy of a damaged record.
    pub(crate) fn on_answer(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn ScrubNeighbors,
        tag: Tag,
        from: NodeId,
        outcome: ReadOutcome,
    ) {
        let answer = FetchAnswer { tag, from, outcome };
        if let Some(action) = self.fetch_answered(cx, cx.resolve, answer) {
            Self::execute(cx, neighbors, action);
        }
    }

    /// Handles the outcome of a scrub job on the disk.
    pub(crate) fn on_job_done(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn ScrubNeighbors,
        job: JobId,
        outcome: ScrubOutcome,
    ) {
        if let Some(action) = self.job_ended(cx, job, outcome) {
            Self::execute(cx, neighbors, action);
        }
        self.tick(cx, neighbors);
    }

    /// Starts an operator's scrub of one partition, or of all partitions of this node if `None`.
    pub(crate) fn start_requested(
        &mut self,
        cx: &mut NodeContext<'_>,
        neighbors: &mut dyn ScrubNeighbors,
        partition: Option<PartitionId>,
    ) {
        self.request(partition);
        self.tick(cx, neighbors);
    }

    /// Schedules a check of the bucket in which a client's read or write hit a damaged record.
    pub(crate) fn on_damage_found(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut dyn ScrubNeighbors, key: &Key) {
        if !self.is_known_damaged(key) {
            self.suspect(key.place(cx.view.state.partition_bits));
            self.tick(cx, neighbors);
        }
    }
}

impl Subsystem for Scrubber {
    type Neighbors<'a> = dyn ScrubNeighbors + 'a;
    type Preconditions<'a> = ();

    fn next_wake(&self, view: &NodeView, (): Self::Preconditions<'_>) -> Option<MonoUs> {
        self.next_task_at(&view.limits)
    }

    /// Runs all scrub tasks that are due.
    fn tick(&mut self, cx: &mut NodeContext<'_>, neighbors: &mut Self::Neighbors<'_>) {
        while let Some(action) = self.poll(cx) {
            Self::execute(cx, neighbors, action);
        }
    }

    /// Updates the scrubber after the ring or the keyspaces may have changed.
    fn on_state_change(&mut self, cx: &mut NodeContext<'_>, _: &mut Self::Neighbors<'_>) {
        self.cluster_changed(cx);
    }
}
