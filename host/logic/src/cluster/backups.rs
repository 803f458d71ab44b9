//! What the cluster agrees on about backups: schedules, the latest results, and the keyspaces that are being restored.

pub(super) mod details;
pub(super) mod makers;
pub(super) mod snapshots;
mod history;

use super::names::check_name;
use super::{
    Applied, BACKUP_DETAILS_LEVEL, BACKUP_EVENTS_LEVEL, BACKUP_LEVEL, BACKUP_MAKERS_LEVEL, Keyspace, REASON_BYTES_MAX,
    Refusal, State, TRANSACTION_LEVEL,
};
use crate::model::id::{Epoch, KeyspaceId};
use crate::model::time::{AHEAD_MAX_MS, Hlc};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use details::{ScheduleDetails, ScheduleOptions};
use serde::{Deserialize, Serialize};

/// Maximum number of backup schedules.
const SCHEDULES_MAX: usize = 8;
/// Maximum length of a target's name, in bytes. A scheduled backup is named after its target and its time.
const TARGET_BYTES_MAX: usize = 40;
/// The shortest and the longest period of a schedule, in milliseconds.
const PERIODS_MS: core::ops::RangeInclusive<u64> = 1_000..=366 * 24 * 3_600_000;

/// The replicated state of backups and restores.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Backups {
    /// The schedules, by the name of their target in the nodes' configuration.
    pub schedules: BTreeMap<String, Schedule>,
    /// The latest backup that has all keyspaces, or all that its schedule has chosen.
    pub last: Option<Completed>,
    /// The keyspaces that are closed to clients, because a restore fills them.
    pub restores: BTreeMap<KeyspaceId, Restore>,
    /// All new timestamps are above this one. So revisions stay above those of every restored backup.
    pub clock_min: Hlc,
}

/// When the leader takes backups, and how many it keeps.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Timing {
    pub every_ms: u64,
    /// A backup is due this long after each multiple of `every_ms`, in Unix time.
    pub offset_ms: u64,
    /// The number of newest backups to keep. Zero: all, unless the schedule keeps backups by their age.
    pub keep: u32,
}

/// A schedule with its latest results.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Schedule {
    pub timing: Timing,
    /// When the schedule was created, in Unix milliseconds.
    pub since_ms: u64,
    pub last: Option<Completed>,
    /// Why the latest attempt failed. `None` if it succeeded.
    pub failure: Option<String>,
}

/// A backup that is complete.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Completed {
    pub name: String,
    /// The backup has all writes that were acknowledged before this time, in Unix milliseconds.
    pub began_ms: u64,
}

/// What a restore does with keys that already have a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RestoreMode {
    /// The values of the backup replace them.
    Over,
    /// They stay. Only absent keys are restored.
    Missing,
}

/// The restore of one keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restore {
    /// The name of the backup.
    pub backup: String,
    /// Identifies the backup and its keyspace. The command chooses it, and finds its own restore by it.
    pub id: u128,
    pub mode: RestoreMode,
    /// Whether the restore has created the keyspace.
    pub is_new: bool,
    /// The first epoch in which the keyspace was closed.
    pub epoch: Epoch,
    /// When the restore began, in Unix milliseconds.
    pub since_ms: u64,
    /// How many of the backup's objects are restored. An interrupted restore goes on from here.
    pub done: u64,
    pub total: u64,
}

/// A request to close a keyspace for a restore.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BeginRestore {
    /// The keyspace is created with this definition, unless its name exists.
    pub keyspace: Keyspace,
    pub backup: String,
    /// See [`Restore::id`].
    pub id: u128,
    pub mode: RestoreMode,
    /// The number of objects to restore.
    pub total: u64,
    /// The highest timestamp of the keyspace in the backup.
    pub clock: Hlc,
    /// The proposer's wall clock, in Unix milliseconds.
    pub at_ms: u64,
}

/// One change to [`Backups`]. Add new variants only at the end.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum BackupChange {
    /// Creates or alters the schedule of a target. `at_ms` is the proposer's wall clock.
    SetSchedule {
        target: String,
        timing: Timing,
        at_ms: u64,
    },
    /// Removes a schedule. Its backups stay.
    RemoveSchedule {
        target: String,
    },
    /// A backup of all keyspaces is complete. `schedule` is `None` if an operator took it.
    Completed {
        schedule: Option<String>,
        backup: Completed,
    },
    /// A scheduled backup, or the deletion of older ones, has failed.
    Failed {
        schedule: String,
        reason: String,
    },
    /// Closes a keyspace for a restore. Repeating it changes nothing.
    BeginRestore(BeginRestore),
    /// A restore has written the first `done` objects of a keyspace.
    Restored {
        keyspace: KeyspaceId,
        id: u128,
        done: u64,
    },
    /// Opens keyspaces to clients again, all at once. Each comes with its [`Restore::id`].
    EndRestore {
        keyspaces: BTreeMap<KeyspaceId, u128>,
        is_aborted: bool,
    },
    /// [`Self::SetSchedule`] with options. This and all following changes need [`BACKUP_DETAILS_LEVEL`].
    SetScheduleWith {
        target: String,
        timing: Timing,
        options: ScheduleOptions,
        at_ms: u64,
    },
    /// A schedule has a backup in the repository with this id. `lacking` says which keyspaces the backup lacks.
    Saved {
        schedule: String,
        backup: Completed,
        repository: u128,
        lacking: Option<String>,
    },
    /// The leader has read a share of the objects of a schedule's repository.
    Checked {
        schedule: String,
        cursor: u64,
        damage: Option<String>,
    },
    /// Opens the complete keyspaces of a restore that lacks others, and remembers them.
    OpenEarly {
        keyspaces: BTreeMap<KeyspaceId, u128>,
    },
    /// [`Self::EndRestore`] of a restore that has opened the keyspaces `opened_early` before. It forgets them.
    EndRestoreWith {
        keyspaces: BTreeMap<KeyspaceId, u128>,
        is_aborted: bool,
        opened_early: BTreeSet<KeyspaceId>,
    },
    /// The process with this random mark begins a scheduled backup. This and all following changes need
    /// [`BACKUP_MAKERS_LEVEL`].
    Begin {
        maker: u64,
    },
    /// The repository of a schedule has these `backups` of a clone, or none.
    FoundClone {
        schedule: String,
        backups: Option<String>,
    },
    /// An operator has deleted a backup. `remaining` is the newest one of its repository that can stand in for it.
    /// This needs [`BACKUP_EVENTS_LEVEL`].
    Deleted {
        backup: Completed,
        remaining: Option<Completed>,
    },
    /// Opens or renews the snapshot of the backup with this id. With `anew`, a new one replaces an open one. This and
    /// all following changes need [`TRANSACTION_LEVEL`].
    OpenSnapshot {
        backup: u128,
        anew: bool,
        at_ms: u64,
    },
    CloseSnapshot {
        backup: u128,
    },
}

impl Timing {
    /// The latest time up to `wall_ms` at which a backup became due.
    #[must_use]
    pub const fn due_ms(&self, wall_ms: u64) -> u64 {
        wall_ms.saturating_sub((wall_ms + self.every_ms - self.offset_ms) % self.every_ms)
    }
}

impl Schedule {
    /// Whether the leader must take a backup. The first one is due at once.
    #[must_use]
    pub fn is_due(&self, wall_ms: u64) -> bool {
        // A backup that claims to be from the future must not stop the schedule.
        let current = self.timing.due_ms(wall_ms)..=wall_ms + self.timing.every_ms;
        self.last.as_ref().is_none_or(|last| !current.contains(&last.began_ms))
    }

    /// Whether the latest backup is older than two periods and `grace_ms`.
    #[must_use]
    pub fn is_overdue(&self, wall_ms: u64, grace_ms: u64) -> bool {
        let since_ms = self.last.as_ref().map_or(self.since_ms, |last| last.began_ms);
        wall_ms.saturating_sub(since_ms) > 2 * self.timing.every_ms + grace_ms
    }
}

impl BackupChange {
    /// The feature level from which all members can decode the change.
    const fn level(&self) -> u32 {
        match self {
            Self::SetSchedule { .. } | Self::RemoveSchedule { .. } | Self::Completed { .. } => BACKUP_LEVEL,
            Self::Failed { .. } | Self::BeginRestore(_) | Self::Restored { .. } | Self::EndRestore { .. } => {
                BACKUP_LEVEL
            }
            Self::SetScheduleWith { .. } | Self::Saved { .. } | Self::Checked { .. } => BACKUP_DETAILS_LEVEL,
            Self::OpenEarly { .. } | Self::EndRestoreWith { .. } => BACKUP_DETAILS_LEVEL,
            Self::Begin { .. } | Self::FoundClone { .. } => BACKUP_MAKERS_LEVEL,
            Self::Deleted { .. } => BACKUP_EVENTS_LEVEL,
            Self::OpenSnapshot { .. } | Self::CloseSnapshot { .. } => TRANSACTION_LEVEL,
        }
    }
}

impl State {
    /// Checks that all members support backups.
    ///
    /// # Errors
    /// [`Refusal`] if the cluster is forming, or some members run an earlier release.
    pub fn check_backups(&self) -> Result<(), Refusal> {
        self.require_formed()?;
        let text = "some members run an earlier release, which has no backups. Nothing was done; upgrade all members";
        if self.level < BACKUP_LEVEL { Err(Refusal::Invalid(text.to_string())) } else { Ok(()) }
    }

    /// Checks that all members can decode `change`. A node must call this before it proposes the change.
    ///
    /// # Errors
    /// [`Refusal`] if the cluster is forming, or some members run an earlier release.
    pub fn check_backup_change(&self, change: &BackupChange) -> Result<(), Refusal> {
        self.check_backups()?;
        let text =
            "some members run an earlier release, which lacks this option. Nothing was done; upgrade all members";
        if self.level < change.level() { Err(Refusal::Invalid(text.to_string())) } else { Ok(()) }
    }

    pub(super) fn change_backups(&mut self, change: &BackupChange) -> Result<Applied, Refusal> {
        self.check_backup_change(change)?;
        match change {
            BackupChange::SetSchedule { target, timing, at_ms } => self.set_schedule(target, *timing, *at_ms)?,
            BackupChange::SetScheduleWith { target, timing, options, at_ms } => {
                options.check()?;
                self.set_schedule(target, *timing, *at_ms)?;
                self.details_of(target)?.options = options.clone();
            }
            BackupChange::RemoveSchedule { target } => {
                self.backups.schedules.remove(target).ok_or_else(|| no_schedule(target))?;
                self.backup_details.schedules.remove(target);
                self.backup_makers.clones.remove(target);
            }
            BackupChange::Completed { schedule, backup } => {
                check_name("backup", &backup.name)?;
                if let Some(schedule) = schedule.as_ref().and_then(|target| self.backups.schedules.get_mut(target)) {
                    schedule.last = Some(backup.clone());
                    schedule.failure = None;
                }
                self.backups.last = Some(backup.clone());
            }
            BackupChange::Failed { schedule, reason } => {
                let schedule = self.backups.schedules.get_mut(schedule).ok_or_else(|| no_schedule(schedule))?;
                schedule.failure = Some(shortened(reason));
            }
            BackupChange::Saved { schedule, backup, repository, lacking } => {
                self.save(schedule, backup, *repository, lacking.as_deref())?;
            }
            BackupChange::Checked { schedule, cursor, damage } => {
                let details = self.details_of(schedule)?;
                details.check_cursor = *cursor;
                details.damage = damage.as_deref().map(shortened);
            }
            BackupChange::Begin { maker } => self.backup_makers.begin(*maker),
            BackupChange::FoundClone { schedule, backups } => {
                self.details_of(schedule)?;
                self.backup_makers.clones.remove(schedule);
                self.backup_makers.clones.extend(backups.as_deref().map(|names| (schedule.clone(), shortened(names))));
            }
            BackupChange::Deleted { backup, remaining } => self.forget_backup(backup, remaining.as_ref())?,
            BackupChange::OpenSnapshot { backup, anew, at_ms } => {
                if *anew {
                    self.close_snapshot(*backup);
                }
                self.open_snapshot(*backup, *at_ms);
            }
            BackupChange::CloseSnapshot { backup } => self.close_snapshot(*backup),
            BackupChange::BeginRestore(begin) => return self.begin_restore(begin).map(Applied::Keyspace),
            BackupChange::Restored { keyspace, id, done } => {
                self.restore_of(*keyspace, *id)?;
                self.backups.restores.entry(*keyspace).and_modify(|restore| restore.done = restore.done.max(*done));
            }
            BackupChange::EndRestore { keyspaces, is_aborted } => self.open_restored(keyspaces, !is_aborted)?,
            BackupChange::OpenEarly { keyspaces } => {
                self.open_restored(keyspaces, false)?;
                self.backup_details.opened_early.extend(keyspaces);
            }
            BackupChange::EndRestoreWith { keyspaces, opened_early, is_aborted } => {
                self.open_restored(keyspaces, !is_aborted)?;
                self.backup_details.opened_early.retain(|keyspace, _| !opened_early.contains(keyspace));
            }
        }
        Ok(Applied::Done)
    }

    fn details_of(&mut self, target: &str) -> Result<&mut ScheduleDetails, Refusal> {
        self.backups.schedules.get(target).ok_or_else(|| no_schedule(target))?;
        Ok(self.backup_details.schedules.entry(target.to_string()).or_default())
    }

    fn save(
        &mut self,
        target: &str,
        backup: &Completed,
        repository: u128,
        lacking: Option<&str>,
    ) -> Result<(), Refusal> {
        check_name("backup", &backup.name)?;
        let schedule = self.backups.schedules.get_mut(target).ok_or_else(|| no_schedule(target))?;
        let is_new = schedule.last.replace(backup.clone()).as_ref() != Some(backup);
        schedule.failure = lacking.map(shortened);
        if is_new && lacking.is_none() {
            self.backups.last = Some(backup.clone());
        }
        self.details_of(target).map(|details| details.repository = Some(repository))
    }

    /// Takes a deleted backup for the last one no longer. A schedule that has lost its last backup is due at once.
    fn forget_backup(&mut self, backup: &Completed, remaining: Option<&Completed>) -> Result<(), Refusal> {
        [backup].into_iter().chain(remaining).try_for_each(|backup| check_name("backup", &backup.name))?;
        // The node that took the report of a backup may have corrected its time downwards.
        let is_deleted = |last: &mut Completed| last.name == backup.name && last.began_ms <= backup.began_ms;
        for schedule in self.backups.schedules.values_mut() {
            schedule.last.take_if(is_deleted);
        }
        if self.backups.last.take_if(is_deleted).is_some() {
            self.backups.last = remaining.cloned();
        }
        Ok(())
    }

    fn open_restored(&mut self, keyspaces: &BTreeMap<KeyspaceId, u128>, is_complete: bool) -> Result<(), Refusal> {
        keyspaces.iter().try_for_each(|(keyspace, id)| self.restore_of(*keyspace, *id).map(drop))?;
        for id in keyspaces.keys() {
            let restore = self.backups.restores.remove(id);
            if is_complete && let Some(restore) = restore {
                self.end_restored_loss(*id, restore.epoch);
            }
        }
        self.fence_epoch();
        Ok(())
    }

    /// The running restore of a keyspace, if it has this id.
    ///
    /// # Errors
    /// [`Refusal::Invalid`] if the keyspace is open or was dropped, or another restore fills it.
    pub fn restore_of(&self, keyspace: KeyspaceId, id: u128) -> Result<&Restore, Refusal> {
        let text = "this restore is no longer running: it has ended, it was aborted, or its keyspace was dropped. \
                    `mks epoch` shows what happened";
        let restore = self.backups.restores.get(&keyspace).filter(|restore| restore.id == id);
        restore.ok_or_else(|| Refusal::Invalid(text.to_string()))
    }

    fn set_schedule(&mut self, target: &str, timing: Timing, since_ms: u64) -> Result<(), Refusal> {
        check_target_name(target)?;
        let schedules = &mut self.backups.schedules;
        let problem = if !PERIODS_MS.contains(&timing.every_ms) {
            "the period of a schedule must be 1 second to 366 days".to_string()
        } else if timing.offset_ms >= timing.every_ms {
            "the offset of a schedule must be less than its period".to_string()
        } else if schedules.len() >= SCHEDULES_MAX && !schedules.contains_key(target) {
            format!("the cluster has {SCHEDULES_MAX} schedules, which is the limit")
        } else {
            let new = Schedule { timing, since_ms, last: None, failure: None };
            schedules.entry(target.to_string()).or_insert(new).timing = timing;
            return Ok(());
        };
        Err(Refusal::Invalid(format!("{problem}; nothing was changed")))
    }

    fn begin_restore(&mut self, begin: &BeginRestore) -> Result<KeyspaceId, Refusal> {
        let BeginRestore { keyspace, backup, id, mode, total, clock, at_ms } = begin;
        check_name("backup", backup)?;
        // Only revisions and the states of data types show timestamps that must not go back.
        let clock = if keyspace.is_linearizable() || keyspace.typed() { *clock } else { Hlc::ZERO };
        if clock.ms().saturating_sub(*at_ms) > AHEAD_MAX_MS {
            return Err(Refusal::Invalid(format!(
                "the backup of keyspace {:?} is more than a day ahead of this cluster's clock, so its revisions would \
                 decrease. Nothing was changed; correct the clocks",
                keyspace.name
            )));
        }
        let existing = self.keyspace(&keyspace.name);
        if let Some((known_id, known)) = existing {
            match self.backups.restores.get(&known_id) {
                Some(running) if (running.id, running.mode) == (*id, *mode) => return Ok(known_id),
                Some(running) => return Err(other_restore(&known.name, running)),
                None => check_same_kind(known, keyspace)?,
            }
        }
        let existing = existing.map(|(id, _)| id);
        let epoch = Epoch(self.epoch.0 + 1);
        let keyspace = existing.map_or_else(|| self.create_keyspace(keyspace), Ok)?;
        let backup = backup.clone();
        let is_new = existing.is_none();
        let restore = Restore { backup, id: *id, mode: *mode, is_new, epoch, since_ms: *at_ms, done: 0, total: *total };
        self.backups.restores.insert(keyspace, restore);
        self.backup_details.opened_early.remove(&keyspace);
        self.backups.clock_min = self.backups.clock_min.max(Hlc::from_ms(clock.ms() + 1));
        self.fence_epoch();
        Ok(keyspace)
    }

    /// Raises the epoch by two. Owners accept requests from the previous epoch, but then refuse all that began earlier.
    fn fence_epoch(&mut self) {
        self.advance_epoch();
        self.advance_epoch();
    }
}

/// Checks the name of a backup target.
///
/// # Errors
/// [`Refusal::Invalid`] with the rule for names.
pub fn check_target_name(name: &str) -> Result<(), Refusal> {
    if name.len() > TARGET_BYTES_MAX {
        return Err(Refusal::Invalid(format!("the name of a backup target may have up to {TARGET_BYTES_MAX} bytes")));
    }
    check_name("backup target", name)
}

fn shortened(reason: &str) -> String {
    reason[..reason.floor_char_boundary(2 * REASON_BYTES_MAX)].to_string()
}

fn no_schedule(target: &str) -> Refusal {
    Refusal::Invalid(format!("the target {target:?} has no schedule; `mks backup schedule` shows those that exist"))
}

fn other_restore(keyspace: &str, running: &Restore) -> Refusal {
    Refusal::Invalid(format!(
        "another restore, from backup {:?}, is filling keyspace {keyspace:?}. Nothing was changed; repeat its command \
         to finish it, or end it with `mks restore --abort`",
        running.backup
    ))
}

fn check_same_kind(known: &Keyspace, restored: &Keyspace) -> Result<(), Refusal> {
    if known.mode.with_erasing(false) == restored.mode.with_erasing(false) && known.is_of_same_type(restored) {
        return Ok(());
    }
    let describe = |keyspace: &Keyspace| format!("{} with {}", keyspace.mode.name(), keyspace.resolver);
    Err(Refusal::Invalid(format!(
        "keyspace {:?} is {}, but in the backup it is {}. Nothing was changed; restore it under another name with --as",
        known.name,
        describe(known),
        describe(restored)
    )))
}
