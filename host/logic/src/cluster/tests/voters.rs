use super::*;
use alloc::collections::BTreeSet;

fn set(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

/// A formed cluster with one member for each of `zones`. Node ids count from 1.
fn in_zones(zones: &[&str]) -> State {
    let mut state = formed();
    let member = state.members[&NodeId(1)].clone();
    let members = zones.iter().zip(1..);
    state.members = members.map(|(zone, id)| (NodeId(id), Member { zone: (*zone).into(), ..member.clone() })).collect();
    state
}

fn set_state(state: &mut State, node: u64, member_state: MemberState) {
    state.members.get_mut(&NodeId(node)).unwrap().state = member_state;
}

/// Returns the Raft voters that should replace `voting`, or `None` for no change. All nodes are reachable, but only
/// those in `follows` have caught up with the log.
fn next(voting: &[u64], zones: &[&str], follows: &[u64]) -> Option<BTreeSet<NodeId>> {
    in_zones(zones).next_voters(&set(voting), |node| follows.contains(&node.0), |_| true)
}

#[test]
fn there_are_at_most_five_voters_and_an_odd_number_above_two() {
    assert_eq!(next(&[1], &[""], &[]), None, "alone");
    assert_eq!(next(&[1], &["", ""], &[2]), Some(set(&[1, 2])), "two of two");
    assert_eq!(next(&[1], &["", "", ""], &[2]), Some(set(&[1, 2])), "n3 does not follow yet");
    assert_eq!(next(&[1, 2], &["", "", ""], &[3]), Some(set(&[1, 2, 3])), "three of three");
    assert_eq!(next(&[1, 2, 3], &["", "", "", ""], &[4]), None, "three of four");
    assert_eq!(next(&[1, 2, 3], &[""; 5], &[4, 5]), Some(set(&[1, 2, 3, 4, 5])), "five of five");
    assert_eq!(next(&[1, 2, 3], &[""; 9], &[4]), None, "the fifth does not follow yet");
    assert_eq!(next(&[1, 2, 3, 4, 5], &[""; 9], &[6, 7, 8, 9]), None, "five are enough");
}

#[test]
fn voters_are_spread_over_zones() {
    assert_eq!(next(&[1], &["a", "a", "a", "b", "c"], &[2, 3, 4]), Some(set(&[1, 2, 4])));
    assert_eq!(next(&[1], &["a", "a", "a", "b", "c"], &[2, 3, 4, 5]), Some(set(&[1, 2, 3, 4, 5])));
    assert_eq!(next(&[1, 2, 3], &["a", "a", "b", "c"], &[4]), Some(set(&[1, 3, 4])), "a zone of its own is better");
}

#[test]
fn the_bootstrap_node_votes_alone_until_all_expected_members_have_joined() {
    let mut state = after(&[found(), open(1, 11), open(2, 21)]);
    assert_eq!(state.next_voters(&set(&[1]), |_| true, |_| true), None, "the third has not joined");
    state.apply(&open(3, 31)).unwrap();
    assert_eq!(
        state.next_voters(&set(&[1]), |_| true, |_| true),
        Some(set(&[1, 2, 3])),
        "one voter becomes three, without a step of two"
    );
}

#[test]
fn members_that_leave_or_are_dead_lose_their_vote() {
    let mut state = in_zones(&[""; 4]);
    set_state(&mut state, 4, MemberState::Joining);
    assert_eq!(state.next_voters(&set(&[1, 2, 3]), |_| true, |_| true), None, "n4 was not accepted");
    set_state(&mut state, 4, MemberState::Up);
    set_state(&mut state, 2, MemberState::Leaving);
    assert_eq!(state.next_voters(&set(&[1, 2, 3]), |_| true, |_| true), Some(set(&[1, 3, 4])));
    let alone = state.next_voters(&set(&[1, 2, 3]), |_| false, |_| true);
    assert_eq!(alone, Some(set(&[1, 3])), "also without a successor");
    set_state(&mut state, 2, MemberState::Dead);
    let others = |node: NodeId| node != NodeId(2);
    assert_eq!(state.next_voters(&set(&[1, 2, 3]), |_| true, others), Some(set(&[1, 3, 4])));
}

#[test]
fn a_voter_change_needs_both_majorities_and_drops_silent_voters_first() {
    let mut state = in_zones(&[""; 5]);
    let alive = |node: NodeId| node.0 >= 3;
    let five = set(&[1, 2, 3, 4, 5]);
    assert_eq!(state.next_voters(&five, |_| true, alive), None, "n1 and n2 may come back");
    set_state(&mut state, 5, MemberState::Leaving);
    assert_eq!(state.next_voters(&five, |_| true, alive), Some(set(&[1, 3, 4])), "both majorities answer");
    assert_eq!(state.next_voters(&five, |_| true, |node| node.0 >= 4), None, "the present voters have no majority");
    let two = in_zones(&["", ""]);
    assert_eq!(two.next_voters(&set(&[1]), |_| true, |node| node.0 == 1), None, "both would be needed");
}

proptest! {
    /// No Raft leader removes a voter while the cluster recovers from a full outage. The nodes restart in any order,
    /// and some go down again.
    #[test]
    fn no_order_of_starts_shrinks_the_voters(
        zones in prop::collection::vec(0usize..4, 1..8),
        orders in prop::collection::vec(any::<u8>(), 1..20),
    ) {
        let zones: Vec<&str> = zones.iter().map(|zone| ["", "a", "b", "c"][*zone]).collect();
        let state = in_zones(&zones);
        let mut voters = set(&[1]);
        while let Some(next) = state.next_voters(&voters, |_| true, |_| true) {
            voters = next;
        }
        for up in orders {
            let answers = |node: NodeId| up >> node.0 & 1 == 1;
            prop_assert_eq!(state.next_voters(&voters, answers, answers), None, "{:b} of {:?} answer", up, voters);
        }
    }

    /// Members join, leave, die and stop responding at random. An unresponsive member must keep its Raft vote while it
    /// stays in the cluster, unless the total number of voters shrinks.
    #[test]
    fn a_silent_voter_keeps_its_vote(steps in prop::collection::vec((1u64..8, 0u8..4, any::<u8>()), 1..40)) {
        let mut state = in_zones(&["", "a", "b", "a", "b", "c", ""]);
        let mut voters = set(&[1]);
        for (node, member_state, up) in steps {
            let states = [MemberState::Up, MemberState::Up, MemberState::Leaving, MemberState::Dead];
            let member_state = states[usize::from(member_state)];
            set_state(&mut state, node, member_state);
            let answers = |node: NodeId| up >> node.0 & 1 == 1;
            let Some(next) = state.next_voters(&voters, answers, answers) else { continue };
            prop_assert!(2 * next.iter().filter(|node| answers(**node)).count() > next.len(), "no majority answers");
            let silenced = voters.difference(&next).find(|node| {
                state.members[node].state == MemberState::Up && !answers(**node)
            });
            prop_assert!(silenced.is_none() || next.len() < voters.len(), "{silenced:?} was silent: {voters:?}, {next:?}");
            voters = next;
        }
    }
}
