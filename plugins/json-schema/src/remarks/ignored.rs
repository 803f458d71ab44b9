//! Finds the keywords of a compiled schema that have no effect.

use crate::draft::Draft;
use crate::format::Format;
use crate::schema::Schema;
use crate::settings::Settings;
use mks_json_text::{Kind, Position, Value};
use std::borrow::Cow;

/// The keywords that constrain values in at least one draft.
const CONSTRAINTS: &str = "$dynamicRef $recursiveRef $ref additionalItems additionalProperties allOf anyOf const \
    contains dependencies dependentRequired dependentSchemas else enum exclusiveMaximum exclusiveMinimum format if \
    items maxContains maxItems maxLength maxProperties maximum minContains minItems minLength minProperties minimum \
    multipleOf not oneOf pattern patternProperties prefixItems properties propertyNames required then type \
    unevaluatedItems unevaluatedProperties uniqueItems";
/// The keywords of the drafts, of OpenAPI and of editors that only describe, name or hold subschemas.
const ANNOTATIONS: &str = "$anchor $comment $defs $dynamicAnchor $id $recursiveAnchor $schema $vocabulary default \
    defaultSnippets definitions deprecated deprecationMessage description discriminator enumDescriptions enumNames \
    errorMessage example examples externalDocs markdownDescription markdownEnumDescriptions patternErrorMessage \
    readOnly title writeOnly xml";

/// Why a keyword has no effect. The remarks have this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Cause {
    FormatOff,
    NullableOff,
    UnknownFormat,
    OtherDraft(Draft),
    BesideReference(Draft),
    /// The keyword only modifies another one, which the subschema lacks.
    Alone(&'static str),
    Content,
    Unknown,
}

impl Cause {
    /// Whether the author must have meant something else. Correct schemas have the other causes, such as the format
    /// `int64` in most files of OpenAPI.
    pub(super) const fn is_mistake(self) -> bool {
        match self {
            Self::OtherDraft(_) | Self::BesideReference(_) | Self::Alone(_) | Self::Unknown => true,
            Self::FormatOff | Self::NullableOff | Self::UnknownFormat | Self::Content => false,
        }
    }
}

/// A keyword, with all places at which it is ignored for one cause.
pub(super) struct Ignored<'a> {
    pub(super) keyword: Cow<'a, str>,
    pub(super) cause: Cause,
    /// The positions of its operands, in the order of the text. There is at least one.
    pub(super) places: Vec<Position>,
}

pub(super) fn find<'a>(schema: &'a Schema, settings: &Settings) -> Vec<Ignored<'a>> {
    let mut found = Vec::new();
    let is_compiled = |position: &Position| schema.subschemas[position.index()].is_some();
    let compiled: Vec<_> = schema.source.values().map(Value::position).filter(is_compiled).collect();
    for position in &compiled {
        let json = schema.source.at(*position);
        let place = Place { compiled: &compiled, settings, json, draft: schema.at(*position).draft };
        for (keyword, operand) in json.members() {
            found.extend(place.cause(&keyword, operand).map(|cause| (cause, keyword, operand.position())));
        }
    }
    found.sort_unstable();
    let groups = found.chunk_by(|a, b| a.0 == b.0 && a.1 == b.1).map(|group| Ignored {
        keyword: group[0].1.clone(),
        cause: group[0].0,
        places: group.iter().map(|(.., position)| *position).collect(),
    });
    groups.collect()
}

/// One compiled subschema.
struct Place<'a> {
    /// The positions of all compiled subschemas, in the order of the text.
    compiled: &'a [Position],
    settings: &'a Settings,
    json: Value<'a>,
    draft: Draft,
}

impl Place<'_> {
    fn cause(&self, keyword: &str, operand: Value<'_>) -> Option<Cause> {
        let is_in = |list: &str| list.split(' ').any(|known| known == keyword);
        match keyword {
            "$ref" => None,
            "id" if operand.kind() == Kind::String => None,
            "nullable" if self.settings.honors_nullable || operand.as_bool() == Some(false) => None,
            "nullable" => Some(Cause::NullableOff),
            "contentEncoding" | "contentMediaType" | "contentSchema" => Some(Cause::Content),
            _ if is_in(CONSTRAINTS) => self.cause_of_constraint(keyword, operand),
            _ if keyword.starts_with("x-") || is_in(ANNOTATIONS) || self.holds_subschema(operand) => None,
            _ => Some(Cause::Unknown),
        }
    }

    fn cause_of_constraint(&self, keyword: &str, operand: Value<'_>) -> Option<Cause> {
        if self.draft.lacks(keyword) {
            return Some(Cause::OtherDraft(self.draft));
        }
        if self.draft.ignores_siblings() && self.json.has_member("$ref") {
            return Some(Cause::BesideReference(self.draft));
        }
        let lacks = |other| !self.json.has_member(other);
        let has_tuple = || self.json.member("items").is_some_and(|items| items.kind() == Kind::Array);
        let is_switch = operand.as_bool() == Some(true);
        match keyword {
            "format" if Format::named(&operand.as_str()?).is_none() => Some(Cause::UnknownFormat),
            "format" if !self.settings.checks_formats => Some(Cause::FormatOff),
            "then" | "else" if lacks("if") => Some(Cause::Alone("`if`")),
            "minContains" | "maxContains" if lacks("contains") => Some(Cause::Alone("`contains`")),
            "exclusiveMinimum" if is_switch && lacks("minimum") => Some(Cause::Alone("`minimum`")),
            "exclusiveMaximum" if is_switch && lacks("maximum") => Some(Cause::Alone("`maximum`")),
            "additionalItems" if !has_tuple() => Some(Cause::Alone("an array in `items`")),
            _ => None,
        }
    }

    /// Whether a reference names something within `operand`, as within `components`.
    fn holds_subschema(&self, operand: Value<'_>) -> bool {
        let next = self.compiled.partition_point(|position| *position < operand.position());
        self.compiled.get(next).is_some_and(|position| operand.contains(*position))
    }
}
