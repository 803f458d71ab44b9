use super::*;
use alloc::collections::BTreeSet;

fn all_support(level: u32) -> impl Fn(NodeId, u128) -> Option<u32> {
    move |_, _| Some(level)
}

fn level(state: &State, level: u32) -> Entry {
    let members = state.members.iter().map(|(node, member)| (*node, member.boot_id)).collect();
    Entry::Level { level, members }
}

#[test]
fn the_level_waits_for_every_living_member() {
    let mut state = formed();
    let silent = |node: NodeId, _: u128| (node != NodeId(2)).then_some(1);
    let older = |node: NodeId, _: u128| Some(u32::from(node != NodeId(2)));
    assert_eq!(state.level_entry(silent), None, "n2 does not answer");
    assert_eq!(state.level_entry(older), None, "n2 runs an older release");
    assert_eq!(state.level_entry(all_support(0)), None, "nothing to raise");
    let entry = state.level_entry(all_support(1)).unwrap();
    state.apply(&open(4, 41)).unwrap();
    check_refusal("n4 was not asked", &state, &entry, Why::Order("n4"));
    assert_eq!(state.level_entry(|node, _| (node != NodeId(4)).then_some(1)), None, "a joining member counts");
    state.apply(&Entry::Change { request: ChangeRequest::Leave { node: NodeId(4), dead: true }, seen: None }).unwrap();
    let entry = state.level_entry(|node, _| (node != NodeId(4)).then_some(1)).unwrap();
    let epoch = state.epoch;
    state.apply(&entry).unwrap();
    assert_eq!((state.level, state.epoch), (1, epoch), "a new level does not advance the epoch");
    check_refusal("a level is reached once", &state, &level(&state, 1), Why::Order("already"));
}

#[test]
fn a_level_entry_is_refused_if_a_member_restarted_after_the_poll() {
    let mut state = formed();
    let entry = state.level_entry(all_support(1)).unwrap();
    state.apply(&open(2, 22)).unwrap();
    check_refusal("n2 may run an older release now", &state, &entry, Why::Order("n2"));
}

#[test]
fn a_new_cluster_gets_the_level_of_its_first_member() {
    assert!(after(&[found(), open(1, 11)]).level_entry(all_support(1)).is_some());
    assert_eq!(after(&[found()]).level_entry(all_support(1)), None);
    assert_eq!(State::default().level_entry(all_support(1)), None);
}

proptest! {
    /// Every member supports the cluster's feature level, regardless of the order in which nodes start, join and die.
    #[test]
    fn no_member_is_behind_the_level(steps in prop::collection::vec((1u64..6, 0u32..3, 0u8..4), 1..60)) {
        let mut state = formed();
        let mut releases: BTreeMap<(NodeId, u128), u32> = BTreeMap::new();
        let mut proposed = Vec::new();
        for (number, (node, release, what)) in steps.into_iter().enumerate() {
            let boot_id = 1000 + number as u128;
            match what {
                // The leader refuses to admit a node whose release does not support the cluster's feature level.
                0 if release >= state.level => {
                    releases.insert((NodeId(node), boot_id), release);
                    let _ = state.apply(&open(node, boot_id));
                }
                1 => proposed.extend(state.level_entry(|node, boot_id| releases.get(&(node, boot_id)).copied())),
                2 => proposed.pop().into_iter().for_each(|entry| drop(state.apply(&entry))),
                _ => {
                    let request = ChangeRequest::Leave { node: NodeId(node), dead: true };
                    let _ = state.apply(&Entry::Change { request, seen: None });
                }
            }
            let behind: BTreeSet<NodeId> = state
                .members
                .iter()
                .filter(|(node, member)| {
                    let release = releases.get(&(**node, member.boot_id)).copied().unwrap_or(0);
                    member.state != MemberState::Dead && release < state.level
                })
                .map(|(node, _)| *node)
                .collect();
            prop_assert!(behind.is_empty(), "level {} and {behind:?}", state.level);
        }
    }
}
