//! Frees the space of deleted files piece by piece: what RocksDB's `DeleteScheduler` does.
//!
//! Freeing a table or journal at once can block a disk for a tenth of a second, above all on a file system that is
//! mounted with `discard`. So new files are held open here. fjall's removal then only takes their names, and they are
//! truncated afterwards. The kernel frees the rest when the process ends, however it ends.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// Files that are held open. Most files are deleted while they are young; the others are freed at once.
const HELD_MAX: usize = 64;
/// Bytes that are freed at once.
const PIECE_BYTES: u64 = 1 << 20;
/// Bytes that wait to be freed. Beyond this the disk does not keep up, and space matters more than latency.
const WAITING_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Default)]
pub(super) struct Trash {
    /// The oldest comes first.
    held: VecDeque<(PathBuf, File)>,
    /// Files without a name, each with its length.
    waiting: VecDeque<(File, u64)>,
}

impl Trash {
    /// Holds a file open, if it exists and is not held yet.
    pub(super) fn hold(&mut self, path: &Path) {
        if self.held.iter().any(|(held, _)| held == path) {
            return;
        }
        let Ok(file) = OpenOptions::new().write(true).open(path) else { return };
        // Some network file systems count no names. Nothing may be truncated there.
        if file.metadata().is_ok_and(|metadata| metadata.nlink() > 0) {
            self.held.push_back((path.to_owned(), file));
        }
        if self.held.len() > HELD_MAX {
            self.held.pop_front();
        }
    }

    /// Finds the files that fjall has deleted. One with another name, such as a hard link of a backup, stays whole.
    /// The error is that of an fsync.
    pub(super) fn collect(&mut self) -> io::Result<()> {
        for (path, file) in std::mem::take(&mut self.held) {
            if !matches!(path.try_exists(), Ok(false)) {
                self.held.push_back((path, file));
            } else if let Ok(metadata) = file.metadata()
                && metadata.nlink() == 0
                && metadata.len() > PIECE_BYTES
                && let Some(Ok(directory)) = path.parent().map(File::open)
            {
                // Without the fsync, a power cut could bring the name back with a part of the contents.
                directory.sync_all()?;
                self.waiting.push_back((file, metadata.len()));
            }
        }
        while self.waiting.iter().map(|(_, bytes)| bytes).sum::<u64>() > WAITING_BYTES_MAX {
            self.waiting.pop_front();
        }
        Ok(())
    }

    /// Frees one piece. Returns false when nothing waits.
    pub(super) fn free_piece(&mut self) -> bool {
        let Some((file, bytes)) = self.waiting.front_mut() else { return false };
        *bytes = bytes.saturating_sub(PIECE_BYTES);
        if *bytes == 0 || file.set_len(*bytes).is_err() {
            self.waiting.pop_front();
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_file_without_any_name_is_truncated_and_in_pieces() {
        let directory = tempfile::tempdir().unwrap();
        let [living, linked, deleted, backup] = ["1", "2", "3", "backup"].map(|name| directory.path().join(name));
        let mut trash = Trash::default();
        for path in [&living, &linked, &deleted] {
            File::create(path).unwrap().set_len(3 * PIECE_BYTES).unwrap();
            trash.hold(path);
        }
        let watched = File::open(&deleted).unwrap();
        fs::hard_link(&linked, &backup).unwrap();
        fs::remove_file(&linked).unwrap();
        fs::remove_file(&deleted).unwrap();
        trash.collect().unwrap();
        assert!(trash.free_piece());
        assert_eq!(watched.metadata().unwrap().len(), 2 * PIECE_BYTES);
        while trash.free_piece() {}
        for path in [&living, &backup] {
            assert_eq!(fs::metadata(path).unwrap().len(), 3 * PIECE_BYTES);
        }
        assert_eq!(Vec::from_iter(trash.held.iter().map(|(path, _)| path)), [&living]);
    }
}
