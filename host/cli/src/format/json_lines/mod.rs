//! Reads JSON lines. A field holds either text, or base64 if its name ends in `_base64`.

mod splitter;

pub(crate) use splitter::Splitter;

use crate::ui::units::VALUE_BYTES_MAX;
use bytes::Bytes;
use mks::format::input::either;
use serde::Deserialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;

/// Longest line with one value, in bytes. JSON takes six bytes for a control character, in the value and in the keys.
pub(crate) const LINE_BYTES_MAX: u64 = 6 * (VALUE_BYTES_MAX + (1 << 20));

/// Extracts the value of a JSON line, and ignores its other fields. Only a delete or an exported key may have none.
pub(crate) fn value(text: &str) -> Result<Option<Bytes>, String> {
    #[derive(Deserialize)]
    struct Valued {
        value: Option<String>,
        value_base64: Option<String>,
        #[serde(flatten)]
        others: BTreeMap<String, IgnoredAny>,
    }
    let line: Valued = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let value = either(line.value, line.value_base64, "value")?;
    if value.is_none() && !line.others.keys().any(|field| field.starts_with("delete") || field.starts_with("key")) {
        return Err(r#"it has no value; write {"value": "TEXT"}, or put each value into a file of a folder"#.into());
    }
    Ok(value)
}
