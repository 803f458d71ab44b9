//! The one directory that an engine in the sandbox has: plain names, no way out, and a bound on everything.

use crate::mutex::lock;
use mks_logic::port::{FileError, Files};
use rustix::fs::{AtFlags, Dir, Mode, OFlags, openat, renameat, unlinkat};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// Longest name, bytes.
const NAME_BYTES_MAX: usize = 64;
/// Files that a directory may have.
const FILES_MAX: usize = 16 << 10;
/// Files kept open. One beyond that is opened again when it is used.
const OPEN_MAX: usize = 256;

/// See the module.
pub(crate) struct Directory {
    directory: File,
    state: Mutex<State>,
    /// Held across an fsync of everything: whoever finds nothing left to sync must not overtake the one that syncs it.
    syncing: Mutex<()>,
}

#[derive(Default)]
struct State {
    open: BTreeMap<String, Used>,
    /// Uses of files: who was used last.
    uses: u64,
    /// What an fsync has not covered yet.
    unsynced: Vec<Arc<Opened>>,
    names_unsynced: bool,
    /// An fsync failed: the next one would say that all is well, and it would not be.
    failed: bool,
}

struct Used {
    file: Arc<Opened>,
    last: u64,
}

struct Opened {
    file: File,
    length: AtomicU64,
}

/// A letter or a digit first: so there is no `..`, and no way to another directory.
fn check(name: &str) -> Result<(), FileError> {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_name = name.len() <= NAME_BYTES_MAX
        && name.bytes().next().is_some_and(plain)
        && name.bytes().all(|byte| plain(byte) || b"-_.".contains(&byte));
    if is_name { Ok(()) } else { Err(FileError::BadName) }
}

fn told(doing: &str, name: &str, e: &io::Error) -> FileError {
    match e.kind() {
        ErrorKind::NotFound | ErrorKind::UnexpectedEof => FileError::NotFound,
        ErrorKind::AlreadyExists => FileError::Exists,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => FileError::Full,
        _ => {
            // The engine only hears that it failed.
            tracing::error!("the storage engine can't {doing} its file {name}: {e}");
            FileError::Failed
        }
    }
}

impl Directory {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { directory: File::open(path)?, state: Mutex::default(), syncing: Mutex::default() })
    }

    fn opened(&self, name: &str) -> Result<Arc<Opened>, FileError> {
        check(name)?;
        let mut state = lock(&self.state);
        state.uses += 1;
        let uses = state.uses;
        if let Some(used) = state.open.get_mut(name) {
            used.last = uses;
            return Ok(Arc::clone(&used.file));
        }
        self.add(&mut state, name, OFlags::empty()).map_err(|e| told("open", name, &e))
    }

    fn add(&self, state: &mut State, name: &str, more: OFlags) -> io::Result<Arc<Opened>> {
        // What is no file of its own, a link for one, is not opened.
        let how = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC | more;
        let file = File::from(openat(&self.directory, name, how, Mode::from_raw_mode(0o644))?);
        let length = AtomicU64::new(file.metadata()?.len());
        let file = Arc::new(Opened { file, length });
        if state.open.len() >= OPEN_MAX {
            let oldest = state.open.iter().min_by_key(|(_, used)| used.last).map(|(name, _)| name.clone());
            oldest.and_then(|oldest| state.open.remove(&oldest));
        }
        state.open.insert(name.to_owned(), Used { file: Arc::clone(&file), last: state.uses });
        Ok(file)
    }

    /// What was written before will be covered by the next fsync.
    fn wrote(&self, file: &Arc<Opened>) {
        let unsynced = &mut lock(&self.state).unsynced;
        if !unsynced.iter().any(|known| Arc::ptr_eq(known, file)) {
            unsynced.push(Arc::clone(file));
        }
    }

    /// Brings everything that was written so far to the disk, while others go on. Never tried again after a failure.
    pub(crate) fn sync_all(&self) -> io::Result<()> {
        let _turn = lock(&self.syncing);
        let (files, names) = {
            let mut state = lock(&self.state);
            if state.failed {
                return Err(io::Error::other("an fsync has failed before"));
            }
            (std::mem::take(&mut state.unsynced), std::mem::take(&mut state.names_unsynced))
        };
        let synced = files.iter().try_for_each(|file| file.file.sync_data());
        let synced = synced.and_then(|()| if names { self.directory.sync_all() } else { Ok(()) });
        synced.inspect_err(|_| lock(&self.state).failed = true)
    }

    /// Whether an fsync has failed.
    pub(crate) fn has_failed(&self) -> bool {
        lock(&self.state).failed
    }

    fn sync_one(&self, name: &str, file: &File) -> Result<(), FileError> {
        // Of two fsyncs of one file at once only one hears that writing failed.
        let _turn = lock(&self.syncing);
        if lock(&self.state).failed {
            return Err(FileError::Failed);
        }
        file.sync_all().map_err(|e| {
            lock(&self.state).failed = true;
            told("sync", name, &e)
        })
    }
}

impl Files for Directory {
    fn names(&self) -> Result<Vec<String>, FileError> {
        let list = || -> io::Result<Vec<String>> {
            let entries =
                Dir::read_from(&self.directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
            entries.collect()
        };
        let mut names = list().map_err(|e| told("list", "", &e))?;
        names.retain(|name| check(name).is_ok());
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        check(name)?;
        if self.names()?.len() >= FILES_MAX {
            return Err(FileError::Full);
        }
        let mut state = lock(&self.state);
        state.names_unsynced = true;
        self.add(&mut state, name, OFlags::CREATE | OFlags::EXCL).map(drop).map_err(|e| told("make", name, &e))
    }

    fn length(&self, name: &str) -> Result<u64, FileError> {
        Ok(self.opened(name)?.length.load(Ordering::Relaxed))
    }

    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError> {
        let opened = self.opened(name)?;
        // Before any memory is taken for it.
        if offset.saturating_add(length.into()) > opened.length.load(Ordering::Relaxed) {
            return Err(FileError::NotFound);
        }
        let mut bytes = vec![0; length as usize];
        opened.file.read_exact_at(&mut bytes, offset).map_err(|e| told("read", name, &e))?;
        Ok(bytes)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        let length = opened.length.load(Ordering::Relaxed);
        let written = opened.file.write_all_at(bytes, length);
        if let Err(e) = written {
            // Half of it may be there. If it can't be cut off here, the engine's own cut has to find that it is.
            let left = opened.file.metadata().map_or(length + bytes.len() as u64, |metadata| metadata.len());
            opened.length.store(left, Ordering::Relaxed);
            opened.file.set_len(length).map_err(|e| told("cut", name, &e))?;
            opened.length.store(length, Ordering::Relaxed);
            return Err(told("write to", name, &e));
        }
        opened.length.store(length + bytes.len() as u64, Ordering::Relaxed);
        self.wrote(&opened);
        Ok(())
    }

    fn cut(&self, name: &str, length: u64) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        if length < opened.length.load(Ordering::Relaxed) {
            opened.file.set_len(length).map_err(|e| told("cut", name, &e))?;
            opened.length.store(length, Ordering::Relaxed);
            self.wrote(&opened);
        }
        Ok(())
    }

    fn rename(&self, name: &str, to: &str) -> Result<(), FileError> {
        check(name).and_then(|()| check(to))?;
        let mut state = lock(&self.state);
        renameat(&self.directory, name, &self.directory, to).map_err(|e| told("rename", name, &e.into()))?;
        state.names_unsynced = true;
        state.open.remove(to);
        let moved = state.open.remove(name);
        state.open.extend(moved.map(|used| (to.to_owned(), used)));
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        check(name)?;
        let mut state = lock(&self.state);
        unlinkat(&self.directory, name, AtFlags::empty()).map_err(|e| told("remove", name, &e.into()))?;
        state.names_unsynced = true;
        state.open.remove(name);
        Ok(())
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        self.sync_one(name, &opened.file)?;
        // The engine waits here, so nothing was written to it meanwhile. Whoever keeps it keeps its space on the disk.
        lock(&self.state).unsynced.retain(|known| !Arc::ptr_eq(known, &opened));
        Ok(())
    }

    fn sync_names(&self) -> Result<(), FileError> {
        self.sync_one("", &self.directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    fn directory() -> (tempfile::TempDir, Directory) {
        let home = tempfile::tempdir().unwrap();
        let directory = Directory::open(home.path()).unwrap();
        (home, directory)
    }

    #[test]
    fn no_name_leads_out_of_the_directory() {
        let (home, files) = directory();
        let outside = tempfile::NamedTempFile::new().unwrap();
        for name in ["", ".", "..", "../a", "a/b", "/etc/passwd", ".hidden", "A", "a\0", "a b", &"a".repeat(65)] {
            assert_eq!(files.create(name), Err(FileError::BadName), "{name}");
            assert_eq!(files.read(name, 0, 0), Err(FileError::BadName), "{name}");
            assert_eq!(files.remove(name), Err(FileError::BadName), "{name}");
            assert_eq!(files.rename(name, "b"), Err(FileError::BadName), "{name}");
            assert_eq!(files.rename("b", name), Err(FileError::BadName), "{name}");
        }
        std::os::unix::fs::symlink(outside.path(), home.path().join("link")).unwrap();
        assert_eq!(files.append("link", b"x"), Err(FileError::Failed), "a link is followed nowhere");
        fs::create_dir(home.path().join("inner")).unwrap();
        assert_eq!(files.length("inner"), Err(FileError::Failed), "a directory is no file");
    }

    #[test]
    fn files_are_what_was_done_to_them() {
        let (_home, files) = directory();
        assert_eq!(files.create("a.log"), Ok(()));
        assert_eq!(files.create("a.log"), Err(FileError::Exists));
        assert_eq!(files.append("a.log", b"one and two"), Ok(()));
        assert_eq!(files.cut("a.log", 3), Ok(()));
        assert_eq!(files.append("a.log", b" more"), Ok(()));
        assert_eq!(files.read("a.log", 4, 4), Ok(b"more".to_vec()));
        assert_eq!(files.read("a.log", 4, 5), Err(FileError::NotFound), "beyond the end");
        assert_eq!(files.create("b"), Ok(()));
        assert_eq!(files.rename("a.log", "b"), Ok(()));
        assert_eq!((files.names(), files.length("b")), (Ok(vec!["b".to_owned()]), Ok(8)));
        assert_eq!(files.sync("b").and_then(|()| files.sync_names()), Ok(()));
        assert!(lock(&files.state).unsynced.is_empty(), "a file that is removed must not stay open for an fsync");
        assert_eq!(files.remove("b"), Ok(()));
        assert_eq!(files.length("b"), Err(FileError::NotFound));
    }

    #[test]
    fn what_a_failed_append_leaves_is_cut_off_by_the_next_cut() {
        let (home, files) = directory();
        files.create("a.log").unwrap();
        files.append("a.log", b"one").unwrap();
        // As after half of a write: more is there than is known, and what can only be read can't be cut either.
        fs::write(home.path().join("a.log"), "one and").unwrap();
        let file = File::open(home.path().join("a.log")).unwrap();
        let broken = Used { file: Arc::new(Opened { file, length: AtomicU64::new(3) }), last: 0 };
        lock(&files.state).open.insert("a.log".to_owned(), broken);
        assert_eq!(files.append("a.log", b" and two"), Err(FileError::Failed));
        assert_eq!(files.length("a.log"), Ok(7));
        assert_eq!(files.cut("a.log", 3), Err(FileError::Failed), "it is tried, and not taken for done");
    }

    #[test]
    fn more_files_than_are_kept_open_can_be_used() {
        let (_home, files) = directory();
        for round in 0..2_u64 {
            for n in 0..OPEN_MAX + 10 {
                let name = format!("{n}");
                if round == 0 {
                    files.create(&name).unwrap();
                }
                assert_eq!(files.length(&name), Ok(round));
                files.append(&name, b"x").unwrap();
            }
        }
        assert_eq!(lock(&files.state).open.len(), OPEN_MAX);
        files.sync_all().unwrap();
        assert!(lock(&files.state).unsynced.is_empty());
    }
}
