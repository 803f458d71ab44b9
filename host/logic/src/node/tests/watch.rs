//! Tests of watches, on three nodes.

use super::list::{all, note, write};
use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::node::test_cluster::Town;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::operation::Operation;
use crate::protocol::page::Show;
use crate::protocol::request::Request;
use crate::protocol::watch::{Cursor, Poll, Polled};
use crate::testing::{LWW, key};

const WATCHER: Ticket = Ticket(7);

fn ask(town: &mut Town, node: u64, ticket: Ticket, operation: Operation) {
    town.feed(NodeId(node), Input::Client { ticket, request: Request::new(operation) });
    town.deliver();
}

fn put(town: &mut Town, sort_key: &str, value: &'static str) {
    ask(town, 2, Ticket(1), Operation::Put { key: note(LWW, sort_key), value: value.into() });
}

fn poll(town: &mut Town, node: u64, cursor: &Cursor, waits: bool) {
    let poll = Poll { span: all(LWW).span, show: Show::Values, cursor: cursor.clone(), waits };
    ask(town, node, WATCHER, Operation::Watch(Box::new(poll)));
}

fn reply(town: &mut Town) -> Option<Reply> {
    town.replies.drain(..).find(|(ticket, _)| *ticket == WATCHER).map(|(_, reply)| reply)
}

fn polled(town: &mut Town) -> Polled {
    match reply(town) {
        Some(Ok(Answer::Polled(polled))) => *polled,
        other => panic!("{other:?}"),
    }
}

/// Polls until no changes remain. Returns each event as `reset`, `sort key=value`, or `sort key=` for a delete.
fn read(town: &mut Town, node: u64, cursor: &mut Cursor) -> Vec<String> {
    let mut heard = Vec::new();
    loop {
        poll(town, node, cursor, false);
        let polled = polled(town);
        heard.extend(polled.reset.then(|| "reset".to_owned()));
        for change in polled.changes {
            let value = change.versions[0].value.clone().unwrap_or_default();
            heard.push(format!("{}={}", change.key.sort_key.escape_ascii(), value.escape_ascii()));
        }
        *cursor = polled.cursor;
        if !polled.more {
            return heard;
        }
    }
}

#[test]
fn a_new_watch_gets_each_later_change_once_through_any_node() {
    let (mut town, mut cursor) = (Town::new(&Limits { page_bytes_max: 1, ..Limits::default() }), Cursor::new(false));
    put(&mut town, "old", "1");
    assert!(read(&mut town, 1, &mut cursor).is_empty() && cursor.is_live());
    for (sort_key, value) in [("b", "1"), ("a", "2"), ("b", "3")] {
        put(&mut town, sort_key, value);
    }
    assert_eq!(read(&mut town, 2, &mut cursor), ["a=2", "b=3"]);
    ask(&mut town, 1, Ticket(1), Operation::Delete { key: note(LWW, "a") });
    assert_eq!(read(&mut town, 3, &mut cursor), ["a="]);
}

#[test]
fn a_poll_waits_for_a_change_of_its_own_keys_or_for_half_its_deadline() {
    let limits = Limits { watched_partitions_max: 1, ..Limits::default() };
    let (mut town, mut cursor) = (Town::new(&limits), Cursor::new(false));
    read(&mut town, 1, &mut cursor);
    poll(&mut town, 1, &cursor, true);
    for number in 0..50 {
        ask(&mut town, 1, Ticket(1), Operation::Put { key: key(&number.to_string()), value: "other".into() });
    }
    assert_eq!(reply(&mut town), None);
    poll(&mut town, 1, &cursor, true);
    assert!(matches!(reply(&mut town), Some(Err(OpError::Busy { .. }))), "one poll waits already");
    put(&mut town, "a", "1");
    let Polled { more: true, mut cursor, .. } = polled(&mut town) else { panic!("there is a change") };
    assert_eq!(read(&mut town, 1, &mut cursor), ["a=1"]);
    poll(&mut town, 1, &cursor, true);
    town.pass(limits.deadline_default_ms / 2);
    assert!(!polled(&mut town).more);
}

#[test]
fn a_watcher_that_falls_behind_the_change_log_gets_a_replay() {
    let limits = Limits { change_log_bytes_max: 100, page_records_max: 2, ..Limits::default() };
    let (mut town, mut cursor) = (Town::new(&limits), Cursor::new(false));
    read(&mut town, 1, &mut cursor);
    ["a", "b", "c"].iter().for_each(|sort_key| put(&mut town, sort_key, "1"));
    ask(&mut town, 1, Ticket(1), Operation::Delete { key: note(LWW, "b") });
    assert_eq!(read(&mut town, 1, &mut cursor), ["a=1", "b=", "c=1"]);
}

#[test]
fn a_stale_owner_stores_the_versions_that_its_replay_returns() {
    let mut town = Town::new(&Limits::default());
    write(&town, &[1, 2, 3], &note(LWW, "a"), (1, Some("old")));
    write(&town, &[2, 3], &note(LWW, "a"), (2, Some("new")));
    let mut heard = read(&mut town, 1, &mut Cursor::new(true));
    heard.dedup();
    assert_eq!(heard, ["reset", "a=new"]);
    assert_eq!(town.disk(1).record(&note(LWW, "a")), town.disk(2).record(&note(LWW, "a")));
}
