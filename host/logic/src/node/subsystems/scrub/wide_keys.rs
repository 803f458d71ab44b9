//! Remembers the partition keys that scrub has found too large.

use crate::model::id::Place;
use crate::protocol::job::{Scanned, WideKey};
use alloc::collections::BTreeMap;

/// All records of a partition key are in one bucket, on the same owners. From this size on, one missed write costs
/// seconds of reads, and each backup reads all of it.
const WIDE_KEY_BYTES: u64 = 100 << 20;

/// The widest partition key of each bucket that has a wide one.
#[derive(Debug, Default)]
pub(super) struct WideKeys(BTreeMap<Place, WideKey>);

impl WideKeys {
    /// Replaces what is known of the buckets that a scan from `start` has read.
    pub(super) fn scanned(&mut self, start: Place, scanned: &Scanned, partition_bits: u8) {
        let buckets = start.bucket..scanned.next.unwrap_or(u16::MAX);
        self.retain(|place| place.partition != start.partition || !buckets.contains(&place.bucket));
        let wide = scanned.widest.iter().filter(|wide| wide.bytes >= WIDE_KEY_BYTES);
        self.0.extend(wide.map(|wide| (wide.key.place(partition_bits), wide.clone())));
    }

    pub(super) fn retain(&mut self, stays: impl Fn(&Place) -> bool) {
        self.0.retain(|place, _| stays(place));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &WideKey> {
        self.0.values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{PARTITION_BITS, key};

    #[test]
    fn a_key_is_wide_until_a_scan_of_its_bucket_finds_it_smaller() {
        let (mut known, place) = (WideKeys::default(), key("k").place(PARTITION_BITS));
        let mut count_after = |bucket, next, bytes| {
            let scanned = Scanned { next, widest: Some(WideKey { key: key("k"), bytes }), ..Scanned::default() };
            known.scanned(Place { bucket, ..place }, &scanned, PARTITION_BITS);
            known.iter().count()
        };
        assert_eq!(count_after(0, None, WIDE_KEY_BYTES), 1);
        assert_eq!([count_after(0, Some(place.bucket), 1), count_after(place.bucket + 1, None, 1)], [1, 1]);
        assert_eq!(count_after(place.bucket, None, WIDE_KEY_BYTES - 1), 0);
    }
}
