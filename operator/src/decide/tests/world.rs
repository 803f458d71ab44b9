//! A model of what the operator acts on: volumes, pods, and the members of a cluster. It checks each action.

use crate::decide::{Action, ChangeRequest};
use crate::resource::{Number, Spec, Timing};
use crate::seen::{Cluster, Health, Job, JobState, Member, MemberState, Pod, Renewal, Restore};
use crate::seen::{Schedule, Secret, Seen, Stage, Volume, target_of};
use std::collections::{BTreeMap, BTreeSet};

/// A node with this revision exits at startup.
pub(super) const TYPO: &str = "typo";
const COPIES: usize = 3;

#[derive(Clone, Debug, Default)]
pub(super) struct World {
    pub(super) spec: Spec,
    /// The Kubernetes objects. The field `cluster` stays `None`.
    pub(super) objects: Seen,
    pub(super) members: BTreeMap<Number, MemberState>,
    removed: BTreeSet<Number>,
    founders: BTreeSet<Number>,
    epoch: u64,
    is_moving: bool,
    /// Nodes that have ever been started.
    used: BTreeSet<Number>,
    /// Nodes that have ever owned data.
    accepted: BTreeSet<Number>,
    pub(super) schedule: Option<Timing>,
    /// Whether the spec had `restoreFrom` when the first volume came into use, and has had it ever since.
    pub(super) needs_restore: bool,
    /// Whether a Job has succeeded, and Kubernetes still had it when the operator recorded that.
    pub(super) is_restored: bool,
    /// Whether clients could ever reach the store.
    was_open: bool,
}

impl World {
    fn runs(&self, number: Number) -> bool {
        self.objects.pods.get(&number).is_some_and(|pod| matches!(pod.health, Health::Running | Health::Ready))
    }

    fn has_leader(&self) -> bool {
        let voters: Vec<_> = self.owners().collect();
        voters.iter().filter(|number| self.runs(**number)).count() * 2 > voters.len()
    }

    fn owners(&self) -> impl Iterator<Item = Number> {
        self.living().filter(|number| self.accepted.contains(number))
    }

    /// The members that a move waits for.
    fn living(&self) -> impl Iterator<Item = Number> {
        let lives = |state| matches!(state, MemberState::Up | MemberState::Leaving);
        self.members.iter().filter(move |(_, state)| lives(**state)).map(|(number, _)| *number)
    }

    /// The cluster state that a node would report, or `None` if no owner runs.
    pub(super) fn answer(&self) -> Option<Cluster> {
        let first = self.owners().find(|number| self.runs(*number))?;
        let member = |(number, state): (&Number, &MemberState)| {
            (*number, Member { state: *state, is_alive: self.runs(*number), has_zone: true })
        };
        Some(Cluster {
            id: "ours".into(),
            epoch: self.epoch,
            leader: self.has_leader().then_some(first),
            members: self.members.iter().map(member).collect(),
            removed: self.removed.clone(),
            moving: self.is_moving.then(String::new),
            copies: COPIES,
            is_stable: self.members.keys().all(|number| self.runs(*number)),
            schedule: self.schedule.map(|timing| Schedule { timing, last: Some(Default::default()), failure: None }),
            ..Cluster::default()
        })
    }

    /// Advances a pod to its next state, if possible.
    pub(super) fn advance_pod(&mut self, number: Number) {
        let Some(pod) = self.objects.pods.get(&number) else { return };
        let health = match &pod.health {
            _ if !self.objects.volumes.contains_key(&number) => Health::Pending("it has no volume".into()),
            _ if pod.revision.starts_with(TYPO) || self.removed.contains(&number) => Health::Failing("it ends".into()),
            Health::Starting | Health::Pending(_) | Health::Failing(_) => Health::Running,
            Health::Running if self.has_leader() => {
                self.epoch += u64::from(!self.members.contains_key(&number));
                self.members.entry(number).or_insert(MemberState::Joining);
                Health::Ready
            }
            health => health.clone(),
        };
        self.objects.pods.get_mut(&number).unwrap().health = health;
    }

    /// Forms the cluster or completes a move, if all required nodes run.
    pub(super) fn advance_cluster(&mut self) {
        if self.members.is_empty() && !self.founders.is_empty() && self.founders.iter().all(|number| self.runs(*number))
        {
            self.members = self.founders.iter().map(|number| (*number, MemberState::Up)).collect();
            self.accepted.clone_from(&self.founders);
        }
        if self.is_moving && self.has_leader() && self.living().all(|number| self.runs(number)) {
            let gone =
                self.members.extract_if(.., |_, state| matches!(state, MemberState::Leaving | MemberState::Dead));
            self.removed.extend(gone.map(|(number, _)| number));
            (self.is_moving, self.epoch) = (false, self.epoch + 1);
        }
    }

    /// Ends an attempt of the Job, or completes its deletion.
    pub(super) fn advance_job(&mut self, succeeds: bool) {
        self.objects.job.take_if(|job| job.is_ending);
        if let Some(job) = self.objects.job.as_mut().filter(|job| job.state != JobState::Succeeded) {
            assert!(!self.was_open, "the Job writes into a store that clients have used");
            job.state = if succeeds { JobState::Succeeded } else { JobState::Failing(String::new()) };
        }
    }

    /// Panics if Kubernetes could evict two pods, or one while another node with a volume is down.
    pub(super) fn check_budget(&self) {
        let is_ready = |number: &Number| self.objects.pods.get(number).is_some_and(|pod| pod.health == Health::Ready);
        let ready = self.objects.pods.keys().copied().filter(is_ready).count();
        let evictions = ready.saturating_sub(self.objects.budget.unwrap_or(0));
        let is_one_down = self.owners().any(|number| self.objects.volumes.contains_key(&number) && !is_ready(&number));
        assert!(evictions <= usize::from(!is_one_down), "the budget allows {evictions} evictions: {self:#?}");
    }

    /// Kills a pod. Kubernetes starts it again.
    pub(super) fn kill(&mut self, number: Number) {
        self.objects.pods.entry(number).and_modify(|pod| pod.health = Health::Starting);
    }

    /// Deletes the resource and applies it again. Volumes and Secrets stay.
    pub(super) fn apply_again(&mut self) {
        let Seen { revision, restore_revision, secrets, highest, volumes, .. } = std::mem::take(&mut self.objects);
        self.objects = Seen { revision, restore_revision, secrets, highest, volumes, ..Seen::default() };
    }

    /// Executes an action, and panics if it is unsafe. Returns false if the action is rejected.
    pub(super) fn act(&mut self, action: &Action) -> bool {
        let objects = &mut self.objects;
        let pod = Pod { revision: objects.revision.clone(), health: Health::Starting, zone: None };
        match *action {
            Action::Issue(secret) => {
                assert!(secret != Secret::Key || self.founders.is_empty(), "a second cluster key");
                objects.secrets.insert(secret, Renewal::NotDue);
            }
            Action::CreateService(service) => {
                self.was_open |= service.is_none();
                assert!(!self.was_open || self.is_restored || !self.needs_restore, "clients come before the restore");
                objects.services.insert(service);
            }
            Action::DeleteService(number) => _ = objects.services.remove(&Some(number)),
            Action::SetBudget(budget) => objects.budget = budget,
            Action::CreateVolume(number, stage) => {
                assert!(!self.used.contains(&number), "the number {number} is used again");
                objects.volumes.insert(number, Volume { stage, is_small: false, restore: None });
            }
            Action::Mark(number, stage) => return self.mark(number, stage),
            Action::Record(number) => objects.highest = number,
            Action::Start(number) => {
                self.used.insert(number);
                assert!(objects.volumes[&number].stage != Stage::Retired && objects.pods.insert(number, pod).is_none());
            }
            Action::Restart(number) => {
                let is_ready =
                    |number: &Number| objects.pods.get(number).is_some_and(|pod| pod.health == Health::Ready);
                let others = self.members.keys().filter(|other| **other != number && !self.spec.lost.contains(other));
                let down: Vec<_> =
                    others.filter(|other| objects.pods.contains_key(other) && !is_ready(other)).collect();
                assert!(!is_ready(&number) || down.is_empty(), "node {number} restarts while {down:?} do not serve");
                let ready = objects.pods.keys().filter(|number| is_ready(number)).count();
                assert!(!is_ready(&number) || objects.budget >= Some(ready), "an eviction can coincide with a restart");
                objects.pods.insert(number, pod);
            }
            Action::Stop(number) => {
                let lives = matches!(self.members.get(&number), Some(MemberState::Up | MemberState::Leaving));
                let owns = lives && self.accepted.contains(&number);
                let has_volume = objects.volumes.contains_key(&number);
                assert!(!owns || !has_volume || self.spec.suspended, "node {number} is stopped, and owns data");
                objects.pods.remove(&number);
            }
            Action::Change(ref requests, epoch) => {
                return epoch == self.epoch
                    && self.has_leader()
                    && requests.iter().all(|request| self.apply_change(request));
            }
            Action::Schedule(timing) => return self.set_schedule(timing),
            Action::MarkRestore(number, state) => self.mark_restore(number, state),
            Action::StartRestore => self.start_restore(),
            Action::StopRestore => objects.job.as_mut().unwrap().is_ending = true,
            Action::Expand(_) | Action::AddMonitor => unreachable!("no history triggers this action"),
        }
        true
    }

    fn set_schedule(&mut self, timing: Option<Timing>) -> bool {
        if timing.is_some() {
            assert!(self.is_restored || !self.needs_restore, "the schedule comes before the restore");
            let mut running = self.objects.pods.iter().filter(|(number, _)| self.runs(**number));
            assert!(running.all(|(_, pod)| target_of(&pod.revision).is_some()), "a node lacks the target");
        }
        self.has_leader() && std::mem::replace(&mut self.schedule, timing).or(timing).is_some()
    }

    fn mark_restore(&mut self, number: Number, state: Restore) {
        let has_succeeded = |job: &Job| job.cluster == "ours" && job.state == JobState::Succeeded;
        self.is_restored |= state == Restore::Done && self.objects.job.as_ref().is_some_and(has_succeeded);
        assert!(state != Restore::Done || self.is_restored, "no Job has succeeded");
        let before = self.objects.volumes.get_mut(&number).unwrap().restore.replace(state);
        assert!(before != Some(Restore::Done), "the record of a restore is overwritten");
    }

    fn start_restore(&mut self) {
        assert!(!self.was_open && self.schedule.is_none(), "a restore begins in a store that is in use");
        // If the Job is gone, and so is the only volume that had recorded its success, nothing tells of that restore.
        let is_recorded = self.objects.volumes.values().any(|volume| volume.restore == Some(Restore::Done));
        assert!(!is_recorded, "a second restore begins");
        let revision = self.objects.restore_revision.clone();
        let job = Job { cluster: "ours".into(), revision, state: JobState::Active, is_ending: false };
        assert!(self.objects.job.replace(job).is_none());
    }

    fn mark(&mut self, number: Number, stage: Stage) -> bool {
        let owns = self.owners().any(|owner| owner == number);
        assert!(stage != Stage::Retired || !owns, "the volume {number} is retired, and has data");
        if self.founders.is_empty() {
            self.founders = self.objects.volumes.keys().copied().collect();
            self.needs_restore = self.spec.restore_from.is_some();
        }
        let volume = self.objects.volumes.get_mut(&number).unwrap();
        assert!(stage >= volume.stage, "the volume {number} goes back to {stage:?}");
        volume.stage = stage;
        true
    }

    fn apply_change(&mut self, request: &ChangeRequest) -> bool {
        let changed = match *request {
            ChangeRequest::Place(..) => vec![],
            ChangeRequest::Accept(number) => vec![(number, MemberState::Up)],
            ChangeRequest::Leave(number) => vec![(number, MemberState::Leaving)],
            ChangeRequest::Forget(gone) | ChangeRequest::Replace { gone, .. } if self.runs(gone) => return false,
            ChangeRequest::Forget(gone) => vec![(gone, MemberState::Dead)],
            ChangeRequest::Replace { gone, by } => vec![(gone, MemberState::Dead), (by, MemberState::Up)],
        };
        for (number, state) in changed {
            self.members.insert(number, state).expect("it is a member");
            self.accepted.extend((state == MemberState::Up).then_some(number));
            let is_wanted =
                state != MemberState::Dead || !self.accepted.contains(&number) || self.spec.lost.contains(&number);
            assert!(is_wanted, "node {number} is declared dead, and is not lost");
        }
        let up = self.members.values().filter(|state| **state == MemberState::Up).count();
        assert!(up >= COPIES, "too few owners are left");
        (self.is_moving, self.epoch) = (true, self.epoch + 1);
        true
    }
}
