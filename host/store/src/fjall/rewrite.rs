//! Rewrites fjall's keyspaces without their deleted data, and frees the old table files and journals.
//!
//! fjall can't compact a chosen key range, and other crates can't implement its compaction strategies. So this module
//! combines the strategies that fjall has. `docs/design/storage.md` describes the steps.

use super::write_back::with_compaction;
use super::{Fjall, catch_corruption, io_error, journal, read_error};
use crate::compaction::{Compaction, Usage};
use crate::files;
use fjall::{AbstractTree as _, Keyspace, PersistMode};
use lsm_tree::compaction::{Leveled, MoveDown, PullDown};
use mks_logic::port::{FreeSpace, StoreError, Table};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The last of the seven levels of an LSM tree. fjall drops tombstones only when it compacts into this level.
const LAST_LEVEL: u8 = 6;

/// Limits of the input and the output of a major compaction, in full table files. A major compaction blocks all other
/// compactions of its keyspace, so it must be short.
const MAJOR_INPUT_MAX: u64 = 16;
const MAJOR_OUTPUT_MAX: u64 = 2;

/// Most files into which a level is split for a stepwise merge. With more, fjall takes too long to choose a step.
const PIECES_MAX: u64 = 256;

/// A reserved key that scans never return. Writing it advances fjall's sequence number, and pads the journal.
const FILLER_KEY: &[u8] = b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\0filler";
/// Bytes by which one write pads the journal.
const FILLER_BYTES: u64 = 1 << 20;
/// fjall starts a new journal at the first flush after the active journal has exceeded this size, bytes.
const JOURNAL_BYTES: u64 = 64_000_000;

/// Interval at which a compaction checks whether a flush, or another compaction, has ended.
const POLL: Duration = Duration::from_millis(20);
/// Interval at which a compaction checks whether old snapshots are closed. Each check flushes a memtable.
const SNAPSHOT_POLL: Duration = Duration::from_millis(500);
/// How long a compaction on a nearly full disk waits for fjall's workers to become idle before it goes on.
const WORKERS_WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a compaction waits for old snapshots, or for fjall's own compactions, before it fails.
const WAIT_MAX: Duration = Duration::from_secs(120);

/// Returns the size and the entry counts of `keyspace`. This walks the active memtable to count its tombstones.
pub(super) fn usage(keyspace: &Keyspace) -> Usage {
    let memtable = keyspace.tree.active_memtable();
    let unflushed = memtable.iter().filter(lsm_tree::InternalValue::is_tombstone).count() as u64;
    Usage {
        bytes: keyspace.disk_space() + memtable.size(),
        entries: keyspace.approximate_len() as u64,
        tombstones: keyspace.tree.tombstone_count() + unflushed,
    }
}

/// Returns the table files in one level of `keyspace`.
fn level(keyspace: &Keyspace, level: u8) -> Vec<lsm_tree::Table> {
    let version = keyspace.tree.current_version();
    let runs: Vec<_> = version.level(level.into()).into_iter().flat_map(|level| level.iter()).collect();
    debug_assert!(level == 0 || runs.len() <= 1, "the files of level {level} overlap");
    runs.into_iter().flat_map(|run| run.iter().cloned()).collect()
}

/// Returns a strategy that merges level 0 into files of `target_bytes`, if the highest other level in use is no larger
/// than that. If only the last level is in use, the output forms a new level above it.
fn level_0_strategy(target_bytes: u64) -> Arc<Leveled> {
    let strategy = Leveled::default().with_l0_threshold(1).with_table_target_size(target_bytes);
    Arc::new(strategy.with_level_ratio_policy(vec![f32::MAX]))
}

fn bytes_of<'a>(files: impl IntoIterator<Item = &'a lsm_tree::Table>) -> u64 {
    files.into_iter().map(|file| file.metadata.file_size).sum()
}

/// Returns the input bytes and the key range of the smallest merge that fjall's leveled strategy can choose between two
/// sorted levels. The strategy takes consecutive files of `lower`, and the files of `upper` within their key range.
fn smallest_step(upper: &[lsm_tree::Table], lower: &[lsm_tree::Table]) -> Option<(u64, lsm_tree::KeyRange)> {
    let step = |file: &lsm_tree::Table| {
        let keys = &file.metadata.key_range;
        // The strategy moves a file that overlaps nothing below it, which writes no data.
        let next = lower.get(lower.partition_point(|below| below.metadata.key_range.max() < keys.min()));
        if next.is_none_or(|next| next.metadata.key_range.min() > keys.max()) {
            return Some((0, keys.clone()));
        }
        let first = lower.partition_point(|below| below.metadata.key_range.min() <= keys.min()).checked_sub(1)?;
        let last = lower.partition_point(|below| below.metadata.key_range.max() < keys.max());
        let window = lower.get(first..=last)?;
        let covered = lsm_tree::KeyRange::aggregate(window.iter().map(|below| &below.metadata.key_range));
        let pulled_in = bytes_of(upper.iter().filter(|file| covered.contains_range(&file.metadata.key_range)));
        Some((bytes_of(window) + pulled_in, covered))
    };
    upper.iter().filter_map(step).min_by_key(|(bytes, _)| *bytes)
}

/// One compaction of a fjall database that frees the space of deleted data.
pub(super) struct Rewrite<'a> {
    pub(super) fjall: &'a Fjall,
    pub(super) compaction: &'a Arc<Compaction>,
}

impl Rewrite<'_> {
    pub(super) fn run(&self) -> Result<(), StoreError> {
        if self.compaction.space.level() == FreeSpace::Exhausted {
            return Err(StoreError::Full("the disk has no space to flush the memtables".into()));
        }
        self.flush(&Table::ALL)?;
        self.release()?;
        let rewritten = self.compaction.each_table(|table| self.rewrite(table));
        self.release()?;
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

    /// Runs a call that changes fjall's files. A failure stops the store, because their state is then unknown.
    fn change<T>(&self, call: impl FnOnce() -> Result<T, fjall::Error>) -> Result<T, StoreError> {
        self.pause(Duration::ZERO)?;
        let outcome = catch_corruption(|| call().map_err(|e| read_error(&e)));
        // A closing store makes the compaction filter return an error, which leaves the files consistent.
        self.compaction.pause(Duration::ZERO)?;
        outcome.inspect_err(|e| self.fjall.failure.set(format!("a compaction failed: {e}")))
    }

    /// Flushes the memtables of `tables`, and waits for the flushes.
    fn flush(&self, tables: &[Table]) -> Result<(), StoreError> {
        for keyspace in tables.iter().map(|table| self.fjall.tables.of(*table)) {
            let seqno = self.fjall.database.seqno();
            // fjall deletes a journal only if each keyspace has an entry in its files that is at least as new. A
            // compaction may drop a tombstone, so the newest entry must be a value.
            self.change(|| keyspace.insert(FILLER_KEY, []).and_then(|()| keyspace.rotate_memtable()))?;
            while keyspace.tree.get_highest_persisted_seqno().is_none_or(|newest| newest < seqno) {
                self.pause(POLL)?;
            }
        }
        Ok(())
    }

    /// Waits until no snapshot predates this call, and until the files that earlier compactions replaced are freed.
    ///
    /// fjall keeps replaced files until a memtable is rotated after a later write.
    fn release(&self) -> Result<(), StoreError> {
        let (database, began) = (&self.fjall.database, Instant::now());
        // A flush starts fjall's own compactions. On a nearly full disk, let them end first, because their output
        // competes for the free space.
        while self.compaction.space.level() != FreeSpace::Enough && began.elapsed() < WORKERS_WAIT_MAX {
            self.pause(POLL)?;
            if database.active_compactions() == 0 {
                break;
            }
        }
        let seqno = database.visible_seqno();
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
        let released = Instant::now();
        while !self.fjall.maintenance.has_emptied_trash_since(released) && released.elapsed() < WAIT_MAX {
            self.pause(POLL)?;
        }
        Ok(())
    }

    /// Merges all files of `table` into the last level. Returns their size before the merge, in bytes.
    fn rewrite(&self, table: Table) -> Result<u64, StoreError> {
        let (keyspace, table_bytes) = (self.fjall.tables.of(table), self.fjall.table_bytes);
        let bytes = keyspace.disk_space();
        let output = if bytes <= MAJOR_INPUT_MAX * table_bytes { self.make_space(table, bytes)? } else { None };
        if output.is_some_and(|output| output <= MAJOR_OUTPUT_MAX * table_bytes) {
            self.merge(keyspace, |seqno| keyspace.tree.major_compact(table_bytes, seqno))?;
            return Ok(bytes);
        }
        let first = u8::from(self.drain_level_0(table)?);
        (first..LAST_LEVEL).try_for_each(|upper| self.pull_down(table, upper))?;
        Ok(bytes)
    }

    /// Tries to merge level 0 of `table` directly into the highest level in use, which skips the empty levels between
    /// them. Returns whether the files have left level 0.
    fn drain_level_0(&self, table: Table) -> Result<bool, StoreError> {
        let keyspace = self.fjall.tables.of(table);
        let files = level(keyspace, 0);
        let top_bytes = (1..LAST_LEVEL).map(|n| bytes_of(&level(keyspace, n))).find(|bytes| *bytes > 0).unwrap_or(0);
        // A worker of fjall may empty the highest level meanwhile, so the merge may include any level but the last.
        let input_bytes = (0..LAST_LEVEL).map(|n| bytes_of(&level(keyspace, n))).sum();
        if !files.is_empty() && self.make_space(table, input_bytes)?.is_some() {
            let strategy = level_0_strategy(self.fjall.table_bytes.max(top_bytes));
            self.merge(keyspace, |seqno| keyspace.tree.compact(strategy, seqno))?;
            self.release()?;
        }
        Ok(level(keyspace, 0).iter().all(|file| files.iter().all(|old| old.id() != file.id())))
    }

    /// Sets disk space aside for a merge of `input_bytes` of `table`. Returns an upper bound of the merge's output in
    /// bytes, or `None` if the disk has too little space.
    fn make_space(&self, table: Table, input_bytes: u64) -> Result<Option<u64>, StoreError> {
        let bytes = match self.compaction.output_bytes(self.fjall, table, input_bytes) {
            Err(StoreError::Full(_)) => None,
            other => Some(other?),
        };
        self.compaction.space.set_aside(bytes.unwrap_or(0));
        Ok(bytes)
    }

    /// Merges the level `upper` of `table` with the level below. If the disk has no space for the output, smaller steps
    /// free some first.
    fn pull_down(&self, table: Table, upper: u8) -> Result<(), StoreError> {
        let (keyspace, began) = (self.fjall.tables.of(table), Instant::now());
        let is_last = upper + 1 == LAST_LEVEL;
        loop {
            let (above, below) = (level(keyspace, upper), level(keyspace, upper + 1));
            if above.is_empty() && (!is_last || below.is_empty()) {
                return Ok(());
            }
            let input_bytes = bytes_of(above.iter().chain(&below));
            if self.make_space(table, input_bytes)?.is_none() {
                if is_last {
                    self.split(table)?;
                }
                let files = level(keyspace, LAST_LEVEL - 1).len();
                self.merge_in_steps(table)?;
                let left = level(keyspace, LAST_LEVEL - 1).len();
                // A file that no step can take has few keys for the data below it, so it hides little of that data.
                if is_last && files > 0 && left <= files / 2 {
                    return Ok(());
                } else if !is_last && left < files {
                    continue;
                }
                let name = table.name();
                return Err(StoreError::Full(format!("rewriting the table {name} needs up to {input_bytes} bytes")));
            }
            if self.merge(keyspace, |seqno| keyspace.tree.compact(Arc::new(PullDown(upper, upper + 1)), seqno))? {
                return self.release();
            }
            // fjall declines a merge while one of its workers compacts some of the same files.
            if began.elapsed() > WAIT_MAX {
                return Err(StoreError::Io(format!("the engine's own compactions left no gap for {WAIT_MAX:?}")));
            }
            self.pause(SNAPSHOT_POLL)?;
        }
    }

    /// Splits the second to last level of `table` into small files, so that each overlaps little of the last level. One
    /// file of tombstones can otherwise span the whole keyspace. Does nothing while a higher level has files.
    fn split(&self, table: Table) -> Result<(), StoreError> {
        let keyspace = self.fjall.tables.of(table);
        let (above, step_bytes) = (level(keyspace, LAST_LEVEL - 1), self.compaction.space.compaction_budget()? / 8);
        let pieces = (bytes_of(&level(keyspace, LAST_LEVEL)) / step_bytes.max(1)).min(PIECES_MAX);
        if above.is_empty() || pieces <= above.len() as u64 || self.make_space(table, bytes_of(&above))?.is_none() {
            return Ok(());
        }
        // Only a merge of level 0 lets the caller choose small files, so move the level there. Reads take level 0 for
        // the newest data. So the levels between must be empty, and no flush may add a file before the move.
        let no_flush = keyspace.tree.get_flush_lock();
        if (0..LAST_LEVEL - 1).any(|n| !level(keyspace, n).is_empty()) {
            return Ok(());
        }
        self.change(|| Ok(keyspace.tree.compact(Arc::new(MoveDown(LAST_LEVEL - 1, 0)), 0)?))?;
        drop(no_flush);
        // Add a second, overlapping file. fjall would move a single sorted run back without rewriting it.
        self.flush(&[table])?;
        let strategy = level_0_strategy(bytes_of(&above).div_ceil(pieces));
        self.merge(keyspace, |seqno| keyspace.tree.compact(strategy, seqno))?;
        self.release()
    }

    /// Merges the second to last level into the last level, a few files at a time, while each step fits on the disk.
    fn merge_in_steps(&self, table: Table) -> Result<(), StoreError> {
        let keyspace = self.fjall.tables.of(table);
        let upper = || level(keyspace, LAST_LEVEL - 1);
        for _ in 0..upper().len() {
            let above = upper();
            let Some((bytes, keys)) = smallest_step(&above, &level(keyspace, LAST_LEVEL)) else { break };
            let end = [keys.max().as_ref(), &[0]].concat();
            match self.compaction.output_bytes_in(self.fjall, table, (keys.min(), Some(&end)), bytes) {
                Err(StoreError::Full(_)) => break,
                output => self.compaction.space.set_aside(output?),
            }
            // With a threshold of 0, every level is over its size limit, and the strategy chooses the deepest one. It
            // refuses an input of more than 50 times the target size of a file.
            let target_bytes = self.fjall.table_bytes.max(bytes / 25);
            let strategy = Leveled::default().with_l0_threshold(0).with_table_target_size(target_bytes);
            self.merge(keyspace, |seqno| keyspace.tree.compact(Arc::new(strategy), seqno))?;
            self.release()?;
            if upper().iter().map(lsm_tree::Table::id).eq(above.iter().map(lsm_tree::Table::id)) {
                break;
            }
        }
        Ok(())
    }

    /// Runs `merge` under the rate limit. `merge` gets the sequence number below which old versions may be dropped.
    /// Returns false if fjall has declined the merge.
    fn merge(&self, keyspace: &Keyspace, merge: impl FnOnce(u64) -> lsm_tree::Result<()>) -> Result<bool, StoreError> {
        let seqno = self.fjall.database.supervisor.snapshot_tracker.get_seqno_safe_to_gc();
        let _merging = self.fjall.maintenance.merging();
        let merged = self.change(|| Ok(with_compaction(self.compaction, keyspace, || merge(seqno))?));
        self.compaction.space.set_aside(0);
        merged
    }

    /// Makes fjall delete its active journal, if the journal has at least `bytes_min` bytes.
    ///
    /// fjall replaces only a full journal, and an idle store never fills one. So this pads the journal.
    fn replace_journal(&self, bytes_min: u64) -> Result<(), StoreError> {
        let newest = || journal::list(&self.fjall.directory).map(|mut all| all.pop()).map_err(|e| io_error(&e));
        let Some((number, path)) = newest()? else { return Ok(()) };
        let mut bytes = files::allocated_bytes(&path);
        if bytes < bytes_min || JOURNAL_BYTES.saturating_sub(bytes) > self.compaction.space.compaction_budget()? {
            return Ok(());
        }
        let (meta, filler) = (&self.fjall.tables.meta, fjall::Slice::from(vec![0xff; FILLER_BYTES as usize]));
        for _ in 0..=JOURNAL_BYTES / FILLER_BYTES {
            // The second value replaces the first in the memtable, so the padding reaches only the journal.
            let mut batch = self.fjall.database.batch();
            batch.insert(meta, FILLER_KEY, filler.clone());
            batch.insert(meta, FILLER_KEY, []);
            self.change(|| batch.commit())?;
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
        self.flush(&Table::ALL)?;
        self.release()
    }
}
