//! Claims about one write, answer by answer.

use super::*;
use crate::model::id::{Dot, KeyspaceId};
use crate::port::{ResolverHash, Role};

fn op(needed: u8) -> WriteOp {
    seated(Seats { needed: [needed; 2], ..three() })
}

fn three() -> Seats {
    Seats { owners: [1, 2, 3].map(NodeId).to_vec(), needed: [2; 2], ordering: [2; 2], ..Seats::default() }
}

fn seated(seats: Seats) -> WriteOp {
    let key = Key { keyspace: KeyspaceId(1), partition_key: Bytes::from_static(b"k"), sort_key: Bytes::new() };
    let version = Version {
        dot: Dot { counter: 1, ..Dot::default() },
        written: Hlc(9),
        epoch: Epoch(1),
        expires_ms: 0,
        digest: 0,
        value: None,
    };
    let policy = Policy { resolver: ResolverHash([0; 32]), causal: false, role: Role::Resolver };
    WriteOp::new(key, (version, Context::default()), seats, Durability::Sync, policy)
}

#[test]
fn w_distinct_owners_make_the_ack() {
    let mut op = op(2);
    assert_eq!(op.answered(NodeId(1), &WriteOutcome::Held), Next::Wait);
    assert_eq!(op.answered(NodeId(1), &WriteOutcome::Held), Next::Wait);
    assert_eq!(op.answered(NodeId(9), &WriteOutcome::Held), Next::Wait);
    let done = op.answered(NodeId(3), &WriteOutcome::Held);
    assert_eq!(done, Next::Done(Ok(Answer::Written { written: Hlc(9), acks: 2, hints: 0, context: None })));
}

#[test]
fn a_later_stamp_is_no_ack() {
    let mut op = op(2);
    op.answered(NodeId(1), &WriteOutcome::Held);
    let stale = WriteOutcome::StaleStamp { latest: Hlc(50) };
    assert_eq!(op.answered(NodeId(2), &stale), Next::Restamp { above: Hlc(50) });
    let version = Version { written: Hlc(51), ..op.version.clone() };
    op.again(version, three());
    assert_eq!(op.unanswered().count(), 3, "acks of the first attempt do not count for the second");
}

#[test]
fn a_lost_quorum_says_who_holds_it_and_why_not_more() {
    let mut op = op(3);
    op.answered(NodeId(1), &WriteOutcome::Held);
    let Next::Done(Err(error)) = op.answered(NodeId(2), &WriteOutcome::Refused(Refused::DiskFull)) else {
        panic!("two of three can't make three");
    };
    let text = error.to_string();
    assert!(text.contains("1 of 3 owners stored") && text.contains("disk is full"), "{text}");
}

#[test]
fn too_many_siblings_say_how_they_become_one() {
    for (causal, way) in [(true, "with the context of that answer"), (false, "mks plugin alter NAME --release")] {
        let mut op = op(2);
        op.policy.causal = causal;
        let refused = WriteOutcome::Refused(Refused::TooManySiblings);
        op.answered(NodeId(1), &refused);
        let Next::Done(Err(error)) = op.answered(NodeId(2), &refused) else { panic!("one of three can't make two") };
        assert!(error.to_string().contains(way), "{error}");
    }
}

fn sloppy() -> WriteOp {
    let stand_ins = vec![(NodeId(4), 16), (NodeId(5), 17), (NodeId(1), 0)];
    seated(Seats { stand_ins, ..three() })
}

fn away(node: NodeId) -> bool {
    ![2, 3].contains(&node.0)
}

#[test]
fn a_stand_in_is_called_only_for_what_the_quorum_lacks() {
    let mut op = sloppy();
    assert_eq!(op.call_stand_ins(|_| true), [], "all owners are there");
    assert_eq!(op.call_stand_ins(away), [(NodeId(4), NodeId(2))]);
    assert_eq!(op.call_stand_ins(away), [], "it is on its way");
    assert_eq!(op.unanswered_stand_ins().collect::<Vec<_>>(), [(NodeId(4), NodeId(2))]);
    assert_eq!(op.answered(NodeId(4), &WriteOutcome::Held), Next::Wait);
    let done = op.answered(NodeId(1), &WriteOutcome::Held);
    assert_eq!(done, Next::Done(Ok(Answer::Written { written: Hlc(9), acks: 1, hints: 1, context: None })));
    assert_eq!(op.owed().collect::<Vec<_>>(), [NodeId(3)], "whoever is stood in for is owed nothing more");
}

#[test]
fn late_and_unwilling_owners_are_stood_in_for_until_nobody_is_left() {
    let mut op = sloppy();
    op.mark_late();
    op.answered(NodeId(1), &WriteOutcome::Held);
    assert_eq!(op.call_stand_ins(|_| true), [(NodeId(4), NodeId(2))]);
    let full = WriteOutcome::Refused(Refused::HintsFull);
    assert_eq!(op.answered(NodeId(4), &full), Next::Wait);
    assert_eq!(op.call_stand_ins(|_| true), [(NodeId(5), NodeId(2))]);
    assert_eq!(op.answered(NodeId(5), &full), Next::Wait, "the owners may answer yet");
    assert_eq!(op.call_stand_ins(|_| true), []);
    op.answered(NodeId(2), &WriteOutcome::Refused(Refused::Busy));
    let Next::Done(Err(error)) = op.answered(NodeId(3), &WriteOutcome::Refused(Refused::Busy)) else {
        panic!("nobody is left");
    };
    assert!(error.to_string().contains("its hints for other nodes"), "{error}");
}

#[test]
fn the_owner_itself_takes_its_stand_ins_place_and_does_not_count_beside_it() {
    let mut op = sloppy();
    op.call_stand_ins(away);
    assert_eq!(op.answered(NodeId(4), &WriteOutcome::Held), Next::Wait);
    assert_eq!(op.answered(NodeId(2), &WriteOutcome::Held), Next::Wait, "one seat");
    assert_eq!(op.holders(), 1);
}

#[test]
fn a_node_that_was_not_asked_stands_in_for_nobody() {
    let mut op = sloppy();
    for node in [4, 5, 9] {
        assert_eq!(op.answered(NodeId(node), &WriteOutcome::Held), Next::Wait);
    }
    assert_eq!(op.holders(), 0);
}

/// Owned by 1, 2, 3 so far, and by 1, 2, 4 from now on.
fn moving() -> Seats {
    let (old, next) = ([1, 2, 3].map(NodeId), [1, 2, 4].map(NodeId));
    Seats::of(Tables { read: &old, old: &old, next: Some(&next), r: 2, w: [2; 2] }, None)
}

#[test]
fn while_a_partition_moves_each_table_has_its_own_quorum_and_a_node_in_both_counts_in_both() {
    let held = |op: &mut WriteOp, node| op.answered(NodeId(node), &WriteOutcome::Held);
    let mut op = seated(moving());
    assert_eq!(op.owners, [1, 2, 3, 4].map(NodeId));
    assert_eq!((held(&mut op, 1), held(&mut op, 3)), (Next::Wait, Next::Wait), "one of the next table");
    assert!(matches!(held(&mut op, 4), Next::Done(Ok(Answer::Written { acks: 3, .. }))));
    let mut both = seated(moving());
    held(&mut both, 1);
    assert!(matches!(held(&mut both, 2), Next::Done(Ok(Answer::Written { acks: 2, .. }))));
    let mut lost = seated(moving());
    let full = WriteOutcome::Refused(Refused::DiskFull);
    assert_eq!(lost.answered(NodeId(3), &full), Next::Wait);
    assert!(matches!(lost.answered(NodeId(2), &full), Next::Done(Err(_))), "the old table has 1 alone");
}

#[test]
fn whoever_stands_in_takes_the_seat_that_is_worth_most() {
    let mut op = seated(Seats { stand_ins: vec![(NodeId(7), 16), (NodeId(8), 17)], ..moving() });
    op.answered(NodeId(1), &WriteOutcome::Held);
    let away = |node: NodeId| ![2, 3, 4].contains(&node.0);
    assert_eq!(op.call_stand_ins(away), [(NodeId(7), NodeId(2))], "its seat is in both tables");
}

#[test]
fn what_a_majority_stored_keeps_its_timestamp() {
    let mut op = op(3);
    let stale = WriteOutcome::StaleStamp { latest: Hlc(50) };
    op.answered(NodeId(1), &WriteOutcome::Held);
    assert!(!op.is_ordered());
    op.answered(NodeId(2), &WriteOutcome::Held);
    assert!(op.is_ordered() && op.name().ordered);
    assert_eq!(op.answered(NodeId(3), &stale), Next::Merge, "the later write is newer: it stays above");
    let done = op.answered(NodeId(3), &WriteOutcome::Held);
    assert_eq!(done, Next::Done(Ok(Answer::Written { written: Hlc(9), acks: 3, hints: 0, context: None })));
}

#[test]
fn an_owner_of_an_earlier_release_can_not_merge_below_a_later_timestamp() {
    let mut op = op(3);
    let stale = WriteOutcome::StaleStamp { latest: Hlc(50) };
    for node in [1, 2] {
        op.answered(NodeId(node), &WriteOutcome::Held);
    }
    let said = (0..=MERGES_MAX).map(|_| op.answered(NodeId(3), &stale)).collect::<Vec<_>>();
    assert_eq!(said.iter().filter(|next| **next == Next::Merge).count(), usize::from(MERGES_MAX));
    assert_eq!(said.last(), Some(&Next::Restamp { above: Hlc(50) }));
}

#[test]
fn a_timestamp_is_final_when_no_earlier_write_can_have_been_missed() {
    let owners = [1, 2, 3].map(NodeId);
    let ordering = |w| Seats::of(Tables { read: &owners, old: &owners, next: None, r: 2, w: [w; 2] }, Some(3)).ordering;
    assert_eq!([1, 2, 3].map(|w| ordering(w)[0]), [3, 2, 2], "one replica may hold an acknowledged write alone");
    // Of two tables it takes a majority of each.
    let mut op = seated(Seats { needed: [3; 2], ..moving() });
    for node in [1, 3] {
        op.answered(NodeId(node), &WriteOutcome::Held);
    }
    assert!(!op.is_ordered(), "one of the next table");
    op.answered(NodeId(4), &WriteOutcome::Held);
    assert!(op.is_ordered());
}

#[test]
fn stand_ins_make_no_timestamp_final() {
    let mut op = seated(Seats { needed: [3; 2], stand_ins: vec![(NodeId(4), 16), (NodeId(5), 17)], ..three() });
    op.call_stand_ins(away);
    for node in [1, 4, 5] {
        op.answered(NodeId(node), &WriteOutcome::Held);
    }
    assert!(!op.is_ordered());
}
