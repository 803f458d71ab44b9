//! Tests of membership changes in the state machine alone, without moving data.

use super::*;
use crate::model::time::Hlc;

fn request(request: ChangeRequest) -> Entry {
    Entry::Change { request, seen: None }
}

pub(super) fn accept(node: u64) -> Entry {
    request(ChangeRequest::Accept { node: NodeId(node) })
}

pub(super) fn leave(node: u64, dead: bool) -> Entry {
    request(ChangeRequest::Leave { node: NodeId(node), dead })
}

pub(super) fn replace(gone: u64, by: u64, dead: bool) -> Entry {
    request(ChangeRequest::Replace { gone: NodeId(gone), by: NodeId(by), dead })
}

pub(super) fn apply(state: &mut State, entries: &[Entry]) {
    for entry in entries {
        state.apply(entry).unwrap_or_else(|refusal| panic!("{entry:?}: {refusal}"));
        check_invariants(state);
    }
}

pub(super) fn begin(state: &mut State) {
    let entry = state.begin_entry().expect("a change is due");
    apply(state, &[entry]);
}

/// Test helper: reports for each moving partition that its new owners have fetched it, by applying `Hold` entries.
pub(super) fn hold_all(state: &mut State) {
    while let Some(change) = state.change.clone().filter(|change| !change.waits.is_empty()) {
        let (partition, gainers) = change.waits.first_key_value().unwrap();
        let (change, node, partitions) = (change.id, gainers[0], vec![*partition]);
        apply(state, &[Entry::Hold { change, node, partitions }]);
    }
}

fn see_all(state: &mut State) {
    let members: Vec<NodeId> = state.members.keys().copied().collect();
    for node in members {
        if let Some(change) =
            state.change.as_ref().filter(|change| !change.seen.contains(&node)).map(|change| change.id)
        {
            apply(state, &[Entry::Seen { change, node }]);
        }
    }
}

pub(super) fn complete(state: &mut State) {
    hold_all(state);
    see_all(state);
    assert_eq!(state.change, None);
}

/// A cluster of four members that all own partitions.
fn four() -> State {
    let mut state = formed();
    apply(&mut state, &[open(4, 41), accept(4)]);
    begin(&mut state);
    complete(&mut state);
    state
}

#[test]
fn a_joining_node_gets_its_share_when_it_is_accepted() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41)]);
    assert_eq!((state.members[&NodeId(4)].state, state.begin_entry()), (MemberState::Joining, None));
    apply(&mut state, &[accept(4)]);
    let old = state.ring.clone().unwrap();
    begin(&mut state);
    let change = state.change.clone().unwrap();
    assert_eq!(change.moving, 12, "n4 gains three quarters of 16 partitions; no other node gains any");
    assert!(change.waits.values().all(|gainers| gainers == &[NodeId(4)]));
    assert_eq!(state.ring.as_ref(), Some(&old), "the old ring is in force");
    complete(&mut state);
    let ring = state.ring.unwrap();
    assert_eq!((ring.width(), ring.owned_by(NodeId(4), 3)), (3, 12));
}

#[test]
fn writes_need_both_rings_and_reads_follow_the_cutover() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41), accept(4)]);
    begin(&mut state);
    let change = state.change.clone().unwrap();
    let (&moving, still) = (change.waits.keys().next().unwrap(), (0..16).map(PartitionId));
    let still = still.into_iter().find(|p| change.is_cut(*p)).unwrap();
    let owners = state.owners_of(moving, KeyspaceId(1));
    assert_eq!((owners.read, owners.next), (owners.old, Some(change.next.owners(moving, 3))));
    assert_eq!(owners.all().len(), 4);
    assert_eq!(state.owners_of(still, KeyspaceId(1)).next, None, "an unmoved partition has no next owners");
    assert!(state.holds(NodeId(4), moving, 3) && !state.holds(NodeId(4), still, 3));
    apply(&mut state, &[Entry::Hold { change: change.id, node: NodeId(4), partitions: vec![moving] }]);
    let owners = state.owners_of(moving, KeyspaceId(1));
    assert_eq!(Some(owners.read), owners.next, "cut over: reads use the next ring, writes both");
    complete(&mut state);
    assert_eq!(state.owners_of(moving, KeyspaceId(1)).next, None);
}

#[test]
fn beginning_and_closing_a_change_each_advance_the_epoch_by_two() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41), accept(4)]);
    let before = state.epoch;
    begin(&mut state);
    assert_eq!(state.epoch.0, before.0 + 2, "an owner accepts its own epoch and the one before");
    let moving = state.epoch;
    hold_all(&mut state);
    assert_eq!(state.change.as_ref().unwrap().closing, Some(state.epoch));
    assert_eq!(state.epoch.0, moving.0 + 2);
    let id = state.change.as_ref().unwrap().id;
    apply(&mut state, &[Entry::Seen { change: id, node: NodeId(1) }]);
    assert!(state.change.is_some(), "two old owners could still answer a read of the old ring");
    apply(&mut state, &[Entry::Seen { change: id, node: NodeId(2) }]);
    assert_eq!(state.change, None);
}

#[test]
fn a_leaving_node_is_removed_only_after_it_has_transferred_its_data() {
    let mut state = four();
    apply(&mut state, &[leave(4, false)]);
    check_refusal("n4 owns partitions", &state, &Entry::Left { node: NodeId(4) }, Why::Order("still owns"));
    begin(&mut state);
    check_refusal("n4 owns partitions", &state, &Entry::Left { node: NodeId(4) }, Why::Order("still owns"));
    complete(&mut state);
    assert_eq!(state.members[&NodeId(4)].state, MemberState::Leaving);
    assert_eq!(state.ring.as_ref().unwrap().owned_by(NodeId(4), RING_WIDTH_MAX), 0);
    apply(&mut state, &[Entry::Advance.signed("n1", 1_000), Entry::Left { node: NodeId(4) }.signed("n4", 2_000)]);
    assert!(!state.members.contains_key(&NodeId(4)) && state.removed.contains_key(&NodeId(4)));
    apply(&mut state, &[Entry::Advance.signed("n1", 3_000)]);
    assert_eq!(state.left_by_ms(NodeId(4)), Some(2_000));
    check_removed(&state);
}

fn check_removed(state: &State) {
    let mut changed = state.clone();
    let refusal = changed.apply(&open(4, 42)).unwrap_err();
    assert_eq!(refusal, Refusal::Removed { node: NodeId(4) });
    assert_eq!(changed.apply(&accept(4)).unwrap_err(), Refusal::Removed { node: NodeId(4) });
}

#[test]
fn a_replacement_node_gets_the_partitions_of_the_dead_node() {
    let mut state = four();
    apply(&mut state, &[open(5, 51), replace(4, 5, true)]);
    let owned = state.ring.as_ref().unwrap().owned_by(NodeId(4), 3);
    begin(&mut state);
    let change = state.change.clone().unwrap();
    assert_eq!(change.moving as usize, owned, "only the partitions of n4 move");
    assert!(change.waits.values().all(|gainers| gainers == &[NodeId(5)]));
    complete(&mut state);
    check_removed(&state);
}

/// A member that was declared dead may still be running, and form a read quorum on the old ring with one live member.
/// So the ring change must wait until that live member has switched too.
#[test]
fn a_member_declared_dead_during_a_change_counts_as_silent() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41), accept(4)]);
    begin(&mut state);
    hold_all(&mut state);
    let change = state.change.clone().unwrap();
    assert!(change.closing.is_some());
    apply(&mut state, &[leave(1, true), Entry::Seen { change: change.id, node: NodeId(2) }]);
    assert!(state.change.is_some(), "1 and 3 could still answer a read");
    let mut alone = state.clone();
    apply(&mut state, &[Entry::Seen { change: change.id, node: NodeId(3) }]);
    assert_eq!(state.change, None);
    // The ring change waits for node 3 to confirm the switch to the new owners. If node 3 is declared dead instead, the
    // change also ends.
    alone.members.get_mut(&NodeId(3)).unwrap().state = MemberState::Dead;
    apply(&mut alone, &[Entry::Seen { change: change.id, node: NodeId(4) }]);
    assert_eq!(alone.change, None);
}

#[test]
fn requests_during_a_change_are_merged_into_the_next_change() {
    let mut state = four();
    apply(&mut state, &[open(5, 51), accept(5)]);
    begin(&mut state);
    apply(
        &mut state,
        &[open(6, 61), accept(6), request(ChangeRequest::Weight { node: NodeId(1), weight: 200 }), leave(2, false)],
    );
    assert_eq!(state.begin_entry(), None, "one change at a time");
    let late = Entry::Begin { requested_changes: state.requested_changes, ring: state.ring.clone().unwrap() };
    check_refusal("one change at a time", &state, &late, Why::Order("is running"));
    complete(&mut state);
    assert!(state.has_pending_requests());
    begin(&mut state);
    complete(&mut state);
    assert!(!state.has_pending_requests());
    let ring = state.ring.as_ref().unwrap();
    let owned = |node| ring.owned_by(NodeId(node), 3);
    assert_eq!((owned(2), owned(5) > 0, owned(6) > 0), (0, true, true));
    assert!(owned(1) > owned(5), "{} and {}", owned(1), owned(5));
}

#[test]
fn a_change_ends_early_if_a_new_owner_is_declared_dead() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41), accept(4)]);
    begin(&mut state);
    let change = state.change.clone().unwrap();
    let old = state.ring.clone().unwrap();
    let (&cut, _) = change.waits.first_key_value().unwrap();
    apply(&mut state, &[Entry::Hold { change: change.id, node: NodeId(4), partitions: vec![cut] }, leave(4, true)]);
    let closing = state.change.clone().unwrap();
    assert!(closing.closing.is_some() && closing.waits.len() == 11);
    let late = Entry::Hold { change: change.id, node: NodeId(4), partitions: change.waits.keys().copied().collect() };
    check_refusal("nothing more is cut over", &state, &late, Why::Order("closing"));
    see_all(&mut state);
    let ring = state.ring.clone().unwrap();
    for (p, _) in ring.iter() {
        let expected = if p == cut { change.next.owners(p, 3) } else { old.owners(p, 3) };
        assert_eq!(ring.owners(p, 3), expected);
    }
    assert!(state.members.contains_key(&NodeId(4)), "n4 owns the partition that was cut over");
    begin(&mut state);
    complete(&mut state);
    check_removed(&state);
    assert_eq!(state.ring.as_ref().unwrap().diff_of(&old, 3).count(), 0, "the old ring is restored");
}

#[test]
fn a_leaving_node_without_partitions_is_removed_on_its_own_report() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41), leave(4, false)]);
    assert_eq!(state.members[&NodeId(4)].state, MemberState::Leaving, "n4 may still keep hints");
    let mut dead = state.clone();
    apply(&mut dead, &[leave(4, true)]);
    check_removed(&dead);
    apply(&mut state, &[Entry::Left { node: NodeId(4) }]);
    check_removed(&state);
    assert!(state.begin_entry().is_some_and(|entry| matches!(entry, Entry::Begin { .. })));
    begin(&mut state);
    assert_eq!((state.change.as_ref(), state.has_pending_requests()), (None, false), "nothing had to move");
}

#[test]
fn a_leave_can_be_cancelled() {
    let mut state = four();
    let ring = state.ring.clone();
    apply(&mut state, &[leave(4, false), accept(4)]);
    begin(&mut state);
    assert_eq!((state.change.as_ref(), &state.ring), (None, &ring));
}

#[test]
fn invalid_change_requests_are_refused_with_the_reason() {
    let mut four = four();
    apply(&mut four, &[open(5, 51)]);
    let formed = formed();
    let stale = Entry::Change { request: ChangeRequest::Accept { node: NodeId(5) }, seen: Some(Epoch(1)) };
    let (zone, weight) = (
        |zone: &str| request(ChangeRequest::Zone { node: NodeId(1), zone: zone.into() }),
        |weight| request(ChangeRequest::Weight { node: NodeId(1), weight }),
    );
    let claims: &[(&str, &State, Entry, Why)] = &[
        ("three copies need three nodes", &formed, leave(3, false), Why::Invalid("n = 3 owners")),
        ("even if one is dead", &formed, leave(3, true), Why::Invalid("n = 3 owners")),
        ("n9 is no member", &four, leave(9, false), Why::NodeUnknown),
        ("n9 is no member", &four, accept(9), Why::NodeUnknown),
        ("n9 is no member", &four, replace(9, 5, true), Why::NodeUnknown),
        ("a living node is not replaced", &four, replace(4, 5, false), Why::Invalid("--force")),
        ("the replacement must be joining", &four, replace(4, 3, true), Why::Invalid("n3 is up")),
        ("a node can't replace itself", &four, replace(5, 5, true), Why::Invalid("replace itself")),
        ("a member is accepted once", &four, accept(4), Why::Order("full member")),
        ("the plan is old", &four, stale, Why::Stale),
        ("a weight is not zero", &four, weight(0), Why::Invalid("can't be 0")),
        ("a zone has no spaces", &four, zone("a b"), Why::Invalid("\"a b\"")),
        ("Hold needs a running change", &four, hold(7, 5), Why::Order("has ended")),
        ("Seen needs a running change", &four, Entry::Seen { change: 1, node: NodeId(1) }, Why::Order("has ended")),
        ("Left needs a leaving member", &four, Entry::Left { node: NodeId(1) }, Why::Order("not asked to leave")),
    ];
    for (claim, state, entry, why) in claims {
        check_refusal(claim, state, entry, *why);
    }
    assert!(
        four.apply(&Entry::Change { request: ChangeRequest::Accept { node: NodeId(5) }, seen: Some(four.epoch) })
            .is_ok()
    );
}

fn hold(change: u64, node: u64) -> Entry {
    Entry::Hold { change, node: NodeId(node), partitions: vec![PartitionId(0)] }
}

#[test]
fn a_begin_entry_must_match_the_latest_request_and_have_a_valid_ring() {
    let mut state = four();
    apply(&mut state, &[open(5, 51), accept(5)]);
    let early = state.begin_entry().unwrap();
    apply(&mut state, &[request(ChangeRequest::Weight { node: NodeId(5), weight: 50 })]);
    check_refusal("a ring for an earlier request", &state, &early, Why::Order("the latest one is"));
    let wrong = Entry::Begin { requested_changes: state.requested_changes, ring: state.ring.clone().unwrap() };
    check_refusal("the unchanged ring", &state, &wrong, Why::Invalid("its weight allows"));
    let solve = |width| Ring::solve(4, width, &state.candidates(), None).unwrap();
    let (wide, right) = (solve(4), solve(3));
    check_refusal(
        "too wide",
        &state,
        &Entry::Begin { requested_changes: state.requested_changes, ring: wide },
        Why::Invalid("has 4 owners"),
    );
    assert!(
        state.apply(&Entry::Begin { requested_changes: state.requested_changes, ring: right }).is_ok(),
        "any valid ring is accepted"
    );
}

#[test]
fn an_old_copy_of_a_data_directory_is_refused() {
    let mut state = formed();
    let opened = |admitted, epoch, since: &[u128]| {
        let mut entry = open(1, since[since.len() - 1]);
        if let Entry::Open { boot_ids, .. } = &mut entry {
            *boot_ids = BootIds { admitted: Some(admitted), epoch: Epoch(epoch), since: since.to_vec() };
        }
        entry
    };
    let is_refused = |state: &State, entry: &Entry| {
        assert_eq!(state.clone().apply(entry), Err(Refusal::RolledBack { node: NodeId(1) }), "{entry:?}");
    };
    // Node 1 starts five times, with boot ids 12 to 16. The cluster never accepts boots 13 and 14. The cluster accepts
    // boot 15, but the node restarts before it has stored that fact.
    apply(&mut state, &[opened(11, 0, &[12]), opened(12, 0, &[13, 14, 15]), opened(12, 0, &[13, 14, 15, 16])]);
    // The cluster must refuse a start from a backup. It detects one by the lack of the latest boot id, 16.
    for copy in [opened(11, 9, &[17]), opened(12, 9, &[13, 14, 15, 17]), opened(15, 9, &[18, 19, 20, 17])] {
        is_refused(&state, &copy);
    }
    // An old backup could bring deleted values back once their tombstones are purged. So after the node lets GC advance
    // to epoch 30, the cluster must refuse a restart from an earlier backup.
    state.epoch = Epoch(40);
    let watermark = Watermark { epoch: Epoch(30), clock: Hlc(1) };
    let incarnation = state.members[&NodeId(1)].incarnation;
    apply(&mut state, &[opened(12, 0, &[16]), Entry::Drained { node: NodeId(1), incarnation, watermark }]);
    is_refused(&state, &opened(16, 31, &[21]));
    apply(&mut state, &[opened(16, 32, &[21, 22]), opened(16, 32, &[21, 22, 23])]);
}

#[test]
fn a_restart_with_another_config_changes_neither_zone_nor_weight() {
    let mut state = four();
    let other = with(&open(1, 12), |_, zone, weight| (*zone, *weight) = ("z".into(), 7));
    apply(&mut state, &[other]);
    assert_eq!((state.members[&NodeId(1)].zone.as_str(), state.members[&NodeId(1)].weight), ("", 100));
}

#[test]
fn a_plan_counts_the_partitions_whose_owners_are_all_dead() {
    let mut state = four();
    apply(&mut state, &[create("single", 1, 1, 1), open(5, 51), open(6, 61)]);
    let (default, single) = (KeyspaceId(1), KeyspaceId(2));
    let lost =
        |state: &State, node, dead| state.plan(&[ChangeRequest::Leave { node: NodeId(node), dead }]).unwrap().lost;
    let owned_alone = state.ring.as_ref().unwrap().owned_by(NodeId(1), 1) as u32;
    assert_eq!(lost(&state, 1, false), [].into());
    assert_eq!(lost(&state, 1, true), [(single, owned_alone)].into());

    apply(&mut state, &[replace(1, 5, true)]);
    begin(&mut state);
    assert_eq!(lost(&state, 2, false), [].into(), "an earlier loss is not reported again");
    assert_eq!(lost(&state, 2, true).get(&default), None, "a third owner is left");
    apply(&mut state, &[replace(2, 6, true)]);
    assert_eq!(lost(&state, 3, true).get(&default), Some(&4), "node 4 owns 12 of 16");
}

#[test]
fn a_new_owner_that_dies_during_its_move_loses_nothing() {
    let mut state = formed();
    apply(&mut state, &[create("single", 1, 1, 1), open(4, 41), accept(4)]);
    begin(&mut state);
    hold_all(&mut state);
    assert!(state.partitions().any(|partition| state.owners_of(partition, KeyspaceId(2)).read == [NodeId(4)]));
    assert_eq!(state.plan(&[ChangeRequest::Leave { node: NodeId(4), dead: true }]).unwrap().lost, [].into());
}

#[test]
fn reads_return_to_the_old_owner_when_the_new_one_is_declared_dead() {
    let mut state = formed();
    apply(&mut state, &[create("single", 1, 1, 1), open(4, 41), accept(4)]);
    state.level = LEVEL;
    let old = state.ring.clone();
    begin(&mut state);
    let change = state.change.clone().unwrap();
    let cut = state.partitions().find(|partition| change.next.owners(*partition, 1) == [NodeId(4)]).unwrap();
    apply(&mut state, &[Entry::Hold { change: change.id, node: NodeId(4), partitions: vec![cut] }]);
    assert_eq!(state.owners_of(cut, KeyspaceId(2)).read, [NodeId(4)]);
    apply(&mut state, &[leave(4, true)]);
    assert_ne!(state.owners_of(cut, KeyspaceId(2)).read, [NodeId(4)]);
    see_all(&mut state);
    assert_eq!((&state.change, &state.ring), (&None, &old));
}

#[test]
fn a_plan_shows_what_moves_and_changes_nothing() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41)]);
    let before = state.clone();
    let plan = state.plan(&[ChangeRequest::Accept { node: NodeId(4) }]).unwrap();
    assert_eq!(state, before);
    assert_eq!((plan.epoch, plan.copies, plan.partitions, plan.moved, plan.slots), (state.epoch, 3, 12, 12, 48));
    let newcomer = plan.loads.iter().find(|load| load.node == NodeId(4)).unwrap();
    assert_eq!(*newcomer, Load { node: NodeId(4), before: 0, after: 12, gains: 12, loses: 0 });
    assert_eq!(plan.loads.iter().map(|load| load.loses).sum::<u32>(), 12);
    assert_eq!(
        state.plan(&[ChangeRequest::Leave { node: NodeId(9), dead: false }]),
        Err(Refusal::NodeUnknown { node: NodeId(9) })
    );
}

#[test]
fn the_history_records_each_change_and_its_author() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41).signed("n4", 1_000), accept(4).signed("ada", 2_000)]);
    begin(&mut state);
    complete(&mut state);
    apply(&mut state, &[Entry::Advance.signed("n1", 3_000), Entry::Advance.signed("n1", 4_000)]);
    let events: Vec<_> = state.history.iter().map(|e| (e.who.as_str(), e.what.as_str(), e.times)).collect();
    let tail = [
        ("n4", "n4 joined the cluster", 1),
        ("ada", "n4 was accepted, and gets its share of the data", 1),
        ("", "change 1 began: 12 partitions move", 1),
        ("", "change 1 ended", 1),
        ("n1", "periodic change of the epoch", 2),
    ];
    assert!(events.ends_with(&tail), "{events:?}");
    for i in 0..2 * HISTORY_MAX as u64 {
        let (node, weight) = (NodeId(1), 1 + i as u32 % 7);
        apply(&mut state, &[request(ChangeRequest::Weight { node, weight })]);
    }
    assert_eq!(state.history.len(), HISTORY_MAX);
    let twice = accept(4).signed("a", 1);
    let twice = Entry::Signed { who: "b".into(), at_ms: 2, entry: Box::new(twice) };
    check_refusal("signed once", &state, &twice, Why::Invalid("twice"));
    check_refusal("an invalid author", &state, &accept(4).signed("a\nb", 1), Why::Invalid("control"));
}
