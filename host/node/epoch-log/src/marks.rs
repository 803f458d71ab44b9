//! Keeps this node's disk marks and those of its peers, by which an old copy of a data directory is refused.
//!
//! [`mks_logic::cluster::MarkKeeper`] has the rules. This module stores what they need in [`Table::Meta`], and shares
//! it among the peer transport, the epoch log and the store.

mod store;

pub use store::MarkedStore;

use bytes::Bytes;
use mks_logic::cluster::{DiskHistory, DiskMark, MarkKeeper, State};
use mks_logic::model::id::NodeId;
use mks_logic::port::{Change, Durability, Store, StoreError, Table};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};

const HISTORY_KEY: &str = "disk-history";
const PEER_MARKS_KEY: &str = "peer-marks";
/// The first byte of both stored values, and of the history in a call.
const FORMAT: u8 = 1;
/// The shortest time between two writes of the peers' marks. A crash loses those that came since the last one.
const SAVE_PAUSE: Duration = Duration::from_millis(100);

/// A mark keeper has refused this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the data directory of {node} is an old copy: {keeper} has seen it store later writes. Either it was restored \
     from a snapshot, or its disk has lost synced data. Using it would bring back values that were overwritten or \
     deleted since. Run `mks node rebuild {}` and start it again, or let a node with an empty data directory and a new \
     id replace {node}",
    .node.0
)]
pub struct OldCopy {
    pub node: NodeId,
    pub keeper: NodeId,
}

/// The disk marks that one node knows.
#[derive(Debug, Default)]
pub struct Marks {
    /// The encoded [`DiskHistory`] of this process. Empty until the store is open.
    shown: OnceLock<Bytes>,
    /// The number of batches that are durable on this node's disk.
    synced: AtomicU64,
    keeper: Mutex<MarkKeeper>,
    keeper_changed: Notify,
    refusal: watch::Sender<Option<OldCopy>>,
    is_removed: watch::Sender<bool>,
}

impl Marks {
    /// Loads the marks, and returns the history of this process. With `accept_old_copy`, no mark keeper will refuse it.
    ///
    /// # Errors
    /// When the store can't be read.
    pub fn load(
        &self,
        store: &dyn Store,
        directory: u128,
        boot_id: u128,
        accept_old_copy: bool,
    ) -> Result<DiskHistory, StoreError> {
        *self.keeper.lock() = read(store, PEER_MARKS_KEY)?;
        // An accepted copy lists no earlier run, so that no mark keeper refuses its later starts either.
        let earlier = if accept_old_copy { DiskHistory::default() } else { read(store, HISTORY_KEY)? };
        let history = earlier.next(directory, boot_id, store::batches(store)?);
        self.shown.get_or_init(|| if accept_old_copy { encode(&history.accepted()) } else { encode(&history) });
        Ok(history)
    }

    /// The encoded history that this process shows with each call.
    #[must_use]
    pub fn shown(&self) -> Option<&Bytes> {
        self.shown.get()
    }

    /// This node's disk mark, for a frame. It covers every durable write that the frame acknowledges.
    #[must_use]
    pub fn synced(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    /// Whether the process that calls as `node` runs on an old copy of a data directory.
    #[must_use]
    pub fn is_old_copy(&self, node: NodeId, history: &DiskHistory) -> bool {
        self.keeper.lock().is_old_copy(node, history)
    }

    /// Remembers the mark in a peer's frame.
    pub fn observe(&self, state: &State, node: NodeId, mark: DiskMark) {
        if self.keeper.lock().observe(state, node, mark) {
            self.keeper_changed.notify_one();
        }
    }

    /// Records that a mark keeper has refused this process, which must now stop.
    pub fn note_refusal(&self, refusal: OldCopy) {
        self.refusal.send_replace(Some(refusal));
    }

    /// A channel that tells when a mark keeper has refused this process.
    #[must_use]
    pub fn refusal(&self) -> watch::Receiver<Option<OldCopy>> {
        self.refusal.subscribe()
    }

    /// Records that a member knows this data directory as that of a removed node.
    pub fn note_removal(&self) {
        self.is_removed.send_replace(true);
    }

    pub(crate) fn removal(&self) -> watch::Receiver<bool> {
        self.is_removed.subscribe()
    }

    /// Stores the peers' marks, so that this node is still a mark keeper after a restart.
    ///
    /// The write has no fsync. That would raise this node's own mark, and two idle nodes would keep each other busy.
    pub async fn save(&self, store: &Arc<dyn Store>) {
        let store = Arc::clone(store);
        let change = put(PEER_MARKS_KEY, &*self.keeper.lock());
        let saved = tokio::task::spawn_blocking(move || store.apply(vec![change], Durability::Os)).await;
        if let Ok(Err(error)) = saved {
            tracing::debug!(%error, "the disk marks of the other nodes were not stored");
        }
    }

    /// Stores the peers' marks whenever they have changed.
    pub async fn save_changes(self: Arc<Self>, store: Arc<dyn Store>) {
        loop {
            self.keeper_changed.notified().await;
            self.save(&store).await;
            tokio::time::sleep(SAVE_PAUSE).await;
        }
    }
}

/// Stores the history of this process for the next one. The next fsync makes it durable.
///
/// # Errors
/// When the store can't write.
pub fn save_history(store: &dyn Store, history: &DiskHistory) -> Result<(), StoreError> {
    store.apply(vec![put(HISTORY_KEY, history)], Durability::Os)
}

/// Decodes a stored value, or the history in a call. `None` if it is damaged or has a later format.
#[must_use]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
}

fn encode(value: &impl Serialize) -> Bytes {
    postcard::to_vec(&(FORMAT, value)).expect("numbers, lists and maps always encode").into()
}

fn put(key: &'static str, value: &impl Serialize) -> Change {
    Change::Put { table: Table::Meta, key: key.into(), value: encode(value) }
}

fn read<T: DeserializeOwned + Default>(store: &dyn Store, key: &str) -> Result<T, StoreError> {
    let Some(bytes) = store.get(Table::Meta, key.as_bytes())? else { return Ok(T::default()) };
    decode(&bytes).ok_or_else(|| StoreError::Corrupt(format!("the entry {key} can't be decoded")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_store::{Engine, Options, open};

    #[test]
    fn a_copy_that_was_accepted_once_is_accepted_at_its_next_start() {
        let disk = open(&Options { engine: Engine::Memory, ..Options::default() }).unwrap();
        let keeper: MarkKeeper = decode(&[1, 1, 2, 7, 8, 0xAD, 2]).expect("node 2 had 301 batches in run 8");
        let is_refused = |(boot_id, accept_old_copy)| {
            let marks = Arc::<Marks>::default();
            let store = MarkedStore::new(Arc::clone(&disk), Arc::clone(&marks)).unwrap();
            if accept_old_copy {
                store.overtake_original(1);
            }
            save_history(&store, &marks.load(&store, 7, boot_id, accept_old_copy).unwrap()).unwrap();
            keeper.is_old_copy(NodeId(2), &decode(marks.shown().unwrap()).unwrap())
        };
        assert_eq!([(8, false), (9, false), (10, true), (11, false)].map(is_refused), [false, true, false, false]);
    }

    /// Later releases must still read these bytes.
    #[test]
    fn the_stored_forms_never_change() {
        let history = DiskHistory::default().next(7, 8, 0).next(7, 9, 300);
        assert_eq!(encode(&history)[..], [1, 7, 9, 2, 0, 0, 8, 0xAC, 2]);
        let keeper: MarkKeeper = decode(&[1, 1, 2, 7, 8, 0xAD, 2]).expect("node 2 had 301 batches in run 8");
        assert!(keeper.is_old_copy(NodeId(2), &history));
    }
}
