//! The identifiers and anchors of a schema, and the targets of its references.

use crate::draft::Draft;
use crate::report::{mistake, place};
use crate::schema::{Anchor, Reference};
use crate::uri;
use mks_json_text::{Document, Kind, Pointer, Position, Value};
use std::borrow::Cow;

/// The whole schema, or a subschema with an `$id`.
struct Resource<'a> {
    uri: String,
    root: Value<'a>,
    draft: Draft,
}

pub(crate) struct Resources<'a> {
    source: &'a Document<'a>,
    all: Vec<Resource<'a>>,
    anchors: Vec<Anchor>,
    /// The resource of each position that [`Self::declare_all`] has entered.
    declared: Vec<Option<usize>>,
}

impl<'a> Resources<'a> {
    /// Begins with the resource 0, which is the whole file. `part` is its root, if that is a subschema.
    pub(crate) fn new(source: &'a Document<'a>, part: Option<Value<'a>>) -> Result<Self, String> {
        let mut resources = Self { source, all: Vec::new(), anchors: Vec::new(), declared: Vec::new() };
        let mut draft = resources.named_draft(source.root())?;
        if let Some(part) = part
            && draft.is_none()
        {
            draft = resources.named_draft(part)?.or_else(|| draft_of_api(source.root()));
        }
        let draft = draft.unwrap_or(Draft::V2020);
        resources.all.push(Resource { uri: "schema:/".into(), root: source.root(), draft });
        if part.is_some() {
            resources.declared = vec![None; source.values().len()];
            resources.declare_all(source.root(), 0);
        }
        Ok(resources)
    }

    /// Records the identifiers and anchors within `json`, because a part may refer to those of uncompiled subschemas.
    fn declare_all(&mut self, json: Value<'a>, outer: usize) {
        let mut resource = outer;
        // A mistake counts only if the part needs this subschema. The compiler then finds it again.
        if json.kind() == Kind::Object
            && let Ok(own) = self.enter(json, outer)
        {
            self.declared[json.position().index()] = Some(own);
            resource = own;
        }
        let is_data = |name: &str| matches!(name, "const" | "default" | "enum" | "example" | "examples");
        let members = json.members().filter(|(name, _)| !is_data(name)).map(|(_, member)| member);
        for child in members.chain(json.items()) {
            self.declare_all(child, resource);
        }
    }

    pub(crate) fn draft(&self, resource: usize) -> Draft {
        self.all[resource].draft
    }

    pub(crate) fn text(&self, operand: Value<'a>) -> Result<Cow<'a, str>, String> {
        operand.as_str().ok_or_else(|| mistake(self.source, operand, "must be a string"))
    }

    fn named_draft(&self, subschema: Value<'a>) -> Result<Option<Draft>, String> {
        let Some(operand) = subschema.member("$schema") else { return Ok(None) };
        let uri = self.text(operand)?;
        let name = uri.strip_prefix("https://").or_else(|| uri.strip_prefix("http://")).unwrap_or_default();
        Ok(Some(match name.trim_end_matches('#') {
            "json-schema.org/draft-04/schema" => Draft::V4,
            "json-schema.org/draft-06/schema" => Draft::V6,
            "json-schema.org/draft-07/schema" => Draft::V7,
            "json-schema.org/draft/2019-09/schema" => Draft::V2019,
            "json-schema.org/draft/2020-12/schema" | "json-schema.org/schema" => Draft::V2020,
            _ => {
                let problem = "names none of the drafts 4, 6, 7, 2019-09 and 2020-12. Remove it, or write \
                               https://json-schema.org/draft/2020-12/schema";
                return Err(mistake(self.source, operand, problem));
            }
        }))
    }

    /// Records the identifier and the anchors of a subschema within the resource `outer`. Returns its own resource.
    pub(crate) fn enter(&mut self, subschema: Value<'a>, outer: usize) -> Result<usize, String> {
        if let Some(Some(resource)) = self.declared.get(subschema.position().index()) {
            return Ok(*resource);
        }
        let draft = self.named_draft(subschema)?.unwrap_or(self.draft(outer));
        let mut resource = outer;
        let id = subschema.member(if draft == Draft::V4 { "id" } else { "$id" });
        // Older drafts ignore all keywords beside `$ref`. The whole schema has no other way to tell its address.
        let is_root = subschema.position() == self.source.root().position();
        if let Some(id) = id
            && (!draft.ignores_siblings() || is_root || subschema.member("$ref").is_none())
        {
            let text = self.text(id)?;
            let (address, fragment) = uri::split_fragment(&text);
            if !address.is_empty() {
                let uri = uri::resolve(&self.all[outer].uri, address);
                if self.all.iter().any(|known| known.uri == uri) {
                    return Err(mistake(self.source, id, "is the identifier of another part too"));
                }
                resource = self.all.len();
                self.all.push(Resource { uri, root: subschema, draft });
            }
            // Generators of schemas write the pointer of each subschema into its identifier.
            if !fragment.is_empty() && !fragment.starts_with('/') {
                self.add_anchor(resource, fragment, subschema, false)?;
            }
        }
        for (keyword, since, is_dynamic) in [("$dynamicAnchor", Draft::V2020, true), ("$anchor", Draft::V2019, false)] {
            if draft >= since
                && let Some(name) = subschema.member(keyword)
            {
                self.add_anchor(resource, &self.text(name)?, subschema, is_dynamic)?;
            }
        }
        let is_recursive = subschema.member("$recursiveAnchor").and_then(Value::as_bool) == Some(true);
        if is_recursive && draft == Draft::V2019 && self.all[resource].root.position() == subschema.position() {
            self.add_anchor(resource, "", subschema, true)?;
        }
        Ok(resource)
    }

    fn anchor(&self, resource: usize, name: &str) -> Option<&Anchor> {
        self.anchors.iter().find(|anchor| anchor.resource == resource && anchor.name == name)
    }

    fn add_anchor(&mut self, resource: usize, name: &str, target: Value<'a>, is_dynamic: bool) -> Result<(), String> {
        if self.anchor(resource, name).is_some_and(|known| known.target != target.position()) {
            return Err(mistake(self.source, target, &format!("has the anchor {name:?}, as another part does")));
        }
        self.anchors.push(Anchor { resource, name: name.to_owned(), target: target.position(), is_dynamic });
        Ok(())
    }

    /// Finds the target of a reference within the resource `from`. Also returns the resource that the reference names.
    pub(crate) fn resolve(
        &self,
        operand: Value<'a>,
        from: usize,
        is_dynamic: bool,
    ) -> Result<(Reference, usize), String> {
        let text = self.text(operand)?;
        let wrong = |problem| mistake(self.source, operand, &format!("refers to {}, {problem}", place(&text)));
        let (address, fragment) = uri::split_fragment(&text);
        let (uri, fragment) = (uri::resolve(&self.all[from].uri, address), uri::percent_decoded(fragment));
        let resource = self.all.iter().position(|known| known.uri == uri);
        let resource =
            resource.ok_or_else(|| wrong("but remote references are not loaded. Copy that schema into $defs"))?;
        let anchor = self.anchor(resource, &fragment);
        let by_pointer = || Some(Pointer::parse(&fragment).ok()?.find(self.all[resource].root)?.position());
        let target = anchor.map(|anchor| anchor.target).or_else(by_pointer);
        let target = target.ok_or_else(|| wrong("which does not exist"))?;
        let is_dynamic = is_dynamic && anchor.is_some_and(|anchor| anchor.is_dynamic);
        Ok((Reference { target, dynamic_anchor: is_dynamic.then_some(fragment) }, resource))
    }

    /// Returns the subschemas that a dynamic reference to `name` may reach, each with its resource.
    pub(crate) fn dynamic_targets(&self, name: &str) -> Vec<(Position, usize)> {
        let named = self.anchors.iter().filter(|anchor| anchor.is_dynamic && anchor.name == name);
        named.map(|anchor| (anchor.target, anchor.resource)).collect()
    }

    pub(crate) fn into_dynamic_anchors(mut self) -> Vec<Anchor> {
        self.anchors.retain(|anchor| anchor.is_dynamic);
        self.anchors
    }
}

/// Returns the draft of an API description before OpenAPI 3.1. A file that was YAML may have its version as a number.
fn draft_of_api(root: Value<'_>) -> Option<Draft> {
    let version = |name| root.member(name).map(|version| version.text().trim_matches('"')).unwrap_or_default();
    let is_old =
        version("swagger").starts_with('2') || version("openapi") == "3" || version("openapi").starts_with("3.0");
    is_old.then_some(Draft::OpenApi)
}
