//! Parses the time of `mks restore --at`, and finds the backup for it.

use crate::failure::Failure;
use crate::units::moment;
use anyhow::anyhow;
use mks::os::clock::wall_ms;
use mks_backup::{Listing, Summary};
use time::{Date, Month, PrimitiveDateTime, Time};

const FORMS: &str = "use a time in UTC such as \"2026-03-01 14:30\", one with its offset such as \
                     2026-03-01T15:30:00+01:00, or an age such as \"20m ago\"";

/// Parses a date with a time of day, or an age, into Unix milliseconds.
pub(super) fn parse(text: &str) -> Result<u64, &'static str> {
    let text = text.trim();
    match mks_client::duration(text.strip_suffix("ago").unwrap_or(text).trim_end()) {
        Ok(age) => wall_ms().checked_sub(u64::try_from(age.as_millis()).unwrap_or(u64::MAX)).ok_or(FORMS),
        Err(_) => date_and_time(&text.to_ascii_uppercase()).ok_or(FORMS),
    }
}

/// Parses numbers that have only digits, and have `separator` between them.
fn numbers(text: &str, separator: char) -> Option<Vec<u16>> {
    text.split(separator).map(|part| part.parse().ok().filter(|_| !part.starts_with('+'))).collect()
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
    let millisecond =
        format!("{fraction:0<3.3}").parse().ok().filter(|_| fraction.bytes().all(|b| b.is_ascii_digit()))?;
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
        assert!(["20m ago", "20m"].iter().all(|text| parse(text).unwrap() + 1_200_000 <= wall_ms()));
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
