//! Finds the fields of a JSON object by their names or paths.

use super::text::NOT_TEXT;
use crate::ui::terminal::excerpt;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The fields of an object, as unparsed JSON text.
pub(super) type RawFields<'a> = BTreeMap<String, &'a RawValue>;

pub(super) fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> Option<T> {
    serde_json::from_str(text).ok()
}

/// The fields of an object, or the reason why `text` is no object.
pub(super) fn members(text: &[u8]) -> Result<RawFields<'_>, String> {
    let text = std::str::from_utf8(text).map_err(|_| NOT_TEXT.to_owned())?;
    parse(text).ok_or_else(|| match serde_json::from_str::<IgnoredAny>(text) {
        Ok(_) => "is not a JSON object; each one needs a key and a value".to_owned(),
        Err(error) => format!("is not valid JSON: {error}"),
    })
}

/// The JSON text at a path such as `user.emails.0`. A name with dots comes before a nested field of that path.
pub(super) fn find<'a>(members: &RawFields<'a>, path: &str) -> Option<&'a str> {
    let nested = |(at, _): (usize, &str)| find(&children(members.get(&path[..at]).copied()?.get())?, &path[at + 1..]);
    members.get(path).copied().map(RawValue::get).or_else(|| path.rmatch_indices('.').find_map(nested))
}

/// The fields of an object, or the elements of a list by their indexes.
pub(super) fn children(text: &str) -> Option<RawFields<'_>> {
    parse(text).or_else(|| {
        let elements: Vec<&RawValue> = parse(text)?;
        Some(elements.into_iter().enumerate().map(|(at, element)| (at.to_string(), element)).collect())
    })
}

/// The paths of the fields that none of the paths `used` covers.
pub(super) fn unused(members: &RawFields<'_>, used: &[&str]) -> Vec<String> {
    let mut paths = Vec::new();
    for (name, raw) in members {
        if used.contains(&name.as_str()) || used.contains(&plain_name(name)) {
            continue;
        }
        let below: Vec<_> =
            used.iter().filter_map(|path| path.strip_prefix(name.as_str())?.strip_prefix('.')).collect();
        let inner = if below.is_empty() { None } else { children(raw.get()) };
        match inner {
            Some(inner) => paths.extend(unused(&inner, &below).iter().map(|path| format!("{name}.{path}"))),
            None => paths.push(name.clone()),
        }
    }
    paths
}

/// The name of a field without the ending that marks base64.
pub(super) fn plain_name(name: &str) -> &str {
    name.strip_suffix("_base64").unwrap_or(name)
}

/// The names of the fields, for a message.
pub(super) fn names(members: &RawFields<'_>) -> String {
    excerpt(members.keys().map(String::as_str).collect::<Vec<_>>().join(", "))
}

pub(super) fn quoted(name: &str) -> String {
    format!("\"{}\"", excerpt(name))
}
