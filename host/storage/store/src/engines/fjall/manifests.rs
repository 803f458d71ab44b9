//! Validates the manifests of fjall's trees before fjall reads them.
//!
//! A manifest lists the table files of a tree, and fjall deletes all other files. The file `current` names the manifest
//! and has its checksum, but fjall 3.1 does not compare that. It also deletes a tree that lacks `current`.
//!
//! `current` holds `number of the manifest: u64, xxh3 of the manifest: u128, 0`, little-endian.

use mks_logic::port::StoreError;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use xxhash_rust::xxh3::xxh3_128;

/// Validates the manifest of each tree in the database `directory`.
///
/// # Errors
/// [`StoreError::Corrupt`] if one is missing or damaged, and [`StoreError::Io`] if one can't be read.
pub(super) fn check(directory: &Path) -> Result<(), StoreError> {
    let trees = directory.join("keyspaces");
    for entry in fs::read_dir(&trees).map_err(|e| read_error(&trees, &e))? {
        let tree = entry.map_err(|e| read_error(&trees, &e))?.path();
        if tree.is_dir() {
            check_tree(&tree)?;
        }
    }
    Ok(())
}

fn check_tree(tree: &Path) -> Result<(), StoreError> {
    let read = |path: &Path| fs::read(path).map_err(|e| read_error(path, &e));
    let pointer = tree.join("current");
    let current = read(&pointer)?;
    let Some((number, checksum)) = current.split_first_chunk() else {
        return Err(StoreError::Corrupt(format!("{} is too short", pointer.display())));
    };
    let manifest = tree.join(format!("v{}", u64::from_le_bytes(*number)));
    if checksum.starts_with(&xxh3_128(&read(&manifest)?).to_le_bytes()) {
        return Ok(());
    }
    Err(StoreError::Corrupt(format!("{} does not have the checksum in {}", manifest.display(), pointer.display())))
}

fn read_error(path: &Path, e: &io::Error) -> StoreError {
    match e.kind() {
        ErrorKind::NotFound => StoreError::Corrupt(format!("{} is missing", path.display())),
        _ => StoreError::Io(format!("{}: {e}", path.display())),
    }
}
