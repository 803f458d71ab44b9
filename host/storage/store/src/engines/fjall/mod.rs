//! The storage engine based on fjall, an LSM tree library in Rust. Each table of the store is one fjall keyspace.
//!
//! This module works around these properties of fjall:
//! - A reader without a snapshot can see half of a write batch. So every read here takes a snapshot.
//! - During a flush or compaction, even a new snapshot can contain half of a batch. So the store takes its snapshots
//!   between two batches.
//! - After a failed write, fsync or background task, fjall is unusable. The store then stops. It also stops if one of
//!   this module's threads fails.
//! - fjall misreads damaged journals and manifests, and then deletes data: see [`journal`] and [`manifests`].
//! - fjall panics on some corrupt files. This module reports a panic during an open or a read as corruption.
//! - fjall stalls writers abruptly. They sleep in steps of 100 ms while a keyspace has 4 full memtables, and spin while
//!   level 0 has 20 or more sorted runs. [`backlog`] throttles them before either happens.
//! - Writers block while fjall syncs its journal before each flush: see [`journal_sync`].
//! - fjall writes and deletes SSTables in bursts of I/O, and may leave level 0 full: see [`maintenance`].
//! - fjall deletes a journal only after all keyspaces have flushed the journal's entries. So a limit on the total size
//!   of the journals forces idle keyspaces to flush.
//! - fjall compacts and deletes files only in response to writes: see [`rewrite`].
//! - fjall does not fsync the directories of new keyspaces, so this module does.
//! - fjall frees dead values in blob files only within large compactions: see [`blobs`].
//! - fjall does not check the length of a value in a blob file: see [`values`].
//! - fjall does not fsync the directory of a new blob file. This module assumes that the file's own fsync covers its
//!   name, as on ext4, XFS and Btrfs.

mod levels;
mod values;
mod blobs;
mod merge_step;
mod race;
mod manifests;
mod journal;
mod journal_sync;
mod write_back;
mod compactor;
mod maintenance;
mod filter;
mod backlog;
mod rewrite;
mod remains;

pub(crate) use remains::Remains;

use super::effects::{Effects, collapse};
use super::failure::BackgroundFailure;
use crate::engine::compaction::{Compaction, TableUsage};
use crate::engine::{self, Engine, OpenMode};
use crate::files;
use crate::options::Options;
use bytes::Bytes;
use fjall::config::{CompressionPolicy, PartitioningPolicy};
use fjall::{
    AbstractTree, CompressionType, Database, Keyspace, KeyspaceCreateOptions, LsmError, OwnedWriteBatch, PersistMode,
    Readable, Slice, Snapshot,
};
use journal_sync::JournalSync;
use maintenance::Maintenance;
use mks_logic::port::{Batch, Read, StoreError, Table, Visit};
use race::CompactionRace;
use rewrite::Rewrite;
use std::io::ErrorKind;
use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use write_back::WriteBack;

/// The total size of full journals at which fjall flushes in order to delete them. It is the lowest that fjall accepts
/// (one journal), because replaying journals dominates startup time.
const JOURNALS_BYTES_MAX: u64 = 64 << 20;

/// Minimum number of fjall's worker threads.
///
/// fjall's first worker requeues compactions instead of running them, so it spins while all other workers are busy.
/// With two workers, that happens during every long compaction. With four, it is rare.
const WORKERS_MIN: usize = 4;

/// Size of fjall's cache of file descriptors. An evicted file is reopened when it is read.
const FILES_MAX: usize = 512;

/// Upper limit of the target size of a table file (SSTable), bytes.
const TABLE_BYTES_MAX: u64 = 64 << 20;

/// How many SSTables' worth of free disk space compactions need for their output. Three can run at once, and they write
/// 7 to 10 files each.
const COMPACTED_TABLES: u64 = 24;

/// A fjall database and the helper threads that keep its write latency low.
pub(crate) struct Fjall {
    journal_sync: JournalSync,
    maintenance: Maintenance,
    failure: BackgroundFailure,
    race: Arc<CompactionRace>,
    tables: Tables,
    database: Database,
    directory: PathBuf,
    memtable_bytes: u64,
    /// Target size of an SSTable, bytes.
    table_bytes: u64,
}

#[derive(Clone)]
struct Tables {
    records: Keyspace,
    log: Keyspace,
    meta: Keyspace,
    hints: Keyspace,
    digests: Keyspace,
}

impl Tables {
    fn of(&self, table: Table) -> &Keyspace {
        match table {
            Table::Records => &self.records,
            Table::Log => &self.log,
            Table::Meta => &self.meta,
            Table::Hints => &self.hints,
            Table::Digests => &self.digests,
        }
    }
}

impl Fjall {
    /// Opens or creates the database in `directory`.
    pub(crate) fn open(options: &Options, directory: &Path, mode: OpenMode) -> Result<Self, StoreError> {
        if mode == OpenMode::Existing {
            manifests::check(directory)?;
            journal::check(directory)?;
        }
        catch_corruption(|| Self::open_checked(options, directory, mode))
    }

    fn open_checked(options: &Options, directory: &Path, mode: OpenMode) -> Result<Self, StoreError> {
        if mode == OpenMode::Existing && !directory.join("version").try_exists().map_err(|e| io_error(&e))? {
            return Err(StoreError::Corrupt("fjall's version file is missing".into()));
        }
        let growing = Arc::<WriteBack>::default();
        let filter = Arc::new(filter::PacingFilter::new(Arc::clone(&growing)));
        let database = Database::builder(directory)
            .with_compaction_filter_factories(Arc::new(move |_| Some(Arc::clone(&filter) as _)))
            .cache_size(options.cache_bytes)
            .worker_threads((options.workers as usize).max(WORKERS_MIN))
            .max_journaling_size(JOURNALS_BYTES_MAX)
            .journal_compression(CompressionType::None)
            .max_cached_files(Some(FILES_MAX))
            .open()
            .map_err(|e| read_error(&e))?;
        let keyspace = |table: Table| {
            if mode == OpenMode::Existing && !database.keyspace_exists(table.name()) {
                return Err(StoreError::Corrupt(format!("table {} is missing", table.name())));
            }
            database.keyspace(table.name(), || create_options(options, table)).map_err(|e| read_error(&e))
        };
        let tables = Tables {
            records: keyspace(Table::Records)?,
            log: keyspace(Table::Log)?,
            meta: keyspace(Table::Meta)?,
            hints: keyspace(Table::Hints)?,
            digests: keyspace(Table::Digests)?,
        };
        if mode == OpenMode::Create {
            files::sync_tree(directory).map_err(|e| io_error(&e))?;
        }
        let failure = BackgroundFailure::default();
        let journal_sync = JournalSync::start(directory, failure.clone()).map_err(|e| io_error(&e))?;
        let keyspaces = Table::ALL.map(|table| tables.of(table).clone()).into();
        let maintenance =
            Maintenance::start(directory, &database, keyspaces, growing, &failure).map_err(|e| io_error(&e))?;
        Ok(Self {
            journal_sync,
            maintenance,
            failure,
            race: Arc::default(),
            tables,
            database,
            directory: directory.to_owned(),
            memtable_bytes: options.memtable(),
            table_bytes: table_bytes(options),
        })
    }

    fn snapshot_view(&self) -> FjallView<'_> {
        FjallView { snapshot: self.database.snapshot(), tables: &self.tables }
    }

    fn list_keys(
        &self,
        table: Table,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let snapshot = self.database.snapshot();
        catch_corruption(|| {
            for entry in snapshot.range::<&[u8], _>(self.tables.of(table), start..end) {
                if visit(&entry.key().map_err(|e| failed_read(&e))?).is_break() {
                    break;
                }
            }
            Ok(())
        })
    }

    /// Writes one batch, and returns the bytes of its keys and values.
    fn commit(&self, effects: Effects) -> Result<u64, StoreError> {
        let mut batch =
            OwnedWriteBatch::with_capacity(self.database.clone(), effects.len()).durability(Some(PersistMode::Buffer));
        let mut bytes = 0;
        for ((table, key), value) in effects {
            bytes += (key.len() + value.as_ref().map_or(0, Bytes::len)) as u64;
            let keyspace = self.tables.of(table);
            // fjall's own type for bytes costs a copy, but keeps the first four bytes inline. Those differ between
            // records, so a search in a memtable seldom has to load a key.
            let key = Slice::new(&key);
            match value {
                Some(value) => batch.insert(keyspace, key, Slice::new(&value)),
                None => batch.remove(keyspace, key),
            }
        }
        match catch_unwind(AssertUnwindSafe(|| batch.commit().and_then(|()| self.rotate_oversized()))) {
            Ok(Ok(())) => self.maintenance.committed(),
            Ok(Err(e)) => return Err(StoreError::Fatal(format!("fjall could not commit: {e:?}"))),
            Err(_) => return Err(StoreError::Fatal("fjall panicked in a commit".into())),
        }
        self.journal_sync.wrote(bytes).map(|()| bytes)
    }

    /// Rotates each memtable that is well above the configured size, so that fjall flushes it. fjall's own threshold is
    /// fixed when the store is created, and may be larger than the configured size.
    fn rotate_oversized(&self) -> Result<(), fjall::Error> {
        for table in Table::ALL {
            let keyspace = self.tables.of(table);
            let bytes = memtable_bytes(self.memtable_bytes, table);
            if keyspace.tree.active_memtable().size() > bytes + bytes / 4 {
                keyspace.rotate_memtable()?;
            }
        }
        Ok(())
    }
}

/// The size of the memtable of `table`, for the `configured` size. The records get most of the memory: each merge of
/// level 0 rewrites level 1, so larger flushes mean fewer rewrites.
const fn memtable_bytes(configured: u64, table: Table) -> u64 {
    if matches!(table, Table::Records) { configured / 2 * 3 } else { configured / 2 }
}

/// The largest target size of an SSTable in bytes: twice the configured memtable, up to a limit.
fn table_bytes(options: &Options) -> u64 {
    options.memtable().saturating_mul(2).min(TABLE_BYTES_MAX)
}

/// Returns the free disk space that fjall's compactions may need, in bytes. If a compaction runs out of space, the node
/// stops.
pub(crate) fn compaction_bytes(options: &Options) -> u64 {
    COMPACTED_TABLES * table_bytes(options)
}

fn create_options(options: &Options, table: Table) -> KeyspaceCreateOptions {
    let compression = if options.compression { CompressionType::Lz4 } else { CompressionType::None };
    // Levels 0 and 1 are rewritten soon, so compressing them would waste CPU.
    let policy = CompressionPolicy::new([CompressionType::None, CompressionType::None, compression]);
    // A whole filter or index has hundreds of KiB. A few of them overflow a shard of the block cache, and each get then
    // reads them again. Those of level 0 are pinned in memory.
    let partitioning = PartitioningPolicy::new([false, true]);
    KeyspaceCreateOptions::default()
        .filter_block_partitioning_policy(partitioning.clone())
        .index_block_partitioning_policy(partitioning)
        .max_memtable_size(memtable_bytes(options.memtable(), table))
        .compaction_strategy(Arc::new(levels::strategy(options, table)))
        .data_block_compression_policy(policy)
        .with_kv_separation(if table == Table::Records { blobs::separation(options, compression) } else { None })
}

/// Runs `work`, which reads fjall's files, and reports a panic as [`StoreError::Corrupt`]. fjall panics on some corrupt
/// data.
fn catch_corruption<T>(work: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let why = panic.downcast_ref::<String>().map(String::as_str);
        let why = why.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no reason given");
        Err(StoreError::Corrupt(format!("fjall panicked on its files: {why}")))
    })
}

fn io_error(e: &std::io::Error) -> StoreError {
    match e.kind() {
        // Corruption can yield an impossibly large file offset, which the operating system reports as `InvalidInput`.
        ErrorKind::UnexpectedEof | ErrorKind::InvalidData | ErrorKind::InvalidInput | ErrorKind::NotFound => {
            StoreError::Corrupt(e.to_string())
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => StoreError::Full(e.to_string()),
        _ => StoreError::Io(e.to_string()),
    }
}

fn read_error(e: &fjall::Error) -> StoreError {
    match e {
        fjall::Error::Io(e) | fjall::Error::Storage(LsmError::Io(e)) => io_error(e),
        fjall::Error::Poisoned => StoreError::Fatal("fjall stopped after a failed write, sync or compaction".into()),
        fjall::Error::Locked => StoreError::Io("another process has the lock of fjall".into()),
        fjall::Error::Storage(LsmError::ChecksumMismatch { .. }) => {
            StoreError::Corrupt("a block of a table file fails its checksum".into())
        }
        fjall::Error::Storage(LsmError::Unrecoverable) => {
            StoreError::Corrupt("a table file or a blob file is missing or cut off".into())
        }
        damaged => StoreError::Corrupt(format!("{damaged:?}")),
    }
}

/// Like [`read_error`], for a call that only reads. Other calls may have failed in a write.
fn failed_read(e: &fjall::Error) -> StoreError {
    match e {
        fjall::Error::Io(e) | fjall::Error::Storage(LsmError::Io(e)) if mks_sectors::is_unreadable(e) => {
            StoreError::Corrupt(format!("a file has an unreadable sector: {e}"))
        }
        other => read_error(other),
    }
}

struct FjallView<'a> {
    snapshot: Snapshot,
    tables: &'a Tables,
}

impl FjallView<'_> {
    /// Visits the entries of a key range, in the order in which `step` takes them.
    fn walk(
        &self,
        table: Table,
        start: &[u8],
        end: Option<&[u8]>,
        step: impl Fn(&mut values::Entries<'_>) -> Option<lsm_tree::Result<(Slice, Slice)>>,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let Some((start, end)) = engine::clamp(start, end) else { return Ok(()) };
        let keys = start..end;
        let mut entries = catch_corruption(|| Ok(values::range(self.tables.of(table), &keys, self.snapshot.seqno())))?;
        let mut next = || step(&mut entries).transpose().map_err(|e| failed_read(&e.into()));
        while let Some((key, value)) = catch_corruption(&mut next)? {
            if visit(&key, &value).is_break() {
                break;
            }
        }
        Ok(())
    }
}

impl Read for FjallView<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        catch_corruption(|| {
            let value = values::get(self.tables.of(table), key, self.snapshot.seqno());
            Ok(value.map_err(|e| failed_read(&e.into()))?.map(Bytes::from_owner))
        })
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.walk(table, start, end, |entries| entries.next(), visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.walk(table, start, end, |entries| entries.next_back(), visit)
    }
}

impl Read for Fjall {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.snapshot_view().get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.snapshot_view().scan(table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.snapshot_view().scan_back(table, start, end, visit)
    }
}

impl Engine for Fjall {
    fn name(&self) -> &'static str {
        crate::options::Engine::Fjall.name()
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        self.failure.check()?;
        let effects = collapse(batch, &|table, start, end, visit| self.list_keys(table, start, end, visit))?;
        self.commit(effects).map(|bytes| self.race.client_wrote(bytes))
    }

    fn sync(&self) -> Result<(), StoreError> {
        // To make earlier commits durable, an fsync of fjall's journal is enough. Each commit has already written its
        // journal entry to the operating system.
        self.journal_sync.sync()?;
        // `persist` has nothing left to write, but it reveals whether a fjall worker failed to sync another journal
        // file. It misses a failure that the worker has not recorded yet.
        self.database
            .persist(PersistMode::Buffer)
            .map_err(|e| StoreError::Fatal(format!("fjall could not sync its journal: {e:?}")))
    }

    fn check(&self) -> Result<(), StoreError> {
        self.failure.check()
    }

    fn background_failure(&self) -> Option<StoreError> {
        let is_compactor = |failure: &StoreError| failure.to_string().contains(compactor::THREAD);
        // fjall does not tell why one of its workers has failed.
        let is_poisoned = matches!(self.database.persist(PersistMode::Buffer), Err(fjall::Error::Poisoned));
        is_poisoned
            .then(|| read_error(&fjall::Error::Poisoned))
            .or_else(|| self.failure.check().err().filter(is_compactor))
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.directory)
    }

    fn view(&self) -> Box<dyn Read + Send + '_> {
        Box::new(self.snapshot_view())
    }

    fn pressure(&self) -> f64 {
        self.backlog_pressure().max(self.race.pressure())
    }

    fn records_estimate(&self) -> u64 {
        self.tables.records.approximate_len() as u64
    }

    fn disk_bytes(&self) -> u64 {
        let trees: u64 = Table::ALL.into_iter().map(|table| self.tables.of(table).disk_space()).sum();
        trees + files::bytes_of(&self.directory, Some("jnl"))
    }

    fn usage(&self, table: Table) -> TableUsage {
        rewrite::usage(self.tables.of(table))
    }

    fn obsolete_bytes(&self) -> u64 {
        let trees: u64 = Table::ALL.into_iter().map(|table| rewrite::obsolete_bytes(self.tables.of(table))).sum();
        trees + files::bytes_of(&self.directory, Some("jnl"))
    }

    fn compact(&self, compaction: &Arc<Compaction>) -> Result<(), StoreError> {
        let outcome = Rewrite { fjall: self, compaction, victims: &blobs::VictimFiles::default() }.run();
        self.race.restart(0);
        outcome
    }
}
