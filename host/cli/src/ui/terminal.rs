//! Escapes terminal control sequences in keys, values and names, which come from other users and can't be trusted.

use mks_proto::context_text;
use std::borrow::Cow;
use std::fmt::Write as _;

/// The maximum number of characters shown of a value in a table, or of input in an error.
const EXCERPT_CHARS: usize = 60;

/// Whether a terminal interprets the character: a control character or a bidirectional override.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Formats bytes as one line: UTF-8 with its control characters escaped, or else base64.
pub(crate) fn readable(bytes: &[u8]) -> String {
    std::str::from_utf8(bytes).map_or_else(|_| format!("base64:{}", context_text::to_text(bytes)), one_line)
}

fn one_line(text: &str) -> String {
    text.chars().flat_map(|c| if needs_escape(c) { c.escape_default().collect() } else { vec![c] }).collect()
}

/// Truncates a text to [`EXCERPT_CHARS`] characters, and marks the cut with an ellipsis.
pub(crate) fn shortened(text: String) -> String {
    match text.char_indices().nth(EXCERPT_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

/// The beginning of some input as one short line, for an error.
pub(crate) fn excerpt(input: impl AsRef<[u8]>) -> String {
    let input = input.as_ref();
    let start = &input[..input.len().min(4 * (EXCERPT_CHARS + 1))];
    shortened(one_line(&String::from_utf8_lossy(start)))
}

/// Escapes control characters as JSON does, except for newlines and tabs. Also escapes invalid UTF-8.
pub(crate) fn harmless(output: &[u8]) -> Cow<'_, str> {
    let is_kept = |character: char| !needs_escape(character) || matches!(character, '\n' | '\t');
    if let Some(text) = std::str::from_utf8(output).ok().filter(|text| text.chars().all(is_kept)) {
        return text.into();
    }
    let mut shown = String::with_capacity(output.len());
    // Writing to a String can't fail.
    for chunk in output.utf8_chunks() {
        for character in chunk.valid().replace("\r\n", "\n").chars() {
            if is_kept(character) {
                shown.push(character);
            } else {
                let _ = write!(shown, "\\u{:04x}", u32::from(character));
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(shown, "\\x{byte:02x}");
        }
    }
    shown.into()
}

/// Quotes `text` where a shell would not read it as one word.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = text.chars().all(|one| one.is_alphanumeric() || "_-.:/@".contains(one));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(readable("grüße\n\u{1b}[2J\u{202e}".as_bytes()), "grüße\\n\\u{1b}[2J\\u{202e}");
        assert_eq!(readable(b"\xff"), "base64:_w");
        assert_eq!(harmless(b"a\tb\r\n\x1b]0;title\x07\r\xff"), "a\tb\n\\u001b]0;title\\u0007\\u000d\\xff");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!({ "key": "\u{9b}2J\u{7f}\u{2067}" });
        let shown = harmless(value.to_string().as_bytes()).into_owned();
        assert!(shown.is_ascii() && serde_json::from_str::<serde_json::Value>(&shown).unwrap() == value, "{shown}");
    }

    #[test]
    fn an_excerpt_is_short() {
        assert_eq!(excerpt("𝄞".repeat(1_000)), "𝄞".repeat(EXCERPT_CHARS) + "…");
        assert_eq!(excerpt(b"a\xff\x00"), "a\u{fffd}\\u{0}");
    }
}
