//! Corrupts each file of a closed store in several ways. The store must never panic or return wrong data.

use crate::{durable, history, small};
use mks_logic::port::{Durability, StoreError};
use mks_store::conformance::{self, Contents};
use mks_store::{Engine, OpenError, open};
use std::fs;
use std::path::{Path, PathBuf};

const BATCHES: u64 = 400;

fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push(path);
        }
    }
    found.sort();
    found
}

pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            fs::copy(&path, &target).unwrap();
        }
    }
}

fn damages(path: &Path) -> Vec<(String, Option<Vec<u8>>)> {
    let whole = fs::read(path).unwrap();
    // Journals are preallocated with zeros, so corrupt only the bytes before the trailing zeros.
    let used = whole.len() - whole.iter().rev().take_while(|&&byte| byte == 0).count();
    let mut damages = vec![("gone".to_owned(), None), ("emptied".to_owned(), Some(Vec::new()))];
    if used > 1 {
        damages.push(("cut in half".to_owned(), Some(whole[..used / 2].to_vec())));
    }
    for at in [0, used / 3, used * 2 / 3, used.saturating_sub(1)] {
        if let Some(byte) = whole.get(at) {
            let mut flipped = whole.clone();
            flipped[at] = byte ^ 0x10;
            damages.push((format!("flipped at {at} of {used}"), Some(flipped)));
        }
    }
    damages
}

/// Opens the corrupted store and reads all of it. Asserts that any error is of a kind that corruption may cause.
fn open_and_read(engine: Engine, directory: &Path) -> Result<Contents, String> {
    let store = open(&small(engine, directory)).map_err(|e| {
        let other_engine = matches!(e, OpenError::WrongEngine { .. } | OpenError::NoComponent { .. });
        let typed = other_engine || matches!(e, OpenError::Corrupt { .. } | OpenError::FutureFormat { .. });
        assert!(typed, "corruption was reported as another error: {e:?}");
        e.to_string()
    })?;
    conformance::read_all(&*store).map_err(|e| {
        assert!(matches!(e, StoreError::Corrupt(_)), "corruption was reported as another error: {e:?}");
        e.to_string()
    })
}

#[test]
fn a_corrupt_file_causes_a_typed_error_or_is_harmless() {
    for engine in durable() {
        let origin = tempfile::tempdir().unwrap();
        let store = open(&small(engine, origin.path())).unwrap();
        for n in 1..=BATCHES {
            store.apply(history::batch(n), Durability::Os).unwrap();
        }
        let whole = conformance::contents(&*store);
        drop(store);
        let (mut noticed, mut harmless) = (0, 0);
        for file in files(origin.path()) {
            let name = file.strip_prefix(origin.path()).unwrap();
            for (what, bytes) in damages(&file) {
                let victim = tempfile::tempdir().unwrap();
                copy(origin.path(), victim.path());
                match bytes {
                    Some(bytes) => fs::write(victim.path().join(name), bytes).unwrap(),
                    None => fs::remove_file(victim.path().join(name)).unwrap(),
                }
                match open_and_read(engine, victim.path()) {
                    Ok(found) if found == whole => harmless += 1,
                    Ok(_) => panic!("{engine}: {} {what}: wrong data without an error", name.display()),
                    Err(_) => noticed += 1,
                }
            }
        }
        println!("{engine}: {noticed} damages noticed, {harmless} without effect");
        assert!(noticed > harmless, "{engine}: {noticed} damages noticed, {harmless} without effect");
    }
}
