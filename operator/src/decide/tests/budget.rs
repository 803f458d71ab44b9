//! Tests of the rule for the disruption budget.

use super::*;

impl Case {
    fn actions_with_budget(&mut self, budget: usize) -> Vec<Action> {
        self.seen.budget = Some(budget);
        next(&self.spec, &self.seen).actions
    }
}

const fn set(min_available: usize) -> [Action; 1] {
    [Action::SetBudget(Some(min_available))]
}

#[test]
fn a_store_of_fewer_than_three_nodes_has_no_budget() {
    assert_eq!(Case::of(2).actions_with_budget(2), [Action::SetBudget(None)]);
}

#[test]
fn the_budget_of_an_earlier_operator_is_corrected_unless_the_store_is_paused() {
    let mut case = Case::of(5);
    assert_eq!(case.actions_with_budget(0), set(4));
    case.seen.invalid = Some("a typo".into());
    assert_eq!(case.actions_with_budget(0), set(4));
    case.spec.paused = true;
    assert_eq!(case.actions_with_budget(0), []);
}

#[test]
fn the_budget_rises_before_a_new_node_starts() {
    let mut case = Case::of(3);
    case.add(4, Stage::New, None);
    case.seen.pods.remove(&4);
    assert_eq!(case.actions_with_budget(2), set(3));
    assert_eq!(case.actions_with_budget(3), [Action::Start(4)]);
}

#[test]
fn the_budget_falls_only_after_a_node_has_left_and_its_pod_ends() {
    let mut case = Case::of(3);
    case.add(4, Stage::Member, Some(MemberState::Leaving));
    assert_eq!(case.actions_with_budget(3), []);
    case = Case::of(3);
    case.seen.ending_pods = 1;
    assert_eq!(case.actions_with_budget(3), []);
    case.seen.ending_pods = 0;
    assert_eq!(case.actions_with_budget(3), set(2));
}

#[test]
fn a_dead_member_counts_until_its_replacement_has_the_data() {
    let mut case = Case::of(3);
    case.cluster().members.insert(4, Member { state: MemberState::Dead, is_alive: false, has_zone: true });
    assert_eq!(case.actions_with_budget(2), set(3));
    case.seen.cluster = None;
    assert_eq!(case.actions_with_budget(3), []);
}

#[test]
fn evictions_stop_before_the_operator_restarts_a_node() {
    let mut case = Case::of(3);
    case.seen.revision = "new".into();
    assert_eq!(case.actions_with_budget(2), set(3));
    assert_eq!(case.actions_with_budget(3), [Action::Restart(3)]);
}
