//! Shows what a cluster knows of backups: the latest one, the schedules, and the running restores.

use crate::ui::failure::Failure;
use crate::ui::terminal::readable;
use crate::ui::units::{moment, span};
use anyhow::Context as _;
use mks_client::Client;
use mks_os::clock::wall_ms;
use mks_proto::v1::{BackupSchedule, BackupStatus, CompletedBackup, RestoreStatus, StatusResponse};
use serde_json::{Value, json};

/// Asks one node for the state of backups.
pub(super) async fn fetch(client: &Client) -> Result<BackupStatus, Failure> {
    Ok(client.status().await?.backups.unwrap_or_default())
}

pub(super) fn cluster_id(status: &StatusResponse) -> Result<u128, Failure> {
    Ok(u128::from_str_radix(&status.cluster, 16).context("the node names no cluster")?)
}

pub(crate) fn status_json(BackupStatus { last, schedules, restores, .. }: &BackupStatus) -> Value {
    json!({
        "last": last.as_ref().map(completed_json),
        "schedules": schedules.iter().map(schedule_json).collect::<Vec<_>>(),
        "restores": restores.iter().map(restore_json).collect::<Vec<_>>(),
    })
}

/// The lines of `mks status`. There are none if the cluster has never used backups.
pub(crate) fn status_text(BackupStatus { last, schedules, restores, .. }: &BackupStatus) -> String {
    let last = match last {
        Some(last) => Some(format!("last backup: {}", completed_text(last))),
        None => (!schedules.is_empty()).then(|| "last backup: none yet".to_owned()),
    };
    let lines = last.into_iter().chain(schedules.iter().flat_map(warning_texts));
    lines.chain(restores.iter().map(restore_text)).map(|line| line + "\n").collect()
}

fn age_ms(since_ms: u64) -> u64 {
    wall_ms().saturating_sub(since_ms)
}

fn completed_json(CompletedBackup { name, began_ms }: &CompletedBackup) -> Value {
    json!({ "name": name, "began_ms": began_ms, "age_ms": age_ms(*began_ms) })
}

pub(super) fn completed_text(backup: &CompletedBackup) -> String {
    format!("{}, {} old", backup.name, span(age_ms(backup.began_ms)))
}

pub(super) fn schedule_json(schedule: &BackupSchedule) -> Value {
    let BackupSchedule { target, timing, last, failure, next_ms, options, damage, overdue } = schedule;
    let timing = timing.unwrap_or_default();
    let options = options.clone().unwrap_or_default();
    let set = |count: u32| Some(count).filter(|count| *count != 0);
    json!({
        "target": target, "every_ms": timing.every_ms, "offset_ms": timing.offset_ms,
        "keep": set(timing.keep), "last": last.as_ref().map(completed_json),
        "failure": Some(failure).filter(|failure| !failure.is_empty()), "next_ms": next_ms,
        "keep_hourly": set(options.keep_hourly), "keep_daily": set(options.keep_daily),
        "keep_weekly": set(options.keep_weekly), "keep_monthly": set(options.keep_monthly),
        "keyspaces": options.keyspaces, "except": options.except, "check_percent": options.check_percent,
        "damage": Some(damage).filter(|damage| !damage.is_empty()), "overdue": overdue,
    })
}

/// Why the latest attempt of a schedule failed, and what is damaged in its repository.
pub(super) fn warning_texts(BackupSchedule { target, failure, damage, .. }: &BackupSchedule) -> Vec<String> {
    let warnings = [("to", "FAIL", failure), ("in", "are DAMAGED", damage)].into_iter();
    let line = |(at, what, why): (_, _, &String)| format!("backups {at} {target} {what}: {}", readable(why.as_bytes()));
    warnings.filter(|(.., why)| !why.is_empty()).map(line).collect()
}

pub(super) fn restore_json(restore: &RestoreStatus) -> Value {
    let RestoreStatus { keyspace, backup, only_missing, since_ms, done, total, id: _ } = restore;
    json!({
        "keyspace": keyspace, "backup": backup, "only_missing": only_missing, "since_ms": since_ms, "done": done,
        "total": total,
    })
}

pub(super) fn restore_text(RestoreStatus { keyspace, backup, since_ms, done, total, .. }: &RestoreStatus) -> String {
    let since = moment(*since_ms);
    format!("keyspace {keyspace} is closed for a restore from {backup} since {since} UTC: {done} of {total} objects")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_has_lines_only_for_what_exists() {
        let mut status = BackupStatus::default();
        assert_eq!(status_text(&status), "");
        let failure = "the disk is full\n\u{1b}".into();
        status.schedules = vec![BackupSchedule { target: "far".into(), failure, ..BackupSchedule::default() }];
        assert_eq!(status_text(&status), "last backup: none yet\nbackups to far FAIL: the disk is full\\n\\u{1b}\n");
        status.last = Some(CompletedBackup { name: "monday".into(), began_ms: wall_ms() - 90_000_000 });
        assert!(status_text(&status).starts_with("last backup: monday, 1d 1h old\n"));
    }
}
