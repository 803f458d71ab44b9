//! Reports the state of backups and restores: for status pages, as warnings and as metrics.

use super::gauge;
use crate::observe::metrics::Sample;
use mks_format::warning::{Code, Warning};
use mks_logic::cluster::{Completed, Restore, RestoreMode, Schedule, ScheduleDetails, ScheduleOptions, State, Timing};
use mks_os::clock::wall_ms;
use mks_proto::moment;
use mks_proto::v1::{BackupOptions, BackupSchedule, BackupStatus, BackupTiming, CompletedBackup, RestoreStatus};

/// A schedule is overdue when its latest backup is older than two periods and this many milliseconds.
const GRACE_MS: u64 = 600_000;

/// The schedules, the latest backup and the running restores.
#[must_use]
pub fn backups(state: &State) -> BackupStatus {
    let completed = |last: &Completed| CompletedBackup { name: last.name.clone(), began_ms: last.began_ms };
    let now_ms = wall_ms();
    let schedule = |(target, schedule): (&String, &Schedule)| {
        let Timing { every_ms, offset_ms, keep } = schedule.timing;
        let details = state.backup_details.schedules.get(target).cloned().unwrap_or_default();
        BackupSchedule {
            options: Some(options_message(details.options)),
            damage: details.damage.unwrap_or_default(),
            overdue: schedule.is_overdue(now_ms, GRACE_MS),
            target: target.clone(),
            timing: Some(BackupTiming { every_ms, offset_ms, keep }),
            last: schedule.last.as_ref().map(completed),
            failure: schedule.failure.clone().unwrap_or_default(),
            next_ms: schedule.timing.due_ms(now_ms) + if schedule.is_due(now_ms) { 0 } else { every_ms },
        }
    };
    let opened = |(keyspace, id): (_, &u128)| Some((state.keyspaces.get(keyspace)?.name.clone(), id_bytes(*id)));
    BackupStatus {
        opened_early: state.backup_details.opened_early.iter().filter_map(opened).collect(),
        level: state.level,
        last: state.backups.last.as_ref().map(completed),
        schedules: state.backups.schedules.iter().map(schedule).collect(),
        restores: restores(state).map(|(keyspace, restore)| restore_status(keyspace, restore)).collect(),
    }
}

fn options_message(
    ScheduleOptions { kept_periods, keyspaces, except, check_percent }: ScheduleOptions,
) -> BackupOptions {
    BackupOptions {
        keep_hourly: kept_periods.hours,
        keep_daily: kept_periods.days,
        keep_weekly: kept_periods.weeks,
        keep_monthly: kept_periods.months,
        keyspaces,
        except,
        check_percent,
    }
}

fn id_bytes(id: u128) -> bytes::Bytes {
    id.to_be_bytes().to_vec().into()
}

fn damage<'a>(state: &'a State, target: &str) -> Option<&'a str> {
    state.backup_details.schedules.get(target).and_then(|ScheduleDetails { damage, .. }| damage.as_deref())
}

#[must_use]
pub fn restore_status(keyspace: &str, restore: &Restore) -> RestoreStatus {
    RestoreStatus {
        keyspace: keyspace.to_owned(),
        backup: restore.backup.clone(),
        id: id_bytes(restore.id),
        only_missing: restore.mode == RestoreMode::Missing,
        since_ms: restore.since_ms,
        done: restore.done,
        total: restore.total,
    }
}

/// The running restores, each with the name of its keyspace.
fn restores(state: &State) -> impl Iterator<Item = (&str, &Restore)> {
    let restores = state.backups.restores.iter();
    restores.filter_map(|(id, restore)| Some((state.keyspaces.get(id)?.name.as_str(), restore)))
}

pub(super) fn warnings(state: &State) -> Vec<Warning> {
    let mut warnings = Vec::new();
    for (target, schedule) in &state.backups.schedules {
        if let Some(failure) = &schedule.failure {
            let text = format!("the scheduled backup to {target:?} failed, and the leader will retry it: {failure}");
            warnings.push(Code::BackupFailed.warn(text, "mks backup schedule"));
        }
        if let Some(damage) = damage(state, target) {
            let text = format!("backups in {target:?} can't be restored completely: {damage}");
            warnings.push(Code::BackupDamaged.warn(text, "mks backup schedule"));
        }
        if let Some(names) = state.backup_makers.clones.get(target) {
            let text = format!(
                "another copy of this cluster has made backups in {target:?}, so the schedule deletes no old backups. \
                 The copy's backups: {names}"
            );
            let steps = vec![
                "On the clone, which may be this cluster: mks recover --new-identity".to_owned(),
                format!("Then delete each of its backups: mks backup delete NAME --from {target}"),
            ];
            warnings.push(Warning { steps, ..Code::BackupOfClone.warn(text, "mks backup schedule") });
        }
        if schedule.is_overdue(wall_ms(), GRACE_MS) {
            let since = moment(latest_ms(schedule));
            let text = format!(
                "the scheduled backup to {target:?} is overdue: writes since {since} UTC are not backed up there"
            );
            warnings.push(Code::BackupOverdue.warn(text, "mks backup schedule"));
        }
    }
    warnings.extend(restores(state).map(|(keyspace, Restore { backup, since_ms, .. })| {
        let text = format!(
            "keyspace {keyspace:?} is closed to clients: its restore from backup {backup:?} began at {} UTC. If that \
             command was interrupted, run it again",
            moment(*since_ms)
        );
        Code::Restoring.warn(text, "mks restore --status")
    }));
    warnings
}

/// When the schedule's latest backup began, or when the schedule was created if it has none.
fn latest_ms(schedule: &Schedule) -> u64 {
    schedule.last.as_ref().map_or(schedule.since_ms, |last| last.began_ms)
}

pub(super) fn gauges(state: &State) -> Vec<Sample> {
    let seconds = |name, help, ms: u64| Sample { value: ms as f64 / 1e3, ..gauge(name, help, 0) };
    let last_ms = state.backups.last.as_ref().map_or(0, |last| last.began_ms);
    let mut samples = vec![
        seconds("backup_last_success_timestamp_seconds", "When the latest complete backup began; 0: none", last_ms),
        gauge("restores", "Keyspaces that are closed while they are restored", state.backups.restores.len() as u64),
    ];
    for (target, schedule) in &state.backups.schedules {
        let age_ms = wall_ms().saturating_sub(latest_ms(schedule));
        let of_schedule = [
            seconds("backup_schedule_period_seconds", "The period of a schedule", schedule.timing.every_ms),
            seconds("backup_schedule_age_seconds", "Time since the latest backup of a schedule began", age_ms),
            gauge("backup_schedule_failing", "1 if the latest attempt failed", schedule.failure.is_some().into()),
            gauge("backup_schedule_damaged", "1 if a backup is damaged", damage(state, target).is_some().into()),
        ];
        samples.extend(of_schedule.map(|sample| Sample { labels: vec![("target", target.clone())], ..sample }));
    }
    samples
}
