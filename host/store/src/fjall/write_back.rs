//! Writes table files back while they grow: what RocksDB does with `bytes_per_sync`.
//!
//! fjall writes a whole table to the page cache, and then syncs it. The disk is busy with that for tens of
//! milliseconds, and each fsync of the journal waits behind it. In small pieces, the journal gets its turn in between.
//!
//! A compaction calls [`WriteBack::catch_up`] from its filter, and so runs no faster than the disk. A flush has no such
//! hook; a thread calls it then. Nothing here makes data durable. fjall's own fsync does that, and reports any error.

use crate::mutex::lock;
use fjall::compaction::filter::{CompactionFilter, CompactionFilterResult, Context, Factory, ItemAccessor, Verdict};
use std::fs::File;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Bytes that the disk gets at once.
const PIECE_BYTES: u64 = 256 << 10;
/// A file that has not grown for this time is complete.
const COMPLETE_AFTER: Duration = Duration::from_millis(200);

/// The table files that are being written.
#[derive(Debug, Default)]
pub(super) struct WriteBack(Mutex<Vec<Growing>>);

#[derive(Debug)]
struct Growing {
    path: PathBuf,
    /// `None` until fjall has created it.
    file: Option<File>,
    written_back: u64,
    grew: Instant,
}

impl WriteBack {
    /// fjall has begun this table.
    pub(super) fn follow(&self, path: PathBuf) {
        lock(&self.0).push(Growing { path, file: None, written_back: 0, grew: Instant::now() });
    }

    /// Writes back all whole pieces, and waits for them. Returns false when no file is left to follow.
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

/// Linux reports an error to each open file, so fjall's fsync still gets one that is ignored here.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "neither the standard library nor rustix has this call")]
fn write_range(file: &File, offset: u64, bytes: u64) {
    use std::os::fd::AsRawFd as _;
    let flags = libc::SYNC_FILE_RANGE_WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: it takes numbers, and the descriptor is open.
    let _ = unsafe { libc::sync_file_range(file.as_raw_fd(), offset.cast_signed(), bytes.cast_signed(), flags) };
}

/// Other systems have no such call.
#[cfg(not(target_os = "linux"))]
const fn write_range(_: &File, _: u64, _: u64) {}

/// A compaction filter that keeps every entry, and waits for the disk after each piece.
#[derive(Clone)]
pub(super) struct Pace {
    files: Arc<WriteBack>,
    bytes: u64,
}

impl Pace {
    pub(super) const fn new(files: Arc<WriteBack>) -> Self {
        Self { files, bytes: 0 }
    }
}

impl Factory for Pace {
    fn name(&self) -> &'static str {
        "pace"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(self.clone())
    }
}

impl CompactionFilter for Pace {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> CompactionFilterResult {
        self.bytes += (item.key().len() + item.value()?.len()) as u64;
        if self.bytes >= PIECE_BYTES {
            self.bytes = 0;
            self.files.catch_up();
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
        assert!(!growing.write_piece(), "it does not exist yet");
        std::fs::write(&path, vec![1; 2 * PIECE_BYTES as usize + 1]).unwrap();
        assert_eq!([(); 3].map(|()| growing.write_piece()), [true, true, false]);
        files.follow(path);
        files.catch_up();
        std::thread::sleep(COMPLETE_AFTER);
        assert!(!files.catch_up());
    }
}
