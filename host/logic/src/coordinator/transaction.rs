//! Runs one transaction, or settles the attempt of another coordinator. It works in rounds of steps, and begins a
//! round when all steps of the last one have ended. `docs/design/transactions.md` has the reasoning.

use crate::model::holds::{Age, AttemptId, Note};
use crate::model::id::{Epoch, Key};
use crate::model::time::{Hlc, MonoUs};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::{OpError, WriteEffect};
use crate::protocol::operation::transaction::{
    ItemResult, KeyStep, RESULT_BYTES_MAX, RefusedItem, StepOutcome, Stepped, Transacted, TransactionItem,
    TransactionStep,
};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::mem::{replace, take};

/// An attempt may have lasted long only because its coordinator was suspended. Its death must not lock keys for long.
const PATIENCE_ADDED_MAX_MS: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Round {
    /// A transaction without writes reads all keys,
    Read,
    /// and is done if none has changed when it looks again.
    Reread,
    StagePivot,
    StageOthers,
    /// The pivot gets a commit, a failure or an abort.
    Decide,
    Resolve,
    Clear,
    Done,
}

/// What the pivot has said about the attempt.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Verdict {
    /// With the note, unless all other keys are resolved.
    Committed(Option<Note>),
    NotCommitted,
}

/// The state of a transaction on its coordinator.
#[derive(Debug)]
pub struct Transaction {
    items: Vec<TransactionItem>,
    /// The position of the first item that writes, or else zero.
    pivot: usize,
    age: Age,
    /// The patience of the first attempt, in milliseconds.
    patience_ms: u64,
    /// The error for the client if the transaction may have committed. `None` once the client has its reply.
    unknown: Option<OpError>,
    reply: Option<Reply>,

    round: Round,
    unsent: VecDeque<(usize, KeyStep)>,
    unanswered: usize,
    /// The answers of this round, by the position of their item.
    outcomes: Vec<Option<StepOutcome>>,
    /// The failed step of this round that the client hears of.
    failure: Option<(usize, OpError)>,

    /// When the pivot of the current attempt was staged, and for how long the one before it had been.
    staged_us: MonoUs,
    lasted_us: u64,
    /// For each item, the number of its intent. After [`Round::Read`], when it was last changed.
    numbers: Vec<Hlc>,
    snapshot: Epoch,
    results: Vec<ItemResult>,
    ballots: Vec<Hlc>,
    /// Why the attempt must not commit.
    refusal: Option<OpError>,
    verdict: Verdict,
    restarts: u64,
}

impl Transaction {
    /// Begins a client's transaction, which has at least one item.
    #[must_use]
    pub fn new(items: Vec<TransactionItem>, age: Age, patience_ms: u64, unknown: OpError) -> Self {
        let mut new = Self { age, patience_ms, unknown: Some(unknown), ..Self::idle(items) };
        if new.writes() {
            new.stage_pivot();
        } else {
            new.begin(Round::Read, |_, _| Some(TransactionStep::Read));
        }
        new
    }

    /// Begins to settle an attempt that has an intent or a note on `key`.
    #[must_use]
    pub fn settling(AttemptId { pivot, number }: AttemptId, key: Key) -> Self {
        let other = (key != pivot).then_some(key);
        let mut new = Self::idle([pivot].into_iter().chain(other).map(TransactionItem::of).collect());
        new.numbers[0] = number;
        new.abort();
        new
    }

    fn idle(items: Vec<TransactionItem>) -> Self {
        Self {
            pivot: items.iter().position(TransactionItem::writes).unwrap_or_default(),
            age: Age::default(),
            patience_ms: 0,
            unknown: None,
            reply: None,
            round: Round::Done,
            unsent: VecDeque::new(),
            unanswered: 0,
            outcomes: Vec::new(),
            failure: None,
            staged_us: 0,
            lasted_us: 0,
            numbers: alloc::vec![Hlc::ZERO; items.len()],
            snapshot: Epoch(0),
            results: Vec::new(),
            ballots: alloc::vec![Hlc::ZERO; items.len()],
            refusal: None,
            verdict: Verdict::NotCommitted,
            restarts: 0,
            items,
        }
    }

    /// Takes the next step to send, with the position under which [`Self::answered`] expects its answer.
    pub fn take_step(&mut self) -> Option<(usize, KeyStep)> {
        self.unsent.pop_front()
    }

    /// Takes the client's reply, once there is one. Further steps may follow it.
    pub const fn take_reply(&mut self) -> Option<Reply> {
        self.reply.take()
    }

    #[must_use]
    pub fn is_done(&self) -> bool {
        self.round == Round::Done
    }

    /// Whether the latest round had no failure. After the end, the attempt has left nothing on the known keys then.
    #[must_use]
    pub const fn is_settled(&self) -> bool {
        self.failure.is_none()
    }

    /// How often the transaction has begun again, because another one or a waiter had aborted it.
    #[must_use]
    pub const fn restarts(&self) -> u64 {
        self.restarts
    }

    /// Handles the answer to the step for the item at `position`.
    pub fn answered(&mut self, now_us: MonoUs, position: usize, answer: Result<Stepped, OpError>) {
        match answer.and_then(|stepped| self.check_size(stepped)) {
            Ok(Stepped { outcome, ballot }) => {
                self.ballots[position] = self.ballots[position].max(ballot);
                self.outcomes[position] = Some(outcome);
            }
            Err(error) => {
                let rank = |(position, error): &(usize, OpError)| (!error.is_refusal(), *position);
                self.failure = self.failure.take().into_iter().chain([(position, error)]).min_by_key(rank);
            }
        }
        self.unanswered -= 1;
        // A round for the other keys is empty if there are none.
        while self.unanswered == 0 && !self.is_done() {
            self.end_round(now_us);
        }
    }

    fn check_size(&self, stepped: Stepped) -> Result<Stepped, OpError> {
        let size = |outcome: &StepOutcome| match outcome {
            StepOutcome::Read { result, .. } | StepOutcome::Staged { result, .. } => result.bytes(),
            _ => 0,
        };
        let own @ 1.. = size(&stepped.outcome) else { return Ok(stepped) };
        let bytes = own + self.outcomes.iter().flatten().map(size).sum::<usize>();
        let (what, max) = ("the result of the transaction", RESULT_BYTES_MAX as u64);
        if bytes <= RESULT_BYTES_MAX { Ok(stepped) } else { Err(OpError::TooLarge { what, bytes: bytes as u64, max }) }
    }

    fn writes(&self) -> bool {
        self.items[self.pivot].writes()
    }

    fn attempt(&self) -> AttemptId {
        AttemptId { pivot: self.items[self.pivot].key.clone(), number: self.numbers[self.pivot] }
    }

    /// Begins a round with the steps that `step_for` returns for the positions of the items.
    fn begin(&mut self, round: Round, step_for: impl Fn(&Self, usize) -> Option<TransactionStep>) {
        let has_items = matches!(round, Round::Read | Round::StagePivot | Round::StageOthers);
        let step = |(at, item): (usize, &TransactionItem)| {
            let step = step_for(self, at)?;
            let item = if has_items { item.clone() } else { TransactionItem::of(item.key.clone()) };
            Some((at, KeyStep { item, step }))
        };
        self.unsent = self.items.iter().enumerate().filter_map(step).collect();
        (self.round, self.unanswered, self.failure) = (round, self.unsent.len(), None);
        self.outcomes = alloc::vec![None; self.items.len()];
    }

    fn ask_pivot(&mut self, round: Round, step: &TransactionStep) {
        self.begin(round, |this, at| (at == this.pivot).then(|| step.clone()));
    }

    fn stage(&self, attempt: Option<AttemptId>, at: usize) -> TransactionStep {
        // Waiters have aborted a slow attempt, or will abort this one too unless they wait longer.
        let patience_ms = self.patience_ms + PATIENCE_ADDED_MAX_MS.min(2 * self.lasted_us / 1_000);
        TransactionStep::Stage { attempt, age: self.age, patience_ms, position: at as u8 }
    }

    fn stage_pivot(&mut self) {
        (self.results, self.refusal) = (alloc::vec![ItemResult::default(); self.items.len()], None);
        self.ask_pivot(Round::StagePivot, &self.stage(None, self.pivot));
    }

    fn abort(&mut self) {
        self.ask_pivot(Round::Decide, &TransactionStep::Abort { number: self.numbers[self.pivot] });
    }

    /// Replies to the client, unless it has a reply. Returns whether it had none.
    fn answer(&mut self, reply: Reply) -> bool {
        let is_first = self.unknown.take().is_some();
        if is_first {
            self.reply = Some(reply);
        }
        is_first
    }

    fn answer_with_results(&mut self) {
        let transacted =
            Transacted { results: take(&mut self.results), ballots: self.ballots.clone(), has_written: self.writes() };
        self.answer(Ok(Answer::Transacted(Box::new(transacted))));
    }

    fn end_round(&mut self, now_us: MonoUs) {
        if let Some((position, error)) = self.failure.clone() {
            return self.fail(position, error);
        }
        match self.round {
            Round::Read | Round::Reread => self.end_read(),
            Round::StagePivot => match self.outcomes[self.pivot].take() {
                Some(StepOutcome::Refused(refused)) => {
                    self.fail(refused.position.into(), OpError::refused_before(refused))
                }
                Some(StepOutcome::Committed { number, note }) => {
                    (self.numbers[self.pivot], self.results) = (number, Vec::new());
                    self.resolve(Verdict::Committed(note));
                }
                staged => {
                    self.note_staged(self.pivot, staged);
                    self.staged_us = now_us;
                    let stage = |this: &Self, at| (at != this.pivot).then(|| this.stage(Some(this.attempt()), at));
                    self.begin(Round::StageOthers, stage);
                }
            },
            Round::StageOthers => {
                take(&mut self.outcomes).into_iter().enumerate().for_each(|(at, staged)| self.note_staged(at, staged));
                // A read has held all its keys at once if the pivot still has its intent.
                if self.writes() {
                    self.ask_pivot(Round::Decide, &TransactionStep::Commit(self.note()))
                } else {
                    self.abort()
                }
            }
            Round::Decide => self.end_decision(),
            Round::Resolve => self.end_resolution(now_us),
            Round::Clear | Round::Done => self.round = Round::Done,
        }
    }

    fn end_read(&mut self) {
        let is_first = self.round == Round::Read;
        let mut is_unchanged = !is_first || self.items.len() == 1;
        for (at, outcome) in take(&mut self.outcomes).into_iter().enumerate() {
            let Some(StepOutcome::Read { result, changed }) = outcome else { continue };
            if is_first {
                self.numbers[at] = changed;
                self.results.push(result);
            } else {
                is_unchanged &= self.numbers[at] == changed && self.results[at].revision == result.revision;
            }
        }
        if is_unchanged {
            self.answer_with_results();
            self.round = Round::Done;
        } else if is_first {
            self.begin(Round::Reread, |_, _| Some(TransactionStep::Read));
        } else {
            self.stage_pivot();
        }
    }

    fn note_staged(&mut self, at: usize, outcome: Option<StepOutcome>) {
        if let Some(StepOutcome::Staged { result, number, snapshot }) = outcome {
            (self.results[at], self.numbers[at], self.snapshot) = (result, number, self.snapshot.max(snapshot));
        }
    }

    fn note(&self) -> Note {
        let all = self.items.iter().zip(&self.numbers).enumerate();
        let others = all.filter(|(at, _)| *at != self.pivot).map(|(_, (item, number))| (item.key.clone(), *number));
        Note { number: self.numbers[self.pivot], id: self.age.id, snapshot: self.snapshot, others: others.collect() }
    }

    fn end_decision(&mut self) {
        let outcome = self.outcomes[self.pivot].take();
        if let Some(StepOutcome::Committed { note, .. }) = outcome {
            // Another copy of the request may have committed the attempt, and this one has then staged too late.
            let own = self.note().others;
            if self.refusal.is_some() || note.as_ref().map_or(&[][..], |note| &note.others) != own {
                self.results.clear();
            }
            return self.resolve(Verdict::Committed(note));
        }
        match (outcome, self.refusal.take()) {
            (Some(StepOutcome::Ended), Some(refusal)) => drop(self.answer(Err(refusal))),
            (Some(StepOutcome::Ended), None) => self.answer_with_results(),
            _ => {}
        }
        self.resolve(Verdict::NotCommitted);
    }

    fn resolve(&mut self, verdict: Verdict) {
        let note = if let Verdict::Committed(note) = &verdict { note.as_ref() } else { None };
        for (key, _) in note.iter().flat_map(|note| &note.others) {
            if self.items.iter().all(|item| item.key != *key) {
                self.items.push(TransactionItem::of(key.clone()));
                self.numbers.push(Hlc::ZERO);
                self.ballots.push(Hlc::ZERO);
            }
        }
        self.begin(Round::Resolve, |this, at| {
            let listed = note.and_then(|note| note.others.iter().find(|(key, _)| *key == this.items[at].key));
            let (committed, snapshot) =
                (listed.map(|(_, number)| *number), note.map_or(Epoch(0), |note| note.snapshot));
            (at != this.pivot).then(|| TransactionStep::Resolve { attempt: this.attempt(), committed, snapshot })
        });
        self.verdict = verdict;
    }

    fn end_resolution(&mut self, now_us: MonoUs) {
        self.round = Round::Done;
        match replace(&mut self.verdict, Verdict::NotCommitted) {
            Verdict::Committed(note) => {
                self.answer_with_results();
                if let Some(Note { number, .. }) = note {
                    self.ask_pivot(Round::Clear, &TransactionStep::Clear { number });
                }
            }
            Verdict::NotCommitted if self.unknown.is_some() => {
                (self.restarts, self.lasted_us) = (self.restarts + 1, now_us - self.staged_us);
                self.stage_pivot();
            }
            Verdict::NotCommitted => {}
        }
    }

    /// Ends a round in which the step for the item at `position` has failed.
    fn fail(&mut self, position: usize, error: OpError) {
        if self.round == Round::StageOthers && error.is_refusal() && self.writes() {
            // The cause may be an earlier attempt of this request, which only the pivot can tell.
            let by_condition = matches!(error, OpError::ConditionFailed { .. });
            let (number, refused) = (self.numbers[self.pivot], RefusedItem { position: position as u8, by_condition });
            self.refusal = Some(error.of_item(position));
            return self.ask_pivot(Round::Decide, &TransactionStep::Fail { number, refused });
        }
        let may_have_committed = match self.round {
            Round::Decide => self.writes(),
            _ => self.verdict != Verdict::NotCommitted,
        };
        let error = match error {
            error if may_have_committed && error.effect() != WriteEffect::Unknown => {
                self.unknown.clone().unwrap_or(error)
            }
            error if self.writes() => error.of_item(position),
            error => error.of_item(position).of_read(),
        };
        // Owners settle what is left if a second try fails too.
        let has_intents = matches!(self.round, Round::StageOthers | Round::Decide | Round::Resolve);
        if self.answer(Err(error)) && has_intents { self.abort() } else { self.round = Round::Done }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::operation::transaction::ItemAction;
    use crate::testing::key;

    /// The patience of the second attempt, if waiters abort the first one after `lasted_ms`.
    fn next_patience_ms(lasted_ms: u64) -> u64 {
        let delete = TransactionItem { action: ItemAction::Delete, ..TransactionItem::of(key("a")) };
        let mut transaction = Transaction::new(vec![delete], Age::default(), 1_000, OpError::NoOwner);
        let staged = StepOutcome::Staged { result: ItemResult::default(), number: Hlc(1), snapshot: Epoch(0) };
        for (now_ms, outcome) in [(0, staged), (lasted_ms, StepOutcome::Gone)] {
            transaction.take_step().unwrap();
            transaction.answered(now_ms * 1_000, 0, Ok(Stepped { outcome, ballot: Hlc(1) }));
        }
        match transaction.take_step() {
            Some((0, KeyStep { step: TransactionStep::Stage { patience_ms, .. }, .. })) => patience_ms,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_aborted_attempt_raises_the_patience_by_at_most_ten_seconds() {
        assert_eq!([0, 1_500, 3_600_000].map(next_patience_ms), [1_000, 4_000, 11_000]);
    }
}
