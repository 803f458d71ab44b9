//! Keeps large values of records in blob files, apart from the LSM tree (WiscKey), and frees their dead values.
//!
//! fjall deletes a blob file once no value in it is alive. It can also move the live values of a file, but picks the
//! files by age, and moves them inside its own compactions, without regard to free space or to writers. So this module
//! turns that off. It chooses the emptiest files, and lets the merge into the last level [move](Relocation) their
//! values.

use super::levels::{LAST_LEVEL, files_in};
use super::values::BlobPointer;
use super::{catch_corruption, io_error, read_error, table_bytes};
use crate::engine::compaction::{BlobUsage, Compaction};
use crate::options::Options;
use fjall::{AbstractTree as _, CompressionType, Keyspace, KvSeparationOptions};
use lsm_tree::UserKey;
use lsm_tree::merge::Merger;
use mks_logic::port::StoreError;
use std::collections::BTreeMap;
use std::iter::Peekable;
use std::time::Duration;

/// A round moves at most 1/`ROUND_SHARE` of the blob files, and lets clients write as much meanwhile. Both take space
/// until the round ends. Each round also merges the whole tree, so smaller rounds would write more.
const ROUND_SHARE: u64 = 12;
const ROUND_BYTES_MIN: u64 = 128 << 20;
/// A scan of the tree checks after this many pointers whether the store is closing.
const SCAN_STEP: usize = 1 << 14;

/// The settings of fjall's key-value separation, or `None` if all values stay in the tree.
pub(super) fn separation(options: &Options, compression: CompressionType) -> Option<KvSeparationOptions> {
    let separation = KvSeparationOptions::default()
        .separation_threshold(options.value_separation_bytes)
        .file_target_size(table_bytes(options));
    // With an age cutoff of zero, fjall picks no blob file for its own relocation.
    (options.value_separation_bytes > 0).then(|| separation.compression(compression).age_cutoff(0.0))
}

/// Returns how much of the blob files of `keyspace` is dead, as far as fjall knows without reading.
pub(super) fn usage(keyspace: &Keyspace) -> BlobUsage {
    let version = keyspace.tree.current_version();
    let bytes = version.blob_files.on_disk_size();
    let dead_bytes = version.gc_stats().stale_bytes();
    let entries = |levels| files_in(keyspace, levels).iter().map(|file| file.metadata.item_count).sum::<u64>() as f64;
    let unmerged = entries(0..=LAST_LEVEL - 1) / entries(0..=LAST_LEVEL).max(1.0);
    BlobUsage { bytes, dead_bytes, hidden_bytes_max: (bytes.saturating_sub(dead_bytes) as f64 * unmerged) as u64 }
}

/// The most live bytes that one round moves.
pub(super) fn round_bytes(usage: BlobUsage) -> u64 {
    ROUND_BYTES_MIN.max(usage.bytes / ROUND_SHARE)
}

/// The id after the newest complete blob file of `keyspace`.
pub(super) fn next_file(keyspace: &Keyspace) -> u64 {
    keyspace.tree.current_version().blob_files.list_ids().max().map_or(0, |newest| newest + 1)
}

/// The newest entry of each key from `first` on in the SSTables `tree`, if its value is in a blob file.
fn newest_pointers(tree: Vec<lsm_tree::Table>, first: &UserKey) -> Pointers {
    let mut previous = None;
    let entries = Merger::new(tree.iter().map(|table| table.range(first.clone()..)).collect());
    // An iterator does not keep its SSTable from being deleted after a merge, so the scan owns the tables.
    let entries = entries.inspect(move |_| _ = tree.len());
    Box::new(entries.filter_map(move |entry| match entry {
        Ok(entry) if previous.as_ref() == Some(&entry.key.user_key) => None,
        Ok(entry) => {
            previous = Some(entry.key.user_key.clone());
            BlobPointer::of(&entry).map(|pointer| Ok((entry.key.user_key, pointer)))
        }
        Err(failed) => Some(Err(failed)),
    }))
}

type Pointers = Box<dyn Iterator<Item = lsm_tree::Result<(UserKey, BlobPointer)>>>;

/// The size of a blob file, and how much of it is alive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Occupancy {
    bytes: u64,
    values: u64,
    live_bytes: u64,
    live_values: u64,
}

impl Occupancy {
    const fn dead_bytes(self) -> u64 {
        if self.live_values < self.values { self.bytes.saturating_sub(self.live_bytes) } else { 0 }
    }
}

/// The blob files that one round of a compaction empties.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct VictimFiles {
    /// The ids of the files, in ascending order.
    pub(super) files: Vec<u64>,
    pub(super) live_bytes: u64,
    /// Whether more files are due, whose live values do not fit into this round.
    pub(super) has_more: bool,
}

/// Chooses the emptiest files until at most `dead_percent` of the remaining bytes are dead. Their ids must be below
/// `end`, and their live values must fit into `budget`.
fn choose(files: &BTreeMap<u64, Occupancy>, end: u64, dead_percent: u64, budget: u64) -> VictimFiles {
    let mut order: Vec<_> = files.range(..end).filter(|(_, file)| file.dead_bytes() > 0).collect();
    order.sort_by_key(|(_, file)| file.live_bytes * 1_000 / file.bytes);
    let mut all: u64 = files.values().map(|file| file.bytes).sum();
    let mut dead: u64 = files.values().map(|file| file.dead_bytes()).sum();
    let mut victims = VictimFiles::default();
    for (id, file) in order {
        if dead * 100 <= all * dead_percent && file.live_values > 0 {
            break;
        }
        if victims.live_bytes + file.live_bytes > budget {
            victims.has_more = true;
            break;
        }
        all -= file.dead_bytes();
        dead -= file.dead_bytes();
        victims.live_bytes += file.live_bytes;
        victims.files.push(*id);
    }
    victims.files.sort_unstable();
    victims
}

/// Tells one merge into the last level which values it must write to a new blob file.
///
/// A moved value keeps its sequence number, so it can't replace a newer write. It also bypasses the journal.
///
/// fjall does not show a compaction filter the pointer of an entry. So this reads the merge's input a second time, in
/// step with the merge.
pub(super) struct Relocation {
    victims: Vec<u64>,
    input: Vec<lsm_tree::Table>,
    /// Begins at the first key of the merge.
    pointers: Option<Peekable<Pointers>>,
}

impl Relocation {
    /// `None` if no value has to move.
    pub(super) fn of(keyspace: &Keyspace, victims: &VictimFiles) -> Option<Self> {
        (victims.live_bytes > 0).then(|| Self {
            victims: victims.files.clone(),
            input: files_in(keyspace, LAST_LEVEL - 1..=LAST_LEVEL),
            pointers: None,
        })
    }

    /// Returns the pointer to the newest value of `key`, if it is in a file that must be emptied. Keys must come in
    /// ascending order. An older version of the same key is not moved.
    pub(super) fn moves(&mut self, key: &UserKey) -> lsm_tree::Result<Option<BlobPointer>> {
        let pointers = self.pointers.get_or_insert_with(|| newest_pointers(self.input.clone(), key).peekable());
        while let Some(next) = pointers.next_if(|next| !next.as_ref().is_ok_and(|(next, _)| next > key)) {
            let (next, pointer) = next?;
            if next == *key {
                return Ok(self.victims.binary_search(&pointer.file).is_ok().then_some(pointer));
            }
        }
        Ok(None)
    }
}

/// Chooses the blob files that the next merge of the tree empties. Considers only files with an id below `end`.
pub(super) fn choose_victims(
    keyspace: &Keyspace,
    compaction: &Compaction,
    end: u64,
) -> Result<VictimFiles, StoreError> {
    // List the blob files before the SSTables. A newer blob file would seem dead, for lack of its pointers.
    let mut files = BTreeMap::new();
    for file in keyspace.tree.current_version().blob_files.iter() {
        let bytes = file.path().metadata().map_err(|e| io_error(&e))?.len();
        files.insert(file.id(), Occupancy { bytes, values: file.len(), ..Occupancy::default() });
    }
    let mut pointers = newest_pointers(files_in(keyspace, 0..=LAST_LEVEL), &UserKey::empty());
    for number in 0.. {
        let next = catch_corruption(|| pointers.next().transpose().map_err(|e| read_error(&e.into())))?;
        let Some((_, pointer)) = next else { break };
        if let Some(file) = files.get_mut(&pointer.file) {
            file.live_bytes += pointer.bytes;
            file.live_values += 1;
        }
        if number % SCAN_STEP == 0 {
            compaction.pause(Duration::ZERO)?;
        }
    }
    // The rest of the free space is for the merges of the tree.
    let budget = round_bytes(usage(keyspace)).min(compaction.space.compaction_budget()? / 3);
    Ok(choose(&files, end, compaction.plan.dead_percent, budget))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engines::fjall::values::blob_path;
    use fjall::{Database, KeyspaceCreateOptions};

    fn separated_keyspace(directory: &std::path::Path) -> Keyspace {
        let database = Database::builder(directory).worker_threads_unchecked(0).open().unwrap();
        let apart = separation(&Options { value_separation_bytes: 100, ..Options::default() }, CompressionType::None);
        database.keyspace("records", || KeyspaceCreateOptions::default().with_kv_separation(apart)).unwrap()
    }

    #[test]
    fn pointers_add_up_to_the_files_that_fjall_has_written() {
        let directory = tempfile::tempdir().unwrap();
        let keyspace = separated_keyspace(directory.path());
        for file in 0..2 {
            keyspace.insert("small", [0xff; 99]).unwrap();
            (0..300_u32).for_each(|key| keyspace.insert(key.to_be_bytes(), vec![1; 100 + key as usize]).unwrap());
            keyspace.tree.flush_active_memtable(0).unwrap();
            let table = files_in(&keyspace, 0..=0).into_iter().max_by_key(lsm_tree::Table::id).unwrap();
            let pointers: Vec<_> = table.iter().filter_map(|entry| BlobPointer::of(&entry.unwrap())).collect();
            assert!(pointers.len() == 300 && pointers.iter().all(|pointer| pointer.file == file), "{pointers:?}");
            let values: u64 = pointers.iter().map(|pointer| pointer.bytes).sum();
            let trailer = blob_path(&keyspace, file).metadata().unwrap().len() - values;
            assert!((300..600).contains(&trailer), "the file has {trailer} bytes that no pointer explains");
        }
    }

    #[test]
    fn a_scan_of_the_pointers_outlasts_a_merge_of_its_sstables() {
        let directory = tempfile::tempdir().unwrap();
        let keyspace = separated_keyspace(directory.path());
        for _ in 0..2 {
            (0..3_000_u32).for_each(|key| keyspace.insert(key.to_be_bytes(), [1; 100]).unwrap());
            keyspace.tree.flush_active_memtable(0).unwrap();
        }
        let pointers = newest_pointers(files_in(&keyspace, 0..=LAST_LEVEL), &UserKey::empty());
        keyspace.tree.major_compact(1 << 20, u64::MAX).unwrap();
        assert_eq!(pointers.collect::<Result<Vec<_>, _>>().unwrap().len(), 3_000);
    }

    #[test]
    fn the_emptiest_files_are_chosen_until_the_target_or_the_budget_is_reached() {
        let file = |live| Occupancy { bytes: 100, values: 100, live_bytes: live, live_values: live };
        let files: BTreeMap<_, _> = (0..).zip([50, 100, 0, 90, 20].map(file)).collect();
        let chosen = |dead_percent, budget| {
            let victims = choose(&files, 5, dead_percent, budget);
            (victims.files, victims.has_more)
        };
        assert_eq!(chosen(60, 1_000), (vec![2], false), "a dead file costs nothing");
        assert_eq!(chosen(30, 1_000), (vec![2, 4], false));
        assert_eq!(chosen(0, 1_000), (vec![0, 2, 3, 4], false));
        assert_eq!(chosen(0, 70), (vec![0, 2, 4], true));
        assert_eq!(choose(&files, 4, 30, 1_000).files, [0, 2], "a newer file counts, but is not chosen");
    }

    #[test]
    fn only_the_newest_value_of_a_key_moves_and_only_out_of_a_victim() {
        let directory = tempfile::tempdir().unwrap();
        let keyspace = separated_keyspace(directory.path());
        for keys in [&["a", "b", "c", "e"][..], &["b", "d"]] {
            keys.iter().for_each(|key| keyspace.insert(*key, [1; 100]).unwrap());
            keyspace.tree.flush_active_memtable(0).unwrap();
        }
        keyspace.tree.major_compact(1 << 20, 0).unwrap();
        let victims = VictimFiles { files: vec![0], live_bytes: 1, has_more: false };
        let mut relocation = Relocation::of(&keyspace, &victims).unwrap();
        let moves = ["b", "b", "c", "d", "dd", "e", "e", "f"].map(|key| relocation.moves(&key.into()).unwrap());
        let lengths = moves.map(|moved| moved.map(|pointer| pointer.length));
        assert_eq!(lengths, [None, None, Some(100), None, None, Some(100), None, None]);
    }
}
