//! Rewrites fjall's keyspaces without their deleted data, and frees the old table files and journals.
//!
//! fjall can't compact a chosen key range, and other crates can't implement its compaction strategies. So this module
//! combines the strategies that fjall has. `docs/design/storage.md` describes the steps.

mod cuts;

use super::blobs::{Relocation, VictimFiles};
use super::filter::{self, RunningMerge};
use super::levels::{LAST_LEVEL, bytes_of, file_ids, files_in, level_files};
use super::merge_step::{smallest_step, step_strategy};
use super::values::blob_path;
use super::{Fjall, blobs, catch_corruption, io_error, journal, read_error};
use crate::engine::compaction::{Compaction, TableUsage};
use crate::files;
use cuts::{BLOCK_BYTES, cutting_keys};
use fjall::{AbstractTree as _, Keyspace, PersistMode};
use lsm_tree::compaction::{Leveled, MoveDown, PullDown};
use lsm_tree::merge::Merger;
use mks_logic::port::{FreeSpace, StoreError, Table};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The maximum input and output of a major compaction, as multiples of the target SSTable size. A major compaction
/// blocks all other compactions of its keyspace, so it must be short.
const MAJOR_INPUT_MAX: u64 = 16;
const MAJOR_OUTPUT_MAX: u64 = 2;

/// Maximum number of small files that a level is split into. With more files, fjall takes too long to choose a merge.
const PIECES_MAX: u64 = 256;

/// `split` handles only LSM levels with at most this many files. It puts them in level 0 with one extra file, and four
/// files there would trigger fjall's own compaction.
const SPLIT_FILES_MAX: usize = 2;

/// The key for dummy writes, which advance fjall's sequence number or fill up its journal. Scans never return this key.
const FILLER_KEY: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\0filler";
/// The size of each dummy value that is written to fill the journal, so that fjall starts a new one.
const FILLER_BYTES: u64 = 1 << 20;
/// Once the active journal exceeds this many bytes, fjall starts a new journal at the next flush.
const JOURNAL_BYTES: u64 = 64_000_000;

/// Interval at which a compaction checks whether a flush, or another compaction, has ended.
const POLL: Duration = Duration::from_millis(5);
/// How often a compaction checks whether snapshots still pin obsolete files. Each check costs a memtable flush.
const SNAPSHOT_POLL: Duration = Duration::from_millis(500);
/// How long a compaction waits for old snapshots, or for fjall's own compactions, before it fails.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Returns the size and the entry counts of `keyspace`. This walks the active memtable to count its tombstones.
pub(super) fn usage(keyspace: &Keyspace) -> TableUsage {
    let memtable = keyspace.tree.active_memtable();
    let unflushed = memtable.iter().filter(lsm_tree::InternalValue::is_tombstone).count() as u64;
    TableUsage {
        bytes: keyspace.disk_space() + memtable.size(),
        entries: keyspace.approximate_len() as u64,
        tombstones: keyspace.tree.tombstone_count() + unflushed,
        blobs: blobs::usage(keyspace),
    }
}

/// Returns the bytes of the files in the folder of `keyspace` that its tree no longer uses, or does not use yet.
pub(super) fn obsolete_bytes(keyspace: &Keyspace) -> u64 {
    files::allocated_bytes(keyspace.path()).saturating_sub(keyspace.disk_space())
}

/// The most that it takes to fill up a journal of `bytes`, until fjall starts a new one.
const fn padding_bytes(bytes: u64) -> u64 {
    JOURNAL_BYTES.saturating_sub(bytes) + 2 * FILLER_BYTES
}

/// One compaction of a fjall database that frees the space of deleted data.
pub(super) struct Rewrite<'a> {
    pub(super) fjall: &'a Fjall,
    pub(super) compaction: &'a Arc<Compaction>,
    /// The blob files that merges into the last level empty.
    pub(super) victims: &'a VictimFiles,
}

impl Rewrite<'_> {
    pub(super) fn run(&self) -> Result<(), StoreError> {
        self.begin_round();
        // First free the files that fjall's own compactions have made obsolete, because they may fill the disk.
        if self.compaction.space.free()? > 2 * self.fjall.memtable_bytes {
            self.free_obsolete_files()?;
        }
        if self.compaction.plan.tables.is_empty() && !self.can_free_journals()? {
            return if self.compaction.space.spare_bytes()? > 0 { self.free_obsolete_files() } else { Ok(()) };
        }
        self.flush_all()?;
        let rewritten = self.compaction.each_table(|table| self.rewrite(table));
        // Damage may have stopped the store. The next step would then fail too, and hide the kind of the error.
        if matches!(rewritten, Err(StoreError::Corrupt(_))) {
            return rewritten;
        }
        self.free_obsolete_files()?;
        self.fjall.race.restart(0);
        if let Some(bytes_min) = self.compaction.plan.journal_bytes_min {
            self.replace_journal(bytes_min)?;
        }
        rewritten
    }

    /// Fails if the database has stopped, or the store is closing. Otherwise sleeps for `time`.
    fn pause(&self, time: Duration) -> Result<(), StoreError> {
        self.fjall.failure.check()?;
        self.fjall.database.persist(PersistMode::Buffer).map_err(|e| read_error(&e))?;
        self.compaction.pause(time)
    }

    /// Runs a call that changes fjall's files. A failure leaves the files in an unknown state, so it stops the store.
    fn change_files<T>(&self, call: impl FnOnce() -> Result<T, fjall::Error>) -> Result<T, StoreError> {
        self.pause(Duration::ZERO)?;
        let outcome = catch_corruption(|| call().map_err(|e| read_error(&e)));
        // A merge aborted by shutdown leaves the files consistent, so return before recording it as a failure.
        self.compaction.pause(Duration::ZERO)?;
        outcome.inspect_err(|e| self.fjall.failure.set(format!("a compaction failed: {e}")))
    }

    /// Flushes the memtables of `tables`, and waits for the flushes.
    fn flush(&self, tables: &[Table]) -> Result<(), StoreError> {
        for keyspace in tables.iter().map(|table| self.fjall.tables.of(*table)) {
            let seqno = self.fjall.database.seqno();
            // fjall keeps a journal until every keyspace has flushed past its end. So give this keyspace a dummy value
            // to flush. A tombstone would not work, because a compaction may drop it.
            self.change_files(|| keyspace.insert(FILLER_KEY, []).and_then(|()| keyspace.rotate_memtable()))?;
            while keyspace.tree.get_highest_persisted_seqno().is_none_or(|newest| newest < seqno) {
                self.pause(POLL)?;
            }
        }
        Ok(())
    }

    /// Flushes all memtables, and frees the files that are obsolete afterwards.
    ///
    /// A flush starts all overdue compactions at once, which could fill a nearly full disk. On such a disk, this first
    /// runs them one at a time.
    fn flush_all(&self) -> Result<(), StoreError> {
        for table in Table::ALL {
            let keyspace = self.fjall.tables.of(table);
            let began = Instant::now();
            while self.compaction.space.level() == FreeSpace::Low && began.elapsed() < WAIT_MAX {
                let before = keyspace.tree.current_version().id();
                let strategy = &keyspace.config.compaction_strategy;
                self.merge(keyspace, |seqno| keyspace.tree.compact(strategy.clone(), seqno))?;
                // Compact the metadata table only once. `free_obsolete_files` adds a new SSTable to it, so there would
                // always be more to compact.
                if table == Table::Meta || keyspace.tree.current_version().id() == before {
                    break;
                }
                self.free_obsolete_files()?;
            }
            if self.compaction.space.level() == FreeSpace::Exhausted {
                return Err(StoreError::Full("the disk has no space to flush the memtables".into()));
            }
            self.flush(&[table])?;
        }
        self.free_obsolete_files()
    }

    /// Frees the disk space of obsolete files, after waiting for the snapshots that may still use them.
    ///
    /// fjall deletes such files only after another write and memtable flush, so this function does both.
    fn free_obsolete_files(&self) -> Result<(), StoreError> {
        let database = &self.fjall.database;
        let began = Instant::now();
        // On a nearly full disk, let running compactions finish first. The flush below starts new ones, which would
        // compete with them for space.
        while self.compaction.space.level() != FreeSpace::Enough && began.elapsed() < WAIT_MAX {
            self.pause(POLL)?;
            if database.active_compactions() == 0 {
                break;
            }
        }
        let seqno = database.visible_seqno();
        let began = Instant::now();
        loop {
            self.flush(&[Table::Meta])?;
            if database.supervisor.snapshot_tracker.get_seqno_safe_to_gc() >= seqno {
                break;
            }
            if began.elapsed() > WAIT_MAX {
                return Err(StoreError::Io(format!("a snapshot has kept the old files for {WAIT_MAX:?}")));
            }
            self.pause(SNAPSHOT_POLL)?;
        }
        let released = self.fjall.maintenance.collect_trash();
        while !self.fjall.maintenance.has_emptied_trash_since(released) && released.elapsed() < WAIT_MAX {
            self.pause(POLL)?;
        }
        Ok(())
    }

    /// Rewrites `table` without its deleted data. Returns its size before that, in bytes.
    fn rewrite(&self, table: Table) -> Result<u64, StoreError> {
        let keyspace = self.fjall.tables.of(table);
        let bytes = keyspace.disk_space();
        let blob_files_end = blobs::next_file(keyspace);
        if blob_files_end == 0 {
            return self.merge_levels(table).map(|()| bytes);
        }
        let mut emptied = Vec::new();
        loop {
            let victims = self.choose_victims(blob_files_end)?;
            Rewrite { victims: &victims, ..*self }.merge_levels(table)?;
            // fjall deletes a blob file in the first merge after the one that dropped its last pointer. These two
            // levels are empty now, so this merge does nothing else.
            self.merge(keyspace, |seqno| keyspace.tree.compact(Arc::new(PullDown(1, 2)), seqno))?;
            self.free_obsolete_files()?;
            self.begin_round();
            if !victims.has_more {
                return Ok(bytes);
            }
            if victims.files.is_empty() || victims.files == emptied {
                let why = "the disk has no space to move the live values of a blob file";
                return Err(StoreError::Full(why.into()));
            }
            emptied = victims.files;
        }
    }

    /// Limits what clients may write until the next round. A store that only grows has little to free, and no limit.
    ///
    /// The limit also holds during a compaction of other tables, because no dead value is freed until that has ended.
    fn begin_round(&self) {
        let usage = blobs::usage(&self.fjall.tables.records);
        self.fjall.race.restart(if usage.dead_bytes > usage.bytes / 10 { blobs::round_bytes(usage) } else { 0 });
    }

    /// Chooses the blob files below the id `end` that the next merge empties. Their space is then freed gradually.
    fn choose_victims(&self, end: u64) -> Result<VictimFiles, StoreError> {
        let keyspace = &self.fjall.tables.records;
        let victims = blobs::choose_victims(keyspace, self.compaction, end)?;
        victims.files.iter().for_each(|file| self.fjall.maintenance.hold(blob_path(keyspace, *file)));
        Ok(victims)
    }

    /// Merges all SSTables of `table` into the last level.
    fn merge_levels(&self, table: Table) -> Result<(), StoreError> {
        let keyspace = self.fjall.tables.of(table);
        let table_bytes = self.fjall.table_bytes;
        let is_small = self.victims.live_bytes == 0
            && bytes_of(&files_in(keyspace, 0..=LAST_LEVEL)) <= MAJOR_INPUT_MAX * table_bytes;
        let output = if is_small { self.make_space(&files_in(keyspace, 0..=LAST_LEVEL), LAST_LEVEL)? } else { None };
        if output.is_some_and(|output| output <= MAJOR_OUTPUT_MAX * table_bytes) {
            return self.merge(keyspace, |seqno| keyspace.tree.major_compact(table_bytes, seqno)).map(drop);
        }
        // If the disk has no space to merge one level, still merge the deeper levels, which may free space.
        let mut outcome = Ok(());
        for upper in 0..LAST_LEVEL {
            match self.pull_down(table, upper) {
                Err(full @ StoreError::Full(_)) => outcome = Err(full),
                other => other?,
            }
        }
        outcome
    }

    /// Sets disk space aside for a merge of `input` into the level `target`. Returns an upper bound of the merge's
    /// output in bytes, or `None` if the disk has too little space.
    fn make_space(&self, input: &[lsm_tree::Table], target: u8) -> Result<Option<u64>, StoreError> {
        let moved = if target == LAST_LEVEL { self.victims.live_bytes } else { 0 };
        let mut bytes = bytes_of(input);
        let budget = self.compaction.space.compaction_budget()?.saturating_sub(moved);
        if bytes > budget {
            bytes = self.measure_output(input, target, budget)?;
        }
        let bytes = (bytes <= budget).then_some(bytes);
        self.compaction.space.set_aside(bytes.map_or(0, |bytes| bytes + moved));
        Ok(bytes)
    }

    /// Returns how many bytes a merge of the files `input` into level `target` would write. Stops counting above
    /// `bytes_max`.
    ///
    /// Reads the files directly, because a normal scan skips deleted values that this merge would keep.
    fn measure_output(&self, input: &[lsm_tree::Table], target: u8, bytes_max: u64) -> Result<u64, StoreError> {
        let seqno = self.fjall.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        let mut bytes = 0;
        let mut previous = None;
        let mut entries = Merger::new(input.iter().map(lsm_tree::Table::iter).collect());
        while let Some(entry) = catch_corruption(|| entries.next().transpose().map_err(|e| read_error(&e.into())))? {
            let is_replaced = previous.as_ref() == Some(&entry.key.user_key);
            let is_obsolete = is_replaced || (entry.is_tombstone() && target == LAST_LEVEL);
            if !is_obsolete || entry.key.seqno >= seqno {
                self.compaction.count(&mut bytes, &entry.key.user_key, &entry.value)?;
            }
            if bytes > bytes_max {
                break;
            }
            previous = Some(entry.key.user_key);
        }
        Ok(bytes)
    }

    /// Merges level `upper` of `table` into the next level. If the disk has no space for the whole output, merges a few
    /// files at a time.
    fn pull_down(&self, table: Table, upper: u8) -> Result<(), StoreError> {
        let keyspace = self.fjall.tables.of(table);
        let mut began = Instant::now();
        let is_last = upper + 1 == LAST_LEVEL;
        let input = || files_in(keyspace, upper..=upper + 1);
        while !file_ids(keyspace, upper).is_empty() || (is_last && !input().is_empty()) {
            if self.make_space(&input(), upper + 1)?.is_none() {
                if is_last {
                    self.split(table)?;
                }
                let files = file_ids(keyspace, upper).len();
                let refused_bytes = self.merge_in_steps(table, upper)?;
                // Settle for merging half of the level's files. A stepwise merge may never empty the level, because
                // fjall skips files outside the next level's key range.
                if refused_bytes.is_none() && files > 0 && file_ids(keyspace, upper).len() <= files / 2 {
                    return Ok(());
                }
                // The disk has no space to merge level `upper` into level `upper + 1`. So first shrink level `upper +
                // 1` by merging it into the level below. The retry then needs less space.
                if !is_last {
                    let below = file_ids(keyspace, upper + 1).len();
                    self.merge_in_steps(table, upper + 1)?;
                    if file_ids(keyspace, upper + 1).len() < below {
                        began = Instant::now();
                        continue;
                    }
                }
                let bytes = refused_bytes.unwrap_or_else(|| bytes_of(&input()));
                let name = table.name();
                let budget = self.compaction.space.compaction_budget()?;
                return Err(StoreError::Full(format!(
                    "the next step for the table {name} may write {bytes} bytes, and the disk can spare {budget}"
                )));
            }
            if self.merge(keyspace, |seqno| keyspace.tree.compact(Arc::new(PullDown(upper, upper + 1)), seqno))? {
                return self.free_obsolete_files();
            }
            // fjall declines a merge while one of its workers compacts some of the same files.
            if began.elapsed() > WAIT_MAX {
                return Err(StoreError::Io(format!(
                    "the engine's own compactions have run without a pause for {WAIT_MAX:?}"
                )));
            }
            self.pause(SNAPSHOT_POLL)?;
        }
        Ok(())
    }

    /// Splits the second to last LSM level of `table` into small files, so that each can be merged down with little
    /// disk space. One large file of tombstones could overlap the whole last level. Does nothing unless all levels
    /// above are empty.
    fn split(&self, table: Table) -> Result<(), StoreError> {
        let keyspace = self.fjall.tables.of(table);
        let budget = self.compaction.space.compaction_budget()?;
        let files = file_ids(keyspace, LAST_LEVEL - 1).len();
        let pieces = (bytes_of(&level_files(keyspace, LAST_LEVEL)) / (budget / 8).max(1)).min(PIECES_MAX);
        if !(1..=SPLIT_FILES_MAX).contains(&files) || pieces <= SPLIT_FILES_MAX as u64 {
            return Ok(());
        }
        // A merge of level 0 does not compress, so its output may be larger than its input.
        let bytes = self.measure_output(&level_files(keyspace, LAST_LEVEL - 1), LAST_LEVEL - 1, budget)?;
        if bytes > budget {
            return Ok(());
        }
        let mut piece_bytes = bytes.div_ceil(pieces);
        let mut cuts = Vec::new();
        if piece_bytes <= BLOCK_BYTES as u64 {
            // Each block becomes a piece. A group of files has up to two cuts.
            cuts = cutting_keys(keyspace, pieces.min(PIECES_MAX / 2) as usize)?;
            piece_bytes = 1;
        }
        // Move the files to level 0, because only a merge from there can produce very small files.
        //
        // Reads treat level 0 as the newest data, so the move is safe only if no newer files exist. Block flushes until
        // it is done.
        let no_flush = keyspace.tree.get_flush_lock();
        if !files_in(keyspace, 0..=LAST_LEVEL - 2).is_empty() {
            return Ok(());
        }
        self.change_files(|| Ok(keyspace.tree.compact(Arc::new(MoveDown(LAST_LEVEL - 1, 0)), 0)?))?;
        drop(no_flush);
        self.compaction.space.set_aside(bytes);
        self.change_files(|| cuts.into_iter().try_for_each(|key| keyspace.remove(key)))?;
        // Flush to add a second sorted run to level 0. With only one, the merge below would just move the files instead
        // of splitting them.
        self.flush(&[table])?;
        // Merge level 0 into small files. They land in a new level above the last one, because the small file size
        // makes fjall consider the last level full.
        let strategy = Leveled::default().with_l0_threshold(1).with_table_target_size(piece_bytes);
        let strategy = strategy.with_level_ratio_policy(vec![f32::MAX]);
        self.merge(keyspace, |seqno| keyspace.tree.compact(Arc::new(strategy), seqno))?;
        self.free_obsolete_files()
    }

    /// Merges level `upper` into the next level, a few files per step. Stops if the disk has no space for a step, and
    /// then returns the size of that step's input in bytes.
    fn merge_in_steps(&self, table: Table, upper: u8) -> Result<Option<u64>, StoreError> {
        let keyspace = self.fjall.tables.of(table);
        // The files of level 0 overlap, so they can only be merged all at once.
        let steps_max = if upper == 0 { 0 } else { file_ids(keyspace, upper).len() };
        for _ in 0..steps_max {
            let Some(input) = smallest_step(keyspace, upper) else { break };
            let bytes = bytes_of(&input);
            // fjall may merge level 0 instead of the chosen files, so the output size is uncertain. Require space for
            // the whole input. A merge into the last level does not have this risk.
            let is_risky = upper + 1 < LAST_LEVEL && bytes > self.compaction.space.compaction_budget()?;
            if is_risky || self.make_space(&input, upper + 1)?.is_none() {
                return Ok(Some(bytes));
            }
            drop(input);
            let strategy = step_strategy(keyspace, upper, bytes, self.fjall.table_bytes);
            self.merge(keyspace, |seqno| keyspace.tree.compact(strategy, seqno))?;
            self.free_obsolete_files()?;
        }
        Ok(None)
    }

    /// Runs `merge` under the rate limit. `merge` gets the sequence number below which old versions may be dropped.
    /// Returns false if fjall has declined the merge.
    fn merge(&self, keyspace: &Keyspace, merge: impl FnOnce(u64) -> lsm_tree::Result<()>) -> Result<bool, StoreError> {
        let seqno = self.fjall.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        let _merging = self.fjall.maintenance.merging();
        let running = RunningMerge {
            compaction: Arc::clone(self.compaction),
            keyspace: keyspace.clone(),
            race: Arc::clone(&self.fjall.race),
            relocation: Relocation::of(keyspace, self.victims),
        };
        let merged = self.change_files(|| Ok(filter::run(running, || merge(seqno))?));
        self.compaction.space.set_aside(0);
        merged
    }

    /// Whether a flush of all memtables would free journals, and the disk can spare the space that this takes first.
    fn can_free_journals(&self) -> Result<bool, StoreError> {
        let journals = journal::list(&self.fjall.directory).map_err(|e| io_error(&e))?;
        let bytes = journals.last().map_or(0, |(_, path)| files::allocated_bytes(path));
        let is_replaced = self.compaction.plan.journal_bytes_min.is_some_and(|bytes_min| bytes >= bytes_min);
        let padding = if is_replaced { padding_bytes(bytes) } else { 0 };
        let unflushed = Table::ALL.map(|table| self.fjall.tables.of(table).tree.active_memtable().size());
        let needed = padding + unflushed.iter().sum::<u64>();
        Ok((is_replaced || journals.len() > 1) && needed <= self.compaction.space.spare_bytes()?)
    }

    /// Makes fjall start a new journal and delete the current one, if the current one has at least `bytes_min` bytes.
    ///
    /// fjall does that only when the journal is full, which never happens in an idle store. So this function fills the
    /// journal with dummy values.
    fn replace_journal(&self, bytes_min: u64) -> Result<(), StoreError> {
        let newest = || journal::list(&self.fjall.directory).map(|mut all| all.pop()).map_err(|e| io_error(&e));
        let Some((number, path)) = newest()? else { return Ok(()) };
        let mut bytes = files::allocated_bytes(&path);
        // The padding must leave space for compactions, or a crash in between would leave the journal for good.
        let space = &self.compaction.space;
        if bytes < bytes_min || padding_bytes(bytes) > space.compaction_budget()?.min(space.spare_bytes()?) {
            return Ok(());
        }
        let meta = &self.fjall.tables.meta;
        let filler = fjall::Slice::from(vec![0xff; FILLER_BYTES as usize]);
        for _ in 0..=JOURNAL_BYTES / FILLER_BYTES {
            // Fill the journal without filling the memtable: write a large value, and overwrite it with an empty one in
            // the same batch.
            let mut batch = self.fjall.database.batch();
            batch.insert(meta, FILLER_KEY, filler.clone());
            batch.insert(meta, FILLER_KEY, []);
            self.change_files(|| batch.commit())?;
            self.fjall.journal_sync.wrote(FILLER_BYTES)?;
            self.compaction.throttle(FILLER_BYTES)?;
            bytes += FILLER_BYTES;
            if bytes > JOURNAL_BYTES {
                self.flush(&[Table::Meta])?;
            }
            if newest()?.is_none_or(|(newest, _)| newest != number) {
                break;
            }
        }
        self.flush_all()
    }
}
