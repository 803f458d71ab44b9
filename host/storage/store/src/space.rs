//! Monitors free disk space, and rejects writes with `Full` while the engine still has space for flushes and
//! compactions.

use mks_logic::port::{DiskSpace, FreeSpace, StoreError};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

/// Free space is checked after this many written bytes. On a nearly full disk, it is checked for every batch.
const CHECK_EVERY_BYTES: u64 = 1 << 20;

/// Free space is also checked when the last check is this old, because other programs write to the disk too.
const CHECK_EVERY_MS: u64 = 250;

/// The priority of a write on a nearly full disk. It decides how much of the reserved free space the write may use.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SpaceClass {
    /// Small writes that a node needs to start: the epoch log and its metadata. They may use all but 1/64 of the disk
    /// reserve. That margin is needed because an engine that runs out of space rejects all further writes.
    Essential,
    /// Changes of digests and indexes, and deletes of hints. They may use all but the eighth of the reserve in which no
    /// compaction runs.
    Upkeep,
    /// Deletes of records: of a dropped keyspace, of a moved partition, or of purged tombstones. They free space only
    /// through a compaction. So below half of the reserve, they may use an eighth of the free space, and then wait for
    /// a compaction. They end at a sixth of the reserve, so that the last of them still leave room for one.
    Removal,
    /// Deletes of clients, which store tombstones, and the writes that linearizable reads need. They may use half of
    /// the reserve.
    Urgent,
    /// Writes of records and hints. They may not use the reserved disk space.
    Data,
}

#[derive(Debug)]
pub(crate) struct SpaceMonitor {
    directory: PathBuf,
    reserve: u64,
    opened: Instant,
    /// Time of the last check of free space, in milliseconds since `opened`.
    checked_ms: AtomicU64,
    /// The bytes written since the free disk space was last checked.
    unchecked_bytes: AtomicU64,
    /// Whether free disk space was below the reserved amount at the last check.
    short: AtomicBool,
    /// Client writes must leave this many bytes free for the output of a running compaction.
    set_aside: AtomicU64,
    /// The bytes of [`SpaceClass::Removal`] that were admitted below half of the reserve, since the last compaction.
    removal_bytes: AtomicU64,
}

impl SpaceMonitor {
    /// Keeps `reserve` bytes free on the file system of `directory`.
    pub(crate) fn new(directory: PathBuf, reserve: u64) -> Self {
        Self {
            directory,
            reserve,
            opened: Instant::now(),
            checked_ms: AtomicU64::new(0),
            unchecked_bytes: AtomicU64::new(CHECK_EVERY_BYTES),
            short: AtomicBool::new(false),
            set_aside: AtomicU64::new(0),
            removal_bytes: AtomicU64::new(0),
        }
    }

    /// Checks that the disk has space for a batch of `bytes`. `class` decides how much of the reserved disk space the
    /// batch may use.
    ///
    /// # Errors
    /// [`StoreError::Full`] if the batch does not fit, and [`StoreError::Io`] if the free space can't be read.
    pub(crate) fn admit(&self, bytes: u64, class: SpaceClass) -> Result<(), StoreError> {
        let unchecked_bytes = self.unchecked_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let now_ms = self.opened.elapsed().as_millis() as u64;
        let is_recent = now_ms < self.checked_ms.load(Ordering::Relaxed) + CHECK_EVERY_MS;
        if unchecked_bytes < CHECK_EVERY_BYTES && is_recent && !self.short.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.unchecked_bytes.store(0, Ordering::Relaxed);
        self.checked_ms.store(now_ms, Ordering::Relaxed);
        let free = self.free()?;
        let reserve = self.reserve.max(self.set_aside.load(Ordering::Relaxed).saturating_add(self.reserve / 4));
        self.short.store(free < reserve, Ordering::Relaxed);
        let needed = match class {
            SpaceClass::Data => reserve,
            SpaceClass::Urgent => self.reserve / 2,
            SpaceClass::Removal if self.removal_bytes.load(Ordering::Relaxed) > free / 8 => self.reserve / 2,
            SpaceClass::Removal => self.reserve / 6,
            SpaceClass::Upkeep => self.reserve / 8,
            SpaceClass::Essential => self.reserve / 64,
        };
        if free < needed {
            let directory = self.directory.display();
            return Err(StoreError::Full(format!(
                "{free} bytes are free in {directory}, and the store needs a reserve of {reserve}"
            )));
        }
        if class == SpaceClass::Removal && free < self.reserve / 2 {
            self.removal_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Notes that a compaction has ended. It no longer needs space, and waiting deletes of records may go on.
    pub(crate) fn end_compaction(&self) {
        self.set_aside(0);
        self.removal_bytes.store(0, Ordering::Relaxed);
    }

    /// Returns the bytes that a compaction may write before it deletes its input.
    ///
    /// With `reserve` as the disk space that client writes must leave free, the result is the larger of:
    /// - `(free - reserve) / 2`: half of the space beyond the reserve.
    /// - `min(free, reserve) * 3 / 4`: three quarters of what is left of the reserve.
    ///
    /// # Errors
    /// [`StoreError::Io`] if the free space can't be read.
    pub(crate) fn compaction_budget(&self) -> Result<u64, StoreError> {
        let free = self.free()?;
        let within = free.min(self.reserve);
        Ok((free.saturating_sub(self.reserve) / 2).max(within - within / 4))
    }

    /// Returns how many bytes can be written before the level is [`FreeSpace::Exhausted`].
    ///
    /// # Errors
    /// [`StoreError::Io`] if the free space can't be read.
    pub(crate) fn spare_bytes(&self) -> Result<u64, StoreError> {
        Ok(self.free()?.saturating_sub(self.reserve / 8))
    }

    /// Reserves `bytes` of disk space for a compaction's output, so that client writes can't use that space. Replaces
    /// the previous reservation.
    pub(crate) fn set_aside(&self, bytes: u64) {
        self.set_aside.store(bytes, Ordering::Relaxed);
    }

    /// Subtracts the `bytes` that a compaction has written from the disk space reserved for its output.
    pub(crate) fn use_set_aside(&self, bytes: u64) {
        self.set_aside(self.set_aside.load(Ordering::Relaxed).saturating_sub(bytes));
    }

    /// Classifies the free space, so that the engine and the node can decide how urgently to reclaim space.
    pub(crate) fn level(&self) -> FreeSpace {
        match self.free() {
            // `Exhausted` stops compactions, so its threshold must be low: they must still run after deletes.
            Ok(free) if free < self.reserve / 8 => FreeSpace::Exhausted,
            Ok(free) if free < 2 * self.reserve => FreeSpace::Low,
            _ => FreeSpace::Enough,
        }
    }

    /// Returns the free disk space and the amount that must stay free, or `None` if the free space can't be read.
    pub(crate) fn disk_space(&self) -> Option<DiskSpace> {
        self.free().ok().map(|free_bytes| DiskSpace { free_bytes, reserve_bytes: self.reserve })
    }

    /// Whether free disk space is below the reserved amount right now. Returns false if the free space can't be read.
    pub(crate) fn is_below_reserve(&self) -> bool {
        self.free().is_ok_and(|free| free < self.reserve)
    }

    /// Whether free disk space was below the reserved amount at the last check by [`Self::admit`].
    pub(crate) fn was_below_reserve(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// Returns the free bytes of the file system.
    ///
    /// # Errors
    /// [`StoreError::Io`] if `statvfs` fails.
    pub(crate) fn free(&self) -> Result<u64, StoreError> {
        let directory = self.directory.display();
        let disk = rustix::fs::statvfs(&self.directory)
            .map_err(|e| StoreError::Io(format!("the free space of {directory} can't be read: {e}")))?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
    }
}
