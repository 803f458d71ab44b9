//! Writes SSTables from the page cache to disk while they grow, like RocksDB's `bytes_per_sync`.
//!
//! fjall writes a whole SSTable to the page cache and then syncs it. That occupies the disk for tens of milliseconds,
//! and delays every fsync of the journal. This module writes the file to disk in small pieces, so the journal's fsyncs
//! can run in between.
//!
//! [`WriteBack::catch_up`] writes those pieces. During a compaction, the compaction filter calls it, which slows the
//! compaction to the speed of the disk. During a memtable flush, a helper thread calls it. fjall's own fsync still
//! provides durability and reports errors.

use super::race::Race;
use crate::compaction::Compaction;
use crate::mutex::lock;
use fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};
use fjall::{AbstractTree as _, Keyspace};
use std::cell::{Cell, RefCell};
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Bytes that one `sync_file_range` call writes back.
const PIECE_BYTES: u64 = 256 << 10;
/// The approximate size of a pointer to a value in a blob file.
const POINTER_BYTES: usize = 12;
/// An SSTable that has not grown for this long is assumed to be complete.
const COMPLETE_AFTER: Duration = Duration::from_millis(200);

/// When level 0 has this many sorted runs, a compaction ignores its rate limit, because writers would soon stall.
const RUNS_HURRY: usize = 8;

type Running = (Arc<Compaction>, Keyspace, Arc<Race>);

thread_local! {
    /// The compaction running on this thread, and the LSM tree that it compacts. The compaction filter reads this to
    /// apply the rate limit.
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
    /// Whether fjall has begun a merge on this thread. Set when fjall creates the merge's compaction filter.
    static HAS_MERGED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `merge` so that it obeys the rate limit of `compaction`, reports its progress, and fails when the store closes.
/// Returns whether fjall has merged any files.
pub(super) fn with_compaction(
    compaction: &Arc<Compaction>,
    (keyspace, race): (&Keyspace, &Arc<Race>),
    merge: impl FnOnce() -> lsm_tree::Result<()>,
) -> lsm_tree::Result<bool> {
    RUNNING.set(Some((Arc::clone(compaction), keyspace.clone(), Arc::clone(race))));
    let merged = merge();
    RUNNING.set(None);
    let has_merged = HAS_MERGED.take();
    merged.map(|()| has_merged)
}

/// If this thread runs a rate-limited compaction, records `bytes` of progress and applies the rate limit.
fn throttle(bytes: u64) -> std::io::Result<()> {
    RUNNING.with_borrow(|running| {
        let Some((compaction, keyspace, race)) = running else { return Ok(()) };
        compaction.advance(bytes);
        compaction.space.use_set_aside(bytes);
        let is_urgent = race.compacted(bytes) || keyspace.tree.l0_run_count() >= RUNS_HURRY;
        compaction.throttle(if is_urgent { 0 } else { bytes }).map_err(std::io::Error::other)
    })
}

/// Tracks the SSTables that fjall is writing, to write them back to disk incrementally.
#[derive(Debug, Default)]
pub(super) struct WriteBack(Mutex<Vec<Growing>>);

#[derive(Debug)]
struct Growing {
    path: PathBuf,
    /// `None` until fjall has created the SSTable file.
    file: Option<File>,
    written_back: u64,
    grew: Instant,
}

impl WriteBack {
    /// Starts to track a table file that fjall has begun to write.
    pub(super) fn follow(&self, path: PathBuf) {
        lock(&self.0).push(Growing { path, file: None, written_back: 0, grew: Instant::now() });
    }

    /// Writes the new data of growing SSTables back to disk in fixed-size chunks, and waits for the disk. Returns false
    /// if no file is still growing.
    pub(super) fn catch_up(&self) -> bool {
        let mut files = lock(&self.0);
        while files.iter_mut().fold(false, |any, file| file.write_piece() | any) {}
        files.retain(|file| file.grew.elapsed() < COMPLETE_AFTER);
        !files.is_empty()
    }
}

impl Growing {
    fn write_piece(&mut self) -> bool {
        if self.file.is_none() {
            self.file = File::open(&self.path).ok();
        }
        let Some(file) = &self.file else { return false };
        if !file.metadata().is_ok_and(|metadata| metadata.len() >= self.written_back + PIECE_BYTES) {
            return false;
        }
        write_range(file, self.written_back, PIECE_BYTES);
        (self.written_back, self.grew) = (self.written_back + PIECE_BYTES, Instant::now());
        true
    }
}

/// Writes a range of `file` back to disk. Ignoring an error is safe: Linux reports the error to every open descriptor,
/// so fjall's own fsync still fails.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "neither the standard library nor rustix has this call")]
fn write_range(file: &File, offset: u64, bytes: u64) {
    use std::os::fd::AsRawFd as _;
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers, and the descriptor is open.
    let _ = unsafe { libc::sync_file_range(file.as_raw_fd(), offset.cast_signed(), bytes.cast_signed(), flags) };
}

/// Does nothing, because only Linux has `sync_file_range`.
#[cfg(not(target_os = "linux"))]
const fn write_range(_: &File, _: u64, _: u64) {}

/// A compaction filter that keeps every entry. It slows the compaction to disk speed by waiting for write-back.
#[derive(Clone)]
pub(super) struct PacingFilter {
    files: Arc<WriteBack>,
    bytes: u64,
}

impl PacingFilter {
    pub(super) const fn new(files: Arc<WriteBack>) -> Self {
        Self { files, bytes: 0 }
    }
}

impl Factory for PacingFilter {
    fn name(&self) -> &'static str {
        "pace"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        HAS_MERGED.set(true);
        Box::new(self.clone())
    }
}

impl CompactionFilter for PacingFilter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        // A merge copies only the pointer of a separated value, and `value` would read the value itself.
        let value_bytes = if item.is_indirection() { POINTER_BYTES } else { item.value()?.len() };
        self.bytes += (item.key().len() + value_bytes) as u64;
        if self.bytes >= PIECE_BYTES {
            self.files.catch_up();
            throttle(std::mem::take(&mut self.bytes))?;
        }
        Ok(Verdict::Keep)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_pieces_are_written_back_until_a_file_stops_growing() {
        let directory = tempfile::tempdir().unwrap();
        let (path, files) = (directory.path().join("7"), WriteBack::default());
        let mut growing = Growing { path: path.clone(), file: None, written_back: 0, grew: Instant::now() };
        assert!(!growing.write_piece(), "the file does not exist yet");
        std::fs::write(&path, vec![1; 2 * PIECE_BYTES as usize + 1]).unwrap();
        assert_eq!([(); 3].map(|()| growing.write_piece()), [true, true, false]);
        files.follow(path);
        files.catch_up();
        std::thread::sleep(COMPLETE_AFTER);
        assert!(!files.catch_up());
    }
}
