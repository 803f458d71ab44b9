//! The RocksDB engine. Each table of the store is one column family.
//!
//! RocksDB throttles writers before it stalls them, syncs its directories, and recovers its write-ahead log (WAL) after
//! a power cut. So this module mostly sets options that keep memory use low and latency steady.

mod logs;
mod view;
mod steps;
mod rewrite;

use crate::engine::compaction::{Compaction, TableUsage};
use crate::engine::{self, Engine, OpenMode};
use crate::files;
use crate::options::Options;
use crate::space::SpaceMonitor;
use bytes::Bytes;
use mks_logic::port::{Batch, Change, Read, StoreError, Table, Visit};
use parking_lot::Mutex;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, DBCompressionType,
    DBRecoveryMode, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, LiveFile, ReadOptions, WriteBatch, WriteOptions,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use view::View;

/// Limit of the total size of the WAL files, bytes. It bounds the replay at startup.
const JOURNALS_BYTES_MAX: u64 = 128 << 20;

/// Number of full memtables of one table at which RocksDB stalls writers.
const MEMTABLES_MAX: i32 = 4;

/// Target size of SST files and blob files, bytes.
const FILE_BYTES: u64 = 64 << 20;

/// RocksDB rewrites its manifest file at this size in bytes. The manifest grows with each flush and compaction.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// Disk space for the manifest is preallocated in steps of this many bytes.
const MANIFEST_STEP_BYTES: usize = 256 << 10;

/// Files are written back in steps of this many bytes, so that an fsync never has much to write.
const WRITE_BACK_BYTES: u64 = 512 << 10;

/// Limits of RocksDB's info log: the number of files, and the bytes of each.
const INFO_LOGS_MAX: usize = 2;
const INFO_LOG_BYTES_MAX: usize = 1 << 20;

pub(crate) struct Rocks {
    database: DB,
    directory: PathBuf,
    /// The tables in which RocksDB starts no compactions of its own.
    paused: Mutex<Vec<Table>>,
}

impl Rocks {
    /// Opens or creates the database in `directory`.
    pub(crate) fn open(options: &Options, directory: &Path, mode: OpenMode) -> Result<Self, StoreError> {
        logs::check(directory)?;
        let cache = Cache::new_lru_cache(usize::try_from(options.cache_bytes).unwrap_or(usize::MAX));
        // The replay of the WAL ends with a flush, which can start a merge before the first `follow_free_space`.
        let is_paused = match mode {
            OpenMode::Create => false,
            OpenMode::Existing => SpaceMonitor::new(directory.to_owned(), options.reserve_bytes).is_below_reserve(),
            OpenMode::Damaged => true,
        };
        let families = Table::ALL.map(|table| {
            let mut family = table_options(options, table, &cache);
            family.set_disable_auto_compactions(is_paused);
            ColumnFamilyDescriptor::new(table.name(), family)
        });
        // RocksDB sizes its first WAL file for the largest memtable of any column family. So give the unused default
        // column family a small memtable.
        let mut unused = rocksdb::Options::default();
        unused.set_write_buffer_size(Options::MEMTABLE_BYTES_MIN as usize);
        let families = families.into_iter().chain([ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, unused)]);
        let database = DB::open_cf_descriptors(&database_options(options, mode), directory, families);
        let database = database.map_err(|e| match e.kind() {
            // RocksDB reports missing files and missing column families with these error kinds.
            ErrorKind::InvalidArgument | ErrorKind::NotFound => StoreError::Corrupt(e.into_string()),
            _ => read_error(&e),
        })?;
        let paused = Mutex::new(if is_paused { Table::ALL.into() } else { Vec::new() });
        Ok(Self { database, directory: directory.to_owned(), paused })
    }

    /// Opens the links to a damaged database. If its list of files is unusable, RocksDB makes one from the files that
    /// it can read. That list has no blob files.
    pub(crate) fn open_damaged(options: &Options, directory: &Path) -> Result<Self, StoreError> {
        logs::reset_recycled_types(directory)?;
        Self::open(options, directory, OpenMode::Damaged).or_else(|_| {
            DB::repair(&database_options(options, OpenMode::Damaged), directory).map_err(|e| read_error(&e))?;
            Self::open(options, directory, OpenMode::Damaged)
        })
    }

    fn family(&self, table: Table) -> &ColumnFamily {
        self.database.cf_handle(table.name()).expect("every table's column family was opened with the database")
    }

    fn property(&self, table: Table, name: &str) -> u64 {
        self.database.property_int_value_cf(self.family(table), name).ok().flatten().unwrap_or(0)
    }

    /// Pauses or resumes RocksDB's own compactions of `table`. One that has begun goes on.
    fn set_paused(&self, table: Table, is_paused: bool) -> Result<(), StoreError> {
        let mut paused = self.paused.lock();
        if paused.contains(&table) != is_paused {
            let option = ("disable_auto_compactions", if is_paused { "true" } else { "false" });
            self.database.set_options_cf(self.family(table), &[option]).map_err(|e| read_error(&e))?;
            paused.retain(|other| *other != table);
            paused.extend(is_paused.then_some(table));
        }
        Ok(())
    }

    fn files(&self, table: Table) -> Result<Vec<LiveFile>, StoreError> {
        let files = self.database.live_files().map_err(|e| read_error(&e))?;
        Ok(files.into_iter().filter(|file| file.column_family_name == table.name()).collect())
    }
}

fn database_options(options: &Options, mode: OpenMode) -> rocksdb::Options {
    // By default, RocksDB silently skips the lost records of a WAL file that was cut between two records.
    // `track_and_verify_wals` detects that.
    let is_strict = mode != OpenMode::Damaged;
    let mut database = rocksdb::Options::default()
        .get_options_from_string(format!("track_and_verify_wals={is_strict}"))
        .expect("RocksDB has had this option since 9.11");
    database.create_if_missing(mode == OpenMode::Create);
    database.create_missing_column_families(mode != OpenMode::Existing);
    database.set_max_background_jobs(i32::try_from(options.workers.max(2)).unwrap_or(i32::MAX));
    database.set_max_open_files(i32::try_from(options.files_max).unwrap_or(i32::MAX));
    database.set_max_total_wal_size(JOURNALS_BYTES_MAX);
    // Replay the WAL up to the first invalid record. The store's own startup check detects if synced writes were lost.
    let recovery = if is_strict { DBRecoveryMode::PointInTime } else { DBRecoveryMode::SkipAnyCorruptedRecord };
    database.set_wal_recovery_mode(recovery);
    // Detect a missing WAL file. Replay alone would not notice the gap, because all remaining records are valid.
    database.set_track_and_verify_wals_in_manifest(is_strict);
    database.set_bytes_per_sync(WRITE_BACK_BYTES);
    database.set_wal_bytes_per_sync(WRITE_BACK_BYTES);
    database.set_keep_log_file_num(INFO_LOGS_MAX);
    database.set_max_log_file_size(INFO_LOG_BYTES_MAX);
    database.set_max_manifest_file_size(MANIFEST_BYTES_MAX);
    database.set_manifest_preallocation_size(MANIFEST_STEP_BYTES);
    database.set_stats_dump_period_sec(0);
    database.set_stats_persist_period_sec(0);
    database
}

fn table_options(options: &Options, table: Table, cache: &Cache) -> rocksdb::Options {
    let compression = if options.compression { DBCompressionType::Lz4 } else { DBCompressionType::None };
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    blocks.set_bloom_filter(10.0, false);
    // Keep index and filter blocks in the block cache, to bound memory use. At 1 MB per file they may not all fit, so
    // partition them: a read then loads only a small part.
    blocks.set_cache_index_and_filter_blocks(true);
    blocks.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    blocks.set_partition_filters(true);
    blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);
    let mut family = rocksdb::Options::default();
    family.set_block_based_table_factory(&blocks);
    family.set_write_buffer_size(usize::try_from(options.memtable()).unwrap_or(usize::MAX));
    family.set_max_write_buffer_number(MEMTABLES_MAX);
    family.set_level_compaction_dynamic_level_bytes(true);
    family.set_target_file_size_base(FILE_BYTES);
    family.set_compression_type(compression);
    // Blob files outlast the setting that made them. Without it, blob GC moves their values back into the tree.
    family.set_enable_blob_gc(table == Table::Records);
    if table == Table::Records && options.value_separation_bytes > 0 {
        family.set_enable_blob_files(true);
        family.set_min_blob_size(u64::from(options.value_separation_bytes));
        family.set_blob_file_size(FILE_BYTES);
        family.set_blob_compression_type(compression);
    }
    family
}

fn read_error(e: &rocksdb::Error) -> StoreError {
    let why = e.to_string();
    match e.kind() {
        ErrorKind::Corruption => StoreError::Corrupt(why),
        // A missing or truncated file is corruption.
        ErrorKind::IOError if why.contains("No such file") || why.contains("truncated") => StoreError::Corrupt(why),
        ErrorKind::IOError if why.contains("No space left") => StoreError::Full(why),
        _ => StoreError::Io(why),
    }
}

/// Like [`read_error`], for a call that only reads. Other calls may have failed in a write.
fn failed_read(e: &rocksdb::Error) -> StoreError {
    match read_error(e) {
        StoreError::Io(why) if mks_sectors::is_unreadable_text(&why) => StoreError::Corrupt(why),
        other => other,
    }
}

impl Read for Rocks {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        view::get(self, table, key, &ReadOptions::default())
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        View::of(self).scan(table, start, end, visit)
    }

    fn scan_back(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        View::of(self).scan_back(table, start, end, visit)
    }
}

impl Engine for Rocks {
    fn name(&self) -> &'static str {
        crate::options::Engine::RocksDb.name()
    }

    fn write(&self, batch: Batch) -> Result<(), StoreError> {
        let mut changes = WriteBatch::default();
        for change in &batch {
            match change {
                Change::Put { table, key, value } => changes.put_cf(self.family(*table), key, value),
                Change::Delete { table, key } => changes.delete_cf(self.family(*table), key),
                Change::DeleteRange { table, start, end } => {
                    if let Some((start, end)) = engine::clamp(start, Some(end)) {
                        changes.delete_range_cf(self.family(*table), start, end);
                    }
                }
            }
        }
        let mut how = WriteOptions::default();
        how.set_sync(false);
        let written = self.database.write_opt(changes, &how);
        written.map_err(|e| StoreError::Fatal(format!("rocksdb could not write: {e}")))
    }

    fn sync(&self) -> Result<(), StoreError> {
        let synced = self.database.flush_wal(true);
        synced.map_err(|e| StoreError::Fatal(format!("rocksdb could not sync its journal: {e}")))
    }

    fn background_failure(&self) -> Option<StoreError> {
        // Each write returns the error of a failed flush or compaction.
        let error = self.database.write(WriteBatch::default()).err()?;
        matches!(failed_read(&error), StoreError::Corrupt(_)).then(|| read_error(&error))
    }

    fn directory(&self) -> Option<&Path> {
        Some(&self.directory)
    }

    fn view(&self) -> Box<dyn Read + Send + '_> {
        Box::new(View::of(self))
    }

    fn pressure(&self) -> f64 {
        // RocksDB throttles its writers itself.
        0.0
    }

    fn records_estimate(&self) -> u64 {
        self.property(Table::Records, "rocksdb.estimate-num-keys")
    }

    fn disk_bytes(&self) -> u64 {
        ["sst", "blob", "log"].into_iter().map(|extension| files::bytes_of(&self.directory, Some(extension))).sum()
    }

    fn usage(&self, table: Table) -> TableUsage {
        let files = self.files(table).unwrap_or_default();
        let sum = |count: fn(&LiveFile) -> u64, memtable| {
            files.iter().map(count).sum::<u64>() + self.property(table, memtable)
        };
        TableUsage {
            bytes: sum(|file| file.size as u64, "rocksdb.cur-size-active-mem-table")
                + self.property(table, "rocksdb.total-blob-file-size"),
            entries: sum(|file| file.num_entries, "rocksdb.num-entries-active-mem-table"),
            tombstones: sum(|file| file.num_deletions, "rocksdb.num-deletes-active-mem-table"),
            ..TableUsage::default()
        }
    }

    fn compact(&self, compaction: &Arc<Compaction>) -> Result<(), StoreError> {
        self.rewrite_tables(compaction)
    }

    fn follow_free_space(&self, space: &SpaceMonitor) -> Result<(), StoreError> {
        // Above the reserve, clients write, so level 0 would grow without a bound.
        let budget = space.is_below_reserve().then(|| space.compaction_budget()).transpose()?;
        let mut files = match budget {
            Some(_) => self.database.live_files().map_err(|e| read_error(&e))?,
            None => Vec::new(),
        };
        for table in Table::ALL {
            let own: Vec<LiveFile> = files.extract_if(.., |file| file.column_family_name == table.name()).collect();
            let lacks_space = budget.is_some_and(|budget| steps::first_merge_bytes(&own) > budget);
            self.set_paused(table, lacks_space)?;
        }
        Ok(())
    }

    fn interrupt_compaction(&self) {
        self.database.cancel_all_background_work(false);
    }
}
