//! The RocksDB engine. Each table of the store is one column family.
//!
//! RocksDB throttles writers before it stalls them, syncs its directories, and recovers its write-ahead log (WAL) after
//! a power cut. So this module mostly sets options that keep memory use low and latency steady.

mod view;

use crate::engine::compaction::{Compaction, TableUsage};
use crate::engine::{self, Engine, OpenMode};
use crate::files;
use crate::options::Options;
use bytes::Bytes;
use mks_logic::port::{Batch, Change, FreeSpace, Read, StoreError, Table, Visit};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, BottommostLevelCompaction, Cache, ColumnFamily, ColumnFamilyDescriptor,
    CompactOptions, DB, DBCompressionType, DBRecoveryMode, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, LiveFile,
    ReadOptions, WriteBatch, WriteOptions,
};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use view::View;

/// Limit of the total size of the WAL files, bytes. It bounds the replay at startup.
const JOURNALS_BYTES_MAX: u64 = 128 << 20;

/// Maximum number of files that RocksDB keeps open.
const FILES_MAX: i32 = 512;

/// Number of full memtables of one table at which RocksDB stalls writers.
const MEMTABLES_MAX: i32 = 4;

/// Target size of SST files and blob files, bytes.
const FILE_BYTES: u64 = 64 << 20;

/// RocksDB's default for the maximum number of bytes that one compaction reads.
const COMPACTION_BYTES: u64 = 25 * FILE_BYTES;

/// RocksDB rewrites its manifest file at this size in bytes. The manifest grows with each flush and compaction.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// Disk space for the manifest is preallocated in steps of this many bytes.
const MANIFEST_STEP_BYTES: usize = 256 << 10;

/// Files are written back in steps of this many bytes, so that an fsync never has much to write.
const WRITE_BACK_BYTES: u64 = 512 << 10;

/// Limits of RocksDB's info log: the number of files, and the bytes of each.
const INFO_LOGS_MAX: usize = 2;
const INFO_LOG_BYTES_MAX: usize = 1 << 20;

/// The options of RocksDB that size the compactions of one table.
#[derive(Clone, Copy, PartialEq, Debug)]
struct CompactionLimits {
    /// The most bytes of SST files that one compaction may read.
    input_bytes: u64,
    /// Target size of an SST file.
    file_bytes: u64,
    /// The fraction of the blob files, oldest first, whose values a compaction moves.
    blob_share: f64,
}

impl CompactionLimits {
    const DEFAULT: Self = Self { input_bytes: COMPACTION_BYTES, file_bytes: FILE_BYTES, blob_share: 0.25 };
}

pub(crate) struct Rocks {
    database: DB,
    directory: PathBuf,
}

impl Rocks {
    /// Opens or creates the database in `directory`.
    pub(crate) fn open(options: &Options, directory: &Path, mode: OpenMode) -> Result<Self, StoreError> {
        let cache = Cache::new_lru_cache(usize::try_from(options.cache_bytes).unwrap_or(usize::MAX));
        let families =
            Table::ALL.map(|table| ColumnFamilyDescriptor::new(table.name(), table_options(options, table, &cache)));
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
        Ok(Self { database, directory: directory.to_owned() })
    }

    fn family(&self, table: Table) -> &ColumnFamily {
        self.database.cf_handle(table.name()).expect("every table's column family was opened with the database")
    }

    fn property(&self, table: Table, name: &str) -> u64 {
        self.database.property_int_value_cf(self.family(table), name).ok().flatten().unwrap_or(0)
    }

    fn files(&self, table: Table) -> Result<Vec<LiveFile>, StoreError> {
        let files = self.database.live_files().map_err(|e| read_error(&e))?;
        Ok(files.into_iter().filter(|file| file.column_family_name == table.name()).collect())
    }

    fn set_limits(&self, table: Table, limits: CompactionLimits) -> Result<(), StoreError> {
        let options = [
            ("max_compaction_bytes", limits.input_bytes.to_string()),
            ("target_file_size_base", limits.file_bytes.to_string()),
            ("blob_garbage_collection_age_cutoff", limits.blob_share.to_string()),
        ];
        let options = options.each_ref().map(|(name, value)| (*name, value.as_str()));
        self.database.set_options_cf(self.family(table), &options).map_err(|e| read_error(&e))
    }

    /// Returns an upper bound on the output of compacting `input_bytes` of `table`. If the whole input would not fit on
    /// the disk, scans the table for a tighter bound.
    ///
    /// # Errors
    /// [`StoreError::Full`] if the output may not fit on the disk. Other errors if the scan fails.
    fn output_bytes(&self, table: Table, compaction: &Compaction, input_bytes: u64) -> Result<u64, StoreError> {
        let budget = compaction.space.compaction_budget()?;
        if input_bytes <= budget {
            return Ok(input_bytes);
        }
        let mut live = 0;
        self.scan(table, &[], None, &mut |key, value| match compaction.count(&mut live, key, value) {
            Ok(()) if live <= budget => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        })?;
        compaction.pause(Duration::ZERO)?;
        if live > budget {
            return Err(StoreError::Full(format!(
                "a compaction of the table {} may write up to {input_bytes} bytes, and the disk can spare {budget}",
                table.name()
            )));
        }
        Ok(live)
    }

    /// Compacts all files of `table`, in steps that fit the free disk space. Returns the table's previous size in
    /// bytes.
    fn rewrite(&self, table: Table, compaction: &Compaction) -> Result<u64, StoreError> {
        let bytes = self.usage(table).bytes;
        let budget = compaction.space.compaction_budget()?;
        // Limit the input of each compaction to half of the available disk space. The other half is a margin, because
        // RocksDB takes whole files and so may exceed the limit.
        let step_bytes = (budget / 2).clamp(FILE_BYTES, COMPACTION_BYTES);
        let output_bytes = self.output_bytes(table, compaction, bytes.min(2 * step_bytes))?;
        // RocksDB deletes an old blob file only after the whole table is compacted. So rewrite the blob files only if
        // the disk has space for a second copy of the table's live data.
        let blob_bytes = self.property(table, "rocksdb.total-blob-file-size");
        let rewrites_blobs = blob_bytes > 0 && self.output_bytes(table, compaction, bytes).is_ok();
        let input_bytes = if bytes > step_bytes { step_bytes } else { COMPACTION_BYTES };
        let limits = CompactionLimits { input_bytes, ..CompactionLimits::DEFAULT };
        compaction.space.set_aside(output_bytes);
        let compacted = match rewrites_blobs {
            true => self.rewrite_blobs(table, compaction, limits, blob_bytes),
            false => self.with_limits(table, limits, || self.compact_ranges(table, compaction, blob_bytes)),
        };
        compaction.space.set_aside(0);
        compacted.map(|()| bytes)
    }

    /// Compacts `table`, and moves the live values out of all its blob files.
    ///
    /// A step takes whole SST files, and one file of pointers can stand for gigabytes of values. So a first pass moves
    /// no value, and splits the pointers into files that stand for about [`FILE_BYTES`] each.
    fn rewrite_blobs(
        &self,
        table: Table,
        compaction: &Compaction,
        limits: CompactionLimits,
        blob_bytes: u64,
    ) -> Result<(), StoreError> {
        let tree_bytes = self.property(table, "rocksdb.live-sst-files-size");
        if blob_bytes > tree_bytes.max(FILE_BYTES) {
            let steps = (tree_bytes + blob_bytes).div_ceil(FILE_BYTES);
            let split = CompactionLimits { file_bytes: tree_bytes.div_ceil(steps), blob_share: 0.0, ..limits };
            self.with_limits(table, split, || self.compact_ranges(table, compaction, 0))?;
        }
        let all_blobs = CompactionLimits { blob_share: 1.0, ..limits };
        self.with_limits(table, all_blobs, || self.compact_ranges(table, compaction, blob_bytes))
    }

    /// Applies `limits` to all compactions of `table` while `work` runs.
    fn with_limits(
        &self,
        table: Table,
        limits: CompactionLimits,
        work: impl FnOnce() -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        // Each change of an option writes and syncs a file.
        if limits == CompactionLimits::DEFAULT {
            return work();
        }
        self.set_limits(table, limits)?;
        let outcome = work();
        let restored = self.set_limits(table, CompactionLimits::DEFAULT);
        outcome.and(restored)
    }

    /// Compacts `table` in key ranges of about one file each, and pauses after each range for the rate limit.
    fn compact_ranges(&self, table: Table, compaction: &Compaction, blob_bytes: u64) -> Result<(), StoreError> {
        let mut how = CompactOptions::default();
        how.set_exclusive_manual_compaction(false);
        how.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let files = self.files(table)?;
        let deepest = files.iter().map(|file| file.level).max();
        let mut ends: Vec<_> =
            files.iter().filter(|file| Some(file.level) == deepest).filter_map(|file| file.end_key.clone()).collect();
        ends.sort_unstable();
        ends.pop();
        let file_bytes: u64 = files.iter().map(|file| file.size as u64).sum();
        let range_bytes = (file_bytes + blob_bytes) / (ends.len() as u64 + 1);
        let errors = self.background_errors();
        let mut start = None;
        for end in ends.into_iter().map(Some).chain([None]) {
            check_space(compaction)?;
            let before = self.property(table, "rocksdb.live-sst-files-size");
            self.database.compact_range_cf_opt(self.family(table), start.as_ref(), end.as_ref(), &how);
            // `compact_range_cf_opt` returns no status, so detect failures through RocksDB's error counter.
            self.check_background(errors)?;
            compaction.advance(range_bytes);
            let freed = before.saturating_sub(self.property(table, "rocksdb.live-sst-files-size"));
            compaction.throttle(range_bytes.saturating_sub(freed))?;
            // Both bounds are inclusive, so the next range starts at the key after `end`.
            start = end.map(|end| [&end[..], &[0]].concat());
        }
        Ok(())
    }

    /// The number of failed flushes and compactions of all tables. RocksDB counts them on its default column family.
    fn background_errors(&self) -> u64 {
        self.database.property_int_value("rocksdb.background-errors").ok().flatten().unwrap_or(0)
    }

    /// Fails if a flush or a compaction has failed since [`Self::background_errors`] returned `errors_before`.
    fn check_background(&self, errors_before: u64) -> Result<(), StoreError> {
        if self.background_errors() == errors_before {
            return Ok(());
        }
        // The default column family is empty, so its flush only returns the error that has stopped RocksDB.
        self.database.flush().map_err(|e| read_error(&e))?;
        Err(StoreError::Io(format!("RocksDB's file LOG in {} has the cause", self.directory.display())))
    }
}

/// Fails if the store is closing, or if the disk is too full for any flush or compaction.
fn check_space(compaction: &Compaction) -> Result<(), StoreError> {
    if compaction.space.level() == FreeSpace::Exhausted {
        return Err(StoreError::Full("the disk has no space for the output of a compaction".into()));
    }
    compaction.pause(Duration::ZERO)
}

fn database_options(options: &Options, mode: OpenMode) -> rocksdb::Options {
    // By default, RocksDB silently skips the lost records of a WAL file that was cut between two records.
    // `track_and_verify_wals` detects that.
    let mut database = rocksdb::Options::default()
        .get_options_from_string("track_and_verify_wals=true")
        .expect("RocksDB has had this option since 9.11");
    database.create_if_missing(mode == OpenMode::Create);
    database.create_missing_column_families(mode == OpenMode::Create);
    database.set_max_background_jobs(i32::try_from(options.workers.max(2)).unwrap_or(i32::MAX));
    database.set_max_open_files(FILES_MAX);
    database.set_max_total_wal_size(JOURNALS_BYTES_MAX);
    // Replay the WAL up to the first invalid record. The store's own startup check detects if synced writes were lost.
    database.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Detect a missing WAL file. Replay alone would not notice the gap, because all remaining records are valid.
    database.set_track_and_verify_wals_in_manifest(true);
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
        check_space(compaction)?;
        // RocksDB deletes its WAL files once all column families are flushed.
        for table in Table::ALL {
            self.database.flush_cf(self.family(table)).map_err(|e| read_error(&e))?;
        }
        compaction.each_table(|table| self.rewrite(table, compaction))
    }

    fn interrupt_compaction(&self) {
        self.database.cancel_all_background_work(false);
    }
}
