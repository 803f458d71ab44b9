//! Finds schemas that accept every value.

use crate::schema::{Bound, Rule, Schema, TYPES, Test};
use mks_json_text::Position;

/// Returns `false` only if no JSON value breaks the schema.
pub(super) fn may_refuse(schema: &Schema) -> bool {
    let mut is_visited = vec![false; schema.subschemas.len()];
    let mut pending = vec![schema.root];
    while let Some(at) = pending.pop() {
        if std::mem::replace(&mut is_visited[at.index()], true) {
            continue;
        }
        for rule in &schema.at(at).rules {
            let Some(inner) = delegates(schema, rule) else { return true };
            pending.extend(inner);
        }
    }
    false
}

/// Returns the subschemas of which one must refuse a value for `rule` to do so. `None` means that it needs none.
fn delegates(schema: &Schema, rule: &Rule) -> Option<Vec<Position>> {
    Some(match &rule.test {
        Test::Size(_, Bound::AtLeast, 0) | Test::Contains { bound: Bound::AtLeast, count: 0, .. } => Vec::new(),
        Test::Type(types) if TYPES.iter().filter_map(|(.., kind)| *kind).all(|it| types.kinds.contains(&it)) => {
            Vec::new()
        }
        Test::AnyOf(all) if all.iter().any(|alternative| schema.at(*alternative).rules.is_empty()) => Vec::new(),
        Test::AllOf(all) | Test::AnyOf(all) => all.clone(),
        Test::OneOf(all) if all.len() == 1 => all.clone(),
        Test::Reference(index) if schema.references[*index].dynamic_anchor.is_none() => {
            vec![schema.references[*index].target]
        }
        Test::Items { first, rest } => first.iter().chain(rest).copied().collect(),
        Test::Members(members) => {
            let named = members.named.iter().map(|(_, subschema)| *subschema);
            named.chain(members.patterns.iter().map(|(_, subschema)| *subschema)).chain(members.rest).collect()
        }
        Test::DependentSchema(_) | Test::PropertyNames | Test::Unevaluated(_) => vec![rule.operand],
        Test::If { then, otherwise } => then.iter().chain(otherwise).copied().collect(),
        _ => return None,
    })
}
