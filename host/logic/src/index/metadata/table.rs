//! The hash table of the metadata cache, with FIFO eviction. An entry takes one CPU cache line.

use super::fingerprint::Fingerprint;
use super::records::RecordTable;
use super::{RecordMeta, Row};
use crate::model::id::{Dot, Epoch, Incarnation, NodeId};
use crate::model::record::Record;
use crate::model::time::Hlc;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use core::num::NonZeroU32;
use hashbrown::HashTable;

/// Bytes of memory for a typical cached record: its entry, its slot in the hash table, and spare capacity.
pub const META_BYTES: usize = size_of::<CachedMeta>() + 16;

/// Packed metadata for the common case: a record with one version and no superseded dots.
#[derive(Clone, Copy, Debug)]
struct Single {
    counter: u64,
    written: Hlc,
    value_digest: u64,
    record_digest: u64,
    /// Three numbers packed into one word: the node id of the version's coordinator, that node's boot number
    /// (incarnation), and the version's epoch. [`ORIGIN_BITS`] has their bit widths.
    origin: u64,
    expires_s: u32,
    /// 1 for a tombstone; otherwise the value's size in bytes plus 2.
    size: NonZeroU32,
}

/// The bit widths of a version's node id, boot number and epoch when packed into one `u64`. If one does not fit, the
/// cache stores the entry unpacked.
const ORIGIN_BITS: [u32; 3] = [22, 18, 24];

fn pack(numbers: [u64; 3]) -> Option<u64> {
    let append = |packed: u64, (number, bits): (u64, u32)| (number >> bits == 0).then_some(packed << bits | number);
    numbers.into_iter().zip(ORIGIN_BITS).try_fold(0, append)
}

fn unpack(packed: u64) -> [u64; 3] {
    let [_, incarnation, epoch] = ORIGIN_BITS;
    [packed >> (incarnation + epoch), (packed >> epoch) % (1 << incarnation), packed % (1 << epoch)]
}

impl Single {
    fn of(meta: &RecordMeta) -> Option<Self> {
        let [row] = meta.rows[..] else { return None };
        if !meta.superseded.is_empty() || row.superseded != 0 || (row.tombstone && row.size != 0) {
            return None;
        }
        Some(Self {
            counter: row.dot.counter,
            written: row.written,
            value_digest: row.digest,
            record_digest: meta.digest,
            origin: pack([row.dot.node.0, row.dot.incarnation.0, row.epoch.0])?,
            expires_s: meta.expires_s,
            size: NonZeroU32::new(if row.tombstone { 1 } else { row.size.checked_add(2)? })?,
        })
    }

    fn meta(self) -> RecordMeta {
        let [node, incarnation, epoch] = unpack(self.origin);
        let row = Row {
            dot: Dot { node: NodeId(node), incarnation: Incarnation(incarnation), counter: self.counter },
            written: self.written,
            epoch: Epoch(epoch),
            digest: self.value_digest,
            size: self.size.get().saturating_sub(2),
            tombstone: self.size.get() == 1,
            superseded: 0,
        };
        let digest = self.record_digest;
        let expires_s = self.expires_s;
        RecordMeta { rows: [row].into(), digest, expires_s, ..RecordMeta::default() }
    }
}

#[derive(Debug)]
enum PackedMeta {
    Single(Single),
    Other(Box<RecordMeta>),
}

impl PackedMeta {
    fn of(meta: RecordMeta) -> Self {
        Single::of(&meta).map_or_else(|| Self::Other(Box::new(meta)), Self::Single)
    }

    /// The approximate memory, in bytes, of a cache entry with this metadata.
    fn bytes(&self) -> usize {
        match self {
            Self::Single(_) => META_BYTES,
            Self::Other(meta) => {
                let rows = if meta.rows.spilled() { meta.rows.capacity() * size_of::<Row>() } else { 0 };
                META_BYTES + size_of::<RecordMeta>() + rows + size_of_val(meta.superseded.spans())
            }
        }
    }
}

#[derive(Debug)]
struct CachedMeta {
    key: Fingerprint,
    meta: PackedMeta,
}

/// A cache of record metadata with a limit in bytes. It allocates memory on demand, and evicts the oldest entries when
/// full.
///
/// Memory that the metadata leaves free may hold whole records. A record is cached only together with its metadata, and
/// goes when that metadata is replaced or removed. So a cached record is never staler than the metadata.
#[derive(Debug)]
pub struct MetaTable {
    entries: Vec<CachedMeta>,
    /// Maps the hash of a key to its position in `entries`.
    index: HashTable<u32>,
    /// The position in `entries` of the next entry to evict.
    hand: usize,
    bytes: usize,
    bytes_max: usize,
    records: RecordTable,
    /// The part of `bytes_max` that records may take.
    record_bytes_max: usize,
}

impl MetaTable {
    /// Creates a table that caches no whole records.
    #[must_use]
    pub fn new(bytes_max: usize) -> Self {
        let (entries, index, records) = Default::default();
        let mut table = Self { entries, index, hand: 0, bytes: 0, bytes_max: 0, records, record_bytes_max: 0 };
        table.resize(bytes_max);
        table
    }

    /// Lets whole records take up to `record_bytes_max` of the table's memory.
    #[must_use]
    pub fn with_records(self, record_bytes_max: usize) -> Self {
        Self { record_bytes_max, ..self }
    }

    /// The digest of a record, if its metadata is cached.
    #[must_use]
    pub fn digest(&self, key: Fingerprint) -> Option<u64> {
        Some(match &self.entries[self.position(key)?].meta {
            PackedMeta::Single(single) => single.record_digest,
            PackedMeta::Other(meta) => meta.digest,
        })
    }

    /// A record in its storage format, if it is cached.
    pub fn record(&mut self, key: Fingerprint) -> Option<Bytes> {
        self.records.get(key)
    }

    /// Caches what a reader has found on disk: the metadata of `record`, and its storage format if that is `encoded`.
    /// The writer must not have changed the key's entry since the read began.
    pub fn offer(&mut self, key: Fingerprint, record: &Record, encoded: Option<&[u8]>) {
        // Otherwise reads of absent keys could evict the entries of existing keys.
        if record.is_empty() {
            return;
        }
        if self.position(key).is_none() {
            self.put(key, RecordMeta::of(record));
        }
        // The digests differ if the reader has seen a write whose commit is not complete.
        if let Some(encoded) = encoded
            && self.digest(key) == Some(record.digest())
        {
            self.records.put(key, encoded, self.space_for_records());
        }
    }

    fn space_for_records(&self) -> usize {
        self.record_bytes_max.min(self.bytes_max.saturating_sub(self.bytes))
    }

    /// The metadata of a record, if it is cached.
    #[must_use]
    pub fn get(&self, key: Fingerprint) -> Option<RecordMeta> {
        Some(match &self.entries[self.position(key)?].meta {
            PackedMeta::Single(single) => single.meta(),
            PackedMeta::Other(meta) => RecordMeta::clone(meta),
        })
    }

    /// Caches the metadata of a record, and evicts other entries if necessary.
    pub fn put(&mut self, key: Fingerprint, meta: RecordMeta) {
        self.records.release(key);
        self.put_packed(key, PackedMeta::of(meta));
        self.records.evict_to(self.space_for_records());
    }

    /// Caches the metadata of a record. If a reader has cached the key's record before, `encoded` takes its place.
    pub fn refresh(&mut self, key: Fingerprint, meta: RecordMeta, encoded: &[u8]) {
        self.put(key, meta);
        if self.records.has_entry(key) && self.position(key).is_some() {
            self.records.put(key, encoded, self.space_for_records());
        }
    }

    fn put_packed(&mut self, key: Fingerprint, meta: PackedMeta) {
        if meta.bytes() > self.bytes_max {
            return self.forget(key);
        }
        if let Some(position) = self.position(key) {
            self.bytes += meta.bytes();
            self.bytes -= core::mem::replace(&mut self.entries[position].meta, meta).bytes();
            return self.evict_to(self.bytes_max);
        }
        self.evict_to(self.bytes_max - meta.bytes());
        self.bytes += meta.bytes();
        let Self { entries, index, .. } = self;
        if entries.len() == entries.capacity() {
            // Grow the vector by an eighth, because doubling would leave up to half of its memory unused.
            entries.reserve_exact(entries.len() / 8 + 4);
        }
        index.insert_unique(key.0, entries.len() as u32, |position| entries[*position as usize].key.0);
        entries.push(CachedMeta { key, meta });
    }

    pub fn forget(&mut self, key: Fingerprint) {
        if let Some(position) = self.position(key) {
            self.remove(position);
        }
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.bytes_max).with_records(self.record_bytes_max);
    }

    /// Changes the memory limit. Entries that no longer fit are evicted, and their memory is freed.
    pub fn resize(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max.min(META_BYTES.saturating_mul(u32::MAX as usize));
        if self.bytes > self.bytes_max {
            self.evict_to(self.bytes_max);
            let Self { entries, index, .. } = self;
            entries.shrink_to_fit();
            index.shrink_to_fit(|position| entries[*position as usize].key.0);
        }
        self.records.shrink_to(self.space_for_records());
    }

    /// The number of cached keys.
    #[must_use]
    pub const fn keys(&self) -> usize {
        self.entries.len()
    }

    /// The approximate memory of the cached records, in bytes.
    #[must_use]
    pub const fn record_bytes(&self) -> usize {
        self.records.bytes()
    }

    /// The approximate memory of the metadata, in bytes.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    fn position(&self, key: Fingerprint) -> Option<usize> {
        let found = self.index.find(key.0, |position| self.entries[*position as usize].key == key);
        found.map(|position| *position as usize)
    }

    /// Evicts entries in roughly FIFO order until at most `bytes` are in use. A removal moves the newest entry into the
    /// freed slot, so the cursor `hand` steps past that slot.
    fn evict_to(&mut self, bytes: usize) {
        while self.bytes > bytes {
            let position = if self.hand + 1 < self.entries.len() { self.hand } else { 0 };
            self.remove(position);
            self.hand = position + 1;
        }
    }

    fn remove(&mut self, position: usize) {
        let removed = self.entries.swap_remove(position);
        self.bytes -= removed.meta.bytes();
        self.records.release(removed.key);
        if let Ok(found) = self.index.find_entry(removed.key.0, |at| *at as usize == position) {
            found.remove();
        }
        let last = self.entries.len();
        if let Some(moved) = self.entries.get(position)
            && let Some(at) = self.index.find_mut(moved.key.0, |at| *at as usize == last)
        {
            *at = position as u32;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::version::{Lineage, Version};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn key(number: u64) -> Fingerprint {
        Fingerprint::of(&[7; 16], &number.to_be_bytes())
    }

    fn typical(digest: u64) -> RecordMeta {
        let dot = Dot { node: NodeId(1), incarnation: Incarnation(1), counter: digest };
        let row =
            Row { dot, written: Hlc(digest), epoch: Epoch(1), digest, size: 100, tombstone: false, superseded: 0 };
        RecordMeta { expires_s: 7, rows: [row].into(), digest, ..RecordMeta::default() }
    }

    /// Generates metadata of all shapes, with numbers at the limits of the packed fields.
    fn any_meta() -> impl Strategy<Value = RecordMeta> {
        let number = || prop_oneof![8 => 0..3u64, 1 => Just(u32::MAX.into()), 1 => Just(1 << 32), 1 => any::<u64>()];
        let size = prop_oneof![0..3u32, u32::MAX - 3..=u32::MAX];
        let row = ([number(), number(), number()], any::<[u64; 3]>(), size, any::<bool>());
        let row = row.prop_map(|([node, incarnation, epoch], [counter, written, digest], size, tombstone)| {
            let dot = Dot { node: NodeId(node), incarnation: Incarnation(incarnation), counter };
            Row { dot, written: Hlc(written), epoch: Epoch(epoch), digest, size, tombstone, superseded: 0 }
        });
        (prop::collection::vec(row, 0..3), prop::bool::weighted(0.2), any::<u64>()).prop_map(
            |(rows, superseded, digest)| {
                let superseded = if superseded { rows.iter().map(|row| row.dot).collect() } else { Default::default() };
                RecordMeta { rows: rows.into(), superseded, digest, expires_s: digest as u32 }
            },
        )
    }

    #[derive(Clone, Debug)]
    enum Step {
        Put(u64, RecordMeta),
        Forget(u64),
        Resize(usize),
    }

    proptest! {
        /// The metadata cache may evict any entry, but a hit always returns the metadata that was last stored for the
        /// key.
        #[test]
        fn the_table_is_never_stale_and_never_exceeds_its_limit(steps in prop::collection::vec(prop_oneof![
            12 => (0..40u64, any_meta()).prop_map(|(number, meta)| Step::Put(number, meta)),
            3 => (0..40u64).prop_map(Step::Forget),
            1 => (0..40 * META_BYTES).prop_map(Step::Resize),
        ], 0..150)) {
            let (mut table, mut model) = (MetaTable::new(20 * META_BYTES), BTreeMap::new());
            for step in steps {
                match step {
                    Step::Put(number, meta) => {
                        table.put(key(number), meta.clone());
                        model.insert(number, meta);
                    }
                    Step::Forget(number) => {
                        table.forget(key(number));
                        model.remove(&number);
                    }
                    Step::Resize(bytes) => table.resize(bytes),
                }
                let cached: Vec<_> = (0..40).filter_map(|number| Some((number, table.get(key(number))?))).collect();
                prop_assert!(cached.iter().all(|(number, meta)| model.get(number) == Some(meta)));
                prop_assert_eq!((table.keys(), table.index.len()), (cached.len(), cached.len()));
                prop_assert_eq!(table.bytes(), table.entries.iter().map(|entry| entry.meta.bytes()).sum::<usize>());
                prop_assert!(table.bytes() <= table.bytes_max);
            }
        }
    }

    fn record(counter: u64) -> Record {
        let (dot, value) = (Dot { counter, ..Dot::default() }, Some(vec![0; counter as usize * 40].into()));
        let (written, epoch, lineage) = (Hlc(counter), Epoch(1), Lineage::NONE);
        Record::of(Version { dot, written, epoch, expires_ms: 0, digest: counter, value, lineage, trail: None })
    }

    proptest! {
        #[test]
        fn a_cached_record_always_matches_its_cached_metadata(
            steps in prop::collection::vec((0..8u8, 0..12u64, 1..4u64), 0..200),
        ) {
            let mut table = MetaTable::new(6_000).with_records(5_000);
            for (step, number, counter) in steps {
                let (key, record) = (key(number), record(counter));
                match step {
                    0 => table.put(key, RecordMeta::of(&record)),
                    1 => table.forget(key),
                    2 => table.resize(number as usize * 500),
                    3 => table.refresh(key, RecordMeta::of(&record), &record.encode()),
                    _ => table.offer(key, &record, Some(&record.encode())),
                }
                for key in (0..12).map(self::key) {
                    let current = (1..4).map(self::record).find(|record| Some(record.digest()) == table.digest(key));
                    let current = current.map(|record| record.encode());
                    prop_assert!(table.record(key).is_none_or(|cached| Some(cached) == current));
                }
                prop_assert!(table.record_bytes() <= 5_000 && table.bytes() + table.record_bytes() <= table.bytes_max);
            }
        }
    }

    #[test]
    fn a_write_refreshes_only_a_record_that_was_read() {
        let mut table = MetaTable::new(6_000).with_records(5_000);
        table.offer(key(0), &record(1), Some(&record(1).encode()));
        (0..2).for_each(|number| table.refresh(key(number), RecordMeta::of(&record(2)), &record(2).encode()));
        assert_eq!([0, 1].map(|number| table.record(key(number))), [Some(record(2).encode()), None]);
    }

    #[test]
    fn typical_entries_take_80_bytes_and_stay_until_the_table_is_full() {
        let mut table = MetaTable::new(10_000 * 80);
        (0..10_000).for_each(|number| table.put(key(number), typical(number)));
        assert!((0..10_000).all(|number| table.get(key(number)) == Some(typical(number))));
        assert!(table.entries.capacity() <= 11_250);
    }

    #[test]
    fn eviction_keeps_the_newest_entries() {
        let mut table = MetaTable::new(8 * META_BYTES);
        (0..100).for_each(|number| table.put(key(number), typical(number)));
        let cached: Vec<u64> = (0..100).filter(|number| table.get(key(*number)).is_some()).collect();
        assert_eq!(cached, Vec::from_iter(92..100));
    }

    #[test]
    fn another_secret_gives_other_fingerprints() {
        assert_ne!(Fingerprint::of(&[1; 16], b"key"), Fingerprint::of(&[2; 16], b"key"));
    }
}
