//! Builds a WebAssembly component from a plugin's sources, for `mks plugin build`.

mod c;
mod javascript;
mod shared;

pub(crate) use c::bindings as c_bindings;

use crate::ui::output::remark;
use anyhow::{Context as _, Result, bail};
use mks_sandbox::toolchain;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use wit_component::ComponentEncoder;

/// The import module name that shows that a module depends on wasm-bindgen.
const WASM_BINDGEN: &[u8] = b"__wbindgen_placeholder__";
/// The WIT interface through which plugins print debug output.
const AUTHOR: &str = include_str!("../../../../../proto/plugin/author.wit");

/// Builds the plugin in `directory`: a Rust library crate, JavaScript with a package.json, or C with its WIT files. The
/// output of the tools goes to stderr.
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
        let module = module(&canonical()?)?;
        reject_browser_imports(directory, &module)?;
        encode(&module)
    } else if is_there("plugin.c") {
        encode(&c::module(&canonical()?)?)
    } else {
        bail!(
            "{shown} has no Cargo.toml, package.json or plugin.c. Name the directory of a plugin, or create one with \
             `mks plugin new`"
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

/// Rejects a module that imports browser functions through wasm-bindgen. The error names the responsible dependencies.
fn reject_browser_imports(directory: &Path, module: &[u8]) -> Result<()> {
    if !module.windows(WASM_BINDGEN.len()).any(|bytes| bytes == WASM_BINDGEN) {
        return Ok(());
    }
    let tree = ["tree", "--invert", "wasm-bindgen", "--depth", "1", "--prefix", "none", "--target", toolchain::TARGET];
    let tree = Command::new("cargo").args(tree).current_dir(directory).stderr(Stdio::null()).output();
    let tree = tree.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let names: Vec<&str> = tree.lines().skip(1).filter_map(|line| line.split(' ').next()).collect();
    let names = if names.is_empty() { "a dependency".to_owned() } else { names.join(", ") };
    bail!(
        "the plugin calls functions of a browser through wasm-bindgen, which {names} needs. A node has none. Turn off the \
         feature that does so (often named js, wasmbind or default), or use another crate"
    )
}

/// Wraps a core module in a component. The module must embed the types of its world, as the SDK's export macros do.
///
/// # Errors
/// Fails if the bytes are not a module, or the module exports no world.
pub(crate) fn encode(module: &[u8]) -> Result<Vec<u8>> {
    ComponentEncoder::default()
        .validate(true)
        .module(module)
        .and_then(|mut encoder| encoder.encode())
        .context("can't turn the compiled module into a component; the crate must use an export macro of the SDK")
}

/// Compiles a core module.
fn module(directory: &Path) -> Result<Vec<u8>> {
    let toolchain = toolchain::find().map_err(anyhow::Error::msg)?;
    let target = shared::target_directory(directory, toolchain.builds_std());
    if toolchain.builds_std() && !shared::has_std(&target) {
        remark(&format!(
            "compiling the standard library for WebAssembly, because this Rust has none for {}. It is kept in {} for all \
             plugins",
            toolchain::TARGET,
            target.display()
        ));
    }
    let on_wait = || remark(&format!("waiting for another build in {}", target.display()));
    let build = toolchain.build(directory, &target, on_wait);
    let mut build = build.with_context(|| format!("can't use {}", target.display()))?;
    let cargo = &mut build.cargo;
    cargo.args(["--lib", "--message-format=json-render-diagnostics"]).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let output = cargo.output().context("can't run cargo")?;
    if !output.status.success() {
        bail!("the plugin does not compile ({}); see the compiler's errors above", output.status);
    }
    let messages = String::from_utf8_lossy(&output.stdout);
    // The crate itself is compiled last.
    let module = messages.lines().rev().find_map(|line| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        let files = message.get("filenames")?.as_array()?.clone();
        files.iter().filter_map(|file| file.as_str()).find(|file| file.ends_with(".wasm")).map(PathBuf::from)
    });
    let module = module.context(
        "the crate builds no WebAssembly module: its Cargo.toml needs `[lib] crate-type = [\"cdylib\", \"rlib\"]`",
    )?;
    std::fs::read(&module).with_context(|| format!("can't read {}", module.display()))
}
