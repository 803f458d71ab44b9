//! Finds the records of selected keyspaces with a skip scan.
//!
//! Stored records are ordered by partition, bucket and keyspace, so keyspaces are interleaved. A skip scan seeks from
//! bucket to bucket, and does not read the other keyspaces in between.

use crate::model::id::{Key, KeyspaceId, PartitionId};
use crate::port::{Read, StoreError, Table};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// Reads the first 8 bytes of a record's storage key as one number. These bytes hold the partition, the hash bucket and
/// the keyspace id.
pub(crate) fn prefix_of(engine_key: &[u8]) -> Option<u64> {
    engine_key.first_chunk().map(|prefix| u64::from_be_bytes(*prefix))
}

/// Extracts the keyspace id from the first 8 bytes of a record's storage key.
pub(crate) const fn keyspace_of(prefix: u64) -> KeyspaceId {
    KeyspaceId(prefix as u32)
}

/// Returns the storage key at which the records of the next wanted keyspace start, so that a scan can skip ahead.
///
/// `prefix` is the scan's current position. `first(id)` must return the lowest wanted keyspace id from `id` upwards.
pub(crate) fn next_place(prefix: u64, first: impl Fn(u32) -> Option<u32>) -> Option<Bytes> {
    let bucket = prefix >> 32;
    let keyspace = prefix as u32;
    let here = keyspace.checked_add(1).and_then(&first).map(|id| bucket << 32 | u64::from(id));
    let next =
        || (bucket < u64::from(u32::MAX)).then(|| first(0)).flatten().map(|id| (bucket + 1) << 32 | u64::from(id));
    here.or_else(next).map(|place| Bytes::copy_from_slice(&place.to_be_bytes()))
}

/// Samples up to `count_max` encoded records of a keyspace, starting at partition `from`. Stops early after `seeks_max`
/// seeks in the store.
///
/// # Errors
/// When the store can't read.
pub fn sample(
    store: &dyn Read,
    keyspace: KeyspaceId,
    from: PartitionId,
    (count_max, seeks_max): (usize, usize),
) -> Result<Vec<(Key, Bytes)>, StoreError> {
    let first = |from: u32| (from <= keyspace.0).then_some(keyspace.0);
    let mut found = Vec::new();
    let mut place = Some(Bytes::copy_from_slice(&(u64::from(from.0) << 48 | u64::from(keyspace.0)).to_be_bytes()));
    for _ in 0..seeks_max {
        if found.len() >= count_max {
            break;
        }
        let Some(start) = place.take() else { break };
        store.scan(Table::Records, &start, None, &mut |key, value| {
            let Some(prefix) = prefix_of(key) else { return ControlFlow::Continue(()) };
            place = next_place(prefix, first);
            if keyspace_of(prefix) == keyspace {
                found.extend(Key::from_engine_key(key).map(|key| (key, Bytes::copy_from_slice(value))));
            }
            // Take at most one record per seek, so that the sample of the keyspace covers many hash buckets. The outer
            // loop seeks to the next bucket.
            ControlFlow::Break(())
        })?;
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::time::Hlc;
    use crate::port::Durability;
    use crate::replica::merge_writes;
    use crate::testing::{Disk, FIRST, FakeResolver, LWW, job, key, version};
    use alloc::collections::BTreeSet;
    use alloc::format;

    #[test]
    fn a_sample_has_records_of_one_keyspace_from_many_buckets() {
        let disk = Disk::default();
        let write = |(keyspace, n): (KeyspaceId, u64)| {
            let key = Key { keyspace, ..key(&format!("key {n}")) };
            job(&key, version(1, n, Hlc(n), Some("v"))).with_durability(Durability::Os)
        };
        let many = (1..2_000).map(|n| (LWW, n)).chain((1..40).map(|n| (FIRST, n)));
        assert!(
            merge_writes(disk.ports(&FakeResolver::Work), &many.map(write).collect::<Vec<_>>())
                .0
                .iter()
                .all(|o| o.is_stored())
        );
        let keys = |keyspace, counts| -> BTreeSet<Key> {
            let found = sample(&disk, keyspace, PartitionId(0), counts).unwrap();
            assert!(found.iter().all(|(key, _)| key.keyspace == keyspace));
            found.into_iter().map(|(key, _)| key).collect()
        };
        assert_eq!(keys(LWW, (100, 10_000)).len(), 100);
        assert!(keys(FIRST, (100, 10_000)).len() > 30, "some share a bucket");
        assert!(keys(FIRST, (100, 5)).len() <= 5);
        assert_eq!(keys(KeyspaceId(99), (100, 10_000)).len(), 0);
    }
}
