//! Parses sizes as operators type them. The node and the command line use this parser too, so an option of a plugin
//! takes the same forms as a setting.

/// Parses `2000`, `64KB`, `512Mi` or `1.5 GiB` into bytes. All units are binary.
///
/// Returns `None` if the text is malformed or ambiguous, or if the size overflows.
#[must_use]
pub fn parse(text: &str) -> Option<u64> {
    let text = text.trim();
    let unit_at = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(unit_at);
    let shift = match unit.trim().to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    // In a size such as `1.500 GiB`, the point may be a thousands separator.
    let decimals_max = if shift == 0 { 0 } else { 2 };
    if fraction.len() > decimals_max {
        return None;
    }
    let digits: u64 = [whole, fraction].concat().parse().ok()?;
    u64::try_from((u128::from(digits) << shift) / 10_u128.pow(fraction.len() as u32)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_with_and_without_a_unit() {
        for (text, bytes) in [("2000", 2_000), ("7 B", 7), ("512Mi", 512 << 20), ("64kb", 64 << 10)] {
            assert_eq!(parse(text), Some(bytes), "{text}");
        }
        assert_eq!(parse(" 1.5 GiB "), Some(1_536 << 20));
    }

    #[test]
    fn ambiguous_and_overflowing_sizes_are_refused() {
        let overflowing = ["99999999999999999999", "18446744073709551615 KiB"];
        for text in ["", "MiB", "1.5", "1.000 MB", "1,5 GiB", "-1", "1..2G", "5 Mbit"].into_iter().chain(overflowing) {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
