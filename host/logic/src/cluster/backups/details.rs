//! The options and findings of schedules, and the keyspaces that an incomplete restore has opened.
//!
//! They stand beside [`crate::cluster::Backups`], because the stored form of that type can't get further fields.

use crate::cluster::names::check_name;
use crate::cluster::{KEYSPACES_MAX, Refusal};
use crate::model::id::KeyspaceId;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// Without [`ScheduleOptions::check_percent`], a schedule reads each object once in this time.
const CHECK_ALL_MS: u64 = 30 * 24 * 3_600_000;

/// The part of the replicated state of backups that needs [`crate::cluster::BACKUP_DETAILS_LEVEL`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BackupDetails {
    /// By the name of the target. A schedule without an entry has the defaults.
    pub schedules: BTreeMap<String, ScheduleDetails>,
    /// The complete keyspaces that a restore has opened although it lacked others, each with its
    /// [`crate::cluster::Restore::id`]. Clients may have written to them since, so the same command leaves them alone
    /// when it is repeated.
    pub opened_early: BTreeMap<KeyspaceId, u128>,
}

/// For how many hours, days, weeks and months the last backup stays. Only periods that have a backup count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct KeptPeriods {
    pub hours: u32,
    pub days: u32,
    pub weeks: u32,
    pub months: u32,
}

/// What an operator has chosen for a schedule, beside its [`crate::cluster::Timing`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScheduleOptions {
    pub kept_periods: KeptPeriods,
    /// The keyspaces to back up. Empty: all.
    pub keyspaces: Vec<String>,
    /// The keyspaces to leave out.
    pub except: Vec<String>,
    /// The share of the repository's objects that the leader reads after each backup.
    pub check_percent: Option<u32>,
}

/// The options of a schedule, and what its leaders have found in its repository.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ScheduleDetails {
    pub options: ScheduleOptions,
    /// The id of the repository that has the schedule's backups.
    pub repository: Option<u128>,
    /// Where the next check of objects begins.
    pub check_cursor: u64,
    /// The damage that affects a backup, in one line.
    pub damage: Option<String>,
}

impl ScheduleOptions {
    /// The share of the objects to read after each backup, from 0 to 1, if backups are `every_ms` apart.
    #[must_use]
    pub fn check_share(&self, every_ms: u64) -> f64 {
        let usual = every_ms.min(CHECK_ALL_MS) as f64 / CHECK_ALL_MS as f64;
        self.check_percent.map_or(usual, |percent| f64::from(percent) / 100.0)
    }

    pub(in crate::cluster) fn check(&self) -> Result<(), Refusal> {
        self.keyspaces.iter().chain(&self.except).try_for_each(|name| check_name("keyspace", name))?;
        let problem = if self.keyspaces.len() + self.except.len() > KEYSPACES_MAX {
            "names more keyspaces than a cluster can have"
        } else if !self.keyspaces.is_empty() && !self.except.is_empty() {
            "names both keyspaces to back up and keyspaces to leave out"
        } else if self.check_percent.is_some_and(|percent| percent > 100) {
            "checks more than 100 % of the objects"
        } else {
            return Ok(());
        };
        Err(Refusal::Invalid(format!("the schedule {problem}; nothing was changed")))
    }
}
