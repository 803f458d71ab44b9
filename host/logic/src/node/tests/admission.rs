//! Tests of the requests and messages that a node rejects: over a limit, invalid, too early, or from a wrong sender.

use super::coordinator::{N2, N3, acks, get, put, solo};
use super::solo::{Solo, own_read, own_write, reply, sends, tag, timestamp, write_of};
use crate::cluster::{KeyspaceMode, LEVEL, MemberState};
use crate::model::id::{Incarnation, Key, KeyspaceId, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::protocol::error::OpError;
use crate::protocol::event::{Effect, Input, Ticket};
use crate::protocol::job::Outcome;
use crate::protocol::message::{ReadOutcome, WriteOutcome};
use crate::protocol::operation::{Item, Operation};
use crate::protocol::request::Request;
use crate::protocol::write::WriteOrigin;
use crate::replica::scrub::StoredScrub;
use crate::testing::{FIRST, TALLIES, done, formed, key, owners, version};
use bytes::Bytes;

#[test]
fn an_oversized_request_is_refused_before_it_starts() {
    let limits =
        Limits { key_bytes_max: 8, value_bytes_max: 16, batch_items_max: 3, batch_bytes_max: 40, ..Limits::default() };
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), limits);
    let long = Key { partition_key: vec![b'k'; 9].into(), ..key("") };
    let long_sort = Key { sort_key: vec![b's'; 9].into(), ..key("k") };
    let value = |n| Bytes::from(vec![0; n]);
    let batch = |items, bytes| {
        let item = Item { key: key("k"), value: Some(value(bytes)), context: None, expires_ms: None, condition: None };
        Operation::Batch { items: vec![item; items] }
    };
    for (operation, bytes, max) in [
        (Operation::Put { key: long.clone(), value: value(1) }, 9, 8),
        (Operation::Get { key: long }, 9, 8),
        (Operation::Delete { key: long_sort }, 9, 8),
        (Operation::Put { key: key("k"), value: value(17) }, 17, 16),
        (batch(4, 1), 4, 3),
        (batch(3, 15), 48, 40),
        (batch(2, 17), 17, 16),
    ] {
        match solo.refusal(Request::new(operation.clone())) {
            Err(OpError::TooLarge { bytes: b, max: m, .. }) => assert_eq!((b, m), (bytes, max), "{operation:?}"),
            other => panic!("{operation:?}: {other:?}"),
        }
    }
    assert_eq!(sends(&solo.submit(Request::new(batch(2, 16)))).len(), 2, "the limit is inclusive");
}

#[test]
fn an_invalid_request_is_refused() {
    let mut solo = solo();
    let nowhere = Key { keyspace: KeyspaceId(9), ..key("k") };
    assert_eq!(
        solo.refusal(Request::new(Operation::Get { key: nowhere })),
        Err(OpError::UnknownKeyspace(KeyspaceId(9)))
    );
    for wrong in [
        Request { quorum: Some(4), ..put("v") },
        Request { quorum: Some(0), ..get() },
        Request { deadline_ms: Some(0), ..put("v") },
        Request::new(Operation::Get { key: key("") }),
        Request::new(Operation::Batch { items: Vec::new() }),
    ] {
        assert!(matches!(solo.refusal(wrong.clone()), Err(OpError::Invalid(_))), "{wrong:?}");
    }
    assert!(solo.is_idle());
}

#[test]
fn queries_that_a_node_takes_over_stay_within_its_operation_limit() {
    let (mut state, key) = (formed(3, (3, 2, 2)), Key { keyspace: TALLIES, ..key("k") });
    state.keyspaces.get_mut(&TALLIES).unwrap().mode = KeyspaceMode::Linearizable;
    let owners = owners(&state, &key);
    let mut solo = Solo::bounded(owners[1].0, &state, Limits { operations_max: 4, ..Limits::default() });
    for _ in 0..4 {
        let out = solo.submit(Request::new(Operation::View { key: key.clone(), query: Bytes::new() }));
        assert_eq!(sends(&out)[0].0, owners[0], "the query is forwarded");
    }
    let out = solo.link(owners[0], false);
    let is_busy = |effect: &&Effect| matches!(effect, Effect::Reply { reply: Err(OpError::Busy { .. }), .. });
    assert_eq!((solo.node.operations(), out.iter().filter(is_busy).count()), (4, 2), "each query takes two");
}

#[test]
fn a_batch_counts_each_delete_of_a_crdt_twice() {
    let mut state = formed(3, (3, 2, 2));
    state.level = LEVEL;
    let mut solo = Solo::bounded(1, &state, Limits { operations_max: 5, ..Limits::default() });
    let deletes = |names: &[&str]| {
        let key = |name: &str| Key { keyspace: TALLIES, ..key(name) };
        let item = |name: &&str| Item { key: key(name), value: None, context: None, expires_ms: None, condition: None };
        Request::new(Operation::Batch { items: names.iter().map(item).collect() })
    };
    solo.feed(Input::Client { ticket: Ticket(2), request: get() });
    assert_eq!(solo.submit(deletes(&["a", "b", "c"])), [], "it waits");
    solo.feed(Input::Abandoned(vec![Ticket(1)]));
    solo.submit(deletes(&["a", "b"]));
    assert_eq!(solo.node.operations(), 6, "the get, the batch, and two for each item");
}

#[test]
fn values_of_reads_in_flight_are_bounded_in_bytes() {
    let limits = Limits { operations_bytes_max: 100_000, ..Limits::default() };
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), limits);
    let large = || ReadOutcome::Record(Record::of(version(1, 1, Hlc(5), Some(&"v".repeat(250_000)))));
    let [first, second] = [solo.submit(get()), solo.submit(get())].map(|out| own_read(&out));
    assert_eq!(reply(&solo.feed(done(first, Outcome::Found(large())))), None, "a single read may exceed it");
    let out = solo.feed(done(second, Outcome::Found(large())));
    assert_eq!(reply(&out), Some(Err(OpError::Busy { operations: 2 })));
    solo.after(10_000);
    assert!(solo.is_idle());
}

/// A TTL requires the last-write-wins resolver. Another resolver could let a value that has expired win over a later
/// write.
#[test]
fn a_ttl_is_refused_if_the_resolver_is_not_last_write_wins() {
    let mut state = formed(3, (3, 2, 2));
    state.keyspaces.get_mut(&FIRST).unwrap().ttl_ms = 5;
    let mut solo = Solo::member(1, &state);
    let put = Request::new(Operation::Put { key: Key { keyspace: FIRST, ..key("k") }, value: Bytes::new() });
    let refused = solo.refusal(Request { ttl_ms: Some(5), ..put.clone() });
    assert!(matches!(&refused, Err(OpError::Invalid(why)) if why.contains("--deletes erase")), "{refused:?}");
    assert_eq!(own_write(&solo.submit(put)).1.expires_ms, 0);
}

#[test]
fn requests_fail_until_the_cluster_has_a_ring() {
    let mut state = formed(3, (3, 2, 2));
    state.members.pop_last();
    state.ring = None;
    let mut solo = Solo::new(1, Limits::default());
    assert_eq!(solo.refusal(get()), Err(OpError::Forming { joined: 0, expected: 0 }));
    solo.set_state(&state);
    assert_eq!(solo.refusal(put("v")), Err(OpError::Forming { joined: 2, expected: 3 }));
}

#[test]
fn a_node_without_an_incarnation_reads_but_does_not_write() {
    let mut state = formed(3, (3, 2, 2));
    state.members.get_mut(&NodeId(1)).unwrap().boot_id = 99;
    let mut solo = Solo::member(1, &state);
    assert_eq!(solo.refusal(put("v")), Err(OpError::NotAdmitted));
    assert_eq!(sends(&solo.submit(get())).len(), 1);
    assert!(!solo.node.is_fenced(), "the epoch log still has the previous boot id");
    state.members.get_mut(&NodeId(1)).unwrap().boot_id = 1;
    solo.set_state(&state);
    assert_eq!(solo.node.incarnation(), Incarnation(1));
    assert_eq!(own_write(&solo.submit(put("v"))).1.dot.incarnation, Incarnation(1));
}

#[test]
fn a_later_boot_fences_this_process() {
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    assert!(!solo.node.is_fenced());
    let member = state.members.get_mut(&NodeId(1)).unwrap();
    (member.boot_id, member.incarnation) = (99, Incarnation(9));
    solo.set_state(&state);
    assert!(solo.node.is_fenced());
    assert_eq!(solo.node.incarnation(), Incarnation(1), "it keeps its own incarnation");
    state.members.remove(&NodeId(1));
    solo.set_state(&state);
    assert!(solo.node.is_fenced(), "a removed member is fenced");
}

#[test]
fn an_answer_to_the_previous_process_is_ignored() {
    let mut before = solo();
    let asked = before.submit(put("v"));
    // Restart the node. The owners may still answer requests that the node sent before the restart.
    let mut state = formed(3, (3, 2, 2));
    state.members.get_mut(&NodeId(1)).unwrap().boot_id = 0x5EED_0000_0000_0000_0000_0004;
    let mut after = Solo::member(1, &formed(3, (3, 2, 2)));
    after.node = crate::node::Node::new(crate::node::NodeOptions {
        me: NodeId(1),
        boot_id: 0x5EED_0000_0000_0000_0000_0004,
        limits: Limits::default(),
        gossip: crate::cluster::gossip::GossipSettings::default(),
        seed: 1,
        scrub: StoredScrub::default(),
        unsettled: Vec::new(),
        may_lack_unsynced: false,
    });
    after.set_state(&state);
    for peer in [N2, N3] {
        after.link(peer, true);
        after.feed(Input::Clock { from: peer, clock: timestamp(0).into() });
    }
    let mut out = after.submit(put("another"));
    for peer in [N2, N3] {
        out.extend(after.written(peer, tag(&asked), WriteOutcome::Stored));
    }
    assert_eq!(reply(&out), None, "no owner has stored this write yet");
}

/// A member that was declared dead may still be running, with stale data. If its answer counted towards a read quorum,
/// the read could miss newer writes.
#[test]
fn messages_from_a_member_that_was_declared_dead_are_ignored() {
    let mut state = formed(3, (3, 2, 2));
    state.members.get_mut(&N2).unwrap().state = MemberState::Dead;
    let mut solo = Solo::member(1, &state);
    let asked = solo.submit(put("v"));
    assert_eq!(reply(&solo.store_local(&asked)), None);
    assert_eq!(solo.written(N2, tag(&asked), WriteOutcome::Stored), []);
    assert_eq!(acks(reply(&solo.written(N3, tag(&asked), WriteOutcome::Stored))), 2);
    assert_eq!(solo.receive(N2, write_of(&key("k"), version(2, 1, timestamp(0), Some("v")), WriteOrigin::Client)), []);
}

#[test]
fn background_work_yields_only_while_a_client_has_no_reply() {
    let mut solo = Solo::bounded(1, &formed(3, (3, 2, 2)), Limits { deadline_default_ms: 9_000, ..Limits::default() });
    let sent = solo.submit(put("v"));
    assert_eq!(solo.node.background_percent(), 100);
    solo.after(2_000);
    assert_eq!(solo.node.background_percent(), 25);
    solo.store_local(&sent);
    assert_eq!(acks(reply(&solo.written(N2, tag(&sent), WriteOutcome::Stored))), 2);
    solo.after(2_000);
    assert_eq!(solo.node.background_percent(), 100);
}
