//! The levels of a keyspace: their files, when fjall merges level 0, and how overdue that merge is.
//!
//! Each merge of level 0 rewrites all of level 1, because keys begin with a hash. So the records collect more flushes
//! for one merge than fjall does by default. A read then checks a few more Bloom filters.

use super::table_bytes;
use crate::options::Options;
use fjall::compaction::Leveled;
use fjall::{AbstractTree as _, Keyspace};
use mks_logic::port::Table;
use std::ops::RangeInclusive;

/// The last of the seven levels of an LSM tree. fjall drops tombstones only when it compacts into this level.
pub(super) const LAST_LEVEL: u8 = 6;

/// The sorted runs in level 0 at which fjall merges it by default.
const RUNS_DEFAULT: u8 = 4;
/// The same for records with their values. One or two of these runs are tiny: fjall also flushes when it starts a new
/// journal.
const RUNS_RECORDS: u8 = 7;

/// Returns the table files in one level of `keyspace`.
pub(super) fn level_files(keyspace: &Keyspace, level: u8) -> Vec<lsm_tree::Table> {
    let version = keyspace.tree.current_version();
    let runs: Vec<_> = version.level(level.into()).into_iter().flat_map(|level| level.iter()).collect();
    debug_assert!(level == 0 || runs.len() <= 1, "the files of level {level} overlap");
    runs.into_iter().flat_map(|run| run.iter().cloned()).collect()
}

/// Returns the table files in the `levels` of `keyspace`. A file keeps its disk space while the result refers to it.
pub(super) fn files_in(keyspace: &Keyspace, levels: RangeInclusive<u8>) -> Vec<lsm_tree::Table> {
    let version = keyspace.tree.current_version();
    let levels = levels.filter_map(|level| version.level(level.into()));
    levels.flat_map(|level| level.iter()).flat_map(|run| run.iter().cloned()).collect()
}

/// Returns the ids of the table files in one level of `keyspace`.
pub(super) fn file_ids(keyspace: &Keyspace, number: u8) -> Vec<u64> {
    level_files(keyspace, number).iter().map(lsm_tree::Table::id).collect()
}

pub(super) fn bytes_of<'a>(files: impl IntoIterator<Item = &'a lsm_tree::Table>) -> u64 {
    files.into_iter().map(|file| file.metadata.file_size).sum()
}

/// The compaction strategy of a new keyspace. fjall stores it, so a keyspace keeps the one that it was created with.
pub(super) fn strategy(options: &Options, table: Table) -> Leveled {
    if table == Table::Records && options.value_separation_bytes == 0 {
        // Level 1 holds as many SSTables as level 0 has runs. Smaller ones keep a merge within the disk's reserve.
        Leveled::default().with_l0_threshold(RUNS_RECORDS).with_table_target_size(table_bytes(options) / 4 * 3)
    } else {
        Leveled::default().with_l0_threshold(RUNS_DEFAULT).with_table_target_size(table_bytes(options))
    }
}

/// How many more sorted runs level 0 has than start its merge. `None` if no merge is due.
pub(super) fn overdue_runs(keyspace: &Keyspace) -> Option<usize> {
    let settings = keyspace.config.compaction_strategy.get_config();
    let threshold = settings.iter().find(|(name, _)| **name == *b"leveled_l0_threshold");
    let threshold = threshold.and_then(|(_, value)| value.first().copied()).unwrap_or(RUNS_DEFAULT);
    keyspace.tree.l0_run_count().checked_sub(threshold.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use fjall::{Database, KeyspaceCreateOptions};
    use std::sync::Arc;

    #[test]
    fn a_get_below_level_0_loads_only_a_part_of_the_filter_and_the_index() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::builder(directory.path()).worker_threads_unchecked(0).open().unwrap();
        let create = || super::super::create_options(&Options::default(), Table::Records);
        let keyspace = database.keyspace("records", create).unwrap();
        for run in 0..u32::from(RUNS_RECORDS) {
            for number in 0..4_000 {
                keyspace.tree.insert((number * 8 + run).to_be_bytes(), [0; 100], 0);
            }
            keyspace.tree.flush_active_memtable(0).unwrap();
        }
        keyspace.tree.compact(keyspace.config.compaction_strategy.clone(), 0).unwrap();
        assert_eq!(keyspace.tree.l0_run_count(), 0);
        let cache = &keyspace.tree.tree_config().cache;
        let before = cache.size();
        assert!(keyspace.tree.get(8_000u32.to_be_bytes(), u64::MAX).unwrap().is_some());
        let loaded = cache.size() - before + keyspace.tree.pinned_block_index_size() as u64;
        assert!(loaded < 16 << 10, "{loaded} bytes");
    }

    #[test]
    fn a_merge_is_due_by_the_strategy_that_the_keyspace_was_created_with() {
        let directory = tempfile::tempdir().unwrap();
        let overdue_after = |flushes: u8, table: Table| {
            let database = Database::builder(directory.path()).worker_threads_unchecked(0).open().unwrap();
            let strategy = Arc::new(strategy(&Options::default(), table));
            let create = || KeyspaceCreateOptions::default().compaction_strategy(strategy);
            let keyspace = database.keyspace("records", create).unwrap();
            for round in 0..flushes {
                keyspace.insert("key", [round]).unwrap();
                keyspace.tree.flush_active_memtable(0).unwrap();
            }
            overdue_runs(&keyspace)
        };
        assert_eq!(overdue_after(RUNS_RECORDS - 1, Table::Records), None);
        assert_eq!(overdue_after(3, Table::Hints), Some(2));
    }
}
