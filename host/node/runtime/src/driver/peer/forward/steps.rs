//! Encodes the steps of transactions, and their answers.

use super::{Malformed, key, malformed, wire_key};
use mks_logic::model::holds::{Age, AttemptId, Note};
use mks_logic::model::id::Epoch;
use mks_logic::model::time::Hlc;
use mks_logic::protocol::operation::Condition;
use mks_logic::protocol::operation::transaction::{
    ItemAction, ItemResult, KeyStep, RefusedItem, StepOutcome, Stepped, TransactionItem, TransactionStep,
};
use mks_proto::v1::forwarded_step::{Action as WireAction, Condition as WireCondition, Step as WireStep};
use mks_proto::v1::forwarded_stepped::Outcome as WireOutcome;
use mks_proto::v1::{
    ForwardedStep, ForwardedStepped, NumberedKey, StepCommitted, StepNote, StepRefusal, StepResolve, StepResult,
    StepStage,
};

pub(super) fn wire_step(KeyStep { item, step }: &KeyStep) -> ForwardedStep {
    let step = match step {
        TransactionStep::Read => WireStep::Read(true),
        TransactionStep::Stage { attempt, age, patience_ms, position } => WireStep::Stage(StepStage {
            attempt: attempt.as_ref().map(wire_attempt),
            began_ms: age.began_ms,
            id: age.id,
            patience_ms: *patience_ms,
            position: (*position).into(),
        }),
        TransactionStep::Commit(note) => WireStep::Commit(wire_note(note)),
        TransactionStep::Fail { number, refused } => WireStep::Fail(wire_refusal(*number, *refused)),
        TransactionStep::Abort { number } => WireStep::Abort(number.0),
        TransactionStep::Resolve { attempt, committed, snapshot } => WireStep::Resolve(StepResolve {
            attempt: Some(wire_attempt(attempt)),
            committed: committed.map(|number| number.0),
            snapshot: snapshot.0,
        }),
        TransactionStep::Clear { number } => WireStep::Clear(number.0),
    };
    ForwardedStep {
        key: wire_key(&item.key),
        condition: item.condition.map(|condition| match condition {
            Condition::Absent => WireCondition::IfPresent(false),
            Condition::Present => WireCondition::IfPresent(true),
            Condition::Revision(revision) => WireCondition::IfRevision(revision.0),
        }),
        action: match item.action.clone() {
            ItemAction::Check => None,
            ItemAction::Get => Some(WireAction::Get(true)),
            ItemAction::Put(value) => Some(WireAction::Put(value)),
            ItemAction::Delete => Some(WireAction::Delete(true)),
            ItemAction::Apply(operation) => Some(WireAction::Apply(operation)),
        },
        question: item.question.clone(),
        ttl_ms: item.ttl_ms,
        expires_ms: item.expires_ms,
        keeps_ttl: item.keeps_ttl,
        step: Some(step),
    }
}

pub(super) fn step(wire: ForwardedStep) -> Result<KeyStep, Malformed> {
    let step = match wire.step.ok_or_else(|| malformed("no step, or one that is newer than this node"))? {
        WireStep::Read(_) => TransactionStep::Read,
        WireStep::Stage(stage) => TransactionStep::Stage {
            attempt: stage.attempt.map(attempt).transpose()?,
            age: Age { began_ms: stage.began_ms, id: stage.id },
            patience_ms: stage.patience_ms,
            position: position(stage.position)?,
        },
        WireStep::Commit(wire) => TransactionStep::Commit(note(wire)?),
        WireStep::Fail(wire) => TransactionStep::Fail { number: Hlc(wire.number), refused: refusal(wire)? },
        WireStep::Abort(number) => TransactionStep::Abort { number: Hlc(number) },
        WireStep::Resolve(wire) => TransactionStep::Resolve {
            attempt: attempt(wire.attempt.unwrap_or_default())?,
            committed: wire.committed.map(Hlc),
            snapshot: Epoch(wire.snapshot),
        },
        WireStep::Clear(number) => TransactionStep::Clear { number: Hlc(number) },
    };
    let item = TransactionItem {
        key: key(wire.key)?,
        condition: wire.condition.map(|condition| match condition {
            WireCondition::IfPresent(false) => Condition::Absent,
            WireCondition::IfPresent(true) => Condition::Present,
            WireCondition::IfRevision(revision) => Condition::Revision(Hlc(revision)),
        }),
        action: match wire.action {
            None => ItemAction::Check,
            Some(WireAction::Get(_)) => ItemAction::Get,
            Some(WireAction::Put(value)) => ItemAction::Put(value),
            Some(WireAction::Delete(_)) => ItemAction::Delete,
            Some(WireAction::Apply(operation)) => ItemAction::Apply(operation),
        },
        question: wire.question,
        ttl_ms: wire.ttl_ms,
        expires_ms: wire.expires_ms,
        keeps_ttl: wire.keeps_ttl,
    };
    Ok(KeyStep { item, step })
}

pub(super) fn wire_stepped(Stepped { outcome, ballot }: &Stepped) -> ForwardedStepped {
    let outcome = match outcome {
        StepOutcome::Read { result, changed } => WireOutcome::Read(wire_result(result, *changed, Epoch(0))),
        StepOutcome::Staged { result, number, snapshot } => {
            WireOutcome::Staged(wire_result(result, *number, *snapshot))
        }
        StepOutcome::Committed { number, note } => {
            WireOutcome::Committed(StepCommitted { number: number.0, note: note.as_ref().map(wire_note) })
        }
        StepOutcome::Refused(refused) => WireOutcome::Refused(wire_refusal(Hlc::ZERO, *refused)),
        StepOutcome::Ended => WireOutcome::Ended(true),
        StepOutcome::Gone => WireOutcome::Ended(false),
    };
    ForwardedStepped { ballot: ballot.0, outcome: Some(outcome) }
}

pub(super) fn stepped(wire: ForwardedStepped) -> Result<Stepped, Malformed> {
    let outcome = match wire.outcome.ok_or_else(|| malformed("no outcome, or one that is newer than this node"))? {
        WireOutcome::Read(wire) => StepOutcome::Read { changed: Hlc(wire.number), result: result(wire) },
        WireOutcome::Staged(wire) => {
            StepOutcome::Staged { number: Hlc(wire.number), snapshot: Epoch(wire.snapshot), result: result(wire) }
        }
        WireOutcome::Committed(wire) => {
            StepOutcome::Committed { number: Hlc(wire.number), note: wire.note.map(note).transpose()? }
        }
        WireOutcome::Refused(wire) => StepOutcome::Refused(refusal(wire)?),
        WireOutcome::Ended(true) => StepOutcome::Ended,
        WireOutcome::Ended(false) => StepOutcome::Gone,
    };
    Ok(Stepped { outcome, ballot: Hlc(wire.ballot) })
}

fn wire_result(result: &ItemResult, number: Hlc, snapshot: Epoch) -> StepResult {
    let ItemResult { revision, value, reply, answer, expires_ms } = result.clone();
    let revision = revision.map(|revision| revision.0);
    StepResult { number: number.0, snapshot: snapshot.0, revision, value, reply, answer, expires_ms }
}

fn result(StepResult { revision, value, reply, answer, expires_ms, .. }: StepResult) -> ItemResult {
    ItemResult { revision: revision.map(Hlc), value, reply, answer, expires_ms }
}

fn wire_attempt(attempt: &AttemptId) -> NumberedKey {
    NumberedKey { key: wire_key(&attempt.pivot), number: attempt.number.0 }
}

fn attempt(wire: NumberedKey) -> Result<AttemptId, Malformed> {
    Ok(AttemptId { pivot: key(wire.key)?, number: Hlc(wire.number) })
}

fn wire_note(note: &Note) -> StepNote {
    let others = note.others.iter().map(|(key, number)| NumberedKey { key: wire_key(key), number: number.0 });
    StepNote { number: note.number.0, id: note.id, snapshot: note.snapshot.0, others: others.collect() }
}

fn note(wire: StepNote) -> Result<Note, Malformed> {
    let others = wire.others.into_iter().map(|other| Ok((key(other.key)?, Hlc(other.number))));
    let others = others.collect::<Result<_, _>>()?;
    Ok(Note { number: Hlc(wire.number), id: wire.id, snapshot: Epoch(wire.snapshot), others })
}

fn wire_refusal(number: Hlc, RefusedItem { position, by_condition }: RefusedItem) -> StepRefusal {
    StepRefusal { number: number.0, position: position.into(), by_condition }
}

fn refusal(wire: StepRefusal) -> Result<RefusedItem, Malformed> {
    Ok(RefusedItem { position: position(wire.position)?, by_condition: wire.by_condition })
}

fn position(wire: u32) -> Result<u8, Malformed> {
    wire.try_into().map_err(|_| malformed("no transaction has so many items"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::{Key, KeyspaceId};

    #[test]
    fn each_step_and_each_outcome_arrives_unchanged() {
        let key = Key { keyspace: KeyspaceId(3), partition_key: "a".into(), sort_key: "b".into() };
        let (number, snapshot, refused) = (Hlc(4), Epoch(5), RefusedItem { position: 99, by_condition: true });
        let attempt = AttemptId { pivot: key.clone(), number };
        let note = Note { number, id: 6, snapshot, others: vec![(key.clone(), Hlc(7))] };
        let stage = |attempt| TransactionStep::Stage {
            attempt,
            age: Age { began_ms: 8, id: 9 },
            patience_ms: 10,
            position: 11,
        };
        let resolve = |committed| TransactionStep::Resolve { attempt: attempt.clone(), committed, snapshot };
        let steps = [
            TransactionStep::Read,
            stage(None),
            stage(Some(attempt.clone())),
            TransactionStep::Commit(note.clone()),
            TransactionStep::Fail { number, refused },
            TransactionStep::Abort { number },
            resolve(None),
            resolve(Some(Hlc(12))),
            TransactionStep::Clear { number },
        ];
        let (put, apply) = (ItemAction::Put("".into()), ItemAction::Apply("add 1".into()));
        let actions = [ItemAction::Check, ItemAction::Get, put, ItemAction::Delete, apply].into_iter().cycle();
        let conditions = [None, Some(Condition::Absent), Some(Condition::Present), Some(Condition::Revision(Hlc(13)))];
        for ((sent, action), condition) in steps.into_iter().zip(actions).zip(conditions.into_iter().cycle()) {
            let (key, question, ttl_ms, expires_ms) = (key.clone(), Some("".into()), Some(0), Some(14));
            let item = TransactionItem { key, condition, action, question, ttl_ms, expires_ms, keeps_ttl: true };
            let sent = KeyStep { item, step: sent };
            assert_eq!(step(wire_step(&sent)).unwrap(), sent);
        }

        let [value, reply, answer] = ["", "reply", "answer"].map(|text| Some(text.into()));
        for outcome in [
            StepOutcome::Read { result: ItemResult::default(), changed: number },
            StepOutcome::Staged {
                result: ItemResult { revision: Some(Hlc(15)), value, reply, answer, expires_ms: 16 },
                number,
                snapshot,
            },
            StepOutcome::Committed { number, note: None },
            StepOutcome::Committed { number, note: Some(note) },
            StepOutcome::Refused(refused),
            StepOutcome::Ended,
            StepOutcome::Gone,
        ] {
            let sent = Stepped { outcome, ballot: Hlc(17) };
            assert_eq!(stepped(wire_stepped(&sent)).unwrap(), sent);
        }
    }
}
