//! Tells the operator what a schema does not check, although its author may expect so.

mod ignored;
mod effect;

use crate::part;
use crate::report::{one_line, place};
use crate::schema::Schema;
use crate::settings::Settings;
use ignored::{Cause, Ignored};

/// The most keywords that the remarks name.
const KEYWORDS_MAX: usize = 10;
/// The most names of formats in a remark.
const FORMATS_MAX: usize = 5;

/// Returns the remarks on a schema. Fails at its first likely mistake, unless the parameter `strict` is off.
pub(crate) fn review(schema: &Schema, settings: &Settings) -> Result<Vec<String>, String> {
    let mut ignored = ignored::find(schema, settings);
    let accepts_all = (!effect::may_refuse(schema)).then(|| {
        let choices = part::named_schemas(&schema.source, "");
        let remedy = choices.map(|choices| format!(". Choose a schema with --param part=POINTER: {choices}"));
        format!("the schema accepts every JSON value{}", remedy.unwrap_or_default())
    });
    // The members of such a file are no misspelled keywords.
    if accepts_all.is_some() && settings.part.is_none() && part::is_api_description(&schema.source) {
        ignored.clear();
    }
    // The schema `true` says that it accepts everything.
    if settings.is_strict && schema.source.root().as_bool().is_none() {
        let keyword = ignored.iter().find(|keyword| keyword.cause.is_mistake());
        if let Some(mistake) = keyword.map(|keyword| describe(schema, keyword)).or_else(|| accepts_all.clone()) {
            return Err(one_line(&format!("{mistake}. If that is intended, add --param strict=false")));
        }
    }
    let mut lines = Vec::from_iter(accepts_all);
    lines.extend(ignored.iter().take(KEYWORDS_MAX).map(|keyword| describe(schema, keyword)));
    if ignored.len() > KEYWORDS_MAX {
        lines.push(format!("more keywords are ignored: {}", ignored.len() - KEYWORDS_MAX));
    }
    Ok(lines.iter().map(|line| one_line(line)).collect())
}

fn describe(schema: &Schema, ignored: &Ignored<'_>) -> String {
    let first = place(&schema.source.pointer_to(ignored.places[0]));
    let places = match ignored.places.len() {
        1 => format!("at {first}"),
        count => format!("{count} times, first at {first}"),
    };
    let explanation = match ignored.cause {
        Cause::FormatOff => "Check it with --param format=check".into(),
        Cause::NullableOff => "Allow null with --param nullable=true".into(),
        Cause::Unknown => "No supported draft has this keyword; check its spelling and its place".into(),
        Cause::OtherDraft(draft) => format!("It is no keyword of {}; name its draft in `$schema`", draft.name()),
        Cause::BesideReference(draft) => format!("In {}, `$ref` hides it; move `$ref` into `allOf`", draft.name()),
        Cause::Alone(partner) => format!("It needs {partner} beside it"),
        Cause::UnknownFormat => format!("There is no check for {}; use other keywords", formats(schema, ignored)),
        Cause::Content => "The contents of strings are not decoded; use `pattern`".into(),
    };
    format!("`{}` is ignored {places}. {explanation}", place(&ignored.keyword))
}

fn formats(schema: &Schema, ignored: &Ignored<'_>) -> String {
    let mut names = Vec::new();
    for name in ignored.places.iter().map(|operand| schema.source.at(*operand).text()) {
        if !names.contains(&name) {
            if names.len() == FORMATS_MAX {
                return names.join(", ") + " and more";
            }
            names.push(name);
        }
    }
    names.join(", ")
}
