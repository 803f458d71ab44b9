//! A store wrapper that retries writes while the disk is full.
//!
//! openraft stops permanently when it can't write its log, and the node then stops too. With this wrapper, Raft on this
//! node only pauses. The other voters continue, and this node catches up when there is free space. Only Raft's storage
//! uses the wrapper.

use bytes::Bytes;
use mks_logic::port::{Batch, Durability, Read, Store, StoreError, StoreStats, Table, Visit};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

/// The pause before a write is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Wraps a store, and retries its writes while the disk is full.
pub struct RetryingStore {
    store: Arc<dyn Store>,
    waits: AtomicBool,
}

impl std::fmt::Debug for RetryingStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PatientStore").field("waits", &self.waits).finish_non_exhaustive()
    }
}

impl RetryingStore {
    /// Wraps `store`. Retries are off at first, so that a starting node reports a full disk immediately.
    #[must_use]
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self { store, waits: AtomicBool::new(false) }
    }

    /// Sets whether writes are retried while the disk is full. Turning retries off fails the blocked writes, so that
    /// the node can stop.
    pub fn set_waiting(&self, waits: bool) {
        self.waits.store(waits, Ordering::Release);
    }
}

impl Read for RetryingStore {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.store.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.store.scan(table, start, end, visit)
    }
}

impl Store for RetryingStore {
    /// Writes `batch` to the store. If the disk is full and retries are enabled, blocks until there is free space.
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        let (mut waited, mut failed) = (false, false);
        loop {
            let error = match self.store.apply(batch.clone(), durability) {
                Ok(()) if waited => {
                    tracing::info!("the store has space again: the epoch log continues");
                    return Ok(());
                }
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            // A disk that has just filled up reports `Io` first, and `Full` only on later writes. So retry once after
            // `Io`.
            let is_full = matches!(error, StoreError::Full(_) | StoreError::MemoryFull(_));
            let is_transient = is_full || (matches!(error, StoreError::Io(_)) && !failed);
            if !is_transient || !self.waits.load(Ordering::Acquire) {
                return Err(error);
            }
            failed = matches!(error, StoreError::Io(_));
            if !failed && !waited {
                waited = true;
                tracing::warn!(%error, "the epoch log of this node waits for space in the store; reads still work");
            }
            sleep(RETRY_PAUSE);
        }
    }

    fn apply_in_reserve(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.store.apply_in_reserve(batch, durability)
    }

    fn note_garbage(&self, bytes: u64) {
        self.store.note_garbage(bytes);
    }

    fn compact(&self) -> u64 {
        self.store.compact()
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        self.store.snapshot()
    }

    fn stats(&self) -> StoreStats {
        self.store.stats()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::port::Change;
    use mks_store::{Engine, Options, open};
    use parking_lot::Mutex;
    use std::thread;

    /// A test store whose writes first return a given list of errors, and then succeed in memory.
    struct Disk {
        memory: Arc<dyn Store>,
        errors: Mutex<Vec<StoreError>>,
    }

    impl Read for Disk {
        fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
            self.memory.get(table, key)
        }

        fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
            self.memory.scan(table, start, end, visit)
        }
    }

    impl Store for Disk {
        fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
            self.errors.lock().pop().map_or_else(|| self.memory.apply(batch, durability), Err)
        }

        fn snapshot(&self) -> Box<dyn Read + Send + '_> {
            self.memory.snapshot()
        }

        fn stats(&self) -> StoreStats {
            self.memory.stats()
        }
    }

    fn failing(errors: &[StoreError]) -> RetryingStore {
        let memory = open(&Options { engine: Engine::Memory, ..Options::default() }).unwrap();
        RetryingStore::new(Arc::new(Disk { memory, errors: Mutex::new(errors.iter().rev().cloned().collect()) }))
    }

    fn entry() -> Batch {
        vec![Change::Put { table: Table::Log, key: "entry".into(), value: "written".into() }]
    }

    fn full() -> StoreError {
        StoreError::Full("no space".into())
    }

    #[test]
    fn a_write_waits_for_free_space() {
        let store = failing(&[StoreError::Io("cut short".into()), full(), full()]);
        assert_eq!(
            store.apply(vec![], Durability::Os),
            Err(StoreError::Io("cut short".into())),
            "a start does not wait"
        );
        store.set_waiting(true);
        store.apply(entry(), Durability::Sync).unwrap();
        assert_eq!(store.get(Table::Log, b"entry").unwrap().as_deref(), Some(&b"written"[..]));
    }

    #[test]
    fn a_permanent_error_is_returned_without_waiting() {
        let errors = ["once", "twice"].map(|why| StoreError::Io(why.into()));
        let store = failing(&[errors[0].clone(), errors[1].clone()]);
        store.set_waiting(true);
        assert_eq!(store.apply(entry(), Durability::Sync), Err(errors[1].clone()));
        let store = failing(&[StoreError::Fatal("gone".into())]);
        store.set_waiting(true);
        assert_eq!(store.apply(entry(), Durability::Sync), Err(StoreError::Fatal("gone".into())));
    }

    #[test]
    fn a_stopping_node_does_not_wait_for_free_space() {
        let store = failing(&vec![full(); 10_000]);
        store.set_waiting(true);
        thread::scope(|scope| {
            let waiting = scope.spawn(|| store.apply(entry(), Durability::Sync));
            store.set_waiting(false);
            assert_eq!(waiting.join().unwrap(), Err(full()));
        });
    }
}
