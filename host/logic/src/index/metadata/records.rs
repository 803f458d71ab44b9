//! The table of cached records, with second-chance (CLOCK) eviction: a record that was read again stays for another
//! round. So a sweep over many keys does not evict the hot ones.
//!
//! A full table admits few records while it has few hits. Most of them would be evicted unread, and copying and
//! evicting them takes a twentieth of such a get.

use super::fingerprint::Fingerprint;
use alloc::collections::VecDeque;
use bytes::Bytes;
use hashbrown::HashTable;

/// The size limit of a cached record. The event loop verifies the checksums of each hit, and must not take long.
const RECORD_BYTES_MAX: usize = 64 << 10;
/// The memory of an entry beyond its record: its slots in the table and the queue, spare capacity, and a reference
/// count.
const ENTRY_BYTES: usize = 160;
/// The credit that a new record costs in a full table. A hit earns that much, and a miss earns 1.
const ADMISSION_CREDIT: u8 = 8;

#[derive(Debug)]
struct CachedRecord {
    key: Fingerprint,
    /// The record in its storage format. `None` after a change of the key: the entry then only keeps its place in the
    /// queue.
    encoded: Option<Bytes>,
    was_read: bool,
}

impl CachedRecord {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.encoded.as_ref().map_or(0, Bytes::len)
    }
}

#[derive(Debug, Default)]
pub(super) struct RecordTable {
    entries: HashTable<CachedRecord>,
    /// The key of each entry, the next one to evict first.
    queue: VecDeque<Fingerprint>,
    bytes: usize,
    /// See [`ADMISSION_CREDIT`].
    credit: u8,
}

impl RecordTable {
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&mut self, key: Fingerprint) -> Option<Bytes> {
        let entry = self.entries.find_mut(key.0, |entry| entry.key == key)?;
        entry.was_read = true;
        self.credit = self.credit.saturating_add(ADMISSION_CREDIT);
        entry.encoded.clone()
    }

    /// Whether `key` has an entry, even one whose record was released.
    pub(super) fn has_entry(&self, key: Fingerprint) -> bool {
        self.entries.find(key.0, |entry| entry.key == key).is_some()
    }

    /// Caches a record, and evicts others until all fit into `bytes_max`. A full table may decline the record.
    pub(super) fn put(&mut self, key: Fingerprint, encoded: &[u8], bytes_max: usize) {
        // One record must not displace most others.
        if encoded.len() > RECORD_BYTES_MAX || ENTRY_BYTES + encoded.len() > bytes_max / 4 {
            return;
        }
        if self.bytes + ENTRY_BYTES + encoded.len() > bytes_max {
            self.credit = self.credit.saturating_add(1);
            let Some(credit) = self.credit.checked_sub(ADMISSION_CREDIT) else { return };
            self.credit = credit;
        }
        let entry = self.entries.entry(key.0, |entry| entry.key == key, |entry| entry.key.0).or_insert_with(|| {
            self.queue.push_back(key);
            self.bytes += ENTRY_BYTES;
            CachedRecord { key, encoded: None, was_read: false }
        });
        // Copy the record. A slice of an engine's block would keep the whole block allocated.
        let replaced = entry.into_mut().encoded.replace(Bytes::copy_from_slice(encoded));
        self.bytes = self.bytes + encoded.len() - replaced.map_or(0, |replaced| replaced.len());
        self.evict_to(bytes_max);
    }

    /// Drops the record of `key`.
    pub(super) fn release(&mut self, key: Fingerprint) {
        let released = self.entries.find_mut(key.0, |entry| entry.key == key).and_then(|entry| entry.encoded.take());
        self.bytes -= released.map_or(0, |released| released.len());
    }

    pub(super) fn evict_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some(key) = self.queue.pop_front()
            && let Ok(mut entry) = self.entries.find_entry(key.0, |entry| entry.key == key)
        {
            if core::mem::take(&mut entry.get_mut().was_read) {
                self.queue.push_back(key);
            } else {
                self.bytes -= entry.remove().0.bytes();
            }
        }
    }

    /// Evicts like [`Self::evict_to`], and also frees the spare capacity if the table is less than a quarter full.
    pub(super) fn shrink_to(&mut self, bytes_max: usize) {
        self.evict_to(bytes_max);
        if self.entries.len() < self.entries.capacity() / 4 {
            self.entries.shrink_to_fit(|entry| entry.key.0);
            self.queue.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> Fingerprint {
        Fingerprint::of(&[7; 16], &number.to_be_bytes())
    }

    #[test]
    fn a_hot_record_survives_a_sweep_over_many_others() {
        let (mut table, bytes_max) = (RecordTable::default(), 8 * (ENTRY_BYTES + 3));
        table.put(key(0), b"hot", bytes_max);
        for number in 1..100 {
            assert!(table.get(key(0)).is_some(), "evicted by record {number}");
            table.put(key(number), b"one", bytes_max);
        }
        assert_eq!((table.bytes(), table.queue.len()), (bytes_max, 8));
        table.shrink_to(0);
        assert_eq!((table.bytes(), table.entries.capacity()), (0, 0));
    }

    #[test]
    fn a_full_table_without_hits_admits_few_records_and_still_learns_new_hot_ones() {
        let (mut table, bytes_max) = (RecordTable::default(), 100 * (ENTRY_BYTES + 3));
        (0..180).for_each(|number| table.put(key(number), b"one", bytes_max));
        assert_eq!((100..180).filter(|number| table.queue.contains(&key(*number))).count(), 10);
        for number in (200..250).cycle().take(5 * 50) {
            if table.get(key(number)).is_none() {
                table.put(key(number), b"hot", bytes_max);
            }
        }
        assert!((200..250).all(|number| table.get(key(number)).is_some()));
    }

    #[test]
    fn a_key_that_changes_often_keeps_one_entry() {
        let mut table = RecordTable::default();
        for _ in 0..10 {
            table.put(key(0), b"value", usize::MAX);
            table.release(key(0));
        }
        assert_eq!((table.get(key(0)), table.bytes(), table.queue.len()), (None, ENTRY_BYTES, 1));
    }
}
