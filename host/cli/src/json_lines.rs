//! Decodes values in JSON lines. A field holds either text, or base64 if its name ends in `_base64`.

use crate::units::VALUE_BYTES_MAX;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;

/// Longest line with one value, in bytes. JSON takes six bytes for a control character, in the value and in the keys.
pub(crate) const LINE_BYTES_MAX: u64 = 6 * (VALUE_BYTES_MAX + (1 << 20));

/// Extracts the value of a JSON line, and ignores its other fields.
pub(crate) fn value(text: &str) -> Result<Option<Bytes>, String> {
    #[derive(Deserialize)]
    struct Valued {
        value: Option<String>,
        value_base64: Option<String>,
    }
    let line: Valued = serde_json::from_str(text).map_err(|error| error.to_string())?;
    either(line.value, line.value_base64, "value")
}

/// Returns the bytes of a field from its text form or its base64 form. Fails if both are present.
pub(crate) fn either(text: Option<String>, base64: Option<String>, name: &str) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("\"{name}\" and \"{name}_base64\" can't be combined; use one of them")),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(code)) => {
            let bytes = STANDARD.decode(code).map_err(|error| format!("\"{name}_base64\" is not base64: {error}"))?;
            Ok(Some(bytes.into()))
        }
        (None, None) => Ok(None),
    }
}
