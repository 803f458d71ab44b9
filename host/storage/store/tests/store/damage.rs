//! Corrupts each file of a closed store in several ways. The store must never panic or return wrong data.

use crate::history::{self, placed};
use crate::layouts;
use mks_logic::port::{Durability, StoreError, UNREADABLE};
use mks_store::conformance::{self, Contents};
use mks_store::{Engine, OpenError, Options, open};
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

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

/// Whether `found` equals `intact`, except for values that are marked as damaged.
fn has_marked_damage(found: &Contents, intact: &Contents) -> bool {
    let mut differing = found.values().zip(intact.values()).filter(|(found, intact)| found != intact);
    found.keys().eq(intact.keys()) && differing.all(|(found, _)| found.starts_with(&[UNREADABLE]))
}

/// The content of a file. Journals are preallocated with megabytes of zeros, which are slow to copy.
#[derive(Clone, PartialEq)]
pub(crate) struct Content {
    /// The bytes before the trailing zeros.
    pub(crate) used: Vec<u8>,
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

    pub(crate) fn flipped(&self, at: usize, bit: usize) -> Self {
        let mut flipped = self.clone();
        flipped.used.resize(self.used.len().max(at + 1), 0);
        flipped.used[at] ^= 1 << bit;
        flipped
    }

    fn write(&self, path: &Path) {
        let mut file = fs::File::create(path).unwrap();
        file.write_all(&self.used).and_then(|()| file.set_len(self.length as u64)).unwrap();
    }
}

/// The damaged forms of a file, each with its description. `None` stands for a file that is gone.
pub(crate) fn damages(path: &Path, intact: &Content) -> Vec<(String, Option<Content>)> {
    let used = intact.used.len();
    let mut damages = vec![("gone".to_owned(), None), ("emptied".to_owned(), Some(Content::of(Vec::new())))];
    if used > 1 {
        damages.push(("cut in half".to_owned(), Some(Content::of(intact.used[..used / 2].to_vec()))));
    }
    for at in [0, used / 3, used * 2 / 3, used.saturating_sub(1)].into_iter().filter(|at| *at < intact.length) {
        damages.push((format!("flipped at {at} of {used}"), Some(intact.flipped(at, 4))));
    }
    if is_fjall_blob_file(path) {
        let raised = with_raised_lengths(fs::read(path).unwrap());
        damages.push(("with raised lengths".to_owned(), Some(Content::of(raised))));
    }
    damages
}

/// The files of a store, in memory.
#[derive(PartialEq)]
pub(crate) struct Image {
    directories: Vec<PathBuf>,
    pub(crate) files: Vec<(PathBuf, Content)>,
}

impl Image {
    /// Reads all files below `root`. Fails if one is deleted meanwhile.
    pub(crate) fn of(root: &Path) -> io::Result<Self> {
        let (mut image, mut unread) = (Self { directories: Vec::new(), files: Vec::new() }, vec![PathBuf::new()]);
        while let Some(directory) = unread.pop() {
            for entry in fs::read_dir(root.join(&directory))? {
                let name = directory.join(entry?.file_name());
                if root.join(&name).is_dir() {
                    unread.push(name);
                } else {
                    let content = Content::of(fs::read(root.join(&name))?);
                    image.files.push((name, content));
                }
            }
            image.directories.push(directory);
        }
        image.files.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(image)
    }

    /// Writes the files to a new directory, with `damaged` as the content of the file `name`.
    pub(crate) fn write_with(&self, name: &Path, damaged: Option<&Content>) -> TempDir {
        // Each open calls fsync several times, so use a directory in memory if the machine has one.
        let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        self.directories.iter().for_each(|directory| fs::create_dir_all(root.path().join(directory)).unwrap());
        for (path, content) in &self.files {
            let content = if path == name { damaged } else { Some(content) };
            content.into_iter().for_each(|content| content.write(&root.path().join(path)));
        }
        root
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Effect {
    Harmless,
    Reported,
    WrongData,
}

/// What damage of the file `name` does to a store that held `intact`.
pub(crate) fn effect(options: &Options, name: &Path, intact: &Contents) -> Effect {
    match open_and_read(options) {
        Ok(found) if found == *intact => Effect::Harmless,
        Ok(found) if (is_blob_file(name) || is_segment(name)) && has_marked_damage(&found, intact) => Effect::Reported,
        Ok(_) => Effect::WrongData,
        Err(_) => Effect::Reported,
    }
}

/// Opens the corrupted store and reads all of it. Asserts that any error is of a kind that corruption may cause.
fn open_and_read(options: &Options) -> Result<Contents, String> {
    let store = open(options).map_err(|e| {
        assert!(matches!(e, OpenError::Corrupt { .. }), "corruption was reported as another error: {e:?}");
        e.to_string()
    })?;
    conformance::read_all(&*store).map_err(|e| {
        assert!(matches!(e, StoreError::Corrupt(_)), "corruption was reported as another error: {e:?}");
        assert!(store.stats().damage.is_some(), "the store does not remember {e:?}");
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
        let intact = conformance::contents(&*store);
        drop(store);
        let (mut noticed, mut harmless) = (0, 0);
        let image = Image::of(origin.path()).unwrap();
        let has_blob_files = image.files.iter().any(|(name, _)| is_blob_file(name));
        assert_eq!(has_blob_files, layout.value_separation_bytes > 0, "{engine}");
        for (name, original) in &image.files {
            for (what, damaged) in damages(&origin.path().join(name), original) {
                let victim = image.write_with(name, damaged.as_ref());
                match effect(&placed(&layout, victim.path()), name, &intact) {
                    Effect::Harmless => harmless += 1,
                    Effect::Reported => noticed += 1,
                    Effect::WrongData => panic!("{engine}: {} {what}: wrong data without an error", name.display()),
                }
            }
        }
        println!("{engine}: {noticed} damages noticed, {harmless} without effect");
        // In `bitcask`, most damage is harmless: it hits a checkpoint, a spare file, or an overwritten entry.
        let noticed_min = if matches!(engine, Engine::Component(_)) { 2 } else { harmless / 2 };
        assert!(noticed > noticed_min, "{engine}: {noticed} damages noticed, {harmless} without effect");
    }
}
