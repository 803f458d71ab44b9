//! A folder of sources is small enough to take in at a glance.

use crate::{crates, root, rust_files};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

const MODULES_MAX: usize = 15;
/// Folders that may have more modules, and why.
const LONG_LISTS: [(&str, &str); 1] =
    [("host/logic/src/node/tests", "each file tests one feature of a whole node, and none builds on another")];

/// The names of the modules in each folder. A file and the folder of its children are one module.
fn modules_by_folder() -> BTreeMap<PathBuf, BTreeSet<String>> {
    let mut folders = BTreeMap::<_, BTreeSet<_>>::new();
    for sources in crates().iter().map(|name| root().join(name).join("src")) {
        let mut files = Vec::new();
        rust_files(&sources, &mut files);
        for path in files.iter().flat_map(|file| file.ancestors().take_while(|path| *path != sources)) {
            let name = path.file_stem().expect("it has a name").display().to_string();
            let folder =
                path.parent().and_then(|folder| folder.strip_prefix(root()).ok()).expect("it is below the root");
            if !["lib", "main", "mod", "tests"].contains(&name.as_str()) {
                folders.entry(folder.to_owned()).or_default().insert(name);
            }
        }
    }
    folders
}

#[test]
fn no_folder_has_more_modules_than_the_limit_without_a_reason() {
    let mut large = modules_by_folder();
    large.retain(|_, modules| modules.len() > MODULES_MAX);
    for (folder, _reason) in LONG_LISTS {
        assert!(large.remove(Path::new(folder)).is_some(), "{folder} no longer needs its exception");
    }
    assert!(large.is_empty(), "group the modules of these folders by their jobs: {:#?}", large.keys());
}
