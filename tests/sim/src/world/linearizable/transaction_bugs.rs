//! Injects the deliberate bugs of transactions, by changing the steps that nodes forward, and the answers to them.

use crate::mutation::Mutation;
use crate::plan::{MS, PARTITION_BITS, START_MS};
use crate::world::World;
use crate::world::event::Frame;
use mks_logic::model::holds::Holds;
use mks_logic::model::id::{Epoch, Key, NodeId, PartitionId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_logic::protocol::answer::Answer;
use mks_logic::protocol::job::{Done, Outcome, PackOutcome};
use mks_logic::protocol::message::{Message, Tag};
use mks_logic::protocol::operation::Operation;
use mks_logic::protocol::operation::transaction::{KeyStep, StepOutcome, Stepped, TransactionItem, TransactionStep};
use mks_logic::protocol::request::Request;

fn stepped(outcome: StepOutcome) -> Answer {
    Answer::Stepped(Box::new(Stepped { outcome, ballot: Hlc::ZERO }))
}

fn mutate_outcome(bug: Mutation, step: &TransactionStep, outcome: &mut StepOutcome) {
    match (bug, step, &mut *outcome) {
        (Mutation::FailWithoutPivot, TransactionStep::Fail { .. }, _)
        | (Mutation::ReadWithoutAbort, TransactionStep::Abort { .. }, StepOutcome::Gone) => {
            *outcome = StepOutcome::Ended;
        }
        (Mutation::ReadOnce, _, StepOutcome::Read { result, changed }) => {
            (result.revision, *changed) = (None, Hlc::ZERO);
        }
        (Mutation::AbsenceUnchanged, _, StepOutcome::Read { changed, .. }) => *changed = Hlc::ZERO,
        (
            Mutation::SnapshotOfPivot,
            TransactionStep::Stage { attempt: Some(_), .. },
            StepOutcome::Staged { snapshot, .. },
        ) => *snapshot = Epoch(0),
        _ => {}
    }
}

impl World {
    /// Applies the bugs that concern a forwarded request or its answer. Returns false if the message must be dropped.
    pub(super) fn mutate_transaction(
        &mut self,
        bug: Mutation,
        from: NodeId,
        to: NodeId,
        message: &mut Message,
    ) -> bool {
        match message {
            Message::Forward { tag, request, .. } => {
                if let Operation::Step(step) = &request.operation {
                    self.bugs.steps.insert((from, *tag), step.step.clone());
                }
                let Some(answer) = self.mutate_forwarded(bug, (from, to), request) else { return true };
                self.send(to, from, Frame::Message(Box::new(Message::Forwarded { tag: *tag, reply: Ok(answer) })));
                bug == Mutation::AnswerBeforeResolve
            }
            Message::Forwarded { tag, reply: Ok(Answer::Stepped(stepped)) } => {
                if let Some(step) = self.bugs.steps.remove(&(to, *tag)) {
                    mutate_outcome(bug, &step, &mut stepped.outcome);
                }
                true
            }
            _ => true,
        }
    }

    fn stored_version(&self, node: NodeId, key: &Key) -> Option<Version> {
        self.sim.machine(node).disk.record(&key.engine_key(PARTITION_BITS)).into_versions().pop()
    }

    /// Changes a request that `sender` has forwarded to `proposer`. Returns the answer that the bug gives at once.
    fn mutate_forwarded(&mut self, bug: Mutation, link: (NodeId, NodeId), request: &mut Request) -> Option<Answer> {
        let key = request.operation.key()?.clone();
        let stored = self.stored_version(link.1, &key);
        let Holds { intent, notes, .. } = stored.as_ref().map_or(Holds::NONE, Version::holds).clone();
        let is_settler = request.request_id.is_none();
        let KeyStep { item, step } = match (bug, &mut request.operation) {
            (Mutation::GetPastIntent, Operation::Get { .. }) if intent.is_some() => {
                let versions = stored.into_iter().filter(|version| !version.is_tombstone()).collect();
                return Some(Answer::Found { versions, context: None, latest: Hlc::LAST });
            }
            (Mutation::PutLosesNote, Operation::Put { .. } | Operation::Delete { .. }) => {
                for note in notes {
                    self.forge_step(link, key.clone(), TransactionStep::Clear { number: note.number });
                }
                return None;
            }
            (_, Operation::Step(step)) => &mut **step,
            _ => return None,
        };
        match (bug, &mut *step) {
            (Mutation::CheckWithoutIntent, TransactionStep::Stage { attempt: Some(_), .. }) if !item.writes() => {
                *step = TransactionStep::Read;
            }
            (Mutation::FailureForgotten, TransactionStep::Fail { number, .. }) => {
                *step = TransactionStep::Abort { number: *number };
            }
            (Mutation::DropWithoutAbort, TransactionStep::Abort { .. }) if is_settler => {
                return Some(stepped(StepOutcome::Gone));
            }
            (Mutation::AnyNumberApplied, TransactionStep::Resolve { committed, .. }) => {
                *committed = committed.and(intent.map(|intent| intent.number)).or(*committed);
            }
            (Mutation::NoteClearedEarly, TransactionStep::Commit(note)) => {
                self.forge_step(link, key, TransactionStep::Clear { number: note.number });
            }
            (Mutation::NumbersRepeat, TransactionStep::Commit(note)) => {
                note.number = intent.filter(|intent| intent.attempt.pivot == key)?.number.max(note.number);
            }
            (Mutation::AnswerBeforeResolve, TransactionStep::Resolve { committed: Some(_), .. }) => {
                return Some(stepped(StepOutcome::Ended));
            }
            (Mutation::NothingSaved, TransactionStep::Resolve { snapshot, .. }) => *snapshot = Epoch(0),
            (Mutation::AgesIgnored, TransactionStep::Stage { age, .. }) => {
                age.began_ms = START_MS + self.sim.now_us / MS
            }
            _ => {}
        }
        None
    }

    /// Sends a step for which nobody waits.
    fn forge_step(&mut self, (from, to): (NodeId, NodeId), key: Key, step: TransactionStep) {
        let step = Box::new(KeyStep { item: TransactionItem::of(key), step });
        let (tag, request) = (Tag(self.rng.draw()), Box::new(Request::new(Operation::Step(step))));
        self.send(from, to, Frame::Message(Box::new(Message::Forward { tag, request, remaining_ms: 1_000 })));
    }

    /// For [`Mutation::IntentPurged`]: a purge of `partition` takes the intents of its absent keys.
    pub(crate) fn purge_intents(&mut self, node: NodeId, partition: PartitionId) {
        for key in self.sim.keys.clone().into_iter().filter(|key| key.place(PARTITION_BITS).partition == partition) {
            let absent = self.stored_version(node, &key).filter(Version::is_tombstone);
            let other = self.sim.owners(&key).into_iter().find(|owner| *owner != node);
            if let Some((intent, other)) = absent.and_then(|version| version.holds().intent.clone()).zip(other) {
                let resolve = TransactionStep::Resolve { attempt: intent.attempt, committed: None, snapshot: Epoch(0) };
                self.forge_step((other, node), key, resolve);
            }
        }
    }

    /// For [`Mutation::PackPastIntent`]: the records with an intent seem to be old ones without any.
    pub(crate) fn mutate_pack(&self, done: &mut Done) {
        let (Outcome::Packed(outcome), Some(Mutation::PackPastIntent)) = (&mut done.outcome, self.sim.plan.mutation)
        else {
            return;
        };
        let PackOutcome::Packed(page) = &mut **outcome else { return };
        for (_, bytes) in &mut page.records {
            let version = Record::decode(bytes).unwrap_or_default().into_versions().pop();
            let is_locked = |version: &Version| version.holds().intent.is_some() && version.holds().saved.is_empty();
            if let Some(mut version) = version.filter(is_locked) {
                version.trail.as_mut().map(|trail| std::sync::Arc::make_mut(trail).replace_holds(Holds::default()));
                *bytes = Record::of(Version { epoch: Epoch(0), ..version }).encode();
            }
        }
    }
}
