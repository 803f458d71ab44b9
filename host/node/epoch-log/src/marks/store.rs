//! Counts a store's batches in the batches themselves, so that every copy of the disk shows how far it had got.

use super::Marks;
use bytes::Bytes;
use mks_logic::port::{Batch, Change, Durability, EngineMemory, Read, Store, StoreError, StoreStats, Table, Visit};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The number of batches, as eight big-endian bytes in [`Table::Meta`].
const KEY: &[u8] = b"disk-mark";
/// No store writes more batches than this in a millisecond.
const BATCHES_PER_MS_MAX: u64 = 1_000;

/// The number of batches that the store holds.
pub(super) fn batches(store: &dyn Store) -> Result<u64, StoreError> {
    let stored = store.get(Table::Meta, KEY)?.map_or(Ok([0; 8]), |bytes| bytes[..].try_into());
    stored.map(u64::from_be_bytes).map_err(|_| StoreError::Corrupt("the disk mark is not eight bytes".into()))
}

/// A store that adds its number to each batch, and tells [`Marks`] the highest number that is durable.
#[expect(missing_debug_implementations, reason = "a store has none")]
pub struct MarkedStore {
    store: Arc<dyn Store>,
    marks: Arc<Marks>,
    /// Held while a batch is written, so that the numbers reach the engine in order. An fsync does not hold it.
    order: Mutex<()>,
    written: AtomicU64,
}

impl MarkedStore {
    /// # Errors
    /// When the store can't be read.
    pub fn new(store: Arc<dyn Store>, marks: Arc<Marks>) -> Result<Self, StoreError> {
        Ok(Self { written: batches(&*store)?.into(), store, marks, order: Mutex::default() })
    }

    /// Raises the number of the next batch above every number that an original of this store has reached by `unix_ms`.
    pub fn overtake_original(&self, unix_ms: u64) {
        self.written.fetch_max(unix_ms.saturating_mul(BATCHES_PER_MS_MAX), Ordering::AcqRel);
    }

    fn commit(
        &self,
        mut batch: Batch,
        durability: Durability,
        write: impl FnOnce(Batch) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        if !batch.is_empty() {
            let _order = self.order.lock();
            let number = self.written.load(Ordering::Acquire) + 1;
            let value = Bytes::copy_from_slice(&number.to_be_bytes());
            batch.push(Change::Put { table: Table::Meta, key: Bytes::from_static(KEY), value });
            write(batch)?;
            self.written.store(number, Ordering::Release);
        }
        if durability == Durability::Sync {
            let covered = self.written.load(Ordering::Acquire);
            self.store.apply(Batch::new(), Durability::Sync)?;
            self.marks.synced.fetch_max(covered, Ordering::AcqRel);
        }
        Ok(())
    }
}

impl Read for MarkedStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.store.scan(table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.store.scan_back(table, start, end, visit)
    }
}

impl Store for MarkedStore {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.commit(batch, durability, |batch| self.store.apply(batch, Durability::Os))
    }

    fn apply_in_reserve(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.commit(batch, durability, |batch| self.store.apply_in_reserve(batch, Durability::Os))
    }

    fn note_garbage(&self, bytes: u64) {
        self.store.note_garbage(bytes);
    }

    fn compact(&self) -> u64 {
        self.store.compact()
    }

    fn set_background_percent(&self, percent: u8) {
        self.store.set_background_percent(percent);
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        self.store.snapshot()
    }

    fn upgrade_format(&self) -> Result<(), StoreError> {
        self.store.upgrade_format()
    }

    fn memory(&self) -> Option<EngineMemory> {
        self.store.memory()
    }

    fn find_damage(&self, goes_on: &dyn Fn() -> bool) -> Option<String> {
        self.store.find_damage(goes_on)
    }

    fn stats(&self) -> StoreStats {
        self.store.stats()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_store::{Engine, Options, open};

    #[test]
    fn peers_hear_only_of_the_batches_that_are_durable() {
        let (inner, marks) =
            (open(&Options { engine: Engine::Memory, ..Options::default() }).unwrap(), Arc::<Marks>::default());
        let store = MarkedStore::new(Arc::clone(&inner), Arc::clone(&marks)).unwrap();
        let batch = || vec![Change::Put { table: Table::Records, key: "k".into(), value: "v".into() }];
        store.apply(batch(), Durability::Sync).unwrap();
        store.apply(batch(), Durability::Os).unwrap();
        assert_eq!(inner.get(Table::Meta, b"disk-mark").unwrap().unwrap()[..], [0, 0, 0, 0, 0, 0, 0, 2]);
        assert_eq!(marks.synced(), 1);
        MarkedStore::new(inner, Arc::clone(&marks)).unwrap().apply(Batch::new(), Durability::Sync).unwrap();
        assert_eq!(marks.synced(), 2);
    }
}
