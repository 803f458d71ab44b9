//! Makes fjall merge only a few files of one level, for a disk that has no space to merge the whole level.

use super::levels::{LAST_LEVEL, bytes_of, file_ids, level_files};
use fjall::Keyspace;
use lsm_tree::compaction::Leveled;
use std::sync::Arc;

/// Predicts the input files of fjall's next compaction from the given LSM level into the level below. fjall picks the
/// compaction with the fewest input bytes.
pub(super) fn smallest_step(keyspace: &Keyspace, number: u8) -> Option<Vec<lsm_tree::Table>> {
    let upper = level_files(keyspace, number);
    let lower = level_files(keyspace, number + 1);
    let step = |file: &lsm_tree::Table| {
        let keys = &file.metadata.key_range;
        // If a file overlaps nothing in the next level, fjall moves the file down without writing any data.
        let next = lower.get(lower.partition_point(|below| below.metadata.key_range.max() < keys.min()));
        if next.is_none_or(|next| next.metadata.key_range.min() > keys.max()) {
            return Some(Vec::new());
        }
        let first = lower.partition_point(|below| below.metadata.key_range.min() <= keys.min()).checked_sub(1)?;
        let last = lower.partition_point(|below| below.metadata.key_range.max() < keys.max());
        let window = lower.get(first..=last)?;
        let covered = lsm_tree::KeyRange::aggregate(window.iter().map(|below| &below.metadata.key_range));
        let pulled_in = upper.iter().filter(|file| covered.contains_range(&file.metadata.key_range));
        Some(pulled_in.chain(window).cloned().collect())
    };
    upper.iter().filter_map(step).min_by_key(|input| bytes_of(input))
}

/// Returns a compaction strategy that makes fjall run the smallest possible merge of LSM level `number` into the next
/// level. `input_bytes` is the size of that merge's input.
///
/// fjall picks the level that most exceeds its size limit. So the strategy sets artificial limits that single out this
/// level.
pub(super) fn step_strategy(keyspace: &Keyspace, number: u8, input_bytes: u64, table_bytes: u64) -> Arc<Leveled> {
    // fjall's leveled compaction rejects an input of more than 50 times the size of an output file.
    let strategy = |file_bytes: u64| Leveled::default().with_table_target_size(file_bytes.max(input_bytes / 25));
    if number + 1 == LAST_LEVEL {
        // A zero `l0_threshold` makes fjall merge into the last level, because it sets every level's size limit to
        // zero.
        return Arc::new(strategy(table_bytes).with_l0_threshold(0));
    }
    let levels_above = (1..number).skip_while(|above| file_ids(keyspace, *above).is_empty()).count();
    let (ratios, file_bytes) = match levels_above.checked_sub(1) {
        // fjall compacts the level that most exceeds its size limit. To select level `number`, use level size
        // multipliers that give it a limit of about 0, and the deeper levels no limit.
        Some(between) => ([vec![1.0; between], vec![1e-20, 1e30]].concat(), table_bytes),
        // Make the target file size small enough that fjall picks level `number` over level 0. It compares that level's
        // size, measured in target files, with the file count of level 0.
        None => (vec![f32::MAX], bytes_of(&level_files(keyspace, number)) / (file_ids(keyspace, 0).len() as u64 + 2)),
    };
    Arc::new(strategy(file_bytes.min(table_bytes)).with_l0_threshold(1).with_level_ratio_policy(ratios))
}

#[cfg(test)]
mod tests {
    use super::*;
    use fjall::{AbstractTree as _, Database, KeyspaceCreateOptions};
    use lsm_tree::compaction::MoveDown;

    #[test]
    fn a_step_takes_one_file_of_the_chosen_level() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::builder(directory.path()).worker_threads_unchecked(0).open().unwrap();
        let keyspace = database.keyspace("records", KeyspaceCreateOptions::default).unwrap();
        for number in [6, 5, 4, 3, 2, 0] {
            for key in 0..4 {
                keyspace.insert([key], [number]).unwrap();
                keyspace.tree.flush_active_memtable(0).unwrap();
            }
            keyspace.tree.compact(Arc::new(MoveDown(0, number)), 0).unwrap();
        }
        for number in (2..LAST_LEVEL).rev() {
            let input = smallest_step(&keyspace, number).unwrap();
            let files = file_ids(&keyspace, number).len();
            keyspace.tree.compact(step_strategy(&keyspace, number, bytes_of(&input), 1 << 20), 0).unwrap();
            assert_eq!(file_ids(&keyspace, number).len(), files - 1, "level {number}");
        }
        assert_eq!(file_ids(&keyspace, 0).len(), 4);
    }
}
