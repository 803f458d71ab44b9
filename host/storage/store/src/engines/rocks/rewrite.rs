//! Rewrites RocksDB's tables without their deleted data.

use super::steps::{self, KeyRange, Merge};
use super::{FILE_BYTES, Rocks, read_error};
use crate::engine::Engine as _;
use crate::engine::compaction::Compaction;
use mks_logic::port::{FreeSpace, Read as _, StoreError, Table};
use rocksdb::{BottommostLevelCompaction, CompactOptions};
use std::ops::ControlFlow;
use std::time::Duration;

/// RocksDB's default for the maximum number of bytes that one compaction reads.
const COMPACTION_BYTES: u64 = 25 * FILE_BYTES;

/// RocksDB's default for the size of the level that level 0 is merged into. One such merge rewrites that whole level.
const BASE_LEVEL_BYTES: u64 = 4 * FILE_BYTES;

/// The options of RocksDB that size the compactions of one table.
#[derive(Clone, Copy, PartialEq, Debug)]
struct CompactionLimits {
    /// The most bytes of SST files that one compaction may read.
    input_bytes: u64,
    /// Target size of an SST file.
    file_bytes: u64,
    /// The fraction of the blob files, oldest first, whose values a compaction moves.
    blob_share: f64,
    base_level_bytes: u64,
}

impl CompactionLimits {
    const DEFAULT: Self = Self {
        input_bytes: COMPACTION_BYTES,
        file_bytes: FILE_BYTES,
        blob_share: 0.25,
        base_level_bytes: BASE_LEVEL_BYTES,
    };

    /// Level 0 is merged into level 1, which is empty in a table below 250 GB. Each output file ends where a file below
    /// it ends, so the next merge rewrites only that file.
    const ONE_FILE: Self = Self { input_bytes: 1, base_level_bytes: 1, ..Self::DEFAULT };
}

impl Rocks {
    pub(super) fn rewrite_tables(&self, compaction: &Compaction) -> Result<(), StoreError> {
        check_space(compaction)?;
        // RocksDB deletes its WAL files once all column families are flushed.
        for table in Table::ALL {
            self.database.flush_cf(self.family(table)).map_err(|e| read_error(&e))?;
        }
        compaction.each_table(|table| {
            let bytes = self.usage(table).bytes;
            if self.needs_small_steps(table, compaction)? {
                self.set_paused(table, true)?;
                let work = || self.rewrite_file_by_file(table, compaction);
                let outcome = self.with_limits(table, CompactionLimits::ONE_FILE, work);
                self.follow_free_space(&compaction.space)?;
                if outcome? {
                    return Ok(bytes);
                }
            }
            self.rewrite(table, compaction).map(|()| bytes)
        })
    }

    /// Whether a merge of level 0 may not fit on the disk. Small steps would free no blob files.
    fn needs_small_steps(&self, table: Table, compaction: &Compaction) -> Result<bool, StoreError> {
        let merge_bytes = self.usage(table).bytes.min(2 * BASE_LEVEL_BYTES);
        Ok(merge_bytes > compaction.space.compaction_budget()? && self.blob_bytes(table) == 0)
    }

    fn blob_bytes(&self, table: Table) -> u64 {
        self.property(table, "rocksdb.total-blob-file-size")
    }

    /// Compacts `table` under [`CompactionLimits::ONE_FILE`]. Returns false if it stops early, because there is space
    /// for larger steps. Clients then write again, and need RocksDB's own compactions.
    fn rewrite_file_by_file(&self, table: Table, compaction: &Compaction) -> Result<bool, StoreError> {
        let ranges = steps::ranges(&self.files(table)?);
        let range_bytes = self.usage(table).bytes / ranges.len() as u64;
        let mut outcome = Ok(true);
        for range in ranges {
            if !self.needs_small_steps(table, compaction)? {
                return Ok(false);
            }
            let merges = steps::merges(&self.files(table)?, &range);
            let largest = |most: u64, merge| self.output_bytes(table, compaction, merge).map(|bytes| bytes.max(most));
            match merges.iter().try_fold(0, largest) {
                Ok(bytes) => {
                    compaction.space.set_aside(bytes);
                    self.compact_range(table, compaction, &range, range_bytes)?;
                }
                // A later range may have more deleted data, and free the space for the next attempt.
                Err(full @ StoreError::Full(_)) => outcome = Err(full),
                Err(other) => return Err(other),
            }
        }
        outcome
    }

    fn set_limits(&self, table: Table, limits: CompactionLimits) -> Result<(), StoreError> {
        let options = [
            ("max_compaction_bytes", limits.input_bytes.to_string()),
            ("target_file_size_base", limits.file_bytes.to_string()),
            ("blob_garbage_collection_age_cutoff", limits.blob_share.to_string()),
            ("max_bytes_for_level_base", limits.base_level_bytes.to_string()),
        ];
        let options = options.each_ref().map(|(name, value)| (*name, value.as_str()));
        self.database.set_options_cf(self.family(table), &options).map_err(|e| read_error(&e))
    }

    /// Returns an upper bound on the output of `merge`. If the whole input would not fit on the disk, scans its keys
    /// for a tighter bound.
    ///
    /// # Errors
    /// [`StoreError::Full`] if the output may not fit on the disk. Other errors if the scan fails.
    fn output_bytes(&self, table: Table, compaction: &Compaction, merge: &Merge) -> Result<u64, StoreError> {
        let input_bytes = merge.input_bytes;
        let budget = compaction.space.compaction_budget()?;
        if input_bytes <= budget {
            return Ok(input_bytes);
        }
        let mut live = 0;
        let (start, end) = (merge.keys.first.as_deref().unwrap_or_default(), merge.keys.end());
        self.scan(table, start, end.as_deref(), &mut |key, value| match compaction.count(&mut live, key, value) {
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

    /// Compacts all files of `table`, in steps that fit the free disk space.
    fn rewrite(&self, table: Table, compaction: &Compaction) -> Result<(), StoreError> {
        let bytes = self.usage(table).bytes;
        let budget = compaction.space.compaction_budget()?;
        // Limit the input of each compaction to half of the available disk space. The other half is a margin, because
        // RocksDB takes whole files and so may exceed the limit.
        let step_bytes = (budget / 2).clamp(FILE_BYTES, COMPACTION_BYTES);
        let output_of =
            |input_bytes| self.output_bytes(table, compaction, &Merge { keys: KeyRange::default(), input_bytes });
        let output_bytes = output_of(bytes.min(2 * step_bytes))?;
        // RocksDB deletes an old blob file only after the whole table is compacted. So rewrite the blob files only if
        // the disk has space for a second copy of the table's live data.
        let blob_bytes = self.blob_bytes(table);
        let rewrites_blobs = blob_bytes > 0 && output_of(bytes).is_ok();
        let input_bytes = if bytes > step_bytes { step_bytes } else { COMPACTION_BYTES };
        let limits = CompactionLimits { input_bytes, ..CompactionLimits::DEFAULT };
        compaction.space.set_aside(output_bytes);
        let compacted = match rewrites_blobs {
            true => self.rewrite_blobs(table, compaction, limits, blob_bytes),
            false => self.with_limits(table, limits, || self.compact_ranges(table, compaction, blob_bytes)),
        };
        compaction.space.set_aside(0);
        compacted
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
    fn with_limits<T>(
        &self,
        table: Table,
        limits: CompactionLimits,
        work: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        // Each change of an option writes and syncs a file.
        if limits == CompactionLimits::DEFAULT {
            return work();
        }
        self.set_limits(table, limits)?;
        let outcome = work();
        let restored = self.set_limits(table, CompactionLimits::DEFAULT);
        outcome.and_then(|done| restored.map(|()| done))
    }

    /// Compacts `table` in key ranges of about one file each.
    fn compact_ranges(&self, table: Table, compaction: &Compaction, blob_bytes: u64) -> Result<(), StoreError> {
        let files = self.files(table)?;
        let ranges = steps::ranges(&files);
        let range_bytes = (steps::bytes_of(&files) + blob_bytes) / ranges.len() as u64;
        ranges.iter().try_for_each(|range| {
            self.follow_free_space(&compaction.space)?;
            self.compact_range(table, compaction, range, range_bytes)
        })
    }

    /// Compacts one key range of about `bytes`, and then pauses for the rate limit.
    fn compact_range(
        &self,
        table: Table,
        compaction: &Compaction,
        range: &KeyRange,
        bytes: u64,
    ) -> Result<(), StoreError> {
        check_space(compaction)?;
        let mut how = CompactOptions::default();
        how.set_exclusive_manual_compaction(false);
        how.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        let errors = self.background_errors();
        let before = self.property(table, "rocksdb.live-sst-files-size");
        self.database.compact_range_cf_opt(self.family(table), range.first.as_ref(), range.last.as_ref(), &how);
        // `compact_range_cf_opt` returns no status, so detect failures through RocksDB's error counter.
        self.check_background(errors)?;
        compaction.advance(bytes);
        let freed = before.saturating_sub(self.property(table, "rocksdb.live-sst-files-size"));
        compaction.throttle(bytes.saturating_sub(freed))?;
        self.check_background(errors)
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
