//! Converts a JSON object to puts.
//!
//! A value is stored as it is written in the file: numbers keep their digits, and objects keep their field order. Only
//! whitespace between tokens is removed, so a reindented file gives the same values.

use super::EntryContent;
use super::fields::{self, RawFields, children, find, parse, plain_name};
use super::options::{Options, PutField};
use super::text::decode_base64;
use crate::format::export_csv::PARTIAL;
use crate::ui::terminal::excerpt;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use mks_format::json::compact;
use mks_proto::v1::{BatchItem, Key};

/// Metadata fields that `mks range --json` prints next to a value. The import ignores them without a warning.
const METADATA: [&str; 4] = ["written", "revision", "context", "value_bytes"];

pub(super) fn read(text: &[u8], options: &Options) -> Result<EntryContent, String> {
    let object = Object { text, members: fields::members(text)?, options };
    Ok(EntryContent {
        items: object.items()?,
        unused: object.unused(),
        data_type: object.data_type(),
        warnings: Vec::from_iter(object.is_partial().then_some(super::PARTIAL_VALUES)),
    })
}

/// One object of a file.
struct Object<'a> {
    text: &'a [u8],
    members: RawFields<'a>,
    options: &'a Options,
}

impl<'a> Object<'a> {
    /// Converts the object to puts: one for its value, or one for each sibling.
    fn items(&self) -> Result<Vec<BatchItem>, String> {
        self.check_unambiguous()?;
        let key = self.key()?;
        let item = |value, expires_ms| BatchItem {
            key: Some(key.clone()),
            value: Some(value),
            expires_ms,
            ..Default::default()
        };
        if let Some(siblings) = self.siblings() {
            let siblings = parse::<Vec<RawFields<'_>>>(siblings).filter(|siblings| !siblings.is_empty());
            let sibling = |members: &RawFields<'_>| {
                // The siblings in an HTTP response have both `value` and `value_base64`.
                let value = match (members.get("value"), members.get("value_base64")) {
                    (_, Some(raw)) => base64(raw.get(), "value")?,
                    (Some(raw), None) => value(raw.get(), "value")?,
                    (None, None) => return Err("a sibling has no value".to_owned()),
                };
                Ok(item(value, expiry(members)?))
            };
            return siblings.ok_or("its siblings are not a list of objects with values")?.iter().map(sibling).collect();
        }
        let name = self.value_name();
        let value = if self.is_whole() { Some(compact(self.text)) } else { self.field(name, PutField::Value)? };
        let value = value.ok_or_else(|| format!("has no field {name:?}. Choose the value with --value or --whole"))?;
        Ok(vec![item(value, if self.options.whole { None } else { expiry(&self.members)? })])
    }

    /// The fields that are not stored.
    fn unused(&self) -> Vec<String> {
        if self.is_whole() {
            return Vec::new();
        }
        let options = self.options;
        let value = if self.siblings().is_some() { "siblings" } else { self.value_name() };
        let mut used = vec![options.key_name(), options.sort_name().unwrap_or_default(), value, "expires_ms"];
        used.extend(METADATA);
        used.extend(self.data_type().map(|_| "data_type"));
        used.extend(self.is_partial().then_some(PARTIAL));
        fields::unused(&self.members, &used).iter().map(|path| fields::quoted(path)).collect()
    }

    /// The data type, if the object is a state that `mks export` wrote.
    fn data_type(&self) -> Option<String> {
        let is_state = self.options.is_for_export() && self.members.contains_key("state_base64") && !self.has("value");
        if is_state { parse(self.members.get("data_type")?.get()) } else { None }
    }

    /// Whether `mks export` has written only some fields of the value.
    fn is_partial(&self) -> bool {
        !self.options.whole && self.members.get(PARTIAL).is_some_and(|mark| mark.get() == "true")
    }

    fn value_name(&self) -> &str {
        if self.data_type().is_some() { "state" } else { self.options.value_name() }
    }

    fn has(&self, name: &str) -> bool {
        self.members.keys().any(|known| known == name || plain_name(known) == name)
    }

    /// Whether the whole object is stored as the value: with --whole, or with only --key if there is no `value` field.
    fn is_whole(&self) -> bool {
        self.options.whole || self.options.key.is_some() && self.options.value.is_none() && !self.has("value")
    }

    /// The `siblings` list, which an export writes instead of `value` for a key with concurrent versions.
    fn siblings(&self) -> Option<&'a str> {
        let siblings = self.members.get("siblings")?;
        (self.options.is_for_export() && !self.has("value")).then(|| siblings.get())
    }

    /// Rejects an ambiguous object: with only --key, fields named `value` and `sort` may be ordinary data.
    fn check_unambiguous(&self) -> Result<(), String> {
        let options = self.options;
        if options.key.is_none() || options.value.is_some() || options.whole {
            return Ok(());
        }
        if self.is_whole() && options.decodes(PutField::Value) {
            return Err("has no field \"value\" to decode from base64. Choose one with --value".to_owned());
        }
        if self.is_whole() && options.sort.is_none() && self.has("sort") {
            return Err("has a field \"sort\". Use --sort sort if that is the sort key, or else --whole".to_owned());
        }
        match self.unused().first() {
            None => Ok(()),
            Some(other) => Err(format!(
                "has a field \"value\" beside {other}. Use --whole to store the object, or --value value for that field"
            )),
        }
    }

    fn key(&self) -> Result<Key, String> {
        let name = self.options.key_name();
        let partition_key = self.field(name, PutField::Key)?.ok_or_else(|| {
            let names = fields::names(&self.members);
            format!("has no field {name:?}, but {names}. Choose the field of the key with --key")
        })?;
        if partition_key.is_empty() {
            return Err("its key is empty".to_owned());
        }
        let sort_key = match self.options.sort_name().map(|name| (name, self.field(name, PutField::Sort))) {
            Some((name, Ok(None))) if self.options.sort.is_some() => {
                return Err(format!("has no field {name:?} for the sort key"));
            }
            Some((_, found)) => found?.unwrap_or_default(),
            None => Bytes::new(),
        };
        Ok(Key { keyspace: String::new(), partition_key, sort_key })
    }

    /// The bytes of a field, from text or from base64.
    fn field(&self, path: &str, part: PutField) -> Result<Option<Bytes>, String> {
        let raw = match (find(&self.members, path), find(&self.members, &format!("{path}_base64"))) {
            (Some(_), Some(_)) => return Err(format!("has both {path:?} and \"{path}_base64\"; leave one out")),
            (Some(raw), None) => raw,
            (None, Some(raw)) => return base64(raw, path).map(Some),
            (None, None) => return Ok(None),
        };
        match part {
            PutField::Key => check_is_key(raw, path, "--key")?,
            PutField::Sort => check_is_key(raw, path, "--sort")?,
            PutField::Value => {}
        }
        if !self.options.decodes(part) {
            return value(raw, path).map(Some);
        }
        let text: String = parse(raw).ok_or_else(|| format!("its {path:?} is not a string, so it is not base64"))?;
        decode_base64(text.as_bytes()).map(Some).map_err(|error| format!("its {path:?} is not base64: {error}"))
    }
}

/// Refuses an object or a list of objects as a key. A list of plain values is a compound key.
fn check_is_key(raw: &str, path: &str, option: &str) -> Result<(), String> {
    if !raw.trim_start_matches(|first: char| first == '[' || first.is_whitespace()).starts_with('{') {
        return Ok(());
    }
    if raw.starts_with('[') {
        return Err(format!(
            "its {path:?} is a list of objects, not a key. Import that list: jq .{path} FILE | mks import"
        ));
    }
    let inner = children(raw).and_then(|inner| inner.into_keys().next()).map_or_else(|| "NAME".to_owned(), excerpt);
    let example = format!("{path}.{inner}");
    let is_one_word = example.chars().all(|character| character.is_alphanumeric() || "._-".contains(character));
    let example = if is_one_word { example } else { format!("'{}'", example.replace('\'', r"'\''")) };
    Err(format!("its {path:?} is an object, not a key. Name a field in it by its path, such as {option} {example}"))
}

fn expiry(members: &RawFields<'_>) -> Result<Option<u64>, String> {
    members.get("expires_ms").map(|raw| raw.get()).filter(|raw| *raw != "null").map(expires_ms).transpose()
}

fn value(raw: &str, name: &str) -> Result<Bytes, String> {
    match raw.as_bytes().first() {
        Some(b'"') => serde_json::from_str::<String>(raw).map(Bytes::from).map_err(|error| error.to_string()),
        Some(b'n') => Err(format!("its {name:?} is null; leave the line out, or write \"\" for an empty value")),
        _ => Ok(compact(raw.as_bytes())),
    }
}

fn base64(raw: &str, name: &str) -> Result<Bytes, String> {
    let text = serde_json::from_str::<String>(raw).map_err(|_| format!("its \"{name}_base64\" is not a string"))?;
    STANDARD.decode(text).map(Bytes::from).map_err(|error| format!("its \"{name}_base64\" is not base64: {error}"))
}

/// Parses an expiry time in Unix milliseconds, with or without quotes.
pub(super) fn expires_ms(raw: &str) -> Result<u64, String> {
    let text = raw.trim().trim_matches('"');
    let wrong =
        |_| format!("its expires_ms is \"{}\"; it must be Unix milliseconds, such as 1790000000000", excerpt(text));
    text.parse().map_err(wrong)
}
