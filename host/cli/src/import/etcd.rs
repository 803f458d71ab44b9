//! Reads the output of `etcdctl get -w json`, and of etcd's HTTP gateway. Both leave out fields that are empty or zero.

use super::EntryContent;
use super::fields::{self, RawFields, find, parse};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The field of a response that lists its keys.
pub(super) const LIST: &str = "kvs";
const FIELDS: [&str; 6] = ["key", "value", "create_revision", "mod_revision", "version", "lease"];
const LEASED: &str = "some keys had a lease in etcd. The file has no lease expiry times, so they got the same lifetime \
                      as all other keys";
const EMPTY: &str = "some keys have no value in the file, and got an empty one. Was it written with --keys-only?";

pub(super) fn is_entry(members: &RawFields<'_>) -> bool {
    ["key", "create_revision", "mod_revision"].iter().all(|name| members.contains_key(*name))
}

/// Whether an object is the response around the keys.
pub(super) fn is_envelope(members: &RawFields<'_>) -> bool {
    let has_mark = find(members, LIST).map_or_else(|| find(members, "header.revision").is_some(), |list| list == "[]");
    has_mark && fields::unused(members, &["header", LIST, "more", "count"]).is_empty()
}

pub(super) fn has_next_page(envelope: &RawFields<'_>) -> bool {
    find(envelope, "more") == Some("true")
}

pub(super) fn read(members: &RawFields<'_>) -> Result<EntryContent, String> {
    let key = decoded(members, "key")?.ok_or("is not an etcd entry, which has a \"key\". Try --format json")?;
    let value = decoded(members, "value")?;
    let is_empty = value.is_none();
    let is_leased = find(members, "lease").is_some_and(|lease| lease.trim_matches('"') != "0");
    let mut content = EntryContent::of_pair(key, value.unwrap_or_default(), &fields::unused(members, &FIELDS))?;
    content.warnings.extend(is_empty.then_some(EMPTY));
    content.warnings.extend(is_leased.then_some(LEASED));
    Ok(content)
}

fn decoded(members: &RawFields<'_>, name: &str) -> Result<Option<Vec<u8>>, String> {
    let Some(raw) = find(members, name) else { return Ok(None) };
    let bytes = parse::<String>(raw).and_then(|text| STANDARD.decode(text).ok());
    bytes
        .map(Some)
        .ok_or_else(|| format!("its {name} is not base64, as etcd writes it. For plain text, use --format json"))
}
