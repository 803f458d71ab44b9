//! Builds plugins in JavaScript with jco, which bundles the QuickJS engine.

use super::check_exact_numbers;
use super::script::{self, Extensions};
use crate::ui::output::remark;
use anyhow::{Context as _, Result};
use std::path::Path;
use std::process::Command;
use std::{fs, io};

const NEEDS: &str = "Plugins in JavaScript need Node.js 26 or later, with npm. Install it from https://nodejs.org";
/// The jco options for a component without WASI imports.
const JCO: [&str; 4] = ["--backend", "quickjs", "--backend-qjs-stub-wasi", "--backend-qjs-disable-async"];
/// The modules that run around the plugin.
const RUNTIME: [(&str, &str); 2] = [
    ("exports.js", include_str!("../../../../../guest-sdk/javascript/exports.js")),
    ("runtime.js", include_str!("../../../../../guest-sdk/javascript/runtime.js")),
];

/// Builds a component with jco. On the first build, npm installs jco into the plugin's directory.
pub(super) fn component(directory: &Path) -> Result<Vec<u8>> {
    let manifest = script::read(directory, "package.json")?;
    let manifest: serde_json::Value = serde_json::from_str(&manifest).context("package.json is not valid JSON")?;
    let world = manifest.pointer("/config/world").and_then(serde_json::Value::as_str);
    let world = world.context("package.json names no world: add \"config\": { \"world\": \"resolver\" }")?;
    let source = script::read(directory, "plugin.js")?;
    let reads_parameters = source.contains("mks.parameter");
    let extensions = Extensions {
        exports_meaning: script::defines(&source, "export const meaning"),
        exports_trimming: script::defines(&source, "export const trimming"),
        exports_removals: script::defines(&source, "export const removals") && source.contains("restate"),
        exports_documents: script::defines(&source, "export const documents") && source.contains("replacement"),
        reads_parameters,
        exports_check: reads_parameters && script::defines(&source, "export const configured"),
    };
    install_packages(directory)?;

    // jco finds only the modules in and below the directory of the first one.
    let unwritable = "can't write temporary files beside plugin.js";
    let home = tempfile::Builder::new().prefix(".plugin-").tempdir_in(directory).context(unwritable)?;
    let main = tempfile::Builder::new().prefix(".plugin-").suffix(".js").tempfile_in(directory).context(unwritable)?;
    fs::write(&main, main_module(home.path(), extensions)).context(unwritable)?;
    script::write(home.path(), &RUNTIME)?;
    let wit = home.path().join("wit");
    copy_folder(&directory.join("wit"), &wit).context("can't copy the contracts in wit/")?;
    script::extend_world(&wit, world, extensions)?;

    let output = home.path().join("plugin.wasm");
    let mut jco = Command::new("npx");
    jco.current_dir(directory).args(["--no-install", "jco", "componentize"]).arg(main.path()).args(JCO);
    jco.args(["--world-name", script::WORLD, "--wit"]).arg(wit).arg("--out").arg(&output);
    script::run(&mut jco, "jco", NEEDS)?;
    let component = fs::read(output).context("can't read the output of jco")?;
    check_exact_numbers(&component)?;
    Ok(component)
}

/// Runs `npm install` if a package is missing, or is not the version that package.json requires.
fn install_packages(directory: &Path) -> Result<()> {
    let npm = |arguments: [&str; 3]| {
        script::run(Command::new("npm").args(arguments).current_dir(directory), "npm install", NEEDS)
    };
    npm(["ls", "--depth=0", "--silent"]).or_else(|_| {
        remark("installing jco and the plugin's packages into node_modules");
        npm(["install", "--no-fund", "--no-audit"])
    })
}

/// The module that jco starts with. It imports the runtime first, so that libraries find its globals while they load.
fn main_module(runtime: &Path, extensions: Extensions) -> String {
    let Extensions {
        exports_meaning,
        exports_trimming,
        exports_removals,
        exports_documents,
        reads_parameters,
        exports_check,
    } = extensions;
    let runtime = runtime.file_name().unwrap_or_default().display();
    let get_parameter = if reads_parameters {
        "import { get as getParameter } from 'my-key-store:parameters/parameters@0.1.0';"
    } else {
        "const getParameter = null;"
    };
    format!(
        "import {{ wrap }} from './{runtime}/exports.js';\n\
         import * as plugin from './plugin.js';\n\
         {get_parameter}\n\
         export * from './plugin.js';\n\
         const world = {{ exportsMeaning: {exports_meaning}, exportsTrimming: {exports_trimming},\n\
         exportsRemovals: {exports_removals}, exportsDocuments: {exports_documents},\n\
         exportsCheck: {exports_check}, getParameter }};\n\
         const wrapped = wrap(plugin, world);\n\
         export const {{ resolve, settle, crdt, meaning, trimming, removals, documents, inspect, configured }} =\n\
         wrapped;\n"
    )
}

fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let copy = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_folder(&entry.path(), &copy)?;
        } else {
            fs::write(copy, fs::read(entry.path())?)?;
        }
    }
    Ok(())
}
