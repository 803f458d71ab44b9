//! What the builds of JavaScript and Python share. A tool makes their components: a snapshot of an interpreter that
//! has loaded the plugin.

use super::AUTHOR;
use anyhow::{Context as _, Result, bail};
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

/// The world that [`extend_world`] adds.
pub(super) const WORLD: &str = "mks-extended";
const MEANING: &str = include_str!("../../../../../proto/plugin/meaning.wit");
const TRIMMING: &str = include_str!("../../../../../proto/plugin/trimming.wit");
const REMOVALS: &str = include_str!("../../../../../proto/plugin/removals.wit");
const DOCUMENTS: &str = include_str!("../../../../../proto/plugin/documents.wit");
const PARAMETERS: &str = include_str!("../../../../../proto/plugin/parameters.wit");

/// The optional interfaces that a plugin's source uses. A component has all interfaces of its world, and nodes of
/// earlier releases refuse some. So the world gets only these.
#[derive(Clone, Copy)]
pub(super) struct Extensions {
    pub(super) exports_meaning: bool,
    pub(super) exports_trimming: bool,
    pub(super) exports_removals: bool,
    pub(super) exports_documents: bool,
    pub(super) reads_parameters: bool,
    pub(super) exports_check: bool,
}

/// Adds [`WORLD`] to the contracts in `wit`. It includes `world`, imports `debug`, and has the `extensions`.
pub(super) fn extend_world(wit: &Path, world: &str, extensions: Extensions) -> Result<()> {
    let items = [
        (true, "import my-key-store:author/debug@0.1.0;"),
        (extensions.exports_meaning, "export my-key-store:meaning/meaning@0.1.0;"),
        (extensions.exports_trimming, "export my-key-store:trimming/trimming@0.1.0;"),
        (extensions.exports_removals, "export my-key-store:removals/removals@0.1.0;"),
        (extensions.exports_documents, "export my-key-store:documents/documents@0.1.0;"),
        (extensions.reads_parameters, "import my-key-store:parameters/parameters@0.1.0;"),
        (extensions.exports_check, "export my-key-store:parameters/configured@0.1.0;"),
    ];
    let items: Vec<&str> = items.into_iter().filter_map(|(is_used, item)| is_used.then_some(item)).collect();
    let text = format!("world {WORLD} {{ include {world}; {} }}\n", items.join(" "));
    let files = [
        ("deps/author/author.wit", AUTHOR),
        ("deps/meaning/meaning.wit", MEANING),
        ("deps/trimming/trimming.wit", TRIMMING),
        ("deps/removals/removals.wit", REMOVALS),
        ("deps/documents/documents.wit", DOCUMENTS),
        ("deps/parameters/parameters.wit", PARAMETERS),
        ("mks.wit", text.as_str()),
    ];
    write(wit, &files)
}

/// Whether a line of `source` starts with the words of `definition`, and its last word ends there.
pub(super) fn defines(source: &str, definition: &str) -> bool {
    let mut rests = source.lines().filter_map(|line| line.strip_prefix(definition));
    rests.any(|rest| !rest.starts_with(|next: char| next.is_alphanumeric() || next == '_'))
}

/// Reads a text file of the plugin, without its byte order mark.
pub(super) fn read(directory: &Path, file: &str) -> Result<String> {
    mks_format::text::read(&directory.join(file)).with_context(|| format!("can't read {file}"))
}

/// Writes each text to its path below `directory`.
pub(super) fn write(directory: &Path, files: &[(&str, &str)]) -> Result<()> {
    for (path, text) in files {
        let file = directory.join(path);
        let written = fs::create_dir_all(file.parent().unwrap_or(directory)).and_then(|()| fs::write(&file, text));
        written.with_context(|| format!("can't write {}", file.display()))?;
    }
    Ok(())
}

/// Runs a tool. Its stderr is passed through, and its stdout is captured to keep the stdout of `mks` clean.
/// `step` names the call in errors, and `needs` says what to install.
pub(super) fn run(tool: &mut Command, step: &str, needs: &str) -> Result<()> {
    let output = match tool.stderr(Stdio::inherit()).output() {
        Ok(output) => output,
        Err(error) => bail!("can't run {} ({error}). {needs}", tool.get_program().display()),
    };
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stdout);
        let said = if said.trim().is_empty() { "see its errors above" } else { said.trim() };
        bail!("{step} failed ({}), and nothing was built: {said}", output.status);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::defines;

    #[test]
    fn only_a_definition_of_the_whole_name_at_the_top_level_counts() {
        assert!(defines("import json\r\ndef meaning(state):\r\n", "def meaning"));
        for source in ["# def meaning(state):", "    def meaning(self):", "def meaning_of(state):", "def meanings():"] {
            assert!(!defines(source, "def meaning"), "{source}");
        }
    }
}
