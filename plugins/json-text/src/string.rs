//! Decodes JSON strings.

/// Replaces the escapes in the inside of a valid JSON string.
///
/// Half of a surrogate pair becomes U+FFFD. The syntax allows it, and JavaScript writes it, but `serde_json` can't
/// decode it.
pub(crate) fn unescape(mut rest: &str) -> String {
    let mut text = String::with_capacity(rest.len());
    while let Some(at) = rest.find('\\') {
        text.push_str(&rest[..at]);
        rest = &rest[at..];
        if rest.starts_with("\\u") {
            let units = std::iter::from_fn(|| {
                let (digits, behind) = rest.strip_prefix("\\u")?.split_at(4);
                rest = behind;
                u16::from_str_radix(digits, 16).ok()
            });
            text.extend(char::decode_utf16(units).map(|decoded| decoded.unwrap_or(char::REPLACEMENT_CHARACTER)));
            continue;
        }
        text.push(match rest.as_bytes()[1] {
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            other => other.into(),
        });
        rest = &rest[2..];
    }
    text + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_become_their_characters() {
        assert_eq!(unescape(r#"a\"\\u0041\/\b\f\n\r\tü\u00fc\ud83d\ude00z"#), "a\"\\u0041/\u{8}\u{c}\n\r\tüü😀z");
        assert_eq!(unescape(r"\ud83d\u0041\ude00"), "\u{fffd}A\u{fffd}");
    }
}
