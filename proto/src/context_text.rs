//! The text form of a causal context, for headers, command lines and JSON. gRPC carries the bytes.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

/// The text is not valid base64url, so it is not a causal context.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NotText;

impl std::fmt::Display for NotText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the context is no base64url")
    }
}

impl std::error::Error for NotText {}

/// Encodes a causal context as base64url.
#[must_use]
pub fn to_text(context: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(context)
}

/// Decodes a causal context from base64url.
///
/// # Errors
/// Fails if the text is not valid base64url.
pub fn from_text(text: &[u8]) -> Result<Bytes, NotText> {
    URL_SAFE_NO_PAD.decode(text).map(Bytes::from).map_err(|_| NotText)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_context_round_trips_through_its_text_form() {
        assert_eq!(from_text(to_text(b"\x01\xff?").as_bytes()), Ok(Bytes::from_static(b"\x01\xff?")));
        assert_eq!(from_text(b"a context?"), Err(NotText));
    }
}
