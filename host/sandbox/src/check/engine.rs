//! Property tests and benchmarks for storage engines, on an in-memory disk that simulates power cuts.

use super::{Broken, CallStat, Options, Passed, PluginStats, median};
use crate::storage::engine_plugin::{RunningEngine, StorageEngine};
use bytes::Bytes;
use mks_laws::{Disk, DiskError, Failure, check_engine};
use mks_logic::port::{Change, FileError, Files, FreeSpace, PluginEngine as _, StoreError, Table};
use std::sync::Arc;
use std::time::Duration;

/// A key that sorts after every key that the storage engine tests generate.
const END: &[u8] = &[0xff; 16];
/// The number of entries in a benchmark batch.
const BATCH: usize = 100;
const VALUE_BYTES: usize = 100;

/// Property-tests a storage engine: searches for a sequence of operations in which the engine violates its contract.
///
/// # Errors
/// The smallest counterexample that was found.
pub fn engine(engine: &StorageEngine, options: &Options) -> Result<Passed, Box<Broken>> {
    check_engine(&|disk| open(engine, disk).map(TestedEngine).map_err(|error| error.to_string()), options)
}

/// Benchmarks a storage engine on an in-memory disk. Each kind of call runs for about the duration `each`.
///
/// # Errors
/// Fails if a plugin call fails.
pub fn measure_engine(engine: &StorageEngine, each: Duration) -> Result<PluginStats, String> {
    let text = |error: StoreError| error.to_string();
    let mut running = open(engine, &Disk::default()).map_err(text)?;
    let table = Table::Records;
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    let mut n = 0_u64;
    let mut write = || {
        let mut put = || {
            n = (n + 1) % 10_000;
            Change::Put { table, key: Bytes::copy_from_slice(&n.to_be_bytes()), value: value.clone() }
        };
        let batch: Vec<Change> = (0..BATCH).map(|_| put()).collect();
        running.write(&batch).and_then(|()| running.maintain(FreeSpace::Enough)).map_err(text)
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
    engine.open(Arc::new(SimulatedFiles(disk.clone())), disk.names().is_ok_and(|names| names.is_empty()))
}

struct TestedEngine(RunningEngine);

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
        self.0.write(&batch).map_err(|error| match error {
            StoreError::Full(_) => Failure::Full,
            other => Failure::Other(other.to_string()),
        })
    }

    fn get(&mut self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, String> {
        let value = self.0.get(None, Table::ALL[usize::from(table)], key);
        value.map(|value| value.map(Vec::from)).map_err(|error| error.to_string())
    }

    fn open_view(&mut self) -> Result<u32, String> {
        self.0.open_view().map_err(|error| error.to_string())
    }

    fn scan(&mut self, view: u32, table: u8) -> Result<Vec<(Vec<u8>, Vec<u8>)>, String> {
        let mut found = Vec::new();
        let mut start = Vec::new();
        loop {
            let page = self.0.page(view, Table::ALL[usize::from(table)], &start, END);
            let page = page.map_err(|error| error.to_string())?;
            found.extend(page.rows.names().zip(page.rows.iter()).map(|(key, value)| (key.to_vec(), value.to_vec())));
            match page.rows.names().last() {
                Some(last) if !page.is_last => start = [last, &[0]].concat(),
                _ => return Ok(found),
            }
        }
    }

    fn close_view(&mut self, view: u32) {
        self.0.close_view(view);
    }

    fn maintain(&mut self) -> Result<(), String> {
        self.0.maintain(FreeSpace::Enough).map(drop).map_err(|error| error.to_string())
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
}
