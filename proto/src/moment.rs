//! Formats points in time as human-readable text.

use time::UtcDateTime;

/// Formats Unix milliseconds as a UTC date and time, such as `2026-11-25 13:15:13`. Saturates at the year 9999.
#[must_use]
pub fn moment(ms: u64) -> String {
    let moment = UtcDateTime::from_unix_timestamp((ms / 1_000).cast_signed()).unwrap_or(UtcDateTime::MAX);
    let (hour, minute, second) = moment.as_hms();
    format!("{} {hour:02}:{minute:02}:{second:02}", moment.date())
}
