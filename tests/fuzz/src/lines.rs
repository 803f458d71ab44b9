//! Encodes fuzz inputs as lines of text.

/// Escapes `bytes` as one line, like a Rust byte string.
#[must_use]
pub fn escaped(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}

/// The inverse of [`escaped`]. Returns `None` if the line has an invalid escape.
#[must_use]
pub fn unescaped(line: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(line.len());
    let mut rest = line.bytes();
    while let Some(byte) = rest.next() {
        let byte = match byte {
            b'\\' => match rest.next()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'x' => {
                    let mut digit = || char::from(rest.next()?).to_digit(16);
                    (digit()? * 16 + digit()?) as u8
                }
                same @ (b'\\' | b'"' | b'\'') => same,
                _ => return None,
            },
            plain => plain,
        };
        bytes.push(byte);
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_round_trip_and_invalid_escapes_are_rejected() {
        let all: Vec<u8> = (0..=255).collect();
        let line = escaped(&all);
        assert!(line.is_ascii() && !line.contains('\n'));
        assert_eq!(unescaped(&line), Some(all));
        assert_eq!(unescaped(r"a\x0"), None);
        assert_eq!(unescaped(r"\q"), None);
    }
}
