//! The parameters of a compaction that frees disk space: the tables to compact, a rate limit, a limit on the disk space
//! to use, and a stop signal.

use crate::space::SpaceMonitor;
use mks_logic::port::{FreeSpace, StoreError, Table};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

/// Bytes that a compaction scans between checks of its rate limit, while it estimates its output size.
const SCAN_STEP_BYTES: u64 = 1 << 20;

/// Upper estimate of the bytes that an SSTable stores for an entry besides its key and value.
const ENTRY_BYTES: u64 = 16;

/// The size and the entry counts of one table, in the engine's files and memtables together.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TableUsage {
    pub(crate) bytes: u64,
    /// The number of entries, including overwritten values and the engine's tombstones.
    pub(crate) entries: u64,
    pub(crate) tombstones: u64,
    pub(crate) blobs: BlobUsage,
}

/// The blob files of one table, if the engine leaves it to [`crate::engine::reclaim`] to free their dead values.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct BlobUsage {
    pub(crate) bytes: u64,
    /// The values that the engine knows to be overwritten or deleted.
    pub(crate) dead_bytes: u64,
    /// An upper estimate of the further dead values, which the engine finds only when it merges its levels.
    pub(crate) hidden_bytes_max: u64,
}

impl BlobUsage {
    pub(crate) const fn dead_bytes_max(self) -> u64 {
        self.dead_bytes + self.hidden_bytes_max
    }
}

impl TableUsage {
    /// Estimates the bytes of deleted data, assuming that each tombstone hides one value of average size.
    pub(crate) fn garbage_bytes(self) -> u64 {
        let values = self.entries.saturating_sub(self.tombstones).max(1);
        (self.bytes as f64 * (self.tombstones as f64 / values as f64).min(1.0)) as u64
    }
}

/// Tells the threads of a store that the store is closing.
#[derive(Debug, Default)]
pub(crate) struct CloseSignal {
    is_set: Mutex<bool>,
    changed: Condvar,
}

impl CloseSignal {
    pub(crate) fn set(&self) {
        *self.is_set.lock() = true;
        self.changed.notify_all();
    }

    /// Sleeps for `time`, or until the store closes. Returns whether the store is closing.
    pub(crate) fn wait(&self, time: Duration) -> bool {
        let mut is_set = self.is_set.lock();
        self.changed.wait_while_for(&mut is_set, |is_set| !*is_set, time);
        *is_set
    }
}

/// The plan for one compaction: which tables to rewrite, and whether to replace the journal.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionPlan {
    /// The tables to rewrite without their deleted data.
    pub(crate) tables: Vec<Table>,
    /// Also discard the journal (write-ahead log) if it has at least this many bytes. `None`: always keep it.
    pub(crate) journal_bytes_min: Option<u64>,
    /// How much of the blob files may stay dead, in percent.
    pub(crate) dead_percent: u64,
}

/// One running compaction.
#[derive(Debug)]
pub(crate) struct Compaction {
    pub(crate) plan: CompactionPlan,
    pub(crate) space: Arc<SpaceMonitor>,
    pub(crate) closing: Arc<CloseSignal>,
    pub(crate) bytes_per_second: u64,
    /// The percentage of its rate that the compaction gives up, because clients wait. Below 100.
    pub(crate) yielded_percent: Arc<AtomicU8>,
    /// The initial size of the tables that this compaction rewrites, bytes.
    pub(crate) total_bytes: u64,
    pub(crate) done_bytes: AtomicU64,
}

impl Compaction {
    /// Sleeps for `time`.
    ///
    /// # Errors
    /// If the store is closing. The engine must then abandon the compaction.
    pub(crate) fn pause(&self, time: Duration) -> Result<(), StoreError> {
        if self.closing.wait(time) { Err(StoreError::Io("the store is closing".into())) } else { Ok(()) }
    }

    /// Applies the compaction's rate limit: sleeps in proportion to `bytes`. Does not sleep while client writes are
    /// rejected for lack of disk space, and does not yield to clients while disk space is low.
    ///
    /// This needs no `TokenBucket`: one thread sleeps for the whole cost of each step, so no balance carries over.
    ///
    /// # Errors
    /// If the store is closing.
    pub(crate) fn throttle(&self, bytes: u64) -> Result<(), StoreError> {
        let may_yield = self.space.level() == FreeSpace::Enough;
        let percent = 100 - if may_yield { self.yielded_percent.load(Ordering::Relaxed) } else { 0 };
        let rate = self.bytes_per_second as f64 * f64::from(percent) / 100.0;
        let seconds = if self.space.is_below_reserve() { 0.0 } else { bytes as f64 / rate };
        self.pause(Duration::from_secs_f64(seconds))
    }

    /// Adds `bytes` to the reported progress.
    pub(crate) fn advance(&self, bytes: u64) {
        self.done_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Calls `rewrite` for each table that must be compacted. `rewrite` returns the table's previous size in bytes.
    pub(crate) fn each_table(&self, rewrite: impl Fn(Table) -> Result<u64, StoreError>) -> Result<(), StoreError> {
        // If the disk is too full to compact one table, still compact the other tables, which may free space.
        let mut outcome = Ok(());
        for table in &self.plan.tables {
            let before = self.done_bytes.load(Ordering::Relaxed);
            match rewrite(*table) {
                Ok(bytes) => _ = self.done_bytes.fetch_max(before + bytes, Ordering::Relaxed),
                Err(full @ StoreError::Full(_)) => outcome = Err(full),
                Err(other) => return Err(other),
            }
        }
        outcome
    }

    /// Adds the stored size of an entry to `bytes`, the running total of a scan, and applies the rate limit.
    ///
    /// # Errors
    /// If the store is closing.
    pub(crate) fn count(&self, bytes: &mut u64, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        let before = *bytes;
        *bytes += (key.len() + value.len()) as u64 + ENTRY_BYTES;
        match *bytes / SCAN_STEP_BYTES - before / SCAN_STEP_BYTES {
            0 => Ok(()),
            steps => self.throttle(steps * SCAN_STEP_BYTES),
        }
    }
}
