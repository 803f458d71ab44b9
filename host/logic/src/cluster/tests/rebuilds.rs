use super::*;

fn upgraded() -> State {
    State { level: LEVEL, ..formed() }
}

fn begin(node: u64, boot_id: u128, scope: RebuildScope) -> Entry {
    Entry::Rebuild { change: RebuildChange::Begin { node: NodeId(node), boot_id, scope, at_ms: 5 } }
}

fn only(partitions: &[u16]) -> RebuildScope {
    RebuildScope::Partitions(partitions.iter().copied().map(PartitionId).collect())
}

fn fetched(node: u64, id: u128, partitions: &[u16]) -> Entry {
    let partitions = partitions.iter().copied().map(PartitionId).collect();
    Entry::Rebuild { change: RebuildChange::Fetched { node: NodeId(node), id, partitions } }
}

#[test]
fn a_store_that_has_lost_everything_gets_a_new_incarnation_and_fences_the_old_epoch() {
    let mut state = upgraded();
    state.apply(&open(1, 12)).unwrap();
    let epoch = state.epoch;
    for _ in 0..2 {
        state.apply(&begin(1, 12, RebuildScope::Everything)).unwrap();
        assert_eq!((state.epoch.0, state.members[&NodeId(1)].incarnation), (epoch.0 + 2, Incarnation(2)));
    }
    assert!(state.partitions().all(|partition| !state.is_complete(NodeId(1), partition)));
    check_refusal("the damaged process", &state, &open(1, 11), Why::Superseded);
    check_refusal("another store", &state, &fetched(1, 11, &[0]), Why::Order("none of these"));
}

#[test]
fn a_rebuild_needs_the_level_and_admission() {
    check_refusal("level 0", &formed(), &begin(1, 11, only(&[1])), Why::Invalid("level 8"));
    check_refusal("it may be an old copy", &upgraded(), &begin(1, 12, only(&[1])), Why::Superseded);
}

#[test]
fn only_a_partition_that_a_write_quorum_has_lost_is_recorded() {
    let mut state = upgraded();
    for entry in
        [begin(1, 11, only(&[1, 2])), begin(2, 21, only(&[2, 3])), fetched(1, 11, &[1, 2]), fetched(2, 21, &[2, 3])]
    {
        state.apply(&entry).unwrap();
    }
    let loss = &state.losses.open[&KeyspaceId(1)];
    assert_eq!((&loss.partitions, &loss.nodes), (&[PartitionId(2)].into(), &[NodeId(1), NodeId(2)].into()));
    let keepers = |state: &State| [1, 2, 3].map(|node| state.needs_damaged_store(NodeId(node)));
    assert_eq!(keepers(&state), [true, true, false]);
    state.apply(&Entry::AcceptLoss { keyspace: DEFAULT_KEYSPACE.into(), seen: None }).unwrap();
    assert_eq!(keepers(&state), [false; 3]);
}

#[test]
fn an_owner_that_counts_again_after_a_loss_serves_no_coordinator_that_has_not_heard_of_it() {
    let mut state = upgraded();
    for entry in [begin(1, 11, only(&[1, 2])), begin(2, 21, only(&[2]))] {
        state.apply(&entry).unwrap();
    }
    let epochs = [fetched(1, 11, &[1]), fetched(1, 11, &[2]), fetched(2, 21, &[2])].map(|entry| {
        let before = state.epoch.0;
        state.apply(&entry).unwrap();
        state.epoch.0 - before
    });
    assert_eq!(epochs, [0, 2, 0]);
}

#[test]
fn members_take_turns_unless_the_other_rebuild_is_stuck() {
    let mut state = upgraded();
    let turn = |node, is_stuck| Entry::Rebuild { change: RebuildChange::TakeTurn { node: NodeId(node), is_stuck } };
    for entry in [turn(1, false), begin(1, 11, only(&[1]))] {
        state.apply(&entry).unwrap();
        check_refusal("n1 is at work", &state, &turn(2, false), Why::Order("n1"));
        state.clone().apply(&turn(2, true)).unwrap();
    }
    state.apply(&fetched(1, 11, &[1])).unwrap();
    state.apply(&turn(2, false)).unwrap();
}

#[test]
fn a_lost_record_keeps_its_stored_bytes() {
    let change = RebuildChange::LostRecord { node: NodeId(2), keyspace: KeyspaceId(300), partition: PartitionId(7) };
    let stored = [5, 2, 172, 2, 7];
    assert_eq!(postcard::to_vec(&change).unwrap(), stored);
    assert_eq!(postcard::from_bytes(&stored), Ok(change));
}
