//! Estimates the expanded size of a component, to reject expansion bombs (as in the "billion laughs" attack).
//!
//! The compiler processes a nested component once per instance. It also inlines types and instances at each use. So a
//! file of a few hundred bytes can exhaust the machine's memory.
//!
//! This module traverses the component before the compiler does, and only counts what the compiler would create. The
//! traversal stops when a count exceeds its limit.

use anyhow::{Context as _, Error, Result, anyhow, bail, ensure};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use wasmparser::{
    CanonicalFunction, Chunk, ComponentAlias, ComponentDefinedType, ComponentExternalKind as Kind, ComponentImport,
    ComponentInstance, ComponentOuterAliasKind, ComponentType, ComponentTypeRef, ComponentValType, Instance,
    InstanceTypeDeclaration, Parser, Payload, TypeBounds,
};

/// The maximum number of parts (types, functions, instances) in a plugin after inlining. Each costs the compiler about
/// a microsecond and 500 bytes. Rust plugins have up to 3,000 parts, JavaScript plugins 20,000.
const PARTS_MAX: u64 = 200_000;
/// Each instance of a nested component counts as this many parts toward [`PARTS_MAX`], which thus allows about 1,000
/// instances.
const INSTANCE_PARTS: u64 = 200;
/// The maximum number of modules and components nested in a plugin, at any depth. The compiler's memory use grows
/// quadratically with this number.
const NESTED_MAX: usize = 1_000;
/// The maximum nesting depth of components, types and instances. Parsers recurse once per level.
const DEPTH_MAX: usize = 100;

const MISSING: &str = "it refers to something that does not exist";

/// Rejects a WebAssembly component that would be too large or too deeply nested once the compiler has inlined its
/// parts.
pub(super) fn check(component: &[u8]) -> Result<()> {
    let mut nested = 0;
    for payload in Parser::new(0).parse_all(component) {
        match payload? {
            Payload::ModuleSection { .. } | Payload::ComponentSection { .. } => nested += 1,
            // Estimate the nesting depth of the WebAssembly types before parsing them. The parser is recursive, so deep
            // nesting could overflow its stack.
            Payload::ComponentTypeSection(types) => {
                let Range { start, end } = types.range();
                check_depth(declared_depth(component.get(start as usize..end as usize)))?;
            }
            _ => {}
        }
        ensure!(
            nested <= NESTED_MAX,
            "it contains more than {NESTED_MAX} modules and components: link them into fewer"
        );
    }
    Expansion::default().component(component, &BTreeMap::new())?;
    Ok(())
}

/// Estimates how deeply the types in a WebAssembly type section are nested, without parsing the section. Counts every
/// occurrence of the two bytes that open a nested type. The estimate can be too high, but never too low.
fn declared_depth(types: Option<&[u8]>) -> usize {
    types.unwrap_or_default().windows(2).filter(|pair| matches!(pair, [0x01, 0x41 | 0x42])).count()
}

fn check_depth(depth: usize) -> Result<()> {
    ensure!(
        depth <= DEPTH_MAX,
        "its components, types or instances are nested more than {DEPTH_MAX} deep: make it flatter"
    );
    Ok(())
}

fn check_parts(parts: u64) -> Result<()> {
    ensure!(
        parts <= PARTS_MAX,
        "it has more than {PARTS_MAX} parts once its nested components, types and instances are expanded \
         at each use: use fewer instances and smaller types"
    );
    Ok(())
}

/// The size and nesting depth of one type, function or instance in a WebAssembly component.
#[derive(Clone)]
struct ItemSize<'a> {
    /// The size of this item: the number of types, functions and instances that it contains, directly or indirectly. A
    /// definition that is used twice counts twice.
    parts: u64,
    /// How many levels of types and instances are nested in this WebAssembly definition.
    depth: usize,
    /// The exports of a WebAssembly instance or instance type, by name. Empty for other kinds of definitions.
    exports: Rc<BTreeMap<&'a str, ItemSize<'a>>>,
}

impl<'a> ItemSize<'a> {
    /// Computes a type's size and nesting depth from its `members`, such as a record's fields. A member without a type
    /// (`None`) counts as size 1.
    fn of(members: &[Option<&Self>]) -> Result<Self> {
        let parts = members.iter().map(|member| member.map_or(1, |item| item.parts)).sum::<u64>() + 1;
        let depth = members.iter().flatten().map(|item| item.depth).max().unwrap_or(0) + 1;
        check_parts(parts)?;
        check_depth(depth)?;
        Ok(Self { parts, depth, exports: Rc::default() })
    }

    fn instance(exports: BTreeMap<&'a str, Self>) -> Result<Self> {
        let members: Vec<_> = exports.values().map(Some).collect();
        let Self { parts, depth, .. } = Self::of(&members)?;
        Ok(Self { parts, depth, exports: Rc::new(exports) })
    }
}

/// The definitions parsed so far in one WebAssembly component or instance type.
#[derive(Default)]
struct Scope<'a> {
    types: Vec<ItemSize<'a>>,
    functions: Vec<ItemSize<'a>>,
    instances: Vec<ItemSize<'a>>,
    components: Vec<&'a [u8]>,
    /// The number of imports of each core WebAssembly module. The compiler resolves them every time the module is
    /// instantiated.
    modules: Vec<u64>,
    exports: BTreeMap<&'a str, ItemSize<'a>>,
}

/// Estimates a component's size after inlining, by traversing it as the compiler does.
///
/// A stack of scopes is enough, because a nested component may only be instantiated where it is defined.
#[derive(Default)]
struct Expansion<'a> {
    scope: Scope<'a>,
    outer: Vec<Scope<'a>>,
    parts: u64,
}

impl<'a> Expansion<'a> {
    /// Adds the cost of instantiating a component to the size estimate. `given` holds the arguments that are passed for
    /// the component's imports. The outermost component gets no arguments.
    ///
    /// Recurses into nested components, at most [`DEPTH_MAX`] levels deep.
    fn component(&mut self, bytes: &'a [u8], given: &BTreeMap<&'a str, ItemSize<'a>>) -> Result<ItemSize<'a>> {
        self.open()?;
        let mut parser = Parser::new(0);
        let mut rest = bytes;
        loop {
            let Chunk::Parsed { consumed, payload } = parser.parse(rest, true)? else { bail!("it ends too early") };
            rest = &rest[consumed..];
            self.count_parts(1)?;
            match payload {
                Payload::End(_) => return self.close(),
                Payload::ModuleSection { unchecked_range, .. } => {
                    let module = cut(&mut rest, &unchecked_range)?;
                    // Count one unit per KiB, because the compiler scans the module again for each instance of the
                    // enclosing component.
                    self.count_parts((module.len() >> 10) as u64)?;
                    let imports = count_imports(module)?;
                    self.count_parts(imports)?;
                    self.scope.modules.push(imports);
                }
                Payload::ComponentSection { unchecked_range, .. } => {
                    let component = cut(&mut rest, &unchecked_range)?;
                    self.scope.components.push(component);
                }
                section => self.section(section, given)?,
            }
        }
    }

    fn section(&mut self, section: Payload<'a>, given: &BTreeMap<&'a str, ItemSize<'a>>) -> Result<()> {
        match section {
            Payload::InstanceSection(instances) => {
                for instance in instances {
                    self.core_instance(&instance?)?;
                }
            }
            Payload::ComponentTypeSection(types) => {
                for ty in types {
                    let item = self.define(&ty?)?;
                    self.push(Kind::Type, item)?;
                }
            }
            Payload::ComponentImportSection(imports) => {
                for import in imports {
                    self.import(import?, given)?;
                }
            }
            Payload::ComponentAliasSection(aliases) => {
                for alias in aliases {
                    self.alias(&alias?)?;
                }
            }
            Payload::ComponentInstanceSection(instances) => {
                for instance in instances {
                    let item = self.instance(&instance?)?;
                    self.push(Kind::Instance, item)?;
                }
            }
            Payload::ComponentCanonicalSection(functions) => {
                for function in functions {
                    self.canonical(&function?)?;
                }
            }
            Payload::ComponentExportSection(exports) => {
                for export in exports {
                    let export = export?;
                    let item = self.item(export.kind, export.index)?;
                    self.export(export.name.name, export.kind, item)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn open(&mut self) -> Result<()> {
        check_depth(self.outer.len())?;
        self.outer.push(std::mem::take(&mut self.scope));
        Ok(())
    }

    /// Leaves the current scope, and returns its exports as an `ItemSize`.
    fn close(&mut self) -> Result<ItemSize<'a>> {
        let outer = self.outer.pop().unwrap_or_default();
        ItemSize::instance(std::mem::replace(&mut self.scope, outer).exports)
    }

    fn count_parts(&mut self, parts: u64) -> Result<()> {
        self.parts += parts;
        check_parts(self.parts)
    }

    fn space(&mut self, kind: Kind) -> Result<&mut Vec<ItemSize<'a>>> {
        Ok(match kind {
            Kind::Func => &mut self.scope.functions,
            Kind::Type => &mut self.scope.types,
            Kind::Instance => &mut self.scope.instances,
            Kind::Module | Kind::Component | Kind::Value => return Err(passed_on_error(kind)),
        })
    }

    fn item(&mut self, kind: Kind, index: u32) -> Result<ItemSize<'a>> {
        self.space(kind)?.get(index as usize).cloned().context(MISSING)
    }

    fn push(&mut self, kind: Kind, item: ItemSize<'a>) -> Result<()> {
        self.count_parts(item.parts)?;
        self.space(kind)?.push(item);
        Ok(())
    }

    fn export(&mut self, name: &'a str, kind: Kind, item: ItemSize<'a>) -> Result<()> {
        self.scope.exports.insert(name, item.clone());
        self.push(kind, item)
    }

    fn import(&mut self, import: ComponentImport<'a>, given: &BTreeMap<&'a str, ItemSize<'a>>) -> Result<()> {
        let ComponentImport { name, ty } = import;
        if let ComponentTypeRef::Module(_) = ty {
            // An imported module can't be measured, so assume the maximum size. Instantiating it then exceeds the
            // limit. An unused one is rejected later, by the import check.
            self.scope.modules.push(PARTS_MAX);
            return Ok(());
        }
        // Prefer the item that the parent component passed for this import. It may be larger than the import's type
        // declares.
        let item = match given.get(name.name) {
            Some(item) => item.clone(),
            None => self.declared(&ty)?,
        };
        self.push(ty.kind(), item)
    }

    fn alias(&mut self, alias: &ComponentAlias<'a>) -> Result<()> {
        match alias {
            ComponentAlias::InstanceExport { kind, instance_index, name } => {
                let instance = self.item(Kind::Instance, *instance_index)?;
                self.push(*kind, instance.exports.get(name).cloned().context(MISSING)?)
            }
            ComponentAlias::Outer { kind: ComponentOuterAliasKind::Type, count, index } => {
                let scope = match *count as usize {
                    0 => Some(&self.scope),
                    count => self.outer.len().checked_sub(count).and_then(|at| self.outer.get(at)),
                };
                let item = scope.and_then(|scope| scope.types.get(*index as usize)).cloned();
                self.push(Kind::Type, item.context(MISSING)?)
            }
            ComponentAlias::Outer { kind: ComponentOuterAliasKind::CoreModule, .. } => {
                Err(passed_on_error(Kind::Module))
            }
            ComponentAlias::Outer { kind: ComponentOuterAliasKind::Component, .. } => {
                Err(passed_on_error(Kind::Component))
            }
            ComponentAlias::Outer { kind: ComponentOuterAliasKind::CoreType, .. }
            | ComponentAlias::CoreInstanceExport { .. } => self.count_parts(1),
        }
    }

    fn core_instance(&mut self, instance: &Instance<'a>) -> Result<()> {
        let imports = match instance {
            Instance::Instantiate { module_index, .. } => {
                self.scope.modules.get(*module_index as usize).copied().context(MISSING)?
            }
            Instance::FromExports(_) => 0,
        };
        self.count_parts(1 + imports)
    }

    fn instance(&mut self, instance: &ComponentInstance<'a>) -> Result<ItemSize<'a>> {
        let mut items = BTreeMap::new();
        match instance {
            ComponentInstance::Instantiate { component_index, args } => {
                let component = self.scope.components.get(*component_index as usize).copied().context(MISSING)?;
                self.count_parts(INSTANCE_PARTS)?;
                for arg in args.iter() {
                    let item = self.item(arg.kind, arg.index)?;
                    self.count_parts(item.parts)?;
                    items.insert(arg.name, item);
                }
                self.component(component, &items)
            }
            ComponentInstance::FromExports(exports) => {
                for export in exports.iter() {
                    items.insert(export.name.name, self.item(export.kind, export.index)?);
                }
                ItemSize::instance(items)
            }
        }
    }

    fn canonical(&mut self, function: &CanonicalFunction) -> Result<()> {
        match function {
            CanonicalFunction::Lift { type_index, .. } => {
                let ty = self.item(Kind::Type, *type_index)?;
                self.push(Kind::Func, ty)
            }
            CanonicalFunction::Lower { func_index, .. } => {
                let function = self.item(Kind::Func, *func_index)?;
                self.count_parts(function.parts)
            }
            _ => self.count_parts(1),
        }
    }

    fn define(&mut self, ty: &ComponentType<'a>) -> Result<ItemSize<'a>> {
        match ty {
            ComponentType::Defined(ty) => self.made_of(&members(ty)),
            ComponentType::Func(function) => {
                let params = function.params.iter().map(|(_, ty)| Some(*ty));
                self.made_of(&params.chain([function.result]).collect::<Vec<_>>())
            }
            ComponentType::Resource { .. } => ItemSize::of(&[]),
            ComponentType::Instance(declarations) => {
                self.open()?;
                for declaration in declarations.iter() {
                    self.declare(declaration)?;
                }
                self.close()
            }
            ComponentType::Component(_) => Err(passed_on_error(Kind::Component)),
        }
    }

    fn declare(&mut self, declaration: &InstanceTypeDeclaration<'a>) -> Result<()> {
        match declaration {
            InstanceTypeDeclaration::CoreType(_) => Ok(()),
            InstanceTypeDeclaration::Type(ty) => {
                let item = self.define(ty)?;
                self.push(Kind::Type, item)
            }
            InstanceTypeDeclaration::Alias(alias) => self.alias(alias),
            InstanceTypeDeclaration::Export { name, ty } => {
                let item = self.declared(ty)?;
                self.export(name.name, ty.kind(), item)
            }
        }
    }

    /// Returns the size and nesting depth of an import or export, judged only by its declared type.
    fn declared(&mut self, ty: &ComponentTypeRef) -> Result<ItemSize<'a>> {
        match ty {
            ComponentTypeRef::Func(index)
            | ComponentTypeRef::Instance(index)
            | ComponentTypeRef::Type(TypeBounds::Eq(index)) => self.item(Kind::Type, *index),
            _ => ItemSize::of(&[]),
        }
    }

    fn made_of(&self, members: &[Option<ComponentValType>]) -> Result<ItemSize<'a>> {
        let mut items = Vec::with_capacity(members.len());
        for member in members {
            items.push(match member {
                Some(ComponentValType::Type(index)) => Some(self.scope.types.get(*index as usize).context(MISSING)?),
                Some(ComponentValType::Primitive(_)) | None => None,
            });
        }
        ItemSize::of(&items)
    }
}

/// Builds the error for a plugin that passes a module, component or value between its nested components. Such a
/// plugin's size can't be estimated, and no toolchain produces one.
fn passed_on_error(kind: Kind) -> Error {
    anyhow!(
        "it passes a {} between nested components: instantiate it where it is defined, and pass the instance",
        kind.desc()
    )
}

/// Returns the types of the fields, cases or elements of `ty`. An entry is `None` for a flag or a case that carries no
/// value.
fn members(ty: &ComponentDefinedType<'_>) -> Vec<Option<ComponentValType>> {
    use ComponentDefinedType as Ty;
    match ty {
        Ty::Primitive(_) | Ty::Own(_) | Ty::Borrow(_) => Vec::new(),
        Ty::Record(fields) => fields.iter().map(|(_, ty)| Some(*ty)).collect(),
        Ty::Variant(cases) => cases.iter().map(|case| case.ty).collect(),
        Ty::Tuple(types) => types.iter().map(|ty| Some(*ty)).collect(),
        Ty::Flags(names) | Ty::Enum(names) => vec![None; names.len()],
        Ty::List(ty) | Ty::FixedLengthList(ty, _) | Ty::Option(ty) => vec![Some(*ty)],
        Ty::Map(key, value) => vec![Some(*key), Some(*value)],
        Ty::Result { ok, err } => vec![*ok, *err],
        Ty::Future(ty) | Ty::Stream(ty) => vec![*ty],
    }
}

/// Splits as many bytes as `section` has off the front of `rest`.
fn cut<'a>(rest: &mut &'a [u8], section: &Range<u64>) -> Result<&'a [u8]> {
    let length = usize::try_from(section.end - section.start)?;
    let (front, after) = rest.split_at_checked(length).context("it ends too early")?;
    *rest = after;
    Ok(front)
}

fn count_imports(module: &[u8]) -> Result<u64> {
    for payload in Parser::new(0).parse_all(module) {
        if let Payload::ImportSection(imports) = payload? {
            return Ok(imports.into_imports().count() as u64);
        }
    }
    Ok(0)
}

#[cfg(test)]
mod tests {
    use super::check;
    use mks_guest_sdk::codec::Writer;

    const HEADER: &[u8] = b"\0asm\x0d\0\x01\0";

    fn section(id: u8, content: &[u8]) -> Vec<u8> {
        let mut out = Writer::default();
        out.byte(id).bytes(content);
        out.finish()
    }

    fn checked(text: &str) -> Result<(), String> {
        let component = wat::parse_str(text).unwrap_or_else(|error| panic!("{error}\n{text}"));
        check(&component).map_err(|error| error.to_string())
    }

    fn assert_refused(text: &str, why: &str) {
        let refused = checked(text).expect_err("the component exceeds a limit");
        assert!(refused.contains(why), "`{refused}` does not say `{why}`");
    }

    /// Builds `levels` nested components, each of which instantiates its inner component `instances` times.
    fn nested(levels: usize, instances: usize) -> String {
        let around = |inner: String, level: usize| {
            let instances = format!("(instance (instantiate $c{level}))").repeat(instances);
            format!("(component $c{} {inner} {instances})", level + 1)
        };
        (0..levels).fold("(component $c0)".to_owned(), around)
    }

    /// Builds a component with `length` definitions, each of which refers to the previous definition.
    fn chain(length: usize, first: &str, next: impl Fn(usize, usize) -> String) -> String {
        let rest: String = (1..length).map(|i| next(i, i - 1)).collect();
        format!("(component {first} {rest})")
    }

    #[test]
    fn instance_counts_multiply_across_nesting_levels() {
        for (levels, instances) in [(1, 900), (2, 30), (20, 1)] {
            assert_eq!(checked(&nested(levels, instances)), Ok(()), "{levels}, {instances}");
        }
        for (levels, instances) in [(2, 40), (3, 900)] {
            assert_refused(&nested(levels, instances), "use fewer instances");
        }
    }

    #[test]
    fn an_item_that_is_referenced_twice_is_counted_twice() {
        let types = |length| chain(length, "(type $t0 u8)", |i, one| format!("(type $t{i} (tuple $t{one} $t{one}))"));
        let instances = |length| {
            let next =
                |i, one| format!(r#"(instance $i{i} (export "a" (instance $i{one})) (export "b" (instance $i{one})))"#);
            chain(length, "(instance $i0)", next)
        };
        for text in [types(12), instances(12)] {
            assert_eq!(checked(&text), Ok(()));
        }
        for text in [types(40), instances(40)] {
            assert_refused(&text, "parts once");
        }
    }

    #[test]
    fn deep_nesting_is_rejected_before_the_parser_recurses() {
        let instances = |i, one| format!(r#"(instance $i{i} (export "a" (instance $i{one})))"#);
        assert_refused(&chain(150, "(instance $i0)", instances), "make it flatter");
        // The next two inputs are written as binary WebAssembly, because the text parser can't nest deeply enough. The
        // first input nests 5,000 instance types.
        let types = [&[1_u8][..], &[0x42, 1, 1].repeat(5_000), &[0x42, 0]].concat();
        let types = [HEADER, &section(7, &types)].concat();
        // Build an input of 150 nested components, each of which instantiates the component inside it.
        let around = |inner: Vec<u8>, _| [HEADER, &section(4, &inner), &section(5, &[1, 0, 0, 0])].concat();
        let components = (0..150).fold(HEADER.to_vec(), around);
        for component in [types, components] {
            let refused = check(&component).expect_err("it is too deep").to_string();
            assert!(refused.contains("make it flatter"), "{refused}");
        }
    }

    #[test]
    fn the_number_of_nested_modules_and_components_is_limited() {
        assert_eq!(checked(&format!("(component {})", "(core module)".repeat(1_000))), Ok(()));
        assert_refused(&format!("(component {})", "(core module)(component)".repeat(501)), "link them");
    }

    #[test]
    fn a_component_that_stubs_out_system_imports_is_accepted() {
        // This component mimics a JavaScript plugin. A nested component provides stubs for the system interfaces, so
        // the host need not provide them.
        let text = r#"(component
            (component $system
                (core module $m (func (export "f")))
                (core instance $i (instantiate $m))
                (func $f (canon lift (core func $i "f")))
                (component $shim (import "f" (func $f)) (export "now" (func $f)))
                (instance $clock (instantiate $shim (with "f" (func $f))))
                (export "clock" (instance $clock)))
            (component $plugin
                (import "clock" (instance $clock (export "now" (func))))
                (alias export $clock "now" (func $now))
                (export "run" (func $now)))
            (instance $s (instantiate $system))
            (alias export $s "clock" (instance $clock))
            (instance $p (instantiate $plugin (with "clock" (instance $clock))))
            (alias export $p "run" (func $run))
            (export "run" (func $run)))"#;
        assert_eq!(checked(text), Ok(()));
    }

    #[test]
    fn components_can_be_instantiated_only_where_they_are_defined() {
        let text = "(component $all (component $c) (component $d (alias outer $all $c (component $e)))
            (instance (instantiate $d)))";
        assert_refused(text, "passes a component between");
    }
}
