//! Keeps a node's anti-entropy digests in memory. Persists them as checkpoints plus a log of changes, and recovers them
//! at startup.

use super::page::{DigestPage, FLUSH_EVERY, PageId};
use super::{Age, BucketDigests, Buckets, Contributions, Delta, Range, codec, difference, zeroed};
use crate::index::metadata::RecordMeta;
use crate::model::id::{Epoch, Key, KeyspaceId, PartitionId, Place};
use crate::model::record::Record;
use crate::port::{Batch, Change, Durability, Read, Store, StoreError, Table};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// Each entry of the digest log counts as this many extra changes towards the next snapshot. Otherwise many small
/// commits would grow the log faster than snapshots trim it.
const ENTRY_COST: usize = 3;

/// The on-disk log of digest changes is trimmed once snapshots have made this many entries obsolete.
const TRIM_EVERY: u64 = 1_024;

/// While the digests are recomputed from the records, progress is reported once per this many records.
const PROGRESS_EVERY: u64 = 1_024;

/// The maximum number of digest checkpoints that one engine batch stores after the digests were recomputed.
const REBUILD_PAGES_MAX: usize = 64;
/// The maximum number of outdated digest entries that one engine batch deletes after the digests were recomputed.
const REBUILD_KEYS_MAX: usize = 4_096;

/// Changes to the in-memory digests that take effect once the storage engine has committed their batch.
#[derive(Debug)]
struct StagedChanges {
    deltas: Vec<Delta>,
    flushed: Vec<PageId>,
    credit: usize,
    trimmed: u64,
}

/// All anti-entropy digests of one node, in memory. Also manages their copy on disk, which consists of snapshots
/// (checkpoints) and a log of later changes.
#[derive(Debug, Default)]
pub struct DigestTable {
    copies: BTreeMap<KeyspaceId, u8>,
    pages: BTreeMap<PageId, DigestPage>,
    /// The (partition, keyspace) pairs whose digests have changed since their last snapshot, oldest change first.
    dirty: BTreeSet<(u64, PageId)>,
    /// Whether the store contains the marker key which says that the stored anti-entropy digests match the records.
    marked: bool,
    /// The sequence number of the next entry in the on-disk log of changes to the digests. Numbering starts at 1.
    next: u64,
    /// The budget that limits how often snapshots of the anti-entropy digests are written to disk. Each update of a
    /// digest adds to the budget, and each snapshot spends some of it.
    credit: usize,
    /// The entries of the digest log with a commit number below this value have been deleted.
    trimmed: u64,
    staged: Option<StagedChanges>,
}

impl DigestTable {
    /// Loads the digests from `store`. If they are missing or damaged, recomputes them from the records and stores
    /// them. `keyspaces` gives the replication factor of each keyspace.
    ///
    /// # Errors
    /// When the store can't read or write. An interrupted rebuild starts over at the next call.
    pub fn open(store: &dyn Store, keyspaces: impl IntoIterator<Item = (KeyspaceId, u8)>) -> Result<Self, StoreError> {
        let table = Self::open_with_progress(store, keyspaces, &mut |_| true)?;
        // `table` is never `None` here, because this function's progress callback never cancels the recomputation.
        Ok(table.unwrap_or_default())
    }

    /// Like [`Self::open`], but reports the progress of a recomputation, which may take minutes.
    ///
    /// `progress` periodically receives the number of records read. If it returns `false`, the recomputation stops and
    /// the result is `None`.
    ///
    /// # Errors
    /// When the store can't read or write.
    pub fn open_with_progress(
        store: &dyn Store,
        keyspaces: impl IntoIterator<Item = (KeyspaceId, u8)>,
        progress: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Option<Self>, StoreError> {
        let copies: BTreeMap<_, _> = keyspaces.into_iter().collect();
        if let Some(mut table) = Self::load(store)? {
            table.copies = copies;
            return Ok(Some(table));
        }
        let Some(mut table) = recompute_with_progress(store, copies, progress)? else { return Ok(None) };
        table.next = 1;
        table.trimmed = 1;
        // The stored anti-entropy digests could not be loaded. Delete what is left of them, even if the store has no
        // records. Otherwise the remains would be mixed with the digests of later commits.
        let mut is_left = false;
        store.scan(Table::Digests, codec::MARK, Some(codec::LOG_END), &mut |_, _| {
            is_left = true;
            ControlFlow::Break(())
        })?;
        if !table.pages.is_empty() || is_left {
            table.rewrite(store)?;
        }
        Ok(Some(table))
    }

    /// Loads the anti-entropy digests from disk: reads their snapshots, and replays the log of later changes. Returns
    /// `None` if the stored digests are missing or damaged.
    fn load(store: &dyn Store) -> Result<Option<Self>, StoreError> {
        if store.get(Table::Digests, codec::MARK)?.is_none_or(|mark| mark != codec::FORMAT) {
            return Ok(None);
        }
        let mut table = Self { marked: true, next: 1, ..Self::default() };
        let mut intact = true;
        let mut last: BTreeMap<PageId, u64> = BTreeMap::new();
        store.scan(Table::Digests, codec::PAGES, Some(codec::LOG), &mut |key, value| {
            let page = codec::read_page_key(key).zip(codec::decode_page(value));
            intact = page.is_some();
            page.map_or(ControlFlow::Break(()), |(id, (page, commit))| {
                table.pages.insert(id, page);
                table.next = table.next.max(commit.saturating_add(1));
                last.insert(id, commit);
                ControlFlow::Continue(())
            })
        })?;
        if !intact {
            return Ok(None);
        }
        store.scan(Table::Digests, codec::LOG, Some(codec::LOG_END), &mut |key, value| {
            let entry = codec::read_log_key(key).zip(codec::decode_deltas(value));
            intact = entry.is_some();
            entry.map_or(ControlFlow::Break(()), |(commit, deltas)| {
                let missing =
                    |delta: &&Delta| last.get(&(delta.partition, delta.keyspace)).is_none_or(|last| *last < commit);
                table.apply(commit, deltas.iter().filter(missing));
                table.trimmed = if table.trimmed == 0 { commit } else { table.trimmed };
                table.next = table.next.max(commit.saturating_add(1));
                ControlFlow::Continue(())
            })
        })?;
        if table.trimmed == 0 {
            table.trimmed = table.next;
        }
        Ok(intact.then_some(table))
    }

    /// Replaces the stored digests with the digests in memory. The entry that marks the stored digests as valid is
    /// written last. After an interruption that entry is missing, so the next start recomputes the digests.
    fn rewrite(&mut self, store: &dyn Store) -> Result<(), StoreError> {
        loop {
            // Delete the old digests in key order. The entry that marks the digests as valid has the lowest key, and so
            // is deleted first.
            let mut old = Vec::new();
            store.scan(Table::Digests, codec::MARK, Some(codec::LOG_END), &mut |key, _| {
                old.push(Change::Delete { table: Table::Digests, key: Bytes::copy_from_slice(key) });
                if old.len() == REBUILD_KEYS_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            })?;
            if old.is_empty() {
                break;
            }
            store.apply(old, Durability::Os)?;
        }
        let pages: Vec<_> = self.pages.iter().collect();
        for pages in pages.chunks(REBUILD_PAGES_MAX) {
            let put =
                |(id, page): &(&PageId, &DigestPage)| codec::put(codec::page_key(**id), codec::encode_page(page, 0));
            store.apply(pages.iter().map(put).collect(), Durability::Os)?;
        }
        store.apply(alloc::vec![codec::put(codec::MARK, codec::FORMAT)], Durability::Sync)?;
        self.pages.values_mut().for_each(|page| page.dirty = None);
        self.dirty.clear();
        self.marked = true;
        Ok(())
    }

    /// Sets the existing keyspaces and their replication factors. While a keyspace's factor changes, pass the larger
    /// one. If a keyspace is not listed, its digests are kept, but anti-entropy ignores them.
    pub fn set_keyspaces(&mut self, keyspaces: impl IntoIterator<Item = (KeyspaceId, u8)>) {
        self.copies = keyspaces.into_iter().collect();
    }

    /// The replication factor of a keyspace, or `None` if the keyspace is unknown.
    #[must_use]
    pub fn copies(&self, keyspace: KeyspaceId) -> Option<u8> {
        self.copies.get(&keyspace).copied()
    }

    /// Returns the storage batch that appends `deltas` to the digest log. The batch also writes any snapshots that are
    /// due, and trims the log.
    pub fn stage(&mut self, deltas: Vec<Delta>) -> Batch {
        debug_assert!(self.staged.is_none(), "the previous stage was not finished");
        let mut batch = Vec::new();
        if deltas.is_empty() {
            return batch;
        }
        if !self.marked {
            batch.push(codec::put(codec::MARK, codec::FORMAT));
        }
        batch.push(codec::put(codec::log_key(self.next), codec::encode_deltas(&deltas)));
        let mut credit = self.credit + deltas.len() + ENTRY_COST;
        let mut flushed = Vec::new();
        for (_, id) in &self.dirty {
            let Some(left) = credit.checked_sub(self.pages[id].cost()) else { break };
            // Write a snapshot of the digests as they were before the current commit, because that commit may still
            // fail.
            batch.push(codec::put(codec::page_key(*id), codec::encode_page(&self.pages[id], self.next - 1)));
            flushed.push(*id);
            credit = left;
        }
        let needed = self.dirty.first().map_or(self.next, |(commit, _)| *commit);
        let mut trimmed = self.trimmed;
        if needed >= trimmed + TRIM_EVERY {
            let (start, end) = (codec::log_key(trimmed).into(), codec::log_key(needed).into());
            batch.push(Change::DeleteRange { table: Table::Digests, start, end });
            trimmed = needed;
        }
        // Cap the budget for writing snapshots, so that it does not pile up while none is needed.
        let credit = credit.min(FLUSH_EVERY);
        self.staged = Some(StagedChanges { deltas, flushed, credit, trimmed });
        batch
    }

    /// Applies the pending digest changes in memory if the engine committed their batch, and discards them otherwise.
    pub fn finish(&mut self, committed: bool) {
        let Some(staged) = self.staged.take() else { return };
        if !committed {
            return;
        }
        for id in staged.flushed {
            let dirty = self.pages.get_mut(&id).and_then(|page| page.dirty.take());
            if let Some(commit) = dirty {
                self.dirty.remove(&(commit, id));
            }
        }
        self.apply(self.next, staged.deltas.iter());
        self.next += 1;
        self.marked = true;
        self.credit = staged.credit;
        self.trimmed = staged.trimmed;
    }

    fn apply<'a>(&mut self, commit: u64, deltas: impl Iterator<Item = &'a Delta>) {
        for delta in deltas {
            let id = (delta.partition, delta.keyspace);
            let page = self.pages.entry(id).or_default();
            page.add(delta);
            if page.dirty.is_none() {
                page.dirty = Some(commit);
                self.dirty.insert((commit, id));
            }
        }
    }

    /// Returns each bucket's digest of the records that `range` selects.
    ///
    /// Returns `None` if this node has records newer than `range.epoch`. Only the latest two epochs have separate
    /// digests, so the requested ones may already be merged.
    #[must_use]
    pub fn bucket_digests(&self, range: Range) -> Option<BucketDigests> {
        let mut digests = zeroed();
        let shared = |keyspace| self.copies(keyspace).is_some_and(|copies| copies >= range.copies_min);
        for (_, page) in self.of(range.partition).filter(|(keyspace, _)| shared(*keyspace)) {
            if !page.add_to(range.epoch, range.age, &mut digests) {
                return None;
            }
        }
        Some(digests)
    }

    /// Returns each bucket's digest of the records of one keyspace, over all epochs.
    #[must_use]
    pub fn keyspace_digests(&self, partition: PartitionId, keyspace: KeyspaceId) -> BucketDigests {
        let mut digests = zeroed();
        if let Some(page) = self.pages.get(&(partition, keyspace)) {
            page.add_to(Epoch(0), Age::Any, &mut digests);
        }
        digests
    }

    /// Returns the changes that correct a bucket's digests in this table. The argument `records` holds the correct
    /// digests, recomputed from the stored records.
    #[must_use]
    pub fn corrections(
        &self,
        partition: PartitionId,
        bucket: u16,
        records: &BTreeMap<(KeyspaceId, Epoch), u128>,
    ) -> Vec<Delta> {
        let mut deltas: BTreeMap<(KeyspaceId, Epoch), u128> = BTreeMap::new();
        for (&(keyspace, epoch), &digest) in records {
            let kept = self.pages.get(&(partition, keyspace)).map_or(epoch, |page| page.part_of(epoch));
            let delta = deltas.entry((keyspace, kept)).or_default();
            *delta = delta.wrapping_add(digest);
        }
        for (keyspace, page) in self.of(partition) {
            for (epoch, digests) in page.parts() {
                let delta = deltas.entry((keyspace, page.part_of(epoch))).or_default();
                *delta = delta.wrapping_sub(digests.get(bucket));
            }
        }
        let changed = deltas.into_iter().filter(|(_, digest)| *digest != 0);
        changed.map(|((keyspace, epoch), digest)| Delta { partition, keyspace, bucket, epoch, digest }).collect()
    }

    /// The sum of a bucket's digests over all keyspaces and epochs. `None` while a commit changes the bucket.
    #[must_use]
    pub fn bucket_sum(&self, Place { partition, bucket }: Place) -> Option<u128> {
        let mut staged = self.staged.iter().flat_map(|staged| &staged.deltas);
        let parts = self.of(partition).flat_map(|(_, page)| page.parts());
        let sum = parts.fold(0u128, |sum, (_, digests)| sum.wrapping_add(digests.get(bucket)));
        staged.all(|delta| (delta.partition, delta.bucket) != (partition, bucket)).then_some(sum)
    }

    /// The memory that the digests take.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pages.values().flat_map(DigestPage::parts).map(|(_, digests)| digests.bytes() as u64).sum()
    }

    /// The distinct (partition, replication factor) pairs for which this node stores records.
    #[must_use]
    pub fn held(&self) -> Vec<(PartitionId, u8)> {
        let held = self.pages.iter().filter(|(_, page)| page.has_records()).map(|(id, _)| *id);
        let held = held.filter_map(|(partition, keyspace)| Some((partition, self.copies(keyspace)?)));
        held.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// The first bucket at or after `bucket` in which the keyspace has records.
    #[must_use]
    pub fn first_filled(&self, partition: PartitionId, keyspace: KeyspaceId, bucket: u16) -> Option<u16> {
        self.pages.get(&(partition, keyspace))?.first_filled(bucket)
    }

    /// Returns the first partition that still has digests of a dropped keyspace. Ids from `next` on are not assigned
    /// yet, so they don't count as dropped.
    #[must_use]
    pub fn dropped(&self, next: KeyspaceId) -> Option<PartitionId> {
        let is_dropped = |keyspace: KeyspaceId| keyspace < next && self.copies(keyspace).is_none();
        let left = self.pages.iter().find(|((_, keyspace), page)| is_dropped(*keyspace) && page.has_records());
        left.map(|((partition, _), _)| *partition)
    }

    /// Returns the buckets within `buckets` whose digests in this table are wrong. The argument `records` holds the
    /// correct digests, recomputed from the stored records.
    #[must_use]
    pub fn differing(&self, partition: PartitionId, buckets: Buckets, records: &Contributions) -> Vec<u16> {
        let mut found: Contributions = BTreeMap::new();
        for (&(keyspace, bucket, epoch), &digest) in records {
            let part = self.pages.get(&(partition, keyspace)).map_or(epoch, |page| page.part_of(epoch));
            let all = found.entry((keyspace, bucket, part)).or_default();
            *all = all.wrapping_add(digest);
        }
        for (keyspace, page) in self.of(partition) {
            for (epoch, digests) in page.parts() {
                let part = page.part_of(epoch);
                // Most buckets of a small partition are empty, and `iter` skips them.
                for (bucket, kept) in digests.iter().filter(|(bucket, _)| buckets.contains(bucket)) {
                    let left = found.entry((keyspace, bucket, part)).or_default();
                    *left = left.wrapping_sub(kept);
                }
            }
        }
        let differ: BTreeSet<u16> = found.into_iter().filter(|(_, left)| *left != 0).map(|((_, b, _), _)| b).collect();
        differ.into_iter().collect()
    }

    /// Returns the (partition, keyspace) pairs for which this node keeps anti-entropy digests of its records.
    pub fn partitions(&self) -> impl Iterator<Item = (PartitionId, KeyspaceId)> + '_ {
        self.pages.keys().copied()
    }

    /// The digests of each keyspace in a partition.
    fn of(&self, partition: PartitionId) -> impl Iterator<Item = (KeyspaceId, &DigestPage)> {
        let all = (partition, KeyspaceId(0))..=(partition, KeyspaceId(u32::MAX));
        self.pages.range(all).map(|((_, keyspace), page)| (*keyspace, page))
    }

    /// Returns the number of entries in the on-disk log of changes to the anti-entropy digests. A restart reads the
    /// whole log to rebuild the digests in memory.
    #[must_use]
    pub fn log_entries(&self) -> u64 {
        self.next.saturating_sub(self.trimmed)
    }
}

/// Computes the digests by reading every record, ignoring the stored digests. Damaged records are skipped.
///
/// # Errors
/// When the store can't read.
pub fn recompute(store: &dyn Read, copies: BTreeMap<KeyspaceId, u8>) -> Result<DigestTable, StoreError> {
    recompute_with_progress(store, copies, &mut |_| true).map(Option::unwrap_or_default)
}

fn recompute_with_progress(
    store: &dyn Read,
    copies: BTreeMap<KeyspaceId, u8>,
    progress: &mut dyn FnMut(u64) -> bool,
) -> Result<Option<DigestTable>, StoreError> {
    let mut table = DigestTable { copies, ..DigestTable::default() };
    let mut deltas = Vec::new();
    let mut records = 0u64;
    let mut proceed = true;
    store.scan(Table::Records, &[], None, &mut |key, value| {
        records += 1;
        if records.is_multiple_of(PROGRESS_EVERY) {
            proceed = progress(records);
            if !proceed {
                return ControlFlow::Break(());
            }
        }
        let record = Record::decode(&Bytes::copy_from_slice(value)).ok();
        let keyspace = Key::from_engine_key(key).map(|key| key.keyspace);
        if let Some((record, keyspace)) = record.zip(keyspace) {
            difference(key, keyspace, &[], &RecordMeta::of(&record).rows, &mut deltas);
            table.apply(0, deltas.iter());
            deltas.clear();
        }
        ControlFlow::Continue(())
    })?;
    Ok(proceed.then_some(table))
}
