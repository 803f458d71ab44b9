//! Tests of the read state machine: which owners it queries, what it returns, and which owners it repairs.

use super::*;
use crate::protocol::error::MissedQuorum;
use crate::testing::{CARTS, FakeResolver, LWW, formed, key, version};

const ME: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

fn op(needed: u8) -> ReadOp {
    ReadOp::new(key("k"), [ME, N2, N3], needed, formed(1, (1, 1, 1)).keyspaces[&LWW].policy())
}

fn record(written: u64) -> Record {
    Record::of(version(written, 1, Hlc(written), Some("v")))
}

fn respond(op: &mut ReadOp, node: NodeId, outcome: ReadOutcome) -> ReadStep {
    op.answered(node, outcome, &FakeResolver::Work, 0)
}

fn holds(op: &mut ReadOp, node: NodeId, written: u64) -> ReadStep {
    respond(op, node, ReadOutcome::Record(record(written)))
}

fn digest(op: &mut ReadOp, node: NodeId, written: u64) -> ReadStep {
    respond(op, node, ReadOutcome::Digest(record(written).digest()))
}

fn refuses(op: &mut ReadOp, node: NodeId) -> ReadStep {
    respond(op, node, ReadOutcome::Refused(Refused::Busy))
}

/// The timestamp of the version that the read returns.
fn returned(next: ReadStep) -> u64 {
    match next {
        ReadStep::Done(Ok(Answer::Found { versions, context: None, .. })) => versions[0].written.0,
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_record_and_matching_digests_form_a_quorum() {
    let mut op = op(2);
    let asked: Vec<_> = op.unanswered().collect();
    assert_eq!(asked, [(ME, Want::Record), (N2, Want::Digest)], "only R owners are queried");
    assert_eq!(digest(&mut op, N2, 5), ReadStep::Wait, "a digest alone can't answer a read");
    assert_eq!(returned(holds(&mut op, ME, 5)), 5);
}

#[test]
fn with_r_1_another_owner_is_queried_only_if_the_first_refuses() {
    let mut op = op(1);
    assert_eq!(op.unanswered().collect::<Vec<_>>(), [(ME, Want::Record)]);
    assert_eq!(refuses(&mut op, ME), ReadStep::Ask(vec![(N2, Want::Record)]));
    assert_eq!(returned(holds(&mut op, N2, 5)), 5);
}

#[test]
fn a_digest_mismatch_fetches_the_record_and_the_later_version_wins() {
    let mut op = op(2);
    assert_eq!(holds(&mut op, ME, 5), ReadStep::Wait);
    assert_eq!(digest(&mut op, N2, 6), ReadStep::Ask(vec![(N2, Want::Record)]));
    assert_eq!(op.unanswered().collect::<Vec<_>>(), [(N2, Want::Record)]);
    assert_eq!(digest(&mut op, N2, 6), ReadStep::Wait, "the record was already requested");
    assert_eq!(returned(holds(&mut op, N2, 6)), 6);
}

#[test]
fn a_read_completes_as_soon_as_r_owners_agree() {
    let mut op = op(2);
    assert_eq!(op.hedge(), ReadStep::Ask(vec![(N3, Want::Record)]));
    assert_eq!(op.hedge(), ReadStep::Wait, "all owners were already queried");
    holds(&mut op, ME, 5);
    digest(&mut op, N2, 6);
    assert_eq!(returned(digest(&mut op, N3, 5)), 5, "two of three agree, whatever the third has");
}

#[test]
fn a_hedge_requests_the_record_from_another_owner() {
    let mut op = op(2);
    let asks = vec![(N2, Want::Record), (N3, Want::Digest)];
    assert_eq!((digest(&mut op, N2, 5), op.hedge()), (ReadStep::Wait, ReadStep::Ask(asks)));
    assert_eq!([op.hedge(), holds(&mut op, N2, 5)], [ReadStep::Wait, ReadStep::Wait]);
    assert_eq!(returned(digest(&mut op, N3, 5)), 5);
}

#[test]
fn the_other_owners_form_the_quorum_if_the_first_is_lost() {
    let mut op = op(2);
    digest(&mut op, N2, 6);
    assert_eq!(op.lost(ME), ReadStep::Ask(vec![(N2, Want::Record), (N3, Want::Digest)]));
    assert_eq!(holds(&mut op, N2, 6), ReadStep::Wait);
    assert_eq!(returned(digest(&mut op, N3, 6)), 6);
}

#[test]
fn a_read_fails_with_the_reason_if_too_many_owners_refuse() {
    let mut op = op(2);
    assert_eq!(refuses(&mut op, N2), ReadStep::Ask(vec![(N3, Want::Digest)]));
    let ReadStep::Done(Err(error)) = refuses(&mut op, N3) else { panic!("R=2 must fail after two refusals") };
    let expected = OpError::QuorumLost {
        write: false,
        acks: 0,
        needed: 2,
        owners: 3,
        hints: 0,
        missed: MissedQuorum::Owners,
        refused: "it is busy".into(),
    };
    assert_eq!(error, expected);
}

#[test]
fn an_answer_after_a_refusal_counts() {
    let mut op = op(3);
    holds(&mut op, ME, 5);
    digest(&mut op, N2, 5);
    assert!(matches!(refuses(&mut op, N3), ReadStep::Done(Err(_))));
    assert_eq!(returned(digest(&mut op, N3, 5)), 5);
}

#[test]
fn a_session_read_queries_more_owners_until_one_is_recent_enough() {
    assert_eq!(returned(holds(&mut op(1).at_least(Hlc(6)), ME, 6)), 6);
    let mut op = op(1).at_least(Hlc(6));
    assert_eq!(holds(&mut op, ME, 5), ReadStep::Ask(vec![(N2, Want::Digest), (N3, Want::Digest)]));
    assert_eq!((digest(&mut op, N2, 5), op.timed_out()), (ReadStep::Wait, OpError::BehindSession));
    assert_eq!(digest(&mut op, N3, 6), ReadStep::Ask(vec![(N3, Want::Record)]));
    assert_eq!(returned(holds(&mut op, N3, 6)), 6);
}

#[test]
fn answers_from_non_owners_are_ignored() {
    let mut op = op(1);
    assert_eq!(holds(&mut op, NodeId(9), 5), ReadStep::Wait);
}

#[test]
fn expired_and_deleted_versions_are_not_returned() {
    let mut op = op(1);
    let mut expiring = version(1, 1, Hlc(5), Some("v"));
    expiring.expires_ms = 1_000;
    let outcome = || ReadOutcome::Record(Record::of(expiring.clone()));
    let shown = |op: &mut ReadOp, wall_ms| match op.answered(ME, outcome(), &FakeResolver::Work, wall_ms) {
        ReadStep::Done(Ok(Answer::Found { versions, .. })) => versions.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!((shown(&mut op, 999), shown(&mut op, 1_000)), (1, 0));
    let deleted = Record::of(version(1, 2, Hlc(6), None));
    let next = respond(&mut op, ME, ReadOutcome::Record(deleted));
    assert_eq!(next, ReadStep::Done(Ok(Answer::Found { versions: Vec::new(), context: None, latest: Hlc(6) })));
}

fn take_repairs(op: &mut ReadOp) -> Vec<(NodeId, bool, Vec<u64>)> {
    let repairs = op.repairs(&FakeResolver::Work).into_iter();
    repairs.map(|r| (r.owner, r.absent, r.versions.iter().map(|v| v.written.0).collect())).collect()
}

#[test]
fn owners_that_agree_need_no_repair() {
    let mut op = op(2);
    holds(&mut op, ME, 5);
    digest(&mut op, N2, 5);
    assert_eq!(take_repairs(&mut op), []);
}

#[test]
fn stale_and_absent_replicas_are_repaired_once() {
    let mut op = op(3);
    respond(&mut op, ME, ReadOutcome::Record(Record::default()));
    holds(&mut op, N2, 6);
    holds(&mut op, N3, 5);
    assert_eq!(take_repairs(&mut op), [(ME, true, vec![6]), (N3, false, vec![6])]);
    assert_eq!(take_repairs(&mut op), []);
}

#[test]
fn a_newer_late_answer_repairs_the_owners_of_the_quorum() {
    let mut op = op(2);
    op.hedge();
    holds(&mut op, ME, 5);
    digest(&mut op, N2, 6);
    holds(&mut op, N3, 5);
    assert_eq!(take_repairs(&mut op), [], "the record of node 2 is still in flight");
    op.answered_late(N2, ReadOutcome::Record(record(6)));
    assert_eq!(take_repairs(&mut op), [(ME, false, vec![6]), (N3, false, vec![6])]);
}

/// Read repair must not delete an old version whose replacement may be lost in transit. Each version travels in its own
/// message, so the dots to delete go only to an owner that lacks just one.
#[test]
fn superseded_dots_are_sent_with_the_last_missing_version() {
    let mut op = ReadOp::new(key("k"), [ME, N2, N3], 3, formed(1, (1, 1, 1)).keyspaces[&CARTS].policy());
    let old = version(1, 5, Hlc(5), Some("old"));
    let (one, two) = (version(2, 6, Hlc(6), Some("one")), version(3, 7, Hlc(7), Some("two")));
    let superseded: Context = [old.dot].into_iter().collect();
    let mut merged = Record::of(one.clone()).with_superseded(&superseded);
    merged.insert(two.clone());
    let mut half = Record::of(old.clone());
    half.insert(one.clone());
    for (node, record) in [(ME, merged), (N2, Record::of(old)), (N3, half)] {
        respond(&mut op, node, ReadOutcome::Record(record));
    }
    let repair = |owner, versions, superseded| Repair { owner, absent: false, versions, superseded };
    let expected = [repair(N2, vec![one, two.clone()], Context::default()), repair(N3, vec![two], superseded)];
    assert_eq!(op.repairs(&FakeResolver::Work), expected);
}

#[test]
fn tombstones_and_expired_versions_are_repaired_unchanged() {
    let mut op = op(2);
    let mut expired = version(1, 1, Hlc(5), Some("v"));
    expired.expires_ms = 1;
    respond(&mut op, ME, ReadOutcome::Record(Record::of(expired.clone())));
    respond(&mut op, N2, ReadOutcome::Record(Record::default()));
    assert_eq!(
        op.repairs(&FakeResolver::Work),
        [Repair { owner: N2, absent: true, versions: vec![expired], superseded: Context::default() }]
    );
    let deleted = version(3, 1, Hlc(6), None);
    op.answered_late(N3, ReadOutcome::Record(Record::of(deleted.clone())));
    let repairs = op.repairs(&FakeResolver::Work);
    assert!(repairs.len() == 2 && repairs.iter().all(|r| r.versions == [deleted.clone()]), "{repairs:?}");
}
