//! Compiles the built-in plugins for `wasm32-unknown-unknown` and encodes them as components.
//!
//! A nested cargo build uses its own target directory, so it does not wait for the outer build.
//! The components are written to `OUT_DIR`, and the library embeds them. The repository contains no binaries.

use anyhow::{Context, Result, ensure};
use mks_toolchain::{BUILD_FOLDER, Target};
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};
use wit_component::ComponentEncoder;

/// The built-in resolvers, as (directory in `plugins`, plugin name). The first resolver is the default.
const RESOLVERS: [(&str, &str); 4] = [
    ("lww", "lww"),
    ("first-write-wins", "first-write-wins"),
    ("longest", "longest"),
    ("keep-siblings", "keep-siblings"),
];
/// The built-in storage adapters, as (directory, plugin name).
const ADAPTERS: [(&str, &str); 4] =
    [("fjall-adapter", "fjall"), ("rocksdb-adapter", "rocksdb"), ("compress", "compress"), ("encrypt", "encrypt")];
/// The built-in storage engines, as (directory, plugin name).
const ENGINES: [(&str, &str); 1] = [("bitcask", "bitcask")];
/// The built-in data types, as (directory, plugin name).
const DATA_TYPES: [(&str, &str); 8] = [
    ("g-counter", "g-counter"),
    ("hyperloglog", "hyperloglog"),
    ("json", "json"),
    ("lww-map", "lww-map"),
    ("max", "max"),
    ("or-set", "or-set"),
    ("pn-counter", "pn-counter"),
    ("stock", "stock"),
];
/// The built-in resolvers that merge siblings at read time, as (directory, plugin name).
const MERGERS: [(&str, &str); 1] = [("cart-merge", "cart-merge")];
/// The built-in filters, as (directory, plugin name).
const FILTERS: [(&str, &str); 1] = [("json-select", "json-select")];
/// The validators that a cluster installs with parameters, as (directory, plugin name).
const UNBOUND_VALIDATORS: [(&str, &str); 1] = [("json-schema", "json-schema")];
/// The resolvers that a cluster installs with parameters, as (directory, plugin name).
const UNBOUND_RESOLVERS: [(&str, &str); 1] = [("highest-field", "highest-field")];
/// The paths that the built-in plugins depend on, besides their own. A change to any of them rebuilds the plugins.
const SOURCES: [&str; 6] = [
    "Cargo.lock",
    "guest-sdk/Cargo.toml",
    "guest-sdk/laws",
    "guest-sdk/src",
    "plugins/counter-totals",
    "plugins/json-text",
];

fn main() -> Result<()> {
    let crate_dir = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").context("cargo sets CARGO_MANIFEST_DIR")?);
    let root = crate_dir.ancestors().nth(3).context("host/wasm/builtin is three levels below the root")?.to_path_buf();
    let out = PathBuf::from(env::var_os("OUT_DIR").context("cargo sets OUT_DIR")?);
    for source in SOURCES {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
    }
    for (directory, _) in plugins() {
        println!("cargo::rerun-if-changed={}", root.join("plugins").join(directory).display());
    }
    println!("cargo::rerun-if-env-changed=RUSTUP_AUTO_INSTALL");

    let toolchain = mks_toolchain::find(Target::Bare).map_err(anyhow::Error::msg)?;
    let target_dir = plugin_target_dir(&out, &root, toolchain.builds_std());
    let build = toolchain.build(&root, &target_dir, || {});
    let mut build = build.with_context(|| format!("cannot use {}", target_dir.display()))?;
    build.ignore_host_settings();
    compile(&mut build.cargo)?;
    for (directory, name) in plugins() {
        let module = format!("mks_plugin_{}.wasm", directory.replace('-', "_"));
        let module = target_dir.join(Target::Bare.name()).join("release").join(module);
        encode(&module, &out.join(format!("{name}.wasm")))
            .with_context(|| format!("cannot make the component `{name}`"))?;
    }
    let mut tables = String::new();
    for (table, plugins) in [
        ("resolvers", &RESOLVERS[..]),
        ("mergers", &MERGERS[..]),
        ("adapters", &ADAPTERS[..]),
        ("engines", &ENGINES[..]),
        ("data_types", &DATA_TYPES[..]),
        ("filters", &FILTERS[..]),
        ("unbound_validators", &UNBOUND_VALIDATORS[..]),
        ("unbound_resolvers", &UNBOUND_RESOLVERS[..]),
    ] {
        let rows: Vec<String> = plugins.iter().map(|(_, name)| format!("builtin!({name:?})")).collect();
        writeln!(tables, "{table}: &[{}],", rows.join(", "))?;
    }
    fs::write(out.join("builtins.rs"), format!("Builtins {{\n{tables}}}"))
        .context("cannot write the tables of built-in plugins")
}

/// The directory and the name of every built-in plugin.
fn plugins() -> impl Iterator<Item = (&'static str, &'static str)> {
    let unbound = UNBOUND_VALIDATORS.into_iter().chain(UNBOUND_RESOLVERS);
    RESOLVERS.into_iter().chain(MERGERS).chain(ADAPTERS).chain(ENGINES).chain(DATA_TYPES).chain(FILTERS).chain(unbound)
}

/// Returns the cargo target directory for building plugins, which all build profiles share.
///
/// Each clone of the repository gets its own, unless the build also compiles the standard library (`builds_std`).
/// Sharing one directory then avoids compiling it repeatedly.
fn plugin_target_dir(out: &Path, root: &Path, builds_std: bool) -> PathBuf {
    // Cargo sets `OUT_DIR` to <target>/<profile>/build/<package>/<hash>/out, so the target directory is five levels up.
    let shared_dir = out.ancestors().nth(5).unwrap_or(out).join(BUILD_FOLDER);
    let mut clone = DefaultHasher::new();
    root.hash(&mut clone);
    if builds_std { shared_dir } else { shared_dir.join(format!("{:016x}", clone.finish())) }
}

fn compile(cargo: &mut Command) -> Result<()> {
    cargo.arg("--locked");
    for (directory, _) in plugins() {
        cargo.arg(format!("--package=mks-plugin-{directory}"));
    }
    let status = cargo.status().context("cannot run cargo")?;
    ensure!(status.success(), "building the plugins failed ({status}); see the compiler output above");
    Ok(())
}

fn encode(module: &Path, component: &Path) -> Result<()> {
    let module = fs::read(module).with_context(|| format!("cannot read {}", module.display()))?;
    let bytes = ComponentEncoder::default().validate(true).module(&module)?.encode()?;
    fs::write(component, bytes).with_context(|| format!("cannot write {}", component.display()))
}
