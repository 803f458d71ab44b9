//! Wraps a core module in a component, with a deterministic implementation of the WASI functions that it imports.
//!
//! The adapter (adapter.wat) stands on both sides of the module. It answers the imports, and it wraps the exports. So
//! it sees the context of a data type's `update`, and seeds itself without help from the author or from an SDK.

use super::module::Module;
use super::world;
use anyhow::{Context as _, Result, bail};
use std::fmt::Write as _;
use wit_bindgen_core::wit_parser::{WorldItem, WorldKey};
use wit_component::metadata::{self, Bindgen};
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};

/// The module name of the imports of WASI preview 1.
pub(super) const WASI: &str = "wasi_snapshot_preview1";
/// The size of the buffer for a printed line. `mks plugin logs` shows a line of this size in full.
const LINE_BYTES: usize = 256;

/// Wraps a module that embeds the types of its world. A module without WASI imports gets no adapter.
pub(super) fn component(module: &Module) -> Result<Vec<u8>> {
    let mut encoder = ComponentEncoder::default();
    let encoder = encoder.validate(true);
    let encoder = if module.imports_from(WASI).next().is_some() {
        check_storage(module)?;
        link(encoder, module)
    } else {
        encoder.module(&module.bytes)
    };
    encoder.and_then(ComponentEncoder::encode).context("can't turn the compiled module into a component")
}

/// Refuses a storage plugin that could make nonces or file names from numbers that repeat in each instance.
fn check_storage(module: &Module) -> Result<()> {
    let repeating = module.imports_from(WASI).find(|name| ["random_get", "clock_time_get"].contains(name));
    if let Some(name) = repeating
        && module.exports_any("my-key-store:storage-")
    {
        bail!(
            "a storage plugin can't import WASI's `{name}`: its results repeat in each instance, and a repeated nonce \
             breaks encryption. Nothing was built. An adapter gets real random bytes by setting `random-bytes`. In \
             Rust, remove `metadata.mks.target` from Cargo.toml, so that HashMap needs no random numbers"
        );
    }
    Ok(())
}

/// Adds the module and its adapter to `encoder`. The exports of the module's world become those of the adapter.
fn link<'a>(encoder: &'a mut ComponentEncoder, module: &Module) -> Result<&'a mut ComponentEncoder> {
    let (without_world, embedded) = metadata::decode(&module.bytes)?;
    let mut inner = without_world.context("it exports no plugin world; in Rust, use an export macro of the SDK")?;
    let strings = string_encoding(&embedded);
    let Bindgen { mut resolve, world, .. } = embedded;
    let mut adapter = wat::parse_str(adapter_text(module)?)?;
    // The encoder merges all worlds, and expects those of one name to be equal.
    resolve.worlds[world].name = "outer".to_owned();
    embed_component_metadata(&mut adapter, &resolve, world, strings, false)?;
    world::embed(&mut adapter, world::AUTHOR)?;
    resolve.worlds[world].name = "inner".to_owned();
    resolve.worlds[world].exports.clear();
    embed_component_metadata(&mut inner, &resolve, world, strings, false)?;
    encoder.module(&inner)?.adapter(WASI, &adapter)
}

/// The encoding of the strings that a module's exports take and return.
fn string_encoding(Bindgen { resolve, world, metadata, .. }: &Bindgen) -> StringEncoding {
    let of_describe = |(key, _): (&WorldKey, &WorldItem)| metadata.export_encodings.get(resolve, key, "describe");
    resolve.worlds[*world].exports.iter().find_map(of_describe).unwrap_or_default()
}

/// Renders the adapter of a module in the text format.
fn adapter_text(module: &Module) -> Result<String> {
    let mut imports = String::new();
    let mut exports = String::new();
    for (index, (name, signature)) in module.exports.iter().enumerate() {
        let inner = format!("$inner{index}");
        if name.starts_with("my-key-store:") {
            let context = match name.rsplit_once('#') {
                // The first four parameters of `update` are its context.
                Some((_, "update")) => parameters(4),
                Some((_, "sample")) => parameters(1) + &"(i64.const 0)".repeat(3),
                _ => "(i64.const 0)".repeat(4),
            };
            let arguments = parameters(signature.parameters.len());
            let body = format!("(call $begin_call {context}) (call {inner} {arguments}) (call $end_call)");
            writeln!(exports, "(func (export {name:?}) {signature} {body})")?;
        } else if name.starts_with("cabi_") {
            writeln!(exports, "(export {name:?} (func {inner}))")?;
        } else {
            continue;
        }
        writeln!(imports, "(import \"__main_module__\" {name:?} (func {inner} {signature}))")?;
    }
    Ok(format!("(module {imports} {} {exports} {})", include_str!("adapter.wat"), line_buffer()?))
}

/// Renders instructions that push the first `count` parameters of a function.
fn parameters(count: usize) -> String {
    (0..count).map(|index| format!("(local.get {index})")).collect::<Vec<_>>().concat()
}

/// Renders the globals that hold a line, and `$swap_line`, which exchanges them with the first bytes of the memory.
fn line_buffer() -> Result<String> {
    let mut globals = format!("(global $LINE_BYTES i32 (i32.const {LINE_BYTES}))");
    let mut swaps = String::new();
    for at in (0..LINE_BYTES).step_by(16) {
        writeln!(globals, "(global $line{at} (mut v128) (v128.const i64x2 0 0))")?;
        writeln!(swaps, "(v128.load (i32.const {at}))")?;
        writeln!(swaps, "(v128.store (i32.const {at}) (global.get $line{at}))")?;
        writeln!(swaps, "(global.set $line{at})")?;
    }
    Ok(format!("{globals} (func $swap_line {swaps})"))
}
