//! JSON text as people save it: its encoding, its whitespace, and patches of the wrong kind.

use bytes::Bytes;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// Removes the whitespace between JSON tokens.
#[must_use]
pub fn compact(text: &[u8]) -> Bytes {
    let mut quoted = false;
    let mut escaped = false;
    let stays = |byte: &u8| {
        let stays = quoted || !byte.is_ascii_whitespace();
        quoted ^= *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        stays
    };
    text.iter().copied().filter(stays).collect()
}

/// Compacts the JSON among the parameters of a plugin, if they exceed `bytes_max`. Smaller ones keep their bytes, and
/// so the plugin its version.
#[must_use]
pub fn fit_parameters(mut parameters: BTreeMap<String, Bytes>, bytes_max: usize) -> BTreeMap<String, Bytes> {
    if parameters.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > bytes_max {
        for value in parameters.values_mut() {
            if let Ok(json) = crate::text::decode(value)
                && serde_json::from_str::<&RawValue>(&json).is_ok()
            {
                *value = compact(json.as_bytes());
            }
        }
    }
    parameters
}

/// Whether `text` is a list of steps as in RFC 6902.
#[must_use]
pub fn is_json_patch(text: &[u8]) -> bool {
    let steps: Vec<Value> =
        serde_json::from_slice(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text)).unwrap_or_default();
    let is_step = |step: &Value| {
        let is_known = |op| ["add", "remove", "replace", "move", "copy", "test"].contains(&op);
        step["op"].as_str().is_some_and(is_known) && step["path"].is_string()
    };
    !steps.is_empty() && steps.iter().all(is_step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_json_loses_its_whitespace_and_only_above_the_limit() {
        let json = "\u{feff}{ \"a b\\\" \": 1.50 }\r\n";
        let wide: Bytes = json.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let given = BTreeMap::from([("a".to_owned(), json.into()), ("b".into(), wide), ("c".into(), "x y".into())]);
        assert_eq!(fit_parameters(given.clone(), 100), given);
        let compacted = r#"{"a b\" ":1.50}"#;
        assert_eq!(Vec::from_iter(fit_parameters(given, 50).into_values()), [compacted, compacted, "x y"]);
    }
}
