//! Takes the scheduled backups while this node leads the epoch log, and deletes the oldest ones.
//!
//! A backup is named after the time at which it became due. So a new leader resumes the backup of the previous one.

use crate::boot::config::{Backup, read_key};
use crate::os::clock::wall_ms;
use crate::service::backup::LocalSource;
use anyhow::Context as _;
use mks_backup::{CreateOptions, ErrorKind, Repository};
use mks_logic::cluster::{BackupChange, Completed, Entry, State, Timing};
use mks_proto::moment;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often the node checks whether it leads, and whether a backup is due.
const POLL: Duration = Duration::from_millis(250);
/// How long a backup waits for the cluster or the repository before it reports a failure. The next attempt resumes it.
const PATIENCE: Duration = Duration::from_secs(60);
/// The pause after a first failure. It doubles with each further failure, up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(300);

struct Scheduler {
    source: LocalSource,
    settings: Backup,
    /// For each schedule whose latest attempt failed: when to try again, and the length of that pause.
    pauses: BTreeMap<String, (Instant, Duration)>,
}

/// Runs the schedules, one backup at a time. Never returns.
pub(super) async fn run(source: LocalSource, settings: Backup) {
    let mut scheduler = Scheduler { source, settings, pauses: BTreeMap::new() };
    loop {
        sleep(POLL).await;
        if let Some((target, timing)) = scheduler.next_due() {
            scheduler.attempt(&target, timing).await;
        }
    }
}

/// The name of the backup that became due at `due_ms`, such as `offsite-20261226-023000`.
fn backup_name(target: &str, due_ms: u64) -> String {
    format!("{target}-{}", moment(due_ms).replace(['-', ':'], "").replace(' ', "-"))
}

impl Scheduler {
    fn state(&self) -> Arc<State> {
        self.source.0.epoch_log.watch().borrow().clone()
    }

    fn is_leader(&self) -> bool {
        self.source.0.epoch_log.status().leader == Some(self.source.0.node)
    }

    /// The schedule with the oldest backup among those that need an attempt.
    fn next_due(&mut self) -> Option<(String, Timing)> {
        let state = self.state();
        let schedules = &state.backups.schedules;
        self.pauses.retain(|target, _| schedules.contains_key(target));
        let is_paused = |target: &String| self.pauses.get(target).is_some_and(|(until, _)| *until > Instant::now());
        let open = schedules.iter().filter(|(_, schedule)| schedule.is_due(wall_ms()) || schedule.failure.is_some());
        let next = open.filter(|(target, _)| !is_paused(target));
        let next = next.min_by_key(|(_, schedule)| schedule.last.as_ref().map(|last| last.began_ms));
        next.filter(|_| self.is_leader()).map(|(target, schedule)| (target.clone(), schedule.timing))
    }

    async fn attempt(&mut self, target: &str, timing: Timing) {
        let is_called_off = async {
            while self.is_leader() && self.state().backups.schedules.contains_key(target) {
                sleep(POLL).await;
            }
        };
        let outcome = tokio::select! {
            outcome = self.back_up(target, timing) => outcome,
            () = is_called_off => return,
        };
        let Err(error) = outcome else {
            self.pauses.remove(target);
            return;
        };
        let reason = format!("{error:#}");
        tracing::warn!(target_name = target, reason, "a scheduled backup failed");
        let pause = self.pauses.get(target).map_or(PAUSE_MIN, |(_, pause)| (*pause * 2).min(PAUSE_MAX));
        self.pauses.insert(target.to_owned(), (Instant::now() + pause, pause));
        // If the entry is lost, the next failure proposes it again.
        drop(self.propose(BackupChange::Failed { schedule: target.to_owned(), reason }).await);
    }

    /// Takes the backup that is due, unless it exists. Then deletes older ones.
    async fn back_up(&self, target: &str, timing: Timing) -> anyhow::Result<()> {
        let repository = self.open(target).await?;
        let due_ms = timing.due_ms(wall_ms());
        let name = backup_name(target, due_ms);
        let options = CreateOptions {
            name: Some(name.clone()),
            bytes_per_second: self.settings.bytes_per_second,
            patience: PATIENCE,
            schedule: Some(target.to_owned()),
            ..CreateOptions::default()
        };
        let manifest = match repository.create(&self.source, &options).await {
            Ok(created) => {
                let (bytes_sent, remarks) = (created.progress.bytes_sent, created.remarks.join("; "));
                tracing::info!(name, bytes_sent, remarks, "a scheduled backup is complete");
                created.manifest
            }
            Err(error) if error.kind() == ErrorKind::Exists => repository.manifest(&name).await?,
            Err(error) => return Err(error.into()),
        };
        // If the previous leader's clock was behind, the backup would seem too old, and stay due.
        let backup = Completed { name, began_ms: manifest.began_ms.max(due_ms) };
        self.propose(BackupChange::Completed { schedule: Some(target.to_owned()), backup }).await?;
        // A backup leaves out the keyspaces that are being restored, so it must not replace backups that have them.
        let state = self.state();
        if timing.keep > 0 && state.backups.restores.is_empty() {
            let pruned = repository.prune(state.cluster, target, timing.keep as usize).await;
            pruned.context("the backup is complete, but older ones were not deleted")?;
        }
        Ok(())
    }

    async fn open(&self, name: &str) -> anyhow::Result<Repository> {
        let target = self.settings.targets.get(name).with_context(|| {
            let node = self.source.0.node;
            format!("{node} has no section [backup.targets.{name}]. Add it to the configuration of every node")
        })?;
        let key_file = target.key_file.clone();
        let key = tokio::task::spawn_blocking(move || key_file.as_deref().map(read_key).transpose()).await??;
        Ok(Repository::open_for_create(target, key).await?)
    }

    async fn propose(&self, change: BackupChange) -> anyhow::Result<()> {
        self.source.0.epoch_log.propose(Entry::Backup { change: Box::new(change) }).await?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_named_after_its_target_and_its_time() {
        assert_eq!(backup_name("off-site", 1_798_252_200_000), "off-site-20261226-023000");
    }
}
