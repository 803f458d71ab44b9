//! A core WebAssembly module, as compilers write it: its bytes, imports and exports.

use anyhow::{Context as _, Result};
use std::collections::BTreeMap;
use std::fmt;
use wasm_encoder::{ExportSection, RawSection};
use wasmparser::{ExternalKind, Parser, Payload, TypeRef, ValType};

/// The export that a component runs when it is instantiated.
const INITIALIZE: &str = "_initialize";
/// The export of a WASI command that starts its runtime, and runs `main`.
const START: &str = "_start";

/// The type of a core function. It is displayed in the text format of WebAssembly.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Signature {
    pub(super) parameters: Vec<ValType>,
    pub(super) results: Vec<ValType>,
}

impl fmt::Display for Signature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(param")?;
        self.parameters.iter().try_for_each(|kind| write!(f, " {kind}"))?;
        f.write_str(") (result")?;
        self.results.iter().try_for_each(|kind| write!(f, " {kind}"))?;
        f.write_str(")")
    }
}

#[derive(Debug)]
pub(super) struct Import {
    pub(super) module: String,
    pub(super) name: String,
}

#[derive(Debug, Default)]
pub(super) struct Module {
    pub(super) bytes: Vec<u8>,
    pub(super) imports: Vec<Import>,
    /// The exported functions.
    pub(super) exports: BTreeMap<String, Signature>,
    pub(super) exports_memory: bool,
    /// Whether a generator of bindings has embedded the types of a world.
    pub(super) embeds_world: bool,
}

impl Module {
    pub(super) fn parse(bytes: Vec<u8>) -> Result<Self> {
        let module = Self::read_sections(&bytes).context("can't read the WebAssembly module; compile it again")?;
        Ok(Self { bytes, ..module })
    }

    fn read_sections(bytes: &[u8]) -> Result<Self> {
        let mut module = Self::default();
        let mut types = Vec::new();
        // The type of each function. Imported functions come first.
        let mut functions = Vec::new();
        for payload in Parser::new(0).parse_all(bytes) {
            match payload? {
                Payload::TypeSection(section) => {
                    types = section.into_iter_err_on_gc_types().collect::<Result<_, _>>()?;
                }
                Payload::ImportSection(section) => {
                    for import in section.into_imports() {
                        let import = import?;
                        if let TypeRef::Func(index) = import.ty {
                            functions.push(index);
                        }
                        module.imports.push(Import { module: import.module.into(), name: import.name.into() });
                    }
                }
                Payload::FunctionSection(section) => {
                    functions.extend(section.into_iter().collect::<Result<Vec<_>, _>>()?);
                }
                Payload::ExportSection(section) => {
                    for export in section {
                        let export = export?;
                        module.exports_memory |= export.kind == ExternalKind::Memory && export.name == "memory";
                        if export.kind == ExternalKind::Func {
                            let kind = functions.get(export.index as usize).and_then(|at| types.get(*at as usize));
                            let kind: &wasmparser::FuncType = kind.context("it exports a function that it lacks")?;
                            let signature =
                                Signature { parameters: kind.params().to_vec(), results: kind.results().to_vec() };
                            module.exports.insert(export.name.into(), signature);
                        }
                    }
                }
                Payload::CustomSection(section) => module.embeds_world |= section.name().starts_with("component-type"),
                _ => {}
            }
        }
        Ok(module)
    }

    /// The names that this module imports from `module`.
    pub(super) fn imports_from(&self, module: &str) -> impl Iterator<Item = &str> {
        self.imports.iter().filter(move |import| import.module == module).map(|import| import.name.as_str())
    }

    /// Whether the name of an exported function starts with `prefix`.
    pub(super) fn exports_any(&self, prefix: &str) -> bool {
        self.exports.keys().any(|name| name.starts_with(prefix))
    }

    /// Whether this is a program with a `main`, as opposed to a library, which WASI calls a reactor.
    pub(super) fn is_command(&self) -> bool {
        self.exports.contains_key(START) && !self.exports.contains_key(INITIALIZE)
    }

    /// Makes a command start its runtime in each new instance, as a reactor does.
    pub(super) fn to_reactor(&self) -> Result<Self> {
        let mut reactor = wasm_encoder::Module::new();
        for payload in Parser::new(0).parse_all(&self.bytes) {
            let payload = payload?;
            if let Payload::ExportSection(section) = payload {
                let mut exports = ExportSection::new();
                for export in section {
                    let export = export?;
                    let name = if export.name == START { INITIALIZE } else { export.name };
                    exports.export(name, export.kind.into(), export.index);
                }
                reactor.section(&exports);
            } else if let Some((id, range)) = payload.as_section() {
                reactor.section(&RawSection { id, data: &self.bytes[range.start as usize..range.end as usize] });
            }
        }
        Self::parse(reactor.finish())
    }
}
