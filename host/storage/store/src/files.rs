//! File system helpers: durable creation of directories, write-back, disk usage, and the lock file of a store.

use parking_lot::Mutex;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long [`DirectoryLock::take`] retries while the lock file is held.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const LOCK_POLL: Duration = Duration::from_millis(20);

/// The unit in which the operating system reports the allocated size of a file, bytes.
const BLOCK_BYTES: u64 = 512;

/// The lifetime of a cached directory size, as a multiple of the time that measuring the size took.
const REUSE_FACTOR: u32 = 100;

/// Reads all files below `directory`, while `goes_on` returns true. Returns the damage, if a sector is unreadable.
pub(crate) fn unreadable_sector(directory: &Path, goes_on: &dyn Fn() -> bool) -> Option<String> {
    mks_sectors::find_unreadable(directory, goes_on).map(|path| format!("{} has an unreadable sector", path.display()))
}

/// Makes the entries of `directory` durable with an fsync.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Calls `visit` for each entry below `directory`, and for a directory before its entries.
pub(crate) fn walk(directory: &Path, visit: &mut dyn FnMut(&fs::DirEntry) -> io::Result<()>) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        visit(&entry)?;
        if entry.file_type()?.is_dir() {
            walk(&entry.path(), visit)?;
        }
    }
    Ok(())
}

/// Syncs `directory` and, recursively, all files and directories in it.
pub(crate) fn sync_tree(directory: &Path) -> io::Result<()> {
    walk(directory, &mut |entry| File::open(entry.path())?.sync_all())?;
    sync_directory(directory)
}

/// Creates `directory` and its missing parents, and syncs the new entries.
pub(crate) fn make_directories(directory: &Path) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    let parent = directory.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    make_directories(parent)?;
    match fs::create_dir(directory) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => Err(e),
        _ => sync_directory(parent),
    }
}

/// Returns the bytes on disk of the files in `directory`. With `extension`, only files with that extension count.
/// Unreadable entries count as 0.
pub(crate) fn bytes_of(directory: &Path, extension: Option<&str>) -> u64 {
    let Ok(entries) = fs::read_dir(directory) else { return 0 };
    entries
        .flatten()
        .filter(|entry| {
            extension.is_none_or(|asked| Path::new(&entry.file_name()).extension().is_some_and(|found| found == asked))
        })
        .filter_map(|entry| entry.metadata().ok())
        .map(|metadata| metadata.blocks() * BLOCK_BYTES)
        .sum()
}

/// Returns the bytes on disk of a file or a whole directory tree, like `du`. Unreadable entries count as 0.
pub(crate) fn allocated_bytes(path: &Path) -> u64 {
    let Ok(metadata) = fs::symlink_metadata(path) else { return 0 };
    let entries = metadata.is_dir().then(|| fs::read_dir(path).ok()).flatten().into_iter().flatten().flatten();
    metadata.blocks() * BLOCK_BYTES + entries.map(|entry| allocated_bytes(&entry.path())).sum::<u64>()
}

/// The cached disk usage of a directory. A measurement is reused for 100 times its own duration. So refreshing the
/// cache takes at most 1 % of wall-clock time, however many files there are.
#[derive(Debug)]
pub(crate) struct DirectorySize {
    directory: PathBuf,
    last: Mutex<Option<SizeMeasurement>>,
}

#[derive(Clone, Copy, Debug)]
struct SizeMeasurement {
    bytes: u64,
    generation: u64,
    expires: Instant,
}

impl DirectorySize {
    pub(crate) fn new(directory: &Path) -> Self {
        // Resolve symbolic links here, because the function that measures disk usage does not follow them.
        Self { directory: directory.canonicalize().unwrap_or_else(|_| directory.to_owned()), last: Mutex::new(None) }
    }

    /// Returns the directory's disk usage in bytes, from the cache if it is recent. A changed `generation` forces a new
    /// measurement. The store passes its number of compactions, so that freed space shows at once.
    pub(crate) fn bytes(&self, generation: u64) -> u64 {
        let mut last = self.last.lock();
        let began = Instant::now();
        if let Some(current) = last.filter(|last| last.generation == generation && began < last.expires) {
            return current.bytes;
        }
        let bytes = allocated_bytes(&self.directory);
        *last = Some(SizeMeasurement { bytes, generation, expires: began + began.elapsed() * REUSE_FACTOR });
        bytes
    }
}

/// An exclusive lock on a store's directory. It is released on drop, or by the kernel when the process dies.
#[derive(Debug)]
pub(crate) struct DirectoryLock {
    _file: File,
}

#[derive(Debug)]
pub(crate) enum LockOutcome {
    Acquired(DirectoryLock),
    /// The lock is already held. Contains the holder's process id, if the lock file names one.
    Busy(Option<u32>),
}

impl DirectoryLock {
    /// Locks the file at `path`, and retries for [`LOCK_TIMEOUT`].
    ///
    /// The lock may linger briefly in a process that was just killed, or in a forked child before its `exec`.
    pub(crate) fn take(path: &Path) -> io::Result<LockOutcome> {
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        let begun = Instant::now();
        let mut taken = file.try_lock();
        while matches!(taken, Err(TryLockError::WouldBlock)) && begun.elapsed() < LOCK_TIMEOUT {
            std::thread::sleep(LOCK_POLL);
            taken = file.try_lock();
        }
        match taken {
            Ok(()) => {
                // Write the process id, so that a process that finds the file locked can name the holder. The lock is
                // valid without the id, so skip the fsync and ignore errors such as a full disk.
                let noted = file.set_len(0).and_then(|()| file.rewind());
                drop(noted.and_then(|()| write!(file, "{}", std::process::id())));
                Ok(LockOutcome::Acquired(Self { _file: file }))
            }
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                let read = file.read_to_string(&mut holder);
                Ok(LockOutcome::Busy(read.ok().and_then(|_| holder.trim().parse().ok())))
            }
            Err(TryLockError::Error(e)) => Err(e),
        }
    }
}

/// Writes a range of `file` from the page cache to the disk, and waits for that. It does not make the range durable.
///
/// # Errors
/// If a write has failed. A later fsync of this descriptor does not report that again.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "neither the standard library nor rustix has this call")]
pub(crate) fn write_back_range(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    use std::os::fd::AsRawFd as _;
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers, and the descriptor is open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), offset.cast_signed(), bytes.cast_signed(), flags) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    // Some container runtimes lack the call, or forbid it.
    if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) { Ok(()) } else { Err(error) }
}

/// Does nothing, because only Linux has `sync_file_range`.
#[cfg(not(target_os = "linux"))]
pub(crate) const fn write_back_range(_: &File, _: u64, _: u64) -> io::Result<()> {
    Ok(())
}
