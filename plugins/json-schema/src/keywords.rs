//! Turns the keywords of subschemas into rules, and refuses operands of the wrong form. Unknown keywords are ignored.

use crate::draft::Draft;
use crate::format::Format;
use crate::pattern::Pattern;
use crate::report::mistake;
use crate::resources::Resources;
use crate::schema::{Bound, Integers, Members, Rule, Subschema, TYPES, Test, Types};
use crate::settings::Settings;
use mks_json_text::{Divisor, Document, Kind, Number, Position, Set, Value};

const SIZES: [(&str, Kind, Bound); 6] = [
    ("minLength", Kind::String, Bound::AtLeast),
    ("maxLength", Kind::String, Bound::AtMost),
    ("minItems", Kind::Array, Bound::AtLeast),
    ("maxItems", Kind::Array, Bound::AtMost),
    ("minProperties", Kind::Object, Bound::AtLeast),
    ("maxProperties", Kind::Object, Bound::AtMost),
];

/// A reference whose target may not be known yet.
#[derive(Clone, Copy)]
pub(crate) struct Link<'a> {
    pub(crate) operand: Value<'a>,
    pub(crate) resource: usize,
    pub(crate) is_dynamic: bool,
}

pub(crate) struct Compiler<'a> {
    pub(crate) source: &'a Document<'a>,
    pub(crate) settings: &'a Settings,
    pub(crate) resources: Resources<'a>,
    pub(crate) subschemas: Vec<Option<Subschema>>,
    pub(crate) links: Vec<Link<'a>>,
}

impl<'a> Compiler<'a> {
    /// Compiles `json` and all subschemas within it. `keyword` is its parent, and `outer` is the parent's resource.
    pub(crate) fn subschema(
        &mut self,
        json: Value<'a>,
        keyword: &'static str,
        outer: usize,
    ) -> Result<Position, String> {
        let position = json.position();
        if self.subschemas[position.index()].is_some() {
            return Ok(position);
        }
        let resource = self.resources.enter(json, outer)?;
        let draft = self.resources.draft(resource);
        let mut keywords = Keywords { compiler: self, json, resource, draft, rules: Vec::new() };
        match json.as_bool() {
            Some(true) => {}
            Some(false) => keywords.add(keyword, json, Test::Never),
            None if json.kind() == Kind::Object => keywords.read()?,
            None => return Err(keywords.wrong(json, r#"must be an object such as {"type":"string"}, or a boolean"#)),
        }
        let is_nullable = keywords.is_nullable()?;
        self.subschemas[position.index()] = Some(Subschema { resource, draft, is_nullable, rules: keywords.rules });
        Ok(position)
    }
}

/// Reads one subschema.
struct Keywords<'c, 'a> {
    compiler: &'c mut Compiler<'a>,
    json: Value<'a>,
    resource: usize,
    draft: Draft,
    rules: Vec<Rule>,
}

impl<'a> Keywords<'_, 'a> {
    fn read(&mut self) -> Result<(), String> {
        self.read_definitions()?;
        if self.draft.ignores_siblings() && self.get("$ref").is_some() {
            self.read_references();
            return Ok(());
        }
        self.read_equality()?;
        self.read_references();
        self.read_numbers()?;
        self.read_sizes_and_text()?;
        self.read_requirements()?;
        self.read_members()?;
        self.read_items()?;
        self.read_contains()?;
        self.read_combinations()?;
        // These two depend on the results of all other rules.
        for (keyword, kind) in [("unevaluatedItems", Kind::Array), ("unevaluatedProperties", Kind::Object)] {
            self.add_applicator(keyword, Test::Unevaluated(kind))?;
        }
        Ok(())
    }

    /// `nullable` also counts beside `$ref` in all drafts, because generators write it there.
    fn is_nullable(&self) -> Result<bool, String> {
        if !self.compiler.settings.honors_nullable {
            return Ok(false);
        }
        Ok(self.get_of("nullable", Kind::Boolean)?.and_then(Value::as_bool) == Some(true))
    }

    /// Returns the operand of a keyword, if the subschema has it and its draft knows it.
    fn get(&self, keyword: &str) -> Option<Value<'a>> {
        let operand = self.json.member(keyword)?;
        (!self.draft.lacks(keyword)).then_some(operand)
    }

    /// Like [`Self::get`], for a keyword whose operand must be of this kind.
    fn get_of(&self, keyword: &str, kind: Kind) -> Result<Option<Value<'a>>, String> {
        self.get(keyword).map(|operand| self.of_kind(operand, kind)).transpose()
    }

    fn of_kind(&self, operand: Value<'a>, kind: Kind) -> Result<Value<'a>, String> {
        match TYPES.iter().find(|(.., named)| *named == Some(kind) && operand.kind() != kind) {
            Some((_, words, _)) => Err(self.wrong(operand, &format!("must be {words}"))),
            None => Ok(operand),
        }
    }

    fn wrong(&self, part: Value<'a>, problem: &str) -> String {
        mistake(self.compiler.source, part, problem)
    }

    fn add(&mut self, keyword: &'static str, operand: Value<'a>, test: Test) {
        self.rules.push(Rule { keyword, operand: operand.position(), test });
    }

    /// Adds `test` if the subschema has this keyword, whose operand is a subschema too.
    fn add_applicator(&mut self, keyword: &'static str, test: Test) -> Result<(), String> {
        let operand = self.optional(keyword)?;
        self.rules.extend(operand.map(|operand| Rule { keyword, operand, test }));
        Ok(())
    }

    fn subschema(&mut self, json: Value<'a>, keyword: &'static str) -> Result<Position, String> {
        self.compiler.subschema(json, keyword, self.resource)
    }

    fn optional(&mut self, keyword: &'static str) -> Result<Option<Position>, String> {
        self.get(keyword).map(|operand| self.subschema(operand, keyword)).transpose()
    }

    /// Compiles an array of subschemas. The result is empty if the keyword is absent.
    fn list(&mut self, keyword: &'static str) -> Result<Vec<Position>, String> {
        let Some(operand) = self.get(keyword) else { return Ok(Vec::new()) };
        if operand.items().next().is_none() {
            return Err(self.wrong(operand, "must be an array with at least one schema"));
        }
        operand.items().map(|item| self.subschema(item, keyword)).collect()
    }

    /// Compiles an object of subschemas, and returns them sorted by name.
    fn map(&mut self, keyword: &'static str) -> Result<Vec<(String, Position)>, String> {
        let mut named: Vec<(String, Position)> = Vec::new();
        for (name, json) in self.get_of(keyword, Kind::Object)?.into_iter().flat_map(Value::members) {
            let at = named.partition_point(|(earlier, _)| **earlier < *name);
            named.insert(at, (name.into_owned(), self.subschema(json, keyword)?));
        }
        Ok(named)
    }

    fn count(&self, operand: Value<'a>) -> Result<usize, String> {
        let count = operand.as_number().and_then(Number::to_count);
        count.ok_or_else(|| self.wrong(operand, "must be an integer of at least 0"))
    }

    fn regex(&self, operand: Value<'a>) -> Result<Pattern, String> {
        let pattern = self.compiler.resources.text(operand)?;
        let compile = |unicode| Pattern::new(&pattern, unicode);
        // Many schemas have needless escapes such as `\_`, which JavaScript allows only without its flag `u`. But `\A`
        // or `\p{Lettre}` would then match these letters.
        let is_foreign = |rest: &str| rest.starts_with(|c: char| c.is_alphabetic() && !"bBdDfnrsStuvwWx".contains(c));
        let is_portable = !pattern.split('\\').skip(1).any(is_foreign);
        let regex = compile(true).or_else(|error| if is_portable { compile(false) } else { Err(error) });
        regex.map_err(|error| self.wrong(operand, &format!("is no regular expression of JavaScript: {error}")))
    }

    fn read_definitions(&mut self) -> Result<(), String> {
        for keyword in ["$comment", "contentEncoding", "contentMediaType", "description", "format", "title"] {
            self.get_of(keyword, Kind::String)?;
        }
        self.map("$defs")?;
        self.map("definitions")?;
        self.optional("contentSchema").map(drop)
    }

    fn read_references(&mut self) {
        for (keyword, is_dynamic) in [("$ref", false), ("$dynamicRef", true), ("$recursiveRef", true)] {
            if let Some(operand) = self.get(keyword) {
                self.add(keyword, operand, Test::Reference(self.compiler.links.len()));
                self.compiler.links.push(Link { operand, resource: self.resource, is_dynamic });
            }
        }
    }

    fn read_equality(&mut self) -> Result<(), String> {
        if let Some(operand) = self.get("type") {
            let mut types = Types { kinds: Vec::new(), integers: Integers::None };
            let is_list = operand.items().next().is_some();
            for name in operand.items().chain((!is_list).then_some(operand)) {
                match TYPES.iter().find(|(known, ..)| name.as_str().as_deref() == Some(known)) {
                    Some((.., Some(kind))) => types.kinds.push(*kind),
                    Some(_) if self.draft == Draft::V4 => types.integers = Integers::ByText,
                    Some(_) => types.integers = Integers::ByValue,
                    None => {
                        let problem =
                            r#"must be "null", "boolean", "integer", "number", "string", "array" or "object""#;
                        return Err(self.wrong(name, problem));
                    }
                }
            }
            self.add("type", operand, Test::Type(types));
        }
        if let Some(operand) = self.get("const") {
            self.add("const", operand, Test::Const);
        }
        if let Some(operand) = self.get("enum") {
            let values = Set::new(operand).ok_or_else(|| self.wrong(operand, "must be an array"))?;
            self.add("enum", operand, Test::Enum(values));
        }
        Ok(())
    }

    fn read_numbers(&mut self) -> Result<(), String> {
        for (keyword, bound, strict_keyword, strict) in [
            ("minimum", Bound::AtLeast, "exclusiveMinimum", Bound::Above),
            ("maximum", Bound::AtMost, "exclusiveMaximum", Bound::Below),
        ] {
            // In draft 4, the strict keyword only changes the meaning of the other.
            let strict_kind = match self.draft {
                Draft::V4 => Kind::Boolean,
                Draft::OpenApi if self.get(strict_keyword).and_then(Value::as_bool).is_some() => Kind::Boolean,
                _ => Kind::Number,
            };
            let strict_operand = self.get_of(strict_keyword, strict_kind)?;
            if let Some(limit) = self.get_of(keyword, Kind::Number)? {
                let is_strict = strict_operand.and_then(Value::as_bool) == Some(true);
                self.add(keyword, limit, Test::Bound(if is_strict { strict } else { bound }));
            }
            if let Some(limit) = strict_operand
                && strict_kind == Kind::Number
            {
                self.add(strict_keyword, limit, Test::Bound(strict));
            }
        }
        if let Some(operand) = self.get("multipleOf") {
            let problem = || format!("must be a number above 0, with at most {} digits", Divisor::DIGITS_MAX);
            let divisor = operand.as_number().and_then(Divisor::new).ok_or_else(|| self.wrong(operand, &problem()))?;
            self.add("multipleOf", operand, Test::MultipleOf(divisor));
        }
        Ok(())
    }

    fn read_sizes_and_text(&mut self) -> Result<(), String> {
        for (keyword, kind, bound) in SIZES {
            if let Some(operand) = self.get(keyword) {
                self.add(keyword, operand, Test::Size(kind, bound, self.count(operand)?));
            }
        }
        if let Some(operand) = self.get("pattern") {
            self.add("pattern", operand, Test::Pattern(self.regex(operand)?.into()));
        }
        if self.compiler.settings.checks_formats
            && let Some(operand) = self.get("format")
            && let Some(format) = Format::named(&self.compiler.resources.text(operand)?)
        {
            self.add("format", operand, Test::Format(format));
        }
        Ok(())
    }

    fn read_requirements(&mut self) -> Result<(), String> {
        if let Some(names) = self.get("required") {
            self.require("required", names, None)?;
        }
        // Draft 2019-09 has split `dependencies`. It still applies, because a schema that has it expects so.
        for keyword in ["dependentRequired", "dependentSchemas", "dependencies"] {
            for (name, operand) in self.get_of(keyword, Kind::Object)?.into_iter().flat_map(Value::members) {
                if keyword == "dependentRequired" || (keyword == "dependencies" && operand.kind() == Kind::Array) {
                    self.require(keyword, operand, Some(&name))?;
                } else {
                    self.subschema(operand, keyword)?;
                    self.add(keyword, operand, Test::DependentSchema(name.into_owned()));
                }
            }
        }
        Ok(())
    }

    fn require(&mut self, keyword: &'static str, names: Value<'a>, beside: Option<&str>) -> Result<(), String> {
        if names.kind() != Kind::Array {
            return Err(self.wrong(names, r#"must be an array with the names of fields, such as ["id"]"#));
        }
        for operand in names.items() {
            let name = self.compiler.resources.text(operand)?.into_owned();
            self.add(keyword, operand, Test::Required { name, beside: beside.map(str::to_owned) });
        }
        Ok(())
    }

    fn read_members(&mut self) -> Result<(), String> {
        let named = self.map("properties")?;
        let mut patterns = Vec::new();
        for json in self.get_of("patternProperties", Kind::Object)?.into_iter().flat_map(Value::children) {
            patterns.push((self.regex(json.name_of_member())?, self.subschema(json, "patternProperties")?));
        }
        let rest = self.optional("additionalProperties")?;
        if !named.is_empty() || !patterns.is_empty() || rest.is_some() {
            self.add("properties", self.json, Test::Members(Members { named, patterns, rest }));
        }
        self.add_applicator("propertyNames", Test::PropertyNames)
    }

    fn read_items(&mut self) -> Result<(), String> {
        let additional = self.optional("additionalItems")?;
        let (first, rest) = match self.get("items").filter(|items| items.kind() == Kind::Array) {
            Some(items) if self.draft >= Draft::V2020 => {
                return Err(self.wrong(items, "must be one schema. Draft 2020-12 has prefixItems for a list of them"));
            }
            Some(_) => (self.list("items")?, additional),
            None => (self.list("prefixItems")?, self.optional("items")?),
        };
        if !first.is_empty() || rest.is_some() {
            self.add("items", self.json, Test::Items { first, rest });
        }
        if let Some(operand) = self.get_of("uniqueItems", Kind::Boolean)?.filter(|it| it.as_bool() == Some(true)) {
            self.add("uniqueItems", operand, Test::UniqueItems);
        }
        Ok(())
    }

    fn read_contains(&mut self) -> Result<(), String> {
        let [min, max] = ["minContains", "maxContains"].map(|it| self.get(it).map(|it| self.count(it)).transpose());
        let (min, max) = (min?, max?);
        let Some(schema) = self.optional("contains")? else { return Ok(()) };
        let evaluates = self.draft >= Draft::V2020;
        let test = |bound, count| Test::Contains { schema, bound, count, evaluates };
        let keyword = if min.is_some() { "minContains" } else { "contains" };
        self.add(keyword, self.json, test(Bound::AtLeast, min.unwrap_or(1)));
        if let Some(max) = max {
            self.add("maxContains", self.json, test(Bound::AtMost, max));
        }
        Ok(())
    }

    fn read_combinations(&mut self) -> Result<(), String> {
        let all_of: fn(Vec<Position>) -> Test = Test::AllOf;
        for (keyword, test) in [("allOf", all_of), ("anyOf", Test::AnyOf), ("oneOf", Test::OneOf)] {
            let subschemas = self.list(keyword)?;
            if !subschemas.is_empty() {
                self.add(keyword, self.json, test(subschemas));
            }
        }
        self.add_applicator("not", Test::Not)?;
        let (then, otherwise) = (self.optional("then")?, self.optional("else")?);
        self.add_applicator("if", Test::If { then, otherwise })
    }
}
