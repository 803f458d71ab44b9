//! Caches *gaps*: ranges of storage keys in which this owner has no value. A range read seeks past them.
//!
//! A gap may hold any number of tombstones, also those of the engine. Readers add the gaps that they have walked. The
//! writer cuts a key out of its gap before it stores a value there. Deletes and purges change no gap.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::Bound::{Excluded, Included, Unbounded};
use core::ops::Range;

/// The memory of a cached gap beyond its keys.
const ENTRY_BYTES: usize = 320;
/// How many cached gaps one walk considers.
const CANDIDATES_MAX: usize = 64;
/// How many gaps one walk skips. Each costs a seek.
const SKIPS_MAX: usize = 8;
/// Into how many pieces concurrent writes may cut a walk. The walk caches no gaps beyond these pieces.
const PIECES_MAX: usize = 16;
/// For each of its tombstones, a gap counts as used this many walks later. So short gaps are evicted first.
const WALKS_PER_TOMBSTONE: u64 = 16;

/// A range of storage keys without a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Gap {
    pub keys: Range<Bytes>,
    /// An estimate of the tombstones that readers have met in the gap. It saturates.
    pub tombstones: u16,
}

/// One range read, from [`GapTable::begin_walk`] to [`GapTable::end_walk`].
#[derive(Debug, Default)]
pub struct Walk {
    id: u64,
    /// The gaps to skip, in reading order.
    pub skips: Vec<Gap>,
    /// The number of tombstones from which a gap between two values is worth a seek.
    pub tombstones_min: u16,
}

#[derive(Debug)]
struct OpenWalk {
    reverse: bool,
    /// The parts of the walk's range that have got no value since it began, in key order.
    unwritten: Vec<Range<Bytes>>,
}

impl OpenWalk {
    fn cut_out(&mut self, key: &Bytes) {
        let Some(at) = self.unwritten.iter().position(|piece| piece.contains(key)) else { return };
        let pieces = around(self.unwritten[at].clone(), key);
        self.unwritten.splice(at..=at, pieces);
        if self.unwritten.len() > PIECES_MAX {
            self.unwritten.remove(if self.reverse { 0 } else { PIECES_MAX });
        }
    }
}

#[derive(Debug)]
struct CachedGap {
    gap: Gap,
    /// The id of the last walk through the gap.
    used: u64,
}

impl CachedGap {
    fn rank(&self) -> (u64, Bytes) {
        (self.used + WALKS_PER_TOMBSTONE * u64::from(self.gap.tombstones), self.gap.keys.start.clone())
    }

    const fn bytes(&self) -> usize {
        ENTRY_BYTES + self.gap.keys.start.len() + self.gap.keys.end.len()
    }
}

/// The cached gaps of one owner, with a limit in bytes. It serves one writer and many readers.
#[derive(Debug)]
pub struct GapTable {
    /// The gaps by their start. No two of them overlap or touch.
    gaps: BTreeMap<Bytes, CachedGap>,
    /// The rank and the start of each gap, the next one to evict first.
    ranks: BTreeSet<(u64, Bytes)>,
    walks: BTreeMap<u64, OpenWalk>,
    last_walk: u64,
    /// The keys that get a value in the running commit.
    writing: Vec<Bytes>,
    bytes: usize,
    bytes_max: usize,
    tombstones_min: u16,
}

impl GapTable {
    /// Creates an empty table. Readers skip a gap between two values if it has at least `tombstones_min` tombstones.
    #[must_use]
    pub fn new(bytes_max: usize, tombstones_min: u16) -> Self {
        let (gaps, ranks, walks, writing) = Default::default();
        Self { gaps, ranks, walks, last_walk: 0, writing, bytes: 0, bytes_max, tombstones_min }
    }

    /// Returns the cached gap that contains a storage key.
    #[must_use]
    pub fn gap_at(&self, key: &[u8]) -> Option<&Gap> {
        self.last_from(key).map(|cached| &cached.gap).filter(|gap| *key < *gap.keys.end)
    }

    /// Announces a commit that stores values under `keys`. No gap contains these keys until [`Self::end_write`].
    pub fn begin_write(&mut self, keys: Vec<Bytes>) {
        for key in &keys {
            self.walks.values_mut().for_each(|walk| walk.cut_out(key));
            let start = self.gap_at(key).map(|gap| gap.keys.start.clone());
            let Some(CachedGap { gap, used }) = start.and_then(|start| self.remove(&start)) else { continue };
            around(gap.keys, key).for_each(|keys| self.insert(Gap { keys, tombstones: gap.tombstones / 2 }, used));
        }
        self.writing = keys;
    }

    /// Reports that the announced commit is visible to readers, or has failed.
    pub fn end_write(&mut self) {
        self.writing.clear();
    }

    /// Announces a read of the nonempty range `keys`. Call it before the first access to the store.
    pub fn begin_walk(&mut self, keys: &Range<Bytes>, reverse: bool) -> Walk {
        self.last_walk += 1;
        let mut walk = OpenWalk { reverse, unwritten: alloc::vec![keys.clone()] };
        self.writing.iter().for_each(|key| walk.cut_out(key));
        self.walks.insert(self.last_walk, walk);

        let first = self.gap_at(&keys.start).map_or(&keys.start, |gap| &gap.keys.start);
        let mut within = self.gaps.range::<Bytes, _>((Included(first), Excluded(&keys.end)));
        let is_first = |gap: &Gap| if reverse { gap.keys.end >= keys.end } else { gap.keys.start <= keys.start };
        let skips = core::iter::from_fn(|| if reverse { within.next_back() } else { within.next() })
            .take(CANDIDATES_MAX)
            .map(|(_, cached)| &cached.gap)
            .filter(|gap| gap.tombstones >= self.tombstones_min || is_first(gap))
            .filter_map(|gap| gap.within(keys))
            .take(SKIPS_MAX)
            .collect();
        Walk { id: self.last_walk, skips, tombstones_min: self.tombstones_min }
    }

    /// Caches the gaps that a read has `found`, without the keys that have got a value since it began.
    pub fn end_walk(&mut self, walk: &Walk, found: &[Gap]) {
        let Some(OpenWalk { unwritten, .. }) = self.walks.remove(&walk.id) else { return };
        for gap in found {
            unwritten.iter().filter_map(|piece| gap.within(piece)).for_each(|gap| self.insert(gap, walk.id));
        }
    }

    /// Drops all gaps, also those that running reads will find.
    pub fn clear(&mut self) {
        self.gaps.clear();
        self.ranks.clear();
        self.walks.clear();
        self.bytes = 0;
    }

    /// The last gap that starts at or before `key`.
    fn last_from(&self, key: &[u8]) -> Option<&CachedGap> {
        self.gaps.range::<[u8], _>((Unbounded, Included(key))).next_back().map(|(_, cached)| cached)
    }

    /// Adds a gap, and joins it with those that it overlaps or touches.
    fn insert(&mut self, gap: Gap, used: u64) {
        let Gap { keys: Range { mut start, mut end }, mut tombstones } = gap;
        while let Some(other) = self.last_from(&end).filter(|other| other.gap.keys.end >= start) {
            let other = other.gap.clone();
            self.remove(&other.keys.start);
            start = start.min(other.keys.start);
            end = end.max(other.keys.end);
            tombstones = tombstones.max(other.tombstones);
        }
        // Copy the keys. A slice of a message or a batch would keep all of it allocated.
        let keys = Bytes::copy_from_slice(&start)..Bytes::copy_from_slice(&end);
        let cached = CachedGap { gap: Gap { keys, tombstones }, used };
        self.bytes += cached.bytes();
        self.ranks.insert(cached.rank());
        self.gaps.insert(cached.gap.keys.start.clone(), cached);
        while self.bytes > self.bytes_max
            && let Some((_, start)) = self.ranks.pop_first()
        {
            self.remove(&start);
        }
    }

    fn remove(&mut self, start: &Bytes) -> Option<CachedGap> {
        let cached = self.gaps.remove(start)?;
        self.ranks.remove(&cached.rank());
        self.bytes -= cached.bytes();
        Some(cached)
    }
}

impl Gap {
    /// The part of the gap that lies in `bounds`.
    fn within(&self, bounds: &Range<Bytes>) -> Option<Self> {
        let start = (&self.keys.start).max(&bounds.start);
        let end = (&self.keys.end).min(&bounds.end);
        (start < end).then(|| Self { keys: start.clone()..end.clone(), tombstones: self.tombstones })
    }
}

/// The nonempty parts of `keys` before and after `key`.
fn around(keys: Range<Bytes>, key: &Bytes) -> impl Iterator<Item = Range<Bytes>> {
    let next = Bytes::from([key, &[0][..]].concat());
    [keys.start..key.clone(), next..keys.end].into_iter().filter(|part| !part.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn key(number: u8) -> Bytes {
        vec![number].into()
    }

    fn gap(keys: Range<u8>, tombstones: u16) -> Gap {
        Gap { keys: key(keys.start)..key(keys.end), tombstones }
    }

    fn walk(table: &mut GapTable, gap: Gap) {
        let walk = table.begin_walk(&gap.keys, false);
        table.end_walk(&walk, &[gap]);
    }

    proptest! {
        #[test]
        fn no_gap_contains_a_value_however_readers_and_the_writer_interleave(
            steps in prop::collection::vec((0..5u8, 0..24u8, any::<bool>()), 0..150),
        ) {
            let mut table = GapTable::new(5 * ENTRY_BYTES, 1);
            let (mut values, mut writing, mut walks) = (BTreeSet::new(), None, Vec::new());
            for (step, number, reverse) in steps {
                match step {
                    0 | 1 => if let Some(written) = writing.take() {
                        values.insert(written);
                        table.end_write();
                    } else {
                        table.begin_write(vec![key(number)]);
                        writing = Some(number);
                    },
                    2 => drop(values.remove(&number)),
                    3 => {
                        let found = gap(number..values.range(number..).next().copied().unwrap_or(24), 1);
                        walks.push((table.begin_walk(&(key(number)..key(24)), reverse), found));
                    }
                    _ => if let Some((walk, found)) = walks.pop() {
                        table.end_walk(&walk, &[found]);
                    },
                }
                let holds_value = |gap: &Gap| values.iter().chain(&writing).any(|at| gap.keys.contains(&key(*at)));
                prop_assert!(!table.gaps.values().any(|cached| holds_value(&cached.gap)));
                prop_assert!(table.gaps.values().is_sorted_by(|one, next| one.gap.keys.end < next.gap.keys.start));
                prop_assert_eq!(table.bytes, table.gaps.values().map(CachedGap::bytes).sum::<usize>());
                prop_assert!(table.bytes <= table.bytes_max && table.ranks.len() == table.gaps.len());
            }
        }
    }

    #[test]
    fn a_reader_caches_its_gap_however_many_keys_are_appended_meanwhile() {
        for (reverse, found) in [(false, gap(0..50, 9)), (true, gap(200..255, 9))] {
            let mut table = GapTable::new(usize::MAX, 1);
            let all = key(0)..key(255);
            let walk = table.begin_walk(&all, reverse);
            table.begin_write((60..190).map(key).collect());
            table.end_write();
            assert_eq!(table.walks[&walk.id].unwritten.len(), PIECES_MAX);
            table.end_walk(&walk, core::slice::from_ref(&found));
            assert_eq!(table.begin_walk(&all, reverse).skips, [found]);
        }
    }

    #[test]
    fn a_long_gap_outlasts_many_short_ones() {
        let mut table = GapTable::new(4 * ENTRY_BYTES, 1);
        walk(&mut table, gap(0..1, 1_000));
        (1..100).for_each(|number| walk(&mut table, gap(2 * number..2 * number + 1, 0)));
        assert_eq!([0, 2, 198].map(|number| table.gap_at(&[number]).is_some()), [true, false, true]);
    }
}
