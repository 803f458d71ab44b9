//! One turn of a schedule: it takes a backup if one is needed, deletes old ones, and checks a share of the objects.

use anyhow::{Context as _, bail};
use mks_admin::backup::LocalSource;
use mks_backup::{BackupSource as _, CreateOptions, ErrorKind, Lacking, Repository, Retention, Summary};
use mks_logic::cluster::{BackupChange, Completed, Entry, Schedule, ScheduleDetails, State};
use mks_logic::protocol::pack::Pack;
use mks_os::clock::wall_ms;
use mks_settings::{Backup, read_key};
use std::time::Duration;

/// The limits of how long a backup waits for the cluster or the repository. Between them, it waits for half a period.
const PATIENCE_MIN: Duration = Duration::from_secs(2);
const PATIENCE_MAX: Duration = Duration::from_secs(60);
/// The most backups of a clone that a warning names.
const NAMED_MAX: usize = 3;
/// The end of the warning about a last backup that is gone. The warning stays until the next backup.
const OLDER_COPY: &str = "is gone. Unless you deleted it, an older copy of the repository is mounted";

/// A finished backup of the schedule.
struct FinishedBackup {
    backup: Completed,
    lacking: Vec<Lacking>,
}

pub(super) struct ScheduleTurn<'a> {
    source: &'a LocalSource,
    settings: &'a Backup,
    /// The state in which the turn began.
    state: &'a State,
    target: &'a str,
    schedule: &'a Schedule,
    details: ScheduleDetails,
}

impl<'a> ScheduleTurn<'a> {
    /// Prepares a turn of the schedule of `target`, which `state` must have.
    pub(super) fn new(source: &'a LocalSource, settings: &'a Backup, state: &'a State, target: &'a str) -> Self {
        let details = state.backup_details.schedules.get(target).cloned().unwrap_or_default();
        Self { source, settings, state, target, schedule: &state.backups.schedules[target], details }
    }

    pub(super) async fn run(&self, maker: u64) -> anyhow::Result<()> {
        let repository = self.open().await?;
        if let Some(last) = self.sufficient_backup(&repository).await? {
            self.prune(&repository).await?;
            self.check(&repository, 0.0, self.details.damage.clone().filter(|text| text.ends_with(OLDER_COPY))).await?;
            return self.report(&repository, last).await;
        }
        let gap = self.missing_backup(&repository).await;
        match self.back_up(&repository, self.next_id(maker).await?).await {
            Ok(saved) => self.report(&repository, saved).await?,
            Err(error) => {
                // A delete may make space for the next attempt. If it fails too, the first error says more.
                if error.kind() == ErrorKind::Full {
                    drop(self.prune(&repository).await);
                }
                return Err(error.into());
            }
        }
        self.prune(&repository).await?;
        self.check(&repository, self.details.options.check_share(self.schedule.timing.every_ms), gap).await
    }

    /// Opens the repository. Once the schedule has a backup, that must be the repository of this backup.
    async fn open(&self) -> anyhow::Result<Repository> {
        let name = self.target;
        let node = self.source.0.node;
        let target = self.settings.targets.get(name).with_context(|| {
            format!("{node} has no section [backup.targets.{name}]. Add it to the configuration of every node")
        })?;
        let key_file = target.key_file.clone();
        let key = tokio::task::spawn_blocking(move || key_file.as_deref().map(read_key).transpose()).await??;
        let Some(last) = &self.schedule.last else { return Ok(Repository::open_for_create(target, key).await?) };
        let found = match Repository::open(target, key).await {
            Ok(repository) if self.is_own(&repository, last).await? => return Ok(repository),
            Ok(_) => "another repository",
            // A backup during which the place was unmounted may have left some files.
            Err(error) if matches!(error.kind(), ErrorKind::NoRepository | ErrorKind::Foreign) => "no repository",
            Err(error) => return Err(error.into()),
        };
        bail!(
            "{node} finds {found} in {}, although the schedule has saved {} there. Nothing was written. Check that \
             this location is mounted, and is the same on all nodes. To begin a new repository, run `mks backup \
             schedule {name} --off`, and set the schedule again",
            target.url,
            last.name
        )
    }

    /// Whether the repository has the id that the epoch log knows, or else the schedule's `last` backup.
    async fn is_own(&self, repository: &Repository, last: &Completed) -> anyhow::Result<bool> {
        let has_id = self.details.repository.is_some() && repository.identity().await? == self.details.repository;
        match repository.manifest(&last.name).await {
            Ok(manifest) => Ok(has_id || manifest.cluster == self.state.cluster),
            Err(error) if error.kind() == ErrorKind::NoBackup => Ok(has_id),
            Err(error) if error.is_of_one_file() => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns a warning if the repository lacks the schedule's last backup.
    async fn missing_backup(&self, repository: &Repository) -> Option<String> {
        let name = &self.schedule.last.as_ref()?.name;
        repository.manifest(name).await.err().filter(|error| error.kind() == ErrorKind::NoBackup)?;
        tracing::warn!(
            name,
            "the repository lacks the schedule's last backup. Unless you deleted that, this is an older copy of the \
             repository"
        );
        Some(format!("{name} {OLDER_COPY}"))
    }

    /// The schedule's last backup, unless a new one is due, or would have a keyspace that the last one lacks.
    async fn sufficient_backup(&self, repository: &Repository) -> anyhow::Result<Option<FinishedBackup>> {
        let Some(last) = &self.schedule.last else { return Ok(None) };
        if self.schedule.is_due(wall_ms()) {
            return Ok(None);
        }
        let mut lacking = match repository.manifest(&last.name).await {
            Ok(manifest) => manifest.lacking,
            Err(error) if error.is_of_one_file() || error.kind() == ErrorKind::NoBackup => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        lacking.retain(|lacking| self.wants(&lacking.keyspace));
        for Lacking { keyspace, .. } in &lacking {
            if self.can_read(keyspace).await {
                return Ok(None);
            }
        }
        Ok(Some(FinishedBackup { backup: last.clone(), lacking }))
    }

    fn wants(&self, keyspace: &String) -> bool {
        let options = &self.details.options;
        let is_one_of_all = options.keyspaces.is_empty() && self.state.keyspace(keyspace).is_some();
        options.keyspaces.contains(keyspace) || is_one_of_all && !options.except.contains(keyspace)
    }

    async fn can_read(&self, keyspace: &str) -> bool {
        let Some((id, _)) = self.state.keyspace(keyspace) else { return false };
        let attempt = wall_ms();
        for partition in self.state.partitions() {
            if self.source.pack(Pack::digests(attempt, id, partition)).await.is_err() {
                return false;
            }
        }
        true
    }

    /// Lets the epoch log number the next backup, by which it later knows the backup as its own.
    async fn next_id(&self, maker: u64) -> anyhow::Result<Option<u128>> {
        self.propose(BackupChange::Begin { maker }).await?;
        Ok(self.source.0.epoch_log.watch().borrow().backup_makers.id_of(maker))
    }

    async fn back_up(&self, repository: &Repository, id: Option<u128>) -> Result<FinishedBackup, mks_backup::Error> {
        let options = CreateOptions {
            id,
            keyspaces: self.details.options.keyspaces.clone(),
            except: self.details.options.except.clone(),
            bytes_per_second: self.settings.bytes_per_second,
            patience: Duration::from_millis(self.schedule.timing.every_ms / 2).clamp(PATIENCE_MIN, PATIENCE_MAX),
            schedule: Some(self.target.to_owned()),
            ..CreateOptions::default()
        };
        let created = repository.create(self.source, &options).await?;
        let name = created.manifest.name;
        let bytes_sent = created.progress.bytes_sent;
        let remarks = created.remarks.join("; ");
        tracing::info!(name, bytes_sent, lacking = created.lacking.len(), remarks, "a scheduled backup has ended");
        Ok(FinishedBackup { backup: Completed { name, began_ms: created.manifest.began_ms }, lacking: created.lacking })
    }

    async fn report(
        &self,
        repository: &Repository,
        FinishedBackup { backup, lacking }: FinishedBackup,
    ) -> anyhow::Result<()> {
        let schedule = self.target.to_owned();
        let lacking: Vec<String> = lacking.iter().map(ToString::to_string).collect();
        let lacking = (!lacking.is_empty()).then(|| format!("{} lacks {}", backup.name, lacking.join(", and ")));
        self.propose(BackupChange::Saved { schedule, backup, repository: repository.identify().await?, lacking }).await
    }

    /// Reports the backups that a clone of this cluster has made with its copy of the schedule, if there are any.
    async fn finds_clone(&self, repository: &Repository) -> anyhow::Result<bool> {
        let mut backups = repository.list().await?.backups;
        let state = self.source.0.epoch_log.watch().borrow().clone();
        let is_of_schedule =
            |one: &Summary| one.cluster == state.cluster && one.schedule.as_deref() == Some(self.target);
        backups.retain(|backup| is_of_schedule(backup) && state.backup_makers.is_of_clone(backup.id));
        let names = Vec::from_iter(backups.iter().rev().take(NAMED_MAX).map(|backup| backup.name.as_str())).join(", ");
        let more =
            if backups.len() > NAMED_MAX { format!(" and {} more", backups.len() - NAMED_MAX) } else { String::new() };
        let found = (!backups.is_empty()).then(|| names + &more);
        if found.as_ref() != state.backup_makers.clones.get(self.target) {
            self.propose(BackupChange::FoundClone { schedule: self.target.to_owned(), backups: found }).await?;
        }
        Ok(!backups.is_empty())
    }

    async fn prune(&self, repository: &Repository) -> anyhow::Result<()> {
        // The backups of a clone would push out this cluster's own, or the other way round.
        if self.finds_clone(repository).await? {
            return Ok(());
        }
        // The operator may have raised the numbers during the backup.
        let state = self.source.0.epoch_log.watch().borrow().clone();
        let Some(schedule) = state.backups.schedules.get(self.target) else { return Ok(()) };
        let periods = state.backup_details.schedules.get(self.target).map(|details| details.options.kept_periods);
        let retention = Retention { latest: schedule.timing.keep, periods: periods.unwrap_or_default() };
        // An interrupted restore has no reader, and goes on later.
        let needed: Vec<&str> = state.backups.restores.values().map(|restore| restore.backup.as_str()).collect();
        let pruned = repository.prune(state.cluster, self.target, retention, &needed).await;
        pruned.map(drop).context("the backup is complete, but older ones were not deleted")
    }

    /// Reads a `share` of the objects, and those that are known as damaged. Reports their damage, or else `gap`.
    async fn check(&self, repository: &Repository, share: f64, gap: Option<String>) -> anyhow::Result<()> {
        let checked = repository.check_share(self.details.check_cursor, share).await;
        let checked = checked.context("the backup is complete, but the repository was not checked")?;
        let damage = checked.damage.or(gap);
        if (checked.cursor, &damage) == (self.details.check_cursor, &self.details.damage) {
            return Ok(());
        }
        let schedule = self.target.to_owned();
        self.propose(BackupChange::Checked { schedule, cursor: checked.cursor, damage }).await
    }

    pub(super) async fn propose(&self, change: BackupChange) -> anyhow::Result<()> {
        self.source.0.epoch_log.propose(Entry::Backup { change: Box::new(change) }).await?;
        Ok(())
    }
}
