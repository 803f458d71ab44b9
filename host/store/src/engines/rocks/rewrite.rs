//! Rewrites RocksDB's tables without their deleted data.

use super::{FILE_BYTES, Rocks, read_error};
use crate::engine::Engine as _;
use crate::engine::compaction::Compaction;
use mks_logic::port::{FreeSpace, Read as _, StoreError, Table};
use rocksdb::{BottommostLevelCompaction, CompactOptions};
use std::ops::ControlFlow;
use std::time::Duration;

/// RocksDB's default for the maximum number of bytes that one compaction reads.
const COMPACTION_BYTES: u64 = 25 * FILE_BYTES;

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

impl Rocks {
    pub(super) fn rewrite_tables(&self, compaction: &Compaction) -> Result<(), StoreError> {
        check_space(compaction)?;
        // RocksDB deletes its WAL files once all column families are flushed.
        for table in Table::ALL {
            self.database.flush_cf(self.family(table)).map_err(|e| read_error(&e))?;
        }
        compaction.each_table(|table| self.rewrite(table, compaction))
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
