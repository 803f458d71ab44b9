//! The write path of a store: free-space checks, throttling, beacons and group commit.

use super::health::{DiskState, Health};
use crate::engine::beacons::BEACON_EVERY;
use crate::engine::throttle::Throttle;
use crate::engine::writer_state::WriterState;
use crate::engine::{Engine, batch_bytes};
use crate::shadow::{Shadow, ShadowSetup};
use crate::space::SpaceClass;
use mks_logic::port::{Batch, Change, Durability, StoreError, Table};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// If a write takes longer than this in the engine, the excess counts as a write stall.
const WRITE_SLOW: Duration = Duration::from_millis(2);

/// How long a writer waits for a stalled engine before the write fails.
const STALL_MAX: Duration = Duration::from_secs(30);

/// Interval at which a blocked writer checks the engine's write backlog.
const STALL_POLL: Duration = Duration::from_millis(2);

/// Owns the engine, and closes it when dropped.
pub(super) struct Writer {
    // Fields drop in order: the engine must close its files before `disk` releases the directory lock.
    pub(super) engine: Arc<dyn Engine>,
    pub(super) disk: Option<DiskState>,
    /// The shadow engine, if any. It must be stopped when this struct is dropped, because its thread keeps `engine` and
    /// `write_lock` alive.
    pub(super) shadow: Option<Shadow>,
    pub(super) health: Health,
    pub(super) write_lock: Arc<Mutex<WriterState>>,
    /// Number of batches applied. Changes only while `write_lock` is held.
    pub(super) written: AtomicU64,
    /// Number of batches that an fsync has covered. The lock is held during the fsync, so waiting writers can share its
    /// result (group commit).
    synced: Mutex<u64>,
    pub(super) fsyncs: AtomicU64,
    pub(super) stall_us: AtomicU64,
}

impl Writer {
    pub(super) fn new(engine: Arc<dyn Engine>, disk: Option<DiskState>, shadow_setup: Option<ShadowSetup>) -> Self {
        let write_lock =
            Arc::new(Mutex::new(WriterState { throttle: Throttle::default(), last_beacon: Instant::now() }));
        Self {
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

    /// Applies `batch` if the disk has space for it. `data_class` decides how much of the reserved disk space the
    /// batch's records and hints may use.
    pub(super) fn apply_as(
        &self,
        batch: Batch,
        durability: Durability,
        data_class: SpaceClass,
    ) -> Result<(), StoreError> {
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
        let beacon = match &self.disk {
            Some(disk) if began.duration_since(writer.last_beacon) >= BEACON_EVERY => {
                let (number, changes) = disk.beacons.next();
                batch.extend(changes);
                writer.last_beacon = began;
                Some((disk, number))
            }
            _ => None,
        };
        self.write_both(batch, bytes)?;
        if let Some((disk, number)) = beacon {
            disk.beacons.mark_written(number);
        }
        self.stalled(began.elapsed().saturating_sub(WRITE_SLOW));
        Ok(self.written.fetch_add(1, Ordering::AcqRel) + 1)
    }

    /// Writes a batch to the primary engine, and then queues it for the shadow engine. The caller holds the write lock,
    /// so both engines get batches in the same order.
    fn write_both(&self, batch: Batch, bytes: u64) -> Result<(), StoreError> {
        let write = |batch| {
            self.engine.write(batch).map_err(|e| match e {
                StoreError::Fatal(_) => self.health.failed_write(&e, self.disk.as_ref()),
                refused => refused,
            })
        };
        let Some(shadow) = self.shadow.as_ref().filter(|shadow| shadow.is_active()) else { return write(batch) };
        let copy = batch.clone();
        let began = Instant::now();
        write(batch)?;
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
        self.fsyncs.fetch_add(1, Ordering::Relaxed);
        self.sync_now(disk, &mut synced)
    }

    fn sync_now(&self, disk: &DiskState, synced: &mut u64) -> Result<(), StoreError> {
        // An fsync that follows a failed one would succeed, although the data is lost.
        self.health.check()?;
        let written = self.written.load(Ordering::Acquire);
        let beacon = disk.beacons.covered_by_sync();
        self.engine.sync().map_err(|e| self.health.stop(&e))?;
        *synced = written;
        disk.beacons.mark_synced(beacon);
        Ok(())
    }

    /// The number of batches that an fsync has covered.
    pub(super) fn synced_batches(&self) -> u64 {
        *self.synced.lock()
    }

    /// Writes a beacon and syncs it, so that the next start detects the loss of any batch before it. Returns the number
    /// of those batches.
    pub(super) fn sync_beacon(&self, disk: &DiskState) -> Result<u64, StoreError> {
        let batches = {
            let mut writer = self.write_lock.lock();
            self.health.check_write(Some(disk))?;
            let (number, changes) = disk.beacons.next();
            self.write_both(changes.collect(), 0)?;
            disk.beacons.mark_written(number);
            writer.last_beacon = Instant::now();
            self.written.load(Ordering::Acquire)
        };
        self.sync_now(disk, &mut self.synced.lock())?;
        Ok(batches)
    }

    /// Writes a last beacon at shutdown, if there were writes since it was opened.
    fn close(&self) -> Result<(), StoreError> {
        let Some(disk) = &self.disk else { return Ok(()) };
        if self.written.load(Ordering::Acquire) > 0 {
            self.sync_beacon(disk)?;
        }
        if self.health.check_write(Some(disk)).is_ok() {
            disk.beacons.mark_closed();
        }
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let closed = self.close().inspect_err(|e| tracing::warn!("the store could not be closed cleanly: {e}"));
        if let Some(shadow) = self.shadow.take() {
            let beacon = self.disk.as_ref().map(|disk| disk.beacons.covered_by_sync());
            let is_durable = beacon.is_some() && closed.and(self.health.check_write(self.disk.as_ref())).is_ok();
            shadow.close(if is_durable { beacon } else { None });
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
