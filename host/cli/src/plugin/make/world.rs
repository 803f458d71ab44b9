//! The kinds of plugins, and what a core module must export to be one.

use super::module::{Module, Signature};
use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum;
use std::collections::BTreeMap;
use wasmparser::ValType;
use wit_bindgen_core::wit_parser::abi::WasmType;
use wit_bindgen_core::wit_parser::{LiftLowerAbi, Resolve, WorldId, WorldItem};
use wit_component::{StringEncoding, embed_component_metadata};

/// The contracts, each after those that it uses.
const CONTRACTS: [&str; 13] = [
    include_str!("../../../../../proto/plugin/common.wit"),
    include_str!("../../../../../proto/plugin/author.wit"),
    include_str!("../../../../../proto/plugin/parameters.wit"),
    include_str!("../../../../../proto/plugin/datatype.wit"),
    include_str!("../../../../../proto/plugin/meaning.wit"),
    include_str!("../../../../../proto/plugin/trimming.wit"),
    include_str!("../../../../../proto/plugin/removals.wit"),
    include_str!("../../../../../proto/plugin/documents.wit"),
    include_str!("../../../../../proto/plugin/resolver.wit"),
    include_str!("../../../../../proto/plugin/inspector.wit"),
    include_str!("../../../../../proto/plugin/storage-adapter.wit"),
    include_str!("../../../../../proto/plugin/storage-engine.wit"),
    include_str!("../../../../../proto/plugin/engine-extensions.wit"),
];
/// The WIT world that imports `debug.print`.
pub(super) const AUTHOR: &str = "author";
/// The WIT world that imports `parameters.get`.
pub(super) const PARAMETERIZED: &str = "parameterized";
/// The WIT world that exports `configured.check`.
pub(super) const CHECKING: &str = "checking";

/// Kinds of plugins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum World {
    /// Resolves conflicts by the metadata of versions
    Resolver,
    /// Resolves conflicts by the values of versions
    ValueResolver,
    /// Data type, whose values clients change by operations
    Datatype,
    /// Validator of puts, or filter of ranges, scans and watches
    Inspector,
    /// Storage adapter that configures an engine
    StorageAdapter,
    /// Storage adapter that transforms values
    ValueAdapter,
    /// Storage engine, over a directory of files
    StorageEngine,
}

impl World {
    /// The name in the contracts and on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Resolver => "resolver",
            Self::ValueResolver => "value-resolver",
            Self::Datatype => "datatype",
            Self::Inspector => "inspector",
            Self::StorageAdapter => "storage-adapter",
            Self::ValueAdapter => "value-adapter",
            Self::StorageEngine => "storage-engine",
        }
    }

    /// The WIT worlds with the optional exports and imports of this kind of plugin.
    const fn optional(self) -> &'static [&'static str] {
        match self {
            Self::Resolver | Self::ValueResolver | Self::Inspector => &[PARAMETERIZED, CHECKING],
            Self::Datatype => {
                &["meanings", "summaries", "trimmable", "removable", "replaceable", PARAMETERIZED, CHECKING]
            }
            Self::StorageEngine => &["disk-access", "locating", "measuring", "upgrading"],
            Self::StorageAdapter | Self::ValueAdapter => &[],
        }
    }
}

/// Embeds the types of `world` in a module. The error lists all exports that are missing, wrong or unknown.
pub(super) fn declare(module: &mut Module, world: World) -> Result<()> {
    let mut names = vec![world.name(), AUTHOR];
    let mut expected = exports(world.name())?;
    for &name in world.optional() {
        let optional = exports(name)?;
        // A world of imports does no harm, because the component keeps only those that the module uses.
        if optional.is_empty() || optional.keys().any(|export| module.exports.contains_key(export)) {
            names.push(name);
            expected.extend(optional);
        }
    }
    let realloc = Signature { parameters: vec![ValType::I32; 4], results: vec![ValType::I32] };
    expected.insert("cabi_realloc".to_owned(), realloc);
    let faults = differences(module, &expected);
    ensure!(
        faults.is_empty(),
        "the module does not fit the world {}. Nothing was built. Name another --world, or correct these exports:\n- {}",
        world.name(),
        faults.join("\n- ")
    );
    names.into_iter().try_for_each(|name| embed(&mut module.bytes, name))
}

/// Appends the types of the WIT world `name` to a module.
pub(super) fn embed(module: &mut Vec<u8>, name: &str) -> Result<()> {
    let (contracts, world) = find(name)?;
    embed_component_metadata(module, &contracts, world, StringEncoding::UTF8, false)
}

fn differences(module: &Module, expected: &BTreeMap<String, Signature>) -> Vec<String> {
    let mut faults = Vec::new();
    if !module.exports_memory {
        faults.push("missing: memory".to_owned());
    }
    for (name, signature) in expected {
        match module.exports.get(name) {
            None => faults.push(format!("missing: {name} {signature}")),
            Some(found) if found != signature => faults.push(format!("wrong: {name} needs {signature}, not {found}")),
            Some(_) => {}
        }
    }
    let is_unknown = |name: &&String| name.starts_with("my-key-store:") && !expected.contains_key(*name);
    let unknown = module.exports.keys().filter(is_unknown);
    faults.extend(unknown.map(|name| format!("not in this world: {}", name.escape_debug())));
    faults
}

/// The core functions that the canonical ABI derives from the exports of the WIT world `name`.
fn exports(name: &str) -> Result<BTreeMap<String, Signature>> {
    let (contracts, world) = find(name)?;
    let mut exports = BTreeMap::new();
    for (key, item) in &contracts.worlds[world].exports {
        let WorldItem::Interface { id, .. } = item else { continue };
        for (name, function) in &contracts.interfaces[*id].functions {
            let core = contracts.wasm_signature(LiftLowerAbi::Sync.export_variant(), function);
            let signature = Signature { parameters: core_types(&core.params), results: core_types(&core.results) };
            exports.insert(format!("{}#{name}", contracts.name_world_key(key)), signature);
        }
    }
    Ok(exports)
}

fn core_types(types: &[WasmType]) -> Vec<ValType> {
    let core = |kind: &WasmType| match kind {
        WasmType::I32 | WasmType::Pointer | WasmType::Length => ValType::I32,
        WasmType::I64 | WasmType::PointerOrI64 => ValType::I64,
        WasmType::F32 => ValType::F32,
        WasmType::F64 => ValType::F64,
    };
    types.iter().map(core).collect()
}

fn find(name: &str) -> Result<(Resolve, WorldId)> {
    let mut contracts = Resolve::default();
    for text in CONTRACTS {
        contracts.push_str("contract.wit", text)?;
    }
    let world = contracts.worlds.iter().find_map(|(id, world)| (world.name == name).then_some(id));
    Ok((contracts, world.with_context(|| format!("the contracts have no world {name}"))?))
}
