//! Finds the subschema that the parameter `part` names, and suggests others.

use crate::report::place;
use crate::uri;
use mks_json_text::{Document, Kind, Pointer, Value};
use std::cmp::Reverse;

/// The most choices that a message names, and the bytes after which it names no more.
const CHOICES_MAX: usize = 5;
const CHOICES_BYTES_MAX: usize = 150;

/// Returns the value that `part` names. Behind `#`, the pointer has the escapes of a URI, as in `$ref`.
pub(crate) fn find<'a>(source: &'a Document<'a>, part: &str) -> Result<Value<'a>, String> {
    let text = part.strip_prefix('#').map_or_else(|| part.to_owned(), uri::percent_decoded);
    let wrong = |problem: &str, choices: Option<String>| {
        let remedy = choices.map_or("Write one like /components/schemas/Order".into(), |it| format!("Try {it}"));
        format!("the parameter `part` is {}, which {problem}. {remedy}", place(part))
    };
    let last = text.rsplit('/').next().unwrap_or_default();
    let pointer = Pointer::parse(&text).map_err(|_| wrong("is no JSON pointer", named_schemas(source, last)))?;
    let mut value = source.root();
    for name in pointer.names() {
        let nearby = || {
            let is_top = value.position() == source.root().position();
            let named = || named_schemas(source, last);
            is_top.then(named).flatten().or_else(|| choices(source, value.children(), name)).or_else(named)
        };
        value = value.child(name).ok_or_else(|| wrong("the schema does not have", nearby()))?;
    }
    Ok(value)
}

/// Lists pointers to the schemas that the file has by name. Those whose name resembles `wanted` come first.
pub(crate) fn named_schemas(source: &Document<'_>, wanted: &str) -> Option<String> {
    let root = source.root();
    let components = root.member("components").and_then(|components| components.member("schemas"));
    let collections = [components, root.member("definitions"), root.member("$defs")];
    choices(source, collections.into_iter().flatten().flat_map(Value::children), wanted)
}

fn choices<'a>(source: &Document<'_>, values: impl Iterator<Item = Value<'a>>, wanted: &str) -> Option<String> {
    let rank = |value: Value<'_>| {
        // For an item of an array, this is the value before it, which only changes the order of the choices.
        let name = value.name_of_member().as_str().unwrap_or_default();
        (Reverse(resemblance(&name, wanted)), value.position())
    };
    let mut ranked: Vec<_> = values.filter(|value| value.kind() >= Kind::Array).map(rank).collect();
    ranked.sort_unstable();
    let (_, first) = ranked.first()?;
    let mut line = place(&source.pointer_to(*first));
    for (shown, (_, position)) in ranked.iter().enumerate().skip(1) {
        let pointer = place(&source.pointer_to(*position));
        if shown == CHOICES_MAX || line.len() + pointer.len() > CHOICES_BYTES_MAX {
            return Some(format!("{line} or {} more", ranked.len() - shown));
        }
        line.extend([if shown + 1 == ranked.len() { " or " } else { ", " }, &pointer]);
    }
    Some(line)
}

/// Counts the bytes with which both names begin, and those with which both end.
fn resemblance(name: &str, wanted: &str) -> usize {
    let is_same = |(a, b): &(u8, u8)| a.eq_ignore_ascii_case(b);
    let front = name.bytes().zip(wanted.bytes()).take_while(is_same).count();
    front + name.bytes().rev().zip(wanted.bytes().rev()).take_while(is_same).count()
}

/// Whether the file describes an API, in any version of OpenAPI or Swagger.
pub(crate) fn is_api_description(source: &Document<'_>) -> bool {
    source.root().has_member("openapi") || source.root().has_member("swagger")
}
