//! Tests of deduplication: before an owner applies a retried write of a causal keyspace, it asks the other owners.

use super::backups::{cluster, put, run};
use super::solo::{START_MS, Solo, own_lookup, reply, sends, tag};
use crate::cluster::{Addresses, BootIds, ChangeRequest, DEDUP_EPOCH_LEVEL, Entry, Keyspace, LEVEL, State};
use crate::coordinator::retry::uuid_v7;
use crate::index::receipt::{KEPT_MS, ReceiptId};
use crate::model::id::{Epoch, Key, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::node::test_cluster::TestCluster;
use crate::port::{Durability, TypeError};
use crate::protocol::answer::Answer;
use crate::protocol::error::OpError;
use crate::protocol::event::{Effect, Input, Ticket};
use crate::protocol::job::{ApplyAction, Job, Outcome};
use crate::protocol::message::{Message, ReadOutcome, Tag, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{CARTS, TALLIES, done, formed, key, non_owner, owners, version};
use bytes::Bytes;
use std::sync::Arc;

const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);
const N4: NodeId = NodeId(4);

fn tally() -> Key {
    Key { keyspace: TALLIES, ..key("tally") }
}

fn add(retried: bool) -> Request {
    let operation = Operation::Apply { key: tally(), operation: "a".into() };
    Request { request_id: Some(7), retried, ..Request::new(operation) }
}

fn id() -> ReceiptId {
    ReceiptId::of(7, &tally(), b"a")
}

fn solo() -> Solo {
    Solo::member(1, &formed(3, (3, 2, 2)))
}

/// Finds the `Dedup` queries ("did you apply this operation?") that the node sent. Returns their receivers, their tag
/// and the retry's timestamp.
fn asked(effects: &[Effect]) -> (Vec<NodeId>, Tag, Hlc) {
    let dedup = |(to, message)| match message {
        Message::Dedup { tag, id: asked, claim, .. } if asked == id() => Some((to, tag, claim)),
        _ => None,
    };
    let asked: Vec<_> = sends(effects).into_iter().filter_map(dedup).collect();
    (asked.iter().map(|(to, ..)| *to).collect(), asked[0].1, asked[0].2)
}

fn none() -> WriteOutcome {
    WriteOutcome::DedupAnswer(None)
}

/// Simulates the owners' answers to the quorum read that precedes a CRDT update. Returns what the node under test then
/// asks its local store to apply.
fn applied(solo: &mut Solo, effects: &[Effect], held: &Record) -> Option<ApplyAction> {
    let job =
        effects.iter().find_map(|e| if let Effect::Disk(Job::Read(job)) = e { Some(job.job) } else { None }).unwrap();
    let mut out = solo.feed(done(job, Outcome::Found(ReadOutcome::Record(held.clone()))));
    let peer = sends(effects).into_iter().find(|(_, message)| matches!(message, Message::Read { .. })).unwrap().0;
    out.extend(solo.found(peer, tag(effects), ReadOutcome::Record(held.clone())));
    out.iter().find_map(|e| {
        if let Effect::Disk(Job::Write(job)) = e { job.apply.as_ref().map(|a| a.action.clone()) } else { None }
    })
}

#[test]
fn a_first_attempt_is_applied_without_deduplication() {
    let mut solo = solo();
    let out = solo.submit(add(false));
    assert_eq!(applied(&mut solo, &out, &Record::default()), Some(ApplyAction::Operate("a".into())));
}

#[test]
fn a_retry_is_applied_when_no_owner_has_applied_it() {
    let mut solo = solo();
    let out = solo.submit(add(true));
    let (to, tag, _) = asked(&out);
    assert_eq!(to, [N2, N3]);
    assert_eq!(solo.feed(done(own_lookup(&out), Outcome::Written(none()))), []);
    assert_eq!(solo.written(N2, tag, none()), []);
    // Node 3 has not said whether it already applied the retried operation, so the coordinator asks again, and asks
    // only node 3.
    let again = solo.after(150);
    assert_eq!(asked(&again).0, [N3]);
    let out = solo.written(N3, tag, none());
    assert_eq!(applied(&mut solo, &out, &Record::default()), Some(ApplyAction::Operate("a".into())));
}

#[test]
fn only_a_retry_without_an_fsync_waits_for_an_owner_whose_machine_has_restarted() {
    let goes_on = |durability| {
        let mut solo = solo();
        let out = solo.submit(Request { durability: Some(durability), ..add(true) });
        let (_, tag, _) = asked(&out);
        solo.feed(done(own_lookup(&out), Outcome::Written(none())));
        solo.written(N2, tag, none());
        !solo.written(N3, tag, WriteOutcome::DedupUnknown { known_ms: 1_000, has_synced: true }).is_empty()
    };
    assert_eq!([Durability::Sync, Durability::Os].map(goes_on), [true, false]);
}

#[test]
fn a_retry_that_one_owner_has_applied_is_not_applied_again() {
    let mut solo = solo();
    let out = solo.submit(add(true));
    let theirs = Record::of(version(3, 40, Hlc(9), Some("3/1/40 a")));
    let dot = theirs.versions()[0].dot;
    let out = solo.written(N3, asked(&out).1, WriteOutcome::DedupAnswer(Some((dot, theirs.clone()))));
    // Only node 3 has applied the retried CRDT operation. Let the two other owners answer the quorum read with empty
    // records, so that the coordinator must use node 3's record.
    let job = out.iter().find_map(|e| if let Effect::Disk(Job::Read(job)) = e { Some(job.job) } else { None }).unwrap();
    solo.feed(done(job, Outcome::Found(ReadOutcome::Record(Record::default()))));
    let peer = sends(&out)[0].0;
    let out = solo.found(peer, tag(&out), ReadOutcome::Record(Record::default()));
    let Some(Effect::Disk(Job::Write(job))) = out.iter().find(|e| matches!(e, Effect::Disk(Job::Write(_)))) else {
        panic!("{out:?}")
    };
    let apply = job.apply.as_ref().unwrap();
    assert_eq!(
        (&apply.action, &apply.seen[..], job.write.superseded.covers(dot)),
        (&ApplyAction::Rewrite(dot), theirs.versions(), true)
    );
    let outcome = crate::testing::applied(job, 50, "3/1/40 a", theirs.context());
    let out = solo.feed(done(job.job, Outcome::Written(outcome)));
    let out = solo.written(N2, tag(&out), WriteOutcome::Stored);
    assert!(matches!(reply(&out), Some(Ok(Answer::Applied { acks: 2, .. }))), "{out:?}");
}

#[test]
fn a_retry_is_not_applied_while_an_owner_is_silent_and_the_error_names_it() {
    let mut solo = solo();
    let out = solo.submit(Request { deadline_ms: Some(1_000), ..add(true) });
    solo.feed(done(own_lookup(&out), Outcome::Written(none())));
    solo.written(N2, asked(&out).1, none());
    let out = solo.after(1_001);
    let error = OpError::EarlierAttempt { silent: vec![N3] };
    assert_eq!(reply(&out), Some(Err(error.clone())));
    assert!(error.to_string().contains("n3") && error.to_string().contains("same request id"), "{error}");
    assert!(solo.is_idle());
}

#[test]
fn a_first_attempt_ends_when_a_retry_on_another_node_claims_it() {
    let mut solo = solo();
    let first = solo.submit(add(false));
    let claim = Hlc::from_ms(solo.now.wall_ms);
    let out = solo.receive(N2, Message::Dedup { tag: Tag(5), key: tally(), id: id(), claim, epoch: None });
    let job = own_lookup(&out);
    let answer = solo.feed(done(job, Outcome::Written(none())));
    assert!(matches!(
        &sends(&answer)[..],
        [(N2, Message::Written { tag: Tag(5), outcome: WriteOutcome::DedupAnswer(None) })]
    ));
    assert_eq!(applied(&mut solo, &first, &Record::default()), None);
    assert!(solo.is_idle());
    // The node recognizes the request id, and treats the request as a retry even without the client's retry flag.
    assert_eq!(asked(&solo.submit(add(false))).0, [N2, N3]);
}

#[test]
fn only_the_latest_of_concurrent_retries_may_be_applied() {
    let mut solo = solo();
    let out = solo.submit(add(true));
    let (_, tag, claim) = asked(&out);
    let later = Hlc(claim.0 + 5);
    let out = solo.receive(N2, Message::Dedup { tag: Tag(5), key: tally(), id: id(), claim: later, epoch: None });
    assert!(out.iter().any(|effect| matches!(effect, Effect::Disk(Job::Receipt(_)))), "a receipt lookup: {out:?}");
    let earlier = solo.receive(N3, Message::Dedup { tag: Tag(6), key: tally(), id: id(), claim, epoch: None });
    let refusal = WriteOutcome::StaleTimestamp { latest: later };
    assert_eq!(sends(&earlier), [(N3, Message::Written { tag: Tag(6), outcome: refusal.clone() })]);
    // Node 2 refuses the duplicate check, because it has seen a competing retry with a later timestamp. So this node
    // asks again with an even later one.
    let out = solo.written(N2, tag, refusal);
    assert!(asked(&out).2 > later);
}

#[test]
fn a_claim_is_granted_to_one_coordinator_which_may_repeat_it() {
    let mut solo = solo();
    let (.., own) = asked(&solo.submit(add(true)));
    let mut is_refused = |from, claim| {
        let out = solo.receive(from, Message::Dedup { tag: Tag(5), key: tally(), id: id(), claim, epoch: None });
        let outcome = WriteOutcome::StaleTimestamp { latest: claim };
        sends(&out) == [(from, Message::Written { tag: Tag(5), outcome })]
    };
    assert!(is_refused(N2, own));
    assert_eq!([N2, N3, N2].map(|from| is_refused(from, Hlc(own.0 + 1))), [false, true, false]);
}

/// A cluster state in which n4 has joined, and was declared dead `at_ms` after the start of the test.
fn removed(at_ms: i64) -> State {
    let mut state = formed(3, (3, 2, 2));
    let at = |name: &str| format!("n4.test:{name}");
    let open = Entry::Open {
        node: N4,
        directory: 4,
        boot_id: 4,
        addresses: Addresses { client: at("1"), peer: at("2"), http: at("3") },
        zone: String::new(),
        weight: 100,
        boot_ids: BootIds::default(),
    };
    let leave = Entry::Change { request: ChangeRequest::Leave { node: N4, dead: true }, seen: None };
    let at_ms = START_MS.saturating_add_signed(at_ms);
    let later = Entry::Advance.signed("n1", at_ms + 3_000_000);
    for entry in [open, leave.signed("ada", at_ms), later.clone(), later] {
        state.apply(&entry).unwrap();
    }
    assert!(state.removed.contains_key(&N4));
    state
}

/// Retries a CRDT operation that no replica has applied, and returns the error, if any. The request id (a UUIDv7) is
/// dated `made_ms` after the start of the test.
fn retry(solo: &mut Solo, made_ms: u64) -> Option<OpError> {
    let id = u128::from(START_MS + made_ms) << 80 | 7 << 76 | 2 << 62;
    let out = solo.submit(Request { request_id: Some(id), deadline_ms: Some(1_000), ..add(true) });
    solo.feed(done(own_lookup(&out), Outcome::Written(none())));
    let tag_of = |(_, message)| if let Message::Dedup { tag, .. } = message { Some(tag) } else { None };
    let tag = sends(&out).into_iter().find_map(tag_of).unwrap();
    let out: Vec<_> = [N2, N3].into_iter().flat_map(|node| solo.written(node, tag, none())).collect();
    let proceeds = out.iter().any(|effect| matches!(effect, Effect::Disk(Job::Read(_))));
    let end = reply(&solo.after(1_001));
    if proceeds { None } else { end.and_then(Result::err) }
}

#[test]
fn a_removed_member_blocks_only_retries_that_are_older_than_its_removal() {
    let unknown = OpError::EarlierAttempt { silent: vec![N4] };
    let mut solo = solo();
    solo.after(5_000);
    solo.set_state(&removed(5_000));
    assert_eq!(retry(&mut solo, 4_900), Some(unknown.clone()));
    assert_eq!(retry(&mut solo, 14_900), Some(unknown.clone()), "the clock of the client may be ten seconds ahead");
    assert_eq!(retry(&mut solo, 15_100), None);
    solo.after(KEPT_MS);
    assert_eq!(retry(&mut solo, 5_900 + KEPT_MS), None);
    for (left_ms, error) in [(-60_000, Some(unknown)), (-700_000, None)] {
        let mut restarted = Solo::member(1, &removed(left_ms));
        assert_eq!(retry(&mut restarted, 0), error, "{left_ms}");
    }
}

#[test]
fn an_owner_looks_for_a_receipt_at_once_unless_a_queued_write_has_it() {
    let mut solo = solo();
    let first = solo.submit(add(false));
    assert!(applied(&mut solo, &first, &Record::default()).is_some());
    let claim = Hlc::from_ms(solo.now.wall_ms);
    let has_lookup = [id(), ReceiptId(1), ReceiptId(1)].map(|id| {
        let out = solo.receive(N2, Message::Dedup { tag: Tag(5), key: tally(), id, claim, epoch: None });
        out.iter().any(|effect| matches!(effect, Effect::Disk(Job::Receipt(_))))
    });
    assert_eq!(has_lookup, [false, true, true]);
}

/// A node that owns no copy has forwarded an operation, and lost that link. Returns it with the second attempt.
fn after_a_lost_forward(n: u8) -> (Solo, Vec<Effect>) {
    let state = State { level: LEVEL, ..formed(4, (n, 1, 1)) };
    let mut solo = Solo::member(non_owner(&state, &tally()).0, &state);
    let first = sends(&solo.submit(add(false)))[0].0;
    let out = solo.link(first, false);
    (solo, out)
}

fn is_unknown(effects: &[Effect]) -> bool {
    matches!(reply(effects), Some(Err(OpError::Timeout { write: true, .. })))
}

#[test]
fn an_operation_has_an_unknown_outcome_if_no_owner_is_left_after_a_lost_link() {
    let (mut solo, out) = after_a_lost_forward(1);
    assert!(is_unknown(&out), "{out:?}");
    assert!(is_unknown(&solo.submit(add(false))), "the same holds for its retry");
}

#[test]
fn the_refusals_of_other_owners_do_not_hide_an_attempt_on_a_lost_link() {
    let full = OpError::NoDot { refused: "its disk is full".into() };
    let quarantined = OpError::Type { error: TypeError::Quarantined("tally".into()) };
    let failed_read = Request::new(Operation::Get { key: tally() }).unknown_outcome(&formed(4, (3, 2, 2)), N2);
    let busy = OpError::Busy { operations: 1 };
    for (refusal, owners_asked) in [(full, 2), (OpError::NotAdmitted, 2), (busy, 1), (quarantined, 1), (failed_read, 1)]
    {
        let (mut solo, mut out) = after_a_lost_forward(3);
        for attempt in ["the first request", "its unmarked retry"] {
            for _ in 0..owners_asked {
                let Some((to, Message::Forward { tag, request, .. })) = sends(&out).pop() else { panic!("{out:?}") };
                assert!(request.retried, "{attempt} after {refusal:?}");
                out = solo.receive(to, Message::Forwarded { tag, reply: Err(refusal.clone()) });
            }
            assert!(is_unknown(&out), "{attempt} after {refusal:?}: {out:?}");
            out = solo.submit(add(false));
        }
    }
}

#[test]
fn the_rejection_of_a_data_type_reaches_the_client_after_a_lost_link() {
    let (mut solo, out) = after_a_lost_forward(3);
    let Some((to, Message::Forward { tag, .. })) = sends(&out).pop() else { panic!("{out:?}") };
    let rejection = Err(OpError::Type { error: TypeError::Refused("the tally would overflow".into()) });
    let out = solo.receive(to, Message::Forwarded { tag, reply: rejection });
    assert!(matches!(reply(&out), Some(Err(OpError::Type { error: TypeError::Refused(_) }))), "{out:?}");
}

/// Sends a put of a causal keyspace to one node, and its retry to another one, after `between`.
fn siblings_after_retry(between: impl Fn(&mut TestCluster, &Key)) -> Vec<Bytes> {
    let (mut cluster, cart) = (cluster(&Limits::default()), Key { keyspace: CARTS, ..key("k") });
    let request = Request { request_id: Some(uuid_v7(cluster.now.wall_ms, 1)), ..put(&cart, "first") };
    cluster.run(2, request.clone()).unwrap();
    between(&mut cluster, &cart);
    run(&mut cluster, Request { retried: true, ..request }).unwrap();
    assert!(cluster.nodes.values().all(|(node, _)| node.stats().forks == 0));
    let found = run(&mut cluster, Request::new(Operation::Get { key: cart }));
    let Ok(Answer::Found { versions, .. }) = found else { panic!("{found:?}") };
    versions.into_iter().filter_map(|version| version.value).collect()
}

#[test]
fn the_retry_of_a_causal_put_leaves_no_second_sibling() {
    assert_eq!(siblings_after_retry(|_, _| ()), ["first"]);
    assert_eq!(
        siblings_after_retry(|cluster, _| (1..=3).for_each(|id| cluster.restart(id, &Limits::default()))),
        ["first"]
    );
    assert_eq!(siblings_after_retry(|cluster, _| (0..3).for_each(|_| cluster.apply(&Entry::Advance))), ["first"]);
}

#[test]
fn the_retry_of_a_causal_put_brings_back_no_deleted_value() {
    let delete = |cluster: &mut TestCluster, key: &Key| {
        let found = run(cluster, Request::new(Operation::Get { key: key.clone() }));
        let Ok(Answer::Found { context, .. }) = found else { panic!("{found:?}") };
        run(cluster, Request { context, ..Request::new(Operation::Delete { key: key.clone() }) }).unwrap();
    };
    assert_eq!(siblings_after_retry(delete), [""; 0]);
}

#[test]
fn a_first_attempt_after_a_pause_does_not_wait_for_a_removed_member() {
    let mut state = removed(0);
    state.level = LEVEL;
    let mut solo = Solo::member(1, &state);
    solo.after(100);
    solo.after(2_000);
    let cart = Key { keyspace: CARTS, ..key("k") };
    let out = solo.submit(Request { request_id: Some(uuid_v7(solo.now.wall_ms, 1)), ..put(&cart, "first") });
    let Some((_, Message::Dedup { tag, claim: Hlc::ZERO, .. })) = sends(&out).pop() else { panic!("{out:?}") };
    solo.feed(done(own_lookup(&out), Outcome::Written(none())));
    let out: Vec<_> = [N2, N3].into_iter().flat_map(|node| solo.written(node, tag, none())).collect();
    assert!(
        out.iter().any(|effect| matches!(effect, Effect::Disk(Job::Write(job)) if job.write.origin.is_tentative())),
        "{out:?}"
    );
}

/// The states before and after a move has begun that gives [`tally`] a second copy.
fn before_and_during_a_move() -> (State, State) {
    let mut before = State { level: LEVEL, ..formed(3, (3, 1, 1)) };
    before.keyspaces.get_mut(&TALLIES).unwrap().n = 1;
    let mut during = before.clone();
    let keyspace = Keyspace { n: 2, ..before.keyspaces[&TALLIES].clone() };
    during.apply(&Entry::AlterKeyspace { keyspace }).unwrap();
    during.apply(&during.due().unwrap()).unwrap();
    (before, during)
}

#[test]
fn a_new_owner_forwards_causal_writes_until_it_has_fetched_the_partition() {
    let (_, mut state) = before_and_during_a_move();
    let partition = tally().place(state.partition_bits).partition;
    let [old, new] = state.owners_of(partition, TALLIES).all()[..] else { panic!("two owners") };
    let out = Solo::member(new.0, &state).submit(add(false));
    assert!(matches!(&out[..], [Effect::Send { to, message: Message::Forward { .. } }] if *to == old), "{out:?}");
    state.change.as_mut().unwrap().waits.remove(&partition);
    let out = Solo::member(new.0, &state).submit(add(false));
    assert!(out.iter().any(|effect| matches!(effect, Effect::Disk(Job::Read(_)))), "{out:?}");
}

#[test]
fn a_replica_refuses_the_search_for_a_receipt_only_if_it_knows_a_later_ring() {
    let (before, during) = before_and_during_a_move();
    let refuses = |now: &State, epoch| {
        let mut solo = Solo::member(1, &before);
        solo.set_state(now);
        let out = solo.receive(N2, Message::Dedup { tag: Tag(5), key: tally(), id: id(), claim: Hlc(1), epoch });
        sends(&out)
            .contains(&(N2, Message::Written { tag: Tag(5), outcome: WriteOutcome::StaleEpoch { current: now.epoch } }))
    };
    let same_ring = State { epoch: Epoch(9), ..before.clone() };
    let changed_back = State { changes: 2, ..same_ring.clone() };
    assert_eq!([&during, &changed_back, &same_ring].map(|now| refuses(now, Some(before.epoch))), [true, true, false]);
    assert!(!refuses(&during, Some(during.epoch)));
    assert!(!refuses(&during, None), "a coordinator of 0.4.0 names no epoch");
}

#[test]
fn a_retry_through_a_lagging_node_waits_for_the_ring_and_asks_its_owners() {
    let mut state = State { level: LEVEL, ..formed(3, (3, 2, 2)) };
    let mut solo = Solo::member(1, &state);
    let out = solo.submit(add(true));
    let (_, tag, _) = asked(&out);
    solo.feed(done(own_lookup(&out), Outcome::Written(none())));
    solo.written(N2, tag, none());
    assert_eq!(solo.written(N3, tag, WriteOutcome::StaleEpoch { current: Epoch(3) }), []);
    state = State { epoch: Epoch(3), level: LEVEL, ..formed(4, (3, 2, 2)) };
    solo.link(N4, true);
    let out = solo.set_state(&state);
    assert_eq!(asked(&out).0, [N2, N3, N4]);
    assert!(sends(&out).iter().any(|(_, sent)| matches!(sent, Message::Dedup { epoch: Some(Epoch(3)), .. })));
}

#[test]
fn the_search_for_a_receipt_names_no_epoch_to_an_older_release() {
    let mut solo = solo();
    solo.feed(Input::Supports { peer: N2, level: DEDUP_EPOCH_LEVEL - 1 });
    solo.feed(Input::Supports { peer: N3, level: DEDUP_EPOCH_LEVEL });
    let epoch_of = |(_, sent)| if let Message::Dedup { epoch, .. } = sent { Some(epoch) } else { None };
    let epochs: Vec<_> = sends(&solo.submit(add(true))).into_iter().filter_map(epoch_of).collect();
    assert_eq!(epochs, [None, Some(Epoch(1))]);
}

#[test]
fn a_retry_through_a_node_that_never_saw_the_epoch_of_the_first_attempt_is_no_fork() {
    let restart_in_the_next_epoch = |cluster: &mut TestCluster, _: &Key| {
        cluster.state.keyspaces.remove(&TALLIES);
        cluster.apply(&Entry::Advance);
        cluster.restart(1, &Limits::default());
    };
    assert_eq!(siblings_after_retry(restart_in_the_next_epoch), ["first"]);
}

#[test]
fn a_retry_through_a_lagging_owner_finds_the_first_attempt_on_a_new_one() {
    let (mut cluster, cart) = (cluster(&Limits::default()), Key { keyspace: CARTS, ..key("k") });
    let [lagging, old, new] = owners(&cluster.state, &cart)[..] else { panic!("three owners") };
    let set_copies = |state: &mut State, n| {
        state.keyspaces.get_mut(&CARTS).unwrap().n = n;
        state.epoch.0 += 5;
    };
    set_copies(&mut cluster.state, 2);
    cluster.publish_state();
    // While a ring is new, a retry asks all members.
    cluster.now.mono_us += KEPT_MS * 1_000;
    cluster.now.wall_ms += KEPT_MS;
    set_copies(&mut cluster.state, 3);
    for id in [old, new] {
        cluster.feed(id, Input::Cluster(Arc::new(cluster.state.clone())));
    }
    // An id without a time, so that the jump of the clocks makes no node check the first attempt.
    let request = Request { request_id: Some(7), ..put(&cart, "first") };
    cluster.feed(new, Input::Client { ticket: Ticket(1), request: request.clone() });
    cluster.wire.clear();
    cluster.feed(lagging, Input::Client { ticket: Ticket(2), request: Request { retried: true, ..request } });
    cluster.deliver();
    cluster.publish_state();
    cluster.deliver();
    assert!(matches!(cluster.replies[..], [(Ticket(2), Ok(_))]), "{:?}", cluster.replies);
    assert_eq!([lagging, old, new].map(|id| cluster.disk(id.0).record(&cart).versions().len()), [1; 3]);
}
