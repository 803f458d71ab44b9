//! Repeats the vote and the id of the last entry in a file outside the store, before Raft acknowledges them.
//!
//! A voter whose store is damaged then still knows what others rely on. The file has a fixed size and is overwritten in
//! place, so it needs no further space.

use super::files;
use super::{LogId, Vote};
use crate::codec::{decode, encode};
use mks_logic::port::StoreError;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

const FILE: &str = "vote";
/// The size of the content. With its checksum, it lies in one sector.
const CONTENT_BYTES: usize = 56;

/// The highest vote and the last entry that a node may have acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Acknowledged {
    pub(crate) vote: Vote,
    pub(crate) last_log: Option<LogId>,
}

impl Acknowledged {
    pub(crate) fn read(directory: &Path) -> Option<Self> {
        decode("vote", &files::read(&directory.join(FILE))?).ok()
    }

    pub(crate) fn merged(self, other: Self) -> Self {
        let vote = if other.vote > self.vote { other.vote } else { self.vote };
        Self { vote, last_log: self.last_log.max(other.last_log) }
    }

    fn write(self, directory: &Path) -> io::Result<()> {
        let mut content = encode("vote", &self).map_err(io::Error::other)?;
        content.resize(CONTENT_BYTES, 0);
        let file = OpenOptions::new().write(true).create(true).truncate(false).open(directory.join(FILE))?;
        file.write_all_at(&files::with_checksum(&content), 0)?;
        file.sync_data()
    }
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
}

impl VoteFile {
    pub(crate) fn new(directory: Option<PathBuf>) -> Self {
        Self { directory, written: Mutex::default() }
    }

    /// Makes the file cover `more`. Blocks the calling thread.
    pub(crate) fn raise(&self, more: Acknowledged) -> Result<(), StoreError> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let mut written = self.written.lock();
        let all = written.unwrap_or_default().merged(more);
        if written.replace(all) == Some(all) {
            return Ok(());
        }
        // Without the file, a rebuild asks the leader. With an outdated one, it would break a promise.
        all.write(directory).or_else(|error| {
            tracing::debug!(%error, "the vote has no copy outside the store");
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
        let file = VoteFile::new(Some(directory.path().into()));
        let (vote, last_log) = (Vote::new(3, 2), Some(LogId::new(CommittedLeaderId::new(2, 1), 9)));
        file.raise(Acknowledged { vote, last_log: None }).unwrap();
        file.raise(Acknowledged { vote: Vote::new(2, 5), last_log }).unwrap();
        assert_eq!(Acknowledged::read(directory.path()), Some(Acknowledged { vote, last_log }));
        assert_eq!(fs::read(directory.path().join(FILE)).unwrap()[8..17], [7, 3, 2, 0, 1, 2, 1, 9, 0]);
    }
}
