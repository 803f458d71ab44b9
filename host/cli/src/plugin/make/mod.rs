//! Builds a WebAssembly component from a plugin's sources, for `mks plugin build`.

pub(super) mod defaults;
mod module;
mod script;
mod shared;
mod world;
mod wasi;

mod c;
mod go;
mod javascript;
mod prebuilt;
mod python;
mod rust;

pub(crate) use c::bindings as c_bindings;
pub(crate) use prebuilt::component as from_module;
pub(crate) use shared::user_cache;
pub(crate) use world::World;

use anyhow::{Context as _, Result, bail};
use std::path::Path;

/// The WIT interface through which plugins print debug output.
const AUTHOR: &str = include_str!("../../../../../proto/plugin/author.wit");

/// Builds the plugin in `directory`, whose files show its language. The output of the tools goes to stderr.
///
/// # Errors
/// Fails if tools are missing, or if the plugin does not compile or exports no plugin world.
pub(crate) fn component(directory: &Path) -> Result<Vec<u8>> {
    let shown = directory.display();
    let is_there = |file: &str| directory.join(file).is_file();
    let canonical = || directory.canonicalize().with_context(|| format!("can't use {shown}"));
    if is_there("package.json") && is_there("plugin.js") {
        javascript::component(&canonical()?)
    } else if is_there("Cargo.toml") {
        rust::component(&canonical()?)
    } else if is_there("plugin.c") {
        wasi::component(&c::module(&canonical()?)?)
    } else if is_there("go.mod") {
        go::component(&canonical()?)
    } else if is_there("plugin.py") {
        python::component(&canonical()?)
    } else {
        bail!(
            "{shown} has no Cargo.toml, go.mod, package.json, plugin.py or plugin.c. Name the directory of a plugin, or \
             create one with `mks plugin new`"
        )
    }
}

/// Checks that a component receives exact 64-bit timestamps.
///
/// # Errors
/// Fails if the component was built with an old jco, which rounds them.
pub(crate) fn check_exact_numbers(component: &[u8]) -> Result<()> {
    if mks_sandbox::rounds_numbers(component) {
        bail!(
            "an old jco built this plugin: it sees rounded timestamps, so it may keep the earlier of two writes. Set \
             \"@bytecodealliance/jco\" to \"~1.42\" in package.json, and build it again"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests;
