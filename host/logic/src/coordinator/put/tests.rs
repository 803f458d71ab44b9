//! Tests of the write state machine, which feed it one answer at a time.

use super::*;
use crate::cluster::Owners;
use crate::model::context::Context;
use crate::model::id::{Dot, Key, KeyspaceId};
use crate::model::kind::KeyspaceKind;
use crate::model::version::Lineage;
use crate::port::{Durability, ResolverHash, Role};
use crate::protocol::answer::Answer;

fn op(needed: u8) -> WriteOp {
    op_for(ReplicaSet { needed: [needed; 2], ..three() })
}

fn three() -> ReplicaSet {
    ReplicaSet { owners: (1..=3).map(NodeId).collect(), needed: [2; 2], ordering: [2; 2], ..ReplicaSet::default() }
}

fn op_for(replicas: ReplicaSet) -> WriteOp {
    let key = Key { keyspace: KeyspaceId(1), partition_key: Bytes::from_static(b"k"), sort_key: Bytes::new() };
    let version = Version {
        dot: Dot { counter: 1, ..Dot::default() },
        written: Hlc(9),
        epoch: Epoch(1),
        expires_ms: 0,
        digest: 0,
        value: None,
        lineage: Lineage::NONE,
        trail: None,
    };
    let policy = Policy::new(KeyspaceKind::LastWriteWins, ResolverHash::NONE, Role::Resolver);
    let request = Request::new(Operation::Delete { key: key.clone() });
    WriteOp::new(
        Write::new(key, version, Context::default(), WriteOrigin::Client, Durability::Sync),
        &request,
        replicas,
        policy,
    )
}

#[test]
fn a_write_succeeds_when_w_distinct_owners_acknowledge() {
    let mut op = op(2);
    assert_eq!(op.answered(NodeId(1), &WriteOutcome::Stored), WriteStep::Wait);
    assert_eq!(op.answered(NodeId(1), &WriteOutcome::Stored), WriteStep::Wait);
    assert_eq!(op.answered(NodeId(9), &WriteOutcome::Stored), WriteStep::Wait);
    let done = op.answered(NodeId(3), &WriteOutcome::Stored);
    assert_eq!(
        done,
        WriteStep::Done(Ok(Answer::Written {
            written: Hlc(9),
            revision: None,
            acks: 2,
            hints: 0,
            context: None,
            is_overruled: false
        }))
    );
}

#[test]
fn a_stale_timestamp_is_not_an_acknowledgement() {
    let mut op = op(2);
    op.answered(NodeId(1), &WriteOutcome::Stored);
    let stale = WriteOutcome::StaleTimestamp { latest: Hlc(50) };
    assert_eq!(op.answered(NodeId(2), &stale), WriteStep::Retimestamp { above: Hlc(50) });
    let version = Version { written: Hlc(51), ..op.write.version.clone() };
    op.restart(version, three());
    assert_eq!(op.unanswered().count(), 3, "acks of the first attempt do not count for the second");
}

#[test]
fn a_failed_write_reports_its_acknowledgements_and_refusals() {
    let mut op = op(3);
    op.answered(NodeId(1), &WriteOutcome::Stored);
    let WriteStep::Done(Err(error)) = op.answered(NodeId(2), &WriteOutcome::Refused(Refused::DiskFull)) else {
        panic!("W=3 must fail after one refusal");
    };
    let text = error.to_string();
    assert!(text.contains("1 of 3 owners stored") && text.contains("disk is full"), "{text}");
}

#[test]
fn the_error_for_too_many_siblings_explains_how_to_resolve_them() {
    for (causal, way) in [(true, "with the context of that answer"), (false, "mks plugin alter NAME --release")] {
        let mut op = op(2);
        op.policy.kind = if causal { KeyspaceKind::Siblings } else { KeyspaceKind::LastWriteWins };
        let refused = WriteOutcome::Refused(Refused::TooManySiblings);
        op.answered(NodeId(1), &refused);
        let WriteStep::Done(Err(error)) = op.answered(NodeId(2), &refused) else {
            panic!("two refusals must fail W=2")
        };
        assert!(error.to_string().contains(way), "{error}");
    }
}

fn sloppy() -> WriteOp {
    let fallbacks = vec![(NodeId(4), 16), (NodeId(5), 17), (NodeId(1), 0)];
    op_for(ReplicaSet { fallbacks, ..three() })
}

fn is_reachable(node: NodeId) -> bool {
    ![2, 3].contains(&node.0)
}

#[test]
fn only_as_many_fallbacks_are_chosen_as_the_quorum_needs() {
    let mut op = sloppy();
    assert_eq!(op.choose_fallbacks(|_| true), [], "all owners are reachable");
    assert_eq!(op.choose_fallbacks(is_reachable), [(NodeId(4), NodeId(2))]);
    assert_eq!(op.choose_fallbacks(is_reachable), [], "the hint is already in flight");
    assert_eq!(op.unanswered_fallbacks().collect::<Vec<_>>(), [(NodeId(4), NodeId(2))]);
    assert_eq!(op.answered(NodeId(4), &WriteOutcome::Stored), WriteStep::Wait);
    let done = op.answered(NodeId(1), &WriteOutcome::Stored);
    assert_eq!(
        done,
        WriteStep::Done(Ok(Answer::Written {
            written: Hlc(9),
            revision: None,
            acks: 1,
            hints: 1,
            context: None,
            is_overruled: false
        }))
    );
    assert_eq!(op.owners_needing_hints().collect::<Vec<_>>(), [NodeId(3)], "node 2 already has a hint");
}

#[test]
fn fallbacks_replace_slow_and_refusing_owners_until_none_is_left() {
    let mut op = sloppy();
    op.mark_owners_overdue();
    op.answered(NodeId(1), &WriteOutcome::Stored);
    assert_eq!(op.choose_fallbacks(|_| true), [(NodeId(4), NodeId(2))]);
    let full = WriteOutcome::Refused(Refused::HintsFull);
    assert_eq!(op.answered(NodeId(4), &full), WriteStep::Wait);
    assert_eq!(op.choose_fallbacks(|_| true), [(NodeId(5), NodeId(2))]);
    assert_eq!(op.answered(NodeId(5), &full), WriteStep::Wait, "the owners may still answer");
    assert_eq!(op.choose_fallbacks(|_| true), []);
    op.answered(NodeId(2), &WriteOutcome::Refused(Refused::Busy));
    let WriteStep::Done(Err(error)) = op.answered(NodeId(3), &WriteOutcome::Refused(Refused::Busy)) else {
        panic!("the write must fail when no node is left");
    };
    assert!(error.to_string().contains("its hints for other nodes"), "{error}");
}

#[test]
fn an_owner_and_its_fallback_count_as_one_acknowledgement() {
    let mut op = sloppy();
    op.choose_fallbacks(is_reachable);
    assert_eq!(op.answered(NodeId(4), &WriteOutcome::Stored), WriteStep::Wait);
    assert_eq!(op.answered(NodeId(2), &WriteOutcome::Stored), WriteStep::Wait, "both nodes fill the same slot");
    assert_eq!(op.holders(), 1);
}

#[test]
fn an_answer_from_a_fallback_that_was_not_chosen_is_ignored() {
    let mut op = sloppy();
    for node in [4, 5, 9] {
        assert_eq!(op.answered(NodeId(node), &WriteOutcome::Stored), WriteStep::Wait);
    }
    assert_eq!(op.holders(), 0);
}

/// The replicas of a partition that moves from nodes 1, 2, 3 to nodes 1, 2, 4.
fn moving() -> ReplicaSet {
    let (old, next) = ([1, 2, 3].map(NodeId), [1, 2, 4].map(NodeId));
    ReplicaSet::of(Owners { read: &old, old: &old, next: Some(&next), r: 2, w: [2; 2] }, None)
}

#[test]
fn a_write_to_a_moving_partition_needs_quorums_of_old_and_new_owners() {
    let ack = |op: &mut WriteOp, node| op.answered(NodeId(node), &WriteOutcome::Stored);
    let mut op = op_for(moving());
    assert_eq!(op.owners[..], [1, 2, 3, 4].map(NodeId));
    assert_eq!((ack(&mut op, 1), ack(&mut op, 3)), (WriteStep::Wait, WriteStep::Wait), "only one new owner has it");
    assert!(matches!(ack(&mut op, 4), WriteStep::Done(Ok(Answer::Written { acks: 3, .. }))));
    let mut both = op_for(moving());
    ack(&mut both, 1);
    assert!(matches!(ack(&mut both, 2), WriteStep::Done(Ok(Answer::Written { acks: 2, .. }))));
    let mut lost = op_for(moving());
    let full = WriteOutcome::Refused(Refused::DiskFull);
    assert_eq!(lost.answered(NodeId(3), &full), WriteStep::Wait);
    assert!(matches!(lost.answered(NodeId(2), &full), WriteStep::Done(Err(_))), "only one old owner is left");
}

#[test]
fn a_fallback_prefers_an_owner_that_counts_in_both_quorums() {
    let mut op = op_for(ReplicaSet { fallbacks: vec![(NodeId(7), 16), (NodeId(8), 17)], ..moving() });
    op.answered(NodeId(1), &WriteOutcome::Stored);
    let is_reachable = |node: NodeId| ![2, 3, 4].contains(&node.0);
    assert_eq!(op.choose_fallbacks(is_reachable), [(NodeId(7), NodeId(2))], "node 2 is an old and a new owner");
}

#[test]
fn a_write_that_a_majority_stored_keeps_its_timestamp() {
    let mut op = op(3);
    let stale = WriteOutcome::StaleTimestamp { latest: Hlc(50) };
    op.answered(NodeId(1), &WriteOutcome::Stored);
    assert!(!op.is_ordered());
    op.answered(NodeId(2), &WriteOutcome::Stored);
    assert!(op.is_ordered());
    assert_eq!(op.answered(NodeId(3), &stale), WriteStep::Merge, "the newer write must stay the winner");
    let done = op.answered(NodeId(3), &WriteOutcome::Stored);
    assert_eq!(
        done,
        WriteStep::Done(Ok(Answer::Written {
            written: Hlc(9),
            revision: None,
            acks: 3,
            hints: 0,
            context: None,
            is_overruled: false
        }))
    );
}

#[test]
fn a_write_gets_a_new_timestamp_if_an_older_release_cannot_merge_it() {
    let mut op = op(3);
    let stale = WriteOutcome::StaleTimestamp { latest: Hlc(50) };
    for node in [1, 2] {
        op.answered(NodeId(node), &WriteOutcome::Stored);
    }
    let steps = (0..=MERGES_MAX).map(|_| op.answered(NodeId(3), &stale)).collect::<Vec<_>>();
    assert_eq!(steps.iter().filter(|next| **next == WriteStep::Merge).count(), usize::from(MERGES_MAX));
    assert_eq!(steps.last(), Some(&WriteStep::Retimestamp { above: Hlc(50) }));
}

#[test]
fn a_timestamp_is_final_when_its_owners_overlap_every_write_quorum() {
    let owners = [1, 2, 3].map(NodeId);
    let ordering =
        |w| ReplicaSet::of(Owners { read: &owners, old: &owners, next: None, r: 2, w: [w; 2] }, Some(3)).ordering;
    assert_eq!([1, 2, 3].map(|w| ordering(w)[0]), [3, 2, 2], "with W=1, any single owner may hold a write");
    // While the partition moves, a write's timestamp is final only once a majority of the old owners and a majority of
    // the new owners have acknowledged.
    let mut op = op_for(ReplicaSet { needed: [3; 2], ..moving() });
    for node in [1, 3] {
        op.answered(NodeId(node), &WriteOutcome::Stored);
    }
    assert!(!op.is_ordered(), "only one new owner has it");
    op.answered(NodeId(4), &WriteOutcome::Stored);
    assert!(op.is_ordered());
}

#[test]
fn fallbacks_do_not_make_a_timestamp_final() {
    let mut op = op_for(ReplicaSet { needed: [3; 2], fallbacks: vec![(NodeId(4), 16), (NodeId(5), 17)], ..three() });
    op.choose_fallbacks(is_reachable);
    for node in [1, 4, 5] {
        op.answered(NodeId(node), &WriteOutcome::Stored);
    }
    assert!(!op.is_ordered());
}

#[test]
fn only_the_home_region_orders_a_write_for_all_regions() {
    let owners: Vec<NodeId> = (1..=6).map(NodeId).collect();
    let table = |owners| Owners { read: owners, old: owners, next: None, r: 2, w: [2; 2] };
    let replicas =
        ReplicaSet::of(table(&owners[..3]), None).with_other_regions(table(&owners)).counting(table(&owners));
    let mut op =
        op_for(ReplicaSet { spread: Spread { regions: [0b111, 0b111_000, 0, 0, 0], ..replicas.spread }, ..replicas });
    assert_eq!(op.answered(NodeId(1), &WriteOutcome::Stored), WriteStep::Wait);
    assert_eq!(op.deferred_owners(), &owners[3..]);
    assert_eq!(op.answered(NodeId(2), &WriteOutcome::Stored), WriteStep::Wait);
    assert!(op.is_ordered() && op.deferred_owners().is_empty());
    assert_eq!(op.answered(NodeId(4), &WriteOutcome::Stored), WriteStep::Wait);
    assert!(matches!(op.answered(NodeId(6), &WriteOutcome::Stored), WriteStep::Done(Ok(_))));
}

#[test]
fn only_owners_that_know_the_latest_delete_count_and_the_others_get_the_put_again() {
    let (mut op, informed) = (op(2), WriteOutcome::StoredAfter(KnownDelete { erases: true, at: Hlc(5) }));
    assert_eq!(op.answered(NodeId(1), &WriteOutcome::Stored), WriteStep::Wait);
    assert_eq!(op.answered(NodeId(2), &informed), WriteStep::Wait);
    assert_eq!(op.take_uninformed()[..], [NodeId(1)]);
    assert!(op.is_ordered(), "a majority has accepted the timestamp");
    assert_eq!(op.answered(NodeId(3), &WriteOutcome::Stored), WriteStep::Wait);
    assert_eq!((&op.take_uninformed()[..], op.write.version.lineage.cutoff), (&[NodeId(3)][..], Hlc(5)));
    assert!(matches!(op.answered(NodeId(1), &informed), WriteStep::Done(Ok(_))));
}

#[test]
fn a_put_needs_no_second_round_if_all_owners_know_the_delete() {
    let (mut op, informed) = (op(2), WriteOutcome::StoredAfter(KnownDelete { erases: true, at: Hlc(5) }));
    assert_eq!(op.answered(NodeId(1), &informed), WriteStep::Wait);
    assert!(matches!(op.answered(NodeId(2), &informed), WriteStep::Done(Ok(_))));
    assert!(op.take_uninformed().is_empty());
}
