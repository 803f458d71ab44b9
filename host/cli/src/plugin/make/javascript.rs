//! Builds plugins in JavaScript with jco, which bundles the QuickJS engine.

use super::{AUTHOR, check_exact_numbers};
use anyhow::{Context as _, Result, bail};
use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// The jco options for a component without WASI imports.
const JCO: [&str; 5] = ["--backend", "quickjs", "--backend-qjs-stub-wasi", "--backend-qjs-disable-async", "--out"];
/// A wrapper that is appended to the plugin's source. Without it, a node would receive neither error messages nor large
/// results.
const WRAPPER: &str = include_str!("../../../templates/javascript/around.js.txt");
/// The interface that a plugin imports to print debug output.
const DEBUG_INTERFACE: &str = "my-key-store:author/debug";

/// Builds a component with jco. On the first build, npm installs jco into the plugin's directory.
pub(super) fn component(directory: &Path) -> Result<Vec<u8>> {
    let manifest = fs::read_to_string(directory.join("package.json")).context("can't read package.json")?;
    let manifest: serde_json::Value = serde_json::from_str(&manifest).context("package.json is not valid JSON")?;
    let world = manifest.pointer("/config/world").and_then(serde_json::Value::as_str);
    let world = world.context("package.json names no world: add \"config\": { \"world\": \"resolver\" }")?;
    // jco may be missing, or may not be the version that package.json requires.
    if run(directory, "npm", &["ls", "@bytecodealliance/jco", "--depth=0", "--silent"]).is_err() {
        run(directory, "npm", &["install", "--no-fund", "--no-audit"])?;
    }
    let source = fs::read_to_string(directory.join("plugin.js")).context("can't read plugin.js")?;
    let whole = tempfile::Builder::new().prefix(".plugin-").suffix(".js").tempfile_in(directory);
    let whole = whole.context("can't create a temporary file beside plugin.js")?;
    fs::write(whole.path(), source.clone() + WRAPPER).context("can't write a temporary file beside plugin.js")?;
    let name = whole.path().file_name().and_then(OsStr::to_str).context("a temporary file has no name")?;
    let output = tempfile::NamedTempFile::new().context("can't create a temporary file")?;
    let file = output.path().to_str().context("the path of the temporary directory is not UTF-8")?;
    let printing = source.contains(DEBUG_INTERFACE).then(|| contracts(directory, world)).transpose()?;
    let (contracts, world) = match &printing {
        Some(contracts) => {
            (contracts.path().to_str().context("the path of the temporary directory is not UTF-8")?, "printing")
        }
        None => ("wit", world),
    };
    let mut arguments = vec!["--no-install", "jco", "componentize", name, "--wit", contracts, "--world-name", world];
    arguments.extend(JCO);
    arguments.push(file);
    run(directory, "npx", &arguments)?;
    let component = fs::read(output.path()).context("can't read the output of jco")?;
    check_exact_numbers(&component)?;
    Ok(component)
}

/// Runs a Node.js tool. Its stderr is passed through, and its stdout is captured to keep the stdout of `mks` clean.
fn run(directory: &Path, tool: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(tool).args(arguments).current_dir(directory).stderr(Stdio::inherit()).output();
    let output = output.with_context(|| format!("can't run {tool}: plugins in JavaScript need Node.js 20 or later"))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stdout);
        bail!("{tool} {} failed ({}): {}", arguments.join(" "), output.status, said.trim());
    }
    Ok(())
}

/// Copies a plugin's WIT files to a temporary directory, and adds the world `printing`, which imports the debug
/// interface.
fn contracts(directory: &Path, world: &str) -> Result<TempDir> {
    let home = tempfile::tempdir().context("can't create a temporary directory")?;
    let there = directory.join("wit");
    let copy = |folder: &Path| -> std::io::Result<()> {
        fs::create_dir_all(home.path().join(folder))?;
        for entry in fs::read_dir(there.join(folder))?.flatten().filter(|entry| entry.path().is_file()) {
            fs::copy(entry.path(), home.path().join(folder).join(entry.file_name()))?;
        }
        Ok(())
    };
    let write = || {
        copy(Path::new(""))?;
        for package in fs::read_dir(there.join("deps")).into_iter().flatten().flatten() {
            copy(&Path::new("deps").join(package.file_name()))?;
        }
        fs::create_dir_all(home.path().join("deps/author"))?;
        fs::write(home.path().join("deps/author/author.wit"), AUTHOR)?;
        let world = format!("world printing {{ include {world}; import my-key-store:author/debug@0.1.0; }}\n");
        fs::write(home.path().join("printing.wit"), world)
    };
    write().context("can't copy the contracts in wit/")?;
    Ok(home)
}
