//! Builds plugins in Rust with cargo, for the target that their Cargo.toml names.

use super::module::Module;
use super::{shared, wasi};
use crate::ui::output::remark;
use anyhow::{Context as _, Result, bail};
use mks_toolchain::Target;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The import module name that shows that a module depends on wasm-bindgen.
const WASM_BINDGEN: &str = "__wbindgen_placeholder__";
/// The advice for a crate without WASI whose dependencies need an operating system.
const USE_WASI: &str = "Storage plugins must do without it. For other plugins, set this line below \
    [package] in Cargo.toml:\n  metadata.mks.target = \"wasm32-wasip1\"";

pub(super) fn component(directory: &Path) -> Result<Vec<u8>> {
    let manifest = std::fs::read_to_string(directory.join("Cargo.toml")).context("can't read Cargo.toml")?;
    let target = target_of(&manifest)?;
    let module = Module::parse(compile(directory, target)?)?;
    if module.imports_from(WASM_BINDGEN).next().is_some() {
        let names = browser_crates(directory, target);
        let advice = match target {
            Target::Bare => USE_WASI,
            Target::Wasi => "Turn off the feature that does so (often named js or wasmbind), or use another crate",
        };
        bail!("the plugin calls a browser through wasm-bindgen, which {names} needs. A node has no browser. {advice}");
    }
    wasi::component(&module)
}

/// Reads the target from a Cargo.toml. A crate that names none gets no WASI, so crates of earlier releases keep their
/// hashes.
fn target_of(manifest: &str) -> Result<Target> {
    let manifest: toml::Value = toml::from_str(manifest).context("Cargo.toml is not valid TOML")?;
    let named = ["package", "metadata", "mks", "target"].into_iter().try_fold(&manifest, |table, key| table.get(key));
    let Some(named) = named else { return Ok(Target::Bare) };
    let known = [Target::Wasi, Target::Bare];
    known.into_iter().find(|target| named.as_str() == Some(target.name())).with_context(|| {
        let known = known.map(Target::name).join(" or ");
        format!("`metadata.mks.target` in Cargo.toml is not a target for plugins. Nothing was built; use {known}")
    })
}

/// Names the crates that depend directly on wasm-bindgen.
fn browser_crates(directory: &Path, target: Target) -> String {
    let tree = ["tree", "--invert", "wasm-bindgen", "--depth", "1", "--prefix", "none", "--target", target.name()];
    let tree = Command::new("cargo").args(tree).current_dir(directory).stderr(Stdio::null()).output();
    let tree = tree.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let names: Vec<&str> = tree.lines().skip(1).filter_map(|line| line.split(' ').next()).collect();
    if names.is_empty() { "a dependency".to_owned() } else { names.join(", ") }
}

/// Whether the crate's lock file lists getrandom, which does not compile without an operating system.
fn uses_getrandom(directory: &Path) -> bool {
    let lock = directory.ancestors().find_map(|folder| std::fs::read_to_string(folder.join("Cargo.lock")).ok());
    lock.is_some_and(|lock| lock.contains("name = \"getrandom\""))
}

/// Compiles a core module.
fn compile(directory: &Path, target: Target) -> Result<Vec<u8>> {
    let toolchain = mks_toolchain::find(target).map_err(anyhow::Error::msg)?;
    let outputs = shared::target_directory(directory, toolchain.builds_std());
    if toolchain.builds_std() && !shared::has_std(&outputs, target) {
        remark(&format!(
            "compiling the standard library for WebAssembly, because this Rust has none for {}. It is kept in {} for all \
             plugins",
            target.name(),
            outputs.display()
        ));
    }
    let on_wait = || remark(&format!("waiting for another build in {}", outputs.display()));
    let build = toolchain.build(directory, &outputs, on_wait);
    let mut build = build.with_context(|| format!("can't use {}", outputs.display()))?;
    let cargo = &mut build.cargo;
    cargo.args(["--lib", "--message-format=json-render-diagnostics"]).stdout(Stdio::piped()).stderr(Stdio::inherit());
    let output = cargo.output().context("can't run cargo")?;
    if !output.status.success() {
        let failed = format!("the plugin does not compile ({}); see the compiler's errors above", output.status);
        if target == Target::Bare && uses_getrandom(directory) {
            bail!("{failed}. A dependency draws random numbers with getrandom, which needs WASI. {USE_WASI}");
        }
        bail!(failed);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_crate_that_names_wasi_is_built_for_it() {
        let advised = USE_WASI.lines().last().expect("a line");
        for (manifest, target) in [
            ("[package]\nname = \"old\"\n".to_owned(), Target::Bare),
            (format!("[package]\n{advised}\n"), Target::Wasi),
            ("\u{feff}[package.metadata.mks]\r\ntarget = \"wasm32-wasip1\"\r\n".to_owned(), Target::Wasi),
        ] {
            assert_eq!(target_of(&manifest).expect(&manifest), target);
        }
        let error = target_of("package.metadata.mks.target = \"wasm32-wasip2\"").expect_err("unknown");
        assert!(error.to_string().ends_with("use wasm32-wasip1 or wasm32-unknown-unknown"), "{error}");
    }
}
