//! Watches the free space of the disk, so that `Full` is said while the engine still has room for its own work.

use mks_logic::port::{DiskSpace, FreeSpace, StoreError};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// The free space is looked up once per this many bytes of batches, and for each batch while there is too little.
const LOOK_EVERY_BYTES: u64 = 1 << 20;

/// And when this time has passed since: other programs write to the disk as well.
const LOOK_EVERY_MS: u64 = 250;

/// Who may use how much of the reserve.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Need {
    /// Nearly all of it: the epoch log, and what a node notes of itself. It is little, and without it the node does not
    /// start. The rest keeps the engine from a write that the disk cuts short: it would take no further one.
    Life,
    /// Half of it: what has to go on for anything to become free. A partition that moves away, say, or a tombstone that
    /// is purged.
    Upkeep,
    /// Nothing: records, and hints of them.
    Data,
}

#[derive(Debug)]
pub(crate) struct Room {
    directory: PathBuf,
    reserve: u64,
    opened: Instant,
    /// When the free space was last looked up, in milliseconds since then.
    looked_ms: AtomicU64,
    unseen: AtomicU64,
    short: AtomicBool,
}

impl Room {
    /// Keeps `reserve` bytes free on the file system of `directory`.
    pub(crate) fn new(directory: PathBuf, reserve: u64) -> Self {
        let (looked_ms, unseen) = (AtomicU64::new(0), AtomicU64::new(LOOK_EVERY_BYTES));
        Self { directory, reserve, opened: Instant::now(), looked_ms, unseen, short: AtomicBool::new(false) }
    }

    /// Whether a batch of `bytes` may go in.
    ///
    /// # Errors
    /// [`StoreError::Full`] when it may not, [`StoreError::Io`] when the file system does not answer.
    pub(crate) fn ask(&self, bytes: u64, need: Need) -> Result<(), StoreError> {
        let unseen = self.unseen.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let now_ms = self.opened.elapsed().as_millis() as u64;
        let is_fresh = now_ms < self.looked_ms.load(Ordering::Relaxed) + LOOK_EVERY_MS;
        if unseen < LOOK_EVERY_BYTES && is_fresh && !self.short.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.unseen.store(0, Ordering::Relaxed);
        self.looked_ms.store(now_ms, Ordering::Relaxed);
        let free = self.free()?;
        self.short.store(free < self.reserve, Ordering::Relaxed);
        let needed = match need {
            Need::Data => self.reserve,
            Need::Upkeep => self.reserve / 2,
            Need::Life => self.reserve / 64,
        };
        if free < needed {
            let (reserve, directory) = (self.reserve, self.directory.display());
            return Err(StoreError::Full(format!(
                "{free} bytes are free in {directory}, and the store needs a reserve of {reserve}"
            )));
        }
        Ok(())
    }

    /// What there is for the engine's own work.
    pub(crate) fn look(&self) -> FreeSpace {
        match self.free() {
            // Below what upkeep may use: what it needs may be gone because nothing was given back yet.
            Ok(free) if free < self.reserve / 8 => FreeSpace::Spent,
            Ok(free) if free < 2 * self.reserve => FreeSpace::Low,
            _ => FreeSpace::Enough,
        }
    }

    /// `None`: the file system does not answer.
    pub(crate) fn space(&self) -> Option<DiskSpace> {
        self.free().ok().map(|free_bytes| DiskSpace { free_bytes, reserve_bytes: self.reserve })
    }

    /// Whether there is less than the reserve now. A file system that does not answer says nothing.
    pub(crate) fn is_used_up(&self) -> bool {
        self.free().is_ok_and(|free| free < self.reserve)
    }

    /// Whether there was too little at the last look.
    pub(crate) fn is_short(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// Bytes that are free.
    ///
    /// # Errors
    /// [`StoreError::Io`] when the file system does not answer.
    pub(crate) fn free(&self) -> Result<u64, StoreError> {
        let directory = self.directory.display();
        let disk = rustix::fs::statvfs(&self.directory)
            .map_err(|e| StoreError::Io(format!("the free space of {directory} can't be read: {e}")))?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}
