//! Reads the entries of `consul kv export`. Consul's HTTP API lists them with capitalised names.

use super::EntryContent;
use super::fields::{self, RawFields, find, parse};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Fields that have a meaning only inside Consul.
const METADATA: [&str; 3] = ["createindex", "modifyindex", "lockindex"];
const OPTIONAL: [&str; 3] = ["namespace", "partition", "session"];
const REQUIRED: [&str; 3] = ["key", "flags", "value"];

fn in_lower_case<'a>(members: &RawFields<'a>) -> RawFields<'a> {
    members.iter().map(|(name, raw)| (name.to_lowercase(), *raw)).collect()
}

/// Programs that rewrite an export may turn the number into a text or a float.
fn flags(members: &RawFields<'_>) -> Option<f64> {
    parse(find(members, "flags")?.trim_matches('"'))
}

/// Whether an object has the fields of an entry, and no others.
pub(super) fn is_entry(members: &RawFields<'_>) -> bool {
    let members = in_lower_case(members);
    REQUIRED.iter().all(|name| members.contains_key(*name))
        && flags(&members).is_some()
        && fields::unused(&members, &[REQUIRED, OPTIONAL, METADATA].concat()).is_empty()
}

pub(super) fn read(members: &RawFields<'_>) -> Result<EntryContent, String> {
    let members = in_lower_case(members);
    let key = find(&members, "key").and_then(parse::<String>);
    // The HTTP API has null for an empty value.
    let value = find(&members, "value").and_then(parse::<Option<String>>);
    let (Some(key), Some(value)) = (key, value) else {
        return Err("is not a Consul entry, which has the strings \"key\" and \"value\". Try --format json".to_owned());
    };
    let value = STANDARD.decode(value.unwrap_or_default());
    let value =
        value.map_err(|_| "its value is not base64, as Consul writes it. For plain values, use --format json")?;
    let mut used = [&["key", "value"][..], &METADATA].concat();
    if flags(&members) == Some(0.0) {
        used.push("flags");
    }
    EntryContent::of_pair(key.into(), value, &fields::unused(&members, &used))
}
