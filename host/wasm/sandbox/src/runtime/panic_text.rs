//! Extracts the error message of a plugin that crashed: a Rust panic, a JavaScript error, or a call of `mks_fail` in C.
//!
//! The plugin SDK writes the message into the plugin's own memory, between two markers. After a trap, the sandbox
//! searches that memory for the markers. So the plugin needs no host function to report the message.

use wasmtime::{AsContext, Trap, WasmCoreDump};

/// Marks the start of a panic message in a plugin's memory. The start and end markers use control characters, which
/// messages never contain.
const BEGIN: &[u8] = b"\x01mks-panic\x02";
const END: u8 = 3;
/// The maximum length of a panic message, in bytes. Longer messages are truncated.
const BYTES_MAX: usize = 2_000;

/// Returns the message that a plugin wrote before it trapped with `error`.
pub(crate) fn panic_text(store: impl AsContext, error: &wasmtime::Error) -> Option<String> {
    // Skip timeouts: a plugin that was interrupted has not written a panic message.
    if matches!(error.downcast_ref(), Some(Trap::Interrupt)) {
        return None;
    }
    let dump = error.downcast_ref::<WasmCoreDump>()?;
    dump.memories().iter().find_map(|memory| find(memory.data(&store)))
}

fn find(memory: &[u8]) -> Option<String> {
    let mut rest = memory;
    while let Some(at) = rest.iter().position(|byte| *byte == BEGIN[0]) {
        rest = &rest[at..];
        if let Some(text) = rest.strip_prefix(BEGIN) {
            let text = &text[..text.len().min(BYTES_MAX + 1)];
            let is_text = |byte: &u8| *byte >= b' ' || matches!(byte, b'\n' | b'\t');
            let end = text.iter().position(|byte| !is_text(byte)).unwrap_or(text.len());
            // Skip an empty message. The plugin's memory also holds the start and end markers as constants, which can
            // look like one.
            if end > 0 && text.get(end).is_none_or(|byte| *byte == END) {
                return Some(String::from_utf8_lossy(&text[..end]).trim().to_owned());
            }
        }
        rest = &rest[1..];
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_message_is_found_between_its_markers() {
        let long = "a".repeat(BYTES_MAX + 50);
        for (memory, found) in [
            ("\0\0\x01mks-panic\x02no item: 7\x03\0".to_owned(), Some("no item: 7")),
            (
                "\x01mks-panic\x02\x03other data\x01\x01mks-panic\x02first\nsecond \x03".to_owned(),
                Some("first\nsecond"),
            ),
            ("\x01mks-panic\x02overwritten\0\x03".to_owned(), None),
            (format!("\x01mks-panic\x02{long}\x03"), Some(&long[..=BYTES_MAX])),
            ("\x01mks-pa".to_owned(), None),
            (String::new(), None),
        ] {
            assert_eq!(find(memory.as_bytes()).as_deref(), found, "{memory:?}");
        }
    }
}
