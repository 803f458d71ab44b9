//! Tests of tombstone GC in the cluster state machine: when old writes are refused, and when GC watermarks advance.

use super::*;
use crate::model::time::Hlc;

const P0: PartitionId = PartitionId(0);
const N3: NodeId = NodeId(3);

/// A cluster of three nodes in epoch 20. Each node owns all partitions.
fn formed() -> State {
    let mut state = joined();
    let form = state.form_entry().expect("all have joined");
    state.apply(&form).map(drop).expect("the ring is valid");
    while state.epoch < Epoch(20) {
        state.apply(&Entry::Advance).map(drop).expect("the epoch advances");
    }
    state
}

fn drained(node: u64, epoch: u64, clock: u64) -> Entry {
    let watermark = Watermark { epoch: Epoch(epoch), clock: Hlc(clock) };
    Entry::Drained { node: NodeId(node), incarnation: Incarnation(1), watermark }
}

fn confirm(state: &State, node: u64, closed: u64) -> Entry {
    let (closed, changes) = (Epoch(closed), state.changes);
    Entry::Confirm { node: NodeId(node), closed, changes, partitions: vec![P0] }
}

fn must(state: &mut State, entries: impl IntoIterator<Item = Entry>) {
    for entry in entries {
        state.apply(&entry).unwrap_or_else(|refusal| panic!("{entry:?}: {refusal}"));
    }
}

fn refused(state: &mut State, entry: &Entry) {
    let before = state.clone();
    assert!(state.apply(entry).is_err(), "{entry:?}");
    assert_eq!(*state, before);
}

fn watermark(epoch: u64, clock: u64) -> Watermark {
    Watermark { epoch: Epoch(epoch), clock: Hlc(clock) }
}

#[test]
fn an_epoch_closes_at_the_lowest_clock_once_all_members_are_drained() {
    let mut state = formed();
    must(&mut state, [drained(1, 10, 100), drained(2, 10, 90)]);
    assert_eq!((state.closed(), state.undrained().collect::<Vec<_>>()), (Watermark::default(), vec![N3]));
    must(&mut state, [drained(3, 10, 95)]);
    assert_eq!(state.closed(), watermark(10, 90));
}

#[test]
fn a_clock_reported_for_a_later_epoch_does_not_count_for_an_earlier_one() {
    let mut state = formed();
    must(&mut state, [drained(1, 12, 300), drained(2, 10, 90), drained(3, 10, 95)]);
    // GC is at epoch 10, but node 1's lower bound on timestamps (300) holds only after epoch 12. So the watermark's
    // clock stays zero.
    assert_eq!(state.closed(), watermark(10, 0));
    must(&mut state, [drained(2, 12, 280), drained(3, 13, 400)]);
    assert_eq!(state.closed(), watermark(12, 95), "the report of n3 for epoch 10 counts");
}

#[test]
fn duplicate_early_and_outdated_drained_reports_are_refused() {
    let mut state = formed();
    must(&mut state, [drained(1, 10, 100)]);
    refused(&mut state, &drained(1, 10, 100));
    refused(&mut state, &drained(1, 9, 200));
    refused(&mut state, &drained(1, 19, 200));
    refused(&mut state, &drained(7, 10, 200));
    must(&mut state, [open(1, 12)]);
    refused(&mut state, &drained(1, 11, 200));
    assert_eq!(state.drained(NodeId(1)), watermark(10, 100), "the report of the previous process stays valid");
}

#[test]
fn closing_an_epoch_waits_for_joining_members_but_not_for_dead_ones() {
    let mut state = formed();
    must(&mut state, [open(4, 41), drained(1, 10, 100), drained(2, 10, 90), drained(3, 10, 95)]);
    assert_eq!(state.closed(), Watermark::default(), "n4 may coordinate writes as well");
    let request = ChangeRequest::Leave { node: NodeId(4), dead: true };
    must(&mut state, [Entry::Change { request, seen: None }]);
    assert_eq!(state.closed(), watermark(10, 90));
}

/// Three nodes in epoch 20, none of which still has a write in flight from epoch 10 or earlier.
fn closed() -> State {
    let mut state = formed();
    must(&mut state, [drained(1, 10, 100), drained(2, 10, 90), drained(3, 10, 95)]);
    state
}

#[test]
fn the_watermark_advances_when_all_owners_have_confirmed_the_partition() {
    let mut state = closed();
    let early = confirm(&state, 1, 11);
    refused(&mut state, &early);
    let entries = [confirm(&state, 1, 10), confirm(&state, 2, 10)];
    must(&mut state, entries.clone());
    refused(&mut state, &entries[0]);
    assert_eq!((state.watermark(P0), state.awaits(P0)), (watermark(0, 0), Awaited::Owners(vec![N3])));
    let last = confirm(&state, 3, 10);
    must(&mut state, [last]);
    assert_eq!((state.watermark(P0), state.watermark(PartitionId(1))), (watermark(10, 90), watermark(0, 0)));
    assert!(matches!(state.awaits(P0), Awaited::Drained(nodes) if nodes.len() == 3));
}

#[test]
fn the_slowest_owner_decides_the_watermark_of_a_partition() {
    let mut state = closed();
    let first = [confirm(&state, 1, 10), confirm(&state, 2, 10)];
    must(&mut state, first);
    must(&mut state, [drained(1, 11, 200), drained(2, 11, 210), drained(3, 11, 205)]);
    let late = [confirm(&state, 3, 11)];
    must(&mut state, late);
    assert_eq!(state.watermark(P0), watermark(10, 90));
    let others = [confirm(&state, 2, 11), confirm(&state, 1, 11)];
    must(&mut state, others);
    assert_eq!(state.watermark(P0), watermark(11, 200));
}

/// Builds a cluster that is moving data to a fourth member, and refuses writes from epochs up to 10. Also returns a
/// moving partition and its old and new owners.
fn moving() -> (State, PartitionId, Vec<NodeId>) {
    let mut state = closed();
    must(&mut state, [open(4, 41)]);
    must(&mut state, [Entry::Change { request: ChangeRequest::Accept { node: NodeId(4) }, seen: None }]);
    let moves = (0..16).map(PartitionId).find(|p| {
        let next = state.solve().expect("there is a next ring");
        next.owners(*p, 3).contains(&NodeId(4))
    });
    let partition = moves.expect("something moves");
    let confirm = Entry::Confirm { node: NodeId(1), closed: Epoch(10), changes: 0, partitions: vec![partition] };
    must(&mut state, [confirm]);
    let begin = state.due().expect("a change is due");
    must(&mut state, [begin]);
    let next = state.change.as_ref().expect("the change is running").next.owners(partition, 3);
    let mut all: Vec<NodeId> = state.owners(partition, 3).iter().chain(next).copied().collect();
    all.sort_unstable();
    all.dedup();
    (state, partition, all)
}

#[test]
fn a_change_voids_the_confirmations_of_moving_partitions() {
    let (mut state, partition, all) = moving();
    assert_eq!((state.awaits(partition), state.confirmed(partition, NodeId(1))), (Awaited::Change, Epoch(0)));
    let confirm = |changes| Entry::Confirm { node: NodeId(1), closed: Epoch(10), changes, partitions: vec![partition] };
    refused(&mut state, &confirm(0));
    refused(&mut state, &confirm(1));
    assert_eq!(state.leftovers(partition).collect::<Vec<_>>(), all);
}

#[test]
fn after_a_move_all_old_and_new_owners_must_report_rid_before_a_confirm() {
    let (mut state, partition, all) = moving();
    let rid = |node: NodeId, changes| Entry::Rid { node, changes };
    refused(&mut state, &rid(all[0], 1));
    let waits: Vec<PartitionId> = state.change.as_ref().unwrap().waits.keys().copied().collect();
    must(&mut state, [Entry::Hold { change: 1, node: NodeId(4), partitions: waits }]);
    for node in 1..=4 {
        if state.change.is_some() {
            must(&mut state, [Entry::Seen { change: 1, node: NodeId(node) }]);
        }
    }
    assert!(state.change.is_none());
    refused(&mut state, &rid(all[0], 0));
    let confirm = Entry::Confirm { node: NodeId(4), closed: Epoch(10), changes: 1, partitions: vec![partition] };
    refused(&mut state, &confirm);
    must(&mut state, all.iter().map(|node| rid(*node, 1)));
    assert!(matches!(state.awaits(partition), Awaited::Owners(_)));
    must(&mut state, [confirm]);
}

#[test]
fn the_clock_of_a_closed_epoch_is_kept_while_a_watermark_refers_to_it() {
    let mut state = closed();
    let all = [1, 2, 3].map(|node| confirm(&state, node, 10));
    must(&mut state, all);
    for epoch in 11..200 {
        while state.epoch.0 < epoch + 2 {
            must(&mut state, [Entry::Advance]);
        }
        must(&mut state, [1, 2, 3].map(|node| drained(node, epoch, 100 * epoch)));
    }
    assert_eq!((state.watermark(P0), state.closed()), (watermark(10, 90), watermark(199, 19_900)));
    let forgotten = confirm(&state, 1, 20);
    refused(&mut state, &forgotten);
}

fn drained_at(node: u64, epoch: u64, wall_ms: u64) -> Entry {
    Entry::DrainedAt { node: NodeId(node), incarnation: Incarnation(1), watermark: watermark(epoch, 0), wall_ms }
}

/// Makes all three members report to tombstone GC that their writes from two or more epochs ago have ended. `walls_ms`
/// holds their wall clocks.
fn close(state: &mut State, walls_ms: [u64; 3]) -> Option<Horizon> {
    let epoch = state.epoch.0 - 2;
    must(state, (1..).zip(walls_ms).map(|(node, wall_ms)| drained_at(node, epoch, wall_ms)));
    state.horizon(Epoch(epoch))
}

#[test]
fn no_epoch_has_a_purge_horizon_until_all_members_support_it() {
    let mut state = formed();
    refused(&mut state, &drained_at(1, 10, 5_000));
    must(&mut state, [drained(1, 10, 1), drained(2, 10, 1), drained(3, 10, 1)]);
    state.level = PURGE_LEVEL;
    assert!(close(&mut state, [0; 3]).is_some() && state.horizon(Epoch(10)).is_none());
    assert_eq!([10, 18, 19].map(|epoch| state.had_horizon(Epoch(epoch))), [false, true, true]);
}

#[test]
fn values_expire_by_the_slowest_clock_and_a_corrected_clock_moves_the_horizon_back() {
    let mut state = State { level: PURGE_LEVEL, ..formed() };
    let mut expired_ms = |walls_ms| {
        must(&mut state, [Entry::Advance]);
        close(&mut state, walls_ms).unwrap().expired_ms
    };
    assert_eq!(expired_ms([7_900, 9_000, u64::MAX]), 7_000);
    assert_eq!(expired_ms([900_000; 3]), 900_000);
    assert_eq!(expired_ms([900_000, 8_000, 900_000]), 8_000);
}

#[test]
fn the_causal_horizon_is_two_closings_behind() {
    let mut state = State { level: PURGE_LEVEL, ..formed() };
    let mut next = |epochs| {
        must(&mut state, std::iter::repeat_n(Entry::Advance, epochs));
        (state.epoch.0 - 2, close(&mut state, [0; 3]).unwrap().causal.0)
    };
    assert_eq!([1; 6].map(&mut next), [(19, 0), (20, 0), (21, 0), (22, 0), (23, 19), (24, 20)]);
    // After a jump of 100 epochs, the purge limit of causal keyspaces must lag behind: writes from those epochs may
    // still be in progress.
    assert_eq!([100, 1, 1, 2].map(&mut next), [(124, 22), (125, 22), (126, 24), (128, 124)]);
}

/// Pins the on-disk encoding of horizons, the limits up to which owners may purge deleted and expired records. Later
/// releases must still read this encoding.
#[test]
fn horizons_keep_their_stored_form() {
    assert_eq!(postcard::to_vec(&drained_at(2, 10, 300)).unwrap(), [29, 2, 1, 10, 0, 172, 2]);
    let mut state = State { level: PURGE_LEVEL, ..formed() };
    close(&mut state, [1_000; 3]);
    let stored = [18, 3, 1, 232, 7, 2, 232, 7, 3, 232, 7, 1, 18, 20, 0, 232, 7, 0];
    let later = (&state.backups, &state.backup_details, &state.validators, &state.regions);
    let later = postcard::to_vec(&later).unwrap();
    assert!(bytes_of_level_7(&state).ends_with(&[&stored[..], &later].concat()));
}
