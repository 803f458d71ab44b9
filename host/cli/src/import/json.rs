//! The puts that a JSON object stands for.
//!
//! A value is stored as it stands in the file: numbers keep their digits, objects their order. Only white space between
//! them goes, so a file that another program has indented gives the same values.

use super::Fields;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mks_proto::v1::{BatchItem, Key};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The fields of an object, each as it stands in the file.
type Members<'a> = BTreeMap<String, &'a RawValue>;

/// The puts that an object stands for.
pub(super) fn items(text: &[u8], fields: &Fields) -> Result<Vec<BatchItem>, String> {
    let text = std::str::from_utf8(text).map_err(|_| super::sheet::NOT_UTF_8.to_owned())?;
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| format!("is no JSON: {error}"))?;
    let members: Members<'_> = parse(text).ok_or("is no JSON object; each one needs a key and a value")?;
    let find = |name: &str| members.get(name).map(|raw| raw.get());
    let bytes = |name: &str| -> Result<Option<Bytes>, String> {
        match (find(name), find(&format!("{name}_base64"))) {
            (Some(_), Some(_)) => Err(format!("has both {name:?} and \"{name}_base64\"; leave one out")),
            (Some(raw), None) => value(raw, name).map(Some),
            (None, Some(raw)) => base64(raw, name).map(Some),
            (None, None) => Ok(None),
        }
    };
    let key_name = fields.key.as_deref().unwrap_or("key");
    let partition_key = bytes(key_name)?.ok_or_else(|| {
        let names: Vec<&str> = members.keys().map(String::as_str).collect();
        format!("has no field {key_name:?}, but {}. Choose the field of the key with --key", names.join(", "))
    })?;
    if partition_key.is_empty() {
        return Err("its key is empty".to_owned());
    }
    let sort_key = match &fields.sort {
        Some(name) => bytes(name)?.ok_or_else(|| format!("has no field {name:?} for the sort key"))?,
        None => bytes("sort")?.unwrap_or_default(),
    };
    let expires = |raw: Option<&str>| raw.filter(|raw| *raw != "null").map(expires_ms).transpose();
    let item = |value: Bytes, expires_ms: Option<u64>| BatchItem {
        key: Some(Key { keyspace: String::new(), partition_key: partition_key.clone(), sort_key: sort_key.clone() }),
        value: Some(value),
        context: Bytes::new(),
        expires_ms,
    };
    if let Some(siblings) = find("siblings").filter(|_| fields.key.is_none() && fields.value.is_none()) {
        let siblings: Vec<&RawValue> = parse(siblings).ok_or("its siblings are no list")?;
        return siblings
            .into_iter()
            .map(|sibling| {
                let members: Members<'_> = parse(sibling.get()).ok_or("a sibling is no object")?;
                let find = |name: &str| members.get(name).map(|raw| raw.get());
                let bytes = match (find("value"), find("value_base64")) {
                    (Some(raw), _) => value(raw, "value")?,
                    (None, Some(raw)) => base64(raw, "value")?,
                    (None, None) => return Err("a sibling has no value".to_owned()),
                };
                Ok(item(bytes, expires(find("expires_ms"))?))
            })
            .collect();
    }
    let value_name = fields.value.as_deref().unwrap_or("value");
    let value = match bytes(value_name)? {
        Some(value) => value,
        // The object is what is stored, if it was not made for an import.
        None if fields.key.is_some() && fields.value.is_none() => compact(text),
        None => return Err(format!("has no field {value_name:?}. Choose the field of the value with --value")),
    };
    Ok(vec![item(value, expires(find("expires_ms"))?)])
}

fn value(raw: &str, name: &str) -> Result<Bytes, String> {
    match raw.as_bytes().first() {
        Some(b'"') => serde_json::from_str::<String>(raw).map(Bytes::from).map_err(|error| error.to_string()),
        Some(b'n') => Err(format!("its {name:?} is null; leave the line out, or write \"\" for an empty value")),
        _ => Ok(compact(raw)),
    }
}

fn base64(raw: &str, name: &str) -> Result<Bytes, String> {
    let text = serde_json::from_str::<String>(raw).map_err(|_| format!("its \"{name}_base64\" is no text"))?;
    STANDARD.decode(text).map(Bytes::from).map_err(|error| format!("its \"{name}_base64\" is not base64: {error}"))
}

/// Unix milliseconds.
pub(super) fn expires_ms(raw: &str) -> Result<u64, String> {
    let text = raw.trim().trim_matches('"');
    text.parse().map_err(|_| format!("its expires_ms is {text:?}; it must be Unix milliseconds, such as 1790000000000"))
}

fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Option<T> {
    serde_json::from_str(text).ok()
}

/// JSON without the white space between its tokens.
fn compact(text: &str) -> Bytes {
    let (mut quoted, mut escaped) = (false, false);
    let stays = |byte: &u8| {
        let stays = quoted || !byte.is_ascii_whitespace();
        quoted ^= *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        stays
    };
    text.bytes().filter(stays).collect()
}
