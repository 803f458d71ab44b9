//! Keeps the identity of the data directory and the latest cluster state in two equal files outside the store.
//!
//! A node whose store is damaged learns from them who it is, and where its peers are. They may lag behind the store.

use super::Identity;
use crate::codec::{decode, encode};
use crate::storage::files;
use crate::storage::{AppliedState, LogId, VoteFile};
use mks_logic::cluster::State;
use mks_logic::port::{Read, Table};
use parking_lot::Mutex;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

const FILES: [&str; 2] = ["member", "member.copy"];

/// Reads the first intact file in `directory`.
pub(crate) fn read(directory: &Path) -> Option<(Identity, AppliedState)> {
    FILES.into_iter().find_map(|name| {
        let bytes = fs::read(directory.join(name)).ok()?;
        let (identity, applied): (_, Vec<u8>) = decode("member", files::checked(&bytes)?).ok()?;
        Some((identity, AppliedState::decode(&applied).ok()?))
    })
}

/// The cluster state that a data directory has outside its store.
#[must_use]
pub fn stored_state(directory: &Path) -> Option<Arc<State>> {
    read(directory).map(|(_, applied)| applied.state)
}

/// Writes the files of a data directory again from its damaged `store`, if that still has their content.
///
/// # Errors
/// If the files can't be written.
pub fn restore_member_files(directory: &Path, store: &dyn Read) -> anyhow::Result<()> {
    let identity = store.get(Table::Meta, super::KEY).ok().flatten().and_then(|bytes| decode("identity", &bytes).ok());
    let Some((identity, applied)) = identity.zip(AppliedState::stored(store)) else { return Ok(()) };
    MemberFile::new(directory.to_owned(), Arc::default()).write(&identity, &applied)
}

#[derive(Debug)]
pub(crate) struct MemberFile {
    directory: PathBuf,
    vote_file: Arc<VoteFile>,
    /// The last entry that the files include. Held while they are written.
    written: Mutex<Option<LogId>>,
}

impl MemberFile {
    pub(crate) const fn new(directory: PathBuf, vote_file: Arc<VoteFile>) -> Self {
        Self { directory, vote_file, written: Mutex::new(None) }
    }

    /// Stores `applied`, unless it is older than the files or has another data directory. Blocks the calling thread.
    pub(crate) fn write(&self, identity: &Identity, applied: &AppliedState) -> anyhow::Result<()> {
        let mut written = self.written.lock();
        let is_own = applied.state.members.get(&identity.node).is_some_and(|me| me.directory == identity.directory);
        if let Some(last) = applied.applied.filter(|last| is_own && Some(*last) > *written) {
            let content = encode("member", &(identity, applied.encode()?))?;
            FILES.into_iter().try_for_each(|name| files::replace(&self.directory.join(name), &content))?;
            File::open(&self.directory)?.sync_all()?;
            *written = Some(last);
            self.vote_file.first_index.store(last.index + 1, Ordering::Release);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::NodeId;

    #[test]
    fn either_file_is_enough_and_keeps_its_format() {
        let directory = tempfile::tempdir().unwrap();
        // Node 2 with the directory 3 in cluster 5, and a state of level 8 that includes entry 9.
        let stored = [7, 2, 3, 5, 0, 10, 8, 8, 1, 1, 1, 9, 0, 0, 0, 5];
        files::replace(&directory.path().join(FILES[1]), &stored).unwrap();
        fs::write(directory.path().join(FILES[0]), [&[0; 8][..], &stored].concat()).unwrap();
        let (identity, applied) = read(directory.path()).unwrap();
        assert_eq!(identity, Identity { node: NodeId(2), directory: 3, cluster: 5, founder: false });
        assert_eq!((applied.applied.map(|id| id.index), applied.state.cluster), (Some(9), 5));
    }
}
