//! Tests touches, and writes that keep a lifetime, in a cluster of three nodes.

use crate::cluster::{Entry, Keyspace, KeyspaceMode, LEVEL};
use crate::model::id::{Epoch, Key, KeyspaceId, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::test_cluster::TestCluster;
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::message::Message;
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::replica::merge_writes;
use crate::testing::{CARTS, FIRST, FakeResolver, LWW, TALLIES, job, key, version};

const HOUR_MS: u64 = 3_600_000;

/// Returns a cluster, and its linearizable keyspace.
fn cluster() -> (TestCluster, KeyspaceId) {
    let mut cluster = TestCluster::new(&Limits { sync_period_ms: 1 << 40, ..Limits::default() });
    cluster.state.level = LEVEL;
    let keyspace =
        Keyspace { name: "locks".into(), mode: KeyspaceMode::Linearizable, ..cluster.state.keyspaces[&LWW].clone() };
    cluster.apply(&Entry::CreateKeyspace { keyspace });
    let locks = cluster.state.keyspace("locks").expect("it was created").0;
    (cluster, locks)
}

fn key_in(keyspace: KeyspaceId) -> Key {
    Key { keyspace, ..key("k") }
}

fn put(keyspace: KeyspaceId, ttl_ms: u64) -> Request {
    Request { ttl_ms: Some(ttl_ms), ..Request::new(Operation::Put { key: key_in(keyspace), value: "v".into() }) }
}

fn touch(keyspace: KeyspaceId, ttl_ms: u64) -> Request {
    Request { ttl_ms: Some(ttl_ms), ..Request::new(Operation::Touch { key: key_in(keyspace) }) }
}

fn get(cluster: &mut TestCluster, keyspace: KeyspaceId) -> Vec<Version> {
    let reply = cluster.run(3, Request::new(Operation::Get { key: key_in(keyspace) }));
    let Ok(Answer::Found { versions, .. }) = reply else { panic!("{reply:?}") };
    versions
}

fn epochs(cluster: &mut TestCluster, count: u64) {
    for _ in 0..count {
        cluster.apply(&Entry::Advance);
        cluster.advance(5_000);
    }
}

/// Delivers the messages that `passes` accepts, and leaves the others on the wire.
fn deliver_only(cluster: &mut TestCluster, passes: impl Fn(&Message) -> bool) {
    while let Some(at) = cluster.wire.iter().position(|(_, _, message)| passes(message)) {
        let (from, to, message) = cluster.wire.remove(at).expect("it was found");
        cluster.feed(to, Input::Peer { from, clock: cluster.clocks(from), message });
    }
}

/// Stores a write of the previous epoch that has reached only one owner.
fn store_only_on(cluster: &TestCluster, id: u64, version: Version) {
    let epoch = Epoch(cluster.state.epoch.0 - 1);
    let write = job(&key("k"), Version { epoch, ..version }).into_repair();
    assert!(merge_writes(cluster.disk(id).ports(&FakeResolver::Work), &[write]).0[0].is_stored());
}

#[test]
fn a_touch_extends_removes_and_shortens_a_lifetime_until_it_has_ended() {
    let (mut cluster, locks) = cluster();
    for keyspace in [LWW, locks] {
        cluster.run(1, put(keyspace, 500)).unwrap();
        let now_ms = cluster.now.wall_ms;
        for (node, ttl_ms, expires_ms) in [(3, HOUR_MS, now_ms + HOUR_MS), (2, 0, 0), (1, 100, now_ms + 100)] {
            let before = get(&mut cluster, keyspace).remove(0);
            cluster.run(node, touch(keyspace, ttl_ms)).unwrap();
            let after = get(&mut cluster, keyspace).remove(0);
            assert_eq!((&after.value, after.expires_ms), (&before.value, expires_ms));
            assert_eq!(after.revision() > before.revision(), keyspace == locks);
        }
        cluster.advance(200);
        let reply = cluster.run(2, touch(keyspace, HOUR_MS));
        assert!(matches!(&reply, Ok(Answer::Found { versions, .. }) if versions.is_empty()), "{reply:?}");
        assert_eq!(get(&mut cluster, keyspace), []);
    }
}

#[test]
fn touches_lose_against_a_write_that_they_have_not_seen_even_if_it_only_wins_a_tie() {
    for value in [None, Some("new")] {
        let (mut cluster, _) = cluster();
        cluster.run(1, put(LWW, HOUR_MS)).unwrap();
        let written = get(&mut cluster, LWW)[0].written;
        store_only_on(&cluster, 3, version(2, 1, written, value));
        cluster.feed(NodeId(1), Input::Link { peer: NodeId(3), up: false });
        for _ in 0..3 {
            assert!(matches!(cluster.run(1, touch(LWW, 0)), Ok(Answer::Written { .. })));
        }
        assert_eq!(get(&mut cluster, LWW).pop().and_then(|version| version.value), value.map(Into::into));
    }
}

#[test]
fn a_value_below_the_gc_watermark_can_be_touched_and_is_purged_after_its_new_lifetime() {
    let (mut cluster, _) = cluster();
    cluster.run(1, put(LWW, HOUR_MS)).unwrap();
    epochs(&mut cluster, 4);
    assert!(get(&mut cluster, LWW)[0].written <= cluster.state.closed().clock);
    cluster.run(2, Request { quorum: Some(3), ..touch(LWW, 100) }).unwrap();
    epochs(&mut cluster, 4);
    assert_eq!(cluster.disk(1).record(&key("k")), Record::default());
}

#[test]
fn a_delayed_touch_does_not_bring_back_a_value_whose_delete_was_purged() {
    let (mut cluster, _) = cluster();
    cluster.run(1, put(LWW, HOUR_MS)).unwrap();
    epochs(&mut cluster, 4);
    // The delete has reached only node 3, and the touch reads from the others.
    let written = get(&mut cluster, LWW)[0].written;
    store_only_on(&cluster, 3, version(3, 1, written.next(), None));
    cluster.feed(NodeId(1), Input::Link { peer: NodeId(3), up: false });
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request: touch(LWW, 0) });
    let late = loop {
        match cluster.wire.pop_front().expect("the touch finds the value") {
            write @ (_, _, Message::Write { .. }) => break write,
            (from, to, message) => cluster.feed(to, Input::Peer { from, clock: cluster.clocks(from), message }),
        }
    };
    cluster.feed(NodeId(1), Input::Link { peer: NodeId(3), up: true });
    epochs(&mut cluster, 1);
    let holders = |cluster: &TestCluster| (1..=3).filter(|id| !cluster.disk(*id).record(&key("k")).is_empty()).count();
    assert_eq!(holders(&cluster), 0, "the delete is purged");
    cluster.wire.push_back(late);
    cluster.deliver();
    assert_eq!(holders(&cluster), 0);
}

#[test]
fn an_owner_that_gains_an_old_value_stores_only_a_touch_that_was_read_during_the_move() {
    for is_read_before in [false, true] {
        let (mut cluster, _) = cluster();
        cluster.run(1, put(LWW, HOUR_MS)).unwrap();
        epochs(&mut cluster, 4);
        (4..=9).for_each(|id| cluster.join(id, &Limits::default()));
        let send = |cluster: &mut TestCluster| {
            cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request: touch(LWW, 0) });
        };
        if is_read_before {
            send(&mut cluster);
            deliver_only(&mut cluster, |message| !matches!(message, Message::Write { .. }));
        }
        let begin = cluster.state.due().unwrap();
        cluster.state.apply(&begin).unwrap();
        let sent_before = cluster.wire.len();
        cluster.publish_state();
        // The gaining owners fetch nothing, because their first messages are lost.
        cluster.wire.truncate(sent_before);
        if !is_read_before {
            send(&mut cluster);
        }
        deliver_only(&mut cluster, |_| true);
        let (_, reply) = cluster.replies.pop().unwrap();
        assert!(is_read_before || reply.is_ok(), "{reply:?}");
        assert_eq!((4..=9).all(|id| cluster.disk(id).record(&key("k")).is_empty()), is_read_before);
    }
}

#[test]
fn the_retry_of_an_acknowledged_write_gets_its_reply_without_a_read() {
    for request in [touch(LWW, HOUR_MS), Request { keeps_ttl: true, ..put(LWW, 0) }] {
        let (mut cluster, _) = cluster();
        let request = Request { request_id: Some(7), ..request };
        cluster.run(1, put(LWW, 0)).unwrap();
        let first = cluster.run(1, request.clone()).unwrap();
        let delete = Request { request_id: Some(7), ..Request::new(Operation::Delete { key: key_in(LWW) }) };
        assert!(matches!(cluster.run(1, delete), Err(OpError::Invalid(_))));
        cluster.cut_after = 0;
        assert_eq!(cluster.run(1, request), Ok(first));
    }
}

#[test]
fn a_put_that_keeps_the_lifetime_uses_its_own_only_for_an_absent_key() {
    let (mut cluster, locks) = cluster();
    for keyspace in [LWW, CARTS, locks] {
        let start_ms = cluster.now.wall_ms;
        // Each put comes 100 ms after the previous one.
        for (ttl_ms, expires_ms) in [(150, start_ms + 150), (0, start_ms + 150), (0, 0), (HOUR_MS, 0)] {
            cluster.run(2, Request { keeps_ttl: true, ..put(keyspace, ttl_ms) }).unwrap();
            assert_eq!(get(&mut cluster, keyspace).last().unwrap().expires_ms, expires_ms, "{keyspace}");
            cluster.advance(100);
        }
    }
}

fn apply_keeping_ttl(keyspace: KeyspaceId) -> Request {
    let apply = Request::new(Operation::Apply { key: key_in(keyspace), operation: "+a".into() });
    Request { keeps_ttl: true, ttl_ms: Some(150), ..apply }
}

#[test]
fn an_operation_that_keeps_the_lifetime_begins_a_window_only_after_the_last_one() {
    let (mut cluster, _) = cluster();
    let tallies = cluster.state.keyspaces[&TALLIES].clone();
    let keyspace = Keyspace { name: "quotas".into(), mode: KeyspaceMode::Linearizable, ..tallies };
    cluster.apply(&Entry::CreateKeyspace { keyspace });
    for keyspace in [TALLIES, cluster.state.keyspace("quotas").unwrap().0] {
        let start_ms = cluster.now.wall_ms;
        // Each operation comes 100 ms after the previous one.
        for (node, end_ms) in [(1, start_ms + 150), (2, start_ms + 150), (3, start_ms + 350), (1, start_ms + 350)] {
            let applied = cluster.run(node, apply_keeping_ttl(keyspace));
            assert!(matches!(applied, Ok(Answer::Applied { expires_ms, .. }) if expires_ms == end_ms), "{applied:?}");
            let viewed = cluster.run(2, Request::new(Operation::View { key: key_in(keyspace), query: "".into() }));
            assert!(matches!(viewed, Ok(Answer::Viewed { expires_ms, .. }) if expires_ms == end_ms), "{viewed:?}");
            cluster.advance(100);
        }
    }
}

#[test]
fn a_refusal_says_what_to_do_instead() {
    let (mut cluster, _) = cluster();
    for (request, remedy) in [
        (touch(CARTS, 1), "put it with that context"),
        (touch(FIRST, 0), "--deletes erase"),
        (Request { ttl_ms: None, ..touch(LWW, 1) }, "0 to remove it"),
        (Request { sloppy: true, ..touch(LWW, 1) }, "without `sloppy`"),
        (Request { sloppy: true, keeps_ttl: true, ..put(LWW, 1) }, "without `sloppy`"),
    ] {
        let reply = cluster.run(1, request);
        assert!(matches!(&reply, Err(OpError::Invalid(text)) if text.contains(remedy)), "{reply:?}");
    }
}

#[test]
fn the_stored_dot_of_a_touched_version_keeps_its_meaning() {
    for (counter, is_resent) in [(3, false), (2, true)] {
        let mut stored = version(1, counter, Hlc(1), Some("v"));
        stored.dot.incarnation.0 = 0x8000_0000_0000_0007;
        assert_eq!((stored.touched_at(), stored.read_in().is_none()), (Some(Hlc(7)), is_resent));
    }
}
