//! Tests of schedules and restores in the cluster state.

use super::{formed, keyspace};
use crate::cluster::{BACKUP_DETAILS_LEVEL, BACKUP_EVENTS_LEVEL, KeptPeriods, ScheduleOptions, TRANSACTION_LEVEL};
use crate::cluster::{
    BACKUP_LEVEL, BackupChange, BeginRestore, Completed, Entry, Keyspace, KeyspaceMode, RestoreMode, State, Timing,
};
use crate::model::id::{Epoch, KeyspaceId};
use crate::model::time::{AHEAD_MAX_MS, Hlc};

const HOUR_MS: u64 = 3_600_000;
/// Each day at 02:00.
const DAILY: Timing = Timing { every_ms: 24 * HOUR_MS, offset_ms: 2 * HOUR_MS, keep: 3 };

fn upgraded() -> State {
    State { level: BACKUP_LEVEL, ..formed() }
}

/// Applies a change. Returns the text of its refusal, which must have changed nothing.
fn apply(state: &mut State, change: BackupChange) -> Result<(), String> {
    let before = state.clone();
    let result = state.apply(&Entry::Backup { change: Box::new(change) });
    assert!(result.is_ok() || *state == before);
    result.map(drop).map_err(|refusal| refusal.to_string())
}

fn schedule(target: &str, timing: Timing) -> BackupChange {
    BackupChange::SetSchedule { target: target.into(), timing, at_ms: 100 * HOUR_MS }
}

fn begin(keyspace: Keyspace, id: u128) -> BeginRestore {
    BeginRestore { keyspace, backup: "daily".into(), id, mode: RestoreMode::Over, total: 9, clock: Hlc::ZERO, at_ms: 0 }
}

#[test]
fn a_backup_is_due_at_once_and_then_once_in_each_period() {
    let mut state = upgraded();
    apply(&mut state, schedule("offsite", DAILY)).unwrap();
    assert!(state.backups.schedules["offsite"].is_due(100 * HOUR_MS));
    let backup = Completed { name: "first".into(), began_ms: 100 * HOUR_MS };
    apply(&mut state, BackupChange::Completed { schedule: Some("offsite".into()), backup }).unwrap();
    let schedule = &state.backups.schedules["offsite"];
    assert_eq!([70, 99, 121, 122].map(|hour| schedule.is_due(hour * HOUR_MS)), [true, false, false, true]);
    assert_eq!([148, 149].map(|hour| schedule.is_overdue(hour * HOUR_MS, 0)), [false, true]);
}

#[test]
fn an_invalid_schedule_is_refused() {
    let refusal = |mut state, change| apply(&mut state, change).unwrap_err();
    assert!(refusal(formed(), schedule("offsite", DAILY)).contains("upgrade all members"));
    assert!(refusal(upgraded(), schedule("../up", DAILY)).contains("can't be named"));
    assert!(refusal(upgraded(), schedule("offsite", Timing { every_ms: 0, ..DAILY })).contains("1 second to"));
    assert!(refusal(upgraded(), schedule("offsite", Timing { every_ms: HOUR_MS, ..DAILY })).contains("offset"));
    assert!(refusal(upgraded(), BackupChange::RemoveSchedule { target: "none".into() }).contains("has no schedule"));
}

#[test]
fn a_restore_can_be_resumed_but_not_joined_by_another() {
    let (mut state, orders) = (upgraded(), keyspace("orders", 3, 2, 2));
    apply(&mut state, BackupChange::BeginRestore(begin(orders.clone(), 7))).unwrap();
    let (id, epoch) = (state.keyspace("orders").unwrap().0, state.epoch);
    apply(&mut state, BackupChange::Restored { keyspace: id, id: 7, done: 4 }).unwrap();
    apply(&mut state, BackupChange::BeginRestore(begin(orders.clone(), 7))).unwrap();
    assert_eq!((state.backups.restores[&id].done, state.epoch), (4, epoch));
    assert!(apply(&mut state, BackupChange::BeginRestore(begin(orders, 8))).unwrap_err().contains("another restore"));
    let end = |restore| BackupChange::EndRestore { keyspaces: [(id, restore)].into(), is_aborted: false };
    assert!(apply(&mut state, end(8)).is_err());
    state.apply(&Entry::DropKeyspace { keyspace: "orders".into(), seen: None }).unwrap();
    assert!(state.backups.restores.is_empty());
    assert!(apply(&mut state, end(7)).unwrap_err().contains("no longer running"));
}

#[test]
fn a_restore_needs_a_keyspace_of_its_kind_and_a_plausible_clock() {
    let locks = |name| Keyspace { mode: KeyspaceMode::Linearizable, ..keyspace(name, 3, 2, 2) };
    let refusal = |begin| apply(&mut upgraded(), BackupChange::BeginRestore(begin)).unwrap_err();
    assert!(refusal(begin(locks("default"), 7)).contains("under another name"));
    let clock = Hlc::from_ms(AHEAD_MAX_MS + 1);
    assert!(refusal(BeginRestore { clock, ..begin(locks("locks"), 7) }).contains("correct the clocks"));
}

/// The stored bytes of each kind of change, and of the state that they lead to. Every later release must decode them.
#[test]
fn level_6_stays_compatible() {
    let backup = Completed { name: "first".into(), began_ms: 5 };
    let orders = KeyspaceId(2);
    let changes = vec![
        schedule("offsite", DAILY),
        schedule("other", DAILY),
        BackupChange::RemoveSchedule { target: "other".into() },
        BackupChange::Completed { schedule: Some("offsite".into()), backup },
        BackupChange::Failed { schedule: "offsite".into(), reason: "full".into() },
        BackupChange::BeginRestore(begin(keyspace("orders", 3, 2, 2), 7)),
        BackupChange::EndRestore { keyspaces: [(orders, 7)].into(), is_aborted: true },
        BackupChange::BeginRestore(BeginRestore {
            mode: RestoreMode::Missing,
            ..begin(keyspace("orders", 3, 2, 2), 8)
        }),
        BackupChange::Restored { keyspace: orders, id: 8, done: 4 },
    ];
    let mut state = upgraded();
    changes.iter().for_each(|change| apply(&mut state, change.clone()).unwrap());
    let entries: Vec<Entry> = changes.into_iter().map(|change| Entry::Backup { change: Box::new(change) }).collect();
    let stored = (entries, state.backups);
    assert_eq!(postcard::from_bytes(include_bytes!("../../../fixtures/backups_level6.bin")), Ok(stored));
}

fn schedule_with(options: ScheduleOptions) -> BackupChange {
    BackupChange::SetScheduleWith { target: "offsite".into(), timing: DAILY, options, at_ms: 0 }
}

fn saved(name: &str, lacking: Option<&str>) -> BackupChange {
    let backup = Completed { name: name.into(), began_ms: 5 };
    BackupChange::Saved { schedule: "offsite".into(), backup, repository: 9, lacking: lacking.map(Into::into) }
}

#[test]
fn a_backup_that_lacks_a_keyspace_is_a_failure_of_its_schedule_and_no_good_backup() {
    let mut state = State { level: BACKUP_DETAILS_LEVEL, ..formed() };
    for change in [schedule("offsite", DAILY), saved("complete", None), saved("partial", Some("it lacks orders"))] {
        apply(&mut state, change).unwrap();
    }
    assert_eq!(state.backups.schedules["offsite"].failure.as_deref(), Some("it lacks orders"));
    assert_eq!(state.backups.last.as_ref().unwrap().name, "complete");
    apply(&mut state, BackupChange::RemoveSchedule { target: "offsite".into() }).unwrap();
    assert!(state.backup_details.schedules.is_empty(), "a new schedule may begin a new repository");
}

#[test]
fn invalid_options_of_a_schedule_are_refused() {
    let refusal = |level, options| apply(&mut State { level, ..formed() }, schedule_with(options)).unwrap_err();
    assert!(refusal(BACKUP_LEVEL, ScheduleOptions::default()).contains("upgrade all members"));
    let both = ScheduleOptions { keyspaces: vec!["a".into()], except: vec!["b".into()], ..ScheduleOptions::default() };
    assert!(refusal(BACKUP_DETAILS_LEVEL, both).contains("both"));
    let too_much = ScheduleOptions { check_percent: Some(101), ..ScheduleOptions::default() };
    assert!(refusal(BACKUP_DETAILS_LEVEL, too_much).contains("100 %"));
}

/// The stored bytes of the changes of level 7, and of the details that they lead to.
#[test]
fn level_7_stays_compatible() {
    let kept_periods = KeptPeriods { hours: 1, days: 2, weeks: 3, months: 4 };
    let (orders, carts) = (KeyspaceId(2), KeyspaceId(3));
    let changes = vec![
        schedule_with(ScheduleOptions {
            kept_periods,
            keyspaces: vec!["a".into()],
            except: vec![],
            check_percent: Some(5),
        }),
        saved("first", Some("it lacks a")),
        BackupChange::Checked { schedule: "offsite".into(), cursor: 6, damage: Some("a file".into()) },
        BackupChange::BeginRestore(begin(keyspace("orders", 3, 2, 2), 7)),
        BackupChange::BeginRestore(begin(keyspace("carts", 3, 2, 2), 8)),
        BackupChange::OpenEarly { keyspaces: [(orders, 7), (carts, 8)].into() },
        BackupChange::EndRestoreWith { keyspaces: [].into(), is_aborted: true, opened_early: [carts].into() },
    ];
    let mut state = State { level: BACKUP_DETAILS_LEVEL, ..formed() };
    changes.iter().for_each(|change| apply(&mut state, change.clone()).unwrap());
    assert_eq!(state.backup_details.opened_early, [(orders, 7)].into());
    let entries: Vec<Entry> = changes.into_iter().map(|change| Entry::Backup { change: Box::new(change) }).collect();
    let stored = (entries, state.backup_details);
    assert_eq!(postcard::from_bytes(include_bytes!("../../../fixtures/backups_level7.bin")), Ok(stored));
}

fn completed(name: &str, began_ms: u64) -> Completed {
    Completed { name: name.into(), began_ms }
}

#[test]
fn a_deleted_backup_is_no_longer_the_last_one() {
    let mut state = State { level: BACKUP_EVENTS_LEVEL, ..formed() };
    let deleted = |backup| BackupChange::Deleted { backup, remaining: Some(completed("old", 1)) };
    let last = completed("new", 100 * HOUR_MS);
    apply(&mut state, schedule("offsite", DAILY)).unwrap();
    apply(&mut state, BackupChange::Completed { schedule: Some("offsite".into()), backup: last.clone() }).unwrap();
    apply(&mut state, deleted(completed("new", 5))).unwrap();
    assert_eq!(state.backups.last.as_ref(), Some(&last), "another repository had that name earlier");
    apply(&mut state, deleted(last)).unwrap();
    assert_eq!(state.backups.last, Some(completed("old", 1)));
    assert!(state.backups.schedules["offsite"].is_due(100 * HOUR_MS));
    // Later releases must still read these bytes.
    assert_eq!(postcard::to_vec(&deleted(completed("new", 5))).unwrap(), b"\x0e\x03new\x05\x01\x03old\x01");
}

#[test]
fn the_history_has_backups_by_hand_and_the_turns_of_a_schedule() {
    let made = |target: Option<&str>, name| BackupChange::Completed {
        schedule: target.map(String::from),
        backup: completed(name, 1),
    };
    let failed = |reason: &str| BackupChange::Failed { schedule: "offsite".into(), reason: reason.into() };
    let history = |level| {
        let mut state = State { level, history: Default::default(), ..formed() };
        let scheduled = |name| made(Some("offsite"), name);
        let changes = [scheduled("a"), scheduled("b"), failed("full"), made(None, "c"), failed("gone"), scheduled("d")];
        [schedule("offsite", DAILY)].into_iter().chain(changes).for_each(|change| apply(&mut state, change).unwrap());
        Vec::from_iter(state.history.into_iter().map(|event| event.what))
    };
    let expected = [
        r#"backups to "offsite" were scheduled every 1d"#,
        r#"backup "a" was made by the schedule"#,
        r#"the scheduled backup to "offsite" failed"#,
        r#"backup "c" was made"#,
        r#"backup "d" was made by the schedule"#,
    ];
    assert_eq!(history(BACKUP_EVENTS_LEVEL), expected);
    assert_eq!(
        history(BACKUP_EVENTS_LEVEL - 1),
        [r#"backups to "offsite" were scheduled"#],
        "as nodes of 0.4.0 have it"
    );
}

#[test]
fn the_stored_forms_of_snapshots_stay_compatible() {
    let changes =
        (BackupChange::OpenSnapshot { backup: 7, anew: true, at_ms: 5 }, BackupChange::CloseSnapshot { backup: 7 });
    let mut state = State { level: TRANSACTION_LEVEL, ..formed() };
    apply(&mut state, changes.0.clone()).unwrap();
    state.snapshots[0].epoch = Epoch(9);
    let (stored, fixture) = ((changes, state.snapshots), b"\x0f\x07\x01\x05\x10\x07\x01\x07\x09\x05");
    assert_eq!(postcard::to_vec(&stored).unwrap(), fixture);
    assert_eq!(postcard::from_bytes(fixture), Ok(stored));
}
