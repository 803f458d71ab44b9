//! Wraps a storage engine with group commit, throttling, free-space checks, detection of lost writes, and fail-stop.

use crate::engine::beacons::{BEACON_EVERY, Beacons};
use crate::engine::reclaim::Reclaimer;
use crate::engine::throttle::Throttle;
use crate::engine::writer_state::WriterState;
use crate::engine::{Engine, KEYS_END, batch_bytes};
use crate::files::{DirectoryLock, DirectorySize};
use crate::shadow::{Shadow, ShadowSetup};
use crate::space::{SpaceClass, SpaceMonitor};
use bytes::Bytes;
use mks_logic::port::{
    Batch, Change, Durability, EngineMemory, FreeSpace, Read, ReclaimStats, Store, StoreError, StoreStats, Table, Visit,
};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// If a write takes longer than this in the engine, the excess counts as a write stall.
const WRITE_SLOW: Duration = Duration::from_millis(2);

/// How long a writer waits for a stalled engine before the write fails.
const STALL_MAX: Duration = Duration::from_secs(30);

/// Interval at which a blocked writer checks the engine's write backlog.
const STALL_POLL: Duration = Duration::from_millis(2);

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

/// Implements [`Store`] on top of an engine, and adds the behaviour that all engines share.
pub(crate) struct GuardedStore {
    // Fields drop in order: compactions must end, and the engine must close its files, before `disk` releases the
    // directory lock.
    reclaimer: Reclaimer,
    engine: Arc<dyn Engine>,
    disk: Option<DiskState>,
    /// The shadow engine, if any. It must be stopped when this struct is dropped, because its thread keeps `engine` and
    /// `write_lock` alive.
    shadow: Option<Shadow>,
    health: Health,
    write_lock: Arc<Mutex<WriterState>>,
    /// Number of batches applied. Changes only while `write_lock` is held.
    written: AtomicU64,
    /// Number of batches that an fsync has covered. The lock is held during the fsync, so waiting writers can share its
    /// result (group commit).
    synced: Mutex<u64>,
    fsyncs: AtomicU64,
    stall_us: AtomicU64,
}

/// Whether the store is healthy, read-only or stopped.
///
/// A failed write or fsync stops the store, because the disk's contents are then unknown. The exception is a write to a
/// full disk: the store becomes read-only. Once space is free it stops too, because only a restart can make it
/// writable.
#[derive(Debug, Default)]
struct Health {
    /// Why the store has stopped.
    stopped: OnceLock<String>,
    /// Why the store is read-only.
    read_only: OnceLock<String>,
}

impl Health {
    fn check(&self) -> Result<(), StoreError> {
        self.stopped.get().map_or(Ok(()), |why| Err(StoreError::Fatal(why.clone())))
    }

    fn check_write(&self, disk: Option<&DiskState>) -> Result<(), StoreError> {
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
    fn failed_write(&self, why: &StoreError, disk: Option<&DiskState>) -> StoreError {
        if self.stopped.get().is_some() || !disk.is_some_and(|disk| disk.space.is_below_reserve()) {
            return self.stop(why);
        }
        let why = format!("the disk is full, and the engine has stopped writing: {why}");
        if self.read_only.set(why.clone()).is_ok() {
            tracing::error!("{why}; this node only reads until there is space");
        }
        StoreError::Io(why)
    }

    fn stop(&self, why: &StoreError) -> StoreError {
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

fn is_stored_key(key: &[u8]) -> bool {
    !key.is_empty() && key < KEYS_END
}

impl GuardedStore {
    pub(crate) fn new(engine: Arc<dyn Engine>, disk: Option<DiskState>, shadow_setup: Option<ShadowSetup>) -> Self {
        let write_lock =
            Arc::new(Mutex::new(WriterState { throttle: Throttle::default(), last_beacon: Instant::now() }));
        let space = disk.as_ref().map(|disk| Arc::clone(&disk.space));
        let bytes_per_second = disk.as_ref().map_or(0, |disk| disk.reclaim_bytes_per_second);
        Self {
            reclaimer: Reclaimer::start(Arc::clone(&engine), space, bytes_per_second),
            shadow: shadow_setup
                .map(|shadow_setup| Shadow::start(shadow_setup, Arc::clone(&engine), Arc::clone(&write_lock))),
            engine,
            disk,
            health: Health::default(),
            write_lock,
            written: AtomicU64::new(0),
            synced: Mutex::new(0),
            fsyncs: AtomicU64::new(0),
            stall_us: AtomicU64::new(0),
        }
    }

    /// Fails if the store has stopped. It also checks the engine's background threads, so a node without writes notices
    /// their failure.
    fn check_read(&self) -> Result<(), StoreError> {
        if self.health.read_only.get().is_none()
            && let Err(failure) = self.engine.check()
        {
            self.health.failed_write(&failure, self.disk.as_ref());
        }
        self.health.check()
    }

    /// Applies `batch` if the disk has space for it. `data_class` decides how much of the reserved disk space the
    /// batch's records and hints may use.
    fn apply_as(&self, batch: Batch, durability: Durability, data_class: SpaceClass) -> Result<(), StoreError> {
        self.health.check_write(self.disk.as_ref())?;
        let bytes = batch_bytes(&batch)?;
        let batches = if batch.is_empty() {
            self.written.load(Ordering::Acquire)
        } else {
            if let Some(disk) = &self.disk {
                let class = batch.iter().map(space_class).max().unwrap_or(SpaceClass::Essential);
                disk.space.admit(bytes, class.min(data_class))?;
            }
            self.write(batch, bytes)?
        };
        match durability {
            Durability::Os => Ok(()),
            Durability::Sync => self.sync(batches),
        }
    }

    /// Applies one batch, and returns the number of batches applied so far.
    fn write(&self, mut batch: Batch, bytes: u64) -> Result<u64, StoreError> {
        let mut writer = self.write_lock.lock();
        self.health.check_write(self.disk.as_ref())?;
        self.throttle_writer(&mut writer.throttle, bytes)?;
        let began = Instant::now();
        let beacon =
            self.disk.as_ref().filter(|_| began.duration_since(writer.last_beacon) >= BEACON_EVERY).map(|disk| {
                let (number, changes) = disk.beacons.next();
                batch.extend(changes);
                writer.last_beacon = began;
                (disk, number)
            });
        self.write_both(batch, bytes).map_err(|e| match e {
            StoreError::Fatal(_) => self.health.failed_write(&e, self.disk.as_ref()),
            refused => refused,
        })?;
        if let Some((disk, number)) = beacon {
            disk.beacons.mark_written(number);
        }
        self.stalled(began.elapsed().saturating_sub(WRITE_SLOW));
        Ok(self.written.fetch_add(1, Ordering::AcqRel) + 1)
    }

    /// Writes a batch to the primary engine, and then queues it for the shadow engine. The caller holds the write lock,
    /// so both engines get batches in the same order.
    fn write_both(&self, batch: Batch, bytes: u64) -> Result<(), StoreError> {
        let Some(shadow) = self.shadow.as_ref().filter(|shadow| shadow.is_active()) else {
            return self.engine.write(batch);
        };
        let copy = batch.clone();
        let began = Instant::now();
        self.engine.write(batch)?;
        shadow.offer(copy, bytes, began.elapsed());
        Ok(())
    }

    fn throttle_writer(&self, throttle: &mut Throttle, bytes: u64) -> Result<(), StoreError> {
        let mut pressure = self.engine.pressure();
        let pause = throttle.charge(bytes, pressure);
        if !pause.is_zero() {
            sleep(pause);
            self.stalled(pause);
            pressure = self.engine.pressure();
        }
        let stalled_since = Instant::now();
        while pressure >= 1.0 {
            if stalled_since.elapsed() > STALL_MAX {
                // Find the cause of the stall. If the engine's background threads have died, this sync fails and the
                // store stops. If the sync succeeds, the disk is only slow.
                self.engine.sync().map_err(|e| self.health.stop(&e))?;
                return Err(StoreError::Io(format!("the engine has flushed nothing for {STALL_MAX:?}")));
            }
            sleep(STALL_POLL);
            self.stalled(STALL_POLL);
            pressure = self.engine.pressure();
        }
        Ok(())
    }

    fn stalled(&self, time: Duration) {
        if !time.is_zero() {
            self.stall_us.fetch_add(time.as_micros() as u64, Ordering::Relaxed);
        }
    }

    /// Blocks until the first `batches` write batches are durable. The fsync of a concurrent writer counts too (group
    /// commit).
    fn sync(&self, batches: u64) -> Result<(), StoreError> {
        let Some(disk) = &self.disk else { return Ok(()) };
        let mut synced = self.synced.lock();
        self.health.check_write(Some(disk))?;
        if *synced >= batches {
            return Ok(());
        }
        let written = self.written.load(Ordering::Acquire);
        let beacon = disk.beacons.covered_by_sync();
        self.fsyncs.fetch_add(1, Ordering::Relaxed);
        self.engine.sync().map_err(|e| self.health.stop(&e))?;
        *synced = written;
        disk.beacons.mark_synced(beacon);
        Ok(())
    }

    /// Syncs the store at shutdown, with a final marker record that lets the next startup detect lost writes. Does
    /// nothing if there were no writes since the store was opened.
    fn close(&self) -> Result<(), StoreError> {
        let Some(disk) = &self.disk else { return Ok(()) };
        let batches = self.written.load(Ordering::Acquire);
        if batches == 0 {
            return Ok(());
        }
        self.health.check_write(Some(disk))?;
        let (number, changes) = disk.beacons.next();
        {
            let _writer = self.write_lock.lock();
            self.write_both(changes.collect(), 0)?;
        }
        disk.beacons.mark_written(number);
        self.sync(batches + 1)
    }
}

impl Drop for GuardedStore {
    fn drop(&mut self) {
        let closed = self.close().inspect_err(|e| tracing::warn!("the store could not be closed cleanly: {e}"));
        if let Some(shadow) = self.shadow.take() {
            let beacon = self.disk.as_ref().map(|disk| disk.beacons.covered_by_sync());
            shadow.close(beacon.filter(|_| closed.and(self.health.check_write(self.disk.as_ref())).is_ok()));
        }
    }
}

impl Read for GuardedStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.check_read()?;
        if is_stored_key(key) { self.engine.get(table, key) } else { Ok(None) }
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.check_read()?;
        self.engine.scan(table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.check_read()?;
        self.engine.scan_back(table, start, end, visit)
    }
}

impl Store for GuardedStore {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.apply_as(batch, durability, SpaceClass::Data)
    }

    fn apply_deletes(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.apply_as(batch, durability, SpaceClass::Tombstones)
    }

    fn note_garbage(&self, bytes: u64) {
        self.reclaimer.note_garbage(bytes);
        if let Some(shadow) = &self.shadow {
            shadow.note_garbage(bytes);
        }
    }

    fn compact(&self) -> u64 {
        if let Some(shadow) = &self.shadow {
            shadow.request_compaction();
        }
        self.reclaimer.request()
    }

    fn set_background_percent(&self, percent: u8) {
        self.reclaimer.set_percent(percent);
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        let _no_batch_in_progress = self.write_lock.lock();
        Box::new(GuardedView { health: &self.health, view: self.engine.view() })
    }

    fn memory(&self) -> Option<EngineMemory> {
        self.engine.memory()
    }

    fn upgrade_format(&self) -> Result<(), StoreError> {
        self.health.check_write(self.disk.as_ref())?;
        if let Some(shadow) = &self.shadow {
            shadow.allow_upgrade();
        }
        self.engine.upgrade_format()
    }

    fn stats(&self) -> StoreStats {
        let reclaim = self.reclaimer.stats();
        let disk_bytes = self.disk.as_ref().map_or(0, |disk| disk.size.bytes(reclaim.compactions));
        StoreStats {
            engine: self.engine.name(),
            records_estimate: self.engine.records_estimate(),
            disk_bytes,
            free: self.disk.as_ref().map_or(FreeSpace::Enough, |disk| disk.space.level()),
            disk: self.disk.as_ref().and_then(|disk| disk.space.disk_space()),
            memory: self.engine.memory(),
            batches: self.written.load(Ordering::Relaxed),
            fsyncs: self.fsyncs.load(Ordering::Relaxed),
            stall_us: self.stall_us.load(Ordering::Relaxed),
            shadow: self.shadow.as_ref().map(Shadow::stats),
            reclaim: ReclaimStats { garbage_bytes: reclaim.garbage_bytes.min(disk_bytes), ..reclaim },
        }
    }
}

const fn space_class(change: &Change) -> SpaceClass {
    match change {
        Change::Put { table: Table::Records | Table::Hints, .. } => SpaceClass::Data,
        Change::Put { table: Table::Log | Table::Meta, .. }
        | Change::Delete { table: Table::Log | Table::Meta, .. }
        | Change::DeleteRange { table: Table::Log | Table::Meta, .. } => SpaceClass::Essential,
        Change::Delete { table: Table::Records, .. } | Change::DeleteRange { table: Table::Records, .. } => {
            SpaceClass::Removal
        }
        _ => SpaceClass::Upkeep,
    }
}

/// A snapshot whose reads fail after the store has stopped.
struct GuardedView<'a> {
    health: &'a Health,
    view: Box<dyn Read + Send + 'a>,
}

impl Read for GuardedView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.health.check()?;
        if is_stored_key(key) { self.view.get(table, key) } else { Ok(None) }
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.health.check()?;
        self.view.scan(table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.health.check()?;
        self.view.scan_back(table, start, end, visit)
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
