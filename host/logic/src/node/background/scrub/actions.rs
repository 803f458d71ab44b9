//! What the node does for its scrubber, and what it tells it.

use super::fetch::FetchAnswer;
use super::{Action, DiskFault, ScrubFigures, Scrubber};
use crate::model::id::{Key, NodeId, PartitionId};
use crate::model::time::Now;
use crate::node::background::context::NodeContext;
use crate::node::{JobFor, Node, Step};
use crate::protocol::event::Effect;
use crate::protocol::job::{Job, JobId, ScrubOutcome};
use crate::protocol::message::{Message, ReadOutcome, Tag, Want};
use alloc::vec;

impl Node {
    /// Figures of scrubbing since the start.
    #[must_use]
    pub fn scrub_figures(&self) -> ScrubFigures {
        self.scrub.figures()
    }

    /// The latest faults of this node's disk, the oldest first.
    pub fn disk_faults(&self) -> impl Iterator<Item = &DiskFault> {
        self.scrub.faults.iter()
    }

    /// The scrubber, and what it may know of the rest of the node.
    fn scrubber(&mut self, now: Now) -> (&mut Scrubber, NodeContext<'_>) {
        let context = NodeContext {
            now,
            me: self.me,
            limits: &self.limits,
            state: &self.state,
            peers: &self.peers,
            serial: &mut self.serial,
        };
        (&mut self.scrub, context)
    }

    /// Does all scrubbing that is due.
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
                    self.scrub_ask(step, owner, tag, key.clone());
                }
            }
            Action::Compare(partition) => self.sync_soon(partition),
            Action::CompareAgain(partition) => {
                self.sync_all_anew(step, partition);
                self.sync_soon(partition);
            }
            Action::Leave { partition, copies } => {
                self.surveyed(step.now.mono_us, vec![(partition, copies)]);
                self.moves_tick(step);
            }
        }
    }

    fn scrub_ask(&self, step: &mut Step<'_>, owner: NodeId, tag: Tag, key: Key) {
        let epoch = self.state.epoch;
        let table = self.tables.of(epoch);
        self.send(step, owner, Message::Read { tag, key, epoch, table, want: Want::Record });
    }

    /// The answers of this peer may be lost, so it is asked again.
    pub(crate) fn scrub_ask_again(&self, step: &mut Step<'_>, peer: NodeId) {
        for (tag, key) in self.scrub.unanswered_by(peer) {
            self.scrub_ask(step, peer, tag, key.clone());
        }
    }

    /// Another owner says what it holds of a damaged record.
    pub(crate) fn scrub_answered(&mut self, step: &mut Step<'_>, tag: Tag, from: NodeId, outcome: ReadOutcome) {
        let (scrubber, mut context) = self.scrubber(step.now);
        let answer = FetchAnswer { tag, from, outcome };
        if let Some(action) = scrubber.fetch_answered(&mut context, step.resolve, answer) {
            self.scrub_act(step, action);
        }
    }

    /// The disk has ended a job of the scrubber.
    pub(crate) fn scrubbed(&mut self, step: &mut Step<'_>, job: JobId, outcome: ScrubOutcome) {
        let (scrubber, context) = self.scrubber(step.now);
        if let Some(action) = scrubber.job_ended(&context, job, outcome) {
            self.scrub_act(step, action);
        }
        self.scrub_tick(step);
    }

    /// The ring or the keyspaces may have changed.
    pub(crate) fn scrub_cluster(&mut self, step: &Step<'_>) {
        let (scrubber, mut context) = self.scrubber(step.now);
        scrubber.cluster_changed(&mut context);
    }

    /// An operator wants this partition read now; `None`: all partitions of this node.
    pub(crate) fn scrub_requested(&mut self, step: &mut Step<'_>, partition: Option<PartitionId>) {
        self.scrub.request(partition);
        self.scrub_tick(step);
    }

    /// A client's read or write met a damaged record.
    pub(crate) fn scrub_met(&mut self, step: &mut Step<'_>, key: &Key) {
        if !self.scrub.is_known_damaged(key) {
            self.scrub.suspect(key.place(self.state.partition_bits));
            self.scrub_tick(step);
        }
    }

    /// A partition was compared with another owner in all its epochs.
    pub(crate) fn scrub_compared(&mut self, step: &Step<'_>, partition: PartitionId, owner: NodeId) {
        let (scrubber, context) = self.scrubber(step.now);
        scrubber.compared(&context, partition, owner);
    }
}
