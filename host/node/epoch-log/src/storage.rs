//! Stores Raft's log, vote, state machine and snapshots in `Table::Log` of the node's store.
//!
//! Entries and votes are synced before they are acknowledged. The state machine usually is not: if a crash rolls it
//! back, Raft applies the lost entries again.

pub(crate) mod files;
mod vote_file;
mod log;
mod machine;
mod retrying;

pub use log::LogStore;
pub use machine::Machine;
pub(super) use machine::{AppliedState, stored_level};
pub use retrying::RetryingStore;
pub use vote_file::forget_vote;
pub(super) use vote_file::{Acknowledged, VoteFile};

use mks_logic::cluster::{Applied, Entry, Refusal};
use mks_logic::model::id::NodeId;
use mks_logic::port::{Durability, Store, StoreError};
use openraft::{AnyError, ErrorSubject, ErrorVerb, StorageError, StorageIOError};
use std::collections::BTreeSet;
use std::io::Cursor;
use std::path::Path;
use std::sync::Arc;

openraft::declare_raft_types!(
    /// The openraft types of the epoch log: an entry, and the result of applying it.
    pub TypeConfig:
        D = Entry,
        R = Result<Applied, Refusal>,
        SnapshotData = Cursor<Vec<u8>>,
);

/// An entry of openraft's log: a cluster [`Entry`], a change of Raft's membership, or a blank entry.
pub(super) type RaftEntry = openraft::Entry<TypeConfig>;
pub(super) type LogId = openraft::LogId<u64>;
pub(super) type Vote = openraft::Vote<u64>;
pub(super) type Membership = openraft::StoredMembership<u64, openraft::BasicNode>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<u64, openraft::BasicNode>;
type Failure = StorageError<u64>;

/// A cluster state, and the entries that follow it. With a vote, it is all that Raft needs.
#[derive(Clone, Debug, Default)]
pub(super) struct LogCopy {
    pub(super) applied: AppliedState,
    pub(super) entries: Vec<RaftEntry>,
}

impl LogCopy {
    /// `applied`, and the entries after it that the file with the vote in `directory` has.
    pub(super) fn of(applied: AppliedState, directory: &Path) -> Self {
        let entries = applied.applied.and_then(|last| vote_file::entries_after(directory, last));
        Self { applied, entries: entries.unwrap_or_default() }
    }

    pub(super) fn last_log(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.log_id).or(self.applied.applied)
    }

    /// Replaces Raft's whole storage by this copy and `vote`.
    pub(super) fn restore(&self, store: &dyn Store, vote: Vote) -> Result<(), StoreError> {
        let log = log::replacement(self.applied.applied, &self.entries, vote)?;
        store.apply([log, machine::replacement(&self.applied)?].concat(), Durability::Sync)
    }
}

/// The sets of voters, of which there are two while they change.
pub(super) fn voter_sets(membership: &Membership) -> Vec<BTreeSet<NodeId>> {
    membership.membership().get_joint_config().iter().map(|set| set.iter().copied().map(NodeId).collect()).collect()
}

/// The state after all entries in the log of `store` that follow `applied`, committed or not.
pub(super) fn with_later_entries(store: &dyn Store, mut applied: AppliedState) -> Result<AppliedState, StoreError> {
    for entry in log::entries_from(store, applied.applied.map_or(0, |last| last.index + 1))? {
        // A refused entry changes nothing.
        drop(applied.apply(entry));
    }
    Ok(applied)
}

/// Runs a store operation on the blocking pool, so that an fsync does not stall the runtime's few threads.
pub(super) async fn blocking<T: Send + 'static>(
    store: &Arc<dyn Store>,
    operation: impl FnOnce(&dyn Store) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let store = Arc::clone(store);
    tokio::task::spawn_blocking(move || operation(store.as_ref()))
        .await
        .unwrap_or_else(|error| Err(StoreError::Fatal(format!("a store operation did not finish: {error}"))))
}

/// Returns a function that converts a store error to an openraft error. `subject` and `verb` name the failed access.
fn failure(subject: ErrorSubject<u64>, verb: ErrorVerb) -> impl FnOnce(StoreError) -> Failure {
    move |error| StorageIOError::new(subject, verb, AnyError::new(&error)).into()
}
