//! Keeps the identity of the data directory and the latest cluster state in two equal files outside the store.
//!
//! A node whose store is damaged learns from them who it is, and where its peers are. They may lag behind the store.

use super::codec::{decode, encode};
use super::files;
use super::identity::Identity;
use super::storage::{AppliedState, LogId};
use mks_logic::cluster::State;
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILES: [&str; 2] = ["member", "member.copy"];

/// Reads the first intact file in `directory`.
pub(super) fn read(directory: &Path) -> Option<(Identity, AppliedState)> {
    FILES.into_iter().find_map(|name| {
        let (identity, applied): (Identity, Vec<u8>) = decode("member", &files::read(&directory.join(name))?).ok()?;
        Some((identity, AppliedState::decode(&applied).ok()?))
    })
}

/// The cluster state that a data directory has outside its store.
#[must_use]
pub fn stored_state(directory: &Path) -> Option<Arc<State>> {
    read(directory).map(|(_, applied)| applied.state)
}

#[derive(Debug)]
pub(super) struct MemberFile {
    directory: PathBuf,
    /// The last entry that the files include. Held while they are written.
    written: Mutex<Option<LogId>>,
}

impl MemberFile {
    pub(super) const fn new(directory: PathBuf) -> Self {
        Self { directory, written: Mutex::new(None) }
    }

    /// Stores `applied`, unless this process has stored a state that is as late. Blocks the calling thread.
    pub(super) fn write(&self, identity: &Identity, applied: &AppliedState) -> io::Result<()> {
        let mut written = self.written.lock();
        if applied.applied > *written {
            let content = applied.encode().and_then(|state| encode("member", &(identity, state)));
            let content = content.map_err(io::Error::other)?;
            FILES.into_iter().try_for_each(|name| files::replace(&self.directory.join(name), &content))?;
            *written = applied.applied;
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
        std::fs::write(directory.path().join(FILES[0]), [&[0; 8][..], &stored].concat()).unwrap();
        let (identity, applied) = read(directory.path()).unwrap();
        assert_eq!(identity, Identity { node: NodeId(2), directory: 3, cluster: 5, founder: false });
        assert_eq!((applied.applied.map(|id| id.index), applied.state.cluster), (Some(9), 5));
    }
}
