//! Builds plugins in Python with componentize-py, which bundles CPython.

use super::script::{self, Extensions};
use crate::ui::output::remark;
use anyhow::{Context as _, Result, anyhow, bail};
use serde::Deserialize;
use serde_json::json;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

const NEEDS: &str = "Plugins in Python need Python 3.10 or later, with venv. On Debian: apt install python3-venv";
/// The folder in the plugin's directory for componentize-py and the dependencies.
const TOOLS: &str = ".mks";
/// The release of componentize-py whose bindings the runtime is written for.
const COMPONENTIZE: &str = include_str!("../../../../../guest-sdk/python/requirements.txt");
/// Makes pip choose wheels without native code, for the interpreter that componentize-py bundles.
const PURE_WHEELS: [&str; 3] = ["--only-binary=:all:", "--platform=any", "--python-version=3.14"];

const RUNTIME: &str = include_str!("../../../../../guest-sdk/python/mks_runtime.py");
/// A new plugin has a copy for its tests. The build uses this one, so that an older plugin needs none.
const PARAMETERS: &str = include_str!("../../../../../guest-sdk/python/mks_parameters.py");
const COMMON: &str = include_str!("../../../../../proto/plugin/common.wit");

/// A world that a plugin in Python can have.
struct World {
    name: &'static str,
    contract: &'static str,
    /// The module that exports the functions of plugin.py.
    exports: &'static str,
}

const VALUE_RESOLVER: World = World {
    name: "value-resolver",
    contract: include_str!("../../../../../proto/plugin/resolver.wit"),
    exports: include_str!("../../../../../guest-sdk/python/mks_value_resolver.py"),
};
const DATATYPE: World = World {
    name: "datatype",
    contract: include_str!("../../../../../proto/plugin/datatype.wit"),
    exports: include_str!("../../../../../guest-sdk/python/mks_datatype.py"),
};
const INSPECTOR: World = World {
    name: "inspector",
    contract: include_str!("../../../../../proto/plugin/inspector.wit"),
    exports: include_str!("../../../../../guest-sdk/python/mks_inspector.py"),
};

/// The parts of pyproject.toml that the build reads.
#[derive(Deserialize)]
struct Manifest {
    project: Project,
    #[serde(default)]
    tool: toml::Table,
}

#[derive(Deserialize)]
struct Project {
    name: String,
    version: String,
    #[serde(default)]
    dependencies: Vec<String>,
}

impl Manifest {
    fn world(&self) -> Result<World> {
        match self.tool.get("mks").and_then(|mks| mks.get("world")?.as_str()) {
            Some("value-resolver") => Ok(VALUE_RESOLVER),
            Some("datatype") => Ok(DATATYPE),
            Some("inspector") => Ok(INSPECTOR),
            _ => {
                bail!("pyproject.toml needs world = \"value-resolver\", \"datatype\" or \"inspector\" under [tool.mks]")
            }
        }
    }
}

/// Builds a component. On the first build, pip installs componentize-py into the plugin's directory.
pub(super) fn component(directory: &Path) -> Result<Vec<u8>> {
    let manifest = script::read(directory, "pyproject.toml")?;
    let manifest: Manifest = toml::from_str(&manifest).context("can't use pyproject.toml")?;
    let world = manifest.world()?;
    let source = script::read(directory, "plugin.py")?;
    let reads_parameters = source.contains("mks_parameters");
    let extensions = Extensions {
        exports_meaning: world.name == DATATYPE.name && script::defines(&source, "def meaning"),
        exports_trimming: world.name == DATATYPE.name && script::defines(&source, "def drop_before"),
        exports_removals: world.name == DATATYPE.name && script::defines(&source, "def restate"),
        exports_documents: world.name == DATATYPE.name && script::defines(&source, "def put_operation"),
        reads_parameters,
        exports_check: reads_parameters && script::defines(&source, "def check_parameters"),
    };

    let tools = directory.join(TOOLS);
    let _lock = lock(&tools).with_context(|| format!("can't use {}", tools.display()))?;
    let (venv, packages) = (tools.join("venv"), tools.join("packages"));
    install_componentize(&venv)?;
    install_packages(directory, &venv, &packages, &manifest.project.dependencies)?;

    let home = tempfile::tempdir().context("can't create a temporary directory")?;
    let project = project_module(&manifest.project, extensions);
    let modules = [
        ("mks_runtime.py", RUNTIME),
        ("mks_parameters.py", PARAMETERS),
        ("mks_exports.py", world.exports),
        ("mks_project.py", &project),
    ];
    script::write(home.path(), &modules)?;
    let wit = home.path().join("wit");
    script::write(&wit, &[("contract.wit", world.contract), ("deps/common/common.wit", COMMON)])?;
    script::extend_world(&wit, world.name, extensions)?;

    remark("putting the Python interpreter and plugin.py into a component");
    let output = home.path().join("plugin.wasm");
    // Start the script through Python, because its first line is wrong once the plugin's directory has moved.
    let mut tool = Command::new(venv.join("bin/python"));
    tool.arg(venv.join("bin/componentize-py")).args(["--quiet", "--world", script::WORLD, "--wit-path"]).arg(wit);
    tool.args(["componentize", "mks_exports", "--stub-wasi", "--output"]).arg(&output);
    for path in [home.path(), directory, &packages] {
        tool.arg("--python-path").arg(path);
    }
    // The tool also takes packages from the active environment, which must not be one of the author's.
    script::run(tool.env("VIRTUAL_ENV", &venv), "componentize-py", NEEDS)?;
    fs::read(output).context("can't read the output of componentize-py")
}

/// Makes other builds of this plugin wait, until the file is dropped.
fn lock(tools: &Path) -> std::io::Result<File> {
    fs::create_dir_all(tools)?;
    let file = File::create(tools.join("lock"))?;
    file.lock().map(|()| file)
}

fn project_module(project: &Project, extensions: Extensions) -> String {
    let flag = |is_set: bool| if is_set { "True" } else { "False" };
    format!(
        "NAME = {}\nVERSION = {}\nEXPORTS_MEANING = {}\nEXPORTS_TRIMMING = {}\nEXPORTS_REMOVALS = {}\n\
         EXPORTS_DOCUMENTS = {}\nREADS_PARAMETERS = {}\nEXPORTS_CHECK = {}\n",
        json!(project.name),
        json!(project.version),
        flag(extensions.exports_meaning),
        flag(extensions.exports_trimming),
        flag(extensions.exports_removals),
        flag(extensions.exports_documents),
        flag(extensions.reads_parameters),
        flag(extensions.exports_check)
    )
}

fn install_componentize(venv: &Path) -> Result<()> {
    // A virtual environment works only with the Python that has made it.
    let python = Command::new("python3").arg("--version").output();
    let python = python.map_err(|error| anyhow!("can't run python3 ({error}). {NEEDS}"))?;
    fill_once(venv, &format!("{}{COMPONENTIZE}", String::from_utf8_lossy(&python.stdout)), || {
        remark(&format!("installing {} into {TOOLS}", COMPONENTIZE.trim()));
        let made = script::run(Command::new("python3").args(["-m", "venv"]).arg(venv), "python3 -m venv", NEEDS);
        made.map_err(|error| anyhow!("{error}\n{NEEDS}"))?;
        script::run(pip_install(venv).arg(COMPONENTIZE.trim()), "pip install", NEEDS)
    })
}

fn install_packages(directory: &Path, venv: &Path, packages: &Path, dependencies: &[String]) -> Result<()> {
    fill_once(packages, &format!("{COMPONENTIZE}{}", dependencies.join("\n")), || {
        if dependencies.is_empty() {
            return Ok(());
        }
        remark(&format!("installing the plugin's dependencies into {TOOLS}"));
        let mut pip = pip_install(venv);
        pip.current_dir(directory).args(PURE_WHEELS).arg("--target").arg(packages).arg("--").args(dependencies);
        let installed = script::run(&mut pip, "pip install", NEEDS);
        installed.map_err(|error| anyhow!("{error}. Each dependency needs a wheel in pure Python, without native code"))
    })
}

fn pip_install(venv: &Path) -> Command {
    let mut pip = Command::new(venv.join("bin/python"));
    pip.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]);
    pip
}

/// Empties `folder` and calls `fill`, unless an earlier call has succeeded with the same description of its `contents`.
fn fill_once(folder: &Path, contents: &str, fill: impl FnOnce() -> Result<()>) -> Result<()> {
    const RECORD: &str = "installed.txt";
    if script::read(folder, RECORD).is_ok_and(|recorded| recorded == contents) {
        return Ok(());
    }
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("can't delete {}", folder.display()))?;
    }
    fill()?;
    script::write(folder, &[(RECORD, contents)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_are_installed_again_only_after_a_change_or_a_failure() {
        let home = tempfile::tempdir().expect("a directory");
        let folder = home.path().join("packages");
        let install = |name: &str| fill_once(&folder, name, || script::write(&folder, &[(name, "")]));
        install("first").expect("installed");
        fill_once(&folder, "first", || bail!("installed twice")).expect("kept");
        fill_once(&folder, "second", || bail!("no network")).expect_err("it failed");
        install("second").expect("installed");
        assert!(folder.join("second").exists() && !folder.join("first").exists());
    }
}
