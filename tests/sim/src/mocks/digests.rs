//! Holds the hashes of stored records (digests) that a simulated node compares in anti-entropy.

use mks_logic::index::digest::{DigestTable, HoldsDigests};
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::{Store, StoreError};
use parking_lot::Mutex;

/// A node's table of anti-entropy hashes, behind a mutex.
#[derive(Debug, Default)]
pub struct SharedDigests(Mutex<DigestTable>);

impl SharedDigests {
    /// Loads the anti-entropy hashes from `store`, as a real node does at every start.
    ///
    /// # Errors
    /// If the store fails to read or write.
    pub fn open(store: &dyn Store, keyspaces: impl IntoIterator<Item = (KeyspaceId, u8)>) -> Result<Self, StoreError> {
        DigestTable::open(store, keyspaces).map(|table| Self(Mutex::new(table)))
    }

    /// Updates each keyspace's replication factor. The node keeps separate anti-entropy hashes for each factor.
    pub fn set_replication(&self, keyspaces: impl IntoIterator<Item = (KeyspaceId, u8)>) {
        self.with_digests(|table| table.set_keyspaces(keyspaces));
    }
}

impl HoldsDigests for SharedDigests {
    fn with_digests<T>(&self, work: impl FnOnce(&mut DigestTable) -> T) -> T {
        work(&mut self.0.lock())
    }
}
