//! Tests of watches, on three nodes.

use super::list::{all, note, write};
use crate::cluster::{ChangeRequest, Entry, Keyspace, LEVEL};
use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::operation::Operation;
use crate::protocol::page::Show;
use crate::protocol::request::Request;
use crate::protocol::timing::DiskDelay;
use crate::protocol::watch::{Cursor, Poll, Polled};
use crate::testing::{LWW, key};

const WATCHER: Ticket = Ticket(7);

fn submit(cluster: &mut TestCluster, node: u64, ticket: Ticket, operation: Operation) {
    cluster.feed(NodeId(node), Input::Client { ticket, request: Request::new(operation) });
    cluster.deliver();
}

fn put(cluster: &mut TestCluster, sort_key: &str, value: &'static str) {
    submit(cluster, 2, Ticket(1), Operation::Put { key: note(LWW, sort_key), value: value.into() });
}

fn poll(cluster: &mut TestCluster, node: u64, cursor: &Cursor, waits: bool) {
    let poll = Poll { span: all(LWW).span, show: Show::Values, cursor: cursor.clone(), waits };
    submit(cluster, node, WATCHER, Operation::Watch(Box::new(poll)));
}

fn reply(cluster: &mut TestCluster) -> Option<Reply> {
    cluster.replies.drain(..).find(|(ticket, _)| *ticket == WATCHER).map(|(_, reply)| reply)
}

fn polled(cluster: &mut TestCluster) -> Polled {
    match reply(cluster) {
        Some(Ok(Answer::Polled(polled))) => *polled,
        other => panic!("{other:?}"),
    }
}

/// Polls until no changes remain. Returns each event as a string: `reset`, `K=V` for a write, or `K=` for a delete. `K`
/// is the sort key and `V` is the value.
fn read(cluster: &mut TestCluster, node: u64, cursor: &mut Cursor) -> Vec<String> {
    let mut events = Vec::new();
    loop {
        poll(cluster, node, cursor, false);
        let polled = polled(cluster);
        events.extend(polled.reset.then(|| "reset".to_owned()));
        for change in polled.changes {
            let value = change.versions[0].value.clone().unwrap_or_default();
            events.push(format!("{}={}", change.key.sort_key.escape_ascii(), value.escape_ascii()));
        }
        *cursor = polled.cursor;
        if !polled.more {
            return events;
        }
    }
}

#[test]
fn a_new_watch_gets_each_later_change_once_through_any_node() {
    let (mut cluster, mut cursor) =
        (TestCluster::new(&Limits { page_bytes_max: 1, ..Limits::default() }), Cursor::new(false));
    put(&mut cluster, "old", "1");
    assert!(read(&mut cluster, 1, &mut cursor).is_empty() && cursor.is_live());
    for (sort_key, value) in [("b", "1"), ("a", "2"), ("b", "3")] {
        put(&mut cluster, sort_key, value);
    }
    assert_eq!(read(&mut cluster, 2, &mut cursor), ["a=2", "b=3"]);
    submit(&mut cluster, 1, Ticket(1), Operation::Delete { key: note(LWW, "a") });
    assert_eq!(read(&mut cluster, 3, &mut cursor), ["a="]);
}

#[test]
fn a_watcher_leaves_an_owner_whose_disk_is_stalled() {
    let (mut cluster, mut cursor) = (TestCluster::new(&Limits::default()), Cursor::new(false));
    read(&mut cluster, 1, &mut cursor);
    poll(&mut cluster, 1, &cursor, true);
    cluster.feed(NodeId(1), Input::DiskDelay(DiskDelay { read_us: 0, write_us: 2_000_000 }));
    cluster.feed(NodeId(1), Input::Tick);
    cursor = polled(&mut cluster).cursor;
    put(&mut cluster, "a", "1");
    assert_eq!(read(&mut cluster, 1, &mut cursor), ["a=1"]);
    assert_ne!(cursor.source.unwrap().node, NodeId(1));
}

#[test]
fn a_poll_waits_for_a_change_of_its_own_keys_or_for_half_its_deadline() {
    let limits = Limits { watched_partitions_max: 1, ..Limits::default() };
    let (mut cluster, mut cursor) = (TestCluster::new(&limits), Cursor::new(false));
    read(&mut cluster, 1, &mut cursor);
    poll(&mut cluster, 1, &cursor, true);
    for number in 0..50 {
        submit(&mut cluster, 1, Ticket(1), Operation::Put { key: key(&number.to_string()), value: "other".into() });
    }
    assert_eq!(reply(&mut cluster), None);
    poll(&mut cluster, 1, &cursor, true);
    assert!(matches!(reply(&mut cluster), Some(Err(OpError::Busy { .. }))), "one poll waits already");
    put(&mut cluster, "a", "1");
    let Polled { more: true, mut cursor, .. } = polled(&mut cluster) else { panic!("there is a change") };
    assert_eq!(read(&mut cluster, 1, &mut cursor), ["a=1"]);
    poll(&mut cluster, 1, &cursor, true);
    cluster.advance(limits.deadline_default_ms / 2);
    assert!(!polled(&mut cluster).more);
}

#[test]
fn a_watcher_that_falls_behind_the_change_log_gets_a_replay() {
    let limits = Limits { change_log_bytes_max: 100, page_records_max: 2, ..Limits::default() };
    let (mut cluster, mut cursor) = (TestCluster::new(&limits), Cursor::new(false));
    read(&mut cluster, 1, &mut cursor);
    ["a", "b", "c"].iter().for_each(|sort_key| put(&mut cluster, sort_key, "1"));
    submit(&mut cluster, 1, Ticket(1), Operation::Delete { key: note(LWW, "b") });
    assert_eq!(read(&mut cluster, 1, &mut cursor), ["a=1", "b=", "c=1"]);
}

#[test]
fn a_stale_owner_stores_the_versions_that_its_replay_returns() {
    let mut cluster = TestCluster::new(&Limits::default());
    write(&cluster, &[1, 2, 3], &note(LWW, "a"), (1, Some("old")));
    write(&cluster, &[2, 3], &note(LWW, "a"), (2, Some("new")));
    let mut events = read(&mut cluster, 1, &mut Cursor::new(true));
    events.dedup();
    assert_eq!(events, ["reset", "a=new"]);
    assert_eq!(cluster.disk(1).record(&note(LWW, "a")), cluster.disk(2).record(&note(LWW, "a")));
}

#[test]
fn the_death_of_a_member_resets_a_watcher_once() {
    let mut cluster = TestCluster::new(&Limits::default());
    cluster.state.level = LEVEL;
    (4..=5).for_each(|id| cluster.join(id, &Limits::default()));
    let keyspace = Keyspace { r: 1, ..cluster.state.keyspaces[&LWW].clone() };
    cluster.apply(&Entry::AlterKeyspace { keyspace });
    let mut cursor = Cursor::new(true);
    put(&mut cluster, "a", "1");
    assert_eq!(read(&mut cluster, 1, &mut cursor), ["reset", "a=1"]);
    for gone in [2, 3] {
        let request = ChangeRequest::Leave { node: NodeId(gone), dead: true };
        cluster.apply(&Entry::Change { request, seen: None });
        assert_eq!(read(&mut cluster, 1, &mut cursor), ["reset", "a=1"]);
    }
    assert!(read(&mut cluster, 1, &mut cursor).is_empty());
}
