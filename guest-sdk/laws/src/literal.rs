//! Writes and reads the bytes of a script: `"text"` with escapes, or `x'00ff'`.

/// Formats bytes as a script has them: as quoted text if they are printable, otherwise as hex.
#[must_use]
pub fn literal(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.chars().all(|c| !c.is_control() || c == '\n') => format!("{text:?}"),
        _ => format!("x'{}'", bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>()),
    }
}

/// Formats the first `bytes_max` bytes as a [`literal`], and adds the size if there are more.
#[must_use]
pub fn abbreviated(bytes: &[u8], bytes_max: usize) -> String {
    if bytes.len() <= bytes_max {
        return literal(bytes);
    }
    let end = match std::str::from_utf8(&bytes[..bytes_max]) {
        // Text that is cut within a character would be shown as hex.
        Err(error) if error.error_len().is_none() => error.valid_up_to(),
        _ => bytes_max,
    };
    format!("{}.. ({} bytes)", literal(&bytes[..end]), bytes.len())
}

/// Reads the literal with which `text` begins. Returns its bytes and the remaining text, or `None` if there is none.
pub(crate) fn read(text: &str) -> Result<Option<(Vec<u8>, &str)>, String> {
    text.strip_prefix('"').map(quoted).or_else(|| text.strip_prefix("x'").map(hex)).transpose()
}

fn hex(text: &str) -> Result<(Vec<u8>, &str), String> {
    let (digits, rest) = text.split_once('\'').ok_or("the closing ' of the hex digits is missing")?;
    let digits: Vec<char> = digits.chars().filter(|c| *c != ' ').collect();
    let byte = |pair: &[char]| u8::try_from(pair[0].to_digit(16)? * 16 + pair.get(1)?.to_digit(16)?).ok();
    let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
    Ok((bytes.ok_or("each byte needs two hex digits, as in x'00ff'")?, rest))
}

fn quoted(mut rest: &str) -> Result<(Vec<u8>, &str), String> {
    let mut text = String::new();
    loop {
        let end = rest.find(['"', '\\']).ok_or("the closing quote is missing")?;
        text.push_str(&rest[..end]);
        if let Some(rest) = rest[end..].strip_prefix('"') {
            return Ok((text.into_bytes(), rest));
        }
        let (character, after) =
            escape(&rest[end + 1..]).ok_or(r#"unknown escape; use \", \\, \n, \r, \t, \0 or \u{e4}"#)?;
        text.push(character);
        rest = after;
    }
}

/// Reads what follows a backslash.
fn escape(text: &str) -> Option<(char, &str)> {
    if let Some(code) = text.strip_prefix("u{") {
        let (digits, rest) = code.split_once('}')?;
        return Some((char::from_u32(u32::from_str_radix(digits, 16).ok()?)?, rest));
    }
    let character = match text.chars().next()? {
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        '0' => '\0',
        same @ ('"' | '\\') => same,
        _ => return None,
    };
    Some((character, &text[1..]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn all_bytes_are_read_as_they_were_written() {
        let mut random = Random::new(1);
        let texts = ["\"'\\\n", "e\u{301}\u{feff}\u{2028}\u{202e}", "grün # (", "\r\t"].map(|text| text.into());
        for bytes in texts.into_iter().chain((0..2_000).map(|_| random.value())) {
            assert_eq!(read(&format!("{} rest", literal(&bytes))), Ok(Some((bytes, " rest"))));
        }
    }

    #[test]
    fn abbreviated_text_stays_text() {
        assert_eq!(abbreviated("grün".as_bytes(), 3), "\"gr\".. (5 bytes)");
    }
}
