//! Encodes the expiry index, which lets a purge find expired values without scanning all records.
//!
//! ```text
//! 8 | u16 partition | u32 Unix seconds | storage key    the record has expired at that time; no value
//! ```
//!
//! Entries are stored in [`Table::Digests`](crate::port::Table::Digests). The batch that writes a record also replaces
//! the record's entry, so renewing a value adds no further entry. Earlier releases do not maintain the index, so a
//! reader of the index must check the record.
//!
//! A record on which transactions keep something is listed under one of two special seconds instead.

use crate::model::id::PartitionId;
use alloc::vec::Vec;
use bytes::{Buf, BufMut, Bytes};

const ENTRIES: u8 = 8;

/// The second of the records with an intent or a note. No purge gets that far, but a starting node reads them.
pub const UNSETTLED_S: u32 = u32::MAX - 1;
/// The second of the other records with saved values. Each purge reads them, and drops the values that it can.
pub const SAVED_S: u32 = 1;

/// Builds a record's key in the expiry index. The record counts as expired from the Unix second `expires_s` on.
#[must_use]
pub fn entry_key(partition: PartitionId, expires_s: u32, engine_key: &[u8]) -> Bytes {
    let mut key = Vec::with_capacity(7 + engine_key.len());
    key.put_u8(ENTRIES);
    key.put_u16(partition.0);
    key.put_u32(expires_s);
    key.put_slice(engine_key);
    key.into()
}

/// Decodes the key of an index entry into the expiry time and the record's storage key.
#[must_use]
pub fn read_entry_key(mut key: &[u8]) -> Option<(u32, &[u8])> {
    if key.try_get_u8().ok()? != ENTRIES {
        return None;
    }
    key.try_get_u16().ok()?;
    Some((key.try_get_u32().ok()?, key))
}

/// The key range of a partition's index entries for the records that have expired at `wall_ms`.
#[must_use]
pub fn entries_span(partition: PartitionId, wall_ms: u64) -> (Bytes, Bytes) {
    let last = u32::try_from(wall_ms / 1_000).unwrap_or(u32::MAX);
    // The nine `0xFF` bytes sort after every record's storage key, because no record has the keyspace id `u32::MAX`.
    (entry_key(partition, 0, &[]), entry_key(partition, last, &[u8::MAX; 9]))
}

/// The key range of a partition's index entries for the records with an intent or a note.
#[must_use]
pub fn unsettled_span(partition: PartitionId) -> (Bytes, Bytes) {
    (entry_key(partition, UNSETTLED_S, &[]), entry_key(partition, UNSETTLED_S + 1, &[]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{PARTITION_BITS, key};
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_entry_round_trips_and_is_in_the_range_from_its_second_on(p: u16, second in 1u32.., name: String) {
            let (partition, engine_key) = (PartitionId(p), key(&name).engine_key(PARTITION_BITS));
            let entry = entry_key(partition, second, &engine_key);
            prop_assert_eq!(read_entry_key(&entry), Some((second, &engine_key[..])));
            let is_within = |(start, end): (Bytes, Bytes)| start <= entry && entry < end;
            prop_assert!(is_within(entries_span(partition, u64::from(second) * 1_000)));
            prop_assert!(!is_within(entries_span(partition, u64::from(second) * 1_000 - 1)));
        }
    }

    #[test]
    fn the_stored_form_never_changes() {
        assert_eq!(entry_key(PartitionId(0x0102), 0x6B49_D200, b"key")[..], *b"\x08\x01\x02\x6B\x49\xD2\x00key");
    }
}
