use super::*;
use crate::model::id::Epoch;
use crate::model::trail::TRAIL_MAX;
use crate::protocol::message::Purged;
use crate::testing::{TALLY_PLUGIN, Tallies};
use alloc::vec::Vec;

const NOW_MS: u64 = 1_800_000_000_000;

/// One key, and the rounds that a test runs on it.
struct History(Draft);

impl History {
    fn new() -> Self {
        let (ballot, purged) = (Hlc::from_ms(NOW_MS), Purged::default());
        Self(Draft { key_hash: 0, base: None, purged, ballot, epoch: Epoch(1), wall_ms: NOW_MS, commands: Vec::new() })
    }

    /// Runs a round whose version is chosen. Each round takes one millisecond.
    fn round(&mut self, commands: impl Into<Vec<Command>>) -> Decision {
        let draft = &mut self.0;
        draft.wall_ms += 1;
        (draft.ballot, draft.commands) = (Hlc::from_ms(draft.wall_ms), commands.into());
        let decision = decide(draft, Some((&Tallies, TALLY_PLUGIN)));
        draft.base = Some(decision.version.clone());
        decision
    }

    fn run(&mut self, command: Command) -> Decided {
        self.round([command]).results.remove(0)
    }

    /// Overwrites the key until its trail lists no earlier write.
    fn overflow(&mut self) {
        for id in 0..TRAIL_MAX as u64 {
            self.run(Command { made_ms: Some(self.0.wall_ms), ..put(1_000 + id, None) });
        }
    }
}

fn command(id: u64, action: Action) -> Command {
    let (condition, expires_ms, made_ms) = (None, Some(0), Some(NOW_MS));
    Command { action, condition, expires_ms, id, made_ms, retried: false, proposed: None, connection: 0 }
}

fn put(id: u64, condition: Option<Condition>) -> Command {
    Command { condition, ..command(id, Action::Put(format!("value {id}").into())) }
}

fn retry(command: Command) -> Command {
    Command { retried: true, ..command }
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
    history.overflow();
    assert_eq!(history.run(retry(put(1, None))), Decided::Forgotten);
    assert_eq!(history.run(Command { made_ms: None, ..retry(put(1, None)) }), Decided::Forgotten);
    assert_eq!(history.run(Command { proposed: Some(first), ..put(1, None) }), Decided::Forgotten);
    history.0.wall_ms += DELAYED_MS;
    assert_eq!(history.run(put(1, None)), Decided::Forgotten, "an old id may belong to a delayed first attempt");
}

#[test]
fn a_full_trail_still_proves_that_a_recent_request_was_not_applied() {
    let mut history = History::new();
    history.run(put(1, None));
    history.overflow();
    let recent = revision(&history.run(Command { made_ms: Some(history.0.wall_ms), ..retry(put(2, None)) }));
    history.run(put(3, None));
    let failed = history.run(retry(put(4, Some(Condition::Revision(recent)))));
    assert!(matches!(failed, Decided::ConditionFailed(_)), "{failed:?}");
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
    history.run(Command { expires_ms: Some(NOW_MS + 3), ..put(1, None) });
    assert!(matches!(history.run(command(0, Action::Read)), Decided::Read(Some(_))));
    let Decision { version, is_change, results } = history.round([command(0, Action::Read)]);
    assert_eq!((version.value, is_change, results), (None, true, vec![Decided::Read(None)]));
}

#[test]
fn a_read_does_not_return_an_expired_value_from_its_own_round() {
    let late = Command { expires_ms: Some(NOW_MS), ..put(1, None) };
    assert_eq!(History::new().round([late, command(0, Action::Read)]).results[1], Decided::Read(None));
}

#[test]
fn a_data_type_sees_the_latest_state_and_may_refuse() {
    let mut history = History::new();
    let apply = |id, text: &'static str| Command { expires_ms: None, ..command(id, Action::Apply(text.into())) };
    history.run(Command { expires_ms: Some(NOW_MS + 99), ..apply(1, "a") });
    let Decision { version, results, .. } = history.round([apply(2, "refuse"), apply(3, "b"), apply(1, "a")]);
    assert!(matches!(results[0], Decided::NotApplied(TypeError::Refused(_))));
    assert_eq!(results[1], Decided::Applied { revision: version.revision().unwrap(), reply: Some("done".into()) });
    assert_eq!(version.expires_ms, NOW_MS + 99);
    assert_eq!(String::from_utf8_lossy(&version.value.unwrap()).lines().count(), 2);
}
