//! Parses human-readable byte sizes, in settings and on the command line.

use serde::de::{Deserializer, Error, Unexpected, Visitor};
use std::fmt;

/// Reads `2000`, `64KB`, `512Mi` or `1.5 GiB`. All units are binary.
///
/// # Errors
/// If `text` is not a size.
pub fn parse(text: &str) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a size; write it like 2000, 64KB or 1MB");
    let trimmed = text.trim();
    let unit_at = trimmed.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(trimmed.len());
    let (number, unit) = trimmed.split_at(unit_at);
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return Err(wrong()),
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // Reject three digits after the decimal point: in a size such as `1.500 GiB`, the point may be a thousands
    // separator.
    if fraction.len() > if shift == 0 { 0 } else { 2 } {
        return Err(wrong());
    }
    let digits: u64 = [whole, fraction].concat().parse().map_err(|_| wrong())?;
    Ok(u64::try_from((u128::from(digits) << shift) / 10_u128.pow(fraction.len() as u32)).unwrap_or(u64::MAX))
}

/// Deserializes a setting that is a number of bytes, or a string that [`parse`] accepts.
pub(crate) fn setting<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
    let bytes = deserializer.deserialize_any(Size)?;
    T::try_from(bytes).map_err(|_| Error::invalid_value(Unexpected::Unsigned(bytes), &Size))
}

struct Size;

impl Visitor<'_> for Size {
    type Value = u64;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number of bytes, or a size such as \"512MiB\"")
    }

    fn visit_u64<E: Error>(self, bytes: u64) -> Result<u64, E> {
        Ok(bytes)
    }

    fn visit_i64<E: Error>(self, bytes: i64) -> Result<u64, E> {
        bytes.try_into().map_err(|_| E::invalid_value(Unexpected::Signed(bytes), &self))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<u64, E> {
        parse(text).map_err(E::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_with_units_are_parsed_and_ambiguous_ones_are_rejected() {
        for (text, bytes) in [("2000", 2_000), ("512Mi", 512 << 20), (" 1.5 GiB ", 1_536 << 20), ("64kb", 64 << 10)] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for text in ["", "MiB", "1.5", "1.000 MB", "1,5 GiB", "-1", "1..2G", "5 Mbit"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
