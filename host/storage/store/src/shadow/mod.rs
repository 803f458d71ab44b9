//! Copies all writes to a second (shadow) engine and compares the two, so operators can try an engine under real load.
//!
//! The shadow gets the same bytes as the primary, and serves no reads. Writers never wait for it: their batches go into
//! a bounded queue. After an overflow or an error, the shadow stops until the next start.
//!
//! A shadow that missed writes would look like a buggy engine. So each start refills it from the primary, unless a file
//! called the *mark* shows that both are in sync. Only a clean shutdown writes the mark, and it is deleted before the
//! next write.

pub(crate) mod compare;
mod worker;
pub(crate) mod verify;

use crate::adapters::stack::{Adapters, OpenRequest};
use crate::directory::StoreDirectory;
use crate::engine::Engine;
use crate::engine::beacons::Beacons;
use crate::engine::writer_state::WriterState;
use crate::error::OpenError;
use crate::files;
use crate::options::ShadowOptions;
use compare::RangeComparison;
use mks_logic::port::{Batch, ShadowState, ShadowStats};
use parking_lot::{Condvar, Mutex};
use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::mem;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Name of the file that shows that the shadow engine was in sync with the primary at the last shutdown.
const IN_SYNC_MARK: &str = "even";

/// How long a closing store waits for the shadow engine to apply its queued writes.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// How long the shadow engine's thread sleeps on an empty queue before it blocks. Writers need not wake it during that
/// time, which makes most writes cheaper.
const IDLE_SLEEP: Duration = Duration::from_millis(2);

/// Maximum number of differences between the primary and shadow engines that are listed. The rest are only counted.
const SAMPLES_MAX: usize = 5;

/// What a background thread needs to open the shadow engine.
pub(crate) struct ShadowSetup {
    directory: PathBuf,
    options: ShadowOptions,
    adapters: Adapters,
    reclaim_bytes_per_second: u64,
    /// Bytes that the shadow engine leaves free on the disk. This is twice the primary's reserve, so the shadow stops
    /// well before client writes fail for lack of space.
    reserve_bytes: u64,
    /// Whether the shadow engine has the same data as the primary store, and so needs no backfill.
    in_sync: bool,
}

/// Determines whether an existing shadow store is in sync. Must run before the primary's first write.
///
/// If no shadow is configured, this deletes the files of an earlier one. `reserve` is the number of bytes that the
/// primary keeps free on disk.
pub(crate) fn prepare(
    home: &StoreDirectory<'_>,
    asked: OpenRequest<'_>,
    beacons: &Beacons,
    reserve: u64,
) -> Result<Option<ShadowSetup>, OpenError> {
    let mark = take_in_sync_mark(home)?;
    let directory = home.shadow();
    let Some(options) = asked.options.shadow.as_deref() else {
        if home.exists(&directory)? {
            tracing::info!("storage.shadow is no longer set; removing {}", directory.display());
            if let Err(e) = fs::remove_dir_all(&directory) {
                tracing::warn!("the unused shadow {} can't be removed: {e}", directory.display());
            }
        }
        return Ok(None);
    };
    let shadow_home = StoreDirectory { directory: &directory };
    let stack = asked.adapters.stack(&options.engine);
    let in_sync = mark == Some(beacons.covered_by_sync())
        && shadow_home.marker(&shadow_home.live()).is_ok_and(|marker| marker.stack == stack);
    Ok(Some(ShadowSetup {
        options: options.clone(),
        reclaim_bytes_per_second: asked.options.reclaim_bytes_per_second,
        adapters: asked.adapters.clone(),
        reserve_bytes: reserve.saturating_mul(2),
        in_sync,
        directory,
    }))
}

/// Returns the sequence number at which the shadow engine matched the primary at the last shutdown. `None` if the file
/// that records it is missing or invalid.
fn read_in_sync_mark(home: &StoreDirectory<'_>) -> Result<Option<u64>, OpenError> {
    match fs::read_to_string(home.shadow().join(IN_SYNC_MARK)) {
        Ok(text) => Ok(text.parse().ok()),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(home.io(&e)),
    }
}

/// Reads and durably deletes the file which records that the shadow engine is in sync with the primary. The file must
/// be gone before the next write, after which the engines may differ.
pub(crate) fn take_in_sync_mark(home: &StoreDirectory<'_>) -> Result<Option<u64>, OpenError> {
    let mark = read_in_sync_mark(home)?;
    let taken = match fs::remove_file(home.shadow().join(IN_SYNC_MARK)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(mark),
        taken => taken.and_then(|()| files::sync_directory(&home.shadow())),
    };
    taken.map_err(|e| home.io(&e))?;
    Ok(mark)
}

fn write_in_sync_mark(directory: &Path, beacon: u64) -> io::Result<()> {
    let mut file = File::create(directory.join(IN_SYNC_MARK))?;
    write!(file, "{beacon}")?;
    file.sync_all()?;
    files::sync_directory(directory)
}

/// The primary store's handle to the thread and queue that copy its writes to the shadow engine.
pub(crate) struct Shadow {
    shared: Arc<ShadowShared>,
    thread: Option<JoinHandle<()>>,
}

impl Shadow {
    /// Starts the thread that copies writes to the shadow engine. It briefly takes `write_lock` to compare both engines
    /// at the same point in the write sequence.
    pub(crate) fn start(setup: ShadowSetup, store: Arc<dyn Engine>, write_lock: Arc<Mutex<WriterState>>) -> Self {
        let shared = Arc::new(ShadowShared::new(setup.options.engine.engine.name(), setup.options.queue_bytes_max));
        let thread = thread::Builder::new().name("shadow".into()).spawn({
            let shared = Arc::clone(&shared);
            move || worker::run(&setup, &*store, &write_lock, &shared)
        });
        let thread =
            thread.inspect_err(|e| shared.stop(ShadowState::Failed, &format!("its thread can't be started: {e}")));
        Self { shared, thread: thread.ok() }
    }

    /// Whether the shadow engine still accepts writes.
    pub(crate) fn is_active(&self) -> bool {
        self.shared.is_active.load(Ordering::Relaxed)
    }

    /// Queues a batch for the shadow engine. `write_time` is how long the primary took. The caller holds the write
    /// lock.
    pub(crate) fn offer(&self, batch: Batch, bytes: u64, write_time: Duration) {
        let shared = &*self.shared;
        let mut queue = shared.queue.lock();
        if !queue.batches.is_empty() && queue.bytes + bytes > shared.queue_bytes_max {
            drop(queue);
            let max = shared.queue_bytes_max;
            shared.stop(ShadowState::Behind, &format!("it is too slow: {max} bytes of batches wait for it"));
            return;
        }
        queue.offered += 1;
        queue.bytes += bytes;
        queue.store_write_ns += write_time.as_nanos() as u64;
        queue.batches.push_back((batch, bytes));
        let wakes = mem::take(&mut queue.needs_wakeup);
        drop(queue);
        if wakes {
            shared.wakeup.notify_one();
        }
    }

    /// Applies the queued writes to the shadow engine, and joins its thread. `beacon` identifies the primary's final
    /// state, so that the next start can reuse an up-to-date shadow. It is `None` after an unclean close.
    pub(crate) fn close(self, beacon: Option<u64>) {
        self.shared.queue.lock().closing = Some(CloseRequest { beacon, until: Instant::now() + DRAIN_MAX });
        self.shared.wakeup.notify_one();
        if self.thread.map(JoinHandle::join).is_some_and(|ended| ended.is_err()) {
            tracing::error!("the thread of the shadow engine panicked");
        }
    }

    pub(crate) fn note_garbage(&self, bytes: u64) {
        self.shared.garbage_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Requests a full compaction of the shadow engine, and returns without waiting.
    pub(crate) fn request_compaction(&self) {
        self.shared.is_compaction_requested.store(true, Ordering::Relaxed);
    }

    /// Allows the shadow engine to change the format of its files, and returns without waiting.
    pub(crate) fn allow_upgrade(&self) {
        self.shared.is_upgrade_due.store(true, Ordering::Relaxed);
    }

    pub(crate) fn stats(&self) -> ShadowStats {
        let mut stats = self.shared.stats.lock().clone();
        let queue = self.shared.queue.lock();
        stats.lag = queue.offered.saturating_sub(stats.batches);
        stats.queue_bytes = queue.bytes;
        stats.store_write_ns = queue.store_write_ns;
        stats
    }
}

/// The write batches that the shadow engine has not applied yet, and their counters.
#[derive(Default)]
struct BatchQueue {
    batches: VecDeque<(Batch, u64)>,
    bytes: u64,
    offered: u64,
    store_write_ns: u64,
    needs_wakeup: bool,
    closing: Option<CloseRequest>,
}

/// The parameters for shutting down the shadow engine, which keeps a copy of the store. Set once the store has closed.
#[derive(Clone, Copy)]
struct CloseRequest {
    /// The sequence number that identifies the store's final state (see `beacons`). `None` unless the store closed
    /// cleanly.
    beacon: Option<u64>,
    /// The deadline for applying the remaining queued writes to the store's copy.
    until: Instant,
}

/// State shared by writers and the thread that runs the shadow. No lock in it is held during a call to an engine.
struct ShadowShared {
    queue_bytes_max: u64,
    queue: Mutex<BatchQueue>,
    wakeup: Condvar,
    is_active: AtomicBool,
    /// Bytes of deleted data that have not yet been reported to the shadow engine's compactor.
    garbage_bytes: AtomicU64,
    is_compaction_requested: AtomicBool,
    is_upgrade_due: AtomicBool,
    stats: Mutex<ShadowStats>,
}

/// The next step of the thread that copies writes to the shadow engine.
enum ShadowStep {
    Apply(Batch, u64),
    /// No writes are queued, and it is time to backfill or compare the next key range.
    Due,
    /// The primary has closed and all its writes are applied, so the thread can close the shadow engine and exit.
    Close(Option<u64>),
    Ended,
}

impl ShadowShared {
    fn new(engine: &'static str, queue_bytes_max: u64) -> Self {
        Self {
            queue_bytes_max,
            queue: Mutex::default(),
            wakeup: Condvar::new(),
            is_active: AtomicBool::new(true),
            garbage_bytes: AtomicU64::new(0),
            is_compaction_requested: AtomicBool::new(false),
            is_upgrade_due: AtomicBool::new(false),
            stats: Mutex::new(ShadowStats { engine, ..ShadowStats::default() }),
        }
    }

    /// Stops copying writes to the shadow engine until the node restarts.
    fn stop(&self, state: ShadowState, reason: &str) {
        if !self.is_active.swap(false, Ordering::Relaxed) {
            return;
        }
        {
            let mut stats = self.stats.lock();
            tracing::error!(
                "the shadow engine {} has stopped: {reason}. The store itself is not affected; the next start fills a \
                 new shadow",
                stats.engine
            );
            stats.state = state;
            stats.reason = reason.to_owned();
        }
        self.wakeup.notify_one();
    }

    fn next(&self, due: Instant) -> ShadowStep {
        let mut queue = self.queue.lock();
        let mut has_slept = false;
        loop {
            if !self.is_active.load(Ordering::Relaxed) {
                return ShadowStep::Ended;
            }
            let now = Instant::now();
            if queue.closing.is_some_and(|closing| now > closing.until) {
                drop(queue);
                self.stop(ShadowState::Behind, "it did not apply its last batches in time when the store was closed");
                return ShadowStep::Ended;
            }
            if let Some((batch, bytes)) = queue.batches.pop_front() {
                queue.bytes -= bytes;
                return ShadowStep::Apply(batch, bytes);
            }
            match queue.closing {
                Some(CloseRequest { beacon, .. }) => return ShadowStep::Close(beacon),
                None if now >= due => return ShadowStep::Due,
                None => {}
            }
            let left = due.saturating_duration_since(now);
            if !has_slept {
                has_slept = true;
                drop(queue);
                thread::sleep(IDLE_SLEEP.min(left));
                queue = self.queue.lock();
                continue;
            }
            queue.needs_wakeup = true;
            self.wakeup.wait_for(&mut queue, left);
        }
    }

    fn is_closing(&self) -> bool {
        self.queue.lock().closing.is_some()
    }

    /// Whether the shadow's queue is over a quarter full. Backfill and comparisons are then postponed.
    fn is_backlogged(&self) -> bool {
        self.queue.lock().bytes > self.queue_bytes_max / 4
    }

    /// Sets the reported state of the shadow engine, unless that engine has already stopped.
    fn set_state(&self, state: ShadowState) {
        let mut stats = self.stats.lock();
        if !stats.state.has_ended() {
            stats.state = state;
        }
    }

    fn update_stats(&self, update_stats: impl FnOnce(&mut ShadowStats)) {
        update_stats(&mut self.stats.lock());
    }

    fn compared(&self, compared: RangeComparison) {
        let mut stats = self.stats.lock();
        if let Some(first) = compared.differing.first()
            && stats.differing == 0
        {
            tracing::error!("the shadow engine {} differs from the store: {first}", stats.engine);
        }
        stats.compared += compared.entries;
        stats.differing += compared.differing.len() as u64;
        for sample in compared.differing.iter().map(ToString::to_string) {
            // The store and its copy are compared over and over, so skip differences that are already in
            // `stats.samples`.
            if stats.samples.len() < SAMPLES_MAX && !stats.samples.contains(&sample) {
                stats.samples.push(sample);
            }
        }
    }
}
