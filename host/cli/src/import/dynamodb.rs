//! Reads DynamoDB JSON, in which each attribute names its type: `{"age": {"N": "36"}}` becomes `{"age":36}`.

use super::fields::{self, RawFields, find, parse};
use super::options::{NO_SORT_KEY, Options, PutField};
use super::{EntryContent, json};
use serde_json::Value;
use serde_json::value::RawValue;

/// The field of a scan's or a query's response that lists its items.
pub(super) const LIST: &str = "Items";
const NEXT_PAGE: [&str; 2] = ["LastEvaluatedKey", "NextToken"];
const TYPES: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "M", "L", "SS", "NS", "BS"];
/// Bounds the recursion. DynamoDB itself allows 32 levels.
const DEPTH_MAX: usize = 64;
const NUMERIC_SORT_KEY: &str = "the sort keys were numbers in DynamoDB. Here they are texts, so 10 sorts before 9";
const INCREMENTAL: &str = "is a change from an incremental export, which can't be imported. Use a full export";

pub(super) fn is_entry(members: &RawFields<'_>) -> bool {
    attributes(members).is_some() || is_change(members)
}

pub(super) fn is_valid_item(members: &RawFields<'_>) -> bool {
    attributes(members).is_some_and(|item| plain_map(&item, 0).is_ok())
}

fn is_change(members: &RawFields<'_>) -> bool {
    members.contains_key("Keys") && find(members, "Metadata.WriteTimestampMicros").is_some()
}

/// Whether an object is the response around the items.
pub(super) fn is_envelope(members: &RawFields<'_>) -> bool {
    let known = [&[LIST, "Count", "ScannedCount", "ConsumedCapacity", "ResponseMetadata", "$metadata"][..], &NEXT_PAGE];
    find(members, LIST) == Some("[]") && fields::unused(members, &known.concat()).is_empty()
}

pub(super) fn has_next_page(envelope: &RawFields<'_>) -> bool {
    NEXT_PAGE.iter().any(|name| find(envelope, name).is_some_and(|token| token != "null"))
}

/// The options for the plain form of an item. Attributes with the names `sort` and `value` are ordinary data.
pub(super) fn plain_options(options: &Options) -> anyhow::Result<Options> {
    anyhow::ensure!(options.sort.is_some() || !options.decodes(PutField::Sort), "{NO_SORT_KEY}");
    let whole = options.value.is_none();
    anyhow::ensure!(
        !(whole && options.decodes(PutField::Value)),
        "--base64 value needs an attribute. Choose it with --value"
    );
    Ok(Options { whole, sort: Some(options.sort.clone().unwrap_or_default()), ..options.clone() })
}

/// Converts an item to a put. `options` must come from [`plain_options`].
pub(super) fn read(members: &RawFields<'_>, options: &Options) -> Result<EntryContent, String> {
    if is_change(members) {
        return Err(INCREMENTAL.to_owned());
    }
    let item =
        attributes(members).ok_or("is not a DynamoDB item, whose attributes name their types. Try --format json")?;
    if options.key.is_none() {
        let names = fields::names(&item);
        return Err(format!("does not say which attributes are its key. Choose from {names} with --key and --sort"));
    }
    let plain =
        plain_map(&item, 0).map_err(|name| format!("its attribute {name} does not have the type that it names"))?;
    let has_type = |path: &Option<String>, wanted: &str| {
        path.as_ref().and_then(|path| type_at(&item, path)).is_some_and(|found| found == wanted)
    };
    let mut decoding = options.clone();
    for (part, path) in
        [(PutField::Key, &options.key), (PutField::Sort, &options.sort), (PutField::Value, &options.value)]
    {
        decoding.base64.extend(has_type(path, "B").then_some(part));
    }
    let mut content = json::read(plain.as_bytes(), &decoding)?;
    // An attribute with the name `expires_ms` is ordinary data.
    content.items.iter_mut().for_each(|item| item.expires_ms = None);
    content.warnings.extend(has_type(&options.sort, "N").then_some(NUMERIC_SORT_KEY));
    Ok(content)
}

/// The attributes of an item, which an export to S3 wraps in a field `Item`.
fn attributes<'a>(members: &RawFields<'a>) -> Option<RawFields<'a>> {
    let is_item = |item: &RawFields<'_>| !item.is_empty() && item.values().all(|raw| typed(raw.get()).is_some());
    let wrapped = if members.len() == 1 { find(members, "Item").and_then(parse::<RawFields<'a>>) } else { None };
    wrapped.filter(is_item).or_else(|| is_item(members).then(|| members.clone()))
}

/// Splits an attribute into its type and its content.
fn typed(attribute: &str) -> Option<(String, &str)> {
    let mut members: RawFields<'_> = parse(attribute)?;
    let (kind, content) = members.pop_first()?;
    (members.is_empty() && TYPES.contains(&kind.as_str())).then(|| (kind, content.get()))
}

/// The type of the attribute at a path of the plain item.
fn type_at(item: &RawFields<'_>, path: &str) -> Option<String> {
    if let Some(attribute) = item.get(path) {
        return typed(attribute.get()).map(|(kind, _)| kind);
    }
    let (name, rest) = path.split_once('.')?;
    let (_, content) = typed(item.get(name)?.get())?;
    type_at(&fields::children(content)?, rest)
}

/// Converts attributes to a plain JSON object. Fails with the name of a malformed attribute.
fn plain_map(attributes: &RawFields<'_>, depth: usize) -> Result<String, String> {
    let mut members = Vec::new();
    for (name, attribute) in attributes {
        let value = plain(attribute.get(), depth).ok_or_else(|| fields::quoted(name))?;
        members.push(format!("{}:{value}", Value::from(name.as_str())));
    }
    Ok(format!("{{{}}}", members.join(",")))
}

fn plain(attribute: &str, depth: usize) -> Option<String> {
    if depth >= DEPTH_MAX {
        return None;
    }
    let (kind, content) = typed(attribute)?;
    match kind.as_str() {
        "S" | "B" => text(content),
        "N" => number(content),
        "BOOL" => parse::<bool>(content).map(|flag| flag.to_string()),
        "NULL" => Some("null".to_owned()),
        "M" => plain_map(&parse(content)?, depth + 1).ok(),
        "L" => list(content, &|element| plain(element, depth + 1)),
        "SS" | "BS" => list(content, &text),
        "NS" => list(content, &number),
        _ => None,
    }
}

fn text(content: &str) -> Option<String> {
    content.starts_with('"').then(|| content.to_owned())
}

/// Keeps all digits. DynamoDB has 38 of them, and a float would round.
fn number(content: &str) -> Option<String> {
    parse::<String>(content).filter(|digits| parse::<f64>(digits).is_some())
}

fn list(content: &str, convert: &dyn Fn(&str) -> Option<String>) -> Option<String> {
    let elements: Vec<&RawValue> = parse(content)?;
    let elements: Vec<String> = elements.iter().map(|element| convert(element.get())).collect::<Option<_>>()?;
    Some(format!("[{}]", elements.join(",")))
}
