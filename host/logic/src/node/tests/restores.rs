//! Tests what a restore writes into a closed keyspace, and an undo into an open one, in a cluster of three nodes.

use super::backups::{cluster, put, run};
use crate::backup::{Attempt, KeyRestore, Progress, Restored, Undo};
use crate::cluster::{BackupChange, BeginRestore, Entry, Keyspace, KeyspaceMode, RestoreMode};
use crate::coordinator::retry::uuid_v7;
use crate::model::id::{Key, KeyspaceId, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::test_cluster::TestCluster;
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::operation::Operation;
use crate::protocol::request::{Origin, Request};
use crate::replica::SIBLINGS_MAX;
use crate::testing::{CARTS, FIRST, LWW, TALLIES, Tallies, key, version};
use bytes::Bytes;

fn close(cluster: &mut TestCluster, keyspace: Keyspace, mode: RestoreMode, clock: Hlc) {
    let at_ms = cluster.now.wall_ms;
    let begin = BeginRestore { keyspace, backup: "daily".into(), id: 7, mode, total: 1, clock, at_ms };
    cluster.apply(&Entry::Backup { change: Box::new(BackupChange::BeginRestore(begin)) });
}

fn close_existing(cluster: &mut TestCluster, keyspace: KeyspaceId, mode: RestoreMode) {
    close(cluster, cluster.state.keyspaces[&keyspace].clone(), mode, Hlc::ZERO);
}

fn open(cluster: &mut TestCluster, keyspace: KeyspaceId) {
    let change = BackupChange::EndRestore { keyspaces: [(keyspace, 7)].into(), is_aborted: false };
    cluster.apply(&Entry::Backup { change: Box::new(change) });
}

/// Begins to restore a record with the given values.
fn begin(cluster: &TestCluster, key: &Key, values: &[Option<&str>], undo: Option<Undo>) -> Progress {
    let mut record = Record::default();
    values.iter().zip(1..).for_each(|(value, at)| record.insert(version(at, 1, Hlc(at), *value)));
    let attempt = Attempt {
        undo,
        wall_ms: cluster.now.wall_ms,
        repeats_since_ms: None,
        id: uuid_v7(cluster.now.wall_ms, cluster.delivered as u128),
    };
    KeyRestore::begin(&cluster.state, &Tallies, key.clone(), &record, attempt).unwrap()
}

/// Sends up to `steps` further requests of a restore.
fn advance(cluster: &mut TestCluster, mut progress: Progress, steps: usize) -> Progress {
    for _ in 0..steps {
        let Progress::Pending(restore) = progress else { break };
        progress = match run(cluster, restore.request()) {
            Err(OpError::ConditionFailed { .. }) => restore.condition_failed(&cluster.state),
            answer => restore.answered(answer.unwrap()),
        };
    }
    progress
}

fn outcome(progress: &Progress) -> Option<Restored> {
    if let Progress::Done(outcome) = progress { Some(*outcome) } else { None }
}

/// Restores a record with the given values. Stops after `steps` requests, as an interrupted restore does.
fn restore(cluster: &mut TestCluster, key: &Key, values: &[Option<&str>], steps: usize) -> Option<Restored> {
    let progress = begin(cluster, key, values, None);
    outcome(&advance(cluster, progress, steps))
}

/// Restores the value "backup" into an open keyspace.
fn undo(cluster: &mut TestCluster, key: &Key, mode: RestoreMode, is_dry_run: bool) -> Restored {
    let progress = begin(cluster, key, &[Some("backup")], Some(Undo { mode, is_dry_run }));
    outcome(&advance(cluster, progress, 9)).unwrap()
}

/// Adds a linearizable keyspace.
fn add_locks(cluster: &mut TestCluster, clock: Hlc) -> KeyspaceId {
    let locks =
        Keyspace { name: "locks".into(), mode: KeyspaceMode::Linearizable, ..cluster.state.keyspaces[&LWW].clone() };
    close(cluster, locks, RestoreMode::Over, clock);
    let id = cluster.state.keyspace("locks").unwrap().0;
    open(cluster, id);
    id
}

fn read(cluster: &mut TestCluster, key: &Key) -> Vec<Version> {
    match run(cluster, Request::new(Operation::Get { key: key.clone() })) {
        Ok(Answer::Found { versions, .. }) => versions,
        other => panic!("{other:?}"),
    }
}

fn values(cluster: &mut TestCluster, key: &Key) -> Vec<Bytes> {
    read(cluster, key).into_iter().filter_map(|version| version.value).collect()
}

#[test]
fn a_closed_keyspace_takes_only_the_restore_and_an_open_one_only_clients() {
    let mut cluster = cluster(&Limits::default());
    close_existing(&mut cluster, LWW, RestoreMode::Over);
    let closed = OpError::Restoring { keyspace: "lww".into(), backup: "daily".into() };
    assert_eq!(run(&mut cluster, put(&key("k"), "client")), Err(closed));
    assert_eq!(restore(&mut cluster, &key("k"), &[Some("old")], 9), Some(Restored::Written));
    assert_eq!(restore(&mut cluster, &key("k"), &[None], 9), Some(Restored::Absent));
    open(&mut cluster, LWW);
    assert!(run(&mut cluster, Request { origin: Origin::Restore, ..put(&key("k"), "late") }).is_err());
    assert_eq!(values(&mut cluster, &key("k")), ["old"]);
}

#[test]
fn an_overwritten_version_in_a_backup_is_not_written_again() {
    let mut cluster = cluster(&Limits::default());
    run(&mut cluster, put(&key("k"), "newer")).unwrap();
    close_existing(&mut cluster, LWW, RestoreMode::Over);
    assert_eq!(restore(&mut cluster, &key("k"), &[Some("deleted"), None], 9), Some(Restored::Absent));
    open(&mut cluster, LWW);
    assert_eq!(values(&mut cluster, &key("k")), ["newer"]);
}

#[test]
fn a_write_in_flight_does_not_restart_in_a_closed_keyspace() {
    let mut cluster = cluster(&Limits::default());
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request: put(&key("k"), "client") });
    close_existing(&mut cluster, LWW, RestoreMode::Over);
    cluster.deliver();
    assert!(matches!(cluster.replies[..], [(_, Err(OpError::Timeout { write: true, .. }))]), "{:?}", cluster.replies);
}

#[test]
fn an_interrupted_restore_ends_with_each_sibling_once() {
    let (cart, siblings) = (Key { keyspace: CARTS, ..key("k") }, [Some("a"), None, Some("b")]);
    for (mode, steps) in [RestoreMode::Over, RestoreMode::Missing].into_iter().flat_map(|m| (0..4).map(move |s| (m, s)))
    {
        let mut cluster = cluster(&Limits::default());
        close_existing(&mut cluster, CARTS, mode);
        restore(&mut cluster, &cart, &siblings, steps);
        assert_eq!(restore(&mut cluster, &cart, &siblings, 9), Some(Restored::Written));
        open(&mut cluster, CARTS);
        assert_eq!(values(&mut cluster, &cart), ["a", "b"], "{mode:?} after {steps} steps");
    }
}

#[test]
fn a_restore_tells_when_an_existing_value_stays() {
    for (keyspace, mode, outcome, value) in [
        (LWW, RestoreMode::Over, Restored::Written, "backup"),
        (LWW, RestoreMode::Missing, Restored::Kept, "existing"),
        (CARTS, RestoreMode::Over, Restored::Written, "backup"),
        (CARTS, RestoreMode::Missing, Restored::Kept, "existing"),
        (FIRST, RestoreMode::Over, Restored::Overruled, "existing"),
    ] {
        let (mut cluster, key) = (cluster(&Limits::default()), Key { keyspace, ..key("k") });
        run(&mut cluster, put(&key, "existing")).unwrap();
        close_existing(&mut cluster, keyspace, mode);
        assert_eq!(restore(&mut cluster, &key, &[Some("backup")], 9), Some(outcome));
        open(&mut cluster, keyspace);
        assert_eq!(values(&mut cluster, &key), [value]);
    }
}

#[test]
fn concurrent_states_of_a_data_type_are_joined() {
    let (mut cluster, key) = (cluster(&Limits::default()), Key { keyspace: TALLIES, ..key("k") });
    close_existing(&mut cluster, TALLIES, RestoreMode::Over);
    assert_eq!(restore(&mut cluster, &key, &[Some("a"), Some("b")], 9), Some(Restored::Written));
    open(&mut cluster, TALLIES);
    let view = run(&mut cluster, Request::new(Operation::View { key, query: Bytes::new() }));
    assert_eq!(view, Ok(Answer::Viewed { answer: Some("a\nb".into()), revision: None, expires_ms: 0 }));
}

#[test]
fn revisions_stay_above_a_backup_whose_clock_was_ahead_even_after_a_restart() {
    let mut cluster = cluster(&Limits::default());
    let ahead = Hlc::from_ms(cluster.now.wall_ms + 3_600_000);
    let key = Key { keyspace: add_locks(&mut cluster, ahead), ..key("never restored") };
    (1..=3).for_each(|node| cluster.restart(node, &Limits::default()));
    run(&mut cluster, put(&key, "holder")).unwrap();
    assert!(read(&mut cluster, &key)[0].revision() > Some(ahead));
}

#[test]
fn the_limits_of_clients_do_not_apply_to_a_restore() {
    let mut cluster = cluster(&Limits { value_bytes_max: 4, ..Limits::default() });
    let (cart, texts) =
        (Key { keyspace: CARTS, ..key("k") }, Vec::from_iter((0..=SIBLINGS_MAX).map(|n| format!("{n:08}"))));
    assert!(run(&mut cluster, put(&cart, "too long")).is_err());
    close_existing(&mut cluster, CARTS, RestoreMode::Over);
    let siblings: Vec<_> = texts.iter().map(|text| Some(text.as_str())).collect();
    assert_eq!(restore(&mut cluster, &cart, &siblings, 2 * SIBLINGS_MAX), Some(Restored::Written));
    open(&mut cluster, CARTS);
    assert_eq!(values(&mut cluster, &cart), texts);
}

#[test]
fn a_delete_that_wins_against_later_writes_is_restored() {
    let (mut cluster, key) = (cluster(&Limits::default()), Key { keyspace: FIRST, ..key("k") });
    close_existing(&mut cluster, FIRST, RestoreMode::Over);
    assert_eq!(restore(&mut cluster, &key, &[None], 9), Some(Restored::Absent));
    open(&mut cluster, FIRST);
    run(&mut cluster, put(&key, "later")).unwrap();
    assert_eq!(values(&mut cluster, &key), [""; 0]);
}

#[test]
fn an_undo_brings_a_deleted_key_back_and_replaces_a_value_only_on_request() {
    let mut cluster = cluster(&Limits::default());
    for keyspace in [LWW, CARTS, add_locks(&mut cluster, Hlc::ZERO)] {
        let [deleted, changed] = ["deleted", "changed"].map(|name| Key { keyspace, ..key(name) });
        run(&mut cluster, put(&changed, "newer")).unwrap();
        run(&mut cluster, put(&deleted, "old")).unwrap();
        let found = run(&mut cluster, Request::new(Operation::Get { key: deleted.clone() }));
        let Ok(Answer::Found { context, .. }) = found else { panic!("{found:?}") };
        run(&mut cluster, Request { context, ..Request::new(Operation::Delete { key: deleted.clone() }) }).unwrap();
        for is_dry_run in [true, false] {
            assert_eq!(values(&mut cluster, &deleted), [""; 0]);
            assert_eq!(undo(&mut cluster, &deleted, RestoreMode::Missing, is_dry_run), Restored::Written);
            assert_eq!(undo(&mut cluster, &changed, RestoreMode::Missing, is_dry_run), Restored::Kept);
            assert_eq!(values(&mut cluster, &changed), ["newer"]);
            assert_eq!(undo(&mut cluster, &changed, RestoreMode::Over, is_dry_run), Restored::Replaced);
        }
        for key in [deleted, changed] {
            assert_eq!(undo(&mut cluster, &key, RestoreMode::Missing, false), Restored::Unchanged);
            assert_eq!(values(&mut cluster, &key), ["backup"]);
        }
    }
}

#[test]
fn a_write_between_the_read_and_the_write_of_an_undo_stays() {
    let mut cluster = cluster(&Limits::default());
    let locks = add_locks(&mut cluster, Hlc::ZERO);
    for (keyspace, expected) in [(LWW, &["client"][..]), (locks, &["client"]), (CARTS, &["backup", "client"])] {
        let key = Key { keyspace, ..key("k") };
        let undo = Undo { mode: RestoreMode::Missing, is_dry_run: false };
        let progress = begin(&cluster, &key, &[Some("backup")], Some(undo));
        let progress = advance(&mut cluster, progress, 1);
        run(&mut cluster, put(&key, "client")).unwrap();
        let outcome = outcome(&advance(&mut cluster, progress, 9));
        assert_eq!(outcome, Some(if keyspace == CARTS { Restored::Written } else { Restored::Kept }));
        assert_eq!(values(&mut cluster, &key), expected);
    }
}

#[test]
fn an_undo_never_deletes() {
    let cluster = cluster(&Limits::default());
    let (key, undo) = (Key { keyspace: FIRST, ..key("k") }, Undo { mode: RestoreMode::Over, is_dry_run: false });
    assert_eq!(outcome(&begin(&cluster, &key, &[None], Some(undo))), Some(Restored::Absent));
}

#[test]
fn a_later_undo_completes_the_siblings_of_an_interrupted_one() {
    let (cart, siblings) = (Key { keyspace: CARTS, ..key("k") }, ["a", "b", "c"].map(Some));
    for (steps, expected) in [(2, Restored::Written), (4, Restored::Unchanged)] {
        let mut cluster = cluster(&Limits::default());
        let outcomes = [steps, 9].map(|steps| {
            let progress =
                begin(&cluster, &cart, &siblings, Some(Undo { mode: RestoreMode::Missing, is_dry_run: false }));
            outcome(&advance(&mut cluster, progress, steps))
        });
        assert_eq!((outcomes[1], values(&mut cluster, &cart).len()), (Some(expected), 3));
    }
}

#[test]
fn an_undo_replaces_the_state_of_a_data_type_even_if_reads_show_no_difference() {
    let (mut cluster, key) = (cluster(&Limits::default()), Key { keyspace: TALLIES, ..key("k") });
    let modes = [RestoreMode::Missing, RestoreMode::Missing, RestoreMode::Over];
    let outcomes = modes.map(|mode| undo(&mut cluster, &key, mode, false));
    assert_eq!(outcomes, [Restored::Written, Restored::Unchanged, Restored::Replaced]);
}

/// Begins an undo that replaces all, and returns its first write.
fn first_write(cluster: &mut TestCluster, key: &Key, values: &[Option<&str>]) -> (Request, Progress) {
    let progress = begin(cluster, key, values, Some(Undo { mode: RestoreMode::Over, is_dry_run: false }));
    let Progress::Pending(restore) = advance(cluster, progress, 1) else { panic!("there is nothing to write") };
    (restore.request(), Progress::Pending(restore))
}

#[test]
fn a_late_copy_of_a_restored_sibling_neither_doubles_it_nor_brings_it_back() {
    let (mut cluster, cart) = (cluster(&Limits::default()), Key { keyspace: CARTS, ..key("k") });
    let (late, progress) = first_write(&mut cluster, &cart, &[Some("a"), Some("b")]);
    advance(&mut cluster, progress, 9);
    cluster.run(2, late.clone()).unwrap();
    assert_eq!(values(&mut cluster, &cart), ["a", "b"]);
    let found = run(&mut cluster, Request::new(Operation::Get { key: cart.clone() }));
    let Ok(Answer::Found { context, .. }) = found else { panic!("{found:?}") };
    run(&mut cluster, Request { context, ..put(&cart, "client") }).unwrap();
    cluster.run(3, late).unwrap();
    assert_eq!(values(&mut cluster, &cart), ["client"]);
}

/// Begins to restore `values`, and returns the first write without sending it.
fn interrupted_write(cluster: &mut TestCluster, key: &Key, values: &[Option<&str>]) -> Request {
    let progress = begin(cluster, key, values, None);
    let Progress::Pending(restore) = advance(cluster, progress, 1) else { panic!("there is nothing to write") };
    restore.request()
}

#[test]
fn a_late_delete_of_an_interrupted_restore_spares_the_value_of_the_repeat() {
    let mut cluster = cluster(&Limits::default());
    let first = cluster.state.keyspaces[&FIRST].clone();
    let keyspace = Keyspace { name: "erasing".into(), mode: KeyspaceMode::PlainErasing, ..first };
    cluster.apply(&Entry::CreateKeyspace { keyspace });
    let key = Key { keyspace: cluster.state.keyspace("erasing").unwrap().0, ..key("k") };
    run(&mut cluster, put(&key, "existing")).unwrap();
    close_existing(&mut cluster, key.keyspace, RestoreMode::Over);
    let late = interrupted_write(&mut cluster, &key, &[Some("backup")]);
    assert!(matches!(late.operation, Operation::Delete { .. }), "{late:?}");
    assert_eq!(restore(&mut cluster, &key, &[Some("backup")], 9), Some(Restored::Written));
    cluster.run(2, late).unwrap();
    open(&mut cluster, key.keyspace);
    assert_eq!(values(&mut cluster, &key), ["backup"]);
}

#[test]
fn a_late_write_of_an_open_conflict_keeps_its_place_in_the_order() {
    let (mut cluster, key) = (cluster(&Limits::default()), Key { keyspace: FIRST, ..key("k") });
    close_existing(&mut cluster, FIRST, RestoreMode::Over);
    let late = interrupted_write(&mut cluster, &key, &[Some("a"), Some("b")]);
    let progress = begin(&cluster, &key, &[Some("a"), Some("b")], None);
    let Progress::Pending(repeat) = advance(&mut cluster, progress, 2) else { panic!("a value is missing") };
    let [last, late] = [repeat.request(), late].map(|request| match run(&mut cluster, request) {
        Ok(Answer::Written { written, .. }) => written,
        other => panic!("{other:?}"),
    });
    assert!(late < last, "{late:?} is not before {last:?}");
}

#[test]
fn a_repeated_undo_of_a_data_type_spares_the_operations_after_it() {
    let (mut cluster, key) = (cluster(&Limits::default()), Key { keyspace: TALLIES, ..key("k") });
    let (again, progress) = first_write(&mut cluster, &key, &[Some("backup")]);
    advance(&mut cluster, progress, 9);
    run(&mut cluster, Request::new(Operation::Apply { key: key.clone(), operation: "later".into() })).unwrap();
    let view = Request::new(Operation::View { key, query: Bytes::new() });
    let before = run(&mut cluster, view.clone());
    cluster.run(2, Request { retried: true, ..again }).unwrap();
    assert_eq!(run(&mut cluster, view), before);
}

#[test]
fn two_undos_at_once_leave_each_sibling_once() {
    for steps in 1..4 {
        let (mut cluster, cart) = (cluster(&Limits::default()), Key { keyspace: CARTS, ..key("k") });
        let [first, second] = [(); 2].map(|()| first_write(&mut cluster, &cart, &["a", "b", "c"].map(Some)).1);
        let first = advance(&mut cluster, first, steps);
        for progress in [second, first] {
            assert_eq!(outcome(&advance(&mut cluster, progress, 9)), Some(Restored::Written));
        }
        let mut values = values(&mut cluster, &cart);
        values.sort();
        assert_eq!(values, ["a", "b", "c"], "after {steps} steps");
    }
}
