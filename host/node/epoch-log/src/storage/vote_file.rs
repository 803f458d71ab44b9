//! Repeats the vote and the id of the last entry in a file outside the store, before Raft acknowledges them.
//!
//! A voter whose store is damaged then still knows what others rely on. The file has two parts, each with a checksum.
//! The first has the vote and the id. It has a fixed size, so a full disk can't refuse it. The second has the entries
//! that the file with the cluster state still lacks.

use super::files;
use super::{LogId, RaftEntry, Vote};
use crate::codec::{decode, encode};
use mks_logic::port::StoreError;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

const FILE: &str = "vote";
/// The size of the first part, which lies in one sector, and of its checksum.
const FIRST_BYTES: usize = 64;
const CHECKSUM_BYTES: usize = 8;

/// The highest vote and the last entry that a node may have acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acknowledged {
    pub(crate) vote: Vote,
    pub(crate) last_log: Option<LogId>,
}

impl Acknowledged {
    pub(crate) fn read(directory: &Path) -> Option<Self> {
        decode("vote", files::checked(fs::read(directory.join(FILE)).ok()?.get(..FIRST_BYTES)?)?).ok()
    }

    pub(crate) fn merged(self, other: Self) -> Self {
        let vote = if other.vote > self.vote { other.vote } else { self.vote };
        Self { vote, last_log: self.last_log.max(other.last_log) }
    }

    pub(crate) fn write(self, directory: &Path, entries: &[RaftEntry]) -> io::Result<()> {
        let mut content = encode("vote", &self).map_err(io::Error::other)?;
        content.resize(FIRST_BYTES - CHECKSUM_BYTES, 0);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(directory.join(FILE))?;
        file.write_all_at(&files::with_checksum(&content), 0)?;
        let second = files::with_checksum(&encode("entries", &entries).map_err(io::Error::other)?);
        // Without the entries, a rebuild only has to wait for a node that has them.
        drop(
            file.write_all_at(&second, FIRST_BYTES as u64)
                .and_then(|()| file.set_len((FIRST_BYTES + second.len()) as u64)),
        );
        file.sync_data()
    }
}

/// The entries in the file that follow the entry `applied`.
pub(super) fn entries_after(directory: &Path, applied: LogId) -> Option<Vec<RaftEntry>> {
    let bytes = fs::read(directory.join(FILE)).ok()?;
    let mut entries: Vec<RaftEntry> = decode("entries", files::checked(bytes.get(FIRST_BYTES..)?)?).ok()?;
    let later = entries.split_off(entries.partition_point(|entry| entry.log_id.index <= applied.index));
    let follows =
        entries.last().is_none_or(|last| last.log_id == applied) && later.first()?.log_id.index == applied.index + 1;
    follows.then_some(later)
}

/// Deletes the file with the vote from a data directory, which is an old copy or can't be written.
///
/// # Errors
/// If the file may still be there after a crash.
pub fn forget_vote(directory: &Path) -> io::Result<()> {
    match fs::remove_file(directory.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| File::open(directory)?.sync_all()),
    }
}

#[derive(Debug, Default)]
pub(crate) struct VoteFile {
    /// `None` if the store is in memory.
    directory: Option<PathBuf>,
    /// `None` until the first write of this process.
    written: Mutex<Option<Acknowledged>>,
    /// The index of the first entry that the file with the cluster state lacks.
    pub(crate) first_index: AtomicU64,
}

impl VoteFile {
    pub(crate) fn new(directory: Option<PathBuf>, applied: Option<LogId>) -> Self {
        Self { directory, written: Mutex::default(), first_index: applied.map_or(0, |last| last.index + 1).into() }
    }

    /// Makes the file cover `more`. `entries_from` reads the log from an index on. Blocks the calling thread.
    pub(super) fn raise(
        &self,
        more: Acknowledged,
        entries_from: impl FnOnce(u64) -> Result<Vec<RaftEntry>, StoreError>,
    ) -> Result<(), StoreError> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let mut written = self.written.lock();
        let all = written.unwrap_or_default().merged(more);
        if written.replace(all) == Some(all) {
            return Ok(());
        }
        // Without the file, a rebuild asks the leader. With an outdated one, it would break a promise.
        all.write(directory, &entries_from(self.first_index.load(Ordering::Acquire))?).or_else(|error| {
            tracing::debug!(%error, "can't save a copy of this node's Raft vote outside the store");
            forget_vote(directory)
                .map_err(|_| StoreError::Fatal(format!("the file `{FILE}` can't be written: {error}")))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::CommittedLeaderId;

    #[test]
    fn the_file_only_rises_and_keeps_its_format() {
        let directory = tempfile::tempdir().unwrap();
        let file = VoteFile::new(Some(directory.path().into()), None);
        let (vote, last_log) = (Vote::new(3, 2), Some(LogId::new(CommittedLeaderId::new(2, 1), 9)));
        file.raise(Acknowledged { vote, last_log: None }, |_| Ok(Vec::new())).unwrap();
        file.raise(Acknowledged { vote: Vote::new(2, 5), last_log }, |_| Ok(Vec::new())).unwrap();
        assert_eq!(Acknowledged::read(directory.path()), Some(Acknowledged { vote, last_log }));
        assert_eq!(fs::read(directory.path().join(FILE)).unwrap()[8..17], [7, 3, 2, 0, 1, 2, 1, 9, 0]);
    }
}
