//! The SDK and the WIT files, which are embedded in this binary.

use super::{Files, World};

/// Embeds files of the repository with their paths. A new crate gets them under the same paths in `sdk/`.
macro_rules! sdk {
    ($($path:literal),* $(,)?) => {
        &[$(($path, include_str!(concat!("../../../../../", $path)))),*]
    };
}

/// All files of the plugin SDK. A test compares this list with the repository.
const SDK: &[(&str, &str)] = sdk![
    "guest-sdk/Cargo.toml",
    "guest-sdk/src/adapter.rs",
    "guest-sdk/src/arena.rs",
    "guest-sdk/src/bindings.rs",
    "guest-sdk/src/bindings/author.rs",
    "guest-sdk/src/bindings/checking.rs",
    "guest-sdk/src/bindings/datatype.rs",
    "guest-sdk/src/bindings/removable.rs",
    "guest-sdk/src/bindings/replaceable.rs",
    "guest-sdk/src/bindings/engine_extensions.rs",
    "guest-sdk/src/bindings/inspector.rs",
    "guest-sdk/src/bindings/meanings.rs",
    "guest-sdk/src/bindings/trimmable.rs",
    "guest-sdk/src/bindings/parameterized.rs",
    "guest-sdk/src/bindings/resolver.rs",
    "guest-sdk/src/bindings/seeing.rs",
    "guest-sdk/src/bindings/settling.rs",
    "guest-sdk/src/bindings/storage_adapter.rs",
    "guest-sdk/src/bindings/storage_engine.rs",
    "guest-sdk/src/bindings/summaries.rs",
    "guest-sdk/src/codec.rs",
    "guest-sdk/src/data_type.rs",
    "guest-sdk/src/debug.rs",
    "guest-sdk/src/debug/panic_text.rs",
    "guest-sdk/src/engine.rs",
    "guest-sdk/src/engine/directory.rs",
    "guest-sdk/src/engine/indexed.rs",
    "guest-sdk/src/inspector.rs",
    "guest-sdk/src/lib.rs",
    "guest-sdk/src/parameters.rs",
    "guest-sdk/src/raw_data_type.rs",
    "guest-sdk/src/resolver.rs",
    "guest-sdk/src/size.rs",
    "guest-sdk/src/testing.rs",
    "guest-sdk/src/testing/engine.rs",
    "guest-sdk/src/testing/raw_data_type.rs",
    "guest-sdk/src/value_adapter.rs",
    "guest-sdk/src/values.rs",
    "guest-sdk/laws/Cargo.toml",
    "guest-sdk/laws/src/compare.rs",
    "guest-sdk/laws/src/coverage.rs",
    "guest-sdk/laws/src/data_type/mod.rs",
    "guest-sdk/laws/src/data_type/removals.rs",
    "guest-sdk/laws/src/data_type/trimming.rs",
    "guest-sdk/laws/src/data_type/documents.rs",
    "guest-sdk/laws/src/data_type/tests.rs",
    "guest-sdk/laws/src/disk.rs",
    "guest-sdk/laws/src/edit.rs",
    "guest-sdk/laws/src/engine.rs",
    "guest-sdk/laws/src/history.rs",
    "guest-sdk/laws/src/law.rs",
    "guest-sdk/laws/src/lib.rs",
    "guest-sdk/laws/src/literal.rs",
    "guest-sdk/laws/src/play.rs",
    "guest-sdk/laws/src/random.rs",
    "guest-sdk/laws/src/record.rs",
    "guest-sdk/laws/src/resolver/mod.rs",
    "guest-sdk/laws/src/resolver/tests.rs",
    "guest-sdk/laws/src/script.rs",
    "guest-sdk/laws/src/shrink.rs",
    "proto/plugin/author.wit",
    "proto/plugin/common.wit",
    "proto/plugin/datatype.wit",
    "proto/plugin/documents.wit",
    "proto/plugin/engine-extensions.wit",
    "proto/plugin/inspector.wit",
    "proto/plugin/meaning.wit",
    "proto/plugin/trimming.wit",
    "proto/plugin/parameters.wit",
    "proto/plugin/removals.wit",
    "proto/plugin/resolver.wit",
    "proto/plugin/storage-adapter.wit",
    "proto/plugin/storage-engine.wit",
];
/// The workspace that the SDK's crates inherit from.
const WORKSPACE: &str = include_str!("../../../../../Cargo.toml");
/// The start of the only line in `[workspace.dependencies]` that the SDK needs.
const DEPENDENCY: &str = "wit-bindgen =";

/// The folder `sdk` of a new crate.
pub(super) fn files() -> Files {
    let mut files = vec![("sdk/Cargo.toml".to_owned(), workspace())];
    files.extend(SDK.iter().map(|(path, text)| (format!("sdk/{path}"), (*text).to_owned())));
    files
}

/// The folder `wit` of a resolver, a data type or an inspector, in the layout that other languages' tools expect.
pub(super) fn contracts(world: World) -> Files {
    let own = match world {
        World::Datatype => "datatype.wit",
        World::Inspector => "inspector.wit",
        _ => "resolver.wit",
    };
    let place = |path: &str| match path.strip_prefix("proto/plugin/")? {
        "common.wit" => Some("wit/deps/common/common.wit".to_owned()),
        file => (file == own).then(|| format!("wit/{file}")),
    };
    SDK.iter().filter_map(|(path, text)| Some((place(path)?, (*text).to_owned()))).collect()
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::path::Path;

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
}
