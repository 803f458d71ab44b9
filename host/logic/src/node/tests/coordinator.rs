//! Tests of the node as a coordinator.

use super::solo::{Solo, own_read, own_write, reply, sends, tag, timestamp};
use crate::model::id::{Epoch, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::{MissedQuorum, OpError};
use crate::protocol::event::{Effect, Input};
use crate::protocol::job::{Job, Outcome};
use crate::protocol::message::{Message, ReadOutcome, Refused, Want, WriteOutcome};
use crate::protocol::operation::{Item, Operation};
use crate::protocol::request::Request;
use crate::protocol::write::{Write, WriteOrigin};
use crate::testing::{FakeResolver, done, formed, key, non_owner, owners, version};
use alloc::collections::BTreeMap;
use bytes::Bytes;

pub(super) const N2: NodeId = NodeId(2);
pub(super) const N3: NodeId = NodeId(3);

pub(super) fn put(value: &str) -> Request {
    Request::new(Operation::Put { key: key("k"), value: Bytes::copy_from_slice(value.as_bytes()) })
}

pub(super) fn get() -> Request {
    Request::new(Operation::Get { key: key("k") })
}

/// Node 1 of three, with N = 3 and R = W = 2.
pub(super) fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

pub(super) fn acks(reply: Option<Reply>) -> u8 {
    match reply {
        Some(Ok(Answer::Written { acks, .. })) => acks,
        other => panic!("{other:?}"),
    }
}

fn values(reply: Option<Reply>) -> Vec<Option<Bytes>> {
    match reply {
        Some(Ok(Answer::Found { versions, .. })) => versions.into_iter().map(|v| v.value).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_that_times_out_reports_its_number_of_acks() {
    let mut solo = solo();
    let out = solo.submit(Request { quorum: Some(3), deadline_ms: Some(100), ..put("v") });
    assert_eq!(solo.store_local(&out), []);
    assert_eq!(solo.written(N2, tag(&out), WriteOutcome::Stored), []);
    assert_eq!(reply(&solo.after(99)), None);
    let timeout =
        OpError::Timeout { write: true, acks: 2, needed: 3, owners: 3, hints: 0, missed: MissedQuorum::Owners };
    assert_eq!(reply(&solo.after(1)), Some(Err(timeout)));
    assert!(solo.is_idle());
    assert_eq!(solo.written(N3, tag(&out), WriteOutcome::Stored), [], "a late ack is ignored");
}

#[test]
fn with_w_1_and_r_1_the_local_store_is_enough() {
    let mut solo = solo();
    let out = solo.submit(Request { quorum: Some(1), ..put("v") });
    assert_eq!(acks(reply(&solo.store_local(&out))), 1);
    let out = solo.submit(Request { quorum: Some(1), ..get() });
    assert_eq!(sends(&out), [], "no peer is asked");
    let record = Record::of(version(1, 1, timestamp(0), Some("v")));
    let out = solo.feed(done(own_read(&out), Outcome::Found(ReadOutcome::Record(record))));
    assert_eq!(values(reply(&out)), [Some(Bytes::from_static(b"v"))]);
}

#[test]
fn a_get_of_a_missing_key_returns_no_versions() {
    let mut solo = solo();
    let out = solo.submit(get());
    solo.feed(done(own_read(&out), Outcome::Found(ReadOutcome::Record(Record::default()))));
    let out = solo.found(N3, tag(&out), ReadOutcome::Digest(Record::default().digest()));
    assert_eq!(values(reply(&out)), []);
}

#[test]
fn a_request_is_forwarded_at_most_once() {
    let state = formed(4, (3, 2, 2));
    let sender = non_owner(&state, &key("k"));
    let mut solo = Solo::member(sender.0, &state);
    let out = solo.submit(put("v"));
    let [(owner, Message::Forward { tag, request, remaining_ms, .. })] = &sends(&out)[..] else { panic!("{out:?}") };
    assert!(owners(&state, &key("k")).contains(owner));
    assert_eq!(*remaining_ms, Limits::default().deadline_default_ms);

    // The owner coordinates the write, and replies to the forwarding node.
    let mut owner = Solo::member(owner.0, &state);
    let forward = Message::Forward { tag: *tag, request: request.clone(), remaining_ms: 50 };
    let out = owner.receive(sender, forward.clone());
    owner.store_local(&out);
    let helper = sends(&out)[0].0;
    let write_tag = super::solo::tag(&out);
    let out = owner.written(helper, write_tag, WriteOutcome::Stored);
    let [(to, Message::Forwarded { reply: answer, .. })] = &sends(&out)[..] else { panic!("{out:?}") };
    assert_eq!((*to, answer.is_ok()), (sender, true));
    let out = solo.receive(NodeId(owner.node.view.me.0), Message::Forwarded { tag: *tag, reply: answer.clone() });
    assert_eq!(reply(&out), Some(answer.clone()));

    // A non-owner that receives a forwarded request coordinates the request itself. Forwarding again could cause a loop
    // if the nodes' rings differ.
    let mut lost = Solo::member(sender.0, &state);
    let out = lost.receive(owner.node.view.me, forward);
    let asked: Vec<NodeId> = sends(&out).into_iter().map(|(to, _)| to).collect();
    assert_eq!(asked, owners(&state, &key("k")));
    assert!(
        sends(&out).iter().all(|(_, message)| matches!(
            message,
            Message::Write { write: Write { origin: WriteOrigin::Client | WriteOrigin::Ordered, .. }, .. }
        )),
        "{out:?}"
    );
    assert!(solo.is_idle());
}

#[test]
fn a_lost_link_forwards_a_read_again_and_leaves_a_write_unknown() {
    let state = formed(4, (3, 2, 2));
    let mut solo = Solo::joining(non_owner(&state, &key("k")), &state);
    let first = sends(&solo.submit(get()))[0].0;
    let out = solo.link(first, false);
    let [(second, Message::Forward { .. })] = &sends(&out)[..] else { panic!("{out:?}") };
    assert_ne!(first, *second);
    let out = solo.link(*second, false);
    let [(third, Message::Forward { .. })] = &sends(&out)[..] else { panic!("{out:?}") };
    assert_eq!(
        reply(&solo.link(*third, false)),
        Some(Err(OpError::Timeout {
            write: false,
            acks: 0,
            needed: 2,
            owners: 3,
            hints: 0,
            missed: MissedQuorum::Unknown
        }))
    );
    assert_eq!(solo.refusal(put("v")), Err(OpError::NoOwner), "no owner is linked");

    solo.link(first, true);
    let [(to, Message::Forward { .. })] = &sends(&solo.submit(put("v")))[..] else { panic!() };
    let unknown =
        OpError::Timeout { write: true, acks: 0, needed: 2, owners: 3, hints: 0, missed: MissedQuorum::Unknown };
    assert_eq!(reply(&solo.link(*to, false)), Some(Err(unknown)));
    assert!(solo.is_idle());
}

#[test]
fn a_write_is_retimestamped_above_an_owners_later_timestamp() {
    let mut solo = solo();
    let out = solo.submit(put("v"));
    let (_, before) = own_write(&out);
    let latest = Hlc(before.written.0 + 1_000);
    let again = solo.written(N2, tag(&out), WriteOutcome::StaleTimestamp { latest });
    let (_, after) = own_write(&again);
    assert!(after.written > latest && after.dot != before.dot && after.value == before.value);
    assert_eq!(sends(&again).len(), 2, "every owner gets the new version");
    // The coordinator has resent the write with a new timestamp, and ignores acknowledgements of the first attempt.
    assert_eq!(solo.store_local(&out), []);
    assert_eq!(solo.written(N2, tag(&out), WriteOutcome::Stored), []);
    solo.store_local(&again);
    assert_eq!(acks(reply(&solo.written(N3, tag(&again), WriteOutcome::Stored))), 2);
    assert_eq!(solo.node.stats().retimestamps, 1);
    assert!(solo.is_idle());
}

#[test]
fn a_write_of_an_old_epoch_is_written_again_in_the_new_one() {
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    let out = solo.submit(put("v"));
    let stale = WriteOutcome::StaleEpoch { current: Epoch(3) };
    assert_eq!(solo.written(N2, tag(&out), stale), [], "this node is not in epoch 3 yet");
    state.epoch = Epoch(2);
    assert_eq!(solo.set_state(&state), [], "still not in epoch 3");
    state.epoch = Epoch(3);
    let again = solo.set_state(&state);
    let (_, version) = own_write(&again);
    assert_eq!(version.epoch, Epoch(3));
    solo.store_local(&again);
    assert_eq!(acks(reply(&solo.written(N2, tag(&again), WriteOutcome::Stored))), 2);
    assert!(solo.is_idle());
}

#[test]
fn a_write_that_cannot_be_sent_again_never_claims_that_nothing_was_written() {
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    let out = solo.submit(put("v"));
    solo.store_local(&out);
    solo.written(N2, tag(&out), WriteOutcome::StaleEpoch { current: Epoch(3) });
    state.epoch = Epoch(3);
    // The keyspace is unknown to this node, but was not dropped.
    (state.keyspaces, state.keyspace_next) = (BTreeMap::new(), 0);
    let unknown = reply(&solo.set_state(&state));
    assert!(matches!(unknown, Some(Err(OpError::Timeout { write: true, acks: 1, .. }))), "{unknown:?}");
}

#[test]
fn requests_fail_with_unknown_keyspace_if_it_is_dropped_meanwhile() {
    let mut state = formed(3, (3, 2, 2));
    let mut solo = Solo::member(1, &state);
    let (write, read) = (solo.submit(put("v")), solo.submit(get()));
    let current = Epoch(3);
    solo.written(N2, tag(&write), WriteOutcome::StaleEpoch { current });
    solo.receive(N2, Message::Found { tag: tag(&read), outcome: ReadOutcome::StaleEpoch { current } });
    state.epoch = current;
    state.keyspaces.remove(&key("k").keyspace);
    let out = solo.set_state(&state);
    let refused = |effect: &&Effect| match effect {
        Effect::Reply { reply: Err(OpError::UnknownKeyspace(id)), .. } => state.is_dropped(*id),
        _ => false,
    };
    assert_eq!(out.iter().filter(refused).count(), 2, "{out:?}");
}

#[test]
fn requests_lost_with_a_link_are_sent_again() {
    let mut solo = solo();
    let write = solo.submit(put("v"));
    let read = solo.submit(get());
    let [(peer, _)] = sends(&read)[..] else { panic!("{read:?}") };
    let other = sends(&solo.link(peer, false));
    assert!(
        matches!(other[..], [(to, Message::Read { .. })] if to != peer),
        "another owner is asked meanwhile: {other:?}"
    );
    let again = sends(&solo.link(peer, true));
    assert_eq!(again, [&write, &read].map(|out| sends(out).into_iter().find(|(to, _)| *to == peer).unwrap()));
}

#[test]
fn a_node_whose_clock_is_off_coordinates_no_writes() {
    let mut solo = solo();
    solo.feed(Input::Clock { from: N2, clock: timestamp(900).into() });
    assert_eq!(sends(&solo.submit(put("v"))).len(), 2, "a single peer's clock may itself be wrong");
    solo.feed(Input::Clock { from: N3, clock: timestamp(800).into() });
    assert_eq!(solo.refusal(put("v")), Err(OpError::ClockOff { offset_ms: -900 }));
    assert_eq!(sends(&solo.submit(get())).len(), 1, "reads need no timestamp");
    for peer in [N2, N3] {
        solo.feed(Input::Clock { from: peer, clock: timestamp(0).into() });
    }
    assert_eq!(sends(&solo.submit(put("v"))).len(), 2, "the clocks agree again");
}

#[test]
fn a_removed_member_does_not_count_in_the_clock_check() {
    let mut state = formed(4, (3, 2, 2));
    let mut solo = Solo::new(1, Limits::default());
    solo.set_state(&state);
    for (peer, ms) in [(2, 0), (3, 900), (4, 900)] {
        solo.link(NodeId(peer), true);
        solo.feed(Input::Clock { from: NodeId(peer), clock: timestamp(ms).into() });
    }
    assert_eq!(solo.refusal(put("v")), Err(OpError::ClockOff { offset_ms: -900 }));
    state.members.remove(&N3);
    solo.set_state(&state);
    solo.feed(Input::Clock { from: N3, clock: timestamp(900).into() });
    assert_eq!(sends(&solo.submit(put("v"))).len(), 2, "one of two peers is not a majority");
}

#[test]
fn a_jump_of_the_local_clock_is_detected_before_the_next_frame() {
    let mut solo = solo();
    solo.now.mono_us += 2_000_000;
    solo.now.wall_ms += 2_000;
    assert_eq!(sends(&solo.submit(put("v"))).len(), 2);
    solo.now.wall_ms += 10_000;
    assert_eq!(solo.refusal(put("v")), Err(OpError::ClockOff { offset_ms: 10_000 }));
    // A node that is cut off from its peers still checks its clock against their last known clocks.
    for peer in [N2, N3] {
        solo.link(peer, false);
    }
    assert_eq!(solo.refusal(put("v")), Err(OpError::ClockOff { offset_ms: 10_000 }));
    solo.now.wall_ms -= 10_000;
    own_write(&solo.submit(put("v")));
}

#[test]
fn a_node_that_knows_no_peers_clock_coordinates_no_writes() {
    let state = formed(3, (3, 2, 2));
    let mut solo = Solo::new(1, Limits::default());
    solo.set_state(&state);
    for peer in [N2, N3] {
        solo.link(peer, true);
    }
    assert_eq!(solo.refusal(put("v")), Err(OpError::NotAdmitted), "it could store a wrong timestamp");
    assert_eq!(sends(&solo.submit(get())).len(), 1);
    solo.feed(Input::Clock { from: N3, clock: timestamp(0).into() });
    assert_eq!(sends(&solo.submit(put("v"))).len(), 2);
    // A node without peers accepts writes without first comparing its clock with a peer's.
    let mut alone = state.clone();
    alone.members.retain(|node, _| node.0 == 1);
    let mut solo = Solo::new(1, Limits::default());
    solo.set_state(&alone);
    assert!(solo.node.can_check_clock());
    solo.set_state(&state);
    assert!(solo.node.can_check_clock(), "it serves on while the first other members connect");
}

#[test]
fn a_retry_of_a_completed_write_is_not_applied_again() {
    let mut solo = solo();
    let put = |value| Request { request_id: Some(5), ..put(value) };
    let out = solo.submit(put("v"));
    assert_eq!(solo.refusal(put("v")), Err(OpError::InProgress));
    solo.store_local(&out);
    let answer = reply(&solo.written(N2, tag(&out), WriteOutcome::Stored));
    assert_eq!(answer, Some(solo.refusal(put("v"))));
    assert!(matches!(solo.refusal(put("other")), Err(OpError::Invalid(_))));
    assert!(solo.is_idle());
}

#[test]
fn the_ids_of_batch_items_do_not_collide_with_sequential_request_ids() {
    let mut solo = solo();
    let items = vec![Item { key: key("k"), value: None, context: None, expires_ms: None, condition: None }; 3];
    solo.submit(Request { request_id: Some(5), ..Request::new(Operation::Batch { items }) });
    for id in 4..9 {
        let out = solo.submit(Request { request_id: Some(id), ..put("v") });
        assert_eq!(reply(&out), None, "id {id} is new");
    }
}

#[test]
fn owners_that_differ_are_asked_for_their_records_and_merged() {
    let mut solo = solo();
    let (old, new) = (version(2, 1, timestamp(1), Some("old")), version(3, 1, timestamp(2), Some("new")));
    let out = solo.submit(get());
    let [(peer, Message::Read { want: Want::Digest, .. })] = sends(&out)[..] else { panic!("{out:?}") };
    solo.feed(done(own_read(&out), Outcome::Found(ReadOutcome::Record(Record::of(old)))));
    let fetch = solo.found(peer, tag(&out), ReadOutcome::Digest(Record::of(new.clone()).digest()));
    let [(to, Message::Read { want: Want::Record, tag, .. })] = &sends(&fetch)[..] else { panic!("{fetch:?}") };
    assert_eq!(*to, peer);
    let out = solo.found(peer, *tag, ReadOutcome::Record(Record::of(new)));
    assert_eq!(values(reply(&out)), [Some(Bytes::from_static(b"new"))]);
    assert_eq!(solo.node.stats().records_fetched, 1);
}

#[test]
fn a_read_of_a_conflict_fails_until_the_resolver_works_again() {
    let mut solo = solo();
    let ask = |solo: &mut Solo| {
        let (old, new) = (version(2, 1, timestamp(1), Some("old")), version(3, 1, timestamp(2), Some("new")));
        let out = solo.submit(get());
        solo.feed(done(own_read(&out), Outcome::Found(ReadOutcome::Record(Record::of(old)))));
        reply(&solo.found(N3, tag(&out), ReadOutcome::Record(Record::of(new))))
    };
    for broken in [FakeResolver::Fail, FakeResolver::Nonsense, FakeResolver::Short] {
        solo.rules = broken;
        assert!(matches!(ask(&mut solo), Some(Err(OpError::NoVerdict { is_quarantined: false, .. }))));
    }
    solo.rules = FakeResolver::Work;
    assert_eq!(values(ask(&mut solo)), [Some(Bytes::from_static(b"new"))]);
}

#[test]
fn a_read_survives_a_failure_of_the_local_store() {
    let mut solo = solo();
    let out = solo.submit(get());
    let [(peer, _)] = sends(&out)[..] else { panic!("{out:?}") };
    let read_tag = tag(&out);
    let digest = Record::default().digest();
    assert_eq!(solo.found(peer, read_tag, ReadOutcome::Digest(digest)), []);
    let failed = ReadOutcome::Refused(Refused::Store);
    let fetch = sends(&solo.feed(done(own_read(&out), Outcome::Found(failed))));
    let [(first, Message::Read { want: Want::Record, .. }), (other, Message::Read { want: Want::Digest, .. })] =
        fetch[..]
    else {
        panic!("a record from the one that answered, a digest from the other: {fetch:?}")
    };
    assert!(first == peer && other != peer);
    solo.found(peer, read_tag, ReadOutcome::Record(Record::default()));
    let out = solo.found(other, read_tag, ReadOutcome::Digest(digest));
    assert_eq!(values(reply(&out)), []);
    assert!(solo.is_idle());
}

#[test]
fn a_batch_replies_in_item_order_whatever_the_outcomes() {
    let mut solo = solo();
    let item = |name, value: Option<&'static str>| Item {
        key: key(name),
        value: value.map(Bytes::from),
        context: None,
        expires_ms: None,
        condition: None,
    };
    let items = vec![item("good", Some("v")), item("full", Some("v")), item("slow", None)];
    let out = solo.submit(Request { deadline_ms: Some(100), ..Request::new(Operation::Batch { items }) });
    let jobs: Vec<_> =
        out.iter().filter_map(|e| if let Effect::Disk(Job::Write(job)) = e { Some(job.job) } else { None }).collect();
    let to_n2 = sends(&out).into_iter().filter(|(to, _)| *to == N2);
    let tags: Vec<_> =
        to_n2.filter_map(|(_, m)| if let Message::Write { tag, .. } = m { Some(tag) } else { None }).collect();
    solo.feed(done(jobs[2], Outcome::Written(WriteOutcome::Stored)));
    for peer in [N2, N3] {
        solo.written(peer, tags[1], WriteOutcome::Refused(Refused::DiskFull));
    }
    solo.written(N2, tags[0], WriteOutcome::Stored);
    assert_eq!(reply(&solo.feed(done(jobs[0], Outcome::Written(WriteOutcome::Stored)))), None);
    let Some(Ok(Answer::Batch { replies })) = reply(&solo.after(100)) else { panic!("no reply at the deadline") };
    assert!(matches!(replies[0], Ok(Answer::Written { acks: 2, .. })));
    assert!(matches!(&replies[1], Err(OpError::QuorumLost { acks: 0, refused, .. }) if refused == "its disk is full"));
    assert!(matches!(replies[2], Err(OpError::Timeout { acks: 1, .. })));
    assert!(solo.is_idle());
}
