//! Decides which backups of a schedule stay.
//!
//! No rule depends on the current time. So a schedule that has failed for a month still has all its backups.

use crate::format::manifest::Summary;
use crate::system::utc;
use mks_logic::cluster::KeptPeriods;
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// The Unix epoch began on a Thursday, three days into its week.
const FIRST_WEEK_DAYS_BEFORE: u64 = 3;

/// Which backups stay. A backup stays if any rule keeps it, and all stay if there is no rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Retention {
    /// The number of newest backups.
    pub latest: u32,
    pub periods: KeptPeriods,
}

/// Numbers the periods of one length, by a time in them.
type PeriodOf = fn(u64) -> u64;

fn month_of(unix_ms: u64) -> u64 {
    let time = utc(unix_ms);
    12 * u64::from(time.year().unsigned_abs()) + u64::from(u8::from(time.month()))
}

impl Retention {
    /// The names of the `backups` that stay. `backups` are ordered, oldest first.
    ///
    /// The rules count only the backups that have a keyspace, for each keyspace. So backups that lack it don't push
    /// its history out. Of a keyspace that the newest backup was not asked for, only the last backup stays.
    pub(crate) fn kept<'a>(self, backups: &[&'a Summary]) -> BTreeSet<&'a str> {
        if self == Self::default() {
            return backups.iter().map(|backup| backup.name.as_str()).collect();
        }
        let Some(newest) = backups.last() else { return BTreeSet::new() };
        let mut kept = self.kept_of(backups);
        // A keyspace that is dropped and created again has its old name, but a new id.
        let keyspaces: BTreeMap<u32, &String> =
            backups.iter().flat_map(|backup| &backup.keyspaces).map(|keyspace| (keyspace.id, &keyspace.name)).collect();
        for (id, name) in keyspaces {
            let has = |backup: &&Summary| backup.keyspaces.iter().any(|keyspace| keyspace.id == id);
            let is_wanted = has(newest) || newest.lacking.iter().any(|lacking| lacking.keyspace == *name);
            let having: Vec<&Summary> = backups.iter().copied().filter(has).collect();
            kept.extend(if is_wanted { self } else { Self::default() }.kept_of(&having));
        }
        kept
    }

    /// Applies the rules to one history. Its newest backup always stays.
    fn kept_of<'a>(self, backups: &[&'a Summary]) -> BTreeSet<&'a str> {
        let KeptPeriods { hours, days, weeks, months } = self.periods;
        let rules: [(u32, PeriodOf); 4] = [
            (hours, |ms| ms / HOUR_MS),
            (days, |ms| ms / DAY_MS),
            (weeks, |ms| (ms / DAY_MS + FIRST_WEEK_DAYS_BEFORE) / 7),
            (months, month_of),
        ];
        let newest_first = backups.iter().rev();
        let mut kept: Vec<_> = newest_first.clone().take(self.latest.max(1) as usize).collect();
        for (count, period_of) in rules {
            let mut seen = BTreeSet::new();
            kept.extend(newest_first.clone().filter(|it| seen.insert(period_of(it.began_ms))).take(count as usize));
        }
        kept.into_iter().map(|backup| backup.name.as_str()).collect()
    }
}
