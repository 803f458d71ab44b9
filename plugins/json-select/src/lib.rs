//! A filter for JSON documents: conditions on fields, and a choice of fields.
//!
//! ```json
//! {"where": {"/state": "open", "/total": {"gte": 100}}, "fields": ["/id", "/total"]}
//! ```
//!
//! Both parts are optional. With either, a value that is no JSON is left out. Of members with equal names, the last
//! one counts. In a pointer, `*` stands for all items of an array.

mod path;
mod condition;
mod fields;

use condition::Condition;
use mks_guest_sdk::inspector::{Finding, Inspector, Row};
use mks_json_text::{Document, Kind, Value, without_mark};
use path::Path;

/// The most objects and arrays of an argument that may lie within each other. It limits the recursion of comparisons.
const DEPTH_MAX: usize = 128;
const EXAMPLE: &str = r#"{"where":{"/state":"open"},"fields":["/total"]}"#;

/// The `json-select` filter, with its argument.
#[derive(Debug)]
pub struct JsonSelect {
    argument: Document<'static>,
    conditions: Option<Vec<Condition>>,
    fields: Option<Vec<Path>>,
}

impl Inspector for JsonSelect {
    const NAME: &'static str = "json-select";
    const VERSION: &'static str = "1.0.0";

    fn new(argument: &[u8]) -> Result<Self, String> {
        let argument = Document::parse(if argument.is_empty() { b"{}" } else { without_mark(argument) });
        let argument = argument.map_err(|error| format!("it is no JSON ({error}). Write it like {EXAMPLE}"))?;
        if argument.root().kind() != Kind::Object {
            return Err(format!("it must be an object, like {EXAMPLE}"));
        }
        if argument.depth() > DEPTH_MAX {
            return Err(format!("it has more than {DEPTH_MAX} levels of objects and arrays; use fewer"));
        }
        if let Some(name) = argument.repeated_name() {
            return Err(format!("an object has the name {} twice; combine both", name.text()));
        }
        let (mut conditions, mut fields) = (None, None);
        for (name, value) in argument.root().members() {
            match &*name {
                "where" => conditions = Some(read_conditions(value)?),
                "fields" => fields = Some(read_fields(value)?),
                _ => return Err(format!("{name:?} is unknown. It may have `where` and `fields`, like {EXAMPLE}")),
            }
        }
        Ok(Self { argument: argument.into_owned(), conditions, fields })
    }

    fn inspect(&self, row: Row<'_>) -> Finding {
        if self.conditions.is_none() && self.fields.is_none() {
            return Finding::Keep;
        }
        // No client sees the reason of a filter, and an empty one costs no allocation.
        let left_out = Finding::Reject(String::new());
        let Ok(document) = Document::parse(without_mark(row.value)) else { return left_out };
        if !self.conditions.iter().flatten().all(|condition| condition.holds(&self.argument, document.root())) {
            return left_out;
        }
        self.fields.as_ref().map_or(Finding::Keep, |fields| Finding::Replace(fields::only(fields, document.root())))
    }
}

fn read_conditions(conditions: Value<'_>) -> Result<Vec<Condition>, String> {
    if conditions.kind() != Kind::Object {
        return Err(r#"`where` must be an object of JSON pointers and conditions, like {"/state":"open"}"#.into());
    }
    conditions.members().map(|(field, condition)| Condition::read(&field, condition)).collect()
}

fn read_fields(fields: Value<'_>) -> Result<Vec<Path>, String> {
    const WRONG: &str = r#"`fields` must be an array of JSON pointers, like ["/id","/total"]"#;
    if fields.kind() != Kind::Array {
        return Err(WRONG.into());
    }
    fields.items().map(|field| Path::parse(&field.as_str().ok_or(WRONG)?)).collect()
}

mks_guest_sdk::export_inspector!(JsonSelect);
