//! File access for a plugin engine, confined to one flat directory, with limits on names, files and open descriptors.

use crate::engines::trash::{self, Trash};
use crate::files::write_back_range;
use mks_logic::port::{FileError, Files};
use parking_lot::Mutex;
use rustix::fs::{AtFlags, Dir, Mode, OFlags, openat, renameat, unlinkat};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::mem::take;
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt as _};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Maximum length of a file name that a plugin may use, bytes.
const NAME_BYTES_MAX: usize = 64;
/// Maximum number of files in a plugin's directory.
const FILES_MAX: usize = 16 << 10;
/// Maximum number of cached file descriptors. The least recently used file is closed, and reopened on demand.
const OPEN_MAX: usize = 256;
/// Maximum length of each list in [`Deferred`]. Beyond it, a hint is ignored, and a removed file is freed at once.
const DEFERRED_MAX: usize = 64;
/// Maximum number of bytes that one hint loads into the page cache.
const PREFETCH_BYTES_MAX: u32 = 4 << 20;
/// Background reads and writes go in pieces of this size, so that the fsyncs of clients can run between them.
const PIECE_BYTES: u64 = 256 << 10;

/// The only directory that a plugin engine can access. It tracks which files need an fsync.
pub(crate) struct PluginDirectory {
    directory: OpenFile,
    state: Mutex<DirectoryState>,
    /// Held during [`Self::sync_all`]. A caller may find no dirty files only because another thread is still syncing
    /// them. This lock makes that caller wait.
    syncing: Mutex<()>,
    /// The highest value of [`DirectoryState::ticket`] that [`Self::sync_all`] has covered.
    synced_ticket: AtomicU64,
    /// Whether an fsync has failed. Never cleared, because a second fsync could succeed although the data is lost.
    has_failed: AtomicBool,
    /// The first unreadable sector. The plugin gets only a generic error, so it can't report that as damage.
    damage: OnceLock<String>,
}

#[derive(Default)]
struct DirectoryState {
    open: BTreeMap<String, CachedFile>,
    /// Counts file accesses, as the clock for LRU eviction of open files.
    uses: u64,
    /// Files that were written since their last fsync.
    unsynced: Vec<Arc<OpenFile>>,
    /// Files with background writes, which only a sync that the plugin asks for covers.
    unsynced_background: Vec<Arc<OpenFile>>,
    names_unsynced: bool,
    /// Counts the changes that [`PluginDirectory::sync_all`] covers.
    ticket: u64,
    deferred: Deferred,
}

/// The disk work that the plugin's calls have left to [`PluginDirectory::run_deferred`].
#[derive(Default)]
struct Deferred {
    is_sync_requested: bool,
    write_backs: Vec<FileRange>,
    prefetches: Vec<FileRange>,
    /// Files without a name. Closing one frees its blocks, which can take 100 ms.
    removed: Vec<Arc<OpenFile>>,
}

struct FileRange {
    file: Arc<OpenFile>,
    bytes: Range<u64>,
}

impl FileRange {
    /// The offset and the length of each piece.
    fn pieces(&self) -> impl Iterator<Item = (u64, u64)> {
        self.bytes
            .clone()
            .step_by(PIECE_BYTES as usize)
            .map(|offset| (offset, PIECE_BYTES.min(self.bytes.end - offset)))
    }
}

fn push_bounded<T>(list: &mut Vec<T>, item: T) {
    if list.len() < DEFERRED_MAX {
        list.push(item);
    }
}

impl DirectoryState {
    const fn changed_names(&mut self) {
        self.names_unsynced = true;
        self.ticket += 1;
    }

    /// Takes a file off the lists of unsynced files, which would keep it open and hold its space after its deletion.
    fn needs_no_sync(&mut self, file: &Arc<OpenFile>) {
        self.unsynced.retain(|known| !Arc::ptr_eq(known, file));
        self.unsynced_background.retain(|known| !Arc::ptr_eq(known, file));
    }

    /// Records that `name` no longer leads to its file. `last_link` is that file, unless it has other hard links.
    fn unlinked(&mut self, name: &str, last_link: Option<Arc<OpenFile>>) {
        self.changed_names();
        self.open.remove(name);
        if let Some(file) = last_link {
            self.needs_no_sync(&file);
            push_bounded(&mut self.deferred.removed, file);
        }
    }
}

struct CachedFile {
    file: Arc<OpenFile>,
    last: u64,
}

struct OpenFile {
    file: File,
    length: AtomicU64,
    /// Linux reports a write error to only one of two concurrent fsyncs on a descriptor, so they take turns.
    syncing: Mutex<()>,
}

impl OpenFile {
    const fn new(file: File, length: u64) -> Self {
        Self { file, length: AtomicU64::new(length), syncing: Mutex::new(()) }
    }

    fn length(&self) -> u64 {
        self.length.load(Ordering::Relaxed)
    }

    /// Writes `bytes` at `offset`. After an error, the file has its previous length, if it can be truncated.
    fn write(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        let before = self.length();
        let after = before.max(offset + bytes.len() as u64);
        if let Err(e) = self.file.write_all_at(bytes, offset) {
            // Cache the real length first, so that if truncating fails, the plugin's retry is not skipped as
            // unnecessary.
            self.length.store(self.file.metadata().map_or(after, |metadata| metadata.len()), Ordering::Relaxed);
            self.cut(name, before)?;
            return Err(file_error("write to", name, &e));
        }
        self.length.store(after, Ordering::Relaxed);
        Ok(())
    }

    fn cut(&self, name: &str, length: u64) -> Result<(), FileError> {
        self.file.set_len(length).map_err(|e| file_error("cut", name, &e))?;
        self.length.store(length, Ordering::Relaxed);
        Ok(())
    }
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
        Ok(Self {
            directory: OpenFile::new(File::open(path)?, 0),
            state: Mutex::default(),
            syncing: Mutex::default(),
            synced_ticket: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            damage: OnceLock::new(),
        })
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.damage.get().cloned()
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
        let file = File::from(openat(&self.directory.file, name, how, Mode::from_raw_mode(0o644))?);
        let length = file.metadata()?.len();
        let file = Arc::new(OpenFile::new(file, length));
        if state.open.len() >= OPEN_MAX {
            let oldest = state.open.iter().min_by_key(|(_, used)| used.last).map(|(name, _)| name.clone());
            oldest.and_then(|oldest| state.open.remove(&oldest));
        }
        state.open.insert(name.to_owned(), CachedFile { file: Arc::clone(&file), last: state.uses });
        Ok(file)
    }

    /// Opens a file that is about to lose its name, unless it has another hard link, for example in a backup.
    fn last_link(&self, name: &str) -> Option<Arc<OpenFile>> {
        self.opened(name).ok().filter(|opened| opened.file.metadata().is_ok_and(|metadata| metadata.nlink() == 1))
    }

    /// Marks `file` as dirty. `background` is the range of a write that [`Self::sync_all`] need not cover.
    fn wrote(&self, name: &str, file: &Arc<OpenFile>, background: Option<Range<u64>>) {
        let state = &mut *self.state.lock();
        // During a slow write, readers may have evicted the file from the cache and opened it again.
        if let Some(cached) = state.open.get(name) {
            cached.file.length.store(file.length(), Ordering::Relaxed);
        }
        let unsynced = if let Some(bytes) = background {
            push_bounded(&mut state.deferred.write_backs, FileRange { file: Arc::clone(file), bytes });
            &mut state.unsynced_background
        } else {
            state.ticket += 1;
            &mut state.unsynced
        };
        if !unsynced.iter().any(|known| Arc::ptr_eq(known, file)) {
            unsynced.push(Arc::clone(file));
        }
        // An early sync does no harm, and closes the files.
        state.deferred.is_sync_requested |= state.unsynced_background.len() > DEFERRED_MAX;
    }

    /// Syncs all dirty files and directory entries, except background writes. It blocks no read or write. After a
    /// failure, every later call fails.
    pub(crate) fn sync_all(&self) -> io::Result<()> {
        let _syncing = self.syncing.lock();
        self.check()?;
        let mut state = self.state.lock();
        let files = take(&mut state.unsynced);
        let names_unsynced = take(&mut state.names_unsynced);
        let ticket = state.ticket;
        drop(state);
        files.iter().try_for_each(|file| self.sync_with(file, File::sync_data))?;
        if names_unsynced {
            self.sync_with(&self.directory, File::sync_all)?;
        }
        self.synced_ticket.store(ticket, Ordering::Release);
        Ok(())
    }

    /// Fails if an fsync has failed.
    pub(crate) fn check(&self) -> io::Result<()> {
        if self.has_failed.load(Ordering::Acquire) { Err(io::Error::other("an fsync has failed")) } else { Ok(()) }
    }

    fn sync_with(&self, file: &OpenFile, sync: impl FnOnce(&File) -> io::Result<()>) -> io::Result<()> {
        let _syncing = file.syncing.lock();
        self.check()?;
        sync(&file.file).inspect_err(|_| self.has_failed.store(true, Ordering::Release))
    }

    /// Whether the plugin expects a sync before the next step of its maintenance.
    pub(super) fn is_sync_requested(&self) -> bool {
        self.state.lock().deferred.is_sync_requested
    }

    /// Does the disk work that the plugin has asked for, and passes removed files to `trash`. The plugin may run
    /// meanwhile. An error is a failed sync.
    pub(super) fn run_deferred(&self, trash: &mut Trash) -> io::Result<()> {
        let Deferred { is_sync_requested, write_backs, prefetches, removed } = take(&mut self.state.lock().deferred);
        for range in &write_backs {
            for (offset, length) in range.pieces() {
                self.sync_with(&range.file, |file| write_back_range(file, offset, length))?;
            }
        }
        if is_sync_requested {
            let files = take(&mut self.state.lock().unsynced_background);
            files.iter().try_for_each(|file| self.sync_with(file, File::sync_data))?;
            self.sync_all()?;
        }
        for removed in removed.iter().filter(|removed| removed.length() > trash::PIECE_BYTES) {
            // Make the unlink durable first. Otherwise a power cut could bring the file back truncated.
            self.sync_with(&self.directory, File::sync_all)?;
            let is_unlinked = removed.file.metadata().is_ok_and(|metadata| metadata.nlink() == 0);
            if is_unlinked && let Ok(file) = removed.file.try_clone() {
                trash.add(file, removed.length());
            }
        }
        for range in &prefetches {
            for (offset, length) in range.pieces() {
                // The plugin's own read reports an error.
                let _ = range.file.file.read_at(&mut vec![0; length as usize], offset);
            }
        }
        self.check()
    }
}

impl Files for PluginDirectory {
    fn names(&self) -> Result<Vec<String>, FileError> {
        let list = || -> io::Result<Vec<String>> {
            let entries = Dir::read_from(&self.directory.file)?
                .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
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
        state.changed_names();
        self.add(&mut state, name, OFlags::CREATE | OFlags::EXCL).map(drop).map_err(|e| file_error("make", name, &e))
    }

    fn length(&self, name: &str) -> Result<u64, FileError> {
        Ok(self.opened(name)?.length())
    }

    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError> {
        let opened = self.opened(name)?;
        // Check the range before allocating the buffer, as the plugin chooses `length`.
        if offset.saturating_add(length.into()) > opened.length() {
            return Err(FileError::NotFound);
        }
        let mut bytes = vec![0; length as usize];
        mks_sectors::read_twice(|| opened.file.read_exact_at(&mut bytes, offset)).map_err(|e| {
            if mks_sectors::is_unreadable(&e) {
                self.damage.get_or_init(|| format!("the engine's file {name} has an unreadable sector: {e}"));
            }
            file_error("read", name, &e)
        })?;
        Ok(bytes)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        self.write_at(name, self.length(name)?, bytes, false)
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8], is_background: bool) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        if offset > opened.length() {
            return Err(FileError::NotFound);
        }
        let mut written = opened.write(name, offset, bytes);
        if written == Err(FileError::Full) {
            // The plugin may have removed files to get space for this write.
            let removed = take(&mut self.state.lock().deferred.removed);
            drop(removed);
            written = opened.write(name, offset, bytes);
        }
        self.wrote(name, &opened, is_background.then(|| offset..offset + bytes.len() as u64));
        written
    }

    fn cut(&self, name: &str, length: u64) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        if length < opened.length() {
            opened.cut(name, length)?;
            self.wrote(name, &opened, None);
        }
        Ok(())
    }

    fn rename(&self, name: &str, to: &str) -> Result<(), FileError> {
        check_name(name).and_then(|()| check_name(to))?;
        let replaced = if name == to { None } else { self.last_link(to) };
        let directory = &self.directory.file;
        let mut state = self.state.lock();
        renameat(directory, name, directory, to).map_err(|e| file_error("rename", name, &e.into()))?;
        let moved = state.open.remove(name);
        state.unlinked(to, replaced);
        state.open.extend(moved.map(|used| (to.to_owned(), used)));
        Ok(())
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        check_name(name)?;
        let removed = self.last_link(name);
        let mut state = self.state.lock();
        unlinkat(&self.directory.file, name, AtFlags::empty()).map_err(|e| file_error("remove", name, &e.into()))?;
        state.unlinked(name, removed);
        Ok(())
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        let opened = self.opened(name)?;
        self.sync_with(&opened, File::sync_all).map_err(|e| file_error("sync", name, &e))?;
        // No write can have followed the sync, because the plugin is waiting for this call.
        self.state.lock().needs_no_sync(&opened);
        Ok(())
    }

    fn sync_names(&self) -> Result<(), FileError> {
        self.sync_with(&self.directory, File::sync_all).map_err(|e| file_error("sync", "", &e))
    }

    fn sync_later(&self) {
        self.state.lock().deferred.is_sync_requested = true;
    }

    fn sync_ticket(&self) -> u64 {
        self.state.lock().ticket
    }

    fn synced(&self) -> u64 {
        self.synced_ticket.load(Ordering::Acquire)
    }

    fn prefetch(&self, name: &str, offset: u64, length: u32) {
        let Ok(file) = self.opened(name) else { return };
        let end = offset.saturating_add(length.min(PREFETCH_BYTES_MAX).into()).min(file.length());
        push_bounded(&mut self.state.lock().deferred.prefetches, FileRange { file, bytes: offset..end });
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
    fn a_write_inside_a_file_may_extend_it_but_leaves_no_hole() {
        let (_home, files) = directory();
        files.create("a").unwrap();
        files.append("a", b"one two").unwrap();
        files.write_at("a", 0, b"six", false).unwrap();
        assert_eq!(files.length("a"), Ok(7));
        files.write_at("a", 4, b"three", false).unwrap();
        assert_eq!(files.read("a", 0, 9), Ok(b"six three".to_vec()));
        for offset in [10, u64::MAX] {
            assert_eq!(files.write_at("a", offset, b"x", false), Err(FileError::NotFound));
            files.prefetch("a", offset, u32::MAX);
        }
        files.run_deferred(&mut Trash::default()).unwrap();
    }

    #[test]
    fn the_sync_of_clients_does_not_wait_for_a_background_file() {
        let (_home, files) = directory();
        files.create("checkpoint").unwrap();
        files.write_at("checkpoint", 0, b"x", true).unwrap();
        let checkpoint = files.opened("checkpoint").unwrap();
        let hung_sync = checkpoint.syncing.lock();
        assert!(files.synced() < files.sync_ticket());
        files.sync_all().unwrap();
        assert_eq!(files.synced(), files.sync_ticket());
        drop(hung_sync);
        assert_eq!(files.state.lock().unsynced_background.len(), 1);
        files.sync_later();
        files.run_deferred(&mut Trash::default()).unwrap();
        assert!(files.state.lock().unsynced_background.is_empty());
    }

    #[test]
    fn only_files_without_a_name_are_freed_in_pieces() {
        let (home, files) = directory();
        let watched = ["removed", "replaced", "linked", "kept"].map(|name| {
            let file = File::create(home.path().join(name)).unwrap();
            file.set_len(3 * trash::PIECE_BYTES).unwrap();
            file
        });
        fs::hard_link(home.path().join("linked"), home.path().join("backup")).unwrap();
        files.remove("removed").unwrap();
        files.remove("linked").unwrap();
        files.rename("kept", "kept").unwrap();
        files.rename("kept", "replaced").unwrap();
        let mut trash = Trash::default();
        files.run_deferred(&mut trash).unwrap();
        while trash.free_piece() {}
        // Closing a file frees its last piece.
        assert_eq!(watched.map(|file| file.metadata().unwrap().len() / trash::PIECE_BYTES), [1, 1, 3, 3]);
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
        let broken = CachedFile { file: Arc::new(OpenFile::new(file, 3)), last: 0 };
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
