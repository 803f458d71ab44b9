//! Tests of an N that follows the size of the cluster, in the state machine alone.

use super::change::{accept, apply, complete, leave};
use super::*;

const DEFAULT: KeyspaceId = KeyspaceId(1);
const OTHER: KeyspaceId = KeyspaceId(2);

/// A cluster that has formed with `nodes` members at `level`. The nodes up to 4 have joined it.
fn cluster(nodes: u64, level: u32) -> State {
    let mut first = found();
    if let Entry::Found { expect, .. } = &mut first {
        *expect = nodes as u32;
    }
    let mut state = State { level, ..after(&[first]) };
    for node in 1..=4 {
        apply(&mut state, &[open(node, 11)]);
        settle(&mut state);
    }
    state
}

/// Runs all changes that are due, and removes the members that have left.
fn settle(state: &mut State) {
    while let Some(entry) = state.due() {
        apply(state, &[entry]);
        complete(state);
    }
    for node in Vec::from_iter(state.members.keys().copied()) {
        let _ = state.apply(&Entry::Left { node });
    }
}

fn settled(mut state: State, entries: &[Entry]) -> State {
    apply(&mut state, entries);
    settle(&mut state);
    state
}

fn has(state: &State, id: KeyspaceId) -> (u8, u8, u8) {
    let Copies { n, r, w } = state.keyspaces[&id].copies();
    (n, r, w)
}

fn create_with(rule: CopiesRule, n: u8) -> Entry {
    let Copies { n, r, w } = Copies::majority(n);
    Entry::CreateWithRule { keyspace: keyspace("other", n, r, w), validator: None, rule }
}

#[test]
fn n_skips_two_and_rises_to_three() {
    let two = settled(cluster(1, LEVEL), &[create_with(CopiesRule::Follows { r: 1, w: 3 }, 1), accept(2)]);
    assert_eq!([DEFAULT, OTHER].map(|id| has(&two, id)), [(1, 1, 1); 2]);
    let plan = two.plan(&[ChangeRequest::Accept { node: NodeId(3) }]).unwrap();
    assert_eq!((plan.copies, plan.moved, &plan.changes_of_n[..]), (3, 32, &[(DEFAULT, 1, 3), (OTHER, 1, 3)][..]));
    let three = settled(two, &[accept(3)]);
    assert_eq!([DEFAULT, OTHER].map(|id| has(&three, id)), [(3, 2, 2), (3, 1, 3)]);
    assert_eq!(has(&settled(three, &[accept(4)]), DEFAULT), (3, 2, 2));
    assert_eq!(has(&settled(cluster(2, LEVEL), &[accept(3)]), DEFAULT), (3, 2, 2));
}

#[test]
fn no_owner_gives_up_a_copy_before_n_has_risen() {
    let replace =
        Entry::Change { request: ChangeRequest::Replace { gone: NodeId(3), by: NodeId(4), dead: true }, seen: None };
    let cases = [(3, None), (4, None), (3, Some(replace)), (4, Some(leave(4, false))), (4, Some(leave(4, true)))];
    for ((last, during_the_first_change), creates) in
        cases.into_iter().flat_map(|case| [(case.clone(), false), (case, true)])
    {
        let mut state = cluster(1, LEVEL);
        apply(&mut state, &Vec::from_iter((2..=last).map(accept)));
        let balanced = Entry::Begin { requested_changes: state.requested_changes, ring: state.solve().unwrap() };
        check_refusal("a balanced ring comes last", &state, &balanced, Why::Invalid("keep the present owners"));
        if let Some(request) = during_the_first_change {
            let begin = state.due().unwrap();
            apply(&mut state, &[begin, request]);
            assert!(state.awaited_new_owners().any(|node| node == NodeId(2)));
            complete(&mut state);
            if creates {
                // The member that must go has copies of this keyspace, and of no other.
                apply(&mut state, &[create_with(CopiesRule::DEFAULT, 3)]);
            }
        }
        while has(&state, DEFAULT).0 == 1 {
            let begin = state.due().unwrap();
            apply(&mut state, &[begin]);
            let next = &state.change.as_ref().expect("the change waits for the new owners").next;
            assert_eq!(next.owned_by(NodeId(1), 1), next.partitions());
            complete(&mut state);
        }
        settle(&mut state);
        let ring = state.ring.as_ref().unwrap();
        assert_eq!(ring.verify(state.partition_bits, &state.candidates()), Ok(()));
        assert!(ring.owned_by(NodeId(1), 1) <= ring.partitions().div_ceil(3));
    }
}

#[test]
fn a_plan_has_a_rise_that_is_requested_and_no_fall_from_an_n_that_was_never_reached() {
    let mut state = cluster(1, LEVEL);
    apply(&mut state, &[accept(2), accept(3)]);
    let begin = state.due().unwrap();
    apply(&mut state, &[begin]);
    let plan = state.plan(&[ChangeRequest::Replace { gone: NodeId(3), by: NodeId(4), dead: true }]).unwrap();
    assert_eq!((plan.copies, &plan.changes_of_n[..]), (3, &[(DEFAULT, 1, 3)][..]));
    let plan = state.plan(&[ChangeRequest::Leave { node: NodeId(3), dead: true }]).unwrap();
    assert_eq!((plan.copies, &plan.changes_of_n[..]), (1, &[][..]));
}

#[test]
fn a_chosen_n_stays_and_so_does_that_of_an_earlier_release() {
    let grow = [accept(2), accept(3)];
    let chosen = settled(cluster(1, LEVEL), &[create_with(CopiesRule::Chosen, 1)]);
    assert_eq!(has(&settled(chosen, &grow), OTHER), (1, 1, 1));

    let mut upgraded = settled(State { level: LEVEL, ..cluster(1, 8) }, &grow);
    assert_eq!((has(&upgraded, DEFAULT), upgraded.first_n()), ((1, 1, 1), 1));
    upgraded = settled(upgraded, &[create_with(CopiesRule::DEFAULT, 1)]);
    assert_eq!([DEFAULT, OTHER].map(|id| has(&upgraded, id)), [(1, 1, 1), (3, 2, 2)], "a new keyspace widens the ring");

    let lowered = settled(cluster(3, LEVEL), &[alter("default", 1, 1, 1)]);
    assert_eq!((has(&lowered, DEFAULT), lowered.follows_cluster(DEFAULT)), ((1, 1, 1), false));
    let early = create_with(CopiesRule::DEFAULT, 1);
    check_refusal("a rule needs its level", &cluster(1, 8), &early, Why::Order("earlier release"));
}

#[test]
fn n_falls_before_the_ring_loses_the_places_of_leaving_members() {
    let mut state = cluster(3, LEVEL);
    let plan = state.plan(&[ChangeRequest::Leave { node: NodeId(3), dead: false }]).unwrap();
    assert_eq!((plan.copies, &plan.changes_of_n[..]), (2, &[(DEFAULT, 3, 2)][..]));
    apply(&mut state, &[leave(3, false)]);
    assert!(matches!(state.due(), Some(Entry::BeginCopies { .. })));
    let narrow = Entry::Begin { requested_changes: state.requested_changes, ring: state.solve().unwrap() };
    check_refusal("the ring waits", &state, &narrow, Why::Order(""));
    assert_eq!(has(&settled(state.clone(), &[accept(3)]), DEFAULT), (3, 2, 2), "the leave is taken back");

    settle(&mut state);
    assert_eq!((has(&state, DEFAULT), state.ring_width(), state.has_living(NodeId(3))), ((2, 2, 2), 2, false));
    state = settled(state, &[leave(2, false)]);
    assert_eq!(has(&state, DEFAULT), (1, 1, 1));
    check_refusal("the last member stays", &state, &leave(1, false), Why::Invalid("0 members"));
}

#[test]
fn n_does_not_fall_for_a_dead_member_or_below_a_chosen_number() {
    let three = cluster(3, LEVEL);
    check_refusal("a dead member is replaced", &three, &leave(3, true), Why::Invalid("n = 3"));
    let chosen = settled(three, &[create_with(CopiesRule::Chosen, 3)]);
    check_refusal("a chosen N binds", &chosen, &leave(3, false), Why::Invalid("\"other\""));
    let mut with_dead = cluster(4, LEVEL);
    apply(&mut with_dead, &[leave(4, true)]);
    check_refusal("a dead member still has places", &with_dead, &leave(3, false), Why::Invalid("n = 3"));
}

#[test]
fn a_new_member_that_dies_before_n_rises_can_be_given_up() {
    let state = settled(cluster(1, LEVEL), &[accept(2), accept(3), leave(3, true)]);
    assert_eq!((has(&state, DEFAULT), state.wanted.len()), ((1, 1, 1), 0));
}

#[test]
fn the_first_region_gets_three_copies_or_an_operator_accepts_fewer() {
    let add = |nodes: &[u64], copies| {
        let nodes = nodes.iter().copied().map(NodeId).collect();
        Entry::Region { change: RegionChange::Add { name: "eu".into(), nodes, is_witness: false, copies }, seen: None }
    };
    let one = cluster(1, LEVEL);
    check_refusal("K can't rise later", &one, &add(&[], None), Why::Invalid("--copies 1"));
    assert_eq!(has(&settled(one.clone(), &[add(&[1, 2, 3], None)]), DEFAULT), (3, 2, 2));
    assert_eq!(has(&settled(one, &[add(&[1, 2, 3], Some(1))]), DEFAULT), (1, 1, 1));
}

#[test]
fn the_rules_keep_their_stored_bytes() {
    let rules: BTreeMap<_, _> = [(DEFAULT, CopiesRule::Follows { r: 1, w: 3 }), (OTHER, CopiesRule::Chosen)].into();
    assert_eq!(postcard::to_vec(&rules).unwrap(), [2, 1, 1, 1, 3, 2, 0]);
}
