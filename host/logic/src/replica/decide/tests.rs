use super::*;
use crate::model::holds::Age;
use crate::model::id::Epoch;
use crate::model::record::Record;
use crate::model::trail::{ANSWER_BYTES_MAX, TRAIL_MAX};
use crate::protocol::job::Sight;
use crate::protocol::message::Purged;
use crate::protocol::operation::transaction::{RefusedItem, StepOutcome, TransactionStep};
use crate::testing::{Prefixes, TALLY_PLUGIN, Tallies, key};
use alloc::boxed::Box;
use alloc::vec::Vec;

const NOW_MS: u64 = 1_800_000_000_000;

/// One key, and the rounds that a test runs on it.
struct History(Draft);

impl History {
    fn new() -> Self {
        let (ballot, purged) = (Hlc::from_ms(NOW_MS), Purged::default());
        Self(Draft {
            key: key("k"),
            key_hash: 0,
            snapshots: Default::default(),
            base: None,
            purged,
            ballot,
            epoch: Epoch(1),
            wall_ms: NOW_MS,
            trail_writes_max: TRAIL_MAX,
            commands: Vec::new(),
        })
    }

    /// Runs a round whose version is chosen. Each round takes one millisecond.
    fn round(&mut self, commands: impl Into<Vec<Command>>) -> Decision {
        let draft = &mut self.0;
        draft.wall_ms += 1;
        (draft.ballot, draft.commands) = (Hlc::from_ms(draft.wall_ms), commands.into());
        let key = &key("k");
        let plugins =
            TypePlugins { types: &Tallies, inspectors: &Prefixes, key, data_type: TALLY_PLUGIN, has_documents: false };
        let decision = decide(draft, Some(plugins));
        draft.base = Some(decision.version.clone());
        decision
    }

    fn run(&mut self, command: Command) -> Decided {
        self.round([command]).results.remove(0)
    }

    /// A copy of a request that the client has made just now.
    const fn arrival(&self, attempt: Attempt) -> Arrival {
        Arrival { attempt, at_ms: self.0.wall_ms, id_ms: Some(self.0.wall_ms) }
    }

    /// Overwrites the key until its trail lists no earlier write that is such an attempt.
    fn overflow(&mut self, attempt: Attempt) {
        for _ in 0..TRAIL_MAX {
            self.run(Command { arrival: self.arrival(attempt), ..put(self.0.wall_ms, None) });
        }
    }
}

fn command(id: u64, action: Action) -> Command {
    let arrival = Arrival { attempt: Attempt::First, at_ms: NOW_MS, id_ms: Some(NOW_MS) };
    Command {
        action,
        condition: None,
        expires_ms: 0,
        keeps_expiry: false,
        question: None,
        validator: None,
        id,
        arrival,
        proposed: None,
        connection: 0,
        step: None,
        sight: Sight::Latest,
    }
}

fn put(id: u64, condition: Option<Condition>) -> Command {
    Command { condition, ..command(id, Action::Put(format!("value {id}").into())) }
}

fn retry(command: Command) -> Command {
    Command { arrival: Arrival { attempt: Attempt::Retried, ..command.arrival }, ..command }
}

#[track_caller]
fn revision(result: &Decided) -> Hlc {
    let Decided::Applied { revision, .. } = result else { panic!("not applied: {result:?}") };
    *revision
}

#[test]
fn the_requests_of_a_round_see_each_other_and_get_rising_revisions() {
    let absent = Some(Condition::Absent);
    let commands =
        [put(1, absent), put(2, absent), command(3, Action::Delete), put(4, Some(Condition::Present)), put(5, absent)];
    let Decision { version, results, .. } = History::new().round(commands);
    let Decided::ConditionFailed(Some(current)) = &results[1] else { panic!("{results:?}") };
    assert_eq!((current.value.as_deref(), current.revision()), (Some(&b"value 1"[..]), Some(revision(&results[0]))));
    assert_eq!(results[3], Decided::ConditionFailed(None));
    assert!([0, 2, 4].map(|i| revision(&results[i])).is_sorted_by(|a, b| a < b));
    assert_eq!((version.revision(), version.value), (Some(revision(&results[4])), Some("value 5".into())));
}

#[test]
fn reads_and_failed_first_attempts_keep_the_value_and_its_revision() {
    let mut history = History::new();
    let first = revision(&history.run(put(1, None)));
    let decision = history.round([command(0, Action::Read), put(2, Some(Condition::Revision(first.next())))]);
    assert_eq!((decision.is_change, decision.version.revision()), (false, Some(first)));
    assert!(revision(&history.run(put(3, Some(Condition::Revision(first))))) > first);
}

#[test]
fn a_retry_gets_its_first_revision_and_does_not_overwrite_a_later_value() {
    let mut history = History::new();
    let first = history.run(put(1, None));
    history.run(put(2, None));
    let again = history.round([put(1, None)]);
    assert_eq!((again.results, again.version.value), (vec![first], Some("value 2".into())));
}

#[test]
fn a_delayed_first_attempt_fails_after_its_retry_has_failed() {
    let (mut history, attempt) = (History::new(), put(2, Some(Condition::Absent)));
    let first = revision(&history.run(put(1, None)));
    assert!(matches!(history.run(retry(attempt.clone())), Decided::ConditionFailed(Some(_))));
    history.run(command(3, Action::Delete));
    let Decided::ConditionFailed(Some(found)) = history.run(attempt) else { panic!("it must fail like its retry") };
    assert_eq!((found.revision(), found.value), (Some(first), None), "it shows the revision that made it fail");
}

#[test]
fn a_retry_beyond_the_trail_changes_nothing_and_says_so() {
    let mut history = History::new();
    let first = revision(&history.run(put(1, None)));
    history.overflow(Attempt::First);
    assert_eq!(history.run(retry(put(1, None))), Decided::Forgotten);
    let arrival = Arrival { id_ms: None, ..history.arrival(Attempt::Retried) };
    assert_eq!(history.run(Command { arrival, ..put(1, None) }), Decided::Forgotten);
    assert_eq!(history.run(Command { proposed: Some(first), ..put(1, None) }), Decided::Forgotten);
}

#[test]
fn a_delayed_first_attempt_is_not_applied_after_its_take_over_or_its_retry() {
    for attempt in [Attempt::TakenOver, Attempt::Retried] {
        let mut history = History::new();
        let applied = history.run(Command { arrival: history.arrival(attempt), ..put(1, None) });
        history.overflow(Attempt::First);
        assert_eq!(history.run(put(1, None)), applied);
        history.overflow(attempt);
        assert_eq!(history.run(put(1, None)), Decided::Forgotten);
    }
}

#[test]
fn a_full_trail_still_proves_that_a_recent_request_was_not_applied() {
    let mut history = History::new();
    history.run(put(1, None));
    history.overflow(Attempt::First);
    let recent = revision(&history.run(Command { arrival: history.arrival(Attempt::Retried), ..put(2, None) }));
    history.run(put(3, None));
    let failed = history.run(retry(put(4, Some(Condition::Revision(recent)))));
    assert!(matches!(failed, Decided::ConditionFailed(_)), "{failed:?}");
}

#[test]
fn a_lost_round_counts_as_purged_only_if_its_ballot_is_covered() {
    let ballot = Hlc(Hlc::from_ms(NOW_MS - 1).0 + 128);
    let is_forgotten = |watermark| {
        let mut history = History::new();
        history.0.purged.written = Hlc(watermark);
        history.run(Command { proposed: Some(Hlc(ballot.0 - 63)), ..put(1, None) }) == Decided::Forgotten
    };
    assert_eq!([ballot.0 - 63, ballot.0 - 1, ballot.0].map(is_forgotten), [false, false, true]);
}

#[test]
fn a_retry_from_before_a_purge_is_not_applied() {
    let mut history = History::new();
    history.0.purged.written = Hlc::from_ms(NOW_MS);
    assert_eq!(history.run(retry(put(1, Some(Condition::Absent)))), Decided::Forgotten);
}

#[test]
fn an_expired_value_becomes_a_tombstone_even_in_a_read() {
    let mut history = History::new();
    history.run(Command { expires_ms: NOW_MS + 3, ..put(1, None) });
    assert!(matches!(history.run(command(0, Action::Read)), Decided::Read(Some(_))));
    let Decision { version, is_change, results } = history.round([command(0, Action::Read)]);
    assert_eq!((version.value, is_change, results), (None, true, vec![Decided::Read(None)]));
}

#[test]
fn a_read_does_not_return_an_expired_value_from_its_own_round() {
    let late = Command { expires_ms: NOW_MS, ..put(1, None) };
    assert_eq!(History::new().round([late, command(0, Action::Read)]).results[1], Decided::Read(None));
}

#[test]
fn a_data_type_sees_the_latest_state_and_may_refuse() {
    let mut history = History::new();
    let apply = |id, text: &'static str| Command { keeps_expiry: true, ..command(id, Action::Apply(text.into())) };
    history.run(Command { expires_ms: NOW_MS + 99, ..apply(1, "a") });
    let Decision { version, results, .. } = history.round([apply(2, "refuse"), apply(3, "b"), apply(1, "a")]);
    assert!(matches!(results[0], Decided::NotApplied(TypeError::Refused(_))));
    assert_eq!(
        results[1],
        Decided::Applied {
            revision: version.revision().unwrap(),
            reply: Some("done".into()),
            answer: None,
            expires_ms: NOW_MS + 99
        }
    );
    assert_eq!(version.expires_ms, NOW_MS + 99);
    assert_eq!(String::from_utf8_lossy(&version.value.unwrap()).lines().count(), 2);
}

#[test]
fn operations_on_two_keys_get_different_dots_at_the_same_revision() {
    let [first, second] = [1, 2].map(|key_hash| {
        let mut history = History(Draft { key_hash, ..History::new().0 });
        history.round([command(1, Action::Apply("add".into()))])
    });
    assert_eq!(first.results, second.results);
    assert_ne!(first.version.value, second.version.value, "the mock's state lists the dots");
}

fn asking(id: u64, operation: &str) -> Command {
    Command { question: Some(Bytes::new()), ..command(id, Action::Apply(format!("+{operation}").into())) }
}

#[test]
fn a_retry_gets_the_answer_of_the_attempt_that_was_applied() {
    let mut history = History::new();
    let first = history.round([asking(1, "a")]);
    let (revision, answer) = (revision(&first.results[0]), first.version.value);
    assert_eq!(
        first.results,
        [Decided::Applied { revision, reply: Some("done".into()), answer: answer.clone(), expires_ms: 0 }]
    );
    let deleted = history.round([command(2, Action::Delete)]).version;
    history.0.base = Record::decode(&Record::of(deleted).encode()).unwrap().into_versions().pop();
    assert_eq!(history.run(retry(asking(1, "a"))), Decided::Applied { revision, reply: None, answer, expires_ms: 0 });
}

#[test]
fn a_retry_gets_the_expiry_of_the_window_in_which_it_has_counted() {
    let hit = |id, ttl_ms| Command { keeps_expiry: true, expires_ms: NOW_MS + ttl_ms, ..asking(id, "a") };
    let mut history = History::new();
    history.run(hit(1, 10));
    let Decided::Applied { revision, answer, expires_ms, .. } = history.run(hit(2, 20)) else { panic!("refused") };
    assert_eq!(expires_ms, NOW_MS + 10);
    history.round([command(3, Action::Delete), hit(4, 30)]);
    assert_eq!(history.run(retry(hit(2, 40))), Decided::Applied { revision, reply: None, answer, expires_ms });
}

#[test]
fn the_stored_form_of_an_answer_stays_readable() {
    let plain = asking(1, "a");
    let in_window = Command { keeps_expiry: true, expires_ms: 9, ..plain.clone() };
    assert_eq!(kept_answer::decode(&plain, Bytes::from_static(b"\xc2\x94\xd3\x387")), Some(("7".into(), None)));
    let stored = Bytes::from_static(b"\x03\x67\x6f\x82\x05\0\0\0\0\0\0\x007");
    assert_eq!(kept_answer::decode(&in_window, stored.clone()), Some(("7".into(), Some(5))));
    assert_eq!(kept_answer::decode(&plain, stored), None);
}

#[test]
fn a_retry_with_another_question_changes_nothing_and_gets_no_answer() {
    let questions = [None, Some(Bytes::new()), Some(Bytes::from("other"))];
    for (first, second) in [(0, 1), (1, 0), (1, 2)] {
        let attempt = |at: usize| Command { question: questions[at].clone(), ..asking(1, "a") };
        let mut history = History::new();
        let revision = revision(&history.run(attempt(first)));
        let again = history.round([retry(attempt(second))]);
        assert_eq!(again.results, [Decided::Applied { revision, reply: None, answer: None, expires_ms: 0 }]);
        assert!(!again.is_change);
    }
}

#[test]
fn an_operation_whose_answer_is_too_long_to_keep_is_not_applied() {
    let decision = History::new().round([asking(1, &"a".repeat(ANSWER_BYTES_MAX))]);
    assert!(matches!(&decision.results[0], Decided::NotApplied(TypeError::Refused(why)) if why.contains("at most 64")));
    assert!(!decision.is_change && decision.version.is_tombstone());
}

/// The first step of a transaction whose pivot gets `command`.
fn staging(command: Command) -> Command {
    let age = Age { began_ms: NOW_MS, id: command.id };
    let stage = TransactionStep::Stage { attempt: None, age, patience_ms: 0, position: 0 };
    Command { step: Some(Box::new(stage)), ..command }
}

#[test]
fn a_retry_that_shares_an_intent_gets_the_expiry_of_that() {
    let mut history = History::new();
    let first = history.run(staging(Command { expires_ms: NOW_MS + 50, ..put(1, None) }));
    assert_eq!(history.run(retry(staging(Command { expires_ms: NOW_MS + 99, ..put(1, None) }))), first);
}

#[test]
fn a_retry_that_a_new_validator_refuses_aborts_the_intent_that_it_shares() {
    let (mut history, first) = (History::new(), staging(command(1, Action::Apply("a".into()))));
    history.run(first.clone());
    let Decision { version, results, .. } =
        history.round([retry(Command { validator: Some(TALLY_PLUGIN), ..first.clone() })]);
    assert!(results[0].is_rejection() && version.holds().is_empty(), "{results:?}");
    let refused = StepOutcome::Refused(RefusedItem { position: 0, by_condition: false });
    assert_eq!(history.run(first), Decided::Stepped(Box::new(refused)));
}
