//! Rules for the schedule of backups, and for the restore of a new store.
//!
//! The volumes record the state of the restore, so that state lasts exactly as long as the data.

use super::{Action, Decision, Phase};
use crate::resource::Spec;
use crate::seen::{Cluster, JobState, Restore, Seen, target_of};

/// Copies the state of the restore to all volumes. Only volumes that no pod has used yet can begin to await a restore.
pub(super) fn mark_volumes(spec: &Spec, seen: &Seen) -> Option<Decision> {
    let is_new = spec.restore_from.is_some() && !seen.was_bootstrapped();
    let state = seen.restore().or(is_new.then_some(Restore::Pending))?;
    let phase = if seen.cluster_id.is_some() { Phase::Updating } else { Phase::Forming };
    phase.act("recording the state of the restore on the volumes", marks(seen, state))
}

/// Records that the restore has succeeded, or that the user has cancelled it. Deletes a Job that is outdated.
pub(super) fn conclude_restore(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    if !seen.awaits_restore() {
        return None;
    }
    let Some(job) = &seen.job else {
        let marked = if spec.restore_from.is_none() { marks(seen, Restore::Cancelled).collect() } else { Vec::new() };
        return Phase::Restoring.act("cancelling the restore", marked);
    };
    // The Job of an earlier store with this name says nothing about this one.
    let is_ours = job.cluster == cluster.id;
    if is_ours && job.state == JobState::Succeeded {
        return Phase::Restoring.act("the backup is restored", marks(seen, Restore::Done));
    }
    let is_outdated = !is_ours || spec.restore_from.is_none() || job.revision != seen.restore_revision;
    Phase::Restoring
        .act("deleting the Job NAME-restore", (is_outdated && !job.is_ending).then_some(Action::StopRestore))
}

/// Starts the Job and reports its progress. No later rule applies until the restore has ended.
pub(super) fn restore(_: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    if !seen.awaits_restore() {
        return None;
    }
    if let Some(problem) = &seen.restore_secrets_problem {
        return Some(Phase::SecretMissing.report(format!("nothing is restored: {problem}")));
    }
    let Some(job) = &seen.job else {
        return Phase::Restoring.act("creating the Job NAME-restore", [Action::StartRestore]);
    };
    Some(match &job.state {
        JobState::Failing(reason) if !job.is_ending => {
            Phase::RestoreFails.report(format!("the Job NAME-restore fails, and is tried again: {reason}"))
        }
        _ => Phase::Restoring.report(progress(cluster).unwrap_or_else(|| "waiting for the Job NAME-restore".into())),
    })
}

/// Removes the schedule before nodes lose its target. A changed target so gets a new schedule, whose first backup is
/// due at once.
pub(super) fn unschedule(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    let is_changing = seen.pods.values().any(|pod| target_of(&pod.revision) != target_of(&seen.revision));
    let is_obsolete = cluster.schedule.is_some() && (spec.backup.is_none() || is_changing);
    Phase::Updating.act("removing the schedule of backups", is_obsolete.then_some(Action::Schedule(None)))
}

/// Sets the schedule, and reports its results. By now, all nodes have the target.
///
/// The store is not ready before its first backup. So the user learns at once that a target does not work.
pub(super) fn schedule(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    let timing = spec.backup.as_ref()?.timing()?;
    if let Some(problem) = &seen.backup_secrets_problem {
        return Some(Phase::SecretMissing.report(format!("backups need a Secret: {problem}")));
    }
    match cluster.schedule.as_ref().filter(|schedule| schedule.timing == timing) {
        // A first backup would lack the keyspaces that a cancelled restore has left closed.
        None if cluster.schedule.is_none() && !cluster.closed.is_empty() => None,
        None => Phase::Updating.act("setting the schedule of backups", [Action::Schedule(Some(timing))]),
        Some(schedule) => match (&schedule.failure, &schedule.last) {
            (Some(failure), _) => Some(Phase::BackupFails.report(format!("the latest backup has failed: {failure}"))),
            (None, None) => Some(Phase::BackingUp.report("waiting for the first backup")),
            (None, Some(_)) => None,
        },
    }
}

/// Reports a restore that the operator does not run, and a `restoreFrom` that has no effect.
pub(super) fn report(spec: &Spec, seen: &Seen, cluster: &Cluster) -> Option<Decision> {
    if let Some(progress) = progress(cluster) {
        let message = format!("{progress}. If `mks restore` no longer runs, repeat it, or run `mks restore --abort`");
        return Some(Phase::Restoring.report(message));
    }
    let is_ignored = spec.restore_from.is_some() && seen.restore() != Some(Restore::Done);
    is_ignored.then(|| Phase::Available.report("all nodes serve. `restoreFrom` is ignored, as the store is not new"))
}

fn marks(seen: &Seen, state: Restore) -> impl Iterator<Item = Action> {
    let behind = seen.volumes.iter().filter(move |(_, volume)| volume.restore != Some(state));
    behind.map(move |(number, _)| Action::MarkRestore(*number, state))
}

fn progress(cluster: &Cluster) -> Option<String> {
    let (done, total) = cluster.closed.iter().fold((0, 0), |(done, total), one| (done + one.done, total + one.total));
    cluster.closed.first().map(|first| format!("restoring the backup {}: {done} of {total} objects", first.backup))
}
