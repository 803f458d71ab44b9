//! Reads JSON without converting its values, so numbers keep their digits.

use serde_json::value::RawValue;
use std::collections::BTreeMap;

/// The most objects and arrays that may lie within each other.
pub const DEPTH_MAX: usize = 64;

/// Validates `json`, and removes the whitespace between its tokens. `remedy` ends the error for other text.
pub(crate) fn minified(json: &str, remedy: &str) -> Result<String, String> {
    let json = json.strip_prefix('\u{feff}').unwrap_or(json);
    serde_json::from_str::<&RawValue>(json).map_err(|error| format!("this is no JSON ({error}). {remedy}"))?;
    let mut minified = String::with_capacity(json.len());
    let (mut depth, mut is_in_string, mut is_escaped) = (0, false, false);
    for character in json.chars() {
        match character {
            _ if is_escaped => is_escaped = false,
            '\\' => is_escaped = true,
            '"' => is_in_string = !is_in_string,
            _ if is_in_string => {}
            '{' | '[' => depth += 1,
            '}' | ']' => depth -= 1,
            ' ' | '\t' | '\r' | '\n' => continue,
            _ => {}
        }
        if depth > DEPTH_MAX {
            return Err(format!("the JSON has more than {DEPTH_MAX} levels of objects and arrays; use fewer"));
        }
        minified.push(character);
    }
    Ok(minified)
}

/// Whether `json` is valid JSON, and no object.
pub(crate) fn is_leaf(json: &str) -> bool {
    serde_json::from_str::<&RawValue>(json).is_ok_and(|value| value.get() == json) && !json.starts_with('{')
}

/// Splits an object into its members. Of members with equal names, the last one counts.
pub(crate) fn members(object: &str) -> Result<BTreeMap<String, &RawValue>, String> {
    serde_json::from_str(object).map_err(|_| "the name of a field has an escape that is no Unicode character".into())
}

/// Returns the part of minified `json` that `pointer` names, if there is one.
pub(crate) fn at_pointer<'a>(json: &'a str, pointer: &str) -> Result<Option<&'a str>, String> {
    let is_escaped = pointer.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
    if !is_escaped || !(pointer.is_empty() || pointer.starts_with('/')) {
        return Err(format!(
            "{pointer:?} is no JSON pointer. Write it like /address/city, with ~0 for ~ and ~1 for / in a name"
        ));
    }
    let mut found = json;
    for token in pointer.split('/').skip(1) {
        let inner = match found.as_bytes().first() {
            Some(b'{') => members(found)?.remove(&token.replace("~1", "/").replace("~0", "~")),
            Some(b'[') => item(found, token),
            _ => None,
        };
        let Some(inner) = inner else { return Ok(None) };
        found = inner.get();
    }
    Ok(Some(found))
}

fn item<'a>(array: &'a str, token: &str) -> Option<&'a RawValue> {
    // An index has no sign and no leading zero.
    let index = token.parse::<usize>().ok().filter(|index| index.to_string() == token)?;
    serde_json::from_str::<Vec<&RawValue>>(array).ok()?.get(index).copied()
}
