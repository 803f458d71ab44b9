//! Writes SSTables from the page cache to disk while they grow, like RocksDB's `bytes_per_sync`.
//!
//! fjall writes a whole SSTable to the page cache and then syncs it. That occupies the disk for tens of milliseconds,
//! and delays every fsync of the journal. This module writes the file to disk in small pieces, so the journal's fsyncs
//! can run in between.
//!
//! [`WriteBack::catch_up`] writes those pieces. During a compaction, the compaction filter calls it, which slows the
//! compaction to the speed of the disk. During a memtable flush, a helper thread calls it. fjall's own fsync still
//! provides durability and reports errors.

use super::{blobs, values};
use fjall::Keyspace;
use parking_lot::Mutex;
use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Bytes that one `sync_file_range` call writes back.
pub(super) const PIECE_BYTES: u64 = 256 << 10;
/// An SSTable that has not grown for this long is assumed to be complete.
const COMPLETE_AFTER: Duration = Duration::from_millis(200);

/// Tracks the SSTables that fjall is writing, to write them back to disk incrementally.
#[derive(Debug, Default)]
pub(super) struct WriteBack(Mutex<Vec<GrowingFile>>);

#[derive(Debug)]
struct GrowingFile {
    path: PathBuf,
    /// `None` until fjall has created the SSTable file.
    file: Option<File>,
    written_back: u64,
    grew: Instant,
}

// fjall requires this of a compaction filter. The list is valid at every step, so a panic leaves it usable.
impl std::panic::RefUnwindSafe for WriteBack {}

impl WriteBack {
    /// Starts to track a file that fjall has begun to write, unless it is tracked already.
    pub(super) fn follow(&self, path: PathBuf) {
        let mut files = self.0.lock();
        if files.iter().all(|file| file.path != path) {
            files.push(GrowingFile { path, file: None, written_back: 0, grew: Instant::now() });
        }
    }

    /// Starts to track the blob files of `keyspace` that are not complete yet. fjall does not tell their ids.
    pub(super) fn follow_blob_files(&self, keyspace: &Keyspace) {
        let first = blobs::next_file(keyspace);
        let listed = std::fs::read_dir(values::blob_directory(keyspace));
        let ids = listed.into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        ids.filter(|id: &u64| *id >= first).for_each(|id| self.follow(values::blob_path(keyspace, id)));
    }

    /// Writes the new data of growing SSTables back to disk in fixed-size chunks, and waits for the disk. Returns false
    /// if no file is still growing.
    pub(super) fn catch_up(&self) -> bool {
        let mut files = self.0.lock();
        while files.iter_mut().fold(false, |any, file| file.write_piece() | any) {}
        files.retain(|file| file.grew.elapsed() < COMPLETE_AFTER);
        !files.is_empty()
    }
}

impl GrowingFile {
    fn write_piece(&mut self) -> bool {
        if self.file.is_none() {
            self.file = File::open(&self.path).ok();
        }
        let Some(file) = &self.file else { return false };
        if !file.metadata().is_ok_and(|metadata| metadata.len() >= self.written_back + PIECE_BYTES) {
            return false;
        }
        write_range(file, self.written_back, PIECE_BYTES);
        self.written_back += PIECE_BYTES;
        self.grew = Instant::now();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_pieces_are_written_back_until_a_file_stops_growing() {
        let directory = tempfile::tempdir().unwrap();
        let (path, files) = (directory.path().join("7"), WriteBack::default());
        let mut growing = GrowingFile { path: path.clone(), file: None, written_back: 0, grew: Instant::now() };
        assert!(!growing.write_piece(), "the file does not exist yet");
        std::fs::write(&path, vec![1; 2 * PIECE_BYTES as usize + 1]).unwrap();
        assert_eq!([(); 3].map(|()| growing.write_piece()), [true, true, false]);
        files.follow(path);
        files.catch_up();
        std::thread::sleep(COMPLETE_AFTER);
        assert!(!files.catch_up());
    }
}
