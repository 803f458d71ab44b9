//! Decides when the engine compacts to free the space of deleted data, and runs these compactions on a thread.
//!
//! An LSM tree compacts only in response to writes, and does not know how much data a tombstone hides. So this module
//! adds up the deleted bytes that the caller reports. It also polls the engine's own count of tombstones, which
//! survives a restart and covers deletes that the caller does not report. In fjall's blob files, overwritten values
//! count too.

use super::Engine;
use super::compaction::{BlobUsage, CloseSignal, Compaction, CompactionPlan, TableUsage};
use crate::files;
use crate::space::SpaceMonitor;
use mks_logic::port::{FreeSpace, ReclaimStats, StoreError, Table};
use parking_lot::Mutex;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Interval at which the compaction thread checks for a requested compaction.
const REQUEST_POLL: Duration = Duration::from_millis(250);

/// Interval at which the amount of deleted data is checked. It is also the shortest pause between two compactions.
const CHECK_EVERY: Duration = Duration::from_secs(10);
/// Interval at which the amount of deleted data is checked while disk space is low, or if there are blob files.
const CHECK_EVERY_LOW: Duration = Duration::from_secs(1);

/// The pause before a failed compaction is retried. It ends early if the disk is full, or if the deleted and
/// overwritten data grows by a quarter (at least 1 MiB).
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// A table is compacted when a quarter of it is deleted data. So freeing one byte rewrites at most three live bytes.
const SHARE: u64 = 4;
/// While disk space is low, a table is compacted when 1/`SHARE_LOW` of it is deleted data.
const SHARE_LOW: u64 = 16;
/// On a full disk, even compactions that free very little may run. Each first waits this many times as long as the
/// previous one took.
const FULL_PAUSE_FACTOR: u32 = 4;

/// Blob files are compacted when this many percent of them may be dead, until [`DEAD_PERCENT_AFTER`] are. Lower
/// shares would move more live values for each freed byte.
const DEAD_PERCENT_DUE: u64 = 40;
const DEAD_PERCENT_AFTER: u64 = 30;
/// While there is enough disk space, less than this many bytes of overwritten values justify no compaction.
const DEAD_BYTES_MIN: u64 = 128 << 20;

/// Minimum bytes of deleted data that justify a compaction.
const GARBAGE_BYTES_MIN: u64 = 1 << 20;
/// A table with this many tombstones may be compacted even if that frees few bytes, because the tombstones slow down
/// scans.
const TOMBSTONES_MIN: u64 = 1_000;

/// After this long with no compaction due, a burst of deletes is assumed to be over. The engine's journal is then
/// replaced, because it may still hold deleted data.
const QUIET_AFTER: Duration = Duration::from_secs(20);
/// Smaller journals (write-ahead logs) are not worth discarding to free space, because fjall's journal must first be
/// padded to 64 MB.
const JOURNAL_BYTES_MIN: u64 = 8 << 20;

/// The handle to the thread that compacts one engine. Dropping it abandons a running compaction and joins the thread.
pub(crate) struct Reclaimer {
    engine: Arc<dyn Engine>,
    shared: Arc<ReclaimerShared>,
    /// The compaction thread. `None` for an engine without files, which needs no compaction.
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct ReclaimerShared {
    /// Bytes that the caller has reported as deleted, and that still await compaction.
    reported_bytes: AtomicU64,
    state: Mutex<ReclaimerState>,
    closing: Arc<CloseSignal>,
    yielded_percent: Arc<AtomicU8>,
    /// The unreadable sector at which a compaction has failed. It may hold only deleted data, which no read meets.
    damage: OnceLock<String>,
}

#[derive(Default)]
struct ReclaimerState {
    started: u64,
    ended: u64,
    is_requested: bool,
    /// The number of the latest compaction that was started on request.
    started_on_request: u64,
    /// The error of the last finished compaction that was started on request. An automatic one leaves it as it is,
    /// because it may cover fewer tables.
    failure: Option<StoreError>,
    running: Option<Arc<Compaction>>,
    reclaimed_bytes: u64,
    /// The bytes of deleted data, estimated from the engine's tombstone count at the last check.
    counted_bytes: u64,
}

impl Reclaimer {
    /// Starts the thread that compacts `engine`. `space` is `None` for an engine without files, which needs no thread.
    pub(crate) fn start(engine: Arc<dyn Engine>, space: Option<Arc<SpaceMonitor>>, bytes_per_second: u64) -> Self {
        let shared = Arc::<ReclaimerShared>::default();
        let thread = space.and_then(|space| {
            let worker =
                ReclaimWorker { engine: Arc::clone(&engine), shared: Arc::clone(&shared), space, bytes_per_second };
            let thread = thread::Builder::new().name("reclaim".into()).spawn(move || worker.run());
            if let Err(e) = &thread {
                tracing::error!("the space of deleted data can't be freed until the next start: {e}");
                shared.state.lock().failure = Some(StoreError::Fatal(format!("its thread could not be started: {e}")));
            }
            thread.ok()
        });
        Self { engine, shared, thread }
    }

    pub(crate) fn damage(&self) -> Option<String> {
        self.shared.damage.get().cloned()
    }

    pub(crate) fn note_garbage(&self, bytes: u64) {
        if self.thread.is_some() {
            self.shared.reported_bytes.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// Lowers the rate limit to `percent` of the configured one, also for a running compaction.
    pub(crate) fn set_percent(&self, percent: u8) {
        self.shared.yielded_percent.store(100 - percent.clamp(1, 100), Ordering::Relaxed);
    }

    /// Requests a compaction of all tables. Returns the value that the counter of ended compactions will have once this
    /// compaction has ended.
    pub(crate) fn request(&self) -> u64 {
        let mut state = self.shared.state.lock();
        if self.thread.is_none() {
            state.ended += 1;
            return state.ended;
        }
        state.is_requested = true;
        state.started + 1
    }

    pub(crate) fn stats(&self) -> ReclaimStats {
        let state = self.shared.state.lock();
        let progress = |running: &Arc<Compaction>| {
            (running.done_bytes.load(Ordering::Relaxed).min(running.total_bytes), running.total_bytes)
        };
        ReclaimStats {
            garbage_bytes: self.shared.reported_bytes.load(Ordering::Relaxed).max(state.counted_bytes),
            compactions: state.ended,
            reclaimed_bytes: state.reclaimed_bytes,
            running: state.running.as_ref().map(progress),
            failure: state.failure.clone(),
        }
    }
}

impl Drop for Reclaimer {
    fn drop(&mut self) {
        self.shared.closing.set();
        if self.shared.state.lock().running.is_some() {
            self.engine.interrupt_compaction();
        }
        drop(self.thread.take().map(JoinHandle::join));
    }
}

/// Statistics on how much deleted data in a storage engine awaits compaction.
struct GarbageStats {
    tables: [(Table, TableUsage); Table::ALL.len()],
    reported_bytes: u64,
    /// [`Engine::obsolete_bytes`], if the disk is full. Otherwise 0: writes go on, and their flushes free those files.
    obsolete_bytes: u64,
}

impl GarbageStats {
    fn counted_bytes(&self) -> u64 {
        self.tables.iter().map(|(_, usage)| usage.garbage_bytes()).sum()
    }

    fn bytes(&self) -> u64 {
        self.reported_bytes.max(self.counted_bytes())
    }

    /// The deleted data and the overwritten values in blob files, bytes.
    fn waiting_bytes(&self) -> u64 {
        self.bytes() + self.blobs().dead_bytes_max()
    }

    /// The blob files of the records. No other table has any.
    fn blobs(&self) -> BlobUsage {
        let records = self.tables.iter().find(|(table, _)| *table == Table::Records);
        records.map(|(_, usage)| usage.blobs).unwrap_or_default()
    }

    fn size_of(&self, tables: &[Table]) -> u64 {
        self.tables.iter().filter(|(table, _)| tables.contains(table)).map(|(_, usage)| usage.bytes).sum()
    }

    /// Returns the tables of which at least 1/`share` is deleted data.
    fn due(&self, share: u64) -> Vec<Table> {
        const REPORTED: [Table; 2] = [Table::Records, Table::Digests];
        let is_reported = self.reported_bytes >= GARBAGE_BYTES_MIN.max(self.size_of(&REPORTED) / share);
        let is_due = |table: Table, usage: TableUsage| {
            let garbage = usage.garbage_bytes().max(if share > SHARE { usage.blobs.dead_bytes } else { 0 });
            let is_large = garbage >= GARBAGE_BYTES_MIN || usage.tombstones >= TOMBSTONES_MIN;
            (is_reported && REPORTED.contains(&table)) || (is_large && garbage >= usage.bytes / share)
        };
        self.tables.iter().filter(|(table, usage)| is_due(*table, *usage)).map(|(table, _)| *table).collect()
    }
}

/// The outcome of the last compaction, which decides how soon the next one may start.
#[derive(Default)]
struct LastCompaction {
    took: Duration,
    /// [`GarbageStats::waiting_bytes`] when the compaction began. Set only if it failed.
    failed_at_bytes: Option<u64>,
    /// Whether the engine's journal may still contain deleted data after the compaction.
    kept_journal: bool,
    /// The lowest estimate of dead values in blob files since the last compaction of the records, bytes.
    dead_bytes_left: u64,
    /// The lowest [`GarbageStats::obsolete_bytes`] since the compaction.
    obsolete_bytes_left: u64,
}

impl LastCompaction {
    /// Returns the compaction that is due now, if any. `elapsed` is the time since the previous compaction ended.
    fn next_plan(
        &self,
        elapsed: Duration,
        garbage: &GarbageStats,
        free: FreeSpace,
        is_full: bool,
    ) -> Option<CompactionPlan> {
        let has_grown = |bytes: u64| garbage.waiting_bytes() >= bytes + GARBAGE_BYTES_MIN.max(bytes / SHARE);
        let retry_after = if is_full { CHECK_EVERY } else { RETRY_AFTER };
        if elapsed < retry_after && self.failed_at_bytes.is_some_and(|bytes| !has_grown(bytes)) {
            return None;
        }
        let share = match free {
            _ if is_full && elapsed >= self.took * FULL_PAUSE_FACTOR => u64::MAX,
            FreeSpace::Enough => SHARE,
            FreeSpace::Low | FreeSpace::Exhausted => SHARE_LOW,
        };
        let mut tables = garbage.due(share);
        let mut dead_percent = 50 / share;
        if !tables.contains(&Table::Records) && self.are_blobs_due(garbage.blobs()) {
            tables.insert(0, Table::Records);
            dead_percent = DEAD_PERCENT_AFTER;
        }
        // The engine's own merge may have dropped all tombstones. Without writes, no flush frees that merge's input.
        let has_obsolete_files = garbage.obsolete_bytes >= self.obsolete_bytes_left + JOURNAL_BYTES_MIN;
        if !tables.is_empty() || (has_obsolete_files && elapsed >= self.took * FULL_PAUSE_FACTOR) {
            return Some(CompactionPlan {
                tables,
                journal_bytes_min: is_full.then_some(JOURNAL_BYTES_MIN),
                dead_percent,
            });
        }
        let journal_bytes_min = Some(JOURNAL_BYTES_MIN.max(garbage.size_of(&Table::ALL) / share));
        (self.kept_journal && elapsed >= QUIET_AFTER)
            .then(|| CompactionPlan { journal_bytes_min, ..CompactionPlan::default() })
    }

    fn are_blobs_due(&self, blobs: BlobUsage) -> bool {
        // Require new dead values, or those that a compaction can't free would start one after the other.
        let least = DEAD_BYTES_MIN.max(self.dead_bytes_left + DEAD_BYTES_MIN / 4);
        blobs.dead_bytes_max() >= least.max(blobs.bytes / 100 * DEAD_PERCENT_DUE)
    }

    /// The value of `dead_bytes_left` after `plan` has run. Only a compaction of the records has tried to free `blobs`.
    fn dead_bytes_after(&self, plan: &CompactionPlan, blobs: BlobUsage) -> u64 {
        if plan.tables.contains(&Table::Records) { blobs.dead_bytes_max() } else { self.dead_bytes_left }
    }
}

struct ReclaimWorker {
    engine: Arc<dyn Engine>,
    shared: Arc<ReclaimerShared>,
    space: Arc<SpaceMonitor>,
    bytes_per_second: u64,
}

impl ReclaimWorker {
    fn run(&self) {
        let mut previous = LastCompaction::default();
        let mut ended = Instant::now();
        let mut checked = Instant::now();
        let mut has_blobs = false;
        while !self.shared.closing.wait(REQUEST_POLL) {
            if let Err(e) = self.engine.follow_free_space(&self.space) {
                tracing::debug!(
                    engine = self.engine.name(),
                    "the engine's own compactions could not be paused or resumed: {e}"
                );
            }
            let free = self.space.level();
            let period = if free == FreeSpace::Enough && !has_blobs { CHECK_EVERY } else { CHECK_EVERY_LOW };
            if checked.elapsed() < period && !self.shared.state.lock().is_requested {
                continue;
            }
            let garbage = self.measure();
            has_blobs = garbage.blobs().bytes > 0;
            previous.dead_bytes_left = previous.dead_bytes_left.min(garbage.blobs().dead_bytes_max());
            previous.obsolete_bytes_left = previous.obsolete_bytes_left.min(garbage.obsolete_bytes);
            let plan = previous.next_plan(ended.elapsed(), &garbage, free, self.space.is_below_reserve());
            if let Some(compaction) = self.begin(plan, &garbage) {
                previous = self.compact(&compaction, &garbage, &previous);
                ended = Instant::now();
            }
            checked = Instant::now();
        }
    }

    fn measure(&self) -> GarbageStats {
        let reported_bytes = self.shared.reported_bytes.load(Ordering::Relaxed);
        let obsolete_bytes = if self.space.is_below_reserve() { self.engine.obsolete_bytes() } else { 0 };
        let tables = Table::ALL.map(|table| (table, self.engine.usage(table)));
        let garbage = GarbageStats { tables, reported_bytes, obsolete_bytes };
        self.shared.state.lock().counted_bytes = garbage.counted_bytes();
        garbage
    }

    /// Creates the next compaction, if any, and records it as running. A manual request to compact the whole store
    /// takes priority over the automatic plan `due`.
    fn begin(&self, due: Option<CompactionPlan>, garbage: &GarbageStats) -> Option<Arc<Compaction>> {
        let mut state = self.shared.state.lock();
        let is_requested = std::mem::take(&mut state.is_requested);
        let plan = match is_requested {
            true => CompactionPlan {
                tables: Table::ALL.into(),
                journal_bytes_min: Some(GARBAGE_BYTES_MIN),
                dead_percent: 0,
            },
            false => due?,
        };
        let compaction = Arc::new(Compaction {
            total_bytes: garbage.size_of(&plan.tables),
            plan,
            space: Arc::clone(&self.space),
            closing: Arc::clone(&self.shared.closing),
            bytes_per_second: self.bytes_per_second.max(1),
            yielded_percent: Arc::clone(&self.shared.yielded_percent),
            done_bytes: AtomicU64::new(0),
        });
        state.started += 1;
        if is_requested {
            state.started_on_request = state.started;
        }
        state.running = Some(Arc::clone(&compaction));
        Some(compaction)
    }

    fn compact(
        &self,
        compaction: &Arc<Compaction>,
        garbage: &GarbageStats,
        previous: &LastCompaction,
    ) -> LastCompaction {
        let began = Instant::now();
        let bytes_before = self.engine.disk_bytes();
        let compact = || {
            compaction.pause(Duration::ZERO)?;
            self.engine.check()?;
            self.engine.compact(compaction)
        };
        let outcome = catch_unwind(AssertUnwindSafe(compact))
            .unwrap_or_else(|_| Err(StoreError::Io("the compaction panicked".into())));
        self.space.end_compaction();
        let engine = self.engine.name();
        let freed = bytes_before.saturating_sub(self.engine.disk_bytes());
        match &outcome {
            Ok(()) => tracing::debug!(engine, freed, tables = ?compaction.plan.tables, "a compaction has ended"),
            Err(_) if self.shared.closing.wait(Duration::ZERO) => {}
            Err(e) => tracing::warn!(engine, "a compaction failed, so the space of deleted data is not freed yet: {e}"),
        }
        if let (Err(StoreError::Io(_)), Some(directory)) = (&outcome, self.engine.directory())
            && let Some(damage) = files::unreadable_sector(directory, &|| !self.shared.closing.wait(Duration::ZERO))
        {
            self.shared.damage.get_or_init(|| damage);
        }
        if outcome.is_ok() && compaction.plan.tables.contains(&Table::Records) {
            self.shared.reported_bytes.fetch_sub(garbage.reported_bytes, Ordering::Relaxed);
        }
        let left = self.measure();
        let mut state = self.shared.state.lock();
        state.ended = state.started;
        state.running = None;
        state.reclaimed_bytes += freed;
        if state.ended == state.started_on_request {
            state.failure = outcome.clone().err();
        }
        LastCompaction {
            took: began.elapsed(),
            failed_at_bytes: outcome.is_err().then(|| garbage.waiting_bytes()),
            kept_journal: !compaction.plan.tables.is_empty(),
            dead_bytes_left: previous.dead_bytes_after(&compaction.plan, left.blobs()),
            obsolete_bytes_left: if outcome.is_ok() { left.obsolete_bytes } else { 0 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// A store with 100 GiB of records, of which the caller has reported `reported_bytes` as deleted.
    fn large(reported_bytes: u64) -> GarbageStats {
        let usage =
            |table| TableUsage { bytes: if table == Table::Records { 100 * GIB } else { 0 }, ..TableUsage::default() };
        GarbageStats { tables: Table::ALL.map(|table| (table, usage(table))), reported_bytes, obsolete_bytes: 0 }
    }

    /// A store with 100 GiB of blob files, in which `dead_gib` are known to be dead, and 10 GiB more may be.
    fn separated(dead_gib: u64) -> GarbageStats {
        let mut garbage = large(0);
        let records = garbage.tables.iter_mut().find(|(table, _)| *table == Table::Records).unwrap();
        records.1.blobs = BlobUsage { bytes: 100 * GIB, dead_bytes: dead_gib * GIB, hidden_bytes_max: 10 * GIB };
        garbage
    }

    #[test]
    fn the_share_of_deleted_data_that_starts_a_compaction_falls_with_the_free_space() {
        let previous = LastCompaction { took: Duration::from_secs(100), ..LastCompaction::default() };
        let is_due = |gib, seconds, free, is_full| {
            previous.next_plan(Duration::from_secs(seconds), &large(gib * GIB), free, is_full).is_some()
        };
        assert!(!is_due(24, 1, FreeSpace::Enough, false) && is_due(25, 1, FreeSpace::Enough, false));
        assert!(!is_due(6, 1, FreeSpace::Low, false) && is_due(7, 1, FreeSpace::Low, false));
        assert!(!is_due(1, 399, FreeSpace::Low, true) && is_due(1, 400, FreeSpace::Low, true));
        assert!(!is_due(0, 400, FreeSpace::Low, true));
    }

    #[test]
    fn a_failed_compaction_is_retried_after_a_pause_or_after_more_deletes() {
        let previous = LastCompaction { failed_at_bytes: Some(40 * GIB), ..LastCompaction::default() };
        let is_due = |gib, elapsed| previous.next_plan(elapsed, &large(gib * GIB), FreeSpace::Enough, false).is_some();
        assert!(!is_due(41, CHECK_EVERY) && is_due(50, CHECK_EVERY) && is_due(40, RETRY_AFTER));
    }

    #[test]
    fn a_failed_compaction_is_retried_after_more_overwrites() {
        let previous = LastCompaction { failed_at_bytes: Some(40 * GIB), ..LastCompaction::default() };
        let is_due =
            |dead_gib| previous.next_plan(CHECK_EVERY, &separated(dead_gib), FreeSpace::Enough, false).is_some();
        assert_eq!([39, 40].map(is_due), [false, true]);
    }

    #[test]
    fn tombstones_in_a_small_table_do_not_rewrite_the_records() {
        let mut garbage = large(0);
        let hints = garbage.tables.iter_mut().find(|(table, _)| *table == Table::Hints).unwrap();
        hints.1 = TableUsage {
            bytes: 50_000,
            entries: 2 * TOMBSTONES_MIN,
            tombstones: TOMBSTONES_MIN,
            ..TableUsage::default()
        };
        assert_eq!(garbage.due(SHARE), [Table::Hints]);
    }

    #[test]
    fn the_journal_is_replaced_when_deletes_have_ended() {
        let previous = LastCompaction { kept_journal: true, ..LastCompaction::default() };
        let plan = |elapsed| previous.next_plan(elapsed, &large(0), FreeSpace::Enough, false);
        assert_eq!(plan(CHECK_EVERY), None);
        assert_eq!(
            plan(QUIET_AFTER),
            Some(CompactionPlan { journal_bytes_min: Some(25 * GIB), ..CompactionPlan::default() })
        );
    }

    #[test]
    fn obsolete_files_start_one_compaction_of_no_table() {
        let tables = |obsolete_bytes_left| {
            let previous = LastCompaction { obsolete_bytes_left, ..LastCompaction::default() };
            let garbage = GarbageStats { obsolete_bytes: GIB, ..large(0) };
            previous.next_plan(CHECK_EVERY, &garbage, FreeSpace::Low, true).map(|plan| plan.tables)
        };
        assert_eq!([0, GIB].map(tables), [Some(Vec::new()), None]);
    }

    #[test]
    fn overwritten_values_start_a_compaction_and_known_ones_do_so_earlier_on_a_low_disk() {
        let after = |left_gib: u64, dead_gib: u64, free| {
            let previous = LastCompaction { dead_bytes_left: left_gib * GIB, ..LastCompaction::default() };
            previous.next_plan(CHECK_EVERY, &separated(dead_gib), free, false).map(|plan| plan.dead_percent)
        };
        assert_eq!([29, 30].map(|dead| after(0, dead, FreeSpace::Enough)), [None, Some(DEAD_PERCENT_AFTER)]);
        assert_eq!([6, 7].map(|dead| after(0, dead, FreeSpace::Low)), [None, Some(3)]);
        assert_eq!([40, 41].map(|dead| after(50, dead, FreeSpace::Enough)), [None, Some(DEAD_PERCENT_AFTER)]);
    }

    #[test]
    fn compactions_of_other_tables_do_not_put_off_the_blob_files() {
        let blobs = BlobUsage { bytes: 100 * GIB, dead_bytes: 40 * GIB, hidden_bytes_max: 0 };
        let mut garbage = large(0);
        for (table, usage) in &mut garbage.tables {
            match table {
                Table::Records => usage.blobs = blobs,
                Table::Digests => {
                    *usage = TableUsage { bytes: GIB, entries: 2, tombstones: 1, ..TableUsage::default() }
                }
                _ => {}
            }
        }
        let digests = CompactionPlan { tables: vec![Table::Digests], ..CompactionPlan::default() };
        let dead_bytes_left = LastCompaction::default().dead_bytes_after(&digests, blobs);
        let previous = LastCompaction { dead_bytes_left, ..LastCompaction::default() };
        let plan = previous.next_plan(CHECK_EVERY, &garbage, FreeSpace::Enough, false).unwrap();
        assert_eq!((&plan.tables[..], plan.dead_percent), (&[Table::Records, Table::Digests][..], DEAD_PERCENT_AFTER));
        assert_eq!(previous.dead_bytes_after(&plan, blobs), 40 * GIB);
    }
}
