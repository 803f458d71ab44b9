//! Tests backups and restores in a cluster of three nodes: what an owner packs, and what a restore writes.

use crate::backup::{KeyRestore, Progress, Restored};
use crate::cluster::{BackupChange, BeginRestore, Entry, Keyspace, KeyspaceKind, LEVEL, RestoreMode};
use crate::model::id::{Key, KeyspaceId, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::test_cluster::TestCluster;
use crate::port::{Change, Durability, Store as _, Table};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::operation::Operation;
use crate::protocol::pack::{Pack, Packed};
use crate::protocol::request::Request;
use crate::testing::{CARTS, FIRST, LWW, PARTITION_BITS, TALLIES, Tallies, key, version};
use bytes::Bytes;

fn cluster(limits: &Limits) -> TestCluster {
    let mut cluster = TestCluster::new(limits);
    cluster.state.level = LEVEL;
    cluster.publish_state();
    cluster
}

/// Sends a request to node 1, and lets time pass until it replies.
fn run(cluster: &mut TestCluster, request: Request) -> Reply {
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
    cluster.deliver();
    while cluster.replies.is_empty() {
        cluster.advance(100);
    }
    cluster.replies.remove(0).1
}

/// Asks for the records in the partition of the key "k".
fn records(attempt: u64) -> Pack {
    Pack::records(attempt, LWW, key("k").place(PARTITION_BITS).partition, 0..1024)
}

fn pack(cluster: &mut TestCluster, pack: Pack) -> Result<Packed, OpError> {
    match run(cluster, Request::new(Operation::Pack(Box::new(pack))))? {
        Answer::Packed(packed) => Ok(*packed),
        other => panic!("{other:?}"),
    }
}

fn timestamps(packed: &Packed) -> Vec<u64> {
    packed.records.iter().map(|(_, record)| Record::decode(record).unwrap().latest().unwrap().0).collect()
}

#[test]
fn an_owner_fetches_the_writes_that_it_missed_once_for_each_backup() {
    let mut cluster = cluster(&Limits::default());
    [2, 3].into_iter().for_each(|owner| cluster.write(owner, "k", 5));
    assert_eq!(timestamps(&pack(&mut cluster, records(1)).unwrap()), [5]);
    [2, 3].into_iter().for_each(|owner| cluster.write(owner, "k", 6));
    let delivered = cluster.delivered;
    assert_eq!(timestamps(&pack(&mut cluster, records(1)).unwrap()), [5]);
    assert_eq!(cluster.delivered, delivered, "a further request of the same backup sends no message");
    assert_eq!(timestamps(&pack(&mut cluster, records(2)).unwrap()), [6]);
}

#[test]
fn an_owner_that_reaches_too_few_others_packs_nothing() {
    let mut cluster = cluster(&Limits::default());
    [2, 3].into_iter().for_each(|peer| cluster.feed(NodeId(1), Input::Link { peer: NodeId(peer), up: false }));
    let error = pack(&mut cluster, records(1)).unwrap_err().to_string();
    assert!(error.contains("with 0 of 1 required owners") && error.contains("n2") && error.contains("n3"), "{error}");
}

#[test]
fn another_owner_packs_if_the_disk_has_lost_or_damaged_a_record() {
    let lose = |cluster: &TestCluster, owner| {
        let key = key("k").engine_key(PARTITION_BITS).into();
        cluster.disk(owner).apply(vec![Change::Delete { table: Table::Records, key }], Durability::Sync).unwrap();
    };
    let damage = |cluster: &TestCluster, owner| cluster.disk(owner).damage(&key("k"));
    for spoil in [&lose as &dyn Fn(&TestCluster, u64), &damage] {
        let mut cluster = cluster(&Limits::default());
        run(&mut cluster, put(&key("k"), "v")).unwrap();
        let stored = cluster.disk(1).record(&key("k")).encode();
        spoil(&cluster, 1);
        assert_eq!(pack(&mut cluster, records(1)).unwrap().records[0].1, stored);
        assert_eq!(cluster.nodes[&NodeId(1)].0.stats().forwards, 1);
    }
}

#[test]
fn a_record_that_scrub_has_found_damaged_is_not_left_out_even_after_a_restart() {
    for restarts in [false, true] {
        let mut cluster = cluster(&Limits::default());
        // With W = N, an owner needs no comparison that could bring the record back.
        cluster.state.keyspaces.get_mut(&LWW).unwrap().w = 3;
        cluster.publish_state();
        run(&mut cluster, put(&key("k"), "v")).unwrap();
        cluster.disk(1).damage(&key("k"));
        // The repair of the record waits for all other owners.
        cluster.feed(NodeId(1), Input::Link { peer: NodeId(3), up: false });
        cluster.feed(NodeId(1), Input::Scrub { partition: None });
        cluster.deliver();
        assert_eq!(cluster.nodes[&NodeId(1)].0.scrub_stats().waiting, 1);
        if restarts {
            cluster.restart(1, &Limits::default());
        }
        let digests = Pack::digests(1, LWW, key("k").place(PARTITION_BITS).partition);
        assert_eq!(pack(&mut cluster, digests).unwrap().digests.len(), 1, "restarts: {restarts}");
    }
}

#[test]
fn pages_have_each_record_once_even_if_a_bucket_needs_several() {
    let mut cluster = cluster(&Limits { page_bytes_max: 100, ..Limits::default() });
    for sort_key in 0..20u8 {
        let key = Key { sort_key: vec![sort_key].into(), ..key("k") };
        run(&mut cluster, Request::new(Operation::Put { key, value: "v".into() })).unwrap();
    }
    let (mut pages, mut next) = (Vec::new(), Some(records(1)));
    while let Some(asked) = next {
        let page = pack(&mut cluster, asked.clone()).unwrap();
        next = page.rest.map(|rest| asked.after(rest));
        pages.push(page.records.iter().map(|(key, _)| key[key.len() - 1]).collect::<Vec<_>>());
    }
    assert!(pages.len() > 2, "{pages:?}");
    assert_eq!(pages.concat(), (0..20).collect::<Vec<_>>());
}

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

/// Restores a record with the given values. Stops after `steps` requests, as an interrupted restore does.
fn restore(cluster: &mut TestCluster, key: &Key, values: &[Option<&str>], steps: usize) -> Option<Restored> {
    let mut record = Record::default();
    values.iter().zip(1..).for_each(|(value, at)| record.insert(version(at, 1, Hlc(at), *value)));
    let mut progress = KeyRestore::begin(&cluster.state, &Tallies, key.clone(), &record, cluster.now.wall_ms).unwrap();
    for _ in 0..steps {
        let Progress::Pending(restore) = progress else { break };
        let answer = run(cluster, restore.request()).unwrap();
        progress = restore.answered(answer);
    }
    if let Progress::Done(outcome) = progress { Some(outcome) } else { None }
}

fn put(key: &Key, value: &'static str) -> Request {
    Request::new(Operation::Put { key: key.clone(), value: value.into() })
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
    assert!(run(&mut cluster, Request { restores: true, ..put(&key("k"), "late") }).is_err());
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
    assert_eq!(view, Ok(Answer::Viewed { answer: Some("a\nb".into()) }));
}

#[test]
fn revisions_stay_above_a_backup_whose_clock_was_ahead_even_after_a_restart() {
    let mut cluster = cluster(&Limits::default());
    let locks =
        Keyspace { name: "locks".into(), kind: KeyspaceKind::Linearizable, ..cluster.state.keyspaces[&LWW].clone() };
    let ahead = Hlc::from_ms(cluster.now.wall_ms + 3_600_000);
    close(&mut cluster, locks, RestoreMode::Over, ahead);
    let key = Key { keyspace: cluster.state.keyspace("locks").unwrap().0, ..key("never restored") };
    open(&mut cluster, key.keyspace);
    (1..=3).for_each(|node| cluster.restart(node, &Limits::default()));
    run(&mut cluster, put(&key, "holder")).unwrap();
    assert!(read(&mut cluster, &key)[0].revision() > Some(ahead));
}
