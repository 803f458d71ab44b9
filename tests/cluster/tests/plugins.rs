//! The workflow of a plugin author who has only the binary: from an empty folder to a checked component.

use mks_tests_cluster::{Output, mks, mks_slow, skipped};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Returns the path for a new plugin folder, and a function that restores its build cache `kept` from the previous run.
/// All other files of that run are deleted.
pub(crate) fn folder(name: &str, kept: &str) -> (PathBuf, impl Fn() + use<>) {
    let place = Path::new(env!("CARGO_TARGET_TMPDIR")).join("plugins");
    let (folder, aside) = (place.join(name), place.join(format!("{name}.{kept}")));
    std::fs::create_dir_all(&place).unwrap();
    if folder.join(kept).is_dir() {
        std::fs::rename(folder.join(kept), &aside).unwrap();
    }
    if folder.is_dir() {
        std::fs::remove_dir_all(&folder).unwrap();
    }
    let back = folder.join(kept);
    (folder, move || {
        if aside.is_dir() {
            std::fs::rename(&aside, &back).unwrap();
        }
    })
}

pub(crate) fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

/// Builds the plugin in a folder. Returns `Err` if this machine lacks the tools.
pub(crate) fn build(folder: &str) -> Result<Value, String> {
    let built = mks_slow(&["plugin", "build", folder, "--json"]);
    let lacks = ["missing here: ", "failed to download", "can't run", "npm install", "network"];
    if built.status != 0 && lacks.iter().any(|words| built.stderr.contains(words)) {
        return Err(built.stderr.trim().lines().last().unwrap_or("no error output").to_owned());
    }
    assert_eq!(built.status, 0, "{built:?}");
    Ok(json(&built))
}

/// Builds `source` as a plugin with this name and version.
pub(crate) fn build_as(
    folder: &Path,
    file: &str,
    (name, version): (&str, &str),
    source: &str,
) -> Result<PathBuf, String> {
    let manifest = std::fs::read_to_string(folder.join("Cargo.toml")).unwrap();
    let (before, after) = manifest.split_once("version = \"").unwrap();
    let (_, after) = after.split_once('"').unwrap();
    std::fs::write(folder.join("Cargo.toml"), format!("{before}version = \"{version}\"{after}")).unwrap();
    std::fs::write(folder.join("src/lib.rs"), source).unwrap();
    let built = build(&folder.to_string_lossy())?;
    assert_eq!((built["name"].as_str(), built["version"].as_str()), (Some(name), Some(version)));
    let component = folder.join(file);
    std::fs::rename(built["file"].as_str().unwrap(), &component).unwrap();
    Ok(component)
}

/// Builds a plugin that prints "here" and fails. Returns the reason that `mks plugin check` reports.
pub(crate) fn checked_with(folder: &Path, file: &str, source: &str) -> String {
    std::fs::write(folder.join(file), source).unwrap();
    let component = folder.join("failing.wasm").to_string_lossy().into_owned();
    let built = mks_slow(&["plugin", "build", &folder.to_string_lossy(), "--output", &component]);
    assert_eq!(built.status, 0, "{built:?}");
    let checked = mks(&["plugin", "check", &component, "--cases", "5", "--json"]);
    assert!(checked.status == 1 && checked.stderr.contains("the plugin prints: here\n"), "{checked:?}");
    json(&checked)["laws"]["reason"].as_str().unwrap().to_owned()
}

#[test]
fn a_rust_resolver_is_created_built_and_checked_against_the_laws() {
    let (folder, keep) = folder("biggest", "target");
    let place = folder.to_string_lossy();
    let made = mks(&["plugin", "new", "biggest", "--directory", &place]);
    assert_eq!(made.status, 0, "{made:?}");
    assert!(made.text().contains("mks plugin build"), "{made:?}");
    keep();
    let built = match build(&place) {
        Ok(built) => built,
        Err(reason) => return skipped("a_rust_resolver_is_created_built_and_checked_against_the_laws", &reason),
    };
    assert_eq!((&built["kind"], &built["name"]), (&"resolver".into(), &"biggest".into()));
    let component = built["file"].as_str().unwrap();
    let checked = mks(&["plugin", "check", component, "--cases", "500", "--json"]);
    assert_eq!(checked.status, 0, "{checked:?}");
    let report = json(&checked);
    assert_eq!((&report["laws"]["kept"], &report["laws"]["cases"]), (&true.into(), &500.into()), "{report}");
    assert_eq!(report["hash"], built["hash"]);
    assert!(report["figures"]["calls"][0]["median_ns"].as_u64().unwrap() > 0, "{report}");

    let source = folder.join("src/lib.rs");
    let text = std::fs::read_to_string(&source).unwrap();
    let rule = "conflict.keep_max_by_key(|version| (version.size, version.written, version.digest))";
    assert!(text.contains(rule));
    let panics = "mks_guest_sdk::debug::print(\"here\"); panic!(\"no rule for {} versions\", conflict.len())";
    let reason = checked_with(&folder, "src/lib.rs", &text.replace(rule, panics));
    assert!(reason.contains("panicked at src/lib.rs:") && reason.contains("no rule for 2 versions"), "{reason}");
    std::fs::write(&source, text.replace(rule, "Verdict::Keep(conflict.len() / 2)")).unwrap();
    build(&place).unwrap();
    let broken = mks(&["plugin", "check", component, "--json"]);
    assert_eq!(broken.status, 1, "{broken:?}");
    let report = json(&broken);
    let (law, seed) = (&report["laws"]["law"], report["laws"]["seed"].to_string());
    assert!(broken.stderr.contains(&format!("--seed {seed} --cases 1")), "{broken:?}");
    let again = mks(&["plugin", "check", component, "--json", "--seed", &seed, "--cases", "1"]);
    assert_eq!((again.status, &json(&again)["laws"]["law"]), (1, law), "the seed reproduces the failure: {again:?}");
}

#[test]
fn invalid_plugin_commands_are_refused_with_advice() {
    let home = tempfile::tempdir().unwrap();
    let path = |name: &str| home.path().join(name).to_string_lossy().into_owned();
    std::fs::write(home.path().join("text.wasm"), "no component").unwrap();
    let refusals: [(&[&str], i32, &str); 7] = [
        (&["plugin", "check", &path("text.wasm")], 1, "not a valid WebAssembly component"),
        (&["plugin", "check", &path("nothing.wasm")], 1, "can't be read"),
        (&["plugin", "new", "Big_One"], 2, "use 1 to 64 of a-z"),
        (&["plugin", "new", "big", "--directory", &path("")], 1, "nothing was written. Choose another name"),
        (&["plugin", "new", "big", "--lang", "python", "--world", "resolver"], 2, "value-resolver or datatype"),
        (&["plugin", "new", "big", "--lang", "c", "--world", "datatype"], 2, "--world resolver or inspector only"),
        (&["plugin", "build", &path("")], 1, "mks plugin new"),
    ];
    for (arguments, status, expected) in refusals {
        let refused = mks(arguments);
        assert_eq!(refused.status, status, "{refused:?}");
        assert!(refused.stderr.contains(expected), "{refused:?}");
    }
}

#[test]
fn plugin_compare_shows_the_smallest_conflict_with_different_results() {
    let built = crate::plugin_lifecycle::built();
    let [biggest, smallest] = match &built {
        Ok(built) => [&built.biggest, &built.smallest].map(|file| file.to_string_lossy()),
        Err(reason) => return skipped("plugin_compare_shows_the_smallest_conflict_with_different_results", reason),
    };
    let differ = mks(&["plugin", "compare", &biggest, &smallest]);
    assert!(differ.status == 1 && differ.stderr.contains("give different answers; to reproduce: "), "{differ:?}");
    assert!(differ.text().contains("the first plugin answers Keep("), "{differ:?}");
    let again = differ.stderr.trim().rsplit_once("mks plugin compare ").unwrap().1;
    let again = mks(&[&["plugin", "compare"], &again.split(' ').collect::<Vec<_>>()[..]].concat());
    assert_eq!((again.status, again.text()), (1, differ.text()), "the command reproduces the difference");
}
