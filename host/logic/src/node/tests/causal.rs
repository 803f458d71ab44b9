//! Tests of writes in causal keyspaces: the local store allocates the dot, and then the other owners get the write.

use super::solo::{Solo, own_write, reply, sends, tag};
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch, Incarnation, Key, NodeId};
use crate::model::time::Hlc;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{HintJob, HintWork, Job, Outcome};
use crate::protocol::message::{Message, Refused, WriteOutcome};
use crate::protocol::operation::{Item, Operation};
use crate::protocol::request::Request;
use crate::protocol::write::Write;
use crate::testing::allocated;
use crate::testing::{CARTS, done, formed, key, non_owner, owners};
use bytes::Bytes;

const ME: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn cart() -> Key {
    Key { keyspace: CARTS, ..key("cart") }
}

fn put(value: &'static str) -> Request {
    Request::new(Operation::Put { key: cart(), value: Bytes::from(value) })
}

fn seen() -> Context {
    [7, 8].map(|counter| Dot { node: N2, incarnation: Incarnation(2), counter }).into_iter().collect()
}

/// Creates the node under test: node 1 of a cluster in which all three nodes own every key.
fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

fn allocate_dot(solo: &mut Solo, effects: &[Effect], counter: u64) -> Vec<Effect> {
    let job = own_write(effects).0;
    solo.feed(done(job, Outcome::Written(allocated(counter, 0))))
}

fn refused_here(solo: &mut Solo, effects: &[Effect], refused: Refused) -> Vec<Effect> {
    let job = own_write(effects).0;
    solo.feed(done(job, Outcome::Written(WriteOutcome::Refused(refused))))
}

/// Extracts the writes that the node sent to peers: receiver, dot counter and superseded dots.
fn writes(effects: &[Effect]) -> Vec<(NodeId, u64, Context)> {
    let write = |(to, message)| match message {
        Message::Write { write: Write { version, superseded, .. }, .. } => Some((to, version.dot.counter, superseded)),
        _ => None,
    };
    sends(effects).into_iter().filter_map(write).collect()
}

#[test]
fn a_write_is_replicated_only_after_the_local_store_allocates_its_dot() {
    let mut solo = solo();
    let out = solo.submit(Request { context: Some(seen()), ..put("v") });
    assert!(sends(&out).is_empty(), "{out:?}");
    assert!(
        matches!(&out[0], Effect::Disk(Job::Write(job)) if job.allocate_dot.is_some() && job.write.superseded == seen())
    );
    let out = allocate_dot(&mut solo, &out, 40);
    assert_eq!(writes(&out), [(N2, 40, seen()), (N3, 40, seen())]);
    let out = solo.written(N3, tag(&out), WriteOutcome::Stored);
    let mut knows = seen();
    knows.add(Dot { node: ME, incarnation: Incarnation(1), counter: 40 });
    let Some(Ok(Answer::Written { acks: 2, context, .. })) = reply(&out) else { panic!("{out:?}") };
    assert_eq!(context, Some(knows), "the client's context plus the new dot");
}

#[test]
fn with_w_1_the_other_owners_still_get_the_write() {
    let mut solo = solo();
    let out = solo.submit(Request { quorum: Some(1), ..put("v") });
    let out = allocate_dot(&mut solo, &out, 40);
    assert!(matches!(reply(&out), Some(Ok(Answer::Written { acks: 1, .. }))), "{out:?}");
    assert_eq!(writes(&out).len(), 2);
}

#[test]
fn a_write_fails_without_a_trace_if_the_local_store_allocates_no_dot() {
    let mut solo = solo();
    for refused in [Refused::DiskFull, Refused::TooManySiblings, Refused::Store] {
        let out = solo.submit(put("v"));
        let out = refused_here(&mut solo, &out, refused);
        match (refused, reply(&out)) {
            (Refused::DiskFull, Some(Err(OpError::NoDot { refused }))) => assert!(refused.contains("disk is full")),
            (Refused::TooManySiblings, Some(Err(OpError::TooManySiblings { max: 64, acks: 0, .. }))) => {}
            // The store failed, but may have written the version. So the client must not be told to retry on another
            // owner.
            (Refused::Store, Some(Err(OpError::QuorumLost { acks: 0, .. }))) => {}
            other => panic!("{other:?}"),
        }
        assert_eq!(out.len(), 1, "no message, no hint: {out:?}");
        assert!(solo.is_quiet());
    }
}

#[test]
fn a_non_owner_tries_the_next_owner_if_one_cannot_allocate_the_dot() {
    (2..=5).for_each(check_all_owners_are_tried);
}

fn check_all_owners_are_tried(n: u8) {
    let state = formed(6, (n, 2, 2));
    let mut solo = Solo::member(non_owner(&state, &cart()).0, &state);
    let mut out = solo.submit(put("v"));
    let mut asked = Vec::new();
    for _ in 0..n {
        let (to, message) = sends(&out).remove(0);
        assert!(matches!(message, Message::Forward { .. }), "{message:?}");
        asked.push(to);
        let reply: Reply = Err(OpError::NoDot { refused: "its disk is full".into() });
        out = solo.receive(to, Message::Forwarded { tag: tag(&out), reply });
    }
    asked.sort_unstable();
    let mut all = owners(&state, &cart());
    all.sort_unstable();
    assert_eq!(asked, all);
    assert!(matches!(reply(&out), Some(Err(OpError::NoDot { .. }))), "{out:?}");
    assert!(solo.is_quiet());
}

#[test]
fn a_retimestamped_write_keeps_its_dot() {
    let mut solo = solo();
    let out = solo.submit(put("v"));
    let out = allocate_dot(&mut solo, &out, 40);
    let latest = Hlc(super::solo::timestamp(50).0 + 1);
    let out = solo.written(N2, tag(&out), WriteOutcome::StaleTimestamp { latest });
    assert_eq!(writes(&out).iter().map(|(to, counter, _)| (*to, *counter)).collect::<Vec<_>>(), [(N2, 40), (N3, 40)]);
    let again = own_write(&out).1;
    assert!(again.dot.counter == 40 && again.written > latest);
    solo.written(N2, tag(&out), WriteOutcome::Stored);
    let out = solo.written(N3, tag(&out), WriteOutcome::Stored);
    assert!(matches!(reply(&out), Some(Ok(Answer::Written { acks: 2, .. }))));
}

#[test]
fn a_timestamp_that_the_local_store_refuses_reaches_no_peer() {
    let mut solo = solo();
    let out = solo.submit(put("v"));
    let job = own_write(&out).0;
    let latest = super::solo::timestamp(70);
    let out = solo.feed(done(job, Outcome::Written(WriteOutcome::StaleTimestamp { latest })));
    let (_, again) = own_write(&out);
    assert!(sends(&out).is_empty() && again.dot.counter == 0 && again.written > latest);
}

#[test]
fn an_epoch_change_after_the_dot_is_allocated_keeps_the_dot() {
    let mut solo = solo();
    let out = solo.submit(put("v"));
    let out = allocate_dot(&mut solo, &out, 40);
    let later = crate::cluster::State { epoch: Epoch(3), ..formed(3, (3, 2, 2)) };
    solo.written(N2, tag(&out), WriteOutcome::StaleEpoch { current: Epoch(3) });
    let out = solo.set_state(&later);
    let (_, again) = own_write(&out);
    assert_eq!((again.dot.counter, again.epoch), (40, Epoch(3)));
}

#[test]
fn a_dot_allocated_after_the_deadline_leaves_hints_for_the_other_owners() {
    let mut solo = solo();
    let asked = Request { request_id: Some(9), deadline_ms: Some(100), ..put("v") };
    let sent = solo.submit(asked.clone());
    let out = solo.after(101);
    assert!(matches!(reply(&out), Some(Err(OpError::Timeout { acks: 0, .. }))), "{out:?}");
    solo.after(2_000);
    assert!(solo.is_idle() && !solo.is_quiet(), "the write waits for its dot");
    assert_eq!(solo.refusal(asked.clone()), Err(OpError::InProgress));
    let out = allocate_dot(&mut solo, &sent, 40);
    let kept = |effect: &Effect| {
        let Effect::Disk(Job::Hint(HintJob { work: HintWork::Keep(hint, _), .. })) = effect else { return false };
        hint.id.dot.counter == 40
    };
    assert_eq!(out.iter().filter(|effect| kept(effect)).count(), 2, "{out:?}");
    assert!(solo.is_quiet());
    // A retry continues the same write, with the same dot.
    let out = solo.retry_without_receipt(asked);
    assert_eq!(writes(&out).iter().map(|(_, counter, _)| *counter).collect::<Vec<_>>(), [40, 40]);
    assert_eq!(own_write(&out).1.dot.counter, 40);
}

#[test]
fn a_delete_needs_a_context() {
    let mut solo = solo();
    let delete = || Request::new(Operation::Delete { key: cart() });
    assert_eq!(solo.refusal(delete()), Err(OpError::ContextNeeded));
    let items = vec![Item { key: cart(), value: None, context: None, expires_ms: None, condition: None }];
    assert_eq!(solo.refusal(Request::new(Operation::Batch { items })), Err(OpError::ContextNeeded));
    let out = solo.submit(Request { context: Some(Context::default()), ..delete() });
    assert!(own_write(&out).1.is_tombstone(), "an empty context is enough");
}

#[test]
fn a_context_is_refused_in_a_keyspace_that_is_not_causal() {
    let mut solo = solo();
    let plain = Request::new(Operation::Put { key: key("k"), value: Bytes::new() });
    assert!(matches!(solo.refusal(Request { context: Some(seen()), ..plain }), Err(OpError::Invalid(_))));
}

#[test]
fn each_item_of_a_batch_has_its_own_context() {
    let mut solo = solo();
    let item = |name: &'static str, context| Item {
        key: Key { partition_key: Bytes::from(name), ..cart() },
        value: Some(Bytes::new()),
        context,
        expires_ms: None,
        condition: None,
    };
    let items = vec![item("a", Some(seen())), item("b", None)];
    let out = solo.submit(Request::new(Operation::Batch { items }));
    let job = |effect: &Effect| match effect {
        Effect::Disk(Job::Write(job)) => Some((job.write.superseded.clone(), job.allocate_dot)),
        _ => None,
    };
    let jobs: Vec<_> = out.iter().filter_map(job).collect();
    assert_eq!((&jobs[0].0, &jobs[1].0), (&seen(), &Context::default()));
    assert!(jobs[0].1 < jobs[1].1, "each item has its own clock reading");
}
