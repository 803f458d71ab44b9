//! Applies a compiled schema to a document.

use crate::pattern::Pattern;
use crate::report::{self, Violation};
use crate::schema::{Bound, Integers, Members, NESTING_MAX, Reference, Rule, Schema, Test, Types};
use mks_json_text::{Document, Kind, Number, Position, Value, first_repeated};

/// How often a validation may apply a subschema. Recursive alternatives can need an exponential number of steps. A
/// refusal for that comes well before the deadline of the call.
const STEPS_MIN: usize = 500_000;
const STEPS_PER_BYTE: usize = 50;
/// How many references are followed to find the alternative that a client has meant.
const LOOKAHEAD: usize = 4;

/// Returns the text of a refusal unless `document` is valid.
pub(crate) fn check(schema: &Schema, document: &Document<'_>) -> Result<(), String> {
    let mut validation = Validation {
        schema,
        violations: Vec::new(),
        wanted: report::SHOWN_MAX + 1,
        scope: Vec::with_capacity(16),
        evaluated: Vec::new(),
        steps_left: document.root().text().len().saturating_mul(STEPS_PER_BYTE).saturating_add(STEPS_MIN),
    };
    match validation.apply(schema.root, document.root()) {
        Err(Stop::TooCostly) => Err("the value needs too many steps of this schema; simplify one of them".into()),
        Err(Stop::TooLong { at, pattern }) => Err(report::too_long(&document.pointer_to(at), pattern)),
        _ if validation.violations.is_empty() => Ok(()),
        _ => Err(report::refusal(schema, document, &validation.violations)),
    }
}

/// Why a validation ends early.
#[derive(Clone, Copy)]
enum Stop<'s> {
    /// It has found the wanted number of violations.
    Enough,
    TooCostly,
    /// A pattern can't check a string. That is no violation, because `not` would turn one into a pass.
    TooLong {
        at: Position,
        pattern: &'s Pattern,
    },
}

type Flow<'s> = Result<(), Stop<'s>>;

struct Validation<'s> {
    schema: &'s Schema,
    violations: Vec<Violation<'s>>,
    /// The length of `violations` at which the search stops.
    wanted: usize,
    /// The resource of each subschema that is being applied, the outermost first.
    scope: Vec<usize>,
    /// The children of the current value and its ancestors that a rule has evaluated, if the schema tracks them.
    evaluated: Vec<Position>,
    steps_left: usize,
}

impl<'s> Validation<'s> {
    /// Applies all rules of a subschema, and records their violations.
    fn apply(&mut self, subschema: Position, value: Value<'_>) -> Flow<'s> {
        if self.steps_left == 0 || self.scope.len() == NESTING_MAX {
            return Err(Stop::TooCostly);
        }
        self.steps_left -= 1;
        let subschema = self.schema.at(subschema);
        if subschema.is_nullable && value.kind() == Kind::Null {
            return Ok(());
        }
        let first_evaluated = self.evaluated.len();
        self.scope.push(subschema.resource);
        let flow = subschema.rules.iter().try_for_each(|rule| self.apply_rule(rule, value, first_evaluated));
        self.scope.pop();
        flow
    }

    fn apply_rule(&mut self, rule: &'s Rule, value: Value<'_>, first_evaluated: usize) -> Flow<'s> {
        let operand = self.schema.source.at(rule.operand);
        let holds = match &rule.test {
            Test::Never => false,
            Test::Type(types) => has_type(value, types),
            Test::Const => value == operand,
            Test::Enum(values) => values.contains(&self.schema.source, value),
            Test::Bound(bound) => value.kind() != Kind::Number || bound.allows(value.cmp(&operand)),
            Test::MultipleOf(divisor) => value.as_number().is_none_or(|number| number.is_multiple_of(*divisor)),
            Test::Size(kind, bound, limit) => value.kind() != *kind || has_size(value, *bound, *limit),
            Test::Pattern(pattern) => value.as_str().map_or(Ok(true), |text| has_match(pattern, &text, value))?,
            Test::Format(format) => value.as_str().is_none_or(|text| (format.accepts)(&text)),
            Test::Required { name, beside } => {
                let applies = value.kind() == Kind::Object && beside.as_ref().is_none_or(|it| value.has_member(it));
                !applies || value.has_member(name)
            }
            Test::Not => !self.matches(rule.operand, value)?,
            Test::Contains { schema, bound, count, evaluates } => {
                value.kind() != Kind::Array || bound.allows(self.count_matches(*schema, value, *evaluates)?.cmp(count))
            }
            Test::UniqueItems => {
                return first_repeated(value.items()).map_or(Ok(()), |item| self.violate(rule, item, false));
            }
            Test::Items { first, rest } => return self.apply_to_items(first, *rest, value),
            Test::Members(members) => return self.apply_to_members(members, value),
            Test::PropertyNames => return self.apply_to_names(rule.operand, value),
            Test::DependentSchema(name) => {
                return value.member(name).map_or(Ok(()), |_| self.apply(rule.operand, value));
            }
            Test::Reference(index) => return self.apply(self.target(&self.schema.references[*index]), value),
            Test::AllOf(all) => return all.iter().try_for_each(|subschema| self.apply(*subschema, value)),
            Test::AnyOf(alternatives) | Test::OneOf(alternatives) => return self.choose(rule, alternatives, value),
            Test::If { then, otherwise } => {
                let branch = if self.matches(rule.operand, value)? { then } else { otherwise };
                return branch.map_or(Ok(()), |branch| self.apply(branch, value));
            }
            Test::Unevaluated(kind) if value.kind() != *kind => true,
            Test::Unevaluated(_) => return self.apply_to_unevaluated(rule.operand, value, first_evaluated),
        };
        if holds { Ok(()) } else { self.violate(rule, value, false) }
    }

    fn violate(&mut self, rule: &'s Rule, value: Value<'_>, is_ambiguous: bool) -> Flow<'s> {
        self.violations.push(Violation { rule, at: value.position(), is_ambiguous, is_name: false });
        if self.violations.len() < self.wanted { Ok(()) } else { Err(Stop::Enough) }
    }

    /// Whether `value` is valid for a subschema. Records no violation.
    fn matches(&mut self, subschema: Position, value: Value<'_>) -> Result<bool, Stop<'s>> {
        let (violations, evaluated) = (self.violations.len(), self.evaluated.len());
        let wanted = std::mem::replace(&mut self.wanted, violations + 1);
        let flow = self.apply(subschema, value);
        self.wanted = wanted;
        if !matches!(flow, Err(Stop::Enough)) {
            return flow.map(|()| true);
        }
        self.violations.truncate(violations);
        self.evaluated.truncate(evaluated);
        Ok(false)
    }

    /// Applies a subschema to an item or a member, which then counts as evaluated.
    fn apply_to_child(&mut self, subschema: Position, child: Value<'_>) -> Flow<'s> {
        let evaluated = self.evaluated.len();
        self.apply(subschema, child)?;
        self.evaluated.truncate(evaluated);
        self.evaluated.extend(self.schema.tracks_evaluated.then_some(child.position()));
        Ok(())
    }

    fn apply_to_items(&mut self, first: &[Position], rest: Option<Position>, array: Value<'_>) -> Flow<'s> {
        for (index, item) in array.items().enumerate() {
            let Some(subschema) = first.get(index).copied().or(rest) else { break };
            self.apply_to_child(subschema, item)?;
        }
        Ok(())
    }

    fn count_matches(&mut self, subschema: Position, array: Value<'_>, evaluates: bool) -> Result<usize, Stop<'s>> {
        let mut count = 0;
        for item in array.items() {
            let evaluated = self.evaluated.len();
            if self.matches(subschema, item)? {
                count += 1;
                self.evaluated.truncate(evaluated);
                self.evaluated.extend((evaluates && self.schema.tracks_evaluated).then_some(item.position()));
            }
        }
        Ok(count)
    }

    fn apply_to_members(&mut self, members: &'s Members, object: Value<'_>) -> Flow<'s> {
        for (name, member) in object.members() {
            let named = members.named.binary_search_by(|(known, _)| known.as_str().cmp(&name));
            let mut is_known = named.is_ok();
            if let Ok(index) = named {
                self.apply_to_child(members.named[index].1, member)?;
            }
            for (pattern, subschema) in &members.patterns {
                if has_match(pattern, &name, member)? {
                    is_known = true;
                    self.apply_to_child(*subschema, member)?;
                }
            }
            if !is_known && let Some(rest) = members.rest {
                self.apply_to_child(rest, member)?;
            }
        }
        Ok(())
    }

    fn apply_to_names(&mut self, subschema: Position, object: Value<'_>) -> Flow<'s> {
        let first = self.violations.len();
        let flow = object.names().try_for_each(|name| self.apply(subschema, name));
        self.violations[first..].iter_mut().for_each(|violation| violation.is_name = true);
        flow
    }

    fn apply_to_unevaluated(&mut self, subschema: Position, parent: Value<'_>, first_evaluated: usize) -> Flow<'s> {
        let mut evaluated = self.evaluated[first_evaluated..].to_vec();
        evaluated.sort_unstable();
        let mut others = parent.children().filter(|child| evaluated.binary_search(&child.position()).is_err());
        others.try_for_each(|child| self.apply_to_child(subschema, child))
    }

    fn target(&self, reference: &Reference) -> Position {
        let Some(name) = &reference.dynamic_anchor else { return reference.target };
        let anchors = &self.schema.dynamic_anchors;
        let within = |resource: &usize| anchors.iter().find(|it| it.resource == *resource && it.name == *name);
        self.scope.iter().find_map(within).map_or(reference.target, |anchor| anchor.target)
    }

    /// Applies `anyOf` or `oneOf`.
    fn choose(&mut self, rule: &'s Rule, alternatives: &[Position], value: Value<'_>) -> Flow<'s> {
        let is_exclusive = matches!(rule.test, Test::OneOf(_));
        let mut matching = 0;
        for alternative in alternatives {
            matching += usize::from(self.matches(*alternative, value)?);
            if matching > 0 && !is_exclusive && !self.schema.tracks_evaluated {
                break;
            }
        }
        match matching {
            // A search for one violation needs no details.
            0 if self.wanted > 1 + self.violations.len() => match self.intended(alternatives, value) {
                Some(alternative) => self.apply(alternative, value),
                None => self.violate(rule, value, false),
            },
            0 => self.violate(rule, value, false),
            2.. if is_exclusive => self.violate(rule, value, true),
            _ => Ok(()),
        }
    }

    /// Returns the only alternative that accepts the type of `value`, and its tags such as `"kind":"card"`. The
    /// violations of that one tell a client more than that no alternative matches.
    fn intended(&self, alternatives: &[Position], value: Value<'_>) -> Option<Position> {
        let mut candidates = alternatives.iter().filter(|alternative| self.suits(**alternative, value, LOOKAHEAD));
        let first = *candidates.next()?;
        candidates.next().is_none().then_some(first)
    }

    /// Whether `value` has the type and the tags of a subschema, through up to `depth` references.
    fn suits(&self, subschema: Position, value: Value<'_>, depth: usize) -> bool {
        self.schema.at(subschema).rules.iter().all(|rule| match &rule.test {
            Test::Never => false,
            Test::Type(types) => has_type(value, types),
            Test::Const => value == self.schema.source.at(rule.operand),
            Test::Reference(index) if depth > 0 => {
                self.suits(self.target(&self.schema.references[*index]), value, depth - 1)
            }
            Test::Members(members) => members.named.iter().all(|(name, subschema)| {
                let tag = self.schema.at(*subschema).rules.iter().find(|rule| matches!(rule.test, Test::Const));
                tag.is_none_or(|tag| value.member(name).is_none_or(|it| it == self.schema.source.at(tag.operand)))
            }),
            _ => true,
        })
    }
}

fn has_match<'s>(pattern: &'s Pattern, text: &str, field: Value<'_>) -> Result<bool, Stop<'s>> {
    pattern.matches(text).ok_or(Stop::TooLong { at: field.position(), pattern })
}

fn has_type(value: Value<'_>, types: &Types) -> bool {
    types.kinds.contains(&value.kind())
        || match types.integers {
            Integers::None => false,
            Integers::ByValue => value.as_number().is_some_and(Number::is_integer),
            Integers::ByText => value.kind() == Kind::Number && !value.text().contains(['.', 'e', 'E']),
        }
}

fn has_size(value: Value<'_>, bound: Bound, limit: usize) -> bool {
    // Most strings are far below their limit, which their JSON shows without a count of characters.
    let size = || value.as_str().map_or_else(|| value.children().count(), |text| text.chars().count());
    (bound == Bound::AtMost && value.text().len() <= limit) || bound.allows(size().cmp(&limit))
}
