//! Builds the plugins that are part of every node for `wasm32-unknown-unknown` and turns them into components.
//!
//! A nested cargo does it, with a target directory of its own, so that it neither waits for the outer one nor shares
//! its flags. The components land in `OUT_DIR`, from where the library embeds them; no binary is kept in the
//! repository.

use anyhow::{Context, Result, ensure};
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};
use wit_component::ComponentEncoder;

#[allow(unreachable_pub, reason = "the library exports it")]
#[path = "src/toolchain.rs"]
mod toolchain;

/// The built-in resolvers: directories below `plugins`, and what they call themselves. The first one is the default.
const RESOLVERS: [(&str, &str); 4] = [
    ("lww", "lww"),
    ("first-write-wins", "first-write-wins"),
    ("longest", "longest"),
    ("keep-siblings", "keep-siblings"),
];
/// The built-in storage adapters, the same way.
const ADAPTERS: [(&str, &str); 4] =
    [("fjall-adapter", "fjall"), ("rocksdb-adapter", "rocksdb"), ("compress", "compress"), ("encrypt", "encrypt")];
/// The built-in storage engines, the same way.
const ENGINES: [(&str, &str); 1] = [("bitcask", "bitcask")];
/// The built-in data types, the same way.
const DATA_TYPES: [(&str, &str); 6] = [
    ("g-counter", "g-counter"),
    ("hyperloglog", "hyperloglog"),
    ("lww-map", "lww-map"),
    ("max", "max"),
    ("or-set", "or-set"),
    ("pn-counter", "pn-counter"),
];
/// The built-in resolvers that merge siblings for readers, the same way.
const MERGERS: [(&str, &str); 1] = [("cart-merge", "cart-merge")];
/// What else of the repository the components are made from.
const SOURCES: [&str; 4] = ["Cargo.lock", "guest-sdk/Cargo.toml", "guest-sdk/laws", "guest-sdk/src"];

fn main() -> Result<()> {
    let room = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").context("cargo sets CARGO_MANIFEST_DIR")?);
    let root = room.ancestors().nth(2).context("host/sandbox lies two levels below the root")?.to_path_buf();
    let out = PathBuf::from(env::var_os("OUT_DIR").context("cargo sets OUT_DIR")?);
    for source in SOURCES {
        println!("cargo::rerun-if-changed={}", root.join(source).display());
    }
    for (directory, _) in plugins() {
        println!("cargo::rerun-if-changed={}", root.join("plugins").join(directory).display());
    }
    for script in ["build.rs", "src/toolchain.rs"] {
        println!("cargo::rerun-if-changed={}", room.join(script).display());
    }
    println!("cargo::rerun-if-env-changed=RUSTUP_AUTO_INSTALL");

    let toolchain = toolchain::find().map_err(anyhow::Error::msg)?;
    let target_dir = guests_dir(&out, &root, toolchain.builds_std());
    let build = toolchain.build(&root, &target_dir, || {});
    let mut build = build.with_context(|| format!("cannot use {}", target_dir.display()))?;
    compile(&mut build.cargo)?;
    for (directory, name) in plugins() {
        let module = format!("mks_plugin_{}.wasm", directory.replace('-', "_"));
        let module = target_dir.join(toolchain::TARGET).join("release").join(module);
        encode(&module, &out.join(format!("{name}.wasm")))
            .with_context(|| format!("cannot make the component `{name}`"))?;
    }
    let mut tables = String::new();
    for (table, plugins) in [
        ("RESOLVERS", &RESOLVERS[..]),
        ("MERGERS", &MERGERS[..]),
        ("ADAPTERS", &ADAPTERS[..]),
        ("ENGINES", &ENGINES[..]),
        ("DATA_TYPES", &DATA_TYPES[..]),
    ] {
        let rows: Vec<String> = plugins.iter().map(|(_, name)| format!("builtin!({name:?})")).collect();
        writeln!(tables, "pub(crate) const {table}: &[Builtin] = &[{}];", rows.join(", "))?;
    }
    fs::write(out.join("builtin.rs"), tables).context("cannot write the tables of what is built in")
}

/// Directory and name of all that is built.
fn plugins() -> impl Iterator<Item = (&'static str, &'static str)> {
    RESOLVERS.into_iter().chain(MERGERS).chain(ADAPTERS).chain(ENGINES).chain(DATA_TYPES)
}

/// The target directory of the plugins, for all profiles of the outer build. Clones share it only where that saves a
/// build of the standard library.
fn guests_dir(out: &Path, root: &Path, builds_std: bool) -> PathBuf {
    // OUT_DIR is <target>/<profile>/build/<package>/out.
    let guests = out.ancestors().nth(4).unwrap_or(out).join("guests");
    let mut clone = DefaultHasher::new();
    root.hash(&mut clone);
    if builds_std { guests } else { guests.join(format!("{:016x}", clone.finish())) }
}

fn compile(cargo: &mut Command) -> Result<()> {
    cargo.arg("--locked");
    for (directory, _) in plugins() {
        cargo.arg(format!("--package=mks-plugin-{directory}"));
    }
    let status = cargo.status().context("cannot run cargo")?;
    ensure!(status.success(), "building the plugins failed ({status}); the compiler's words are above");
    Ok(())
}

fn encode(module: &Path, component: &Path) -> Result<()> {
    let module = fs::read(module).with_context(|| format!("cannot read {}", module.display()))?;
    let bytes = ComponentEncoder::default().validate(true).module(&module)?.encode()?;
    fs::write(component, bytes).with_context(|| format!("cannot write {}", component.display()))
}
