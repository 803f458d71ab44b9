//! Runs storage engines natively on an in-memory disk, for tests.

use crate::bindings::storage_engine::exports::my_key_store::storage_engine::engine::Config;
use crate::engine::{self, Batch, Change, Failure, Figures, FileError, Files, Range, Running, StorageEngine, rows};
use crate::engine::{IndexedEngine, Location, MemoryUse};
use mks_laws::{Broken, Disk, DiskError, Engine, Options, Passed, TABLES, check_engine as check};
use std::rc::Rc;

/// The memory limit passed to the engine under test.
const MEMORY_BYTES: u64 = 256 << 20;
/// The size limit of one scan call's result. It is small so that a test's scan needs several calls.
const PAGE_BYTES: u32 = 200;
/// Number of bytes that the storage engine under test should move in one maintenance step, such as a compaction step.
/// It is small so that maintenance takes several steps.
const SLICE_BYTES: u32 = 400;
/// The number of keys that one call locates. It is small so that a test's scan needs several calls.
const PAGE_KEYS: u32 = 3;

/// A key and its value.
pub type Entry = (Vec<u8>, Vec<u8>);

/// An open storage engine that a test can call as a node would.
#[derive(Debug)]
pub struct Opened<E: StorageEngine> {
    running: Running<E>,
    disk: Disk,
}

/// Searches random test histories for a case in which a storage engine violates a law, such as crash safety.
///
/// `settings` are the engine's options. Choose small sizes, so that a few kilobytes of data trigger work such as
/// compaction.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_engine<E: StorageEngine>(settings: &[(&str, &str)], options: &Options) -> Result<Passed, Box<Broken>> {
    check(&|disk| Opened::<E>::open(disk, settings).map_err(failure_message), options)
}

/// Asserts that a storage engine passes [`check_engine`] with the default [`Options`].
///
/// # Panics
/// If the engine violates a law. The message shows the smallest counterexample found.
#[track_caller]
pub fn assert_engine<E: StorageEngine>(settings: &[(&str, &str)]) {
    if let Err(broken) = check_engine::<E>(settings, &Options::default()) {
        panic!("{broken}");
    }
}

/// Like [`check_engine`], and also compares the bytes at each location with the engine's own reads. Only `mks plugin
/// check` verifies the checksums of locations.
///
/// # Errors
/// The smallest counterexample found.
pub fn check_indexed_engine<E: IndexedEngine>(
    settings: &[(&str, &str)],
    options: &Options,
) -> Result<Passed, Box<Broken>> {
    check(&|disk| Opened::<E>::open(disk, settings).map(Locating).map_err(failure_message), options)
}

/// Asserts that a storage engine passes [`check_indexed_engine`] with the default [`Options`].
///
/// # Panics
/// If the engine violates a law. The message shows the smallest counterexample found.
#[track_caller]
pub fn assert_indexed_engine<E: IndexedEngine>(settings: &[(&str, &str)]) {
    if let Err(broken) = check_indexed_engine::<E>(settings, &Options::default()) {
        panic!("{broken}");
    }
}

fn failure_message(failure: Failure) -> String {
    format!("{failure:?}")
}

impl<E: StorageEngine> Opened<E> {
    /// Opens the store on `disk`, or creates a store if the disk is empty.
    ///
    /// # Errors
    /// If an option is unknown, or the engine fails to open.
    pub fn open(disk: &Disk, options: &[(&str, &str)]) -> Result<Self, Failure> {
        Self::open_with_memory(disk, options, MEMORY_BYTES)
    }

    /// Like [`Self::open`], and tells the engine that it has `memory_bytes` of memory.
    ///
    /// # Errors
    /// If an option is unknown, or the engine fails to open.
    pub fn open_with_memory(disk: &Disk, options: &[(&str, &str)], memory_bytes: u64) -> Result<Self, Failure> {
        disk.restart();
        let options = crate::adapter::owned(options);
        let is_new = Files::names(disk)?.is_empty();
        let config = Config { options, memory_bytes, tables: TABLES, is_new };
        Ok(Self { running: Running::open(config, Rc::new(disk.clone()))?, disk: disk.clone() })
    }

    /// Applies a batch of puts and deletes atomically.
    ///
    /// # Errors
    /// Any error of [`StorageEngine::write`].
    pub fn write(&mut self, batch: &[Change<'_>]) -> Result<(), Failure> {
        self.running.write(batch.iter().copied().collect::<Batch>().0)
    }

    /// Returns the value of a key in the snapshot `view`, or the current value if `view` is `None`.
    ///
    /// # Errors
    /// Any error of [`StorageEngine::get`].
    pub fn get(&mut self, view: Option<u32>, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, Failure> {
        self.running.get(view, table, key)
    }

    /// Opens a snapshot of all tables and returns its id.
    pub fn open_view(&mut self) -> u32 {
        self.running.open_view()
    }

    /// Returns all entries of a key range. It calls the engine repeatedly, for one page of entries at a time.
    ///
    /// # Errors
    /// Any error of [`StorageEngine::scan`].
    ///
    /// # Panics
    /// If a page other than the last is empty.
    pub fn scan(&mut self, view: u32, range: Range<'_>) -> Result<Vec<Entry>, Failure> {
        let (mut found, mut start) = (Vec::<Entry>::new(), range.start.to_vec());
        loop {
            let page = self.running.scan(view, Range { start: &start, ..range }, PAGE_BYTES)?;
            let entries = rows(&page.keys, &page.key_ends).zip(rows(&page.values, &page.ends));
            found.extend(entries.map(|(key, value)| (key.to_vec(), value.to_vec())));
            if page.is_last {
                return Ok(found);
            }
            assert!(!page.ends.is_empty(), "a page that is not the last one has an entry");
            start = found.last().map(|(key, _)| [&key[..], &[0]].concat()).unwrap_or_default();
        }
    }

    /// Releases the snapshot with the id `view`.
    pub fn close_view(&mut self, view: u32) {
        self.running.close_view(view);
    }

    /// Returns the engine's statistics.
    #[must_use]
    pub fn figures(&self) -> Figures {
        self.running.figures()
    }

    /// Runs one step of background work, after the sync that the engine may have asked for. Returns
    /// true if more work remains.
    ///
    /// # Errors
    /// Any error of [`StorageEngine::maintain`].
    pub fn maintain(&mut self, bytes: u32, is_urgent: bool) -> Result<bool, Failure> {
        self.disk.run_requested_sync();
        self.running.maintain(bytes, is_urgent)
    }
}

impl<E: IndexedEngine> Opened<E> {
    /// Returns where the value of a key lies, in the snapshot `view` or now.
    pub fn locate(&mut self, view: Option<u32>, table: u8, key: &[u8]) -> Option<Location> {
        self.running.locate(view, table, key)
    }

    /// Returns how close the engine is to refusing new keys.
    #[must_use]
    pub fn memory(&self) -> MemoryUse {
        self.running.memory()
    }

    /// Allows the engine to change its file format.
    ///
    /// # Errors
    /// Any error of [`IndexedEngine::upgrade`].
    pub fn upgrade(&mut self) -> Result<(), Failure> {
        self.running.upgrade()
    }

    /// Returns true if a node would get `value` from `location`, or would ask the engine.
    fn holds(&self, location: &Location, value: &[u8]) -> bool {
        let Location { file, offset, length, .. } = location;
        file.is_empty() || self.disk.read(file, *offset, *length).is_ok_and(|bytes| bytes == value)
    }

    /// Returns true if the pages of `locate_range` hold exactly `entries`, which are in the order of the scan.
    fn locates(&mut self, view: u32, table: u8, is_reverse: bool, entries: &[Entry]) -> bool {
        let (mut start, mut end) = (Vec::new(), vec![0xff; 16]);
        let mut entries = entries.iter();
        loop {
            let range = Range { table, start: &start, end: Some(&end) };
            let Ok(page) = self.running.locate_range(view, range, is_reverse, PAGE_KEYS) else { return false };
            for (key, location) in rows(&page.keys, &page.key_ends).zip(&page.locations) {
                if !entries.next().is_some_and(|(expected, value)| expected == key && self.holds(location, value)) {
                    return false;
                }
                if is_reverse { end = key.to_vec() } else { start = [key, &[0]].concat() }
            }
            if page.is_last {
                return entries.next().is_none();
            }
        }
    }
}

/// An engine under test whose reads are compared with its locations.
struct Locating<E: IndexedEngine>(Opened<E>);

impl<E: IndexedEngine> Engine for Locating<E> {
    fn write(&mut self, batch: &[mks_laws::Change]) -> Result<(), mks_laws::Failure> {
        Engine::write(&mut self.0, batch)
    }

    fn get(&mut self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        match (Engine::get(&mut self.0, table, key)?, self.0.locate(None, table, key)) {
            (None, None) => Ok(None),
            (Some(value), Some(location)) if self.0.holds(&location, &value) => Ok(Some(value)),
            (_, location) => Err(format!("`locate` gives {location:?}, which differs from `get`")),
        }
    }

    fn open_view(&mut self) -> Result<u32, String> {
        Ok(self.0.open_view())
    }

    fn scan(&mut self, view: u32, table: u8) -> Result<Vec<Entry>, String> {
        let mut entries = Engine::scan(&mut self.0, view, table)?;
        for is_reverse in [false, true] {
            if !self.0.locates(view, table, is_reverse, &entries) {
                return Err(format!("`locate_range` differs from `scan` in table {table} (is_reverse: {is_reverse})"));
            }
            entries.reverse();
        }
        Ok(entries)
    }

    fn close_view(&mut self, view: u32) {
        self.0.close_view(view);
    }

    fn maintain(&mut self) -> Result<(), String> {
        Engine::maintain(&mut self.0)
    }
}

impl<E: StorageEngine> Engine for Opened<E> {
    fn write(&mut self, batch: &[mks_laws::Change]) -> Result<(), mks_laws::Failure> {
        let changes = batch.iter().map(|change| match *change {
            mks_laws::Change::Put { table, ref key, ref value } => Change::Put { table, key, value },
            mks_laws::Change::Delete { table, ref key } => Change::Delete { table, key },
            mks_laws::Change::DeleteRange { table, ref start, ref end } => Change::DeleteRange { table, start, end },
        });
        let batch: Vec<Change<'_>> = changes.collect();
        Opened::write(self, &batch).map_err(|failure| match failure {
            Failure::Full(_) => mks_laws::Failure::Full,
            other => mks_laws::Failure::Other(failure_message(other)),
        })
    }

    fn get(&mut self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        Opened::get(self, None, table, key).map_err(failure_message)
    }

    fn open_view(&mut self) -> Result<u32, String> {
        Ok(Opened::open_view(self))
    }

    fn scan(&mut self, view: u32, table: u8) -> Result<Vec<(Vec<u8>, Vec<u8>)>, String> {
        Opened::scan(self, view, Range { table, start: &[], end: None }).map_err(failure_message)
    }

    fn close_view(&mut self, view: u32) {
        Opened::close_view(self, view);
    }

    fn maintain(&mut self) -> Result<(), String> {
        Opened::maintain(self, SLICE_BYTES, false).map(drop).map_err(failure_message)
    }
}

impl From<DiskError> for FileError {
    fn from(error: DiskError) -> Self {
        match error {
            DiskError::NotFound => Self::NotFound,
            DiskError::Exists => Self::Exists,
            DiskError::Full => Self::Full,
        }
    }
}

impl engine::Files for Disk {
    fn names(&self) -> Result<Vec<String>, FileError> {
        Ok(Disk::names(self)?)
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        Ok(Disk::create(self, name)?)
    }

    fn length(&self, name: &str) -> Result<u64, FileError> {
        Ok(Disk::length(self, name)?)
    }

    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError> {
        Ok(Disk::read(self, name, offset, length)?)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        Ok(Disk::append(self, name, bytes)?)
    }

    fn cut(&self, name: &str, length: u64) -> Result<(), FileError> {
        Ok(Disk::cut(self, name, length)?)
    }

    fn rename(&self, name: &str, to: &str) -> Result<(), FileError> {
        Ok(Disk::rename(self, name, to)?)
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        Ok(Disk::remove(self, name)?)
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        Ok(Disk::sync(self, name)?)
    }

    fn sync_names(&self) -> Result<(), FileError> {
        Ok(Disk::sync_names(self)?)
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        Ok(Disk::write_at(self, name, offset, bytes)?)
    }

    fn write_in_background(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        Ok(Disk::write_in_background(self, name, offset, bytes)?)
    }

    fn sync_later(&self) {
        Disk::sync_later(self);
    }

    fn sync_ticket(&self) -> u64 {
        Disk::sync_ticket(self)
    }

    fn synced(&self) -> u64 {
        Disk::synced(self)
    }
}
