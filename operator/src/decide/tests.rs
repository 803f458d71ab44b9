//! One test for each rule. `histories` runs all rules together.

mod backups;
mod budget;
mod histories;
mod world;

use super::*;
use crate::resource::Security;
use crate::seen::{Health, Member, MemberState, Pod, Renewal, Volume};

const EPOCH: u64 = 9;

struct Case {
    spec: Spec,
    seen: Seen,
}

impl Case {
    /// A healthy store with `size` nodes that matches its spec.
    fn of(size: Number) -> Self {
        let cluster = Cluster {
            id: "ours".into(),
            epoch: EPOCH,
            leader: Some(1),
            copies: 3,
            is_stable: true,
            ..Cluster::default()
        };
        let seen = Seen {
            revision: "now".into(),
            cluster_id: Some("ours".into()),
            secrets: [(Secret::Key, Renewal::NotDue)].into(),
            services: [None].into(),
            cluster: Some(cluster),
            ..Seen::default()
        };
        let mut case = Self { spec: Spec { size: size as usize, security: Security::None, ..Spec::default() }, seen };
        (1..=size).for_each(|number| case.add(number, Stage::Member, Some(MemberState::Up)));
        case
    }

    fn add(&mut self, number: Number, stage: Stage, state: Option<MemberState>) {
        self.seen.volumes.insert(number, Volume { stage, is_small: false, restore: None });
        self.seen.services.insert(Some(number));
        self.seen.highest = number.max(self.seen.highest);
        self.seen.pods.insert(number, Pod { revision: "now".into(), health: Health::Ready, zone: None });
        let member = state.map(|state| (number, Member { state, is_alive: true, has_zone: false }));
        self.cluster().members.extend(member);
    }

    fn cluster(&mut self) -> &mut Cluster {
        self.seen.cluster.as_mut().unwrap()
    }

    fn pod(&mut self, number: Number) -> &mut Pod {
        self.seen.pods.get_mut(&number).unwrap()
    }

    fn kill(&mut self, number: Number) {
        self.cluster().members.get_mut(&number).unwrap().is_alive = false;
        self.cluster().is_stable = false;
        self.pod(number).health = Health::Starting;
    }

    #[track_caller]
    fn assert_decides(&self, phase: Phase, actions: &[Action]) -> String {
        let decision = first_rule(&self.spec, &self.seen);
        assert_eq!((decision.phase, &*decision.actions), (phase, actions), "{}", decision.message);
        decision.message
    }
}

fn change(requests: &[ChangeRequest]) -> Action {
    Action::Change(requests.to_vec(), EPOCH)
}

#[test]
fn a_store_that_matches_its_spec_is_available() {
    Case::of(3).assert_decides(Phase::Available, &[]);
}

#[test]
fn a_paused_store_and_one_with_a_wrong_spec_stay_as_they_are() {
    let mut case = Case::of(3);
    (case.spec.size, case.seen.invalid) = (5, Some("config.node.id is set by the operator".into()));
    case.assert_decides(Phase::InvalidSpec, &[]);
    case.spec.paused = true;
    case.assert_decides(Phase::Paused, &[]);
}

#[test]
fn a_suspended_store_stops_its_pods_and_starts_them_again() {
    let mut case = Case::of(3);
    case.spec.suspended = true;
    case.assert_decides(Phase::Suspended, &[1, 2, 3].map(Action::Stop));
    (case.spec.suspended, case.seen.cluster) = (false, None);
    case.seen.pods.clear();
    case.assert_decides(Phase::Updating, &[1, 2, 3].map(Action::Start));
}

#[test]
fn keys_are_made_only_for_a_store_without_data() {
    let mut case = Case::of(3);
    case.spec.security = Security::Managed;
    assert!(case.assert_decides(Phase::KeyLost, &[]).contains("-ca "));
    case.seen = Seen { volumes: case.seen.volumes, ..Seen::default() };
    assert!(case.assert_decides(Phase::KeyLost, &[]).contains("-key "));
    case.seen.volumes.clear();
    case.assert_decides(Phase::Forming, &[Action::Issue(Secret::Key)]);
}

#[test]
fn a_new_resource_for_old_volumes_turns_tls_neither_on_nor_off() {
    let mut case = Case::of(3);
    case.seen = Seen { volumes: case.seen.volumes, secrets: case.seen.secrets, ..Seen::default() };
    case.spec.security = Security::Managed;
    assert!(case.assert_decides(Phase::KeyLost, &[]).contains("`security: None`"));
    case.spec.security = Security::None;
    case.seen.secrets.insert(Secret::Node(2), Renewal::NotDue);
    assert!(case.assert_decides(Phase::InvalidSpec, &[]).contains("NAME-node-2"));
}

#[test]
fn the_template_of_another_operator_is_replaced_only_if_its_node_fails() {
    let mut case = Case::of(3);
    case.seen.inherited = [1, 2, 3].into();
    case.assert_decides(Phase::Available, &[]);
    case.kill(2);
    case.pod(2).health = Health::Failing("a setting is missing".into());
    case.assert_decides(Phase::Restarting, &[Action::Restart(2)]);
    case.seen.inherited.remove(&2);
    case.assert_decides(Phase::NodeFails, &[]);
}

#[test]
fn a_second_cluster_is_neither_bootstrapped_nor_adopted() {
    let mut case = Case::of(3);
    case.cluster().id = "another".into();
    case.assert_decides(Phase::DataLost, &[]);
    case.seen = Seen { cluster_id: case.seen.cluster_id, secrets: case.seen.secrets, ..Seen::default() };
    case.assert_decides(Phase::DataLost, &[]);
}

#[test]
fn all_volumes_of_a_new_store_exist_before_one_is_used() {
    let mut case = Case::of(2);
    case.seen = Seen { secrets: case.seen.secrets, ..Seen::default() };
    let prepared = Volume { stage: Stage::Prepared, is_small: false, restore: None };
    case.seen.volumes.insert(1, prepared);
    case.assert_decides(Phase::Forming, &[Action::CreateVolume(2, Stage::Prepared)]);
    case.seen.volumes.insert(2, prepared);
    case.assert_decides(Phase::Forming, &[1, 2].map(|number| Action::Mark(number, Stage::Member)));
}

#[test]
fn a_node_that_has_left_is_marked_and_then_stopped() {
    let mut case = Case::of(3);
    case.add(4, Stage::Member, None);
    case.cluster().removed.insert(4);
    case.assert_decides(Phase::Scaling, &[Action::Mark(4, Stage::Retired)]);
    case.add(4, Stage::Retired, None);
    case.assert_decides(Phase::Scaling, &[Action::Stop(4), Action::DeleteService(4)]);
}

#[test]
fn certificates_are_renewed_also_while_a_disk_is_lost() {
    let mut case = Case::of(3);
    case.spec.security = Security::Managed;
    let secrets = [Secret::Ca, Secret::Admin, Secret::Monitor, Secret::Node(2), Secret::Node(3)];
    case.seen.secrets.extend(secrets.map(|secret| (secret, Renewal::NotDue)));
    case.seen.volumes.remove(&2);
    case.seen.secrets.insert(Secret::Node(1), Renewal::Due);
    case.assert_decides(Phase::Updating, &[Action::Issue(Secret::Node(1))]);
}

#[test]
fn a_lost_disk_is_reported_and_nothing_else_happens() {
    let mut case = Case::of(3);
    (case.spec.size, case.seen.revision) = (5, "new".into());
    case.seen.volumes.remove(&2);
    assert!(case.assert_decides(Phase::DiskLost, &[]).contains("node 2 "));
}

#[test]
fn a_node_gets_its_certificate_and_its_service_before_its_pod() {
    let mut case = Case::of(3);
    case.spec.security = Security::Managed;
    let secrets = [Secret::Ca, Secret::Admin, Secret::Monitor, Secret::Node(1), Secret::Node(2)];
    case.seen.secrets.extend(secrets.map(|secret| (secret, Renewal::NotDue)));
    case.seen.services.remove(&Some(3));
    case.seen.pods.remove(&3);
    case.assert_decides(
        Phase::Updating,
        &[Action::Issue(Secret::Node(3)), Action::CreateService(Some(3)), Action::Start(3)],
    );
    case.spec.security = Security::External;
    assert!(case.assert_decides(Phase::SecretMissing, &[]).contains("mks:node:3"));
}

#[test]
fn small_volumes_are_expanded() {
    let mut case = Case::of(3);
    case.seen.volumes.get_mut(&2).unwrap().is_small = true;
    case.assert_decides(Phase::Updating, &[Action::Expand(2)]);
}

#[test]
fn a_bad_config_stops_at_one_node_and_its_correction_reaches_that_node() {
    let mut case = Case::of(3);
    case.seen.revision = "typo".into();
    *case.pod(3) = Pod { revision: "typo".into(), health: Health::Failing("unknown field".into()), zone: None };
    case.kill(2);
    assert!(case.assert_decides(Phase::NodeFails, &[]).contains("node 3 does not start: unknown field"));
    (case.seen.revision, case.seen.cluster) = ("now".into(), None);
    case.pod(2).health = Health::Running;
    case.assert_decides(Phase::Restarting, &[Action::Restart(3)]);
}

#[test]
fn without_a_leader_no_node_is_restarted_and_no_member_changes() {
    let mut case = Case::of(3);
    (case.spec.size, case.seen.revision) = (5, "new".into());
    case.cluster().leader = None;
    case.assert_decides(Phase::Degraded, &[]);
    case.seen.cluster_id = None;
    case.assert_decides(Phase::Forming, &[]);
}

#[test]
fn a_lost_node_is_replaced_under_a_new_number_even_during_a_move() {
    let mut case = Case::of(3);
    case.spec.lost.insert(2);
    case.assert_decides(Phase::LostNodeAlive, &[]);
    case.kill(2);
    (case.cluster().removed, case.cluster().moving) = ([6].into(), Some("waiting for node 2".into()));
    case.assert_decides(Phase::Replacing, &[Action::CreateVolume(7, Stage::New)]);
    case.add(7, Stage::New, None);
    case.assert_decides(Phase::Replacing, &[]);
    case.add(7, Stage::New, Some(MemberState::Joining));
    case.assert_decides(
        Phase::Replacing,
        &[Action::Mark(7, Stage::Member), change(&[ChangeRequest::Replace { gone: 2, by: 7 }])],
    );
}

#[test]
fn a_move_ends_before_the_next_change() {
    let mut case = Case::of(3);
    (case.spec.size, case.cluster().moving) = (5, Some("12 of 100 partitions are left".into()));
    assert_eq!(case.assert_decides(Phase::Moving, &[]), "12 of 100 partitions are left");
}

#[test]
fn new_nodes_that_are_no_longer_needed_are_removed() {
    let mut case = Case::of(3);
    case.add(4, Stage::New, Some(MemberState::Joining));
    case.add(5, Stage::New, None);
    case.assert_decides(Phase::Scaling, &[Action::Mark(5, Stage::Retired), change(&[ChangeRequest::Leave(4)])]);
}

#[test]
fn a_member_missing_from_a_stale_report_is_not_removed() {
    let mut case = Case::of(3);
    case.add(4, Stage::Member, None);
    case.assert_decides(Phase::Scaling, &[]);
}

#[test]
fn new_nodes_are_placed_and_accepted_together() {
    let mut case = Case::of(3);
    case.spec.size = 5;
    case.assert_decides(Phase::Scaling, &[4, 5].map(|number| Action::CreateVolume(number, Stage::New)));
    case.add(4, Stage::New, Some(MemberState::Joining));
    case.add(5, Stage::New, None);
    case.assert_decides(Phase::Scaling, &[]);
    case.add(5, Stage::New, Some(MemberState::Joining));
    case.pod(5).zone = Some("b".into());
    let accepted = change(&[ChangeRequest::Place(5, "b".into()), ChangeRequest::Accept(4), ChangeRequest::Accept(5)]);
    case.assert_decides(Phase::Scaling, &[Action::Mark(4, Stage::Member), Action::Mark(5, Stage::Member), accepted]);
}

#[test]
fn the_highest_numbers_leave_if_enough_owners_stay() {
    let mut case = Case::of(5);
    case.spec.size = 3;
    case.assert_decides(Phase::Scaling, &[change(&[ChangeRequest::Leave(4), ChangeRequest::Leave(5)])]);
    case.spec.size = 2;
    case.assert_decides(Phase::ScaleRefused, &[]);
    case.spec.size = 3;
    case.kill(5);
    case.assert_decides(Phase::Degraded, &[]);
}

#[test]
fn one_node_restarts_at_a_time_and_the_leader_last() {
    let mut case = Case::of(3);
    (case.seen.revision, case.cluster().leader) = ("new".into(), Some(3));
    case.assert_decides(Phase::Restarting, &[Action::Restart(2)]);
    *case.pod(2) = Pod { revision: "new".into(), health: Health::Running, zone: None };
    case.assert_decides(Phase::Restarting, &[]);
    (case.pod(2).health, case.cluster().is_stable) = (Health::Ready, false);
    case.assert_decides(Phase::Restarting, &[]);
    case.cluster().is_stable = true;
    case.assert_decides(Phase::Restarting, &[Action::Restart(1)]);
}

#[test]
fn the_manual_explains_each_phase() {
    let (page, source) = (include_str!("../../../docs/operations/kubernetes.md"), include_str!("../decide.rs"));
    let phases = source.split_once("pub enum Phase {").unwrap().1.split_once('}').unwrap().0;
    for phase in phases.split(',').map(str::trim).filter(|phase| !phase.is_empty()) {
        assert!(page.contains(&format!("`{phase}`")), "{phase}");
    }
}
