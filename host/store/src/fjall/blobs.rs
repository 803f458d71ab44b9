//! Keeps large values of records in blob files, apart from the LSM tree (WiscKey), and frees their dead values.
//!
//! fjall deletes a blob file once no value in it is alive. It can also move the live values of a file, but only inside
//! a compaction that covers every SSTable with a pointer into that file. Such a compaction takes as long as the values
//! are large, and may block level 0 meanwhile. So this module turns that off, and moves values as Badger does: it
//! writes them again, in small batches between the writes of clients.

use super::rewrite::{LAST_LEVEL, Rewrite, files_in};
use super::{catch_corruption, io_error, read_error};
use crate::compaction::BlobUsage;
use crate::effects::Effects;
use crate::engine::{Engine as _, wait_for_low_pressure};
use crate::mutex::lock;
use crate::options::Options;
use bytes::Bytes;
use fjall::{AbstractTree as _, CompressionType, Keyspace, KvSeparationOptions, SeqNo};
use lsm_tree::merge::Merger;
use lsm_tree::{InternalValue, ValueType};
use mks_logic::port::{StoreError, Table};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// The bytes that a blob file stores for a value besides the key and the value.
const HEADER_BYTES: u64 = 38;
/// Moved values are committed when a batch has this many bytes. Clients wait for such a commit, so it is small.
const BATCH_BYTES: u64 = 128 << 10;
/// A round moves at most 1/`ROUND_SHARE` of the blob files, and lets clients write as much meanwhile. Both take space
/// until the round ends. Each round also merges the whole tree, so smaller rounds would write more.
const ROUND_SHARE: u64 = 8;
const ROUND_BYTES_MIN: u64 = 128 << 20;
/// A scan of the tree checks after this many entries whether the store is closing.
const SCAN_STEP: usize = 1 << 14;

/// The settings of fjall's key-value separation, or `None` if all values stay in the tree.
pub(super) fn separation(options: &Options, compression: CompressionType) -> Option<KvSeparationOptions> {
    let separation = KvSeparationOptions::default().separation_threshold(options.value_separation_bytes);
    // With an age cutoff of zero, fjall picks no blob file for its own relocation.
    (options.value_separation_bytes > 0).then(|| separation.compression(compression).age_cutoff(0.0))
}

/// Returns how much of the blob files of `keyspace` is dead, as far as fjall knows without reading.
pub(super) fn usage(keyspace: &Keyspace) -> BlobUsage {
    let version = keyspace.tree.current_version();
    let (bytes, dead_bytes) = (version.blob_files.on_disk_size(), version.gc_stats().stale_bytes());
    let entries = |levels| files_in(keyspace, levels).iter().map(|file| file.metadata.item_count).sum::<u64>() as f64;
    let unmerged = entries(0..=LAST_LEVEL - 1) / entries(0..=LAST_LEVEL).max(1.0);
    BlobUsage { bytes, dead_bytes, hidden_bytes_max: (bytes.saturating_sub(dead_bytes) as f64 * unmerged) as u64 }
}

fn round_bytes(usage: BlobUsage) -> u64 {
    ROUND_BYTES_MIN.max(usage.bytes / ROUND_SHARE)
}

/// The id after the newest blob file of `keyspace`. The next flush usually takes this id.
pub(super) fn next_file(keyspace: &Keyspace) -> u64 {
    keyspace.tree.current_version().blob_files.list_ids().max().map_or(0, |newest| newest + 1)
}

pub(super) fn path(keyspace: &Keyspace, file: u64) -> PathBuf {
    keyspace.path().join("blobs").join(file.to_string())
}

/// Where the value of an entry of the tree is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Pointer {
    file: u64,
    /// The space that the value takes in the file.
    bytes: u64,
}

impl Pointer {
    /// Decodes a pointer: the offset, the file and the stored size, as varints. `None` if the value is not in a blob
    /// file.
    fn of(entry: &InternalValue) -> Option<Self> {
        let mut numbers = entry
            .value
            .split_inclusive(|byte| byte & 0x80 == 0)
            .map(|digits| digits.iter().rev().fold(0, |number: u64, digit| number << 7 | u64::from(digit & 0x7f)));
        let file = (entry.key.value_type == ValueType::Indirection).then(|| numbers.nth(1))??;
        Some(Self { file, bytes: numbers.next()? + entry.key.user_key.len() as u64 + HEADER_BYTES })
    }
}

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
pub(super) struct Victims {
    /// The ids of the files, in ascending order.
    pub(super) files: Vec<u64>,
    live_bytes: u64,
    /// Whether more files are due, whose live values do not fit into this round.
    pub(super) has_more: bool,
}

/// Chooses the emptiest files until at most `dead_percent` of the remaining bytes are dead. Their ids must be below `end`,
/// and their live values must fit into `budget`.
fn choose(files: &BTreeMap<u64, Occupancy>, end: u64, dead_percent: u64, budget: u64) -> Victims {
    let mut order: Vec<_> = files.range(..end).filter(|(_, file)| file.dead_bytes() > 0).collect();
    order.sort_by_key(|(_, file)| file.live_bytes * 1_000 / file.bytes);
    let mut all: u64 = files.values().map(|file| file.bytes).sum();
    let mut dead: u64 = files.values().map(|file| file.dead_bytes()).sum();
    let mut victims = Victims::default();
    for (id, file) in order {
        if dead * 100 <= all * dead_percent && file.live_values > 0 {
            break;
        }
        if victims.live_bytes + file.live_bytes > budget {
            victims.has_more = true;
            break;
        }
        (all, dead) = (all - file.dead_bytes(), dead - file.dead_bytes());
        victims.live_bytes += file.live_bytes;
        victims.files.push(*id);
    }
    victims.files.sort_unstable();
    victims
}

/// A value on its way out of a blob file.
struct Moved {
    key: Bytes,
    value: Bytes,
    /// The sequence number of the write that stored the value.
    seqno: SeqNo,
}

impl Rewrite<'_> {
    /// Limits what clients may write until the next round. A store that only grows has little to free, and no limit.
    pub(super) fn begin_round(&self) {
        let usage = usage(&self.fjall.tables.records);
        let frees_values = self.compaction.plan.tables.contains(&Table::Records) && usage.dead_bytes > usage.bytes / 10;
        self.fjall.race.restart(if frees_values { round_bytes(usage) } else { 0 });
    }

    /// Writes the live values of the emptiest blob files again. Considers only files with an id below `end`.
    ///
    /// The files are dead once a merge has dropped the old pointers.
    pub(super) fn move_values(&self, end: u64) -> Result<Victims, StoreError> {
        let keyspace = &self.fjall.tables.records;
        // List the blob files before the SSTables. A newer blob file would seem dead, for lack of its pointers.
        let mut files = BTreeMap::new();
        for file in keyspace.tree.current_version().blob_files.iter() {
            let bytes = file.path().metadata().map_err(|e| io_error(&e))?.len();
            files.insert(file.id(), Occupancy { bytes, values: file.len(), ..Occupancy::default() });
        }
        let tree = files_in(keyspace, 0..=LAST_LEVEL);
        self.each_pointer(&tree, |_, pointer| {
            if let Some(file) = files.get_mut(&pointer.file) {
                (file.live_bytes, file.live_values) = (file.live_bytes + pointer.bytes, file.live_values + 1);
            }
            Ok(())
        })?;
        // A moved value is in the journal and in a new blob file for a while.
        let budget = round_bytes(usage(keyspace)).min(self.compaction.space.compaction_budget()? / 2);
        let victims = choose(&files, end, self.compaction.plan.dead_percent, budget);
        victims.files.iter().for_each(|file| self.fjall.maintenance.hold(path(keyspace, *file)));
        if victims.live_bytes > 0 {
            self.compaction.space.set_aside(victims.live_bytes);
            self.move_out_of(&victims.files, &tree)?;
        }
        Ok(victims)
    }

    /// Visits the newest entry of each key in the SSTables `tree`, if its value is in a blob file.
    fn each_pointer(
        &self,
        tree: &[lsm_tree::Table],
        mut visit: impl FnMut(&InternalValue, Pointer) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        let (mut entries, mut previous) = (Merger::new(tree.iter().map(lsm_tree::Table::iter).collect()), None);
        for number in 0.. {
            let next = catch_corruption(|| entries.next().transpose().map_err(|e| read_error(&e.into())))?;
            let Some(entry) = next else { break };
            if previous.as_ref() != Some(&entry.key.user_key) {
                Pointer::of(&entry).map_or(Ok(()), |pointer| visit(&entry, pointer))?;
                previous = Some(entry.key.user_key);
            }
            if number % SCAN_STEP == 0 {
                self.compaction.pause(Duration::ZERO)?;
            }
        }
        Ok(())
    }

    fn move_out_of(&self, files: &[u64], tree: &[lsm_tree::Table]) -> Result<(), StoreError> {
        let (keyspace, mut batch, mut bytes) = (&self.fjall.tables.records, Vec::new(), 0);
        self.each_pointer(tree, |InternalValue { key, .. }, pointer| {
            if files.binary_search(&pointer.file).is_err() {
                return Ok(());
            }
            match catch_corruption(|| keyspace.get(&key.user_key).map_err(|e| read_error(&e))) {
                Ok(Some(value)) => {
                    // The key is copied, because it may be a slice of a whole block.
                    let (seqno, key) = (key.seqno, Bytes::copy_from_slice(&key.user_key));
                    batch.push(Moved { key, value: Bytes::from_owner(value), seqno });
                }
                // A damaged value keeps its file until scrub has replaced the record.
                Ok(None) | Err(StoreError::Corrupt(_)) => {}
                Err(failed) => return Err(failed),
            }
            bytes += pointer.bytes;
            if bytes >= BATCH_BYTES {
                self.commit_moved(std::mem::take(&mut batch), std::mem::take(&mut bytes))?;
            }
            Ok(())
        })?;
        self.commit_moved(batch, bytes)
    }

    /// Commits the values whose keys have no newer write, and applies the rate limit.
    fn commit_moved(&self, batch: Vec<Moved>, bytes: u64) -> Result<(), StoreError> {
        let (fjall, keyspace) = (self.fjall, &self.fjall.tables.records);
        wait_for_low_pressure(fjall.name(), || fjall.backlog_pressure())?;
        let no_other_write = lock(&fjall.write_lock);
        fjall.failure.check()?;
        let mut effects = Effects::with_capacity(batch.len());
        for Moved { key, value, seqno } in batch {
            let newest = || keyspace.tree.get_internal_entry(&key, SeqNo::MAX).map_err(|e| read_error(&e.into()));
            if catch_corruption(newest)?.is_some_and(|newest| newest.key.seqno == seqno) {
                effects.push(((Table::Records, key), Some(value)));
            }
        }
        fjall.commit(effects).inspect_err(|e| fjall.failure.set(format!("a compaction failed: {e}")))?;
        drop(no_other_write);
        self.compaction.advance(bytes);
        self.compaction.space.use_set_aside(bytes);
        self.compaction.throttle(if fjall.race.compacted(bytes) { 0 } else { bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use fjall::{Database, KeyspaceCreateOptions};

    #[test]
    fn pointers_add_up_to_the_files_that_fjall_has_written() {
        let directory = tempfile::tempdir().unwrap();
        let database = Database::builder(directory.path()).worker_threads_unchecked(0).open().unwrap();
        let apart = separation(&Options { value_separation_bytes: 100, ..Options::default() }, CompressionType::None);
        let keyspace = database.keyspace("records", || KeyspaceCreateOptions::default().with_kv_separation(apart));
        let keyspace = keyspace.unwrap();
        for file in 0..2 {
            keyspace.insert("small", [0xff; 99]).unwrap();
            (0..300_u32).for_each(|key| keyspace.insert(key.to_be_bytes(), vec![1; 100 + key as usize]).unwrap());
            keyspace.tree.flush_active_memtable(0).unwrap();
            let table = files_in(&keyspace, 0..=0).into_iter().max_by_key(lsm_tree::Table::id).unwrap();
            let pointers: Vec<_> = table.iter().filter_map(|entry| Pointer::of(&entry.unwrap())).collect();
            assert!(pointers.len() == 300 && pointers.iter().all(|pointer| pointer.file == file), "{pointers:?}");
            let values: u64 = pointers.iter().map(|pointer| pointer.bytes).sum();
            let trailer = path(&keyspace, file).metadata().unwrap().len() - values;
            assert!((300..600).contains(&trailer), "the file has {trailer} bytes that no pointer explains");
        }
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
}
