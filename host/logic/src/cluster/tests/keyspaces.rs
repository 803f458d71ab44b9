//! Tests of dropping keyspaces.

use super::*;
use crate::cluster::keyspaces::held_names::HELD_NAMES_MAX;

fn drop_of(name: &str) -> Entry {
    Entry::DropKeyspace { keyspace: name.into(), seen: None }
}

#[test]
fn the_name_of_a_dropped_keyspace_can_be_reused_but_not_its_id() {
    let mut state = formed();
    state.apply(&create("a", 3, 2, 2)).unwrap();
    let (old, _) = state.keyspace("a").unwrap();
    check_refusal("n2 may run an earlier release", &state, &drop_of("a"), Why::Invalid("earlier release"));
    state.level = DROP_LEVEL;
    check_refusal("there is no b", &state, &drop_of("b"), Why::Unknown);
    check_refusal("the default keyspace stays", &state, &drop_of(DEFAULT_KEYSPACE), Why::Invalid("name no keyspace"));
    let stale = Entry::DropKeyspace { keyspace: "a".into(), seen: Some(Epoch(state.epoch.0 - 1)) };
    check_refusal("the plan is outdated", &state, &stale, Why::Stale);
    let (epoch, dropped) = (state.epoch, state.dropped_keyspaces());
    assert_eq!(state.apply(&drop_of("a")), Ok(Applied::Keyspace(old)));
    assert_eq!((state.keyspace("a"), state.epoch.0, state.is_dropped(old)), (None, epoch.0 + 1, true));
    state.apply(&create("a", 1, 1, 1)).unwrap();
    let (new, _) = state.keyspace("a").unwrap();
    assert!(new > old && !state.is_dropped(new) && !state.is_dropped(KeyspaceId(new.0 + 1)));
    assert_eq!(state.dropped_keyspaces(), dropped + 1);
}

#[test]
fn a_change_does_not_wait_for_copies_of_a_dropped_keyspace() {
    let mut state = formed();
    state.level = DROP_LEVEL;
    state.apply(&create("a", 1, 1, 1)).unwrap();
    state.apply(&alter("a", 2, 2, 2)).unwrap();
    state.apply(&state.due().unwrap()).unwrap();
    assert!(!state.change.as_ref().unwrap().waits.is_empty());
    state.apply(&drop_of("a")).unwrap();
    assert!(state.change.as_ref().is_none_or(|change| change.waits.is_empty() && change.copies.is_empty()));
    check_invariants(&state);
}

fn held_for(state: &State, name: &str) -> Vec<u64> {
    match state.clone().apply(&create(name, 1, 1, 1)) {
        Err(Refusal::NameHeld { waits, .. }) => waits.iter().map(|node| node.0).collect(),
        other => other.map(|_| Vec::new()).unwrap(),
    }
}

#[test]
fn a_name_is_held_until_each_member_has_applied_its_drop_or_is_dead() {
    let mut state = formed();
    state.level = HELD_NAMES_LEVEL;
    for entry in [create("a", 1, 1, 1), create("b", 1, 1, 1), drop_of("a")] {
        state.apply(&entry).unwrap();
    }
    let first = state.epoch;
    state.apply(&drop_of("b")).unwrap();
    let applied = |node, epoch| Entry::DropsApplied { node: NodeId(node), epoch };
    state.apply(&applied(1, state.epoch)).unwrap();
    state.apply(&applied(2, first)).unwrap();
    check_refusal("n2 has already reported", &state, &applied(2, first), Why::Order("waits for n2"));
    assert_eq!((held_for(&state, "a"), held_for(&state, "b"), held_for(&state, "c")), (vec![3], vec![2, 3], vec![]));
    assert_eq!(state.unreported_drop(NodeId(2)), Some(state.epoch));

    state.apply(&open(4, 41)).unwrap();
    let replace = ChangeRequest::Replace { gone: NodeId(3), by: NodeId(4), dead: true };
    state.apply(&Entry::Change { request: replace, seen: None }).unwrap();
    assert_eq!((held_for(&state, "a"), held_for(&state, "b")), (vec![], vec![2]));
}

#[test]
fn the_number_of_held_names_is_bounded() {
    let mut state = formed();
    state.level = HELD_NAMES_LEVEL;
    let held = HeldName { dropped_in: state.epoch, waits: [NodeId(3)].into() };
    state.held_names = (0..HELD_NAMES_MAX).map(|i| (format!("k{i}"), held.clone())).collect();
    state.apply(&create("a", 1, 1, 1)).unwrap();
    check_refusal("n3 is down", &state, &drop_of("a"), Why::Invalid("4096"));
}

/// Pins the on-disk encoding of the reserved names of dropped keyspaces, which later releases must still read.
#[test]
fn held_names_keep_their_stored_form() {
    let entry = Entry::DropsApplied { node: NodeId(2), epoch: Epoch(300) };
    assert_eq!(postcard::to_vec(&entry).unwrap(), [28, 2, 172, 2]);
    let held = HeldName { dropped_in: Epoch(300), waits: [NodeId(2), NodeId(5)].into() };
    let state = State { held_names: [("a".into(), held)].into(), ..State::default() };
    let before = bytes_of_level_7(&State::default());
    let later_fields = (&state.horizons, &state.backups, &state.backup_details, &state.validators, &state.regions);
    let later_fields = postcard::to_vec(&later_fields).unwrap().len();
    let (earlier, later) = (&before[..before.len() - later_fields - 1], &before[before.len() - later_fields..]);
    assert_eq!(bytes_of_level_7(&state), [earlier, &[1, 1, b'a', 172, 2, 2, 2, 5], later].concat());
}

/// A cluster with two linearizable keyspaces, in which the drop of the returned one has begun.
fn with_pending_drop() -> (State, KeyspaceId) {
    let mut state = State { level: LEVEL, ..formed() };
    for name in ["a", "b"] {
        let (mode, durability) = (KeyspaceMode::Linearizable, Durability::Sync);
        let keyspace = Keyspace { mode, durability, resolver: "lww".into(), ..keyspace(name, 3, 2, 2) };
        state.apply(&Entry::CreateKeyspace { keyspace }).unwrap();
    }
    let Ok(Applied::Keyspace(id)) = state.apply(&drop_of("a")) else { panic!("the drop is refused") };
    (state, id)
}

fn settled(state: &State, node: u64, keyspace: KeyspaceId) -> Entry {
    Entry::PivotsSettled { node: NodeId(node), keyspace, epoch: state.epoch }
}

#[test]
fn a_pending_drop_needs_the_reports_of_a_majority_in_one_epoch() {
    let (mut state, id) = with_pending_drop();
    let late = settled(&state, 2, id);
    state.apply(&settled(&state, 1, id)).unwrap();
    state.apply(&Entry::Advance).unwrap();
    assert!(state.apply(&late).is_err());
    state.apply(&settled(&state, 2, id)).unwrap();
    assert!(!state.is_dropped(id));
    state.apply(&settled(&state, 3, id)).unwrap();
    assert!(state.is_dropped(id) && state.pending_drops.is_empty() && state.held_names.contains_key("a"));
    // No other keyspace can have the intents of the last linearizable one.
    state.apply(&drop_of("b")).unwrap();
    assert_eq!(state.keyspace("b"), None);
}

#[test]
fn a_pending_drop_keeps_its_stored_bytes() {
    let (mut state, id) = with_pending_drop();
    state.epoch = Epoch(9);
    let report = settled(&state, 3, id);
    state.apply(&report).unwrap();
    assert_eq!(postcard::to_vec(&(report, &state.pending_drops)).unwrap(), [41, 3, 2, 9, 1, 2, 9, 1, 3]);
}
