//! Tests which deaths the state machine records as losses, and what ends those.

use super::change::{accept, apply, begin, complete, hold_all, leave};
use super::*;

const SINGLE: KeyspaceId = KeyspaceId(2);
const LOCKS: KeyspaceId = KeyspaceId(3);

/// Five members, with the default keyspace, one with a single copy, and a linearizable one.
pub(super) fn five() -> State {
    let mut state = State { level: LEVEL, ..formed() };
    let locks =
        Keyspace { mode: KeyspaceMode::Linearizable, durability: Durability::Sync, ..keyspace("locks", 3, 2, 2) };
    apply(&mut state, &[create("single", 1, 1, 1), Entry::CreateKeyspace { keyspace: locks }]);
    apply(&mut state, &[open(4, 41), open(5, 51), accept(4), accept(5)]);
    begin(&mut state);
    complete(&mut state);
    state
}

/// The partitions whose first `n` owners include all `nodes`.
fn owned_by(state: &State, n: u8, nodes: &[u64]) -> Vec<PartitionId> {
    let has_all = |one: &PartitionId| nodes.iter().all(|node| state.owners(*one, n).contains(&NodeId(*node)));
    state.partitions().filter(has_all).collect()
}

fn lost(state: &State, id: KeyspaceId) -> Vec<PartitionId> {
    state.partitions().filter(|partition| state.losses.include((id, *partition))).collect()
}

fn accept_loss(name: &str) -> Entry {
    Entry::AcceptLoss { keyspace: name.into(), seen: None }
}

#[test]
fn a_partition_is_lost_with_a_write_quorum_or_with_its_last_owner() {
    let mut state = five();
    let (of_n1, shared) = (owned_by(&state, 1, &[1]), owned_by(&state, 3, &[1, 2]));
    assert!(!of_n1.is_empty() && !shared.is_empty());
    apply(&mut state, &[leave(1, true)]);
    assert_eq!((lost(&state, SINGLE), state.losses.open.len()), (of_n1, 1));
    assert_eq!(state.copies_lost_in(KeyspaceId(1)), state.epoch, "it may have had the only copy of a failed write");
    let planned = state.plan(&[ChangeRequest::Leave { node: NodeId(2), dead: true }]).unwrap().lost;
    assert_eq!([LOCKS, KeyspaceId(1)].map(|id| planned[&id] as usize), [shared.len(); 2]);
    apply(&mut state, &[leave(2, true)]);
    assert_eq!((lost(&state, LOCKS), lost(&state, KeyspaceId(1))), (shared.clone(), shared));
    assert_eq!(state.copies_lost_in(KeyspaceId(1)), state.epoch, "its watchers must start again");
}

#[test]
fn a_second_death_loses_nothing_once_new_owners_have_fetched_the_partitions() {
    let mut state = five();
    apply(&mut state, &[leave(1, true)]);
    begin(&mut state);
    hold_all(&mut state);
    apply(&mut state, &[leave(2, true)]);
    assert_eq!(lost(&state, KeyspaceId(1)), []);
}

#[test]
fn a_cache_has_a_loss_only_without_any_complete_owner() {
    let mut state = five();
    apply(&mut state, &[create("cache", 3, 1, 1)]);
    let (cache, partition) = (state.keyspace("cache").unwrap().0, owned_by(&state, 3, &[1, 2])[0]);
    let owners = state.owners(partition, 3).to_vec();
    assert_eq!([2, 3].map(|damaged| state.needs_loss_for((cache, partition), &owners[..damaged])), [false, true]);
    apply(&mut state, &[leave(1, true), leave(2, true)]);
    assert_eq!(lost(&state, cache), []);
}

#[test]
fn a_loss_outlasts_the_move_and_is_accepted_once() {
    let mut state = five();
    check_refusal("nothing is lost", &state, &accept_loss("single"), Why::Invalid("no loss"));
    apply(&mut state, &[leave(1, true)]);
    let mut moved = state.clone();
    begin(&mut moved);
    hold_all(&mut moved);
    for node in (2..=5).map(NodeId) {
        let seen = moved.change.as_ref().map(|change| Entry::Seen { change: change.id, node });
        apply(&mut moved, seen.as_slice());
    }
    assert!(moved.removed.contains_key(&NodeId(1)));
    assert_eq!(lost(&moved, SINGLE), lost(&state, SINGLE));
    let weight = ChangeRequest::Weight { node: NodeId(2), weight: 90 };
    apply(&mut state, &[accept_loss("single"), Entry::Change { request: weight, seen: None }]);
    assert!(state.losses.open.is_empty(), "the dead member still owns partitions");
}

#[test]
fn only_a_finished_restore_that_began_after_a_loss_ends_it() {
    let restore = |change| Entry::Backup { change: Box::new(change) };
    let (keyspace, mode, clock) = (keyspace("single", 1, 1, 1), RestoreMode::Over, crate::model::time::Hlc::ZERO);
    let close = BeginRestore { keyspace, backup: "daily".into(), id: 7, mode, total: 1, clock, at_ms: 1 };
    let close = restore(BackupChange::BeginRestore(close));
    let end = |is_aborted| restore(BackupChange::EndRestore { keyspaces: [(SINGLE, 7)].into(), is_aborted });
    let early = restore(BackupChange::OpenEarly { keyspaces: [(SINGLE, 7)].into() });
    for (entries, stays) in [
        ([leave(1, true), close.clone(), end(false)], false),
        ([leave(1, true), close.clone(), end(true)], true),
        ([leave(1, true), close.clone(), early], true),
        ([close, leave(1, true), end(false)], true),
    ] {
        let mut state = five();
        apply(&mut state, &entries);
        assert_eq!(state.losses.open.contains_key(&SINGLE), stays, "{entries:?}");
    }
}

#[test]
fn an_earlier_level_records_nothing() {
    let mut state = State { level: LOSSES_LEVEL - 1, ..five() };
    apply(&mut state, &[leave(1, true)]);
    assert_eq!(state.losses, Losses::default());
}

/// Later releases must still read these bytes.
#[test]
fn the_stored_form_of_losses_stays_the_same() {
    let losses: Losses = postcard::from_bytes(&[1, 2, 1, 5, 1, 3, 9, 1, 2, 9]).unwrap();
    let loss = Loss { partitions: [PartitionId(5)].into(), nodes: [NodeId(3)].into(), epoch: Epoch(9) };
    assert_eq!(
        (&losses.open[&SINGLE], State { losses: losses.clone(), ..State::default() }.copies_lost_in(SINGLE)),
        (&loss, Epoch(9))
    );
}

#[test]
fn another_resolver_resets_the_watchers_and_loses_nothing() {
    let mut state = five();
    let keyspace = Keyspace { resolver: "longest".into(), ..state.keyspaces[&SINGLE].clone() };
    let last_with_old_resolver = state.epoch;
    apply(&mut state, &[Entry::AlterKeyspace { keyspace }]);
    assert_eq!([SINGLE, LOCKS].map(|id| state.copies_lost_in(id)), [last_with_old_resolver, Epoch(0)]);
    assert!(state.losses.open.is_empty());
}
