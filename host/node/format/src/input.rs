//! Parses the JSON with which clients name writes and keys: the lines of `mks batch`, and the bodies of HTTP requests.
//!
//! ```json
//! {"put": "user:1", "sort": "2026-05-01", "value": "text"}
//! {"delete": "user:2", "if_revision": "117309440000000003"}
//! ```
//!
//! A field holds text. With the suffix `_base64`, it holds any bytes.

pub mod transaction;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mks_proto::context_text;
use mks_proto::v1::condition::When;
use mks_proto::v1::{BatchIfItem, BatchItem, Condition, Key};
use serde::Deserialize;
use serde::de::{Deserializer as _, SeqAccess, Visitor};
use serde_json::Deserializer;
use serde_json::value::RawValue;
use std::fmt;

/// The fields of a put or a delete.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with \"put\" or \"delete\"")]
struct Write {
    put: Option<String>,
    put_base64: Option<String>,
    delete: Option<String>,
    delete_base64: Option<String>,
    sort: Option<String>,
    sort_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    context: Option<String>,
    expires_ms: Option<WholeNumber>,
    if_absent: Option<bool>,
    if_present: Option<bool>,
    /// A string, because many JSON libraries round numbers above 2^53.
    #[serde(default, deserialize_with = "null_as_empty")]
    if_revision: Option<String>,
}

/// The fields that name a key.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a string, or an object with \"key\"")]
struct Named {
    key: Option<String>,
    key_base64: Option<String>,
    sort: Option<String>,
    sort_base64: Option<String>,
}

/// A whole number that is not negative. It may be written like `1000.0`, as many languages compute times as floats.
#[derive(Debug, Deserialize)]
#[serde(try_from = "f64")]
pub struct WholeNumber(pub u64);

impl TryFrom<f64> for WholeNumber {
    type Error = &'static str;

    fn try_from(number: f64) -> Result<Self, Self::Error> {
        // Above 2^53, a float may have been rounded.
        let is_whole = number.fract() == 0.0 && (0.0..=2f64.powi(53)).contains(&number);
        is_whole.then_some(Self(number as u64)).ok_or("expected a whole number from 0 to 2^53")
    }
}

/// Parses a put or a delete.
///
/// # Errors
/// With the reason, if `text` is no valid write.
pub fn write(text: &str, keyspace: &str) -> Result<BatchIfItem, String> {
    let write: Write = object(text)?;
    let put = either(write.put, write.put_base64, "put")?;
    let delete = either(write.delete, write.delete_base64, "delete")?;
    let (partition_key, value) = match (put, delete, either(write.value, write.value_base64, "value")?) {
        (Some(key), None, Some(value)) => (key, Some(value)),
        (Some(_), None, None) => return Err("a put needs \"value\" or \"value_base64\"".to_owned()),
        (None, Some(key), None) => (key, None),
        (None, Some(_), Some(_)) => return Err("a delete has no value".to_owned()),
        _ => return Err("needs either \"put\" or \"delete\" with a key".to_owned()),
    };
    let sort_key = either(write.sort, write.sort_base64, "sort")?.unwrap_or_default();
    let context = write.context.map(|text| context_text::from_text(text.as_bytes())).transpose();
    let context = context.map_err(|error| error.to_string())?.unwrap_or_default();
    let key = Some(Key { keyspace: keyspace.to_owned(), partition_key, sort_key });
    let item = Some(BatchItem { key, value, context, expires_ms: write.expires_ms.map(|ms| ms.0) });
    Ok(BatchIfItem { item, condition: condition(write.if_absent, write.if_present, write.if_revision.as_deref())? })
}

/// Tells null from a missing field. A program gets null for the revision of an absent key, and still wants a condition.
fn null_as_empty<'de, D: serde::Deserializer<'de>>(field: D) -> Result<Option<String>, D::Error> {
    Ok(Some(Option::deserialize(field)?.unwrap_or_default()))
}

/// Parses the fields `if_absent`, `if_present` and `if_revision`.
fn condition(absent: Option<bool>, present: Option<bool>, revision: Option<&str>) -> Result<Option<Condition>, String> {
    let when = match (absent, present, revision) {
        (None, None, None) => return Ok(None),
        (Some(true), None, None | Some("")) => When::Absent(true),
        (None, Some(true), None | Some("")) => When::Present(true),
        (None, None, Some("")) => {
            return Err("\"if_revision\" is null or empty; for an absent key, use \"if_absent\": true".into());
        }
        (None, None, Some(text)) => {
            When::Revision(text.parse().map_err(|_| "\"if_revision\" is not the revision of a read")?)
        }
        _ => return Err("a condition is one of \"if_absent\": true, \"if_present\": true and \"if_revision\"".into()),
    };
    Ok(Some(Condition { when: Some(when) }))
}

/// Parses a key: a string with the partition key, or an object like `{"key": "user:1", "sort": "2026"}`.
pub fn key(text: &str, keyspace: &str) -> Result<Key, String> {
    let named = match serde_json::from_str(text) {
        Ok(key) => Named { key: Some(key), ..Named::default() },
        Err(_) => object(text)?,
    };
    let partition_key = either(named.key, named.key_base64, "key")?.ok_or("needs \"key\" or \"key_base64\"")?;
    let sort_key = either(named.sort, named.sort_base64, "sort")?.unwrap_or_default();
    Ok(Key { keyspace: keyspace.to_owned(), partition_key, sort_key })
}

/// Parses a JSON object. Serde alone would also accept an array with the fields in their order.
pub fn object<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T, String> {
    if text.trim_start().starts_with('[') {
        return Err("expected an object, not an array".to_owned());
    }
    serde_json::from_str(text).map_err(|error| error.to_string())
}

/// Returns the bytes of a field from its text form or its base64 form.
///
/// # Errors
/// If both forms are present, or the base64 is malformed.
pub fn either(text: Option<String>, base64: Option<String>, name: &str) -> Result<Option<Bytes>, String> {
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

/// Splits a JSON array, or JSON lines, into the texts of its elements. Keeps only the first `max`, so that tiny
/// elements can't fill the memory. Also returns the number of all elements.
pub fn elements(body: &[u8], max: usize) -> Result<(Vec<&str>, usize), serde_json::Error> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    let mut json = Deserializer::from_slice(body);
    let mut elements = Elements { kept: Vec::new(), count: 0, max };
    if body.trim_ascii_start().starts_with(b"[") {
        json.deserialize_seq(&mut elements).and_then(|()| json.end())?;
    } else {
        json.into_iter().try_for_each(|element| element.map(|element| elements.push(element)))?;
    }
    Ok((elements.kept, elements.count))
}

struct Elements<'a> {
    kept: Vec<&'a str>,
    count: usize,
    max: usize,
}

impl<'a> Elements<'a> {
    fn push(&mut self, element: &'a RawValue) {
        self.count += 1;
        if self.count <= self.max {
            self.kept.push(element.get());
        }
    }
}

impl<'a> Visitor<'a> for &mut Elements<'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, mut array: A) -> Result<(), A::Error> {
        while let Some(element) = array.next_element()? {
            self.push(element);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_a_put_or_a_delete() {
        let item = |text| write(text, "k").unwrap().item.unwrap();
        let put = item(r#"{"put": "a", "sort": "s", "value": "1", "expires_ms": 5.0}"#);
        assert_eq!(put.key, Some(Key { keyspace: "k".into(), partition_key: "a".into(), sort_key: "s".into() }));
        assert_eq!((put.value, put.expires_ms), (Some("1".into()), Some(5)));
        let delete = item(r#"{"delete_base64": "/wA="}"#);
        assert_eq!((&delete.key.unwrap().partition_key[..], delete.value), (&[0xff, 0][..], None));
        assert_eq!(item(r#"{"put": "a", "value": ""}"#).value, Some(Bytes::new()));
        let when = write(r#"{"delete": "a", "if_revision": "18446744073709551615"}"#, "k").unwrap().condition;
        assert_eq!(when.unwrap().when, Some(When::Revision(u64::MAX)));
    }

    #[test]
    fn an_invalid_write_is_rejected_with_the_reason() {
        for (line, piece) in [
            ("{}", "either \"put\" or \"delete\""),
            (r#"{"put": "a"}"#, "a put needs \"value\""),
            (r#"{"delete": "a", "value": "1"}"#, "a delete has no value"),
            (r#"{"put": "a", "delete": "a"}"#, "either"),
            (r#"{"put": "a", "put_base64": "YQ==", "value": ""}"#, "can't be combined"),
            (r#"{"put": "a", "value_base64": "?"}"#, "not base64"),
            (r#"{"put": "a", "value": 1}"#, "invalid type"),
            (r#"{"put": "a", "valeu": "1"}"#, "unknown field `valeu`"),
            (r#"{"delete": "a", "if_absent": false}"#, "a condition is one of"),
            (r#"{"delete": "a", "if_present": true, "if_revision": "1"}"#, "a condition is one of"),
            (r#"{"delete": "a", "if_revision": null}"#, "for an absent key"),
            (r#"{"delete": "a", "if_revision": 1}"#, "expected a string"),
            (r#"{"put": "a", "value": "", "expires_ms": 0.5}"#, "a whole number"),
            ("put a 1", "expected"),
        ] {
            let error = write(line, "k").unwrap_err();
            assert!(error.contains(piece), "{line}: {error}");
        }
    }

    #[test]
    fn an_array_and_lines_give_the_same_elements() {
        for body in ["[\"a\", {}, 3]", "\u{feff} [\"a\",\r\n{},3]\n", "\"a\"\r\n\r\n{}\n3"] {
            assert_eq!(elements(body.as_bytes(), 2).unwrap(), (vec!["\"a\"", "{}"], 3), "{body}");
        }
        for body in ["[1", "[1] [2]", "{}, {}"] {
            assert!(elements(body.as_bytes(), 2).is_err(), "{body}");
        }
    }
}
