//! Builds a plugin from a core module that any compiler has written.

use super::module::{Import, Module};
use super::wasi::{self, WASI};
use super::world::{self, World};
use crate::ui::output::remark;
use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use wasmparser::Parser;

/// Wraps the module in `file`. It needs no `world` if its bindings have embedded one.
pub(crate) fn component(file: &Path, world: Option<World>) -> Result<Vec<u8>> {
    let shown = file.display();
    let bytes = std::fs::read(file).with_context(|| format!("can't read {shown}"))?;
    ensure!(
        !Parser::is_component(&bytes),
        "{shown} is a component already. Use it with `mks plugin check`, or name the core module that it was made from"
    );
    ensure!(
        Parser::is_core_wasm(&bytes),
        "{shown} is not a WebAssembly module. Name the .wasm file of your compiler, or the directory of a plugin"
    );
    let mut module = Module::parse(bytes)?;
    check_imports(&module)?;
    match world {
        Some(world) => world::declare(&mut module, world)?,
        None => ensure!(module.embeds_world, "{shown} does not say which kind of plugin it is. Add --world WORLD"),
    }
    if module.is_command() {
        remark(
            "the module is a command: its `main` runs in each new instance, and must return without calling exit. If \
             the plugin traps, build a reactor (Go: -buildmode=c-shared; clang and Zig: -mexec-model=reactor)",
        );
        module = module.to_reactor()?;
    }
    wasi::component(&module)
}

fn check_imports(module: &Module) -> Result<()> {
    let is_foreign = |import: &&Import| import.module != WASI && !import.module.contains("my-key-store:");
    let foreign = module.imports.iter().filter(is_foreign);
    let foreign: Vec<String> = foreign.map(|Import { module, name }| format!("{module}.{name}")).collect();
    ensure!(
        foreign.is_empty(),
        "the module imports {}, which nodes don't offer. Nothing was built. Compile it for WASI preview 1 (wasip1), and \
         link all its libraries into it",
        foreign.join(", ").escape_debug()
    );
    Ok(())
}
