//! Shares the anti-entropy digests of the stored records between the disk threads.

use mks_logic::index::digest::{DigestTable, HoldsDigests};
use mks_logic::model::id::KeyspaceId;
use parking_lot::Mutex;

/// The anti-entropy digests ([`DigestTable`]) behind a mutex, so that threads can share them. The mutex is never held
/// across a disk access.
#[derive(Debug)]
pub struct SharedDigests(Mutex<DigestTable>);

impl SharedDigests {
    #[must_use]
    pub const fn new(table: DigestTable) -> Self {
        Self(Mutex::new(table))
    }

    /// Sets the keyspaces that the anti-entropy digests cover, each with its largest replication factor.
    pub fn learn(&self, keyspaces: impl IntoIterator<Item = (KeyspaceId, u8)>) {
        self.with_digests(|table| table.set_keyspaces(keyspaces));
    }
}

impl HoldsDigests for SharedDigests {
    fn with_digests<T>(&self, work: impl FnOnce(&mut DigestTable) -> T) -> T {
        work(&mut self.0.lock())
    }
}
