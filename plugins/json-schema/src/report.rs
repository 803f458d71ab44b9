//! Words a refusal, such as `/total: must be at least 0 (minimum)`. It shows names of the document, but no values.

use crate::pattern::Pattern;
use crate::schema::{Bound, Rule, Schema, TYPES, Test};
use mks_json_text::{Document, Kind, Position, Value, escape_name};

/// The most characters of a refusal.
const LINE_MAX: usize = 300;
/// The most characters of a pointer, and of an operand. Both together leave space for the rule.
const PART_MAX: usize = 100;
/// The most violations that a refusal shows.
pub(crate) const SHOWN_MAX: usize = 5;
const MORE: &str = "; and more";

/// A rule that a value breaks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Violation<'s> {
    pub(crate) rule: &'s Rule,
    pub(crate) at: Position,
    /// Whether `oneOf` has too many matches, rather than none.
    pub(crate) is_ambiguous: bool,
    /// Whether `at` is the name of a member.
    pub(crate) is_name: bool,
}

/// Lists the first violations that fit one line.
pub(crate) fn refusal(schema: &Schema, document: &Document<'_>, violations: &[Violation<'_>]) -> String {
    let mut line = String::new();
    for (shown, violation) in violations.iter().enumerate() {
        let text = violation.describe(schema, document);
        let longer = if shown == 0 { text } else { format!("{line}; {text}") };
        if shown == SHOWN_MAX || (shown > 0 && longer.chars().count() + MORE.len() > LINE_MAX) {
            return line + MORE;
        }
        line = longer;
    }
    line
}

impl Violation<'_> {
    fn describe(&self, schema: &Schema, document: &Document<'_>) -> String {
        let mut pointer = document.pointer_to(self.at);
        if let Test::Required { name, .. } = &self.rule.test {
            pointer = format!("{pointer}/{}", escape_name(name));
        }
        let field = field(&pointer);
        let subject = if self.is_name { "its name " } else { "" };
        format!("{field}: {subject}{} ({})", self.demand(schema.source.at(self.rule.operand)), self.rule.keyword)
    }

    fn demand(&self, operand: Value<'_>) -> String {
        match &self.rule.test {
            Test::Type(_) => format!("must be {}", type_names(operand)),
            Test::Const => format!("must be {}", shown(operand)),
            Test::Enum(_) => format!("must be one of {}", shown(operand)),
            Test::Bound(bound) => format!("must be {} {}", words(*bound), shown(operand)),
            Test::MultipleOf(_) => format!("must be a multiple of {}", shown(operand)),
            Test::Size(Kind::String, bound, count) => must_have(*bound, *count, "character"),
            Test::Size(Kind::Array, bound, count) => must_have(*bound, *count, "item"),
            Test::Size(_, bound, count) => must_have(*bound, *count, "field"),
            Test::Contains { bound, count, .. } => must_have(*bound, *count, "matching item"),
            Test::Pattern(_) => format!("must match {}", place(&operand.as_str().unwrap_or_default())),
            Test::Format(format) => format!("must be {}", format.words),
            Test::UniqueItems => "must differ from all earlier items".into(),
            Test::Required { beside: None, .. } => "is missing".into(),
            Test::Required { beside: Some(other), .. } => format!("is missing, but {} needs it", place(other)),
            Test::OneOf(_) if self.is_ambiguous => "must match only one of the alternatives".into(),
            Test::AnyOf(_) | Test::OneOf(_) => "must match one of the alternatives".into(),
            Test::Not => format!("must not match {}", shown(operand)),
            _ => "is not allowed".into(),
        }
    }
}

fn field(pointer: &str) -> String {
    if pointer.is_empty() { "the value".into() } else { place(pointer) }
}

/// Words the refusal of a string that `pattern` can't check.
pub(crate) fn too_long(pointer: &str, pattern: &Pattern) -> String {
    let remedy = format!("send at most {} bytes, or simplify the pattern", pattern.backtracking_bytes_max);
    format!("{}: is too long for the repeated group in {}; {remedy}", field(pointer), place(&pattern.source))
}

fn words(bound: Bound) -> &'static str {
    match bound {
        Bound::AtLeast => "at least",
        Bound::AtMost => "at most",
        Bound::Above => "more than",
        Bound::Below => "less than",
    }
}

fn must_have(bound: Bound, count: usize, thing: &str) -> String {
    format!("must have {} {count} {thing}{}", words(bound), if count == 1 { "" } else { "s" })
}

fn type_names(operand: Value<'_>) -> String {
    let is_named = |name: &str| operand.items().chain([operand]).any(|item| item.as_str().as_deref() == Some(name));
    TYPES.iter().filter(|(name, ..)| is_named(name)).map(|(_, words, _)| *words).collect::<Vec<_>>().join(" or ")
}

/// Returns the JSON of an operand without the indentation of its file.
fn shown(operand: Value<'_>) -> String {
    place(&operand.text().lines().map(str::trim).collect::<String>())
}

/// Shortens a pointer or an operand.
pub(crate) fn place(text: &str) -> String {
    shortened(text, PART_MAX)
}

/// Makes any reason fit the line of a refusal.
pub(crate) fn one_line(text: &str) -> String {
    shortened(text, LINE_MAX)
}

/// Replaces line breaks and other control characters, and cuts the middle out of a text with more than `max` of them.
fn shortened(text: &str, max: usize) -> String {
    let count = text.chars().count();
    let omitted = if count > max { max / 2..count - max / 2 + 1 } else { 0..0 };
    let show = |(at, character): (usize, char)| match character {
        _ if omitted.contains(&at) => (at == omitted.start).then_some('…'),
        _ if character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') => Some('\u{fffd}'),
        _ => Some(character),
    };
    text.chars().enumerate().filter_map(show).collect()
}

/// Says what is wrong with a part of the schema.
pub(crate) fn mistake(source: &Document<'_>, part: Value<'_>, problem: &str) -> String {
    match source.pointer_to(part.position()).as_str() {
        "" => format!("the schema {problem}"),
        pointer => format!("{} in the schema {problem}", place(pointer)),
    }
}
