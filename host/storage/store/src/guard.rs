//! Wraps a storage engine with group commit, throttling, free-space checks, detection of lost writes, and fail-stop.

mod health;
mod writer;
mod last_beacon;

pub(crate) use health::DiskState;

use crate::engine::reclaim::Reclaimer;
use crate::engine::{Engine, KEY_BYTES_MAX, KEYS_END};
use crate::files;
use crate::shadow::{Shadow, ShadowSetup};
use crate::space::SpaceClass;
use bytes::Bytes;
use health::Health;
use last_beacon::BeaconThread;
use mks_logic::port::{
    Batch, Durability, EngineMemory, FreeSpace, Read, ReclaimStats, Store, StoreError, StoreStats, Table, Visit,
};
use std::io;
use std::ops::ControlFlow::{Break, Continue};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use writer::Writer;

/// How many further keys the repeat of a failed scan reads at least.
const REPEAT_MARGIN: u64 = 64;

/// Implements [`Store`] on top of an engine, and adds the behaviour that all engines share.
pub(crate) struct GuardedStore {
    // Fields drop in order: both threads must end before `writer` closes the engine.
    _beacon_thread: BeaconThread,
    reclaimer: Reclaimer,
    writer: Arc<Writer>,
}

impl GuardedStore {
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        disk: Option<DiskState>,
        shadow_setup: Option<ShadowSetup>,
    ) -> io::Result<Self> {
        let space = disk.as_ref().map(|disk| Arc::clone(&disk.space));
        let bytes_per_second = disk.as_ref().map_or(0, |disk| disk.reclaim_bytes_per_second);
        let writer = Arc::new(Writer::new(engine, disk, shadow_setup));
        Ok(Self {
            _beacon_thread: BeaconThread::start(Arc::clone(&writer))?,
            reclaimer: Reclaimer::start(Arc::clone(&writer.engine), space, bytes_per_second),
            writer,
        })
    }

    /// The first damage that a read or a compaction has met.
    fn damage(&self) -> Option<String> {
        let of_reads = self.writer.health.damage().or_else(|| self.writer.engine.damage());
        of_reads.or_else(|| match self.reclaimer.stats().failure {
            Some(StoreError::Corrupt(why)) => Some(why),
            _ => self.reclaimer.damage(),
        })
    }

    /// The latest state of the engine. Also checks the engine's background threads, so that a node without writes
    /// notices their failure.
    fn latest(&self) -> GuardedView<'_, &dyn Engine> {
        let Writer { engine, health, disk, .. } = &*self.writer;
        if !health.is_read_only()
            && let Err(failure) = engine.check()
        {
            health.failed_write(&failure, disk.as_ref());
        }
        GuardedView { health, view: &**engine }
    }
}

impl Read for GuardedStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.latest().get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.latest().scan(table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.latest().scan_back(table, start, end, visit)
    }
}

impl Store for GuardedStore {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.writer.apply_as(batch, durability, SpaceClass::Data)
    }

    fn apply_in_reserve(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.writer.apply_as(batch, durability, SpaceClass::Urgent)
    }

    fn note_garbage(&self, bytes: u64) {
        self.reclaimer.note_garbage(bytes);
        if let Some(shadow) = &self.writer.shadow {
            shadow.note_garbage(bytes);
        }
    }

    fn compact(&self) -> u64 {
        if let Some(shadow) = &self.writer.shadow {
            shadow.request_compaction();
        }
        self.reclaimer.request()
    }

    fn set_background_percent(&self, percent: u8) {
        self.reclaimer.set_percent(percent);
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        let _no_batch_in_progress = self.writer.write_lock.lock();
        Box::new(GuardedView { health: &self.writer.health, view: self.writer.engine.view() })
    }

    fn memory(&self) -> Option<EngineMemory> {
        self.writer.engine.memory()
    }

    fn upgrade_format(&self) -> Result<(), StoreError> {
        self.writer.health.check_write(self.writer.disk.as_ref())?;
        if let Some(shadow) = &self.writer.shadow {
            shadow.allow_upgrade();
        }
        self.writer.engine.upgrade_format()
    }

    fn find_damage(&self, goes_on: &dyn Fn() -> bool) -> Option<String> {
        let Writer { engine, health, .. } = &*self.writer;
        if self.damage().is_none()
            && !health.is_read_only()
            && let Some(failure) = engine.background_failure()
        {
            let mut visit = |_: &[u8], _: &[u8]| if goes_on() { Continue(()) } else { Break(()) };
            drop(health.observe(match failure {
                StoreError::Corrupt(_) => Err(failure),
                _ => Table::ALL.into_iter().try_for_each(|table| engine.scan(table, &[], None, &mut visit)),
            }));
            // A compaction also reads what no scan meets, such as the deleted values in a blob file.
            return self.damage().or_else(|| files::unreadable_sector(engine.directory()?, goes_on));
        }
        self.damage()
    }

    fn stats(&self) -> StoreStats {
        let reclaim = self.reclaimer.stats();
        let disk_bytes = self.writer.disk.as_ref().map_or(0, |disk| disk.size.bytes(reclaim.compactions));
        StoreStats {
            engine: self.writer.engine.name(),
            records_estimate: self.writer.engine.records_estimate(),
            disk_bytes,
            free: self.writer.disk.as_ref().map_or(FreeSpace::Enough, |disk| disk.space.level()),
            disk: self.writer.disk.as_ref().and_then(|disk| disk.space.disk_space()),
            memory: self.writer.engine.memory(),
            damage: self.damage(),
            may_lack_unsynced: self.writer.disk.as_ref().is_some_and(|disk| disk.beacons.may_lack_unsynced()),
            batches: self.writer.written.load(Ordering::Relaxed),
            fsyncs: self.writer.fsyncs.load(Ordering::Relaxed),
            stall_us: self.writer.stall_us.load(Ordering::Relaxed),
            shadow: self.writer.shadow.as_ref().map(Shadow::stats),
            reclaim: ReclaimStats { garbage_bytes: reclaim.garbage_bytes.min(disk_bytes), ..reclaim },
        }
    }
}

/// A state of the engine. Its reads fail after the store has stopped, and record the damage that they meet twice.
struct GuardedView<'a, V> {
    health: &'a Health,
    view: V,
}

impl<V> GuardedView<'_, V> {
    /// Runs a scan. If it meets damage, it is repeated to beyond that place, without the visitor.
    fn visit(&self, scan: impl Fn(Visit<'_>) -> Result<(), StoreError>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.health.check()?;
        let mut visited = 0_u64;
        let scanned = scan(&mut |key, value| {
            visited += 1;
            visit(key, value)
        });
        let Err(StoreError::Corrupt(why)) = scanned else { return scanned };
        // Writes may have added keys before that place.
        let mut left = 0..2 * visited + REPEAT_MARGIN;
        self.health.observe(scan(&mut |_, _| left.next().map_or(Break(()), |_| Continue(()))))?;
        Err(StoreError::Io(format!("a read has failed once: {why}")))
    }
}

impl<V: Deref<Target: Read>> Read for GuardedView<'_, V> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.health.check()?;
        let is_stored_key = (1..=KEY_BYTES_MAX).contains(&key.len()) && key < KEYS_END;
        match if is_stored_key { self.view.get(table, key) } else { Ok(None) } {
            Err(StoreError::Corrupt(_)) => self.health.observe(self.view.get(table, key)),
            read => read,
        }
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.visit(|visit| self.view.scan(table, start, end, visit), visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.visit(|visit| self.view.scan_back(table, start, end, visit), visit)
    }
}
