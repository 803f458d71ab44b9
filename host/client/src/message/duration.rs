//! Parses human-readable durations.

use std::time::Duration;

/// The units in milliseconds, the largest first.
const UNITS: [(&str, u64); 6] =
    [("w", 604_800_000), ("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];

/// Parses a duration: `250ms`, `2s`, `1h30m`, `1h 30m`, `7d`, `2w`.
///
/// # Errors
/// When `text` is not whole numbers with units, the largest unit first. The message lists the accepted forms.
pub fn duration(text: &str) -> Result<Duration, String> {
    milliseconds(text).map(Duration::from_millis).ok_or_else(|| {
        format!("{text:?} is not a duration; use whole numbers with units, the largest first: 250ms, 2s, 1h30m, 7d, 2w")
    })
}

fn milliseconds(mut text: &str) -> Option<u64> {
    let mut smaller_units = UNITS.iter();
    let mut sum = 0_u64;
    loop {
        let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
        let (unit, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_alphabetic()).unwrap_or(rest.len()));
        let (_, factor) = smaller_units.find(|(name, _)| *name == unit)?;
        sum = sum.checked_add(factor.checked_mul(number.parse().ok()?)?)?;
        text = rest.trim_start();
        if text.is_empty() {
            return Some(sum);
        }
    }
}
