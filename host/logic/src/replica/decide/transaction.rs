//! Applies the steps of transactions to a key, and keeps other requests from a key that has an intent.

#![expect(clippy::result_large_err, reason = "each command returns a `Decided` by value anyway")]

use super::{Evaluated, Register};
use crate::model::holds::{Age, AttemptId, Content, Intent, Note, PATIENCE_MIN_MS, SavedValue};
use crate::model::id::Epoch;
use crate::model::time::Hlc;
use crate::model::trail::{Arrival, Attempt, Trail, TrailEntry};
use crate::protocol::job::{Action, Blocker, Command, Decided, Sight};
use crate::protocol::operation::transaction::{ItemResult, RefusedItem, StepOutcome, TransactionStep};
use alloc::boxed::Box;
use bytes::Bytes;

/// A key becomes the pivot of no further transaction while it has this many notes.
const NOTES_MAX: usize = 4;

/// A step's outcome, or the result that a plain request would get too.
type Stepped = Result<StepOutcome, Decided>;

impl Register<'_> {
    pub(super) fn run_step(&mut self, command: &Command, step: &TransactionStep, revision: Hlc) -> Decided {
        // An owner may have an intent that no majority has. A new version ends it there too.
        self.is_change |= step.settles();
        let stepped = match step {
            TransactionStep::Read => self.read_item(command),
            TransactionStep::Stage { attempt, age, patience_ms, position } => {
                let attempt = attempt.clone().unwrap_or_else(|| self.own_attempt(revision));
                let (age, patience_ms, snapshot) = (*age, *patience_ms, self.latest_snapshot());
                let intent = Intent { attempt, number: revision, age, patience_ms, snapshot, write: None };
                self.stage(command, intent, *position)
            }
            TransactionStep::Commit(note) => self.commit(command, note),
            TransactionStep::Fail { number, refused } => Ok(self.abort(*number, Some((command.arrival, *refused)))),
            TransactionStep::Abort { number } => Ok(self.abort(*number, None)),
            TransactionStep::Resolve { attempt, committed, snapshot } => {
                Ok(self.resolve(attempt, *committed, *snapshot))
            }
            TransactionStep::Clear { number } => {
                let note = self.holds.notes.extract_if(.., |note| note.number == *number).next();
                Ok(note.map_or(StepOutcome::Gone, |_| StepOutcome::Ended))
            }
        };
        stepped.map_or_else(|decided| decided, |outcome| Decided::Stepped(Box::new(outcome)))
    }

    /// Fails if a request must wait for the key's intent.
    pub(super) fn check_free(&self) -> Result<(), Decided> {
        let Some(Intent { attempt, age, patience_ms, .. }) = &self.holds.intent else { return Ok(()) };
        let blocker = Blocker { attempt: attempt.clone(), age: *age, patience_ms: *patience_ms, is_note: false };
        Err(Decided::Blocked(Box::new(blocker)))
    }

    /// Runs a read that is no step.
    pub(super) fn read(&self, sight: Sight) -> Decided {
        let is_clear = match sight {
            Sight::Latest => false,
            Sight::Resolved => true,
            Sight::Snapshot(snapshot) => {
                if let Some(saved) = self.holds.saved_for(snapshot) {
                    return Decided::Read(self.version(Trail::default()).with_saved(saved));
                }
                self.holds.intent.as_ref().is_some_and(|intent| !intent.may_write_into(snapshot))
            }
        };
        self.check_free().err().filter(|_| !is_clear).unwrap_or_else(|| Decided::Read(self.current()))
    }

    fn own_attempt(&self, number: Hlc) -> AttemptId {
        AttemptId { pivot: self.draft.key.clone(), number }
    }

    /// A transaction on this key comes after this snapshot, because it has begun or an earlier write came after it.
    fn latest_snapshot(&self) -> Epoch {
        let saved = self.holds.saved.last().map(|saved| saved.snapshot);
        self.draft.snapshots.open.last().copied().max(saved).unwrap_or_default()
    }

    fn read_item(&self, command: &Command) -> Stepped {
        self.check_free()?;
        let (result, _) = self.evaluate_item(command, Hlc::ZERO)?;
        Ok(StepOutcome::Read { result, changed: self.trail.revision.max(self.trail.forgotten.revision) })
    }

    /// Checks the condition of an item. Returns its result, and what it writes with this `revision`.
    fn evaluate_item(&self, command: &Command, revision: Hlc) -> Result<(ItemResult, Option<Content>), Decided> {
        if command.condition.is_some_and(|condition| !condition.holds(self.revision())) {
            return Err(self.condition_failed());
        }
        if !matches!(command.action, Action::Read | Action::Check) {
            let Evaluated { value, reply, answer } = self.evaluate(command, revision).map_err(Decided::NotApplied)?;
            let expires_ms = self.next_expiry(command, value.is_some());
            let result = ItemResult { revision: Some(revision), value: None, reply, answer, expires_ms };
            return Ok((result, Some(Content { value, expires_ms })));
        }
        let view = |question: Option<&Bytes>| match (self.plugins, &self.value, question) {
            (Some(plugins), Some(state), Some(question)) => plugins.view(Some(state), question).map(Some),
            _ => Ok(None),
        };
        let value = match command.action {
            Action::Read if self.plugins.is_some_and(|plugins| plugins.has_documents) => view(Some(&Bytes::new())),
            Action::Read => Ok(self.value.clone()),
            _ => Ok(None),
        };
        let value = value.map_err(Decided::NotApplied)?;
        let answer = view(command.question.as_ref()).map_err(Decided::NotApplied)?;
        Ok((ItemResult { revision: self.revision(), value, reply: None, answer, expires_ms: self.expires_ms }, None))
    }

    fn stage(&mut self, command: &Command, mut intent: Intent, position: u8) -> Stepped {
        let is_pivot = intent.attempt.pivot == self.draft.key;
        let decides = is_pivot && !matches!(command.action, Action::Read | Action::Check);
        if decides && let Some(earlier) = self.earlier_outcome(command.id) {
            return Ok(earlier);
        }
        // A retry shares the pivot's intent of its request. Only plugins and time may have changed since.
        let is_own = |held: &&Intent| if is_pivot { held.age.id == command.id } else { held.attempt == intent.attempt };
        if let Some(Intent { number, snapshot, write, .. }) = self.holds.intent.as_ref().filter(is_own).cloned() {
            let (mut result, _) = self.evaluate_item(command, number).inspect_err(|failure| {
                // The other copy must not commit after this one was refused.
                if decides && failure.is_rejection() {
                    self.abort(number, Some((command.arrival, RefusedItem { position, by_condition: false })));
                    self.is_change = true;
                }
            })?;
            result.expires_ms = write.map_or(result.expires_ms, |content| content.expires_ms);
            return Ok(StepOutcome::Staged { result, number, snapshot: snapshot.max(intent.snapshot) });
        }
        self.check_free()?;
        if decides && self.holds.notes.len() >= NOTES_MAX {
            let Note { number, id, .. } = self.holds.notes[0];
            let (attempt, age) = (self.own_attempt(number), Age { began_ms: 0, id });
            let blocker = Blocker { attempt, age, patience_ms: PATIENCE_MIN_MS, is_note: true };
            return Err(Decided::Blocked(Box::new(blocker)));
        }
        if decides && self.may_be_forgotten(command) {
            return Err(Decided::Forgotten);
        }
        let Intent { number, snapshot, .. } = intent;
        let evaluated = self.evaluate_item(command, number).inspect_err(|failure| {
            if decides && failure.is_rejection() {
                let by_condition = !matches!(failure, Decided::NotApplied(_));
                self.record_refusal(command.id, command.arrival, RefusedItem { position, by_condition }, number);
            }
        });
        let result;
        (result, intent.write) = evaluated?;
        self.holds.intent = Some(intent);
        self.is_change = true;
        Ok(StepOutcome::Staged { result, number, snapshot })
    }

    /// How an attempt of the transaction `id` has ended, if the pivot remembers one.
    fn earlier_outcome(&self, id: u64) -> Option<StepOutcome> {
        if let Some(note) = self.holds.notes.iter().find(|note| note.id == id) {
            return Some(StepOutcome::Committed { number: note.number, note: Some(note.clone()) });
        }
        let entry = self.trail.find(id)?;
        Some(match self.trail.answer(id).as_deref() {
            Some(&[position, kind]) => StepOutcome::Refused(RefusedItem { position, by_condition: kind == 1 }),
            _ => StepOutcome::Committed { number: entry.revision, note: None },
        })
    }

    /// Makes a refusal final if the client may have sent another copy, which must not succeed afterwards.
    fn record_refusal(&mut self, id: u64, arrival: Arrival, refused: RefusedItem, revision: Hlc) {
        if arrival.attempt != Attempt::First {
            let entry = TrailEntry { id, revision, is_applied: false, ..Self::times_of(arrival) };
            self.trail.push(entry, self.draft.trail_writes_max);
            self.trail.keep_answer(id, Bytes::from_iter([refused.position, refused.by_condition.into()]));
            self.is_change = true;
        }
    }

    fn take_intent(&mut self, attempt: &AttemptId) -> Option<Intent> {
        self.holds.intent.take_if(|intent| intent.attempt == *attempt)
    }

    fn commit(&mut self, command: &Command, note: &Note) -> Stepped {
        let number = note.number;
        if let Some(intent) = self.take_intent(&self.own_attempt(number)) {
            self.apply(intent, note.snapshot, Self::times_of(command.arrival));
            let note = (!note.others.is_empty()).then(|| note.clone());
            self.holds.notes.extend(note.clone());
            return Ok(StepOutcome::Committed { number, note });
        }
        let may_have_run = command.arrival.attempt != Attempt::First || command.proposed.is_some();
        match self.earlier_outcome(note.id) {
            Some(own @ StepOutcome::Committed { number: committed, .. }) if committed == number => Ok(own),
            None if may_have_run && number <= self.trail.forgotten.revision => Err(Decided::Forgotten),
            _ => Ok(StepOutcome::Gone),
        }
    }

    fn abort(&mut self, number: Hlc, refusal: Option<(Arrival, RefusedItem)>) -> StepOutcome {
        let Some(intent) = self.take_intent(&self.own_attempt(number)) else {
            let note = self.holds.notes.iter().find(|note| note.number == number);
            return note.map_or(StepOutcome::Gone, |note| StepOutcome::Committed { number, note: Some(note.clone()) });
        };
        if let Some((arrival, refused)) = refusal {
            self.record_refusal(intent.age.id, arrival, refused, number);
        }
        self.expire();
        StepOutcome::Ended
    }

    fn resolve(&mut self, attempt: &AttemptId, committed: Option<Hlc>, snapshot: Epoch) -> StepOutcome {
        let Some(intent) = self.take_intent(attempt) else { return StepOutcome::Gone };
        if committed == Some(intent.number) {
            self.apply(intent, snapshot, TrailEntry { arrived_ms: self.draft.wall_ms, ..TrailEntry::default() });
        }
        self.expire();
        StepOutcome::Ended
    }

    /// Stores what a committed intent writes. Snapshots up to `snapshot` keep the value that it replaces.
    fn apply(&mut self, Intent { number, age, write, .. }: Intent, snapshot: Epoch, times: TrailEntry) {
        let Some(Content { value, expires_ms }) = write else { return };
        if snapshot > self.holds.saved.last().map_or(Epoch(0), |saved| saved.snapshot) {
            let content = Content { value: self.value.take(), expires_ms: self.expires_ms };
            self.holds.saved.push(SavedValue { snapshot, revision: self.trail.revision, content });
        }
        let entry = TrailEntry { id: age.id, revision: number, is_applied: true, ..times };
        self.trail.push(entry, self.draft.trail_writes_max);
        self.store(value, expires_ms);
    }
}
