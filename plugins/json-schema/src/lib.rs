//! A validator that refuses values which break a JSON Schema, given as `--param schema=@order.json`.
//!
//! It knows the drafts 4, 6, 7, 2019-09 and 2020-12, which is the default. References must stay within the schema.
//! Numbers are exact. The parameter `part` chooses a subschema of the file. The parameters `format` and `nullable` turn
//! these keywords on or off. The check of the parameters refuses a schema with a likely mistake, unless `strict` is
//! off. It remarks on all other keywords that have no effect.
//!
//! The crates `boon` and `jsonschema` do not fit a built-in plugin. Both need random numbers from JavaScript on this
//! target, and their dependencies alone take more than a CPU-minute to compile. `boon` also divides in floating point,
//! so 19.99 is no multiple of 0.01 for it.

mod uri;
mod draft;
mod settings;
mod format;
mod pattern;
mod schema;
mod report;
mod part;
mod resources;
mod keywords;
mod compile;
mod validate;
mod remarks;

use mks_guest_sdk::inspector::{Finding, Inspector, Row};
use mks_guest_sdk::parameters::{self, Configured};
use mks_json_text::{Document, without_mark};
use schema::Schema;
use settings::Settings;

/// The most objects and arrays of a value that may lie within each other.
const VALUE_DEPTH_MAX: usize = 64;
/// A schema has two levels for each level of its values.
const SCHEMA_DEPTH_MAX: usize = 2 * VALUE_DEPTH_MAX;

/// The `json-schema` validator, with its compiled schema.
#[derive(Debug)]
pub struct JsonSchema(Schema);

impl Configured for JsonSchema {
    fn check() -> Result<(), String> {
        let (schema, settings) = load()?;
        remarks::review(&schema, &settings)?.iter().for_each(|line| parameters::remark(line));
        Ok(())
    }
}

impl Inspector for JsonSchema {
    const NAME: &'static str = "json-schema";
    const VERSION: &'static str = "2.0.0";

    fn new(argument: &[u8]) -> Result<Self, String> {
        if !argument.is_empty() {
            return Err("it takes none. Its schema is the parameter `schema`".into());
        }
        load().map(|(schema, _)| Self(schema))
    }

    fn inspect(&self, row: Row<'_>) -> Finding {
        let checked = read_value(row.value).and_then(|document| validate::check(&self.0, &document));
        checked.map_or_else(|reason| Finding::Reject(report::one_line(&reason)), |()| Finding::Keep)
    }
}

/// Reads all parameters, and compiles the schema.
fn load() -> Result<(Schema, Settings), String> {
    let file = parameters::bytes("schema");
    let file = file.ok_or("the parameter `schema` is missing. Name a file, such as --param schema=@order.json")?;
    let settings = Settings::read().map_err(|reason| report::one_line(&reason))?;
    let schema = read_schema(&file, &settings).map_err(|reason| report::one_line(&reason))?;
    Ok((schema, settings))
}

/// Compiles a schema file in UTF-8, or in UTF-16 as PowerShell writes it.
fn read_schema(file: &[u8], settings: &Settings) -> Result<Schema, String> {
    let converted = from_utf16(file);
    let text = converted.as_ref().map_or(without_mark(file), String::as_bytes);
    let source = Document::parse(text).map_err(|error| match std::str::from_utf8(text) {
        Ok(name) if name.ends_with(".json") => format!("the schema is no JSON. To read a file, write schema=@{name}"),
        _ if text.contains(&0) => "the schema is no text in UTF-8. Save it in that encoding".into(),
        _ => format!("the schema is no JSON: {error}"),
    })?;
    check_structure(&source, "the schema", SCHEMA_DEPTH_MAX)?;
    let needs_part = settings.part.is_none() && part::is_api_description(&source);
    let remedy = if needs_part { ". The file describes an API; choose a schema with --param part=POINTER" } else { "" };
    compile::compile(source.into_owned(), settings).map_err(|reason| reason + remedy)
}

/// Returns `None` unless `file` begins with the byte order mark of UTF-16, and is valid.
fn from_utf16(file: &[u8]) -> Option<String> {
    let (unit, rest): (fn([u8; 2]) -> u16, _) = match file {
        [0xFF, 0xFE, rest @ ..] => (u16::from_le_bytes, rest),
        [0xFE, 0xFF, rest @ ..] => (u16::from_be_bytes, rest),
        _ => return None,
    };
    char::decode_utf16(rest.as_chunks().0.iter().copied().map(unit)).map(Result::ok).collect()
}

/// Parses a value. Readers rely on a validator, so it refuses what some of their parsers would refuse.
fn read_value(value: &[u8]) -> Result<Document<'_>, String> {
    let document = Document::parse(value).map_err(|error| match value {
        [0xEF, 0xBB, 0xBF, ..] | [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] => {
            "the value begins with a byte order mark. Send JSON in UTF-8 without one".into()
        }
        _ => format!("the value is no JSON: {error}"),
    })?;
    check_structure(&document, "the value", VALUE_DEPTH_MAX)?;
    Ok(document)
}

/// Refuses deep nesting, and repeated names. Parsers disagree about which of two equal names counts.
fn check_structure(document: &Document<'_>, what: &str, depth_max: usize) -> Result<(), String> {
    if document.depth() > depth_max {
        return Err(format!("{what} has more than {depth_max} levels of objects and arrays; use fewer"));
    }
    let Some(name) = document.repeated_name() else { return Ok(()) };
    Err(format!("{}: appears twice in {what}; remove one", report::place(&document.pointer_to(name.position()))))
}

mks_guest_sdk::export_inspector!(JsonSchema);
mks_guest_sdk::export_configured!(JsonSchema);
