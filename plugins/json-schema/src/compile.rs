//! Compiles a whole schema: its subschemas first, and then the references between them.

use crate::keywords::{Compiler, Link};
use crate::part;
use crate::report::mistake;
use crate::resources::Resources;
use crate::schema::{NESTING_MAX, Rule, Schema, Test};
use crate::settings::Settings;
use mks_json_text::{Document, Position};

/// Returns the compiled schema, or says which part of `source` is wrong.
pub(crate) fn compile(source: Document<'static>, settings: &Settings) -> Result<Schema, String> {
    let subschemas = source.values().map(|_| None).collect();
    let part = settings.part.as_ref().map(|part| part::find(&source, part)).transpose()?;
    let resources = Resources::new(&source, part)?;
    let mut compiler = Compiler { source: &source, settings, resources, subschemas, links: Vec::new() };
    let root = compiler.subschema(part.unwrap_or(source.root()), "false", 0)?;
    let mut references = Vec::new();
    // A target within an unknown keyword is compiled only now, and may add links.
    while let Some(&Link { operand, resource, is_dynamic }) = compiler.links.get(references.len()) {
        let (reference, named) = compiler.resources.resolve(operand, resource, is_dynamic)?;
        compiler.subschema(source.at(reference.target), "$ref", named)?;
        if let Some(name) = &reference.dynamic_anchor
            && part.is_some()
        {
            for (target, resource) in compiler.resources.dynamic_targets(name) {
                compiler.subschema(source.at(target), "$ref", resource)?;
            }
        }
        references.push(reference);
    }
    let Compiler { resources, subschemas, .. } = compiler;
    let mut rules = subschemas.iter().flatten().flat_map(|subschema| &subschema.rules);
    let tracks_evaluated = rules.any(|rule| matches!(rule.test, Test::Unevaluated(_)));
    let dynamic_anchors = resources.into_dynamic_anchors();
    let schema = Schema { source, root, subschemas, references, dynamic_anchors, tracks_evaluated };
    let mut is_checked = vec![false; schema.subschemas.len()];
    for json in schema.source.values().filter(|json| schema.subschemas[json.position().index()].is_some()) {
        check_progress(&schema, json.position(), 0, &mut is_checked)?;
    }
    Ok(schema)
}

/// Fails if a subschema applies itself to the same value again, so that no validation would end.
fn check_progress(schema: &Schema, at: Position, depth: usize, is_checked: &mut [bool]) -> Result<(), String> {
    if depth > NESTING_MAX {
        let problem = "refers to itself without descending into the value. Remove that circle of references";
        return Err(mistake(&schema.source, schema.source.at(at), problem));
    }
    if !is_checked[at.index()] {
        for inner in schema.at(at).rules.iter().flat_map(|rule| applied_in_place(schema, rule)) {
            check_progress(schema, inner, depth + 1, is_checked)?;
        }
        is_checked[at.index()] = true;
    }
    Ok(())
}

/// Returns the subschemas that `rule` applies to the value itself. The target of a dynamic reference is not known yet.
fn applied_in_place(schema: &Schema, rule: &Rule) -> Vec<Position> {
    match &rule.test {
        Test::Reference(index) if schema.references[*index].dynamic_anchor.is_none() => {
            vec![schema.references[*index].target]
        }
        Test::AllOf(all) | Test::AnyOf(all) | Test::OneOf(all) => all.clone(),
        Test::Not | Test::DependentSchema(_) => vec![rule.operand],
        Test::If { then, otherwise } => [Some(rule.operand), *then, *otherwise].into_iter().flatten().collect(),
        _ => Vec::new(),
    }
}
