//! Points in time as people read them.

use time::UtcDateTime;

/// Milliseconds since 1970 as a date and time of day in UTC: `2026-11-25 13:15:13`. It ends with the year 9999.
#[must_use]
pub fn moment(ms: u64) -> String {
    let moment = UtcDateTime::from_unix_timestamp((ms / 1_000).cast_signed()).unwrap_or(UtcDateTime::MAX);
    let (hour, minute, second) = moment.as_hms();
    format!("{} {hour:02}:{minute:02}:{second:02}", moment.date())
}
