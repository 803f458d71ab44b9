//! The texts that changes of backups get in the cluster's history.

use super::{BackupChange, Timing};
use crate::cluster::{BACKUP_EVENTS_LEVEL, State};
use alloc::format;
use alloc::string::{String, ToString};

/// A period in its largest whole unit, as the command line takes it.
fn period(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (unit_ms, unit) = units.into_iter().find(|(unit_ms, _)| ms.is_multiple_of(*unit_ms)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / unit_ms)
}

impl State {
    /// The text for `change`, before it is applied. `None` for reports of progress.
    ///
    /// A schedule appears only when it begins to fail or to succeed. Its routine would crowd out all else.
    pub(in crate::cluster) fn backup_history_text(&self, change: &BackupChange) -> Option<String> {
        use BackupChange::*;
        let has_events = self.level >= BACKUP_EVENTS_LEVEL;
        let schedule_of = |target| self.backups.schedules.get(target).filter(|_| has_events);
        Some(match change {
            SetSchedule { target, timing: Timing { every_ms, .. }, .. }
            | SetScheduleWith { target, timing: Timing { every_ms, .. }, .. } => {
                let every = if has_events { format!(" every {}", period(*every_ms)) } else { String::new() };
                format!("backups to {target:?} were scheduled{every}")
            }
            RemoveSchedule { target } => format!("the schedule of backups to {target:?} was removed"),
            Completed { schedule: None, backup } if has_events => format!("backup {:?} was made", backup.name),
            Completed { schedule: Some(target), backup } | Saved { schedule: target, backup, lacking: None, .. } => {
                schedule_of(target).filter(|schedule| schedule.last.is_none() || schedule.failure.is_some())?;
                format!("backup {:?} was made by the schedule", backup.name)
            }
            Failed { schedule: target, .. } | Saved { schedule: target, .. } => {
                schedule_of(target).filter(|schedule| schedule.failure.is_none())?;
                format!("the scheduled backup to {target:?} failed")
            }
            Deleted { backup, .. } => format!("backup {:?} was deleted", backup.name),
            BeginRestore(begin) => {
                format!("the restore of keyspace {:?} from backup {:?} began", begin.keyspace.name, begin.backup)
            }
            EndRestore { is_aborted, .. } | EndRestoreWith { is_aborted, .. } => {
                if *is_aborted { "a restore was aborted" } else { "a restore was completed" }.to_string()
            }
            OpenEarly { .. } => "an incomplete restore opened the keyspaces that it had fully restored".to_string(),
            Completed { .. } | Restored { .. } | Checked { .. } | Begin { .. } | FoundClone { .. } => return None,
            OpenSnapshot { .. } | CloseSnapshot { .. } => return None,
        })
    }
}
