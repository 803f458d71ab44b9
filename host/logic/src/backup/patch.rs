//! Finds the records of a run that have changed since an earlier backup, without reading that backup's records.
//!
//! Digests are sums, so the digests in a run's index add up to those of its buckets. A bucket with another sum has
//! changed. The backup reads it from an owner, and stores only the records that the index lacks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;
use serde::{Deserialize, Serialize};

/// One request reads two changed buckets if the records between them have at most this size.
const GAP_BYTES_MAX: u64 = 16 << 10;

/// Identifies one state of one key in a run. Backups store it in postcard, so its fields must not change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct RecordId {
    bucket: u16,
    /// The low half of the record's digest, in little-endian order.
    digest: [u8; 8],
}

impl RecordId {
    #[must_use]
    pub const fn new(bucket: u16, digest: u128) -> Self {
        Self { bucket, digest: (digest as u64).to_le_bytes() }
    }
}

/// What an index says about a record. Backups store it in postcard, so its fields must not change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IndexEntry {
    /// The size of the record with its key.
    pub bytes: u32,
    /// Whether the key had a value when the record was stored.
    pub is_living: bool,
}

/// The records of a run.
pub type RunIndex = BTreeMap<RecordId, IndexEntry>;

/// The changes of one run, while a backup reads its changed buckets.
#[derive(Clone, Debug)]
pub struct RunPatch {
    /// The buckets that the caller must read. It passes each of their records to [`Self::add`].
    pub reads: Vec<Range<u16>>,
    /// The records of the patched run.
    pub index: RunIndex,
    /// The stored records that the run no longer has.
    pub removed: BTreeSet<RecordId>,
    /// The digest of the patched run.
    pub digest: u128,
}

impl RunPatch {
    /// Compares the index of the run `buckets` with an owner's current bucket `digests`.
    #[must_use]
    pub fn begin(mut index: RunIndex, buckets: &Range<u16>, digests: &[(u16, u128)]) -> Self {
        let digests = digests.iter().filter(|(bucket, _)| buckets.contains(bucket));
        let mut differences: BTreeMap<u16, BucketDifference> = BTreeMap::new();
        for (bucket, digest) in digests.clone() {
            differences.entry(*bucket).or_default().digest = *digest as u64;
        }
        for (id, entry) in &index {
            let difference = differences.entry(id.bucket).or_default();
            difference.digest = difference.digest.wrapping_sub(u64::from_le_bytes(id.digest));
            difference.stored_bytes += u64::from(entry.bytes);
        }
        let reads = changed_ranges(differences.into_iter().filter(|(bucket, _)| buckets.contains(bucket)));
        let is_read = |bucket: u16| {
            let next = reads.partition_point(|read| read.end <= bucket);
            reads.get(next).is_some_and(|read| read.contains(&bucket))
        };
        let removed = index.extract_if(.., |id, _| is_read(id.bucket)).map(|(id, _)| id).collect();
        let unchanged = digests.filter(|(bucket, _)| !is_read(*bucket));
        let digest = unchanged.fold(0, |sum: u128, (_, digest)| sum.wrapping_add(*digest));
        Self { reads, index, removed, digest }
    }

    /// Takes a record of a bucket in [`Self::reads`]. Returns whether the patch must store it.
    pub fn add(&mut self, bucket: u16, digest: u128, entry: IndexEntry) -> bool {
        let id = RecordId::new(bucket, digest);
        self.digest = self.digest.wrapping_add(digest);
        self.index.insert(id, entry);
        !self.removed.remove(&id)
    }
}

/// How one bucket on an owner differs from the stored run.
#[derive(Default)]
struct BucketDifference {
    /// Zero if both have the same records.
    digest: u64,
    stored_bytes: u64,
}

fn changed_ranges(differences: impl Iterator<Item = (u16, BucketDifference)>) -> Vec<Range<u16>> {
    let mut ranges: Vec<Range<u16>> = Vec::new();
    let mut gap_bytes = 0;
    for (bucket, difference) in differences {
        if difference.digest == 0 {
            gap_bytes += difference.stored_bytes;
            continue;
        }
        match ranges.last_mut() {
            Some(last) if gap_bytes <= GAP_BYTES_MAX => last.end = bucket + 1,
            _ => ranges.push(bucket..bucket + 1),
        }
        gap_bytes = 0;
    }
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Half of the largest gap, so that a read spans at most two unchanged records.
    const ENTRY: IndexEntry = IndexEntry { bytes: GAP_BYTES_MAX as u32 / 2, is_living: true };

    type Records = BTreeSet<(u16, u128)>;

    fn index_of(records: &Records) -> RunIndex {
        records.iter().map(|(bucket, digest)| (RecordId::new(*bucket, *digest), ENTRY)).collect()
    }

    fn begin(stored: &Records, now: &Records) -> RunPatch {
        let mut digests = BTreeMap::<u16, u128>::new();
        for (bucket, digest) in now {
            digests.entry(*bucket).and_modify(|sum| *sum = sum.wrapping_add(*digest)).or_insert(*digest);
        }
        RunPatch::begin(index_of(stored), &(0..20), &digests.into_iter().collect::<Vec<_>>())
    }

    #[test]
    fn near_changes_share_a_read() {
        let stored: Records = (0..20).map(|bucket| (bucket, 1)).collect();
        let now = stored.iter().copied().chain([(2, 5), (5, 5), (9, 5), (25, 5)]).collect();
        assert_eq!(begin(&stored, &now).reads, [2..6, 9..10]);
    }

    proptest! {
        #[test]
        fn a_patch_has_exactly_the_difference(
            [same, gone, new] in prop::array::uniform3(prop::collection::btree_set((0u16..20, any::<u128>()), 0..12)),
        ) {
            let (stored, now): (Records, Records) = (&same | &gone, &same | &new);
            let mut patch = begin(&stored, &now);
            let reads = patch.reads.clone();
            let read = now.iter().copied().filter(|(bucket, _)| reads.iter().any(|read| read.contains(bucket)));
            let added: Records = read.filter(|(bucket, digest)| patch.add(*bucket, *digest, ENTRY)).collect();
            prop_assert_eq!(added, &now - &stored);
            prop_assert_eq!(patch.removed, index_of(&(&stored - &now)).into_keys().collect());
            prop_assert_eq!(patch.index, index_of(&now));
            prop_assert_eq!(patch.digest, now.iter().fold(0, |sum: u128, (_, digest)| sum.wrapping_add(*digest)));
        }
    }
}
