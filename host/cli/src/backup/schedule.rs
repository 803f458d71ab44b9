//! `mks backup schedule`: lists, sets and removes the schedules that the cluster's leader runs.

use super::nodes::Backup;
use super::state;
use crate::rpc::author::with_author;
use crate::ui::failure::Failure;
use crate::ui::output::{Output, table};
use crate::ui::units::moment;
use clap::Args;
use mks_client::{Client, Retry};
use mks_os::clock::wall_ms;
use mks_proto::v1::{BackupOptions, BackupSchedule, BackupTiming, ScheduleRequest};
use std::time::Duration;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// `mks backup schedule`
#[derive(Clone, Debug, Args)]
#[command(group = clap::ArgGroup::new("change").requires("target"))]
pub(crate) struct ScheduleArgs {
    /// Name of a section [backup.targets.NAME] in the configuration of all nodes. Omit it to list the schedules
    #[arg(requires = "change")]
    target: Option<String>,
    /// Time between two backups: 6h, 1d. The first one begins at once. Periods of 7d begin on Thursdays
    #[arg(long, value_parser = mks_client::duration, value_name = "TIME", group = "change")]
    every: Option<Duration>,
    /// Time of day in UTC at which a period begins [default: 00:00]
    #[arg(long, value_parser = time_of_day, value_name = "HH:MM", requires = "every", conflicts_with = "off")]
    at: Option<u64>,
    #[command(flatten)]
    options: OptionArgs,
    /// Remove the schedule; its backups stay
    #[arg(long, group = "change")]
    off: bool,
}

/// The options of a schedule. Those that are not given stay, because dropping one could delete backups.
#[derive(Clone, Debug, Args)]
#[group(requires = "every", conflicts_with = "off")]
struct OptionArgs {
    /// Keep this number of the newest backups. A backup stays if any --keep option keeps it [default: keep all]
    #[arg(long, value_name = "COUNT", value_parser = count())]
    keep: Option<u32>,
    /// Keep the last backup of this number of hours
    #[arg(long, value_name = "COUNT", value_parser = count())]
    keep_hourly: Option<u32>,
    /// Keep the last backup of this number of days
    #[arg(long, value_name = "COUNT", value_parser = count())]
    keep_daily: Option<u32>,
    /// Keep the last backup of this number of weeks
    #[arg(long, value_name = "COUNT", value_parser = count())]
    keep_weekly: Option<u32>,
    /// Keep the last backup of this number of months
    #[arg(long, value_name = "COUNT", value_parser = count())]
    keep_monthly: Option<u32>,
    /// Back up only this keyspace; may be repeated [default: all]
    #[arg(long, value_name = "NAME")]
    keyspace: Vec<String>,
    /// Leave this keyspace out; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with = "keyspace")]
    except: Vec<String>,
    /// Share of the repository to read and check after each backup: 10% [default: all of it once in 30 days]
    #[arg(long, value_name = "PERCENT", value_parser = percent)]
    check: Option<u32>,
    /// Return all options that are not given to their defaults. Without this, an existing schedule keeps them
    #[arg(long)]
    reset: bool,
}

fn count() -> clap::builder::RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..)
}

fn percent(text: &str) -> Result<u32, &'static str> {
    let number = text.strip_suffix('%').unwrap_or(text).trim().parse().ok();
    number.filter(|number| *number <= 100).ok_or("use a whole number from 0 to 100, such as 10%")
}

impl OptionArgs {
    fn applied_to(&self, kept: BackupOptions) -> BackupOptions {
        // The two lists exclude each other, so either one replaces both.
        let (keyspaces, except) = if self.keyspace.is_empty() && self.except.is_empty() {
            (kept.keyspaces, kept.except)
        } else {
            (self.keyspace.clone(), self.except.clone())
        };
        BackupOptions {
            keep_hourly: self.keep_hourly.unwrap_or(kept.keep_hourly),
            keep_daily: self.keep_daily.unwrap_or(kept.keep_daily),
            keep_weekly: self.keep_weekly.unwrap_or(kept.keep_weekly),
            keep_monthly: self.keep_monthly.unwrap_or(kept.keep_monthly),
            keyspaces,
            except,
            check_percent: self.check.or(kept.check_percent),
        }
    }
}

/// Parses `HH:MM` into milliseconds after midnight.
fn time_of_day(text: &str) -> Result<u64, &'static str> {
    let numbers = text.split_once(':').map(|(hours, minutes)| (hours.parse::<u64>(), minutes.parse::<u64>()));
    match numbers {
        Some((Ok(hours @ 0..24), Ok(minutes @ 0..60))) => Ok((hours * 60 + minutes) * MINUTE_MS),
        _ => Err("use a time from 00:00 to 23:59, in UTC"),
    }
}

fn timing(every: Duration, at_ms: Option<u64>, keep: Option<u32>, kept: BackupTiming) -> Result<BackupTiming, Failure> {
    let every_ms = u64::try_from(every.as_millis()).unwrap_or(u64::MAX);
    if at_ms.is_some() && !fits_days(every_ms) {
        let text = "with this period, backups would begin at a different time each day. Nothing was changed; leave out \
                    --at, or use a period of whole days, or one that divides a day evenly, such as 6h";
        return Err(Failure::Usage(text.to_owned()));
    }
    let offset_ms = at_ms.unwrap_or(kept.offset_ms).checked_rem(every_ms).unwrap_or(0);
    Ok(BackupTiming { every_ms, offset_ms, keep: keep.unwrap_or(kept.keep) })
}

/// Whether backups with this period begin at fixed times of the day.
const fn fits_days(every_ms: u64) -> bool {
    every_ms.is_multiple_of(DAY_MS) || DAY_MS.is_multiple_of(every_ms)
}

pub(super) async fn schedule(client: &Client, args: &ScheduleArgs, output: &Output) -> Result<(), Failure> {
    let mut status = state::fetch(client).await?;
    if let Some(target) = &args.target {
        let present = status.schedules.iter().find(|schedule| schedule.target == *target);
        let kept = if args.off || args.options.reset {
            BackupSchedule::default()
        } else {
            present.cloned().unwrap_or_default()
        };
        let kept_timing = kept.timing.unwrap_or_default();
        let timing = args.every.map(|every| timing(every, args.at, args.options.keep, kept_timing)).transpose()?;
        let options = args.options.applied_to(kept.options.unwrap_or_default());
        let ask = |mut backup: Backup| {
            let request =
                with_author(ScheduleRequest { target: target.clone(), timing, options: Some(options.clone()) });
            async move { backup.schedule(request).await }
        };
        status = client.backup(Retry::Write, ask).await?;
    }
    let json: Vec<_> = status.schedules.iter().map(state::schedule_json).collect();
    output.result(&json, |_| match &args.target {
        Some(target) if args.off => format!("the schedule of {target} is removed; its backups stay"),
        _ => list_text(&status.schedules),
    })
}

fn list_text(schedules: &[BackupSchedule]) -> String {
    if schedules.is_empty() {
        return "no backups are scheduled; `mks backup schedule TARGET --every 1d` schedules them".to_owned();
    }
    let mut rows = table(&["target", "every", "keep", "keyspaces", "last backup", "next (UTC)"]);
    for BackupSchedule { target, timing, options, last, next_ms, .. } in schedules {
        let timing = timing.unwrap_or_default();
        let options = options.clone().unwrap_or_default();
        rows.add_row([
            target.clone(),
            period_text(timing.every_ms),
            retention_text(timing.keep, &options),
            match (&options.keyspaces[..], &options.except[..]) {
                ([], []) => "all".to_owned(),
                ([], except) => format!("all but {}", except.join(", ")),
                (chosen, _) => chosen.join(", "),
            },
            last.as_ref().map_or_else(|| "none yet".to_owned(), state::completed_text),
            if *next_ms <= wall_ms() { "now".to_owned() } else { moment(*next_ms) },
        ]);
    }
    let lines = [rows.to_string()].into_iter().chain(schedules.iter().flat_map(state::warning_texts));
    lines.collect::<Vec<_>>().join("\n")
}

fn retention_text(keep: u32, options: &BackupOptions) -> String {
    let rules = [
        (keep, ""),
        (options.keep_hourly, " hourly"),
        (options.keep_daily, " daily"),
        (options.keep_weekly, " weekly"),
        (options.keep_monthly, " monthly"),
    ];
    let set: Vec<String> =
        rules.iter().filter(|(count, _)| *count > 0).map(|(count, rule)| format!("{count}{rule}")).collect();
    if set.is_empty() { "all".to_owned() } else { set.join(", ") }
}

/// Formats a period as `--every` takes it.
fn period_text(ms: u64) -> String {
    let units = [("d", DAY_MS), ("h", 60 * MINUTE_MS), ("m", MINUTE_MS), ("s", 1_000)];
    let (name, unit_ms) = units.into_iter().find(|(_, unit_ms)| ms.is_multiple_of(*unit_ms)).unwrap_or(("ms", 1));
    format!("{}{name}", ms / unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_becomes_an_offset_within_the_period() {
        let offset = |hours, at| {
            let timing = timing(Duration::from_hours(hours), time_of_day(at).ok(), None, BackupTiming::default());
            timing.map(|timing| timing.offset_ms)
        };
        assert_eq!(offset(24, "02:30").unwrap(), 150 * MINUTE_MS);
        assert_eq!(offset(6, "20:30").unwrap(), 150 * MINUTE_MS);
        assert_eq!(offset(7 * 24, "23:59").unwrap(), DAY_MS - MINUTE_MS);
        assert!(offset(5, "02:30").is_err());
        assert!(["24:00", "2", "1:60", "-1:00", "2:30pm"].into_iter().all(|text| time_of_day(text).is_err()));
        assert_eq!([DAY_MS, 90 * MINUTE_MS, 1_500].map(period_text), ["1d", "90m", "1500ms"]);
    }
}
