//! Builds plugins in C: generates bindings from the WIT files, then compiles and links with clang.
//!
//! There is no libc. guest-sdk/c has the few functions that the bindings need, so the plugin imports no system calls.

use super::module::Module;
use super::world;
use anyhow::{Context as _, Result, bail, ensure};
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use wit_bindgen_core::Files;
use wit_bindgen_core::wit_parser::{Resolve, WorldId};

/// The subdirectory of a plugin that holds its WIT files.
const CONTRACTS: &str = "wit";
/// The subdirectory for the bindings and the minimal C library. Each build regenerates it.
const GENERATED: &str = "gen";
/// The minimal C library that every C plugin is linked with.
const LIBRARY: [(&str, &str); 5] = [
    ("assert.h", include_str!("../../../../../guest-sdk/c/assert.h")),
    ("library.c", include_str!("../../../../../guest-sdk/c/library.c")),
    ("mks_parameters.h", include_str!("../../../../../guest-sdk/c/mks_parameters.h")),
    ("stdlib.h", include_str!("../../../../../guest-sdk/c/stdlib.h")),
    ("string.h", include_str!("../../../../../guest-sdk/c/string.h")),
];
/// The clang flags for freestanding, small and fast WebAssembly.
///
/// The stack is placed first, so that an overflow traps instead of overwriting data. The initial memory is large enough
/// that a short call never has to grow it, which would take longer than the call.
const FLAGS: [&str; 16] = [
    "--target=wasm32-unknown-unknown",
    "-std=c11",
    "-O2",
    "-mbulk-memory",
    "-ffreestanding",
    "-nostdlib",
    "-nostdlibinc",
    "-Igen",
    "-Wall",
    "-Wextra",
    "-Werror=implicit-function-declaration",
    "-Wl,--no-entry",
    "-Wl,--strip-all",
    "-Wl,--stack-first",
    "-Wl,-z,stack-size=65536",
    "-Wl,--initial-memory=1048576",
];

/// Writes the C bindings of a plugin's world and the minimal C library into `gen/`.
///
/// # Errors
/// Fails if the WIT files can't be read, or the plugin does not include the header of any world.
pub(crate) fn bindings(directory: &Path) -> Result<()> {
    generate(directory).map(drop)
}

/// Generates the bindings and the library. Returns the files to link, because `gen/` may also hold stale files of
/// another world.
fn generate(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut contracts = Resolve::default();
    let package = contracts.push_dir(directory.join(CONTRACTS));
    let (package, _) = package.context("can't read the contracts in wit/; `mks plugin new` creates them")?;
    let worlds = contracts.packages[package].worlds.values().copied().collect();
    let world = included_world(directory, &contracts, worlds)?;
    let mut files = Files::default();
    let options = wit_bindgen_c::Opts { rename: short_names(&contracts, world), ..wit_bindgen_c::Opts::default() };
    options
        .build()
        .generate(&mut contracts, world, &mut files)
        .context("can't generate C bindings from the contracts")?;
    let generated = directory.join(GENERATED);
    std::fs::create_dir_all(&generated).with_context(|| format!("can't create {}", generated.display()))?;
    let mut linked = Vec::new();
    for (name, bytes) in files.iter().chain(LIBRARY.map(|(name, text)| (name, text.as_bytes()))) {
        let file = generated.join(name);
        std::fs::write(&file, bytes).with_context(|| format!("can't write {}", file.display()))?;
        if !name.ends_with(".h") {
            linked.push(Path::new(GENERATED).join(name));
        }
    }
    Ok(linked)
}

/// The world whose header the plugin includes.
fn included_world(directory: &Path, contracts: &Resolve, worlds: Vec<WorldId>) -> Result<WorldId> {
    let mut text = String::new();
    for source in sources(directory)? {
        let read = std::fs::read_to_string(directory.join(&source));
        text.push_str(&read.with_context(|| format!("can't read {}", source.display()))?);
    }
    let include = |world: &WorldId| format!("#include \"{}.h\"", contracts.worlds[*world].name.replace('-', "_"));
    let found = worlds.iter().copied().find(|world| text.lines().any(|line| line.starts_with(&include(world))));
    found.with_context(|| {
        let known: Vec<String> = worlds.iter().map(include).collect();
        format!("plugin.c includes the header of no plugin world; add one of these lines: {}", known.join(", "))
    })
}

/// Maps each interface to its bare name, which prefixes its C identifiers. Interfaces with ambiguous names are skipped.
fn short_names(contracts: &Resolve, world: WorldId) -> Vec<(String, String)> {
    let world = &contracts.worlds[world];
    let full = world.imports.keys().chain(world.exports.keys()).map(|key| contracts.name_world_key(key));
    let mut names: Vec<(String, String)> = full
        .map(|full| {
            let (_, short) = full.rsplit_once('/').unwrap_or(("", &full));
            let short = short.split('@').next().unwrap_or(short).replace('-', "_");
            (full, short)
        })
        .collect();
    let all = names.clone();
    names.retain(|(full, short)| !all.iter().any(|(other, same)| same == short && other != full));
    names
}

/// The plugin's `.c` files, sorted so that builds are reproducible.
fn sources(directory: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory).with_context(|| format!("can't read {}", directory.display()))?;
    let names = entries.flatten().map(|entry| PathBuf::from(entry.file_name()));
    let mut sources: Vec<PathBuf> = names.filter(|name| name.extension().is_some_and(|kind| kind == "c")).collect();
    sources.sort();
    Ok(sources)
}

/// Compiles the plugin to a core module that embeds the types of its world.
pub(super) fn module(directory: &Path) -> Result<Module> {
    let clang = clang()?;
    let bindings = generate(directory)?;
    let output = tempfile::NamedTempFile::new().context("can't create a temporary file")?;
    let mut compile = Command::new(&clang);
    // Use relative paths, so that no local path ends up in the component.
    compile.current_dir(directory).args(FLAGS).arg("-o").arg(output.path()).args(sources(directory)?).args(bindings);
    let status = compile.stdout(Stdio::null()).status().with_context(|| format!("can't run {}", clang.display()))?;
    ensure!(status.success(), "the plugin does not compile ({status}); see the compiler's errors above");
    let mut module = Module::parse(std::fs::read(output.path()).context("can't read the output of the compiler")?)?;
    // The generated bindings declare their own imports and exports. Those of the library are declared here.
    world::embed(&mut module.bytes, world::AUTHOR)?;
    world::embed(&mut module.bytes, world::PARAMETERIZED)?;
    if module.exports_any("my-key-store:parameters/") {
        world::embed(&mut module.bytes, world::CHECKING)?;
    }
    Ok(module)
}

/// Finds a clang that can compile for WebAssembly and has the linker `wasm-ld`.
fn clang() -> Result<OsString> {
    let clang = env::var_os("CLANG").unwrap_or_else(|| "clang".into());
    let query = |argument: &str| {
        let output = Command::new(&clang).args(["--target=wasm32", argument]).output().ok()?;
        Some(String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let lacks = match query("--print-targets") {
        None => "clang",
        // Apple's clang lacks the wasm32 target.
        Some(targets) if !targets.contains("wasm32") => "clang's target wasm32",
        // clang prints the bare name if it can't find the program.
        Some(_) if query("-print-prog-name=wasm-ld").is_none_or(|path| path.trim() == "wasm-ld") => "wasm-ld",
        Some(_) => return Ok(clang),
    };
    bail!(
        "plugins in C need clang with the target wasm32, and its linker wasm-ld. Install them:\n\
         - brew install llvm lld, and set CLANG to the clang in `brew --prefix llvm`/bin   (macOS)\n\
         - dnf install clang lld   (Fedora)\n\
         - apt-get install clang lld   (Debian, Ubuntu; missing here: {lacks})"
    )
}
