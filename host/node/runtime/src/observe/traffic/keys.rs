//! Finds the busiest keys of a keyspace by reservoir sampling.

use bytes::Bytes;
use mks_logic::model::id::Key;
use mks_proto::v1::BusyKey;
use std::collections::BTreeMap;

/// How much of a partition key, and of a sort key, a sample keeps.
const PART_BYTES_MAX: usize = 128;
/// How often a key must occur in incomplete samples to be reported. With fewer, chance would name keys of an even load.
const HITS_MIN: u32 = 4;

/// The first bytes of a key.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct KeyPrefix {
    partition_key: Box<[u8]>,
    sort_key: Box<[u8]>,
    is_truncated: bool,
}

impl KeyPrefix {
    /// Copies the bytes, because a `Key` shares the buffer of its whole request.
    fn of(key: &Key) -> Self {
        let head = |part: &[u8]| part[..part.len().min(PART_BYTES_MAX)].into();
        let is_truncated = key.partition_key.len().max(key.sort_key.len()) > PART_BYTES_MAX;
        Self { partition_key: head(&key.partition_key), sort_key: head(&key.sort_key), is_truncated }
    }
}

/// A uniform sample of the accesses to the keys of one keyspace.
#[derive(Debug)]
pub struct KeySample {
    capacity: usize,
    offered: u64,
    /// The key of each sampled access, and whether the access was a read.
    kept: Vec<(KeyPrefix, bool)>,
}

impl KeySample {
    pub(super) const fn new(capacity: usize) -> Self {
        Self { capacity, offered: 0, kept: Vec::new() }
    }

    /// Considers one access for the sample. `random` must be uniform over all its values.
    pub(super) fn offer(&mut self, key: &Key, is_read: bool, random: u32) {
        self.offered += 1;
        if self.kept.len() < self.capacity {
            return self.kept.push((KeyPrefix::of(key), is_read));
        }
        let place = (u64::from(random).saturating_mul(self.offered) >> u32::BITS) as usize;
        if place < self.capacity {
            self.kept[place] = (KeyPrefix::of(key), is_read);
        }
    }
}

#[derive(Default)]
struct KeyHits {
    sampled: u32,
    /// Whether the key occurs in a sample that has left out accesses.
    is_estimate: bool,
    reads: f64,
    writes: f64,
}

/// Estimates the rates of the keys that stand out in `samples`, which together cover `seconds`.
pub fn estimate_rates<'a>(samples: impl IntoIterator<Item = &'a KeySample>, seconds: f64) -> Vec<BusyKey> {
    let mut by_key: BTreeMap<&KeyPrefix, KeyHits> = BTreeMap::new();
    for sample in samples {
        let weight = sample.offered as f64 / sample.kept.len() as f64;
        for (name, is_read) in &sample.kept {
            let hits = by_key.entry(name).or_default();
            hits.sampled += 1;
            hits.is_estimate |= weight > 1.0;
            *(if *is_read { &mut hits.reads } else { &mut hits.writes }) += weight;
        }
    }
    let certain = by_key.into_iter().filter(|(_, hits)| !hits.is_estimate || hits.sampled >= HITS_MIN);
    let busy = |(name, hits): (&KeyPrefix, KeyHits)| BusyKey {
        partition_key: Bytes::copy_from_slice(&name.partition_key),
        sort_key: Bytes::copy_from_slice(&name.sort_key),
        truncated: name.is_truncated,
        reads_per_second: hits.reads / seconds,
        writes_per_second: hits.writes / seconds,
    };
    certain.map(busy).collect()
}

/// Adds up the rates of equal keys, and returns the `count` busiest, the busiest first.
#[must_use]
pub fn busiest(mut keys: Vec<BusyKey>, count: usize) -> Vec<BusyKey> {
    const fn name(key: &BusyKey) -> (&Bytes, &Bytes, bool) {
        (&key.partition_key, &key.sort_key, key.truncated)
    }
    keys.sort_by(|left, right| name(left).cmp(&name(right)));
    keys.dedup_by(|later, kept| {
        let is_equal = name(later) == name(kept);
        if is_equal {
            kept.reads_per_second += later.reads_per_second;
            kept.writes_per_second += later.writes_per_second;
        }
        is_equal
    });
    let rate = |key: &BusyKey| key.reads_per_second + key.writes_per_second;
    keys.sort_by(|left, right| rate(right).total_cmp(&rate(left)));
    keys.truncate(count);
    keys.shrink_to_fit();
    keys
}
