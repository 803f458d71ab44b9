//! Keeps the identity, the cluster state and the entries after it in two equal files outside the store.
//!
//! A node whose store is damaged learns from them who it is, and where its peers are. They may lag behind the store.

use super::Identity;
use crate::codec::{decode, encode};
use crate::storage::files;
use crate::storage::{AppliedState, LogCopy, LogId, Machine};
use mks_logic::cluster::State;
use mks_logic::port::Store;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILES: [&str; 2] = ["member", "member.copy"];

/// Reads the first intact file in `directory`.
pub(crate) fn read(directory: &Path) -> Option<(Identity, LogCopy)> {
    FILES.into_iter().find_map(|name| {
        let (identity, applied, entries): (_, Vec<u8>, _) =
            decode("member", &files::read(&directory.join(name))?).ok()?;
        Some((identity, LogCopy { applied: AppliedState::decode(&applied).ok()?, entries }))
    })
}

/// The cluster state that a data directory has outside its store.
#[must_use]
pub fn stored_state(directory: &Path) -> Option<Arc<State>> {
    read(directory).map(|(_, copy)| copy.applied.state)
}

#[derive(Debug)]
pub(crate) struct MemberFile {
    directory: PathBuf,
    /// The last applied entry and the last entry in the files. Held while they are written.
    written: Mutex<[Option<LogId>; 2]>,
}

impl MemberFile {
    pub(crate) const fn new(directory: PathBuf) -> Self {
        Self { directory, written: Mutex::new([None; 2]) }
    }

    /// Stores the log as it is now, unless it is of another data directory. Blocks the calling thread.
    pub(crate) fn write(&self, identity: &Identity, machine: &Machine, store: &dyn Store) -> anyhow::Result<()> {
        let mut written = self.written.lock();
        let copy = LogCopy::of(machine, store)?;
        let ends = [copy.applied.applied, copy.last_log()];
        let member = copy.applied.state.members.get(&identity.node);
        if ends != *written && member.is_some_and(|member| member.directory == identity.directory) {
            let content = encode("member", &(identity, copy.applied.encode()?, copy.entries))?;
            FILES.into_iter().try_for_each(|name| files::replace(&self.directory.join(name), &content))?;
            *written = ends;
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
        // Node 2 with the directory 3 in cluster 5, a state of level 8 that includes entry 9, and no later entry.
        let stored = [7, 2, 3, 5, 0, 10, 8, 8, 1, 1, 1, 9, 0, 0, 0, 5, 0];
        files::replace(&directory.path().join(FILES[1]), &stored).unwrap();
        std::fs::write(directory.path().join(FILES[0]), [&[0; 8][..], &stored].concat()).unwrap();
        let (identity, LogCopy { applied, .. }) = read(directory.path()).unwrap();
        assert_eq!(identity, Identity { node: NodeId(2), directory: 3, cluster: 5, founder: false });
        assert_eq!((applied.applied.map(|id| id.index), applied.state.cluster), (Some(9), 5));
    }
}
