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
use crate::files::write_back_range;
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
        // Linux reports an error to every open descriptor, so fjall's own fsync still fails.
        let _ = write_back_range(file, self.written_back, PIECE_BYTES);
        self.written_back += PIECE_BYTES;
        self.grew = Instant::now();
        true
    }
}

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
