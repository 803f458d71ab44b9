//! Parses and formats human-readable durations, sizes, ids and tokens.

use bytes::Bytes;
use mks_client::duration;
use mks_proto::context_text;
pub(crate) use mks_proto::moment;
use std::time::Duration;

/// The largest value size that a node can be configured to accept, in bytes.
pub(crate) const VALUE_BYTES_MAX: u64 = mks_runtime::driver::peer::VALUE_BYTES_MAX as u64;

/// Parses a duration, or `never`, which is returned as zero.
///
/// # Errors
/// Fails if [`duration`] does. Also rejects a zero duration, which a user might expect to mean "expire at once".
pub(crate) fn time_to_live(text: &str) -> Result<Duration, String> {
    if text == "never" {
        return Ok(Duration::ZERO);
    }
    match if text == "0" { Duration::ZERO } else { duration(text)? } {
        Duration::ZERO => Err("a lifetime can't be zero; use `never` for values that don't expire".to_owned()),
        lifetime => Ok(lifetime),
    }
}

/// Parses a request id: 32 hex digits, with or without the dashes of a UUID.
pub(crate) fn request_id(text: &str) -> Result<[u8; 16], String> {
    let digits: String = text.chars().filter(|c| *c != '-').collect();
    let wrong = || format!("{text:?} is not a request id; use 32 hex digits or a UUID");
    if digits.len() != 32 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(wrong());
    }
    u128::from_str_radix(&digits, 16).map(u128::to_be_bytes).map_err(|_| wrong())
}

/// Parses a revision, as `mks get` prints it. Also accepts the quotes that it has in JSON and in an `ETag`.
pub(crate) fn revision(text: &str) -> Result<u64, &'static str> {
    match text.trim().trim_matches('"').parse() {
        Ok(0) => Err("no value has the revision 0. To write only if the key has no value, use --if-absent"),
        Ok(revision) => Ok(revision),
        Err(_) => Err("a revision is the whole number that `mks get` prints in a linearizable keyspace"),
    }
}

/// Parses a causal context, as `mks get` prints it.
pub(crate) fn context(text: &str) -> Result<Bytes, String> {
    context_text::from_text(text.as_bytes()).map_err(|error| error.to_string())
}

/// A page token, as `mks range`, `mks list` and the HTTP port print it.
pub(crate) fn token(text: &str) -> Result<Bytes, String> {
    context_text::from_text(text.as_bytes())
        .map_err(|_| "this is not a token from an earlier page; copy the whole token".to_owned())
}

/// Formats a number of keys: `1 key`, `2 keys`.
pub(crate) fn keys(count: u64) -> String {
    counted(count, "key")
}

/// Formats a number with a noun whose plural ends in `s`: `1 object`, `2 objects`.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats the ids of nodes: `1, 2, 5`.
pub(crate) fn node_list(nodes: &[u64]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

/// Parses a number of bytes per second: `32MiB`, `32MiB/s`.
pub(crate) fn rate(text: &str) -> Result<u64, String> {
    match mks_format::size::parse(text.strip_suffix("/s").unwrap_or(text))? {
        0 => Err("a rate can't be zero; leave the option out for no limit".to_owned()),
        rate => Ok(rate),
    }
}

/// Parses the size of a value: `2000`, `64KB`, `1 MiB`. All units are binary.
///
/// # Errors
/// Fails if the text is not a size, or exceeds [`VALUE_BYTES_MAX`].
pub(crate) fn size(text: &str) -> Result<usize, String> {
    match mks_format::size::parse(text)? {
        bytes @ ..=VALUE_BYTES_MAX => Ok(bytes as usize),
        _ => Err(format!("{text} is too large: a value has at most {} MiB", VALUE_BYTES_MAX >> 20)),
    }
}

/// The lifetime of a token or a certificate: a duration of at most 100 years.
pub(crate) fn lifetime(text: &str) -> Result<Duration, String> {
    let lifetime = duration(text)?;
    let is_sensible = (1..=36_525 * 86_400).contains(&lifetime.as_secs());
    is_sensible.then_some(lifetime).ok_or_else(|| "use at least 1s and at most 100 years".to_owned())
}

/// Formats a byte count in the largest binary unit in which the number is at least one.
pub(crate) fn bytes(count: u64) -> String {
    let mut value = count as f64;
    for unit in ["B", "KiB", "MiB", "GiB", "TiB"] {
        if value < 1024.0 || unit == "TiB" {
            return if unit == "B" { format!("{count} B") } else { format!("{value:.1} {unit}") };
        }
        value /= 1024.0;
    }
    unreachable!("the last unit always returns")
}

/// Formats milliseconds in the two largest units: `3d 4h`, `12.5 s`.
pub(crate) fn span(ms: u64) -> String {
    match ms {
        0..60_000 => format!("{:.1} s", ms as f64 / 1e3),
        60_000..3_600_000 => format!("{}m {}s", ms / 60_000, ms / 1_000 % 60),
        3_600_000..86_400_000 => format!("{}h {}m", ms / 3_600_000, ms / 60_000 % 60),
        _ => format!("{}d {}h", ms / 86_400_000, ms / 3_600_000 % 24),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_its_unit() {
        for (text, ms) in [("250ms", 250), ("2s", 2_000), ("5m", 300_000), ("1h", 3_600_000), ("7d", 604_800_000)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)));
        }
        for text in ["5", "", "s", "1.5s", "-1s", "1 s", "99999999999999999999s", "18446744073709551615d", "2x"] {
            assert!(duration(text).is_err(), "{text}");
        }
        assert_eq!(time_to_live("never"), Ok(Duration::ZERO));
        assert!(["0", "0s"].iter().all(|zero| time_to_live(zero).unwrap_err().contains("`never`")));
    }

    #[test]
    fn a_duration_may_have_several_units_with_the_largest_first() {
        for (text, ms) in [("1h30m", 5_400_000), ("1h 30m", 5_400_000), ("1w1d", 691_200_000), ("1m5ms", 60_005)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)));
        }
        for text in ["1h30", "30m1h", "1h1h", "1hm", "1h-5m", "1M", "1h5µs", "1s18446744073709551615ms"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_request_id_is_sixteen_bytes() {
        let id = request_id("00112233-4455-6677-8899-aabbccddeeff").unwrap();
        assert_eq!((id[0], id[15]), (0x00, 0xff));
        for text in ["", "0011", "0011223344556677889900aabbccddeeff", "+0112233445566778899aabbccddeeff"] {
            assert!(request_id(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_moment_is_formatted_as_date_and_time() {
        for (ms, text) in [
            (0, "1970-01-01 00:00:00"),
            (951_782_400_000, "2000-02-29 00:00:00"),
            (1_709_251_199_999, "2024-02-29 23:59:59"),
            (1_764_076_513_000, "2025-11-25 13:15:13"),
            (4_107_542_400_000, "2100-03-01 00:00:00"),
        ] {
            assert_eq!(moment(ms), text);
        }
    }

    #[test]
    fn sizes_and_spans_are_formatted_in_suitable_units() {
        assert_eq!(bytes(1_023), "1023 B");
        assert_eq!(bytes(1_536), "1.5 KiB");
        assert_eq!(bytes(u64::MAX), "16777216.0 TiB");
        assert_eq!(span(1_500), "1.5 s");
        assert_eq!(span(61_000), "1m 1s");
        assert_eq!(span(90_000_000), "1d 1h");
    }
}
