//! Derives the first fresh seed from the source files of the logic, of its pacing crate and of the simulator.
//!
//! The same code always runs the same seeds, with or without git. A change of other files draws no new ones.

use std::fs;
use std::path::{Path, PathBuf};

/// The first seed of the lane `fresh-seeds`.
pub(crate) fn fresh() -> u64 {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    // The shift leaves space for any number of seeds after the first.
    digest(&root, &["host/base/pacing", "host/logic", "tests/sim"]) >> 1
}

/// Lists the Rust files and the manifests below `folder`, in a fixed order. Paths are relative to `root`.
fn sources(root: &Path, folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(root.join(folder)).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut names: Vec<_> = entries.map(|entry| entry.expect("the folder is readable").file_name()).collect();
    // Editors keep their temporary files under hidden names.
    names.retain(|name| !name.as_encoded_bytes().starts_with(b"."));
    names.sort();
    let below = |path: PathBuf| match path.extension() {
        _ if root.join(&path).is_dir() => sources(root, &path),
        Some(extension) if extension == "rs" || extension == "toml" => vec![path],
        _ => Vec::new(),
    };
    names.into_iter().map(|name| folder.join(name)).flat_map(below).collect()
}

/// Hashes the paths and the contents of the source files in `folders`. The hash is FNV-1a, because the standard
/// library's hash may change with the compiler.
fn digest(root: &Path, folders: &[&str]) -> u64 {
    let mut hash: u64 = 0xCBF2_9CE4_8422_2325;
    for path in folders.iter().flat_map(|folder| sources(root, Path::new(folder))) {
        let content = fs::read(root.join(&path)).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        for byte in [path.as_os_str().as_encoded_bytes(), b"\0", &content, b"\0"].concat() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01B3);
        }
    }
    hash
}

#[test]
fn only_source_files_change_the_fresh_seeds() {
    let root = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sim-sources-{}", std::process::id()));
    fs::create_dir_all(root.join("logic/src")).unwrap();
    let after_writing = |path: &str, content: &str| {
        fs::write(root.join(path), content).unwrap();
        digest(&root, &["logic"])
    };
    let first = after_writing("logic/src/lib.rs", "one");
    for other in ["logic/README.md", "logic/seeds.txt", "logic/src/.#lib.rs", "outside.rs"] {
        assert_eq!(after_writing(other, "text"), first, "{other}");
    }
    assert_ne!(after_writing("logic/src/lib.rs", "two"), first);
    assert_eq!(after_writing("logic/src/lib.rs", "one"), first);
    assert_ne!(after_writing("logic/Cargo.toml", ""), first);
    fs::remove_dir_all(root).unwrap();
    assert_eq!(fresh(), fresh());
}
