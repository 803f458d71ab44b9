//! Rules for the text of all files. Clippy checks the rules for Rust code: see `Cargo.toml` and `clippy.toml`.

use crate::{is_generated, read, root};
use std::path::{Path, PathBuf};

/// Longest line, columns. Beyond it only a string that rustfmt can't break.
const LINE_COLUMNS_MAX: usize = 120;

/// Marks of unfinished work, split so that this file does not hold them itself.
const MARKS: [&str; 3] = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X")];

/// Kinds of files that people wrote.
const WRITTEN: [&str; 11] = ["rs", "toml", "md", "proto", "wit", "py", "js", "ts", "sh", "c", "h"];

fn is_one_of(path: &Path, kinds: &[&str]) -> bool {
    path.extension().is_some_and(|kind| kinds.iter().any(|known| kind == *known))
}

/// Files that people wrote, below `directory`.
fn written(directory: &Path, into: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy().into_owned());
        if path.is_dir() {
            let foreign = name.starts_with('.') || name == "target" || name == "node_modules" || is_generated(&path);
            if !foreign {
                written(&path, into);
            }
        } else if is_one_of(&path, &WRITTEN) || name == "dev" {
            into.push(path);
        }
    }
}

/// The path relative to the root, with forward slashes.
pub(crate) fn shown(path: &Path) -> String {
    path.strip_prefix(root()).unwrap_or(path).to_string_lossy().into_owned()
}

#[test]
fn no_work_is_left_for_later() {
    let mut files = Vec::new();
    written(&root(), &mut files);
    assert!(files.len() > 50, "the files were not found");
    for file in files {
        for (number, line) in read(&file).lines().enumerate() {
            let mark = MARKS.iter().find(|mark| line.split(|c: char| !c.is_alphanumeric()).any(|word| word == **mark));
            assert!(mark.is_none(), "{}:{}: do it, or leave it out", shown(&file), number + 1);
        }
    }
}

#[test]
fn lines_fit_a_screen() {
    let mut files = Vec::new();
    written(&root(), &mut files);
    let mut found = Vec::new();
    for file in files.iter().filter(|file| is_one_of(file, &["rs", "proto", "wit", "c", "h"])) {
        for (number, line) in read(file).lines().enumerate() {
            if line.chars().count() > LINE_COLUMNS_MAX && !line.contains('"') {
                found.push(format!("{}:{}", shown(file), number + 1));
            }
        }
    }
    assert!(found.is_empty(), "more than {LINE_COLUMNS_MAX} columns: {found:#?}");
}

#[test]
fn every_contract_lies_in_proto() {
    let mut files = Vec::new();
    written(&root(), &mut files);
    let contracts = files.iter().filter(|file| is_one_of(file, &["proto", "wit"])).map(|file| shown(file));
    let (inside, outside): (Vec<_>, Vec<_>) = contracts.partition(|path| path.starts_with("proto/"));
    assert!(outside.is_empty(), "belongs into proto/: {outside:?}");
    assert!(inside.iter().any(|path| path.ends_with(".proto")) && inside.iter().any(|path| path.ends_with(".wit")));
}
