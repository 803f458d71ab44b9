//! Corrupts each file of a closed store in several ways. The store must never panic or return wrong data.

use crate::history::{self, placed};
use crate::layouts;
use mks_logic::port::{Durability, StoreError, UNREADABLE};
use mks_store::conformance::{self, Contents};
use mks_store::{Engine, OpenError, Options, open};
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};

const BATCHES: u64 = 400;

pub(crate) fn files(directory: &Path) -> Vec<PathBuf> {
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

/// Flips a bit of `bytes` in each chosen file below `directory` that contains them.
pub(crate) fn damage_bytes(directory: &Path, is_chosen: impl Fn(&Path) -> bool, bytes: &[u8]) {
    let mut damaged = 0;
    for file in files(directory).into_iter().filter(|file| is_chosen(file)) {
        let mut content = fs::read(&file).unwrap();
        let Some(at) = content.windows(bytes.len()).position(|part| part == bytes) else { continue };
        content[at] ^= 0x10;
        fs::write(file, content).unwrap();
        damaged += 1;
    }
    assert!(damaged > 0, "no file contains the bytes");
}

/// Adds 65,536 to the length of each value in a blob file of fjall. No checksum covers that field.
pub(crate) fn with_raised_lengths(mut file: Vec<u8>) -> Vec<u8> {
    let mut at = 0;
    // A header has 38 bytes. It ends with the lengths of the key, of the value, and of the compressed value.
    while file[at..].starts_with(b"BLOB") {
        let key = u16::from_le_bytes(file[at + 28..at + 30].try_into().unwrap());
        let stored = u32::from_le_bytes(file[at + 34..at + 38].try_into().unwrap());
        file[at + 32] += 1;
        at += 38 + usize::from(key) + stored as usize;
    }
    assert!(at > 0, "this is no blob file");
    file
}

fn is_fjall_blob_file(path: &Path) -> bool {
    path.parent().is_some_and(|parent| parent.ends_with("blobs"))
}

/// Whether `path` is a blob file of fjall or of RocksDB.
pub(crate) fn is_blob_file(path: &Path) -> bool {
    is_fjall_blob_file(path) || path.extension().is_some_and(|extension| extension == "blob")
}

/// Whether `path` is a segment of the log of `bitcask`.
pub(crate) fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "seg")
}

/// Whether `found` equals `whole`, except for values that are marked as damaged.
fn has_marked_damage(found: &Contents, whole: &Contents) -> bool {
    let mut differing = found.values().zip(whole.values()).filter(|(found, whole)| found != whole);
    found.keys().eq(whole.keys()) && differing.all(|(found, _)| found.starts_with(&[UNREADABLE]))
}

/// The content of a file. Journals are preallocated with megabytes of zeros, which are slow to copy.
#[derive(Clone)]
struct Content {
    /// The bytes before the trailing zeros.
    used: Vec<u8>,
    length: usize,
}

impl Content {
    fn of(mut used: Vec<u8>) -> Self {
        let length = used.len();
        while used.ends_with(&[0; 4_096]) {
            used.truncate(used.len() - 4_096);
        }
        while used.pop_if(|byte| *byte == 0).is_some() {}
        used.shrink_to_fit();
        Self { used, length }
    }

    fn write(&self, path: &Path) {
        let mut file = fs::File::create(path).unwrap();
        file.write_all(&self.used).and_then(|()| file.set_len(self.length as u64)).unwrap();
    }
}

/// The damaged forms of a file, each with its description. `None` stands for a file that is gone.
fn damages(path: &Path, whole: &Content) -> Vec<(String, Option<Content>)> {
    let used = whole.used.len();
    let mut damages = vec![("gone".to_owned(), None), ("emptied".to_owned(), Some(Content::of(Vec::new())))];
    if used > 1 {
        damages.push(("cut in half".to_owned(), Some(Content::of(whole.used[..used / 2].to_vec()))));
    }
    for at in [0, used / 3, used * 2 / 3, used.saturating_sub(1)].into_iter().filter(|at| *at < whole.length) {
        let mut flipped = whole.clone();
        flipped.used.resize(used.max(1), 0);
        flipped.used[at] ^= 0x10;
        damages.push((format!("flipped at {at} of {used}"), Some(flipped)));
    }
    if is_fjall_blob_file(path) {
        let raised = with_raised_lengths(fs::read(path).unwrap());
        damages.push(("with raised lengths".to_owned(), Some(Content::of(raised))));
    }
    damages
}

/// Creates the directories of `from` in `to`, without their files.
fn copy_directories(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap).filter(|entry| entry.path().is_dir()) {
        copy_directories(&entry.path(), &to.join(entry.file_name()));
    }
}

/// Opens the corrupted store and reads all of it. Asserts that any error is of a kind that corruption may cause.
fn open_and_read(options: &Options) -> Result<Contents, String> {
    let store = open(options).map_err(|e| {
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
fn a_corrupt_file_causes_a_typed_error_or_marked_values_or_is_harmless() {
    for layout in layouts() {
        let (origin, engine) = (tempfile::tempdir().unwrap(), layout.engine);
        let store = open(&placed(&layout, origin.path())).unwrap();
        for n in 1..=BATCHES {
            store.apply(history::batch(n), Durability::Os).unwrap();
        }
        let whole = conformance::contents(&*store);
        drop(store);
        let (mut noticed, mut harmless) = (0, 0);
        let read = |file: PathBuf| {
            (file.strip_prefix(origin.path()).unwrap().to_owned(), Content::of(fs::read(&file).unwrap()))
        };
        let originals: Vec<_> = files(origin.path()).into_iter().map(read).collect();
        let has_blob_files = originals.iter().any(|(name, _)| is_blob_file(name));
        assert_eq!(has_blob_files, layout.value_separation_bytes > 0, "{engine}");
        for (name, original) in &originals {
            for (what, damaged) in damages(&origin.path().join(name), original) {
                // Each open calls fsync several times, so use a directory in memory if the machine has one.
                let victim = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
                copy_directories(origin.path(), victim.path());
                originals.iter().for_each(|(name, content)| content.write(&victim.path().join(name)));
                match damaged {
                    Some(damaged) => damaged.write(&victim.path().join(name)),
                    None => fs::remove_file(victim.path().join(name)).unwrap(),
                }
                match open_and_read(&placed(&layout, victim.path())) {
                    Ok(found) if found == whole => harmless += 1,
                    Ok(found) if (is_blob_file(name) || is_segment(name)) && has_marked_damage(&found, &whole) => {
                        noticed += 1
                    }
                    Ok(_) => panic!("{engine}: {} {what}: wrong data without an error", name.display()),
                    Err(_) => noticed += 1,
                }
            }
        }
        println!("{engine}: {noticed} damages noticed, {harmless} without effect");
        // In `bitcask`, most damage is harmless: it hits a checkpoint, a spare file, or an overwritten entry.
        let noticed_min = if matches!(engine, Engine::Component(_)) { 2 } else { harmless };
        assert!(noticed > noticed_min, "{engine}: {noticed} damages noticed, {harmless} without effect");
    }
}
