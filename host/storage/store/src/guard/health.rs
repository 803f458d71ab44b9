//! Decides what a failed read, write or fsync means for the whole store.

use crate::engine::beacons::Beacons;
use crate::files::{DirectoryLock, DirectorySize};
use crate::space::SpaceMonitor;
use mks_logic::port::StoreError;
use std::sync::{Arc, OnceLock};

/// The state that only an engine on disk needs: detection of lost writes, free-space checks and the directory lock.
#[derive(Debug)]
pub(crate) struct DiskState {
    pub(crate) beacons: Beacons,
    pub(crate) space: Arc<SpaceMonitor>,
    pub(crate) size: DirectorySize,
    pub(crate) reclaim_bytes_per_second: u64,
    /// The lock on the store's directory, held until the engine is closed.
    pub(crate) _lock: DirectoryLock,
}

/// Whether the store is healthy, read-only or stopped.
///
/// A failed write or fsync stops the store, because the disk's contents are then unknown. The exception is a write to a
/// full disk: the store becomes read-only. Once space is free it stops too, because only a restart can make it
/// writable.
#[derive(Debug, Default)]
pub(super) struct Health {
    /// Why the store has stopped.
    stopped: OnceLock<String>,
    /// Why the store is read-only.
    read_only: OnceLock<String>,
    /// The first damage that a read has met. The store goes on, because its other data is still readable.
    damage: OnceLock<String>,
}

impl Health {
    pub(super) fn check(&self) -> Result<(), StoreError> {
        self.stopped.get().map_or(Ok(()), |why| Err(StoreError::Fatal(why.clone())))
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.read_only.get().is_some()
    }

    pub(super) fn damage(&self) -> Option<String> {
        self.damage.get().cloned()
    }

    /// Passes the outcome of a read on, and records the damage that it reports.
    pub(super) fn observe<T>(&self, read: Result<T, StoreError>) -> Result<T, StoreError> {
        if let Err(StoreError::Corrupt(why)) = &read {
            self.damage.get_or_init(|| why.clone());
        }
        read
    }

    pub(super) fn check_write(&self, disk: Option<&DiskState>) -> Result<(), StoreError> {
        self.check()?;
        let Some(why) = self.read_only.get() else { return Ok(()) };
        if disk.is_some_and(|disk| disk.space.is_below_reserve()) {
            return Err(StoreError::Full(why.clone()));
        }
        let again = "the engine stopped writing when the disk was full, and now there is space";
        Err(self.stop(&StoreError::Fatal(again.to_owned())))
    }

    /// Handles a failed write: the store becomes read-only if the disk is full, and stops otherwise.
    ///
    /// The failed batch is not visible to readers, but may appear after a restart.
    pub(super) fn failed_write(&self, why: &StoreError, disk: Option<&DiskState>) -> StoreError {
        if self.stopped.get().is_some() || !disk.is_some_and(|disk| disk.space.is_below_reserve()) {
            return self.stop(why);
        }
        let why = format!("the disk is full, and the engine has stopped writing: {why}");
        if self.read_only.set(why.clone()).is_ok() {
            tracing::error!("{why}; this node only reads until there is space");
        }
        StoreError::Io(why)
    }

    pub(super) fn stop(&self, why: &StoreError) -> StoreError {
        let why = match why {
            StoreError::Fatal(why) => why.clone(),
            other => other.to_string(),
        };
        if self.stopped.set(why.clone()).is_ok() {
            tracing::error!("the store has stopped: {why}");
        }
        StoreError::Fatal(self.stopped.get().cloned().unwrap_or(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::LockOutcome;

    /// Creates the disk state for a test. `reserve` is the space that must stay free: `u64::MAX` simulates a full disk,
    /// and 0 a disk with free space.
    fn disk(directory: &std::path::Path, reserve: u64) -> DiskState {
        let Ok(LockOutcome::Acquired(lock)) = DirectoryLock::take(&directory.join(format!("lock-{reserve}"))) else {
            panic!("a new lock")
        };
        let beacons = Beacons::open(&directory.join("floor")).unwrap();
        let space = Arc::new(SpaceMonitor::new(directory.to_owned(), reserve));
        DiskState { beacons, space, size: DirectorySize::new(directory), reclaim_bytes_per_second: 1, _lock: lock }
    }

    #[test]
    fn after_a_write_fails_on_a_full_disk_reads_work_until_space_is_free() {
        let directory = tempfile::tempdir().unwrap();
        let (full, not_full) = (disk(directory.path(), u64::MAX), disk(directory.path(), 0));
        let (health, failed) = (Health::default(), StoreError::Fatal("no space left on device".into()));
        assert!(matches!(health.failed_write(&failed, Some(&full)), StoreError::Io(_)));
        health.check().expect("reads still work");
        assert!(matches!(health.check_write(Some(&full)), Err(StoreError::Full(_))));
        assert!(matches!(health.check_write(Some(&not_full)), Err(StoreError::Fatal(_))), "writes need a restart");
        assert!(matches!(health.check(), Err(StoreError::Fatal(_))));
    }

    #[test]
    fn a_failed_write_stops_the_store_if_the_disk_is_not_full() {
        let directory = tempfile::tempdir().unwrap();
        let (health, failed) = (Health::default(), StoreError::Fatal("input/output error".into()));
        health.failed_write(&failed, Some(&disk(directory.path(), 0)));
        assert_eq!(health.check(), Err(failed));
    }
}
