//! Frees the space of deleted files incrementally, like RocksDB's `DeleteScheduler`.
//!
//! Deleting a large file can block a disk for 100 ms, especially with the `discard` mount option. So this module holds
//! an engine's files open, which keeps their space allocated after deletion. It then truncates them step by step. If
//! the process dies, the kernel frees the rest.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The maximum number of files held open so that their space can be freed gradually after deletion. Beyond it, the
/// oldest file is closed, because compactions are least likely to delete it.
const HELD_MAX: usize = 64;
/// A deleted file is truncated in steps of this many bytes.
pub(super) const PIECE_BYTES: u64 = 1 << 20;
/// The maximum total size of deleted files that wait to be truncated step by step, in bytes. Above this limit, files
/// are freed in one step, to get the disk space back sooner.
const WAITING_BYTES_MAX: u64 = 256 << 20;

#[derive(Debug, Default)]
pub(super) struct Trash {
    /// Handles to the SSTables and journals that fjall still uses, oldest first. They are kept open so that their space
    /// can be freed gradually after fjall deletes them.
    held: VecDeque<(PathBuf, File)>,
    /// Deleted files that are still open, each with its remaining length. They are truncated gradually, because freeing
    /// a large file at once can stall the disk.
    waiting: VecDeque<(File, u64)>,
}

impl Trash {
    /// Keeps a file open, so that its space can be freed gradually after its deletion. Does nothing if the file is
    /// missing or already held open.
    pub(super) fn hold(&mut self, path: &Path) {
        if self.held.iter().any(|(held, _)| held == path) {
            return;
        }
        let Ok(file) = OpenOptions::new().write(true).open(path) else { return };
        // Some network file systems report a link count of 0 for live files. Do not hold such a file, or it would be
        // taken for deleted and truncated.
        if file.metadata().is_ok_and(|metadata| metadata.nlink() > 0) {
            self.held.push_back((path.to_owned(), file));
        }
        if self.held.len() > HELD_MAX {
            self.held.pop_front();
        }
    }

    /// Finds the files that fjall has deleted, and queues them to be truncated step by step. A file that still has
    /// another hard link, for example in a backup, is never truncated. Fails only if the fsync of a directory fails.
    pub(super) fn collect(&mut self) -> io::Result<()> {
        for (path, file) in std::mem::take(&mut self.held) {
            if !matches!(path.try_exists(), Ok(false)) {
                self.held.push_back((path, file));
            } else if let Ok(metadata) = file.metadata()
                && metadata.nlink() == 0
                && metadata.len() > PIECE_BYTES
                && let Some(Ok(directory)) = path.parent().map(File::open)
            {
                // Make the unlink durable first. Otherwise a power cut could bring the file back truncated.
                directory.sync_all()?;
                self.add(file, metadata.len());
            }
        }
        Ok(())
    }

    /// Queues a file of `bytes` to be truncated step by step. It must have no link left, also after a power cut.
    pub(super) fn add(&mut self, file: File, bytes: u64) {
        self.waiting.push_back((file, bytes));
        while self.waiting.iter().map(|(_, bytes)| bytes).sum::<u64>() > WAITING_BYTES_MAX {
            self.waiting.pop_front();
        }
    }

    /// Frees up to `PIECE_BYTES` of disk space by truncating the oldest file that is deleted but still open. Returns
    /// false if there is no such file.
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
    fn only_a_file_without_hard_links_is_truncated_step_by_step() {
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
