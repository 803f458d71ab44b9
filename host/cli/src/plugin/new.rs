//! `mks plugin new`: scaffolds a plugin that builds and passes its tests.
//!
//! The SDK and the WIT files are embedded in this binary, and copied into the new directory. Authors therefore need no
//! checkout of my-key-store, and the plugin is built against exactly the interfaces of this release.

use super::make;
use crate::ui::failure::Failure;
use crate::ui::output::Output;
use anyhow::{Context as _, bail};
use clap::{Args, ValueEnum};
use serde_json::json;
use std::path::{Path, PathBuf};

/// `mks plugin new`
#[derive(Clone, Debug, Args)]
pub(crate) struct NewArgs {
    /// Name of the plugin: 1 to 64 of a-z, 0-9 and `-`, a letter first
    name: String,
    /// Kind of plugin
    #[arg(long, value_enum, default_value_t = World::Resolver)]
    world: World,
    /// Programming language
    #[arg(long, value_enum, default_value_t = Lang::Rust)]
    lang: Lang,
    /// Directory to create [default: the name of the plugin]
    #[arg(long, value_name = "DIR")]
    directory: Option<PathBuf>,
}

/// Kinds of plugins that have a template.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum World {
    /// Resolves conflicts by the metadata of versions
    Resolver,
    /// Resolves conflicts by the values of versions
    ValueResolver,
    /// Data type, whose values clients change by operations
    Datatype,
    /// Storage adapter that configures an engine
    StorageAdapter,
    /// Storage adapter that transforms values
    ValueAdapter,
    /// Storage engine, over a directory of files
    StorageEngine,
}

/// Languages that have a template.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Lang {
    /// For all worlds; small and fast
    Rust,
    /// For the world `resolver`; 1.6 MB, as it includes the JavaScript engine
    Js,
    /// For the world `resolver`; 4 KB, without the C library
    C,
    /// Not supported: its components are too large for a node
    Python,
}

/// Embeds files of the repository with their paths. A new crate gets them under the same paths in `sdk/`.
macro_rules! sdk {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../", $path)))),*]
    };
}

/// All files of the plugin SDK. A test compares this list with the repository.
const SDK: &[(&str, &str)] = sdk![
    "guest-sdk/Cargo.toml",
    "guest-sdk/src/adapter.rs",
    "guest-sdk/src/arena.rs",
    "guest-sdk/src/bindings.rs",
    "guest-sdk/src/bindings/author.rs",
    "guest-sdk/src/bindings/datatype.rs",
    "guest-sdk/src/bindings/resolver.rs",
    "guest-sdk/src/bindings/seeing.rs",
    "guest-sdk/src/bindings/settling.rs",
    "guest-sdk/src/bindings/storage_adapter.rs",
    "guest-sdk/src/bindings/storage_engine.rs",
    "guest-sdk/src/bindings/summaries.rs",
    "guest-sdk/src/codec.rs",
    "guest-sdk/src/data_type.rs",
    "guest-sdk/src/debug.rs",
    "guest-sdk/src/engine.rs",
    "guest-sdk/src/lib.rs",
    "guest-sdk/src/panic_text.rs",
    "guest-sdk/src/resolver.rs",
    "guest-sdk/src/size.rs",
    "guest-sdk/src/testing.rs",
    "guest-sdk/src/testing/engine.rs",
    "guest-sdk/src/value_adapter.rs",
    "guest-sdk/src/values.rs",
    "guest-sdk/laws/Cargo.toml",
    "guest-sdk/laws/src/compare.rs",
    "guest-sdk/laws/src/data_type.rs",
    "guest-sdk/laws/src/disk.rs",
    "guest-sdk/laws/src/engine.rs",
    "guest-sdk/laws/src/history.rs",
    "guest-sdk/laws/src/law.rs",
    "guest-sdk/laws/src/lib.rs",
    "guest-sdk/laws/src/random.rs",
    "guest-sdk/laws/src/record.rs",
    "guest-sdk/laws/src/resolver.rs",
    "guest-sdk/laws/src/shrink.rs",
    "proto/plugin/author.wit",
    "proto/plugin/common.wit",
    "proto/plugin/datatype.wit",
    "proto/plugin/resolver.wit",
    "proto/plugin/storage-adapter.wit",
    "proto/plugin/storage-engine.wit",
];
/// The workspace that the SDK's crates inherit from.
const WORKSPACE: &str = include_str!("../../../../Cargo.toml");
/// The start of the only line in `[workspace.dependencies]` that the SDK needs.
const DEPENDENCY: &str = "wit-bindgen =";

/// Why there is no template for Python; measured with componentize-py 0.25 and its `--stub-wasi`.
const NO_PYTHON: &str = "plugins in Python are too large for a node: componentize-py builds 18 MB for a small \
    resolver, because it includes the interpreter (6 MB of code, 11 MB of its memory). A node accepts 4 MiB. Use \
    --lang c, js or rust";

const MANIFEST: &str = include_str!("../../templates/Cargo.toml.txt");
const IGNORED: &str = "/target\n/sdk/target\n*.wasm\n";

pub(super) fn new(args: &NewArgs, output: &Output) -> Result<(), Failure> {
    if !is_name(&args.name) {
        let what =
            format!("`{}` is not a valid plugin name: use 1 to 64 of a-z, 0-9 and `-`, a letter first", args.name);
        return Err(Failure::Usage(what));
    }
    let directory = args.directory.clone().unwrap_or_else(|| PathBuf::from(&args.name));
    let files = match (args.lang, args.world) {
        (Lang::Rust, world) => files(&args.name, world),
        (Lang::Js, World::Resolver) => javascript(&args.name),
        (Lang::C, World::Resolver) => c(&args.name),
        (Lang::Python, _) => return Err(Failure::Usage(NO_PYTHON.to_owned())),
        (Lang::Js | Lang::C, _) => {
            let what = "this language has a template for --world resolver only. The contracts of the other worlds are \
                in sdk/proto/plugin of a Rust plugin";
            return Err(Failure::Usage(what.to_owned()));
        }
    };
    write(&directory, &files)?;
    if matches!(args.lang, Lang::C) {
        // Generate the headers now, so that an editor finds them before the first build.
        make::c_bindings(&directory)?;
    }
    let shown = directory.display().to_string();
    let result = json!({ "directory": directory, "files": files.iter().map(|(path, _)| path).collect::<Vec<_>>() });
    output.result(&result, |_| {
        let name = &args.name;
        let test = if matches!(args.lang, Lang::Rust) { "\n  cargo test" } else { "" };
        format!("created {shown}. Next:\n  cd {shown}{test}\n  mks plugin build\n  mks plugin check {name}.wasm")
    })
}

fn is_name(name: &str) -> bool {
    let known = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=64).contains(&name.len())
        && name.bytes().all(known)
        && name.starts_with(|first: char| first.is_ascii_lowercase())
        && !name.ends_with('-')
        && !name.contains("--")
}

/// All files of a new crate, by their paths in it.
fn files(name: &str, world: World) -> Vec<(String, String)> {
    let library = match world {
        World::Resolver => include_str!("../../templates/resolver.rs.txt"),
        World::ValueResolver => include_str!("../../templates/value-resolver.rs.txt"),
        World::Datatype => include_str!("../../templates/datatype.rs.txt"),
        World::StorageAdapter => include_str!("../../templates/storage-adapter.rs.txt"),
        World::ValueAdapter => include_str!("../../templates/value-adapter.rs.txt"),
        World::StorageEngine => include_str!("../../templates/storage-engine.rs.txt"),
    };
    let mut files = vec![
        ("Cargo.toml".to_owned(), MANIFEST.replace("{name}", name)),
        ("src/lib.rs".to_owned(), library.replace("{name}", name)),
        (".gitignore".to_owned(), IGNORED.to_owned()),
        ("sdk/Cargo.toml".to_owned(), workspace()),
    ];
    files.extend(SDK.iter().map(|(path, text)| (format!("sdk/{path}"), (*text).to_owned())));
    files
}

/// All files of a new plugin in JavaScript: the source, the package file for npm, and the contracts.
fn javascript(name: &str) -> Vec<(String, String)> {
    let mut files = vec![
        ("plugin.js".to_owned(), include_str!("../../templates/resolver.js.txt").replace("{name}", name)),
        ("package.json".to_owned(), include_str!("../../templates/package.json.txt").replace("{name}", name)),
        (".gitignore".to_owned(), "/node_modules\n*.wasm\n".to_owned()),
    ];
    files.extend(contracts());
    files
}

/// All files of a new plugin in C: the source, and the contracts from which bindings are generated.
fn c(name: &str) -> Vec<(String, String)> {
    let mut files = vec![
        ("plugin.c".to_owned(), include_str!("../../templates/resolver.c.txt").replace("{name}", name)),
        (".gitignore".to_owned(), "/gen\n*.wasm\n".to_owned()),
    ];
    files.extend(contracts());
    files
}

/// The WIT files for resolvers, in the directory layout that the tools of other languages expect.
fn contracts() -> impl Iterator<Item = (String, String)> {
    let contract = |file: &str| SDK.iter().find(|(path, _)| path.ends_with(file)).map(|(_, text)| (*text).to_owned());
    let contracts = [("wit/resolver.wit", "/resolver.wit"), ("wit/deps/common/common.wit", "/common.wit")];
    contracts.into_iter().filter_map(move |(path, file)| Some((path.to_owned(), contract(file)?)))
}

/// Renders a workspace manifest for only the SDK, with the package settings, lints and dependencies that its crates
/// inherit.
fn workspace() -> String {
    let tables = ["[workspace.package]", "[workspace.lints.rust]"];
    let mut text =
        "# The guest SDK of my-key-store, as it was when this plugin was made.\n[workspace]\nresolver = \"3\"\n\
                    members = [\"guest-sdk\", \"guest-sdk/laws\"]\n"
            .to_owned();
    let mut copies = false;
    for line in WORKSPACE.lines() {
        if line.starts_with('[') {
            copies = tables.contains(&line);
            text.push_str(if copies { "\n" } else { "" });
        }
        if copies && !line.is_empty() {
            text.push_str(line);
            text.push('\n');
        }
    }
    let version = WORKSPACE.lines().find(|line| line.starts_with(DEPENDENCY)).unwrap_or_default();
    text.push_str("\n[workspace.dependencies]\nmks-laws = { path = \"guest-sdk/laws\" }\n");
    text.push_str(version);
    text.push('\n');
    text
}

/// Writes `files` into a directory that must be empty or absent.
fn write(directory: &Path, files: &[(String, String)]) -> anyhow::Result<()> {
    let shown = directory.display();
    let taken = std::fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some());
    if taken || directory.is_file() {
        bail!("{shown} already exists and is not empty; nothing was written. Choose another name, or --directory");
    }
    for (path, text) in files {
        let file = directory.join(path);
        let parent = file.parent().unwrap_or(directory);
        std::fs::create_dir_all(parent).with_context(|| format!("can't create {}", parent.display()))?;
        std::fs::write(&file, text).with_context(|| format!("can't write {}", file.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn files_below(root: &Path, directory: &str, into: &mut BTreeSet<String>) {
        for entry in std::fs::read_dir(root.join(directory)).expect("there").flatten() {
            let path = format!("{directory}/{}", entry.file_name().display());
            match entry.path().is_dir() {
                true => files_below(root, &path, into),
                false => drop(into.insert(path)),
            }
        }
    }

    #[test]
    fn the_whole_sdk_is_embedded_in_the_binary() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("two levels below the root");
        let mut there = BTreeSet::from(["guest-sdk/Cargo.toml".to_owned(), "guest-sdk/laws/Cargo.toml".to_owned()]);
        ["guest-sdk/src", "guest-sdk/laws/src", "proto/plugin"]
            .iter()
            .for_each(|folder| files_below(root, folder, &mut there));
        let embedded: BTreeSet<String> = SDK.iter().map(|(path, _)| (*path).to_owned()).collect();
        assert_eq!(embedded, there);
    }

    #[test]
    fn the_sdk_workspace_defines_all_that_its_crates_inherit() {
        let parsed: toml::Table = workspace().parse().expect("TOML");
        let workspace = &parsed["workspace"];
        let bindgen = &workspace["dependencies"]["wit-bindgen"];
        assert!(bindgen.get("version").is_some(), "{bindgen}");
        for (path, text) in SDK.iter().filter(|(path, _)| path.ends_with("Cargo.toml")) {
            let crate_: toml::Table = text.parse().expect("TOML");
            for (key, value) in crate_["package"].as_table().expect("a table") {
                let inherits = value.get("workspace").is_some();
                assert!(!inherits || workspace["package"].get(key).is_some(), "{path} inherits {key}");
            }
            for (name, _) in crate_.get("dependencies").and_then(toml::Value::as_table).into_iter().flatten() {
                assert!(workspace["dependencies"].get(name).is_some(), "{path} depends on {name}");
            }
        }
    }

    #[test]
    fn a_javascript_plugin_has_its_source_and_the_contracts() {
        let files = javascript("biggest");
        let text =
            |path: &str| files.iter().find(|(file, _)| file == path).map(|(_, text)| text.as_str()).expect("there");
        assert!(text("plugin.js").contains("name: \"biggest\""));
        assert!(text("wit/resolver.wit").contains("world resolver"));
        assert!(text("wit/deps/common/common.wit").contains("package my-key-store:common"));
        let manifest: serde_json::Value = serde_json::from_str(text("package.json")).expect("JSON");
        assert_eq!((&manifest["name"], &manifest["config"]["world"]), (&json!("biggest"), &json!("resolver")));
    }

    #[test]
    fn a_plugin_in_c_has_its_source_and_headers_of_its_world() {
        let home = tempfile::tempdir().expect("a directory");
        write(home.path(), &c("biggest")).expect("a new one");
        make::c_bindings(home.path()).expect("bindings");
        let text = |path: &str| std::fs::read_to_string(home.path().join(path)).expect("there");
        assert!(text("plugin.c").contains("resolver_string_dup(&info->name, \"biggest\")"));
        let header = text("gen/resolver.h");
        for function in ["void exports_resolve_describe(", "void exports_resolve_by_metadata("] {
            assert!(header.contains(function) && text("plugin.c").contains(function), "{function}: {header}");
        }
        assert!(text("gen/stdlib.h").contains("malloc") && home.path().join("gen/resolver_component_type.o").is_file());
    }

    #[test]
    fn a_name_must_be_valid_for_both_a_node_and_cargo() {
        for name in ["a", "longest", "cart-2", "x1"] {
            assert!(is_name(name), "{name}");
        }
        for name in ["", "A", "1a", "-a", "a-", "a--b", "a_b", "a b", &"x".repeat(65)] {
            assert!(!is_name(name), "{name}");
        }
    }

    #[test]
    fn a_non_empty_directory_is_not_changed() {
        let home = tempfile::tempdir().expect("a directory");
        std::fs::write(home.path().join("mine"), "mine").expect("writable");
        let error = write(home.path(), &files("x", World::Resolver)).expect_err("not empty");
        assert!(error.to_string().contains("nothing was written"), "{error}");
        write(&home.path().join("new"), &files("x", World::Datatype)).expect("a new one");
        assert!(home.path().join("new/sdk/guest-sdk/src/lib.rs").is_file());
    }
}
