//! The rules for the schedule of backups, and for the restore of a new store.

use super::*;
use crate::resource::{Backup, KeptPeriods, RestoreFrom};
use crate::seen::{ClosedKeyspace, Job, JobState, Schedule};

const DAILY: Timing = Timing {
    every_ms: 86_400_000,
    offset_ms: 12_600_000,
    keep: 7,
    keep_by_age: KeptPeriods { hourly: 0, daily: 0, weekly: 0, monthly: 0 },
};

impl Case {
    /// A store with `spec.backup` whose nodes have the target.
    fn with_target() -> Self {
        let mut case = Self::of(3);
        case.spec.backup = Some(Backup { every: "1d".into(), at: Some("03:30".into()), keep: 7, ..Backup::default() });
        case.seen.revision = "now-here".into();
        case.seen.pods.values_mut().for_each(|pod| pod.revision = "now-here".into());
        case
    }

    fn scheduled() -> Self {
        let mut case = Self::with_target();
        case.cluster().schedule = Some(Schedule { timing: DAILY, last: Some(("first".into(), 1)), failure: None });
        case
    }

    /// A new store with `spec.backup` and `spec.restoreFrom` that has just formed.
    fn restoring(job: Option<JobState>) -> Self {
        let mut case = Self::with_target();
        case.spec.restore_from = Some(RestoreFrom::default());
        case.seen.services.remove(&None);
        case.seen.job =
            job.map(|state| Job { cluster: "ours".into(), revision: String::new(), state, is_ending: false });
        case.mark_all(Restore::Pending);
        case
    }

    fn mark_all(&mut self, state: Restore) {
        self.seen.volumes.values_mut().for_each(|volume| volume.restore = Some(state));
    }

    fn job(&mut self) -> &mut Job {
        self.seen.job.as_mut().unwrap()
    }
}

fn marks(state: Restore) -> [Action; 3] {
    [1, 2, 3].map(|number| Action::MarkRestore(number, state))
}

#[test]
fn the_time_of_day_is_an_offset_within_the_period() {
    let timing = |every: &str| Backup { every: every.into(), at: Some("07:30".into()), ..Backup::default() }.timing();
    assert_eq!(timing("6h"), Some(Timing { every_ms: 21_600_000, offset_ms: 5_400_000, ..Timing::default() }));
    assert_eq!(["0s", "1w", "h", ""].map(timing), [None; 4]);
}

#[test]
fn the_schedule_is_set_when_all_nodes_have_the_target_and_its_secrets_exist() {
    let mut case = Case::with_target();
    case.pod(1).revision = "now".into();
    case.assert_decides(Phase::Restarting, &[Action::Restart(1)]);
    case = Case::with_target();
    case.assert_decides(Phase::Updating, &[Action::Schedule(Some(DAILY))]);
    case.seen.backup_secrets_problem = Some("create the Secret key".into());
    assert!(case.assert_decides(Phase::SecretMissing, &[]).contains("Secret key"));
}

#[test]
fn a_store_is_ready_only_while_its_latest_backup_has_succeeded() {
    let mut case = Case::scheduled();
    case.assert_decides(Phase::Available, &[]);
    case.cluster().schedule.as_mut().unwrap().last = None;
    case.assert_decides(Phase::BackingUp, &[]);
    case.cluster().schedule.as_mut().unwrap().failure = Some("this repository belongs to cluster 1".into());
    assert!(case.assert_decides(Phase::BackupFails, &[]).contains("belongs to cluster 1"));
    case.spec.size = 4;
    case.assert_decides(Phase::Scaling, &[Action::CreateVolume(4, Stage::New)]);
}

#[test]
fn only_a_change_of_the_target_interrupts_the_schedule() {
    let mut case = Case::scheduled();
    case.spec.backup.as_mut().unwrap().keep = 2;
    case.assert_decides(Phase::Updating, &[Action::Schedule(Some(Timing { keep: 2, ..DAILY }))]);
    case.seen.revision = "new-here".into();
    case.assert_decides(Phase::Restarting, &[Action::Restart(3)]);
    case.seen.revision = "now-there".into();
    case.assert_decides(Phase::Updating, &[Action::Schedule(None)]);
    (case.spec.backup, case.seen.revision) = (None, "now".into());
    case.assert_decides(Phase::Updating, &[Action::Schedule(None)]);
}

#[test]
fn volumes_await_a_restore_before_a_pod_uses_them() {
    let mut case = Case::restoring(None);
    let prepared = Volume { stage: Stage::Prepared, is_small: false, restore: None };
    let volumes = [1, 2, 3].map(|number| (number, prepared)).into();
    case.seen = Seen { secrets: case.seen.secrets, volumes, ..Seen::default() };
    case.assert_decides(Phase::Forming, &marks(Restore::Pending));
}

#[test]
fn clients_and_the_schedule_wait_until_the_job_has_succeeded() {
    Case::restoring(None).assert_decides(Phase::Restoring, &[Action::StartRestore]);
    let mut case = Case::restoring(Some(JobState::Active));
    case.cluster().closed = vec![ClosedKeyspace { backup: "first".into(), done: 2, total: 5 }];
    assert_eq!(case.assert_decides(Phase::Restoring, &[]), "restoring the backup first: 2 of 5 objects");
    case.job().state = JobState::Failing("wrong backup key".into());
    assert!(case.assert_decides(Phase::RestoreFails, &[]).contains("wrong backup key"));

    case = Case::restoring(Some(JobState::Succeeded));
    case.assert_decides(Phase::Restoring, &marks(Restore::Done));
    case.mark_all(Restore::Done);
    case.assert_decides(Phase::Updating, &[Action::CreateService(None)]);
    case.seen.services.insert(None);
    case.assert_decides(Phase::Updating, &[Action::Schedule(Some(DAILY))]);
}

#[test]
fn a_store_that_is_not_new_is_never_restored() {
    let mut case = Case::scheduled();
    case.spec.restore_from = Some(RestoreFrom::default());
    assert!(case.assert_decides(Phase::Available, &[]).contains("`restoreFrom` is ignored"));
    case.mark_all(Restore::Done);
    assert_eq!(case.assert_decides(Phase::Available, &[]), "all nodes serve");

    // The operator was killed after it had marked one volume, and the Job is gone.
    case = Case::restoring(None);
    case.seen.volumes.get_mut(&1).unwrap().restore = Some(Restore::Done);
    case.assert_decides(Phase::Updating, &marks(Restore::Done)[1..]);
}

#[test]
fn a_corrected_spec_replaces_the_job_unless_it_has_succeeded() {
    let mut case = Case::restoring(Some(JobState::Failing("no such backup".into())));
    case.seen.restore_revision = "corrected".into();
    case.assert_decides(Phase::Restoring, &[Action::StopRestore]);
    case.job().is_ending = true;
    case.assert_decides(Phase::Restoring, &[]);
    (case.job().state, case.job().is_ending) = (JobState::Succeeded, false);
    case.assert_decides(Phase::Restoring, &marks(Restore::Done));
    case.job().cluster = "earlier".into();
    case.assert_decides(Phase::Restoring, &[Action::StopRestore]);
}

#[test]
fn a_cancelled_restore_is_not_backed_up_while_its_keyspaces_are_closed() {
    let mut case = Case::restoring(Some(JobState::Active));
    case.spec.restore_from = None;
    case.assert_decides(Phase::Restoring, &[Action::StopRestore]);
    case.seen.job = None;
    case.assert_decides(Phase::Restoring, &marks(Restore::Cancelled));
    case.mark_all(Restore::Cancelled);
    case.seen.services.insert(None);
    case.cluster().closed = vec![ClosedKeyspace { backup: "first".into(), done: 2, total: 5 }];
    assert!(case.assert_decides(Phase::Restoring, &[]).contains("--abort"));
}
