//! Property tests and benchmarks for storage engines, on an in-memory disk that simulates power cuts.

use super::{Broken, CallStat, Options, Passed, PluginStats, median};
use crate::storage::engine_plugin::StorageEngine;
use crate::storage::running_engine::RunningEngine;
use bytes::Bytes;
use mks_laws::{Disk, DiskError, Failure, check_engine};
use mks_logic::port::{Change, FileError, Files, FreeSpace, KeyRange, Location, PluginEngine as _, StoreError, Table};
use std::sync::Arc;
use std::time::Duration;

/// A key that sorts after every key that the storage engine tests generate.
const END: &[u8] = &[0xff; 16];
/// The limits of one call of a scan. They are small, so that a scan needs several calls.
const PAGE_BYTES: u32 = 1 << 10;
const PAGE_KEYS: u32 = 3;
/// The engine may change its format before this step of its maintenance, which is in the middle of most histories.
const UPGRADE_AT_STEP: u32 = 2;
/// The number of entries in a benchmark batch.
const BATCH: usize = 100;
const VALUE_BYTES: usize = 100;

/// Property-tests a storage engine: searches for a sequence of operations in which the engine violates its contract.
///
/// # Errors
/// The smallest counterexample that was found.
pub fn engine(engine: &StorageEngine, options: &Options) -> Result<Passed, Box<Broken>> {
    let tested = |disk: &Disk| {
        let running = open(engine, disk).map_err(text)?;
        Ok(TestedEngine { running, files: SimulatedFiles(disk.clone()), memory_bytes: engine.memory_bytes(), steps: 0 })
    };
    check_engine(&tested, options)
}

/// Benchmarks a storage engine on an in-memory disk. Each kind of call runs for about the duration `each`.
///
/// # Errors
/// Fails if a plugin call fails.
pub fn measure_engine(engine: &StorageEngine, each: Duration) -> Result<PluginStats, String> {
    let disk = Disk::default();
    let mut running = open(engine, &disk).map_err(text)?;
    let table = Table::Records;
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    let mut n = 0_u64;
    let mut write = || {
        let mut put = || {
            n = (n + 1) % 10_000;
            Change::Put { table, key: Bytes::copy_from_slice(&n.to_be_bytes()), value: value.clone() }
        };
        let batch: Vec<Change> = (0..BATCH).map(|_| put()).collect();
        running.write(&batch).map_err(text)?;
        disk.run_requested_sync();
        running.maintain(FreeSpace::Enough).map_err(text)
    };
    let written = median(each, &mut write)? / BATCH as u64;
    let read = median(each, || running.get(None, table, &1_u64.to_be_bytes()).map_err(text))?;
    let calls = vec![
        CallStat { call: "each of 100 writes of 100 bytes", median_ns: written },
        CallStat { call: "one read", median_ns: read },
    ];
    Ok(PluginStats { calls, memory_bytes: running.memory_bytes() })
}

fn open(engine: &StorageEngine, disk: &Disk) -> Result<RunningEngine, StoreError> {
    disk.restart();
    engine.open(Arc::new(SimulatedFiles(disk.clone())), disk.names().is_ok_and(|names| names.is_empty()))
}

fn text(error: StoreError) -> String {
    error.to_string()
}

fn whole_table(table: u8) -> KeyRange {
    KeyRange { table: Table::ALL[usize::from(table)], start: Vec::new(), end: END.to_vec() }
}

type Entry = (Vec<u8>, Vec<u8>);

/// An engine under test. The answers of its optional exports must agree with its own reads.
struct TestedEngine {
    running: RunningEngine,
    files: SimulatedFiles,
    memory_bytes: u64,
    /// The number of calls of `maintain`.
    steps: u32,
}

impl TestedEngine {
    fn check_location(&self, location: Option<&Location>, value: Option<&[u8]>) -> Result<(), String> {
        match (location, value) {
            (None, None) => Ok(()),
            (Some(at), Some(value)) if at.file.is_empty() || at.read(&self.files).as_deref() == Some(value) => Ok(()),
            (Some(at), Some(_)) => {
                Err(format!("`locate` returns {at:?}, but the bytes or the checksum there are wrong"))
            }
            (Some(_), None) => Err("`locate` finds a key that does not exist".into()),
            (None, Some(_)) => Err("`locate` misses a key".into()),
        }
    }

    /// Compares the locations in a table with `entries`, which are in the order of the scan.
    fn check_locations(&mut self, view: u32, table: u8, is_reverse: bool, entries: &[Entry]) -> Result<(), String> {
        let differs =
            || format!("`locate-range` and `scan` return different keys in table {table} (reverse: {is_reverse})");
        let mut range = whole_table(table);
        let mut entries = entries.iter();
        loop {
            let page = self.running.locate_range(view, &range, is_reverse, PAGE_KEYS).map_err(text)?;
            for (key, location) in page.keys.names().zip(&page.locations) {
                let (_, value) = entries.next().filter(|(expected, _)| expected == key).ok_or_else(differs)?;
                self.check_location(Some(location), Some(value))?;
                let single = self.running.locate(Some(view), range.table, key).map_err(text)?;
                self.check_location(single.as_ref(), Some(value))?;
                range.skip(key, is_reverse);
            }
            if page.is_last || range.start >= range.end {
                return entries.next().map_or(Ok(()), |_| Err(differs()));
            }
        }
    }

    /// Fails if the engine's figures would make a node refuse the keys of a test, or warn too late.
    fn check_memory(&mut self) -> Result<(), String> {
        let Some(memory) = self.running.stats().map_err(text)?.memory else { return Ok(()) };
        if memory.used_bytes < memory.limit_bytes && memory.limit_bytes <= self.memory_bytes {
            return Ok(());
        }
        Err(format!(
            "it reports {memory:?} for a few keys. Its use must be below its limit, and that limit must not exceed \
             the {} bytes of memory that it was given",
            self.memory_bytes
        ))
    }
}

impl mks_laws::Engine for TestedEngine {
    fn write(&mut self, batch: &[mks_laws::Change]) -> Result<(), Failure> {
        let table = |table: u8| Table::ALL[usize::from(table)];
        let change = |change: mks_laws::Change| match change {
            mks_laws::Change::Put { table: of, key, value } => {
                Change::Put { table: table(of), key: key.into(), value: value.into() }
            }
            mks_laws::Change::Delete { table: of, key } => Change::Delete { table: table(of), key: key.into() },
            mks_laws::Change::DeleteRange { table: of, start, end } => {
                Change::DeleteRange { table: table(of), start: start.into(), end: end.into() }
            }
        };
        let batch: Vec<Change> = batch.iter().cloned().map(change).collect();
        self.running.write(&batch).map_err(|error| match error {
            StoreError::Full(_) | StoreError::MemoryFull(_) => Failure::Full,
            other => Failure::Other(other.to_string()),
        })
    }

    fn get(&mut self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let table = Table::ALL[usize::from(table)];
        let value = self.running.get(None, table, key).map_err(text)?;
        if self.running.has_locator() {
            let location = self.running.locate(None, table, key).map_err(text)?;
            self.check_location(location.as_ref(), value.as_deref())?;
        }
        Ok(value.map(Vec::from))
    }

    fn open_view(&mut self) -> Result<u32, String> {
        self.running.open_view().map_err(text)
    }

    fn scan(&mut self, view: u32, table: u8) -> Result<Vec<Entry>, String> {
        let mut found = Vec::new();
        let mut range = whole_table(table);
        loop {
            let page = self.running.page(view, &range, PAGE_BYTES).map_err(text)?;
            found.extend(page.rows.names().zip(page.rows.iter()).map(|(key, value)| (key.to_vec(), value.to_vec())));
            match page.rows.names().last() {
                Some(last) if !page.is_last => range.skip(last, false),
                _ => break,
            }
        }
        if self.running.has_locator() {
            for is_reverse in [false, true] {
                self.check_locations(view, table, is_reverse, &found)?;
                found.reverse();
            }
        }
        Ok(found)
    }

    fn close_view(&mut self, view: u32) {
        self.running.close_view(view);
    }

    fn maintain(&mut self) -> Result<(), String> {
        self.steps += 1;
        if self.steps == UPGRADE_AT_STEP {
            self.running.upgrade_format().map_err(text)?;
        }
        self.files.0.run_requested_sync();
        self.running.maintain(FreeSpace::Enough).map_err(text)?;
        self.check_memory()
    }
}

/// Adapts the simulated disk of the property tests to the file interface of storage engine plugins.
struct SimulatedFiles(Disk);

fn file_error(error: DiskError) -> FileError {
    match error {
        DiskError::NotFound => FileError::NotFound,
        DiskError::Exists => FileError::Exists,
        DiskError::Full => FileError::Full,
    }
}

impl Files for SimulatedFiles {
    fn names(&self) -> Result<Vec<String>, FileError> {
        self.0.names().map_err(file_error)
    }

    fn create(&self, name: &str) -> Result<(), FileError> {
        self.0.create(name).map_err(file_error)
    }

    fn length(&self, name: &str) -> Result<u64, FileError> {
        self.0.length(name).map_err(file_error)
    }

    fn read(&self, name: &str, offset: u64, length: u32) -> Result<Vec<u8>, FileError> {
        self.0.read(name, offset, length).map_err(file_error)
    }

    fn append(&self, name: &str, bytes: &[u8]) -> Result<(), FileError> {
        self.0.append(name, bytes).map_err(file_error)
    }

    fn cut(&self, name: &str, length: u64) -> Result<(), FileError> {
        self.0.cut(name, length).map_err(file_error)
    }

    fn rename(&self, name: &str, to: &str) -> Result<(), FileError> {
        self.0.rename(name, to).map_err(file_error)
    }

    fn remove(&self, name: &str) -> Result<(), FileError> {
        self.0.remove(name).map_err(file_error)
    }

    fn sync(&self, name: &str) -> Result<(), FileError> {
        self.0.sync(name).map_err(file_error)
    }

    fn sync_names(&self) -> Result<(), FileError> {
        self.0.sync_names().map_err(file_error)
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8], is_background: bool) -> Result<(), FileError> {
        let write = if is_background { Disk::write_in_background } else { Disk::write_at };
        write(&self.0, name, offset, bytes).map_err(file_error)
    }

    fn sync_later(&self) {
        self.0.sync_later();
    }

    fn sync_ticket(&self) -> u64 {
        self.0.sync_ticket()
    }

    fn synced(&self) -> u64 {
        self.0.synced()
    }

    fn prefetch(&self, _: &str, _: u64, _: u32) {}
}
