//! Encodes the tombstone index, which lets a purge find tombstones without scanning all records.
//!
//! Each partition also has a purge mark: the GC watermark up to which this owner has purged it. See
//! `docs/design/tombstones.md`.
//!
//! ```text
//! 4 | u16 partition                              purge mark: u64 epoch | u64 clock | u64 hash of key, epoch and clock
//! 5 | u16 partition | u64 epoch | storage key    index entry: the key has or had a tombstone of that epoch; no value
//! ```
//!
//! Both are stored in [`Table::Digests`]. An index entry is committed in the same batch as its tombstone. The entry may
//! outlive the tombstone, so a reader of the index must check the record.

use crate::cluster::Watermark;
use crate::model::id::{Epoch, PartitionId};
use crate::model::time::Hlc;
use crate::port::{Change, Table};
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MARKS: u8 = 4;
const ENTRIES: u8 = 5;

/// The key range of the entries that record how far each partition's tombstones are purged. The end is exclusive.
pub const MARKS_SPAN: (&[u8], &[u8]) = (&[MARKS], &[ENTRIES]);

fn key(kind: u8, partition: PartitionId) -> Vec<u8> {
    let mut key = Vec::with_capacity(64);
    key.put_u8(kind);
    key.put_u16(partition.0);
    key
}

/// The key of the index entry for a tombstone. `engine_key` is the key of the deleted record.
#[must_use]
pub fn entry_key(partition: PartitionId, epoch: Epoch, engine_key: &[u8]) -> Bytes {
    let mut key = key(ENTRIES, partition);
    key.put_u64(epoch.0);
    key.put_slice(engine_key);
    key.into()
}

/// Decodes the key of an index entry into the tombstone's epoch and the record's storage key.
#[must_use]
pub fn read_entry_key(mut key: &[u8]) -> Option<(Epoch, &[u8])> {
    if key.try_get_u8().ok()? != ENTRIES {
        return None;
    }
    key.try_get_u16().ok()?;
    let epoch = Epoch(key.try_get_u64().ok()?);
    Some((epoch, key))
}

/// The key range of a partition's entries in the tombstone index, for all epochs up to and including `upto`.
#[must_use]
pub fn entries_span(partition: PartitionId, upto: Epoch) -> (Bytes, Bytes) {
    (entry_key(partition, Epoch(0), &[]), entry_key(partition, Epoch(upto.0.saturating_add(1)), &[]))
}

/// Returns the store change which records that the partition's tombstones are purged up to the watermark `mark`.
#[must_use]
pub fn mark(partition: PartitionId, mark: Watermark) -> Change {
    let key = key(MARKS, partition);
    let mut value = Vec::with_capacity(24);
    value.put_u64(mark.epoch.0);
    value.put_u64(mark.clock.0);
    value.put_u64(xxh3_64_with_seed(&value, xxh3_64_with_seed(&key, 0)));
    Change::Put { table: Table::Digests, key: key.into(), value: value.into() }
}

/// Decodes a partition's stored GC watermark, the point up to which its tombstones are purged. Returns `None` if `key`
/// and `value` are not a valid watermark entry.
#[must_use]
pub fn read_mark(key: &[u8], mut value: &[u8]) -> Option<(PartitionId, Watermark)> {
    let hash = xxh3_64_with_seed(value.get(..16)?, xxh3_64_with_seed(key, 0));
    let mark = Watermark { epoch: Epoch(value.try_get_u64().ok()?), clock: Hlc(value.try_get_u64().ok()?) };
    let mut at = key;
    let known = key.len() == 3 && value.len() == 8 && at.get_u8() == MARKS && value.get_u64() == hash;
    known.then(|| (PartitionId(at.get_u16()), mark))
}

/// Returns the store change that deletes a partition's purge mark. The mark records up to which GC watermark this node
/// has purged the partition's tombstones.
#[must_use]
pub fn unmark(partition: PartitionId) -> Change {
    Change::Delete { table: Table::Digests, key: key(MARKS, partition).into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_index_key_round_trips_and_is_within_its_range(p: u16, epoch in 0..u64::MAX - 1, key: Vec<u8>) {
            let entry = entry_key(PartitionId(p), Epoch(epoch), &key);
            prop_assert_eq!(read_entry_key(&entry), Some((Epoch(epoch), &key[..])));
            let (start, end) = entries_span(PartitionId(p), Epoch(epoch));
            prop_assert!(start <= entry && entry < end);
            let before = entries_span(PartitionId(p), Epoch(epoch.saturating_sub(1))).1;
            prop_assert!(epoch == 0 || entry >= before);
        }

        #[test]
        fn a_mark_round_trips_and_damage_is_detected(p: u16, epoch: u64, clock: u64, at in 0usize..24, bit in 0u8..8)
        {
            let watermark = Watermark { epoch: Epoch(epoch), clock: Hlc(clock) };
            let Change::Put { key, value, .. } = mark(PartitionId(p), watermark) else { panic!("a mark is put") };
            prop_assert_eq!(read_mark(&key, &value), Some((PartitionId(p), watermark)));
            let mut damaged = value.to_vec();
            damaged[at] ^= 1 << bit;
            prop_assert_eq!(read_mark(&key, &damaged), None);
        }

        #[test]
        fn decoding_garbage_does_not_panic(key: Vec<u8>, value: Vec<u8>) {
            let _ = (read_entry_key(&key), read_mark(&key, &value));
        }
    }
}
