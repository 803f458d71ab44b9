//! Tests of changes of N, R and W in the state machine alone, without moving data.

use super::change::{accept, apply, begin, complete, hold_all, leave};
use super::*;

const ID: KeyspaceId = KeyspaceId(1);

fn alter(n: u8, r: u8, w: u8) -> Entry {
    Entry::AlterKeyspace { keyspace: Keyspace { durability: Durability::Sync, ..keyspace(DEFAULT_KEYSPACE, n, r, w) } }
}

/// Applies the log entry that the leader would propose next, and asserts that it begins a change of N, R or W.
fn begin_copies(state: &mut State) {
    let entry = state.due().expect("a change is due");
    assert!(matches!(entry, Entry::BeginCopies { .. }), "{entry:?}");
    apply(state, &[entry]);
}

fn has(state: &State) -> (u8, u8, u8) {
    let Copies { n, r, w } = state.keyspaces[&ID].copies();
    (n, r, w)
}

/// A cluster of three members whose default keyspace has N = 2.
fn two_of_three() -> State {
    let mut state = formed();
    apply(&mut state, &[alter(2, 2, 2)]);
    begin_copies(&mut state);
    complete(&mut state);
    assert_eq!(has(&state), (2, 2, 2));
    state
}

#[test]
fn lowering_n_needs_no_fetch_if_old_and_new_quorums_overlap() {
    let mut state = formed();
    apply(&mut state, &[alter(2, 2, 1)]);
    assert_eq!(
        (has(&state), state.copies_wanted(ID)),
        ((3, 2, 2), Some(Copies { n: 2, r: 2, w: 1 })),
        "the request is only queued"
    );
    let before = state.epoch;
    begin_copies(&mut state);
    let p = PartitionId(0);
    let change = state.change.clone().unwrap();
    assert_eq!((change.moving, change.closing), (0, Some(state.epoch)));
    assert_eq!(state.epoch.0, before.0 + 4, "two epochs to begin, and two to close");
    let (all, two) = (state.owners(p, 3), state.owners(p, 2));
    let owners = state.owners_of(p, ID);
    assert_eq!((owners.old, owners.next, owners.read), (all, Some(two), two));
    assert_eq!((owners.r, owners.w, state.copies_max(ID)), (2, [2, 1], 3));
    assert!(state.is_moving(p), "the GC watermark waits for the change");
    complete(&mut state);
    let owners = state.owners_of(p, ID);
    assert_eq!((owners.read, owners.next, has(&state)), (state.owners(p, 2), None, (2, 2, 1)));
    assert_eq!(state.leftovers(p).count(), 3, "all old owners are leftovers");
    assert!(state.wanted.is_empty() && state.due().is_none());
}

#[test]
fn an_added_owner_fetches_a_partition_before_it_serves_reads() {
    let mut state = two_of_three();
    apply(&mut state, &[alter(3, 2, 2)]);
    begin_copies(&mut state);
    let p = PartitionId(5);
    let change = state.change.clone().unwrap();
    let third = state.owners(p, 3)[2];
    assert_eq!((change.moving, &change.waits[&p]), (16, &vec![third]));
    let gains = |node| !state.source_tables(node, p).is_empty();
    assert!(gains(third) && !gains(state.owners(p, 1)[0]));
    let owners = state.owners_of(p, ID);
    assert_eq!((owners.read, owners.r, owners.w), (state.owners(p, 2), 2, [2, 2]));
    assert!(state.holds(third, p, state.copies_max(ID)), "the new owner gets writes");
    apply(&mut state, &[Entry::Hold { change: change.id, node: third, partitions: vec![p] }]);
    assert_eq!(state.owners_of(p, ID).read, state.owners(p, 3));
    complete(&mut state);
    assert_eq!(has(&state), (3, 2, 2));
}

#[test]
fn all_owners_fetch_if_old_and_new_quorums_need_not_overlap() {
    let mut state = formed();
    apply(&mut state, &[alter(1, 1, 1)]);
    begin_copies(&mut state);
    let change = state.change.clone().unwrap();
    for (partition, gainers) in &change.waits {
        assert_eq!(gainers[..], *state.owners(*partition, 1), "the remaining owner may lack acknowledged writes");
    }
    assert_eq!(change.waits.len(), 16);
    complete(&mut state);
    assert_eq!(has(&state), (1, 1, 1));
}

/// Returns every subset of the owner set `of` with at least `at_least` owners. All sets are bit masks.
fn sets(of: u32, at_least: u8) -> impl Iterator<Item = u32> + Clone {
    (0u32..32).filter(move |set| set & !of == 0 && set.count_ones() >= u32::from(at_least))
}

#[test]
fn every_read_quorum_after_a_change_overlaps_every_earlier_write() {
    let copies = (1u8..=5).flat_map(|n| (1..=n).flat_map(move |r| (1..=n).map(move |w| Copies { n, r, w })));
    let nodes: Vec<NodeId> = (0..5).map(NodeId).collect();
    for now in copies.clone().filter(|now| now.is_strict()) {
        for then in copies.clone() {
            let (old, next) = (&nodes[..usize::from(now.n)], &nodes[..usize::from(then.n)]);
            let gained = Tables { old, next, now, then }.gainers().fold(0u32, |set, node| set | 1 << node.0);
            let bits = |n: u8| (1u32 << n) - 1;
            for wrote in sets(bits(now.n), now.w) {
                let holds = wrote | gained;
                assert!(sets(bits(then.n), then.r).all(|reads| reads & holds != 0), "{now:?} to {then:?}: {wrote:b}");
                // Old writes must reach the new W too, because the next change of N, R or W relies on that.
                let holders = (holds & bits(then.n)).count_ones();
                assert!(holders >= u32::from(then.w), "{now:?} to {then:?}: {wrote:b}");
            }
        }
    }
}

#[test]
fn a_request_during_a_change_waits_for_the_next_change() {
    let mut state = two_of_three();
    apply(&mut state, &[open(4, 41), accept(4)]);
    begin(&mut state);
    apply(&mut state, &[alter(3, 2, 2)]);
    assert_eq!(state.due(), None, "the ring changes");
    complete(&mut state);
    begin_copies(&mut state);
    apply(&mut state, &[alter(1, 1, 1)]);
    assert_eq!(state.copies(ID), Some((Copies::majority(2), Copies::majority(3))), "the running change continues");
    let refused = Entry::BeginCopies { changes: state.changes };
    check_refusal("one change at a time", &state, &refused, Why::Order("queued behind it"));
    complete(&mut state);
    assert_eq!((has(&state), state.copies_wanted(ID)), ((3, 2, 2), Some(Copies::majority(1))));
    apply(&mut state, &[alter(3, 2, 2)]);
    assert_eq!((has(&state), state.due()), ((3, 2, 2), None), "the queued request is cancelled");
    let late = Entry::BeginCopies { changes: state.changes };
    check_refusal("nothing is wanted", &state, &late, Why::Order("no keyspace waits"));
}

#[test]
fn new_quorums_requested_during_a_change_of_n_get_their_own_change() {
    let mut state = two_of_three();
    apply(&mut state, &[alter(3, 2, 2)]);
    begin_copies(&mut state);
    apply(&mut state, &[alter(3, 1, 3)]);
    assert_eq!(state.copies(ID).map(|(_, next)| next), Some(Copies::majority(3)));
    complete(&mut state);
    assert_eq!(has(&state), (3, 2, 2));
    begin_copies(&mut state);
    assert_eq!(state.change.as_ref().unwrap().waits[&PartitionId(0)].len(), 3, "R = 1 needs each write on all owners");
    complete(&mut state);
    assert_eq!((has(&state), state.due()), ((3, 1, 3), None));
}

/// A keyspace changes from R = 1, W = 3 to R = 2, W = 2. A node with the old settings still reads from only one owner,
/// which may have missed a write with W = 2. So W must stay 3 until no such read is possible.
#[test]
fn a_lower_w_waits_until_no_owner_serves_reads_with_the_old_r() {
    let mut state = formed();
    apply(&mut state, &[alter(3, 1, 3)]);
    begin_copies(&mut state);
    complete(&mut state);
    apply(&mut state, &[alter(3, 2, 2)]);
    assert_eq!(has(&state), (3, 1, 3));
    begin_copies(&mut state);
    let change = state.change.as_ref().unwrap().id;
    let owners = state.owners_of(PartitionId(0), ID);
    assert_eq!((owners.r, owners.w), (2, [3, 2]), "writes need the old and the new W");
    for node in [1, 2].map(NodeId) {
        apply(&mut state, &[Entry::Seen { change, node }]);
        assert!(state.change.is_some(), "n3 could still answer a read with R = 1");
    }
    apply(&mut state, &[Entry::Seen { change, node: NodeId(3) }]);
    assert_eq!((has(&state), state.due()), ((3, 2, 2), None));
}

#[test]
fn a_change_to_larger_quorums_can_be_cancelled_while_owners_are_down() {
    let mut state = formed();
    apply(&mut state, &[Entry::CreateKeyspace { keyspace: keyspace("other", 3, 2, 2) }]);
    let other = |n, r, w| Entry::AlterKeyspace { keyspace: keyspace("other", n, r, w) };
    apply(&mut state, &[alter(3, 2, 3)]);
    begin_copies(&mut state);
    let change = state.change.as_ref().unwrap().id;
    let partitions = state.change.as_ref().unwrap().waits.keys().copied().collect::<Vec<_>>();
    apply(&mut state, &[Entry::Hold { change, node: NodeId(1), partitions }]);
    assert_eq!(state.owners_of(PartitionId(0), ID).w, [2, 3], "writes fail while one owner of three is down");
    apply(&mut state, &[alter(3, 2, 2)]);
    assert_eq!((has(&state), state.change.is_none(), state.due()), ((3, 2, 2), true, None));
    // One cluster change alters the quorums of two keyspaces. If an operator reverts one keyspace's quorums, the change
    // continues for the other keyspace.
    apply(&mut state, &[alter(3, 2, 3), other(3, 3, 3)]);
    begin_copies(&mut state);
    apply(&mut state, &[alter(3, 2, 2)]);
    assert_eq!((state.copies(ID).map(|(_, next)| next), state.change.is_some()), (Some(Copies::majority(3)), true));
    apply(&mut state, &[alter(3, 1, 2)]);
    complete(&mut state);
    assert_eq!((has(&state), state.keyspace("other").unwrap().1.w, state.due()), ((3, 1, 2), 3, None));
    // A request for R = 1, W = 1 cancels an unfinished increase of R to 2, and lowers W at once.
    apply(&mut state, &[alter(3, 2, 2)]);
    begin_copies(&mut state);
    apply(&mut state, &[alter(3, 1, 1)]);
    assert_eq!((has(&state), state.change.is_none(), state.due()), ((3, 1, 1), true, None));
    // An operator can't cancel a reconfiguration that is lowering a keyspace's R. Reads of some partitions may already
    // use the lower R.
    apply(&mut state, &[alter(3, 3, 1)]);
    begin_copies(&mut state);
    complete(&mut state);
    apply(&mut state, &[alter(3, 1, 3)]);
    begin_copies(&mut state);
    apply(&mut state, &[alter(3, 3, 1)]);
    assert!(state.change.is_some(), "the change that lowers R continues");
}

/// A node that missed changes of R and W must still read every acknowledged write, if now R + W > N. Covers any series
/// of changes that take effect immediately.
#[test]
fn no_series_of_alters_breaks_the_reads_of_an_outdated_node() {
    let all = || (1..=3).flat_map(|r| (1..=3).map(move |w| Copies { n: 3, r, w }));
    let mut formed = formed();
    for began in all() {
        apply(&mut formed, &[alter(3, began.r, began.w)]);
        if formed.due().is_some() {
            begin_copies(&mut formed);
            complete(&mut formed);
        }
        assert_eq!(formed.copies(ID), Some((began, began)));
        for (first, second) in all().flat_map(|first| all().map(move |second| (first, second))) {
            let mut state = formed.clone();
            for Copies { n, r, w } in [first, second] {
                apply(&mut state, &[alter(n, r, w)]);
                let now = state.keyspaces[&ID].copies();
                let meets = began.r + now.w > 3;
                assert!(meets || !now.is_strict(), "{began:?} to {first:?} to {second:?}: has {now:?}");
            }
        }
    }
}

#[test]
fn several_keyspaces_change_at_once_and_others_stay() {
    let mut state = two_of_three();
    let (a, b) = (keyspace("a", 2, 2, 2), keyspace("b", 2, 2, 2));
    apply(&mut state, &[a.clone(), b.clone()].map(|keyspace| Entry::CreateKeyspace { keyspace }));
    let (a, b_id) = (Keyspace { n: 3, ..a }, state.keyspace("b").unwrap().0);
    apply(&mut state, &[alter(3, 2, 2), Entry::AlterKeyspace { keyspace: a }]);
    begin_copies(&mut state);
    assert_eq!(state.change.as_ref().unwrap().copies.len(), 2);
    assert_eq!(state.owners_of(PartitionId(0), b_id).next, None, "keyspace b does not change");
    complete(&mut state);
    let has = |name| state.keyspace(name).unwrap().1.n;
    assert_eq!((has("default"), has("a"), has("b")), (3, 3, 2));
}

#[test]
fn an_n_above_the_ring_width_widens_the_ring_first() {
    let mut state = formed();
    check_refusal("a fourth owner", &state, &alter(4, 3, 3), Why::Invalid("3 members own data"));
    apply(&mut state, &[open(4, 41), accept(4)]);
    begin(&mut state);
    complete(&mut state);
    assert_eq!(state.ring.as_ref().unwrap().width(), 3, "the ring does not widen with the cluster");
    apply(&mut state, &[alter(4, 3, 3)]);
    check_refusal("too few are left", &state, &leave(4, false), Why::Invalid("n = 4"));
    let created = Entry::CreateKeyspace { keyspace: keyspace("new", 4, 3, 3) };
    check_refusal("the ring is still too narrow", &state, &created, Why::Invalid("1 to 3"));
    begin(&mut state);
    assert_eq!(state.change, None, "positions that no keyspace uses need no fetch");
    assert_eq!((state.ring.as_ref().unwrap().width(), has(&state)), (4, (3, 2, 2)));
    begin_copies(&mut state);
    complete(&mut state);
    assert_eq!(has(&state), (4, 3, 3));
    check_refusal("more than any ring has", &state, &alter(6, 4, 4), Why::Invalid("1 to 5"));
}

#[test]
fn a_change_of_n_waits_for_leaving_owners_but_not_for_dead_ones() {
    let mut state = two_of_three();
    apply(&mut state, &[open(4, 41), accept(4), open(5, 51), accept(5)]);
    begin(&mut state);
    complete(&mut state);
    apply(&mut state, &[alter(3, 2, 2)]);
    begin_copies(&mut state);
    let waits = |state: &State, node| {
        state.change.as_ref().is_some_and(|change| change.waits.values().flatten().any(|n| *n == NodeId(node)))
    };
    assert!(waits(&state, 3) && waits(&state, 4));
    apply(&mut state, &[leave(3, true), leave(4, false)]);
    assert!(!waits(&state, 3) && waits(&state, 4));
    complete(&mut state);
    assert_eq!(has(&state), (3, 2, 2));
    begin(&mut state);
    hold_all(&mut state);
    for node in [1, 2, 4, 5].map(NodeId) {
        if let Some(change) = state.change.as_ref().map(|change| change.id) {
            apply(&mut state, &[Entry::Seen { change, node }]);
        }
    }
    assert_eq!(state.change, None);
    assert!(state.ring.as_ref().unwrap().iter().all(|(_, owners)| !owners.contains(&NodeId(3))));
}

#[test]
fn the_history_records_a_change_of_n() {
    let mut state = two_of_three();
    apply(&mut state, &[alter(3, 2, 2).signed("ada", 1)]);
    begin_copies(&mut state);
    complete(&mut state);
    let events: Vec<_> = state.history.iter().map(|event| event.what.as_str()).collect();
    let tail = [
        "keyspace \"default\" was altered",
        "change 2 began: 16 partitions move; keyspace \"default\" goes from n = 2 to 3",
        "change 2 ended",
    ];
    assert!(events.ends_with(&tail), "{events:?}");
}

proptest! {
    /// A keyspace always ends up with the N that was requested last, regardless of the timing of the requests.
    #[test]
    fn the_last_requested_n_always_takes_effect(requests in prop::collection::vec((1u8..=4, 0u8..4), 1..20)) {
        let mut state = formed();
        apply(&mut state, &[open(4, 41), accept(4)]);
        let mut last = 3;
        for (n, step) in requests {
            last = n;
            let Copies { n, r, w } = Copies::majority(n);
            apply(&mut state, &[alter(n, r, w)]);
            match step {
                0 => {}
                1 => if let Some(due) = state.due() { apply(&mut state, &[due]) },
                2 => hold_all(&mut state),
                _ => if state.change.is_some() { complete(&mut state) },
            }
        }
        for _ in 0..4 {
            if state.change.is_some() { complete(&mut state) }
            if let Some(due) = state.due() { apply(&mut state, &[due]) }
        }
        prop_assert_eq!((has(&state).0, state.due(), state.change.is_none()), (last, None, true));
    }
}

#[test]
fn the_plan_for_another_n_matches_the_change() {
    let mut state = two_of_three();
    let to = |n, r, w| Keyspace { durability: Durability::Sync, ..keyspace(DEFAULT_KEYSPACE, n, r, w) };
    let before = state.clone();
    let plan = state.plan_keyspace(&to(3, 2, 2)).unwrap();
    assert_eq!(state, before, "a plan changes nothing");
    assert_eq!((plan.epoch, plan.copies, plan.partitions, plan.moved, plan.slots), (state.epoch, 3, 16, 16, 48));
    assert!(plan.loads.iter().all(|load| load.after == 16 && load.before + load.gains == 16 && load.loses == 0));
    let planned: BTreeMap<PartitionId, Vec<NodeId>> =
        plan.moves.into_iter().map(|one| (one.partition, one.gains)).collect();
    let by_plan = |seen| Entry::AlterPlanned { keyspace: to(3, 2, 2), seen };
    let stale = Refusal::Stale { seen: Epoch(plan.epoch.0 - 1), now: plan.epoch };
    assert_eq!(state.apply(&by_plan(Epoch(plan.epoch.0 - 1))), Err(stale));
    apply(&mut state, &[by_plan(plan.epoch)]);
    begin_copies(&mut state);
    assert_eq!(state.change.as_ref().unwrap().waits, planned);
    complete(&mut state);
    // N falls from 3 to 2, with W = 2. Either remaining owner may have missed a write, so both must fetch the
    // partition's records.
    let plan = state.plan_keyspace(&to(2, 1, 2)).unwrap();
    assert_eq!((plan.partitions, plan.moved, plan.slots), (16, 32, 32));
    assert_eq!(plan.loads.iter().map(|load| load.loses).sum::<u32>(), 16);
    let moved = |r, w| state.plan_keyspace(&to(3, r, w)).unwrap().moved;
    assert_eq!((moved(3, 1), moved(1, 3)), (0, 48), "R = 1 needs each write on all owners");
    assert!(matches!(state.plan_keyspace(&to(4, 3, 3)), Err(Refusal::Invalid(_))));
}

#[test]
fn a_plan_includes_the_wider_ring_that_a_larger_n_needs() {
    let mut state = formed();
    apply(&mut state, &[open(4, 41), accept(4)]);
    begin(&mut state);
    complete(&mut state);
    let plan = state.plan_keyspace(&keyspace(DEFAULT_KEYSPACE, 4, 3, 3)).unwrap();
    assert_eq!((state.ring_width(), plan.copies, plan.slots), (3, 4, 64));
    assert!(plan.moved >= 16 && plan.loads.iter().all(|load| load.after == 16), "{plan:?}");
}

/// Members 1 and 2 fetch and confirm all that they can. Member 3 is down.
fn go_on_without_n3(state: &mut State) {
    for node in [1, 2].map(NodeId) {
        let Some(Change { id: change, closing, .. }) = state.change else { return };
        let partitions = state.partitions().collect();
        let entry =
            if closing.is_some() { Entry::Seen { change, node } } else { Entry::Hold { change, node, partitions } };
        apply(state, &[entry]);
    }
}

#[test]
fn a_change_of_n_that_waits_for_a_member_is_taken_back_without_it() {
    let mut state = State { level: LEVEL, ..formed() };
    let other = |n| Entry::AlterKeyspace { keyspace: keyspace("other", n, 2, 2) };
    apply(&mut state, &[create("other", 3, 2, 2), alter(2, 2, 2), other(2)]);
    begin_copies(&mut state);
    go_on_without_n3(&mut state);
    let is_cut = |state: &State| state.partitions().any(|one| state.owners_of(one, ID).read.len() == 2);
    assert!(is_cut(&state));
    apply(&mut state, &[alter(3, 2, 2)]);
    assert!(!is_cut(&state) && state.change.is_some(), "the new owners may still serve reads");
    assert_eq!(state.copies_wanted(ID), Some(Copies::majority(3)));
    let mut renewed = state.clone();
    go_on_without_n3(&mut state);
    assert_eq!((&state.change, has(&state)), (&None, (3, 2, 2)));
    assert_eq!(state.wanted, [(KeyspaceId(2), Copies::majority(2))].into(), "the other request is kept");

    apply(&mut renewed, &[alter(2, 2, 2), Entry::DropKeyspace { keyspace: "other".into(), seen: None }]);
    go_on_without_n3(&mut renewed);
    assert_eq!((has(&renewed), renewed.copies_wanted(ID)), ((3, 2, 2), Some(Copies::majority(2))));
}
