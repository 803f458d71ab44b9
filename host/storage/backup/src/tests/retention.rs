//! Which backups of a schedule stay.

use super::cluster::definition;
use crate::format::layout::name_at;
use crate::{Lacking, Retention, Summary, Totals};
use mks_logic::cluster::KeptPeriods;

const HOUR_MS: u64 = 3_600_000;
/// 2026-01-01, a Thursday.
const NEW_YEAR_MS: u64 = 1_767_225_600_000;

fn backup(hour: u64, keyspaces: &[&str], lacking: &[&str]) -> Summary {
    let began_ms = NEW_YEAR_MS + hour * HOUR_MS;
    Summary {
        name: name_at(None, began_ms)[5..13].to_owned(),
        id: hour.into(),
        sequence: hour,
        cluster: 1,
        began_ms,
        ended_ms: began_ms,
        schedule: None,
        hints: 0,
        bytes_sent: 0,
        bytes_reused: 0,
        keyspaces: (1..).zip(keyspaces).map(|(id, name)| definition(id, name)).collect(),
        lacking: lacking.iter().map(|&name| Lacking { keyspace: name.into(), reason: String::new() }).collect(),
        totals: Totals::default(),
    }
}

/// Prunes after each backup, as a schedule does. Returns month, day and hour of those that remain.
fn remaining(retention: Retention, history: impl IntoIterator<Item = Summary>) -> Vec<String> {
    let mut backups = Vec::new();
    for backup in history {
        backups.push(backup);
        let kept: Vec<String> =
            retention.kept(&backups.iter().collect::<Vec<_>>()).into_iter().map(Into::into).collect();
        backups.retain(|backup| kept.contains(&backup.name));
    }
    backups.into_iter().map(|backup| backup.name).collect()
}

#[test]
fn each_rule_keeps_the_last_backup_of_each_of_its_periods() {
    let periods = KeptPeriods { hours: 2, days: 2, weeks: 3, months: 3 };
    let until_march_11 = (0..=69 * 24 + 5).map(|hour| backup(hour, &["orders"], &[]));
    assert_eq!(
        remaining(Retention { latest: 3, periods }, until_march_11),
        ["01-31-23", "02-28-23", "03-01-23", "03-08-23", "03-10-23", "03-11-03", "03-11-04", "03-11-05"]
    );
}

#[test]
fn periods_without_a_backup_do_not_count_and_without_a_rule_all_backups_stay() {
    let history = || [0, 24, 48, 40 * 24].map(|hour| backup(hour, &["orders"], &[]));
    let daily = Retention { latest: 0, periods: KeptPeriods { days: 3, ..KeptPeriods::default() } };
    assert_eq!(remaining(daily, history()), ["01-02-00", "01-03-00", "02-10-00"]);
    assert_eq!(remaining(Retention::default(), history()).len(), 4);
}

#[test]
fn backups_that_lack_a_keyspace_do_not_push_out_its_history() {
    let history = |lacking: &'static [&str]| {
        (0..9).map(move |hour| if hour < 3 { backup(hour, &["a", "b"], &[]) } else { backup(hour, &["a"], lacking) })
    };
    let keep_two = Retention { latest: 2, ..Retention::default() };
    assert_eq!(remaining(keep_two, history(&["b"])), ["01-01-01", "01-01-02", "01-01-07", "01-01-08"]);
    assert_eq!(remaining(keep_two, history(&[])), ["01-01-02", "01-01-07", "01-01-08"], "b was dropped");
}

#[test]
fn the_last_backup_of_a_dropped_keyspace_stays_when_another_gets_its_name() {
    let mut history = Vec::from_iter((0..6).map(|hour| backup(hour, &["orders"], &[])));
    history[3..].iter_mut().for_each(|backup| backup.keyspaces[0].id = 2);
    assert_eq!(remaining(Retention { latest: 1, ..Retention::default() }, history), ["01-01-02", "01-01-05"]);
}
