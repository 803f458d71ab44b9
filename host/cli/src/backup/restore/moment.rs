//! Parses the time of `mks restore --at`, and finds the backup for it.

use crate::ui::failure::Failure;
use crate::ui::units::moment;
use anyhow::anyhow;
use mks_backup::{Listing, Summary};
use mks_os::clock::wall_ms;
use time::{Date, Month, PrimitiveDateTime, Time};

const FORMS: &str = "use a time in UTC such as \"2026-03-01 14:30\", one with its offset such as \
                     2026-03-01T15:30:00+01:00, or an age such as \"20m ago\"";
const FUTURE: &str = "that time is in the future. A time without an offset is in UTC; add yours, such as +01:00";
/// The clock that an operator has read may be this far ahead of this machine's, in milliseconds.
const AHEAD_MAX_MS: u64 = 60_000;
/// The words for units, each with the milliseconds in one.
const UNITS: [(&[&str], u64); 5] = [
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], 86_400_000),
    (&["w", "week", "weeks"], 604_800_000),
];

/// Parses a date with a time of day, or an age, into Unix milliseconds.
pub(super) fn parse(text: &str) -> Result<u64, &'static str> {
    parse_at(text.trim(), wall_ms())
}

fn parse_at(text: &str, now_ms: u64) -> Result<u64, &'static str> {
    if let Some(age_ms) = age_ms(&text.to_ascii_lowercase()) {
        return now_ms.checked_sub(age_ms).ok_or(FORMS);
    }
    let at_ms = date_and_time(&text.to_ascii_uppercase()).ok_or(FORMS)?;
    // A local time that is read as UTC could choose a backup from after the mistake.
    if at_ms > now_ms + AHEAD_MAX_MS { Err(FUTURE) } else { Ok(at_ms) }
}

/// Parses `now`, or numbers with units, such as `1h30m` or `5 minutes ago`.
fn age_ms(text: &str) -> Option<u64> {
    if text == "now" {
        return Some(0);
    }
    let mut rest = text.strip_suffix("ago").unwrap_or(text);
    let mut sum_ms = 0u64;
    loop {
        let (number, after) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit())?);
        let after = after.trim_start();
        let (unit, after) = after.split_at(after.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(after.len()));
        let (_, unit_ms) = UNITS.iter().find(|(words, _)| words.contains(&unit))?;
        sum_ms = sum_ms.checked_add(number.parse::<u64>().ok()?.checked_mul(*unit_ms)?)?;
        rest = after.trim_start();
        if rest.is_empty() {
            return Some(sum_ms);
        }
    }
}

/// Parses numbers that have only digits, and have `separator` between them.
fn numbers(text: &str, separator: char) -> Option<Vec<u16>> {
    text.split(separator).map(|part| if part.starts_with('+') { None } else { part.parse().ok() }).collect()
}

fn date_and_time(text: &str) -> Option<u64> {
    let (date, rest) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let (clock, zone) = rest.split_at(rest.find(['Z', 'U', '+', '-']).unwrap_or(rest.len()));
    let (clock, fraction) = clock.trim().split_once(['.', ',']).unwrap_or((clock.trim(), "0"));
    let small = |number: u16| u8::try_from(number).ok();
    let [year @ (1970..), month, day] = numbers(date, '-')?[..] else { return None };
    let date = Date::from_calendar_date(year.into(), Month::try_from(small(month)?).ok()?, small(day)?).ok()?;
    let (hour, minute, second) = match numbers(clock, ':')?[..] {
        [hour, minute] if fraction == "0" => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    if !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let millisecond = format!("{fraction:0<3.3}").parse().ok()?;
    let time = Time::from_hms(small(hour)?, small(minute)?, small(second)?).ok()?;
    let seconds = PrimitiveDateTime::new(date, time).assume_utc().unix_timestamp() - offset_seconds(zone)?;
    (u64::try_from(seconds).ok()? * 1_000).checked_add(millisecond)
}

fn offset_seconds(zone: &str) -> Option<i64> {
    if matches!(zone, "" | "Z" | "UTC") {
        return Some(0);
    }
    let (sign, digits) = zone.split_at_checked(1)?;
    let (hours, minutes) = match numbers(digits, ':')?[..] {
        [hours] if digits.len() == 2 => (hours, 0),
        [both] if digits.len() == 4 => (both / 100, both % 100),
        [hours, minutes] => (hours, minutes),
        _ => return None,
    };
    let seconds = (hours < 24 && minutes < 60).then(|| i64::from(hours) * 3_600 + i64::from(minutes) * 60)?;
    match sign {
        "+" => Some(seconds),
        "-" => Some(-seconds),
        _ => None,
    }
}

/// The last backup that had ended at `at_ms`, and that has all of `keyspaces`.
pub(super) fn last_before<'a>(listing: &'a Listing, at_ms: u64, keyspaces: &[String]) -> Result<&'a Summary, Failure> {
    let mut usable = listing.backups.iter().filter(|backup| keyspaces.iter().all(|name| backup.has_keyspace(name)));
    let first = usable.clone().next();
    usable.rfind(|backup| backup.ended_ms <= at_ms).ok_or_else(|| {
        let with = if keyspaces.is_empty() { String::new() } else { format!(" with {}", keyspaces.join(" and ")) };
        let first = first.map(|first| format!("; the first, {}, ended at {} UTC", first.name, moment(first.ended_ms)));
        anyhow!("no backup{with} had ended at {} UTC{}. Nothing was changed", moment(at_ms), first.unwrap_or_default())
            .into()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_780_000_000_000;

    fn parse(text: &str) -> Result<u64, &'static str> {
        parse_at(text.trim(), NOW_MS)
    }

    #[test]
    fn an_age_counts_back_from_now_and_the_future_is_refused() {
        for text in ["90m ago", "90m", "1h30m ago", "1 hour 30 Minutes ago", "5400 s"] {
            assert_eq!(parse(text), Ok(NOW_MS - 5_400_000), "{text}");
        }
        assert_eq!(
            ["now", "2062-01-01", "ago", "5 ago", "1.5h"].map(parse),
            [Ok(NOW_MS), Err(FUTURE), Err(FORMS), Err(FORMS), Err(FORMS)]
        );
    }

    #[test]
    fn a_time_is_read_as_people_and_programs_write_it() {
        for text in [
            "2026-03-01 14:30",
            " 2026-03-01 14:30:00 UTC",
            "2026-03-01t14:30:00z",
            "2026-03-01T15:30:00+01:00",
            "2026-03-01 09:00:00 -0530",
            "2026-3-1 16:30+02",
        ] {
            assert_eq!(parse(text), Ok(1_772_375_400_000), "{text}");
        }
        assert_eq!(parse("2026-03-01T14:30:00,123456789+00:00"), Ok(1_772_375_400_123));
        assert_eq!(parse("2026-03-01"), Ok(1_772_323_200_000));
        for text in [
            "",
            "14:30",
            "01-03-26",
            "2026-02-30",
            "2026-03-01 24:00",
            "2026-03-01 2:30 PM",
            "1772375400",
            "2026-03-01 14:30 CET",
        ] {
            assert_eq!(parse(text), Err(FORMS), "{text}");
        }
    }
}
