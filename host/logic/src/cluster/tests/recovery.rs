//! Tests the first state after a recovery, and how the cluster grows back from it.

use super::change::{accept, apply, complete, hold_all, replace};
use super::losses::five;
use super::regions::{add, add_as, ids, two_regions};
use super::*;
use crate::model::time::Hlc;

const DEFAULT_ID: KeyspaceId = KeyspaceId(1);
const SECOND: KeyspaceId = KeyspaceId(2);

fn recover(survivors: &[u64]) -> Entry {
    Entry::Recover { recovery: Recovery { log: 99, survivors: ids(survivors), clock: Hlc(500) } }
}

fn recovered(mut state: State, survivors: &[u64]) -> State {
    apply(&mut state, &[recover(survivors)]);
    state
}

fn complete_all(state: &mut State) {
    while let Some(entry) = state.due() {
        apply(state, &[entry]);
        if state.dead_members().next().is_none() {
            complete(state);
            continue;
        }
        hold_all(state);
        for node in Vec::from_iter(state.members.keys().copied()) {
            let _ = state.apply(&Entry::Seen { change: state.changes, node });
        }
    }
}

fn copies(state: &State, id: KeyspaceId) -> (u8, u8, u8) {
    let Copies { n, r, w } = state.keyspaces[&id].copies();
    (n, r, w)
}

#[test]
fn a_lone_survivor_serves_at_once_and_the_copies_return_with_each_new_member() {
    let before = formed();
    let mut state = recovered(before.clone(), &[2]);
    assert_eq!((state.cluster, state.log_id(), state.level), (before.cluster, 99, RECOVERY_LEVEL));
    assert_eq!((state.epoch, state.backups.clock_min), (Epoch(2_000_000), Hlc(500)));
    assert_eq!((copies(&state, DEFAULT_ID), state.rebuilds.running(NodeId(2))), ((1, 1, 1), None));
    assert_eq!((state.losses.open.len(), state.copies_lost_in(DEFAULT_ID)), (0, state.epoch));
    assert!(state.has_given_up(NodeId(1), 101) && !state.has_given_up(NodeId(1), 7));
    assert_eq!(state.clone().apply(&open(1, 12)), Err(Refusal::Removed { node: NodeId(1) }));
    assert!(state.awaits_survivor(NodeId(2)));
    for (node, expected) in [(2, (1, 1, 1)), (4, (2, 2, 2)), (5, (3, 2, 2))] {
        assert_eq!(state.apply(&open(node, 77)), Ok(Applied::Opened(Incarnation(2_000_001))));
        let _ = state.apply(&accept(node));
        complete_all(&mut state);
        assert_eq!(copies(&state, DEFAULT_ID), expected);
    }
    assert!(state.generation.copies.is_empty() && !state.awaits_survivor(NodeId(2)));
    let again = recovered(state, &[4]);
    assert_eq!((again.epoch, &again.generation.earlier_logs[..]), (Epoch(4_000_000), &[77, 99][..]));
}

#[test]
fn surviving_owners_keep_their_keyspaces_and_merge_them_without_a_loss() {
    let before = five();
    let mut state = recovered(before.clone(), &[2, 5]);
    for (partition, id) in before.partitions().flat_map(|partition| [(partition, DEFAULT_ID), (partition, SECOND)]) {
        let mut survivors = before.owners_of(partition, id).old.to_vec();
        survivors.retain(|owner| state.has_living(*owner));
        assert!(state.owners_of(partition, id).old.starts_with(&survivors));
        assert_eq!(state.losses.include((id, partition)), survivors.is_empty());
        assert!(state.owners_of(partition, id).old.iter().all(|owner| !state.is_complete(*owner, partition)));
    }
    let losses = state.losses.clone();
    for node in [2, 5].map(NodeId) {
        let change = RebuildChange::Fetched { node, id: 99, partitions: state.partitions().collect() };
        apply(&mut state, &[Entry::Rebuild { change }]);
    }
    assert!(state.generation.merging.is_empty());
    assert_eq!(state.losses, losses);
}

#[test]
fn a_survivor_that_dies_before_the_merge_causes_a_loss() {
    let before = five();
    let merging = recovered(before.clone(), &[2, 5]);
    let mut replaced = merging.clone();
    apply(&mut replaced, &[open(6, 61), replace(5, 6, true)]);
    for state in [recovered(merging, &[2]), replaced] {
        for partition in before.partitions() {
            let owners = before.owners_of(partition, DEFAULT_ID).old;
            let is_lost = owners.contains(&NodeId(5)) || !owners.contains(&NodeId(2));
            assert_eq!(state.losses.include((DEFAULT_ID, partition)), is_lost, "{owners:?}");
        }
    }
}

#[test]
fn the_plan_counts_each_partition_in_which_a_damaged_survivor_leads_to_a_loss() {
    let mut before = five();
    before.put_in_doubt(NodeId(2), 99, &RebuildScope::Everything, 1);
    let mut state = recovered(before.clone(), &[2, 5]);
    let planned = before.count_lost_quorums(&state, DEFAULT_ID);
    for node in [2, 5].map(NodeId) {
        let change = RebuildChange::Fetched { node, id: 99, partitions: state.partitions().collect() };
        apply(&mut state, &[Entry::Rebuild { change }]);
    }
    let lost = state.losses.open[&DEFAULT_ID].partitions.len();
    assert!(planned >= lost, "{planned} partitions were planned, and {lost} are lost");
}

/// The state after two of three nodes have recovered and merged, the second with a new store. `SECOND` has W = 3.
fn merged_with_a_damaged_survivor(level: u32) -> State {
    let mut state = State { level, ..formed() };
    apply(&mut state, &[create("everywhere", 3, 1, 3)]);
    state.put_in_doubt(NodeId(2), 99, &RebuildScope::Everything, 1);
    let mut state = recovered(state, &[1, 2]);
    state.put_in_doubt(NodeId(2), 99, &RebuildScope::Everything, 1);
    let whole = if level == LEVEL { vec![NodeId(1)] } else { vec![] };
    assert!(state.partitions().all(|one| Vec::from_iter(state.whole_owners(one, DEFAULT_ID)) == whole));
    for node in [2, 1].map(NodeId) {
        let change = RebuildChange::Fetched { node, id: 99, partitions: state.partitions().collect() };
        apply(&mut state, &[Entry::Rebuild { change }]);
    }
    state
}

#[test]
fn a_damaged_survivor_causes_a_loss_only_if_it_was_a_write_quorum_with_the_lost_members() {
    let losses = merged_with_a_damaged_survivor(LEVEL).losses.open;
    assert_eq!((Vec::from_iter(losses.keys()), &losses[&DEFAULT_ID].nodes), (vec![&DEFAULT_ID], &ids(&[2])));
}

#[test]
fn a_damaged_survivor_that_may_run_an_earlier_release_always_causes_a_loss() {
    assert!(merged_with_a_damaged_survivor(LOST_RECORDS_LEVEL - 1).losses.open.contains_key(&SECOND));
}

#[test]
fn a_damaged_survivor_trusts_no_owner_that_only_gains_its_keyspace() {
    let mut before = State { level: LEVEL, ..formed() };
    apply(&mut before, &[create("narrow", 2, 1, 2), create("everywhere", 3, 1, 3), create("single", 1, 1, 1)]);
    before.put_in_doubt(NodeId(2), 99, &RebuildScope::Everything, 1);
    let state = recovered(before.clone(), &[1, 2]);
    for partition in before.partitions() {
        let is_last_copy = !before.owners_of(partition, SECOND).old.contains(&NodeId(1));
        assert_eq!(state.whole_owners(partition, SECOND).next().is_none(), is_last_copy);
        assert_eq!(state.losses.include((SECOND, partition)), is_last_copy);
        let (everywhere, single) = (KeyspaceId(3), KeyspaceId(4));
        assert_eq!(Vec::from_iter(state.whole_owners(partition, everywhere)), [NodeId(1)]);
        assert!(!state.losses.include((everywhere, partition)));
        assert_eq!(state.losses.include((single, partition)), before.owners_of(partition, single).old != [NodeId(1)]);
    }
    let gained: BTreeSet<_> = [(PartitionId(5), SECOND, NodeId(1))].into();
    assert_eq!(postcard::to_vec(&gained).unwrap(), [1, 5, 2, 1], "later releases must read these bytes");
}

#[test]
fn the_damage_of_the_last_owner_is_a_loss_at_once() {
    let mut state = State { level: LEVEL, ..formed() };
    let (began, waits) = (state.epoch, [PartitionId(1)].into());
    state.rebuilds.latest.insert(NodeId(2), Rebuild { id: 1, began, receipts_lost_ms: 0, partitions: 1, waits });
    assert_eq!(recovered(state, &[2]).losses.open[&DEFAULT_ID].partitions, [PartitionId(1)].into());
}

#[test]
fn a_survivor_is_admitted_although_the_old_log_has_admitted_it_again() {
    let mut entry = open(2, 24);
    let Entry::Open { boot_ids, .. } = &mut entry else { unreachable!() };
    (boot_ids.admitted, boot_ids.since) = (Some(23), vec![24]);
    assert_eq!(formed().apply(&entry), Err(Refusal::RolledBack { node: NodeId(2) }));
    apply(&mut recovered(formed(), &[2]), &[entry]);
}

#[test]
fn an_operator_who_sets_the_copies_ends_their_return() {
    let mut state = recovered(formed(), &[2]);
    let keyspace = state.keyspaces[&DEFAULT_ID].clone();
    apply(&mut state, &[Entry::AlterKeyspace { keyspace: Keyspace { ttl_ms: 5_000, ..keyspace } }]);
    check_refusal("K would stay 1", &state, &add("eu", &[]), Why::Invalid("lowered the number of copies"));
    let keyspace = state.keyspaces[&DEFAULT_ID].clone();
    apply(&mut state, &[Entry::AlterKeyspace { keyspace }, add("eu", &[])]);
}

#[test]
fn the_last_region_gets_its_copies_back_and_then_a_second_region() {
    check_refusal("a witness region has no data", &two_regions(6), &recover(&[7]), Why::Invalid("owns any data"));
    let mut state = recovered(two_regions(6), &[5]);
    assert_eq!((state.regions.list.len(), state.regions.copies, copies(&state, SECOND)), (1, 1, (1, 1, 1)));
    assert_eq!(Vec::from_iter(state.losses.open.keys()), [&DEFAULT_ID], "it was only in eu");
    apply(&mut state, &Vec::from_iter((11..=15).map(|node| open(node, 1))));
    check_refusal("K would stay 1", &state, &add("eu", &[11]), Why::Invalid("lowered the number of copies"));
    for (entry, expected) in [(add("us", &[11, 12]), (3, 2, 2)), (add("eu", &[13, 14, 15]), (6, 2, 2))] {
        apply(&mut state, &[entry]);
        complete_all(&mut state);
        assert_eq!(copies(&state, SECOND), expected);
    }
}

#[test]
fn lost_members_keep_their_places_in_one_of_several_regions_until_it_has_new_ones() {
    let mut state = recovered(two_regions(6), &[1, 2, 4, 5]);
    assert_eq!((copies(&state, SECOND), Vec::from_iter(state.dead_members())), ((6, 2, 2), [3, 6].map(NodeId).into()));
    apply(&mut state, &[open(11, 1), open(12, 1), open(13, 1), add_as("tie", &[13], true, None)]);
    for (entry, dead) in [(add("us", &[11]), 1), (add("eu", &[12]), 0)] {
        apply(&mut state, &[entry]);
        complete_all(&mut state);
        assert_eq!(state.dead_members().count(), dead);
    }
}

#[test]
fn a_copy_gets_one_new_id_and_keeps_its_log() {
    let mut state = State { level: LEVEL, ..formed() };
    let timing = Timing { every_ms: 1_000, offset_ms: 0, keep: 1 };
    let change = Box::new(BackupChange::SetSchedule { target: "far".into(), timing, at_ms: 1 });
    let rename = |cluster| Entry::NewIdentity { original: 77, cluster };
    apply(&mut state, &[Entry::Backup { change }, rename(5), rename(6)]);
    assert_eq!((state.cluster, state.log_id(), state.backups.schedules.len()), (5, 77, 0));
}

/// Later releases must still read these bytes.
#[test]
fn the_stored_form_of_a_generation_stays_the_same() {
    let generation: Generation = postcard::from_bytes(&[99, 1, 77, 9, 1, 3, 1, 5, 1, 4, 1, 2, 3, 2, 2, 3, 8]).unwrap();
    let Generation { earlier_logs, began, lost, merging, copies, region_copies, .. } = generation.clone();
    assert_eq!(
        (earlier_logs, began, lost, merging),
        (vec![77], Epoch(9), ids(&[3]), [(PartitionId(5), ids(&[4]))].into())
    );
    assert_eq!((copies[&SECOND], region_copies, generation.clock), (Copies::majority(3), 3, Hlc(8)));
    assert_eq!(State { generation, ..State::default() }.log_id(), 99);
}
