//! Detects components whose embedded JavaScript engine rounds 64-bit integers.
//!
//! `componentize-qjs` before 0.5 passes 64-bit integers to JavaScript as doubles. Real timestamps are so large that 16
//! adjacent values round to the same double. A resolver may then keep the earlier of two writes.

use std::io::BufRead as _;

/// A source path that appears in the JavaScript engine's error messages. The engine's minor version follows it.
const LIBRARY: &[u8] = b"/rquickjs-core-0.";
/// The first minor version of `rquickjs-core` that keeps 64-bit integers exact.
const EXACT: u32 = 14;

/// Whether a component embeds a JavaScript engine that rounds 64-bit integers. Such a component must be rebuilt with a
/// newer engine.
#[must_use]
pub fn rounds_numbers(component: &[u8]) -> bool {
    let mut rest = component;
    // `skip_until` uses `memchr`, which matters for 32 MiB.
    while rest.skip_until(LIBRARY[0]).is_ok_and(|skipped| skipped > 0) {
        if let Some(version) = rest.strip_prefix(&LIBRARY[1..]) {
            let digits = version.iter().take_while(|byte| byte.is_ascii_digit());
            return digits.take(4).fold(0, |number, digit| number * 10 + u32::from(digit - b'0')) < EXACT;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::rounds_numbers;

    #[test]
    fn only_javascript_engines_that_round_are_detected() {
        for (text, rounds) in [
            ("registry/rquickjs-core-0.13.0/src/value/array.rs", true),
            ("registry/rquickjs-core-0.9.0/src/result.rs", true),
            ("registry/rquickjs-core-0.14.0/src/value/array.rs", false),
            ("registry/rquickjs-core-1.0.0/src/result.rs", false),
            ("a resolver in Rust", false),
            ("", false),
        ] {
            assert_eq!(rounds_numbers(text.as_bytes()), rounds, "{text}");
        }
    }
}
