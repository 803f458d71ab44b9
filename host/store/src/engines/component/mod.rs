//! Runs a WebAssembly plugin as the storage engine. The host provides the plugin's files and serializes all calls to
//! it.
//!
//! Two tasks are too slow or too critical to leave to the plugin, so the host controls them:
//! - *Durability.* The plugin writes each batch to its files, and the host runs the fsync. Other calls to the plugin
//!   continue meanwhile, so reads never wait for an fsync.
//! - *Maintenance.* A host thread calls the plugin to do a small amount of background work, and then pauses for as long
//!   as the call took.
//!
//! If the plugin traps or times out, the store stops, as it does after a failed fsync. The host does not start a new
//! plugin instance, although that instance could safely open the files. The outcome of the last batch would be unknown,
//! open snapshots would be lost, and the fault would probably recur. Instead, a restart of the node runs the normal,
//! tested crash recovery. Other replicas serve requests meanwhile.

mod directory;

use super::failure::BackgroundFailure;
use crate::engine::compaction::{CloseSignal, Compaction, TableUsage};
use crate::engine::{self, Engine, OpenMode};
use crate::files;
use crate::space::SpaceMonitor;
use bytes::Bytes;
use directory::PluginDirectory;
use mks_logic::port::{Batch, FreeSpace, Page, PluginEngine, Read, StartEngine, StoreError, Table, Visit};
use parking_lot::Mutex;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// Pause between calls of the plugin's maintenance function: when it has no work (`EVERY`), and after an error
/// (`RETRY`).
const MAINTAIN_EVERY: Duration = Duration::from_millis(100);
const MAINTAIN_RETRY: Duration = Duration::from_secs(60);

/// Bytes of data that a storage engine plugin is asked to compact in one call of its `maintain` function.
const MAINTAIN_BYTES: u64 = 1 << 20;

/// A storage engine that runs as a plugin in the sandbox.
pub(crate) struct Component {
    name: &'static str,
    directory: PathBuf,
    shared: Arc<SharedPlugin>,
    maintenance: Option<JoinHandle<()>>,
    failure: BackgroundFailure,
}

struct SharedPlugin {
    plugin: Mutex<Box<dyn PluginEngine>>,
    files: Arc<PluginDirectory>,
    /// The latest statistics from the storage engine plugin. `records` is its record count. `pressure` is its write
    /// backlog, stored as the bits of an `f64`.
    records: AtomicU64,
    pressure: AtomicU64,
    /// True while a compaction drives the plugin's maintenance. Background maintenance pauses meanwhile.
    is_compacting: AtomicBool,
    closing: CloseSignal,
}

impl Component {
    /// Starts a plugin instance on `directory`. With [`OpenMode::Create`], the directory is created first.
    pub(crate) fn open(
        name: &'static str,
        factory: &dyn StartEngine,
        directory: &Path,
        mode: OpenMode,
        reserve_bytes: u64,
    ) -> Result<Self, StoreError> {
        let unusable = |e: std::io::Error| StoreError::Io(format!("{}: {e}", directory.display()));
        if mode == OpenMode::Create {
            fs::create_dir(directory).map_err(unusable)?;
        } else if !directory.is_dir() {
            return Err(StoreError::Corrupt("the engine's directory is missing".into()));
        }
        let files = Arc::new(PluginDirectory::open(directory).map_err(unusable)?);
        let plugin = factory.start(Arc::clone(&files) as _, mode == OpenMode::Create)?;
        let shared = Arc::new(SharedPlugin {
            plugin: Mutex::new(plugin),
            files,
            records: AtomicU64::new(0),
            pressure: AtomicU64::new(0),
            is_compacting: AtomicBool::new(false),
            closing: CloseSignal::default(),
        });
        shared.mutate(|_| Ok(()))?;
        let failure = BackgroundFailure::default();
        let maintenance = failure.spawn("maintain", {
            let shared = Arc::clone(&shared);
            let space = SpaceMonitor::new(directory.to_owned(), reserve_bytes);
            move || run_maintenance(name, &shared, &space)
        });
        let maintenance =
            maintenance.map_err(|e| StoreError::Io(format!("its maintenance thread can't be started: {e}")))?;
        Ok(Self { name, directory: directory.to_owned(), shared, maintenance: Some(maintenance), failure })
    }

    /// Makes the storage engine plugin compact as if the disk were nearly full, so that it frees all the space it can.
    fn maintain_urgently(&self, compaction: &Compaction) -> Result<(), StoreError> {
        // Under constant writes, there is always more to compact. So stop after enough steps for two passes over the
        // files.
        let files = fs::read_dir(&self.directory).map_or(0, Iterator::count) as u64;
        for _ in 0..2 * (self.disk_bytes() / MAINTAIN_BYTES + files + 1) {
            let is_exhausted = compaction.space.level() == FreeSpace::Exhausted;
            let began = Instant::now();
            if !self.shared.maintain(if is_exhausted { FreeSpace::Exhausted } else { FreeSpace::Low })? {
                let full = StoreError::Full("the disk has no space for copies of live data".into());
                return if is_exhausted { Err(full) } else { Ok(()) };
            }
            compaction.advance(MAINTAIN_BYTES);
            // The plugin serves no reads or writes during a compaction step. To give them a turn, pause the compaction
            // for as long as the step took.
            compaction.pause(began.elapsed())?;
            if self.pressure() <= 0.0 {
                compaction.throttle(MAINTAIN_BYTES)?;
            }
        }
        Ok(())
    }
}

impl Drop for Component {
    fn drop(&mut self) {
        self.shared.closing.set();
        drop(self.maintenance.take().map(JoinHandle::join));
    }
}

/// Calls the plugin's maintenance function in a loop, until the store is closed or the engine has failed.
fn run_maintenance(name: &str, shared: &SharedPlugin, space: &SpaceMonitor) -> Result<(), StoreError> {
    let mut pause = MAINTAIN_EVERY;
    loop {
        if shared.closing.wait(pause) {
            return Ok(());
        }
        if shared.is_compacting.load(Ordering::Relaxed) {
            pause = MAINTAIN_EVERY;
            continue;
        }
        let began = Instant::now();
        pause = match shared.maintain(space.level()) {
            Err(fatal @ StoreError::Fatal(_)) => return Err(fatal),
            Ok(true) => began.elapsed(),
            Ok(false) => MAINTAIN_EVERY,
            Err(e) => {
                tracing::warn!(
                    engine = name,
                    "the storage engine can't free the space of deleted data now, and tries again: {e}"
                );
                MAINTAIN_RETRY
            }
        };
    }
}

impl SharedPlugin {
    /// Makes a call that changes the plugin's state, and then refreshes the cached record count and write backlog.
    fn mutate<T>(&self, call: impl FnOnce(&mut dyn PluginEngine) -> Result<T, StoreError>) -> Result<T, StoreError> {
        let mut plugin = self.plugin.lock();
        let answer = call(&mut **plugin);
        if matches!(answer, Err(StoreError::Fatal(_))) {
            return answer;
        }
        // Refresh the statistics after an error too, because a failed call may have reduced the write backlog.
        let (records, pressure) = plugin.stats()?;
        self.records.store(records, Ordering::Relaxed);
        self.pressure.store(pressure.to_bits(), Ordering::Relaxed);
        answer
    }

    /// Runs one step of the plugin's background work. Returns whether more work is left.
    fn maintain(&self, free: FreeSpace) -> Result<bool, StoreError> {
        let maintained = self.mutate(|plugin| plugin.maintain(free));
        // Check the host's own record of failed fsyncs, because the plugin may have ignored the error.
        if self.files.has_failed() {
            return Err(StoreError::Fatal("an fsync has failed".into()));
        }
        maintained
    }

    fn snapshot_view(&self) -> PluginView<'_> {
        PluginView { shared: self, number: self.plugin.lock().open_view() }
    }
}

/// A snapshot inside the plugin. Dropping this handle closes the snapshot.
struct PluginView<'a> {
    shared: &'a SharedPlugin,
    number: Result<u32, StoreError>,
}

impl Drop for PluginView<'_> {
    fn drop(&mut self) {
        if let Ok(number) = self.number {
            self.shared.plugin.lock().close_view(number);
        }
    }
}

impl Read for PluginView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        let number = self.number.clone()?;
        self.shared.plugin.lock().get(Some(number), table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        let Some((start, end)) = engine::clamp(start, end) else { return Ok(()) };
        let number = self.number.clone()?;
        let mut start = start.to_vec();
        loop {
            // Lock the storage engine plugin only to fetch a page of entries, so that a slow `visit` does not block
            // other reads and writes.
            let Page { rows, is_last } = self.shared.plugin.lock().page(number, table, &start, end)?;
            for (key, value) in rows.names().zip(rows.iter()) {
                if visit(key, value).is_break() {
                    return Ok(());
                }
            }
            match rows.names().last() {
                Some(last) if !is_last => start = [last, &[0]].concat(),
                _ => return Ok(()),
            }
        }
    }
}

impl Read for Component {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.shared.plugin.lock().get(None, table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.shared.snapshot_view().scan(table, start, end, visit)
    }
}

impl Engine for Component {
    fn name(&self) -> &'static str {
        self.name
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.failure.check()?;
        self.shared.mutate(|plugin| plugin.write(&batch))
    }

    fn sync(&self) -> Result<(), StoreError> {
        self.shared.files.sync_all().map_err(|e| StoreError::Fatal(format!("the files of {}: {e}", self.name)))
    }

    fn check(&self) -> Result<(), StoreError> {
        self.failure.check()
    }

    fn view(&self) -> Box<dyn Read + Send + '_> {
        Box::new(self.shared.snapshot_view())
    }

    fn pressure(&self) -> f64 {
        f64::from_bits(self.shared.pressure.load(Ordering::Relaxed))
    }

    fn records_estimate(&self) -> u64 {
        self.shared.records.load(Ordering::Relaxed)
    }

    fn disk_bytes(&self) -> u64 {
        files::bytes_of(&self.directory, None)
    }

    fn usage(&self, table: Table) -> TableUsage {
        // A plugin engine reports no sizes per table and no tombstone counts. So attribute all its disk usage to the
        // table of user records.
        TableUsage { bytes: if table == Table::Records { self.disk_bytes() } else { 0 }, ..TableUsage::default() }
    }

    fn compact(&self, compaction: &Arc<Compaction>) -> Result<(), StoreError> {
        if compaction.plan.tables.is_empty() {
            return Ok(());
        }
        self.shared.is_compacting.store(true, Ordering::Relaxed);
        let outcome = self.maintain_urgently(compaction);
        self.shared.is_compacting.store(false, Ordering::Relaxed);
        if let Err(StoreError::Fatal(why)) = &outcome {
            self.failure.set(why.clone());
        }
        outcome
    }
}
