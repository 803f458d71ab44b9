//! Parses human-readable byte sizes, in settings and on the command line.

use serde::de::{Deserializer, Error, Unexpected, Visitor};
use std::fmt;

/// Reads `2000`, `64KB`, `512Mi` or `1.5 GiB`. All units are binary.
///
/// # Errors
/// If `text` is not a size.
pub fn parse(text: &str) -> Result<u64, String> {
    mks_guest_sdk::size::parse(text).ok_or_else(|| format!("{text:?} is not a size; write it like 2000, 64KB or 1MB"))
}

/// Deserializes a setting that is a number of bytes, or a string that [`parse`] accepts.
pub fn setting<'de, D: Deserializer<'de>, T: TryFrom<u64>>(deserializer: D) -> Result<T, D::Error> {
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
