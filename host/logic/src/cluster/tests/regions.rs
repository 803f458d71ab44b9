//! Regions in the epoch log: their places in the ring, their quorums, their removal, and their voters.

use super::change::{accept, apply, complete, hold_all, leave};
use super::*;
use crate::model::id::RegionId;
use alloc::collections::BTreeSet;

const DEFAULT_ID: KeyspaceId = KeyspaceId(1);
const CARTS: KeyspaceId = KeyspaceId(2);
const EU: RegionId = RegionId(1);
const US: RegionId = RegionId(2);
const FIRST: PartitionId = PartitionId(0);

pub(super) fn ids(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

pub(super) fn add_as(name: &str, nodes: &[u64], is_witness: bool, copies: Option<u8>) -> Entry {
    Entry::Region { change: RegionChange::Add { name: name.into(), nodes: ids(nodes), is_witness, copies }, seen: None }
}

pub(super) fn add(name: &str, nodes: &[u64]) -> Entry {
    add_as(name, nodes, false, None)
}

fn remove(name: &str, dead: bool) -> Entry {
    Entry::Region { change: RegionChange::Remove { name: name.into(), dead }, seen: None }
}

fn create_linearizable(n: u8) -> Entry {
    let plain = keyspace("locks", n, n / 2 + 1, n / 2 + 1);
    let keyspace = Keyspace { mode: KeyspaceMode::Linearizable, durability: Durability::Sync, ..plain };
    Entry::CreateKeyspace { keyspace }
}

fn begin_due(state: &mut State) {
    let entry = state.due().expect("a change is due");
    apply(state, &[entry]);
}

fn complete_all(state: &mut State) {
    while state.has_due() {
        begin_due(state);
        complete(state);
    }
}

/// Nodes 1 to 3 own the data, and 4 to 10 have joined.
fn without_regions() -> State {
    let mut state = State { level: LEVEL, ..formed() };
    apply(&mut state, &Vec::from_iter((4..=10).map(|node| open(node, u128::from(node) * 10))));
    state
}

/// The regions `eu` (1 to 3) and `us` (4 to 6), the witness region of node 7, and the keyspace `carts` with `n` owners.
pub(super) fn two_regions(n: u8) -> State {
    let mut state = without_regions();
    apply(&mut state, &[add("eu", &[]), add("us", &[4, 5, 6]), add_as("tie", &[7], true, None)]);
    complete_all(&mut state);
    apply(&mut state, &[create("carts", n, 2, 2)]);
    state
}

fn set(nodes: &[NodeId]) -> BTreeSet<NodeId> {
    nodes.iter().copied().collect()
}

fn gainers(state: &State) -> BTreeSet<NodeId> {
    state.change.iter().flat_map(|change| change.waits.values().flatten()).copied().collect()
}

#[test]
fn a_new_region_widens_the_ring_and_moves_nothing() {
    let mut state = without_regions();
    let before = state.ring.clone().unwrap();
    apply(&mut state, &[add("eu", &[]), add("us", &[4, 5, 6]), add_as("tie", &[7], true, None)]);
    begin_due(&mut state);
    assert_eq!((&state.change, state.ring_width()), (&None, 6));
    for (partition, row) in state.ring.as_ref().unwrap().iter() {
        assert_eq!((&row[..3], set(&row[3..])), (before.owners(partition, 3), ids(&[4, 5, 6])));
    }
}

#[test]
fn a_refused_leave_advises_to_remove_the_region_only_if_that_is_allowed() {
    let mut state = two_regions(6);
    let advises_removal =
        |state: &State| state.check_may_leave(NodeId(1), false).unwrap_err().to_string().contains("remove the region");
    assert!(advises_removal(&state));
    apply(&mut state, &[remove("us", false)]);
    assert!(!advises_removal(&state));
}

#[test]
fn the_plan_for_a_third_region_counts_only_its_copies() {
    let mut state = two_regions(6);
    apply(&mut state, &[add("ap", &[8, 9, 10])]);
    complete_all(&mut state);
    let plan = state.plan_keyspace(&Keyspace { n: 9, ..state.keyspaces[&CARTS].clone() }).unwrap();
    assert_eq!(plan.moved, 3 * plan.partitions);
    assert_eq!(set(&plan.moves[0].gains), ids(&[8, 9, 10]));
}

#[test]
fn the_plan_of_a_removal_counts_only_new_copies() {
    let mut state = two_regions(6);
    let plan =
        |state: &State, name: &str, dead| state.plan_region(&RegionChange::Remove { name: name.into(), dead }).unwrap();
    let run = plan(&state, "us", false);
    assert_eq!((run.plan.moved, run.plan.lost, run.entering), (0, [].into(), vec![]));

    apply(&mut state, &[add("ap", &[8, 9, 10])]);
    complete_all(&mut state);
    let (ap, partitions) = (RegionId(4), state.partitions().count() as u32);
    let run = plan(&state, "eu", false);
    assert_eq!((run.plan.moved, run.entering), (6 * partitions, vec![(DEFAULT_ID, US), (CARTS, ap)]));
    let run = plan(&state, "eu", true);
    assert_eq!((run.plan.moved, run.entering), (3 * partitions, vec![(CARTS, ap)]));
    assert_eq!(run.plan.lost, [(DEFAULT_ID, partitions)].into());
}

#[test]
fn a_plan_reports_a_loss_only_if_no_region_has_a_living_owner() {
    let mut state = two_regions(6);
    let partitions = state.partitions().count() as u32;
    let replacements =
        [1, 2, 3].map(|node| ChangeRequest::Replace { gone: NodeId(node), by: NodeId(node + 7), dead: true });
    assert_eq!(state.plan(&replacements).unwrap().lost, [(DEFAULT_ID, partitions)].into());

    apply(&mut state, &replacements.map(|request| Entry::Change { request, seen: None }));
    begin_due(&mut state);
    let lost_with_us =
        |state: &State| state.plan_region(&RegionChange::Remove { name: "us".into(), dead: true }).unwrap().plan.lost;
    assert_eq!(lost_with_us(&state), [(CARTS, partitions)].into(), "the new nodes have fetched nothing yet");
    hold_all(&mut state);
    assert_eq!(lost_with_us(&state), [].into());
}

#[test]
fn the_plan_of_a_removal_lists_the_nodes_that_its_changes_wait_for() {
    for wide in [3, 6, 9].into_iter().flat_map(|n| [create("wide", n, 2, 2), create_linearizable(n)]) {
        let mut start = two_regions(3);
        apply(&mut start, &[add("ap", &[8, 9, 10])]);
        complete_all(&mut start);
        apply(&mut start, core::slice::from_ref(&wide));
        for name in ["eu", "us", "ap", "tie"] {
            let plan = start.plan_region(&RegionChange::Remove { name: name.into(), dead: false }).unwrap().plan;
            let planned: BTreeSet<NodeId> = (1..=10).map(NodeId).filter(|node| plan.fetched_by(*node) > 0).collect();
            let (mut state, mut awaited) = (start.clone(), BTreeSet::new());
            apply(&mut state, &[remove(name, false)]);
            while state.has_due() {
                begin_due(&mut state);
                awaited.extend(gainers(&state));
                complete(&mut state);
            }
            assert_eq!(planned, awaited, "{wide:?}, without {name}");
        }
    }
}

#[test]
fn members_outside_of_the_first_region_hand_over_their_data() {
    let mut state = without_regions();
    apply(&mut state, &[accept(4), accept(5), alter(DEFAULT_KEYSPACE, 5, 3, 3)]);
    complete_all(&mut state);
    apply(&mut state, &[alter(DEFAULT_KEYSPACE, 2, 2, 2)]);
    complete_all(&mut state);
    apply(&mut state, &[add("eu", &[1, 2]), add("us", &[3, 4])]);
    check_refusal("the ring has no regions yet", &state, &create("carts", 4, 2, 2), Why::Invalid("allows 1 to 2"));
    complete_all(&mut state);
    let row = state.owners(FIRST, RING_WIDTH_MAX);
    assert_eq!((set(&row[..2]), set(&row[2..])), (ids(&[1, 2]), ids(&[3, 4])));
    apply(&mut state, &[create("carts", 4, 2, 2)]);
}

#[test]
fn a_request_uses_the_owners_of_its_region_or_else_those_of_the_first() {
    let state = two_regions(6);
    let readers = |keyspace, home| set(state.owners_in(FIRST, keyspace, home).read);
    let (eu, us) = (ids(&[1, 2, 3]), ids(&[4, 5, 6]));
    assert_eq!(
        [EU, US, RegionId(3), RegionId::NONE].map(|home| readers(CARTS, home)),
        [&eu, &us, &eu, &eu].map(Clone::clone)
    );
    assert_eq!(readers(KeyspaceId(1), US), eu);
    assert_eq!(state.owners_of(FIRST, CARTS).read.len(), 6);
}

#[test]
fn a_linearizable_keyspace_needs_a_majority_of_all_regions() {
    let mut state = two_regions(3);
    apply(&mut state, &[create_linearizable(6)]);
    let owners = state.owners_in(FIRST, KeyspaceId(3), US);
    assert_eq!((owners.read.len(), owners.r, state.is_regional(KeyspaceId(3))), (6, 4, false));
}

#[test]
fn a_region_that_gains_a_keyspace_fetches_from_the_first_and_writes_to_both() {
    let mut state = two_regions(3);
    apply(&mut state, &[alter("carts", 6, 2, 2)]);
    begin_due(&mut state);
    assert_eq!(gainers(&state), ids(&[4, 5, 6]));
    assert!(state.source_tables(NodeId(4), FIRST).iter().all(|tables| set(tables.old) == ids(&[1, 2, 3])));
    let (eu, us) = (state.owners_in(FIRST, CARTS, EU), state.owners_in(FIRST, CARTS, US));
    assert_eq!((eu.next, set(us.read), us.next.map(set)), (None, ids(&[1, 2, 3]), Some(ids(&[4, 5, 6]))));
    hold_all(&mut state);
    let seen = |node| Entry::Seen { change: state.changes, node: NodeId(node) };
    let (others, enough) = ([4, 5, 6, 7, 1].map(seen), [seen(2)]);
    apply(&mut state, &others);
    assert!(state.change.is_some(), "two old owners could still answer a read");
    apply(&mut state, &enough);
    assert_eq!(state.change, None);
}

#[test]
fn a_move_within_a_region_waits_for_no_other_region() {
    let mut state = two_regions(6);
    apply(&mut state, &[add("us", &[8])]);
    begin_due(&mut state);
    assert_eq!(gainers(&state), ids(&[8]));
    hold_all(&mut state);
    for node in [4, 5, 6] {
        let _ = state.apply(&Entry::Seen { change: state.changes, node: NodeId(node) });
    }
    assert_eq!(state.change, None);
}

#[test]
fn a_removed_region_hands_its_keyspaces_to_the_others_and_then_leaves() {
    for (name, leaves, stays) in [("eu", [1, 2, 3], [4, 5, 6]), ("us", [4, 5, 6], [1, 2, 3])] {
        let mut state = two_regions(6);
        apply(&mut state, &[remove(name, false)]);
        let mut fetched = BTreeSet::new();
        while state.has_due() {
            begin_due(&mut state);
            fetched.extend(gainers(&state));
            complete(&mut state);
        }
        assert_eq!((fetched, set(state.owners(FIRST, RING_WIDTH_MAX))), (ids(&stays), ids(&stays)));
        assert_eq!(state.keyspaces[&CARTS].copies(), Copies::majority(3));
        apply(&mut state, &leaves.map(|node| Entry::Left { node: NodeId(node) }));
        assert_eq!((state.regions.named(name), state.regions.members.len()), (None, 4));
    }
}

#[test]
fn a_dead_region_goes_without_any_of_its_members() {
    let mut state = two_regions(6);
    apply(&mut state, &[remove("eu", false), remove("eu", true)]);
    while state.has_due() {
        begin_due(&mut state);
        assert_eq!(state.owners_in(FIRST, CARTS, US).all().len(), 3, "the requests of `us` need no other region");
        hold_all(&mut state);
    }
    assert_eq!((&state.change, state.regions.named("eu"), state.ring_width()), (&None, None, 3));
    assert!(ids(&[1, 2, 3]).iter().all(|node| state.removed.contains_key(node)));
}

#[test]
fn a_replacement_joins_the_region_of_the_dead_member() {
    let mut state = two_regions(6);
    let request = ChangeRequest::Replace { gone: NodeId(5), by: NodeId(8), dead: true };
    apply(&mut state, &[Entry::Change { request, seen: None }]);
    complete_all(&mut state);
    assert_eq!(set(state.owners_in(FIRST, CARTS, US).read), ids(&[4, 6, 8]));
}

#[test]
fn a_replacement_fetches_from_all_regions_if_a_write_quorum_of_its_own_has_died() {
    let sources = |dead: &[u64]| {
        let mut state = two_regions(6);
        let request = ChangeRequest::Replace { gone: NodeId(5), by: NodeId(8), dead: true };
        apply(&mut state, &[Entry::Change { request, seen: None }]);
        begin_due(&mut state);
        dead.iter().for_each(|node| state.members.get_mut(&NodeId(*node)).unwrap().state = MemberState::Dead);
        let tables = state.source_tables(NodeId(8), FIRST);
        tables.iter().flat_map(|tables| tables.old).copied().collect::<BTreeSet<_>>()
    };
    assert_eq!(sources(&[]), ids(&[4, 5, 6]));
    assert_eq!(sources(&[6]), ids(&[1, 2, 3, 4, 5, 6]));
}

#[test]
fn a_refused_request_names_its_cause_and_changes_nothing() {
    let (none, two) = (without_regions(), two_regions(6));
    let mut leaving = two.clone();
    apply(&mut leaving, &[remove("us", false)]);
    let mut one = none.clone();
    apply(&mut one, &[add("eu", &[])]);
    for (state, entry, cause) in [
        (&formed(), add("eu", &[]), "earlier release"),
        (&none, add("Europe", &[]), "can't be named"),
        (&none, add("all", &[]), "can't be named"),
        (&none, add_as("tie", &[4], true, None), "can't be a witness"),
        (&none, add_as("eu", &[], false, Some(2)), "lower its n"),
        (&none, add_as("eu", &[], false, Some(6)), "1 to 5 copies"),
        (&one, remove("eu", true), "the only one"),
        (&two, add("ap", &[8, 9]), "at least 3 members"),
        (&two, add("ap", &[6, 8, 9]), "can't change its region"),
        (&two, add_as("ap", &[8, 9], false, Some(2)), "has 3 copies"),
        (&two, add_as("us", &[8], true, None), "can't become a witness"),
        (&two, remove("ap", false), "no region"),
        (&two, accept(8), "has no region"),
        (&two, leave(4, false), "2 members for 3 copies"),
        (&two, create("more", 4, 2, 2), "a multiple"),
        (&two, alter("carts", 9, 2, 2), "at most 6"),
        (&two, alter("carts", 6, 4, 4), "one region"),
        (&leaving, remove("tie", false), "still being removed"),
        (&leaving, add("us", &[8]), "being removed"),
        (&leaving, alter("carts", 6, 2, 2), "at most 3"),
    ] {
        check_refusal(cause, state, &entry, Why::Invalid(cause));
    }
}

#[test]
fn a_ring_that_mixes_regions_is_refused() {
    let mut state = two_regions(3);
    apply(&mut state, &[add("us", &[8])]);
    let Some(Entry::Begin { requested_changes, ring }) = state.due() else { panic!("a ring is due") };
    let part = |region| ring.narrowed(3, |node| state.regions.of(node) == region);
    let swapped = Entry::Begin { requested_changes, ring: Ring::side_by_side(&[part(US), part(EU)]) };
    check_refusal("the order differs", &state, &swapped, Why::Invalid("in the order of the regions"));
}

#[test]
fn no_region_gets_the_majority_of_the_voters_if_there_are_three() {
    let voters = |state: &State| state.voters(&ids(&[1, 2, 3]), |_| true, |_| true);
    let mut state = without_regions();
    apply(&mut state, &[add("eu", &[]), add("us", &[4, 5, 6])]);
    assert_eq!(state.region_with_majority(&voters(&state)), Some(EU));
    apply(&mut state, &[add_as("tie", &[7], true, None)]);
    assert_eq!((voters(&state), state.region_with_majority(&voters(&state))), (ids(&[1, 2, 4, 5, 7]), None));

    let mut state = without_regions();
    apply(&mut state, &[add("eu", &[]), add_as("tie", &[7], true, None), add_as("far", &[8], true, None)]);
    assert_eq!(voters(&state), ids(&[1, 7, 8]));
}

#[test]
fn regions_keep_their_stored_bytes() {
    assert_eq!(postcard::from_bytes(&[33, 0, 2, b'e', b'u', 1, 4, 0, 1, 3, 0]), Ok(add_as("eu", &[4], false, Some(3))));
    assert_eq!(postcard::from_bytes(&[33, 1, 2, b'e', b'u', 1, 0]), Ok(remove("eu", true)));
    let mut state = without_regions();
    apply(&mut state, &[add("eu", &[]), add_as("t", &[7], true, None)]);
    let stored = [2, 1, 2, b'e', b'u', 0, 0, 2, 1, b't', 1, 0, 4, 1, 1, 2, 1, 3, 1, 7, 2, 3, 2];
    assert!(bytes_of_level_7(&state).ends_with(&stored));
    assert_eq!(postcard::from_bytes(&stored), Ok(state.regions));
}
