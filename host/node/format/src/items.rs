//! Formats a key and its value as JSON, for HTTP ranges, scans and watches, and for the lines of `mks export`.
//!
//! ```json
//! {"key": "user:1", "sort": "2026-05-01", "value": "text", "expires_ms": 1790000000000}
//! ```
//!
//! Bytes that are not UTF-8 are base64-encoded, and their field name gets the suffix `_base64`. A key with siblings has
//! a list of siblings instead of a value.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mks_proto::context_text;
use mks_proto::v1::{Change, GetResponse, Item, Version, WatchResponse};
use serde_json::{Map, Value, json};

/// Which fields of a key and its value the JSON output includes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Detail {
    /// The JSON output has only the fields that `mks import` needs to restore the key.
    Data,
    /// The JSON output has the key, its value and its timestamp. It also has the key's causal context in a causal
    /// keyspace, and its revision in a linearizable one.
    Answer,
    /// The JSON output has the key, its timestamp, its causal context and the size of its value, but not the value
    /// itself.
    Keys,
}

/// Adds `bytes` to a JSON object. Valid UTF-8 becomes a string in the field `name`. Other bytes are base64-encoded into
/// the field `{name}_base64`.
pub fn put(into: &mut Map<String, Value>, name: &str, bytes: &[u8]) {
    match std::str::from_utf8(bytes) {
        Ok(text) => into.insert(name.to_owned(), text.into()),
        Err(_) => into.insert(format!("{name}_base64"), STANDARD.encode(bytes).into()),
    };
}

fn put_version(into: &mut Map<String, Value>, version: &Version, detail: Detail) {
    if detail != Detail::Keys {
        put(into, "value", &version.value);
    }
    if detail != Detail::Data {
        // The timestamp is a string, because many JSON parsers lose precision above 2^53.
        into.insert("written".to_owned(), version.written.to_string().into());
        if version.revision != 0 {
            into.insert("revision".to_owned(), version.revision.to_string().into());
        }
    }
    if version.expires_ms > 0 {
        into.insert("expires_ms".to_owned(), version.expires_ms.into());
    }
}

/// Formats the current version in a failed condition as a JSON object.
pub fn current_json(current: &Version, value_omitted: bool) -> Value {
    let mut object = Map::new();
    put_version(&mut object, current, if value_omitted { Detail::Keys } else { Detail::Answer });
    Value::Object(object)
}

/// Formats a key and its value or siblings as a JSON object.
#[must_use]
pub fn json(item: &Item, detail: Detail) -> Value {
    let mut line = Map::new();
    put(&mut line, "key", &item.partition_key);
    if !item.sort_key.is_empty() {
        put(&mut line, "sort", &item.sort_key);
    }
    let Some(GetResponse { version, siblings, context, .. }) = item.record.clone() else { return Value::Object(line) };
    if detail == Detail::Keys {
        line.insert("value_bytes".to_owned(), item.value_bytes.into());
    }
    let mut versions: Vec<Version> = version.into_iter().chain(siblings).collect();
    if let [version] = &versions[..] {
        put_version(&mut line, version, detail);
    } else {
        // Sort the siblings by value and expiry time. The JSON output then does not depend on which node wrote each
        // sibling.
        versions.sort_by(|one, other| (&one.value, one.expires_ms).cmp(&(&other.value, other.expires_ms)));
        let sibling = |version: &Version| {
            let mut sibling = Map::new();
            put_version(&mut sibling, version, detail);
            Value::Object(sibling)
        };
        line.insert("siblings".to_owned(), versions.iter().map(sibling).collect());
    }
    if detail != Detail::Data && !context.is_empty() {
        line.insert("context".to_owned(), context_text::to_text(&context).into());
    }
    Value::Object(line)
}

/// Encodes a binary token as text. `None` if the token is empty.
#[must_use]
pub fn token_text(token: &[u8]) -> Option<String> {
    (!token.is_empty()).then(|| context_text::to_text(token))
}

/// Formats a response of a watch stream as a JSON object, without its resume token.
#[must_use]
pub fn watch_json(response: &WatchResponse, detail: Detail) -> Value {
    let change = |Change { item, deleted, written, excluded }: &Change| {
        let mut change = item.as_ref().map(|item| json(item, detail)).unwrap_or_default();
        change["deleted"] = (*deleted).into();
        if *excluded {
            change["excluded"] = true.into();
        }
        change["written"] = written.to_string().into();
        change
    };
    let changes: Vec<Value> = response.changes.iter().map(change).collect();
    json!({ "partition": response.partition, "changes": changes, "reset": response.reset, "live": response.live })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(versions: &[(&'static [u8], u64)]) -> Item {
        let version = |(value, expires_ms): &(&'static [u8], u64)| Version {
            value: (*value).into(),
            written: 7,
            revision: 0,
            expires_ms: *expires_ms,
        };
        let mut versions = versions.iter().map(version);
        let (version, siblings) = (versions.next(), versions.collect());
        let record = Some(GetResponse { version, siblings, context: "c".into(), ..GetResponse::default() });
        Item { partition_key: "user:1".into(), sort_key: "\0\u{e9}".into(), record, value_bytes: 3 }
    }

    #[test]
    fn text_stays_text_and_bytes_are_base64() {
        let text = json(&item(&[(b"a \"b\"", 0)]), Detail::Data).to_string();
        assert_eq!(text, r#"{"key":"user:1","sort":"\u0000\u00e9","value":"a \"b\""}"#.replace("\\u00e9", "\u{e9}"));
        let bytes = json(&item(&[(b"\xff", 9)]), Detail::Data);
        assert_eq!((&bytes["value_base64"], &bytes["expires_ms"]), (&"/w==".into(), &9.into()));
        assert_eq!(json(&item(&[(b"", 0)]), Detail::Data)["value"], "");
    }

    #[test]
    fn siblings_are_sorted_by_content() {
        let (one, other) = (item(&[(b"a", 0), (b"b", 0)]), item(&[(b"b", 0), (b"a", 0)]));
        assert_eq!(json(&one, Detail::Data), json(&other, Detail::Data));
        let answer = json(&one, Detail::Answer);
        assert_eq!((&answer["siblings"][1]["value"], &answer["context"]), (&"b".into(), &"Yw".into()));
        assert_eq!(json(&item(&[(b"", 0)]), Detail::Keys)["value_bytes"], 3);
    }
}
