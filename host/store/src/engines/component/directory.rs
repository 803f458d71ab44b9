//! File access for a plugin engine, confined to one flat directory, with limits on names, files and open descriptors.

use mks_logic::port::{FileError, Files};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, openat, renameat, unlinkat};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Maximum length of a file name that a plugin may use, bytes.
const NAME_BYTES_MAX: usize = 64;
/// Maximum number of files in a plugin's directory.
const FILES_MAX: usize = 16 << 10;
/// Maximum number of cached file descriptors. The least recently used file is closed, and reopened on demand.
const OPEN_MAX: usize = 256;

/// The only directory that a plugin engine can access. It tracks which files need an fsync.
pub(crate) struct PluginDirectory {
    directory: File,
    state: Mutex<DirectoryState>,
    /// Held during every fsync. A caller may find no dirty files only because another thread is still syncing them.
    /// This lock makes that caller wait.
    syncing: Mutex<()>,
}

#[derive(Default)]
struct DirectoryState {
    open: BTreeMap<String, CachedFile>,
    /// Counts file accesses, as the clock for LRU eviction of open files.
    uses: u64,
    /// Files that were written since their last fsync.
    unsynced: Vec<Arc<OpenFile>>,
    names_unsynced: bool,
    /// Whether an fsync has failed. Never cleared, because a second fsync could succeed although the data is lost.
    failed: bool,
}

struct CachedFile {
    file: Arc<OpenFile>,
    last: u64,
}

struct OpenFile {
    file: File,
    length: AtomicU64,
}

/// Validates a file name. It must start with a letter or digit and contain no `/`, so it can't leave the directory.
fn check_name(name: &str) -> Result<(), FileError> {
    let plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_name = name.len() <= NAME_BYTES_MAX
        && name.bytes().next().is_some_and(plain)
        && name.bytes().all(|byte| plain(byte) || b"-_.".contains(&byte));
    if is_name { Ok(()) } else { Err(FileError::BadName) }
}

fn file_error(doing: &str, name: &str, e: &io::Error) -> FileError {
    match e.kind() {
        ErrorKind::NotFound | ErrorKind::UnexpectedEof => FileError::NotFound,
        ErrorKind::AlreadyExists => FileError::Exists,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => FileError::Full,
        _ => {
            // The plugin only gets a generic error, so log the cause here.
            tracing::error!("the storage engine can't {doing} its file {name}: {e}");
            FileError::Failed
        }
    }
}

impl PluginDirectory {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { directory: File::open(path)?, state: Mutex::default(), syncing: Mutex::default() })
    }

    fn opened(&self, name: &str) -> Result<Arc<OpenFile>, FileError> {
        check_name(name)?;
        let mut state = self.state.lock();
        state.uses += 1;
        let uses = state.uses;
        if let Some(used) = state.open.get_mut(name) {
            used.last = uses;
            return Ok(Arc::clone(&used.file));
        }
        self.add(&mut state, name, OFlags::empty()).map_err(|e| file_error("open", name, &e))
    }

    fn add(&self, state: &mut DirectoryState, name: &str, more: OFlags) -> io::Result<Arc<OpenFile>> {
        // `NOFOLLOW` makes the open fail on a symbolic link, and `RDWR` makes it fail on a directory.
        let how = OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC | more;
        let file = File::from(openat(&self.directory, name, how, Mode::from_raw_mode(0o644))?);
        let length = AtomicU64::new(file.metadata()?.len());
        let file = Arc::new(OpenFile { file, length });
        if state.open.len() >= OPEN_MAX {
            let oldest = state.open.iter().min_by_key(|(_, used)| used.last).map(|(name, _)| name.clone());
            oldest.and_then(|oldest| state.open.remove(&oldest));
        }
        state.open.insert(name.to_owned(), CachedFile { file: Arc::clone(&file), last: state.uses });
        Ok(file)
    }

    /// Marks `file` as dirty, so that the next [`Self::sync_all`] covers it.
    fn wrote(&self, file: &Arc<OpenFile>) {
        let unsynced = &mut self.state.lock().unsynced;
        if !unsynced.iter().any(|known| Arc::ptr_eq(known, file)) {
            unsynced.push(Arc::clone(file));
        }
    }

    /// Syncs all dirty files and directory entries, without blocking reads and writes. After a failure, every later
    /// call fails.
    pub(crate) fn sync_all(&self) -> io::Result<()> {
        let _syncing = self.syncing.lock();
        let (files, names) = {
            let mut state = self.state.lock();
            if state.failed {
                return Err(io::Error::other("an fsync has failed before"));
            }
            (std::mem::take(&mut state.unsynced), std::mem::take(&mut state.names_unsynced))
        };
        let synced = files.iter().try_for_each(|file| file.file.sync_data());
        let synced = synced.and_then(|()| if names { self.directory.sync_all() } else { Ok(()) });
        synced.inspect_err(|_| self.state.lock().failed = true)
    }

    /// Whether an fsync has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.state.lock().failed
    }

    fn sync_one(&self, name: &str, file: &File) -> Result<(), FileError> {
        // Linux reports a write error to only one of two concurrent fsyncs on a descriptor, so fsyncs are serialized.
        let _syncing = self.syncing.lock();
        if self.state.lock().failed {
            return Err(FileError::Failed);
        }
        file.sync_all().map_err(|e| {
            self.state.lock().failed = true;
            file_error("sync", name, &e)
        })
    }
}

impl Files for PluginDirectory {
    fn names(&self) -> Result<Vec<String>, FileError> {
        let list = || -> io::Result<Vec<String>> {
            let entries =
                Dir::read_from(&self.directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
            entries.collect()
        };
        let mut names = list().map_err(|e| file_error("list", "", &e))?;
        names.retain(|name| check_name(name).is_ok());
        names.sort_unstable();
        Ok(names)
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        check_name(name)?;
        if self.names()?.len() >= FILES_MAX {
            return Err(FileError::Full);
        }
        let mut state = self.state.lock();
        state.names_unsynced = true;
        self.add(&mut state, name, OFlags::CREATE | OFlags::EXCL).map(drop).map_err(|e| file_error("make", name, &e))
    }

    fn length(&self, name: &str) -> Result<u64, FileError> {
        Ok(self.opened(name)?.length.load(Ordering::Relaxed))
    }

    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError> {
        let opened = self.opened(name)?;
        // Check the range before allocating the buffer, as the plugin chooses `length`.
        if offset.saturating_add(length.into()) > opened.length.load(Ordering::Relaxed) {
            return Err(FileError::NotFound);
        }
        let mut bytes = vec![0; length as usize];
        opened.file.read_exact_at(&mut bytes, offset).map_err(|e| file_error("read", name, &e))?;
        Ok(bytes)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        let length = opened.length.load(Ordering::Relaxed);
        let written = opened.file.write_all_at(bytes, length);
        if let Err(e) = written {
            // Truncate away any bytes that the failed write appended. Cache the real length first, so that if
            // truncating fails, the plugin's retry is not skipped as unnecessary.
            let left = opened.file.metadata().map_or(length + bytes.len() as u64, |metadata| metadata.len());
            opened.length.store(left, Ordering::Relaxed);
            opened.file.set_len(length).map_err(|e| file_error("cut", name, &e))?;
            opened.length.store(length, Ordering::Relaxed);
            return Err(file_error("write to", name, &e));
        }
        opened.length.store(length + bytes.len() as u64, Ordering::Relaxed);
        self.wrote(&opened);
        Ok(())
    }

    fn cut(&self, name: &str, length: u64) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        if length < opened.length.load(Ordering::Relaxed) {
            opened.file.set_len(length).map_err(|e| file_error("cut", name, &e))?;
            opened.length.store(length, Ordering::Relaxed);
            self.wrote(&opened);
        }
        Ok(())
    }

    fn rename(&self, name: &str, to: &str) -> Result<(), FileError> {
        check_name(name).and_then(|()| check_name(to))?;
        let mut state = self.state.lock();
        renameat(&self.directory, name, &self.directory, to).map_err(|e| file_error("rename", name, &e.into()))?;
        state.names_unsynced = true;
        state.open.remove(to);
        let moved = state.open.remove(name);
        state.open.extend(moved.map(|used| (to.to_owned(), used)));
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        check_name(name)?;
        let mut state = self.state.lock();
        unlinkat(&self.directory, name, AtFlags::empty()).map_err(|e| file_error("remove", name, &e.into()))?;
        state.names_unsynced = true;
        state.open.remove(name);
        Ok(())
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        self.sync_one(name, &opened.file)?;
        // Take the file off the unsynced list, which would keep it open and hold its space even after deletion. No
        // write can have followed the sync, because the plugin is waiting for this call.
        self.state.lock().unsynced.retain(|known| !Arc::ptr_eq(known, &opened));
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

    fn directory() -> (tempfile::TempDir, PluginDirectory) {
        let home = tempfile::tempdir().unwrap();
        let directory = PluginDirectory::open(home.path()).unwrap();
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
        assert_eq!(files.append("link", b"x"), Err(FileError::Failed), "symbolic links are not followed");
        fs::create_dir(home.path().join("inner")).unwrap();
        assert_eq!(files.length("inner"), Err(FileError::Failed), "a directory is no file");
    }

    #[test]
    fn create_append_cut_rename_and_remove_work() {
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
        assert!(files.state.lock().unsynced.is_empty(), "a file that is removed must not stay open for an fsync");
        assert_eq!(files.remove("b"), Ok(()));
        assert_eq!(files.length("b"), Err(FileError::NotFound));
    }

    #[test]
    fn a_cut_after_a_partial_append_is_not_skipped() {
        let (home, files) = directory();
        files.create("a.log").unwrap();
        files.append("a.log", b"one").unwrap();
        // Simulate a partial write: the file is longer than its cached length. The read-only handle makes both
        // appending and truncating fail.
        fs::write(home.path().join("a.log"), "one and").unwrap();
        let file = File::open(home.path().join("a.log")).unwrap();
        let broken = CachedFile { file: Arc::new(OpenFile { file, length: AtomicU64::new(3) }), last: 0 };
        files.state.lock().open.insert("a.log".to_owned(), broken);
        assert_eq!(files.append("a.log", b" and two"), Err(FileError::Failed));
        assert_eq!(files.length("a.log"), Ok(7));
        assert_eq!(files.cut("a.log", 3), Err(FileError::Failed), "the truncation is attempted, not skipped");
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
        assert_eq!(files.state.lock().open.len(), OPEN_MAX);
        files.sync_all().unwrap();
        assert!(files.state.lock().unsynced.is_empty());
    }
}
