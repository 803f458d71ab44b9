//! Cuts a document down to the paths of `fields`.

use crate::path::Path;
use mks_json_text::{Kind, Position, Value};

/// Returns a document with only these fields, nested and ordered as in the original. Their text is copied unchanged.
///
/// An array keeps only its chosen items, so their indexes may change. If no field is present, the result is `[]` for
/// an array, and `{}` for all other documents.
pub(crate) fn only(fields: &[Path], document: Value<'_>) -> Vec<u8> {
    let mut chosen = Vec::new();
    for field in fields {
        field.collect(document, &mut chosen);
        // Many paths may name the same large array. A document has fewer different positions than bytes.
        if chosen.len() > document.text().len() {
            chosen.sort_unstable();
            chosen.dedup();
        }
    }
    chosen.sort_unstable();
    let mut json = String::new();
    push(document, &chosen, &mut json);
    json.into_bytes()
}

/// Appends the parts of `value` that are `chosen`. These positions are sorted, and lie within the value.
fn push(value: Value<'_>, mut chosen: &[Position], json: &mut String) {
    if chosen.first() == Some(&value.position()) {
        return json.push_str(value.text());
    }
    let is_array = value.kind() == Kind::Array;
    json.push(if is_array { '[' } else { '{' });
    for child in value.children() {
        let (within, later) = chosen.split_at(chosen.partition_point(|position| child.contains(*position)));
        if within.is_empty() {
            continue;
        }
        if !is_array {
            json.extend([child.name_of_member().text(), ":"]);
        }
        push(child, within, json);
        if later.is_empty() {
            break;
        }
        json.push(',');
        chosen = later;
    }
    json.push(if is_array { ']' } else { '}' });
}
