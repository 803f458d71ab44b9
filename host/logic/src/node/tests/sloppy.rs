//! Tests of sloppy quorums, and of quorums that must span zones.

use super::solo::{Solo, reply, sends, tag};
use crate::cluster::ring::{Candidate, Ring};
use crate::cluster::{Entry, MemberState, RingDigest, State, Watermark};
use crate::model::context::Context;
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::Durability;
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::Effect;
use crate::protocol::job::{HintJob, HintOutcome, HintWork, Job, Outcome};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::write::{Write, WriteOrigin};
use crate::testing::{PARTITION_BITS, done, formed, key, owners};
use bytes::Bytes;

const STORED: WriteOutcome = WriteOutcome::Stored;

fn put() -> Request {
    let operation = Operation::Put { key: key("k"), value: Bytes::from_static(b"v") };
    Request { sloppy: true, ..Request::new(operation) }
}

/// Returns the state of a five-node cluster with N = 3 and W = 2, the owners of the key "k", and the other nodes.
fn five() -> (State, [NodeId; 3], [NodeId; 2]) {
    let state = formed(5, (3, 2, 2));
    let owners: Vec<NodeId> = state.owners(key("k").place(PARTITION_BITS).partition, 3).to_vec();
    let others: Vec<NodeId> = (1..=5).map(NodeId).filter(|node| !owners.contains(node)).collect();
    (state, owners.try_into().unwrap(), others.try_into().unwrap())
}

/// Extracts the node's `StoreHint` messages. Returns each message's fallback node, the hint's owner, and the request
/// tag.
fn hint_requests(effects: &[Effect]) -> Vec<(NodeId, NodeId, Tag)> {
    let keep = |(to, message)| match message {
        Message::StoreHint { tag, owner, .. } => Some((to, owner, tag)),
        _ => None,
    };
    sends(effects).into_iter().filter_map(keep).collect()
}

fn acks(effects: &[Effect]) -> (u8, u8) {
    match reply(effects) {
        Some(Ok(Answer::Written { acks, hints, .. })) => (acks, hints),
        other => panic!("{other:?}"),
    }
}

fn hint_job(effects: &[Effect]) -> HintJob {
    let job = |effect: &Effect| if let Effect::Disk(Job::Hint(job)) = effect { Some(job.clone()) } else { None };
    effects.iter().find_map(job).expect("a hint job")
}

/// Submits `request` to the key's first owner in a cluster of five nodes. That owner can't reach the nodes in `away`.
fn owner_without(away: &[NodeId], request: Request) -> (Solo, Vec<Effect>) {
    let (state, owners, _) = five();
    let mut solo = Solo::member(owners[0].0, &state);
    for node in away {
        solo.link(*node, false);
    }
    let out = solo.submit(request);
    (solo, out)
}

#[test]
fn a_fallback_node_counts_towards_w_and_the_answer_reports_it() {
    let (_, [_, b, c], [x, y]) = five();
    let (mut solo, out) = owner_without(&[b, c], put());
    let asked = hint_requests(&out);
    let [(fallback, owner, tag)] = asked[..] else { panic!("one is enough: {out:?}") };
    assert!([x, y].contains(&fallback) && [b, c].contains(&owner));
    assert_eq!(reply(&solo.store_local(&out)), None);
    assert_eq!(acks(&solo.written(fallback, tag, STORED)), (1, 1));
    // Two owners are down. A fallback node stores a hint for one of them, which completes the quorum. The coordinator
    // then stores an ordinary hint for the second owner. That hint does not count towards W.
    let pending: Vec<NodeId> = solo.node.hints().map(|(owner, _)| owner).collect();
    assert_eq!(pending, [b, c].into_iter().filter(|o| *o != owner).collect::<Vec<_>>());
}

#[test]
fn a_write_that_is_not_sloppy_uses_no_fallback_node() {
    let (_, [_, b, c], _) = five();
    let (mut solo, out) = owner_without(&[b, c], Request { sloppy: false, deadline_ms: Some(500), ..put() });
    assert_eq!((hint_requests(&out), reply(&solo.store_local(&out))), (Vec::new(), None));
    let after = solo.after(500);
    assert!(hint_requests(&after).is_empty());
    assert!(matches!(reply(&after), Some(Err(OpError::Timeout { acks: 1, hints: 0, .. }))), "{after:?}");
}

#[test]
fn hints_on_an_owner_do_not_count_towards_w() {
    let mut solo = Solo::member(1, &formed(3, (3, 2, 2)));
    for node in [2, 3] {
        solo.link(NodeId(node), false);
    }
    let out = solo.submit(Request { deadline_ms: Some(500), ..put() });
    assert_eq!(reply(&solo.store_local(&out)), None);
    assert!(matches!(reply(&solo.after(500)), Some(Err(OpError::Timeout { acks: 1, hints: 0, .. }))));
}

#[test]
fn a_slow_owner_gets_a_fallback_node_and_a_prompt_one_does_not() {
    let (_, [_, b, c], _) = five();
    let (mut solo, out) = owner_without(&[], put());
    solo.store_local(&out);
    assert_eq!(hint_requests(&solo.after(Limits::default().fallback_after_ms - 1)), []);
    let asked = hint_requests(&solo.after(1));
    assert_eq!(asked.len(), 1, "{asked:?}");
    assert_eq!(acks(&solo.written(c, tag(&out), STORED)), (2, 0), "the owner may still answer first");
    let (mut solo, out) = owner_without(&[], put());
    solo.store_local(&out);
    assert_eq!(acks(&solo.written(b, tag(&out), STORED)), (2, 0));
    assert_eq!(hint_requests(&solo.after(Limits::default().fallback_after_ms)), []);
}

#[test]
fn another_fallback_node_is_asked_after_a_refusal_or_a_broken_link() {
    let (_, [_, b, c], _) = five();
    let (mut solo, out) = owner_without(&[b, c], put());
    let (first, _, tag) = hint_requests(&out)[0];
    let out = solo.written(first, tag, WriteOutcome::Refused(Refused::HintsFull));
    let (second, _, _) = hint_requests(&out)[0];
    assert_ne!(first, second);
    let (mut solo, out) = owner_without(&[b, c], put());
    let (first, _, _) = hint_requests(&out)[0];
    let out = solo.link(first, false);
    let (second, _, _) = hint_requests(&out)[0];
    assert_ne!(first, second);
}

#[test]
fn a_non_owner_coordinates_a_sloppy_write_if_no_owner_is_reachable() {
    let (state, owners, [x, y]) = five();
    let mut solo = Solo::member(x.0, &state);
    for owner in owners {
        solo.link(owner, false);
    }
    let strict = solo.submit(Request { sloppy: false, ..put() });
    assert_eq!(reply(&strict), Some(Err(OpError::NoOwner)));
    let out = solo.submit(put());
    let HintJob { job, work: HintWork::Keep(hint, Durability::Sync) } = hint_job(&out) else { panic!("{out:?}") };
    assert!(hint.counted && owners.contains(&hint.id.owner));
    let [(to, owner, tag)] = hint_requests(&out)[..] else { panic!("{out:?}") };
    assert!(to == y && owner != hint.id.owner, "two nodes for two owners");
    assert_eq!(reply(&solo.feed(done(job, Outcome::Hinted(HintOutcome::Done)))), None);
    assert_eq!(acks(&solo.written(y, tag, STORED)), (0, 2));
}

#[test]
fn a_coordinator_keeps_no_hint_below_the_timestamp_that_it_has_reported_as_drained() {
    for (after, is_kept) in [(Hlc(5), false), (Hlc(500), true)] {
        let (mut state, owners, [x, _]) = five();
        let (incarnation, watermark) = (state.members[&x].incarnation, Watermark { epoch: Epoch(1), clock: Hlc(100) });
        state.epoch = Epoch(3);
        state.apply(&Entry::Drained { node: x, incarnation, watermark }).unwrap();
        let mut solo = Solo::member(x.0, &state);
        for owner in owners {
            solo.link(owner, false);
        }
        let out = solo.submit(Request { backdated_after: Some(after), ..put() });
        let keeps =
            |effect: &Effect| matches!(effect, Effect::Disk(Job::Hint(HintJob { work: HintWork::Keep(..), .. })));
        assert_eq!(out.iter().any(keeps), is_kept, "{out:?}");
    }
}

/// Creates node `me`, and sends it a request to store a hint for `owner`.
fn send_hint_to(limits: Limits, me: NodeId, owner: NodeId, key: Key, version: Version) -> (Solo, Vec<Effect>) {
    let mut solo = Solo::bounded(me.0, &five().0, limits);
    let from = NodeId(if me.0 == 1 { 2 } else { 1 });
    let (superseded, ring_digest, durability) = (Context::default(), RingDigest::default(), Durability::Sync);
    let out = solo
        .receive(from, Message::StoreHint { tag: Tag(7), owner, key, version, superseded, ring_digest, durability });
    (solo, out)
}

fn version() -> Version {
    crate::testing::version(2, 1, super::solo::timestamp(0), Some("v"))
}

#[test]
fn a_fallback_node_acknowledges_a_stored_hint_and_delivers_it() {
    let (_, [a, _, _], [x, _]) = five();
    let (mut solo, out) = send_hint_to(Limits::default(), x, a, key("k"), version());
    let HintJob { job, work: HintWork::Keep(hint, Durability::Sync) } = hint_job(&out) else { panic!("{out:?}") };
    assert!(hint.counted && sends(&out).is_empty(), "no ack before the hint is stored");
    let out = solo.feed(done(job, Outcome::Hinted(HintOutcome::Done)));
    assert!(matches!(sends(&out)[..], [(_, Message::Written { tag: Tag(7), outcome: STORED })]), "{out:?}");
    assert_eq!(solo.node.hints().map(|(o, pending)| (o, pending.counted)).collect::<Vec<_>>(), [(a, 1)]);

    let load = solo.after(Limits::default().hint_retry_ms);
    let HintJob { job, work: HintWork::Load { .. } } = hint_job(&load) else { panic!("{load:?}") };
    let out = solo.feed(done(job, Outcome::Hinted(HintOutcome::Loaded { hints: vec![*hint], damaged: vec![] })));
    let (to, tag) = match &sends(&out)[..] {
        [
            (
                to,
                Message::Write {
                    tag,
                    write: Write { origin: WriteOrigin::Repair, durability: Durability::Sync, .. },
                    ..
                },
            ),
        ] => (*to, *tag),
        other => panic!("{other:?}"),
    };
    assert_eq!(to, a);
    // Let the owner refuse the delivered hint. The node must keep the hint until the owner stores it, because the hint
    // counted towards a quorum.
    solo.written(a, tag, WriteOutcome::Refused(Refused::TooManySiblings));
    assert_eq!(solo.node.hints().count(), 1);
}

#[test]
fn a_fallback_node_refuses_a_hint_that_it_cannot_store_or_deliver() {
    let (_, [a, _, _], [x, y]) = five();
    let none = Limits { hint_bytes_per_owner_max: 10, ..Limits::default() };
    let damaged = Version { digest: 1, ..version() };
    let unknown = Key { keyspace: crate::model::id::KeyspaceId(99), ..key("k") };
    for (limits, owner, key, version, why) in [
        (none, a, key("k"), version(), Refused::HintsFull),
        (Limits::default(), y, key("k"), version(), Refused::NotOwner),
        (Limits::default(), a, unknown, version(), Refused::UnknownKeyspace),
        (Limits::default(), a, key("k"), damaged, Refused::Damaged),
    ] {
        let (solo, out) = send_hint_to(limits, x, owner, key, version);
        let refused = WriteOutcome::Refused(why);
        assert!(matches!(&sends(&out)[..], [(_, Message::Written { outcome, .. })] if *outcome == refused), "{out:?}");
        assert_eq!(solo.node.hints().count(), 0);
    }
}

#[test]
fn a_leaving_member_is_no_fallback_node() {
    let (mut state, [a, b, c], [x, y]) = five();
    state.members.get_mut(&x).unwrap().state = MemberState::Leaving;
    for _ in 0..4 {
        let mut solo = Solo::member(a.0, &state);
        solo.link(b, false);
        solo.link(c, false);
        let out = solo.submit(put());
        let [(fallback, _, _)] = hint_requests(&out)[..] else { panic!("{out:?}") };
        assert_eq!(fallback, y);
    }
    let mut leaving = Solo::member(x.0, &state);
    let (tag, superseded, durability) = (Tag(7), Context::default(), Durability::Sync);
    let ring_digest = RingDigest::default();
    let keep =
        Message::StoreHint { tag, owner: a, key: key("k"), version: version(), superseded, ring_digest, durability };
    let out = leaving.receive(y, keep);
    let refused = WriteOutcome::Refused(Refused::NotOwner);
    assert!(matches!(&sends(&out)[..], [(_, Message::Written { outcome, .. })] if *outcome == refused), "{out:?}");
    for owner in [a, b, c] {
        leaving.link(owner, false);
    }
    let out = leaving.submit(put());
    assert!(
        hint_requests(&out).iter().all(|(node, _, _)| *node == y)
            && leaving.node.hints().all(|(_, pending)| pending.counted == 0)
    );
}

#[test]
fn a_failed_store_on_a_fallback_node_is_a_refusal_not_a_dropped_hint() {
    let (_, [a, _, _], [x, _]) = five();
    let (mut solo, out) = send_hint_to(Limits::default(), x, a, key("k"), version());
    let job = hint_job(&out).job;
    let out = solo.feed(done(job, Outcome::Hinted(HintOutcome::Refused(Refused::DiskFull))));
    let refused = WriteOutcome::Refused(Refused::DiskFull);
    assert!(matches!(&sends(&out)[..], [(_, Message::Written { outcome, .. })] if *outcome == refused), "{out:?}");
    assert_eq!((solo.node.hints().count(), solo.node.stats().hints_dropped), (0, [0; 5]));
}

#[test]
fn a_counted_hint_goes_to_a_new_owner_if_its_owner_has_left() {
    let is_owner = five().2.map(deliver_orphan_hint);
    assert!(is_owner.contains(&true) && is_owner.contains(&false), "{is_owner:?}");
}

/// Removes an owner from the cluster, and checks that the fallback node still delivers that owner's hint. Returns
/// whether the fallback node has become an owner of the key.
fn deliver_orphan_hint(fallback: NodeId) -> bool {
    let (mut state, [a, _, _], _) = five();
    let (mut solo, out) = send_hint_to(Limits::default(), fallback, a, key("k"), version());
    let HintJob { job, work: HintWork::Keep(hint, _) } = hint_job(&out) else { panic!("{out:?}") };
    solo.feed(done(job, Outcome::Hinted(HintOutcome::Done)));
    state.members.remove(&a);
    let left: Vec<Candidate<'_>> =
        state.members.keys().map(|node| Candidate { node: *node, zone: "", weight: 100 }).collect();
    let ring = Ring::solve(PARTITION_BITS, 3, &left, state.ring.as_ref()).unwrap();
    state.ring = Some(ring);
    solo.set_state(&state);
    assert_eq!(solo.node.hints().count(), 1, "a counted hint stays");
    let load = solo.after(Limits::default().hint_retry_ms);
    let HintJob { job, .. } = hint_job(&load);
    let out = solo.feed(done(job, Outcome::Hinted(HintOutcome::Loaded { hints: vec![*hint], damaged: vec![] })));
    let owners = owners(&state, &key("k"));
    let is_owner = owners.contains(&fallback);
    let out = if is_owner {
        assert!(sends(&out).is_empty(), "a new owner writes the hint to its own store");
        solo.store_local(&out)
    } else {
        let [(to, Message::Write { tag, .. })] = sends(&out)[..] else { panic!("{out:?}") };
        assert!(owners.contains(&to), "{out:?}");
        solo.written(to, tag, STORED)
    };
    assert!(matches!(hint_job(&out).work, HintWork::Drop(_)));
    is_owner
}

fn confirmed(zones: [&str; 3], node_confirms: u8) -> (Solo, [NodeId; 3], Vec<Effect>) {
    let (mut state, owners, _) = five();
    for (owner, zone) in owners.iter().zip(zones) {
        state.members.get_mut(owner).unwrap().zone = zone.into();
    }
    let mut solo = Solo::member(owners[0].0, &state);
    let out = solo.submit(Request { sloppy: false, node_confirms: Some(node_confirms), ..put() });
    (solo, owners, out)
}

#[test]
fn acks_from_one_zone_count_as_one_for_node_confirms() {
    let (mut solo, [_, b, c], out) = confirmed(["a", "a", "b"], 2);
    assert_eq!(reply(&solo.store_local(&out)), None);
    assert_eq!(reply(&solo.written(b, tag(&out), STORED)), None, "W acks, but all from one zone");
    assert_eq!(acks(&solo.written(c, tag(&out), STORED)), (3, 0));
    let (mut solo, [_, b, _], out) = confirmed(["", "", ""], 2);
    solo.store_local(&out);
    assert_eq!(acks(&solo.written(b, tag(&out), STORED)), (2, 0), "a node without a zone is its own zone");
}

#[test]
fn node_confirms_above_the_number_of_zones_is_a_clear_error() {
    let error_text = |out: &[Effect]| match reply(out) {
        Some(Err(OpError::Invalid(text))) => text,
        other => panic!("{other:?}"),
    };
    let text = error_text(&confirmed(["a", "a", "b"], 3).2);
    assert!(text.contains("node_confirms is 3") && text.contains("2 zones"), "{text}");
    assert!(error_text(&confirmed(["a", "a", "b"], 4).2).contains("1 to 3"));
    assert!(error_text(&confirmed(["a", "a", "b"], 0).2).contains("1 to 3"));
}

#[test]
fn a_refused_write_may_be_sent_again_with_its_request_id() {
    let (mut state, owners, _) = five();
    state.members.get_mut(&owners[0]).unwrap().zone = "a".into();
    state.members.get_mut(&owners[1]).unwrap().zone = "a".into();
    let mut solo = Solo::member(owners[0].0, &state);
    let asked = |confirms| Request { sloppy: false, request_id: Some(5), node_confirms: Some(confirms), ..put() };
    assert!(matches!(reply(&solo.submit(asked(3))), Some(Err(OpError::Invalid(_)))));
    let out = solo.submit(asked(2));
    assert_eq!((reply(&out), sends(&out).len()), (None, 2), "the write starts as a new one");
}

#[test]
fn a_read_asks_owners_in_enough_zones() {
    let (mut state, owners, _) = five();
    for (owner, zone) in owners.iter().zip(["a", "a", "b"]) {
        state.members.get_mut(owner).unwrap().zone = zone.into();
    }
    let mut solo = Solo::member(owners[0].0, &state);
    let get = Request { node_confirms: Some(2), quorum: Some(1), ..Request::new(Operation::Get { key: key("k") }) };
    let out = solo.submit(get);
    let to: Vec<NodeId> = sends(&out).into_iter().map(|(to, _)| to).collect();
    assert_eq!(to, [owners[2]], "the owner in the other zone");
    let answer: Option<Reply> = reply(&out);
    assert_eq!(answer, None);
}
