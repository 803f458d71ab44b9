//! Tests of how a node ranks slow owners, and of what it refuses when too many are away.

use super::solo::{START_MS, Solo, own_read, own_write, reply, sends};
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::protocol::error::{MissedQuorum, OpError};
use crate::protocol::event::{Effect, Input};
use crate::protocol::job::Outcome;
use crate::protocol::message::{Message, ReadOutcome, Tag, Want};
use crate::protocol::operation::{Item, Operation};
use crate::protocol::request::Request;
use crate::protocol::timing::{DiskDelay, FrameTiming};
use crate::testing::{CARTS, done, formed, key, non_owner, owners};
use std::collections::BTreeSet;

/// Node 1 of three. It has measured these round trips to the nodes 2 and 3.
fn measured(round_trips_ms: [u64; 2]) -> Solo {
    let mut solo = Solo::member(1, &formed(3, (3, 2, 2)));
    measure(&mut solo, [NodeId(2), NodeId(3)].into_iter().zip(round_trips_ms));
    solo
}

fn measure(solo: &mut Solo, round_trips_ms: impl IntoIterator<Item = (NodeId, u64)>) {
    solo.now.mono_us += 2_000_000;
    solo.now.wall_ms += 2_000;
    for (from, round_trip_ms) in round_trips_ms {
        let echo_us = Some(solo.now.mono_us - round_trip_ms * 1_000);
        solo.feed(Input::Timing { from, timing: FrameTiming { echo_us, ..FrameTiming::default() } });
    }
}

fn cut_off() -> Solo {
    let mut solo = measured([1, 1]);
    while solo.node.peers().any(|(_, is_alive, ..)| is_alive) {
        solo.after(500);
    }
    solo
}

fn get() -> Request {
    Request::new(Operation::Get { key: key("k") })
}

fn causal_put(id: u128) -> Request {
    let operation = Operation::Put { key: Key { keyspace: CARTS, ..key("k") }, value: "v".into() };
    Request { request_id: Some(id), ..Request::new(operation) }
}

/// The peers that get a read or a forwarded request.
fn asked(effects: &[Effect]) -> Vec<u64> {
    let is_request = |message: &Message| matches!(message, Message::Read { .. } | Message::Forward { .. });
    sends(effects).iter().filter(|(_, message)| is_request(message)).map(|(to, _)| to.0).collect()
}

fn asked_by_many_reads(solo: &mut Solo) -> BTreeSet<u64> {
    let read = |skipped| {
        (0..skipped).for_each(|_| _ = solo.node.next_tag());
        asked(&solo.submit(get()))
    };
    (0..6).flat_map(read).collect()
}

fn stall_disk(solo: &mut Solo) {
    solo.feed(Input::DiskDelay(DiskDelay { read_us: 0, write_us: 2_000_000 }));
}

#[test]
fn equal_owners_take_turns_and_a_slow_one_is_not_asked() {
    assert_eq!(asked_by_many_reads(&mut measured([1, 4])), [2, 3].into());
    assert_eq!(asked_by_many_reads(&mut measured([200, 4])), [3].into());
}

#[test]
fn a_read_stays_in_its_zone_unless_the_owner_there_is_slow() {
    let mut state = formed(3, (3, 2, 2));
    state.members.get_mut(&NodeId(2)).unwrap().zone = "other".into();
    for (round_trips_ms, expected) in [([1, 2], 3), ([1, 200], 2)] {
        let mut solo = measured(round_trips_ms);
        solo.set_state(&state);
        assert_eq!(asked_by_many_reads(&mut solo), [expected].into());
    }
}

#[test]
fn a_read_is_hedged_after_twice_the_delay_of_the_fastest_quorum() {
    for (round_trips_ms, hedge_ms) in [([2, 900], 4), ([70, 900], 140)] {
        let mut solo = measured(round_trips_ms);
        solo.submit(get());
        assert_eq!(asked(&solo.after(hedge_ms - 1)), [0; 0]);
        assert_eq!(asked(&solo.after(1)), [3]);
    }
}

#[test]
fn a_node_reads_a_key_that_it_does_not_own_from_the_fastest_owners() {
    let state = formed(4, (3, 2, 2));
    let owners = owners(&state, &key("k"));
    let mut solo = Solo::member(non_owner(&state, &key("k")).0, &state);
    measure(&mut solo, owners.iter().copied().zip([200, 1, 50]));
    assert_eq!(asked(&solo.submit(get())), [owners[1].0, owners[2].0]);
}

#[test]
fn a_stalled_owner_hands_over_a_causal_put_until_its_disk_recovers() {
    let mut solo = measured([1, 100]);
    stall_disk(&mut solo);
    assert_eq!(asked(&solo.submit(causal_put(1))), [2]);
    for _ in 0..8 {
        measure(&mut solo, [(NodeId(2), 100), (NodeId(3), 1)]);
        solo.feed(Input::DiskDelay(DiskDelay::default()));
    }
    own_write(&solo.submit(causal_put(2)));
}

#[test]
fn a_stalled_owner_keeps_a_put_that_it_has_begun() {
    let mut solo = measured([1, 1]);
    own_write(&solo.submit(causal_put(1)));
    stall_disk(&mut solo);
    assert_eq!(solo.refusal(causal_put(1)), Err(OpError::InProgress));
}

#[test]
fn a_stalled_owner_refuses_a_forwarded_causal_put() {
    let mut solo = measured([1, 1]);
    stall_disk(&mut solo);
    let forward = |request: Request| Message::Forward { tag: Tag(1), request: request.into(), remaining_ms: 9 };
    for request in [causal_put(1), Request { request_id: None, ..causal_put(2) }] {
        let sent = sends(&solo.receive(NodeId(2), forward(request)));
        assert!(matches!(sent[..], [(_, Message::Forwarded { reply: Err(OpError::NoDot { .. }), .. })]), "{sent:?}");
    }
}

#[test]
fn a_stalled_node_refuses_requests_once_the_owners_would_refuse_its_epoch() {
    for (ahead, expected) in [(1, None), (2, Some(Err(OpError::NoOwner)))] {
        let mut solo = measured([1, 1]);
        stall_disk(&mut solo);
        let state = &solo.node.view.state;
        let (epoch, ring_digest) = (Epoch(state.epoch.0 + ahead), state.ring_digest());
        solo.receive(NodeId(2), Message::Read { tag: Tag(1), key: key("k"), epoch, ring_digest, want: Want::Digest });
        assert_eq!(reply(&solo.submit(get())), expected);
    }
}

#[test]
fn delay_explains_only_a_clock_that_is_behind_by_no_more_than_the_round_trip() {
    for (offset_ms, expected) in [(-1_600, None), (-1_800, Some(600)), (600, Some(-600))] {
        let mut solo = measured([1_200, 1_200]);
        let clock = Hlc::from_ms((START_MS + 2_000).saturating_add_signed(offset_ms)).into();
        for from in [NodeId(2), NodeId(3)] {
            solo.feed(Input::Clock { from, clock });
        }
        assert_eq!(solo.node.clock_off(solo.now), expected);
    }
}

#[test]
fn a_request_without_a_quorum_fails_at_once_until_a_peer_is_heard_again() {
    let mut solo = cut_off();
    let replies = |solo: &mut Solo| {
        let job = own_read(&solo.submit(get()));
        let read = solo.feed(done(job, Outcome::Found(ReadOutcome::Record(Record::default()))));
        let begun = solo.submit(Request::new(Operation::Delete { key: key("k") }));
        [reply(&read), reply(&solo.store_local(&begun))]
    };
    let timeout = |write| {
        Some(Err(OpError::Timeout { write, acks: 1, needed: 2, owners: 3, hints: 0, missed: MissedQuorum::Owners }))
    };
    assert_eq!(replies(&mut solo), [false, true].map(timeout));
    measure(&mut solo, [(NodeId(2), 1)]);
    assert_eq!(replies(&mut solo), [None, None]);
}

#[test]
fn the_retry_of_a_batch_without_a_quorum_waits_for_its_deadline() {
    let mut solo = cut_off();
    let item = Item { key: key("k"), value: None, context: None, expires_ms: None, condition: None };
    let batch = Request::new(Operation::Batch { items: vec![item] });
    let with_id = |id: u128| Request { request_id: Some(id << 32), ..batch.clone() };
    for id in [1, 2] {
        let begun = solo.submit(with_id(id));
        assert!(reply(&solo.store_local(&begun)).is_some());
    }
    let read = own_read(&solo.submit(with_id(1)));
    assert_eq!(reply(&solo.feed(done(read, Outcome::Found(ReadOutcome::Record(Record::default()))))), None);
    assert!(reply(&solo.after(5_000)).is_some());
}
