//! The in-memory index: a copy-on-write sorted map from each key to the location of its log entry.
//!
//! Keys are packed into leaves of about a hundred, so a key costs little more than its bytes. A view only clones a
//! reference. The first write after that copies the list of leaves, and each leaf is copied when it is first modified.

use std::rc::Rc;

/// The maximum number of keys in a leaf. Larger leaves move more bytes per insert, and smaller leaves make the list of
/// leaves longer to copy.
const LEAF_KEYS_MAX: usize = 128;
/// The maximum combined size of the keys in a leaf, unless the leaf has only one key.
const LEAF_BYTES_MAX: usize = 16 << 10;

/// The location of an entry in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Location {
    /// The number of the segment.
    pub(crate) segment: u32,
    /// The offset of the entry in the segment.
    pub(crate) at: u32,
    pub(crate) value_bytes: u32,
}

/// The index of one table. Clones are cheap and share unmodified leaves.
#[derive(Clone, Debug, Default)]
pub(crate) struct Index {
    leaves: Rc<Vec<Rc<Leaf>>>,
    len: usize,
    bytes: usize,
}

#[derive(Clone, Debug, Default)]
struct Leaf {
    keys: Vec<u8>,
    ends: Vec<u32>,
    locations: Vec<Location>,
}

impl Leaf {
    fn key(&self, i: usize) -> &[u8] {
        let start = if i == 0 { 0 } else { self.ends[i - 1] as usize };
        &self.keys[start..self.ends[i] as usize]
    }

    fn entries(&self) -> impl Iterator<Item = (&[u8], Location)> {
        (0..self.locations.len()).map(|i| (self.key(i), self.locations[i]))
    }

    /// Binary search. Returns `Ok` with the position of the key, or `Err` with the position at which to insert it.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let (mut low, mut high) = (0, self.locations.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle).cmp(key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    fn insert(&mut self, i: usize, key: &[u8], location: Location) {
        let start = if i == 0 { 0 } else { self.ends[i - 1] as usize };
        self.keys.splice(start..start, key.iter().copied());
        self.ends.insert(i, start as u32);
        self.ends[i..].iter_mut().for_each(|end| *end += key.len() as u32);
        self.locations.insert(i, location);
    }

    fn remove(&mut self, i: usize) -> Location {
        let (start, end) = (self.ends[i] as usize - self.key(i).len(), self.ends[i] as usize);
        self.keys.drain(start..end);
        self.ends.remove(i);
        self.ends[i..].iter_mut().for_each(|other| *other -= (end - start) as u32);
        let location = self.locations.remove(i);
        if self.locations.len() * 4 <= self.locations.capacity() {
            self.keys.shrink_to_fit();
            self.ends.shrink_to_fit();
            self.locations.shrink_to_fit();
        }
        location
    }

    fn is_full(&self) -> bool {
        self.locations.len() > LEAF_KEYS_MAX || (self.keys.len() > LEAF_BYTES_MAX && self.locations.len() > 1)
    }

    /// Moves the upper half of the keys into a new leaf, and returns that leaf.
    fn split(&mut self) -> Self {
        let half = self.locations.len() / 2;
        let bytes = self.ends[half - 1];
        let ends = self.ends.split_off(half).into_iter().map(|end| end - bytes).collect();
        Self { keys: self.keys.split_off(bytes as usize), ends, locations: self.locations.split_off(half) }
    }
}

impl Index {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Returns the estimated memory use of the index.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates the memory use of one key. The factor 3/2 accounts for leaves being half empty after a split.
    pub(crate) fn cost(key: &[u8]) -> usize {
        (key.len() + size_of::<u32>() + size_of::<Location>()) * 3 / 2
    }

    /// Returns the position of the leaf that contains `key`, or that would contain it.
    fn leaf(&self, key: &[u8]) -> usize {
        self.leaves.partition_point(|leaf| leaf.key(0) <= key).saturating_sub(1)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Location> {
        let leaf = self.leaves.get(self.leaf(key))?;
        leaf.find(key).ok().map(|i| leaf.locations[i])
    }

    /// Inserts or updates a key, and returns its previous location.
    pub(crate) fn insert(&mut self, key: &[u8], location: Location) -> Option<Location> {
        let at = self.leaf(key);
        let leaves = Rc::make_mut(&mut self.leaves);
        if leaves.is_empty() {
            leaves.push(Rc::default());
        }
        let leaf = Rc::make_mut(&mut leaves[at]);
        match leaf.find(key) {
            Ok(i) => return Some(std::mem::replace(&mut leaf.locations[i], location)),
            Err(i) => leaf.insert(i, key, location),
        }
        if leaf.is_full() {
            let second = leaf.split();
            leaves.insert(at + 1, Rc::new(second));
        }
        self.len += 1;
        self.bytes += Self::cost(key);
        None
    }

    /// Removes a key and returns its location.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Location> {
        let at = self.leaf(key);
        let i = self.leaves.get(at)?.find(key).ok()?;
        let leaves = Rc::make_mut(&mut self.leaves);
        let leaf = Rc::make_mut(&mut leaves[at]);
        let location = leaf.remove(i);
        if leaf.locations.is_empty() {
            leaves.remove(at);
        }
        self.len -= 1;
        self.bytes -= Self::cost(key);
        Some(location)
    }

    /// Iterates in order over the keys that are greater than or equal to `start`.
    pub(crate) fn starting_at(&self, start: &[u8]) -> impl Iterator<Item = (&[u8], Location)> {
        let at = self.leaf(start);
        let skipped = self.leaves.get(at).map_or(0, |leaf| leaf.find(start).unwrap_or_else(|i| i));
        self.leaves.iter().skip(at).flat_map(|leaf| leaf.entries()).skip(skipped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_guest_sdk::Random;
    use std::collections::BTreeMap;

    fn location(n: u64) -> Location {
        Location { segment: 1, at: n as u32, value_bytes: 0 }
    }

    fn key(random: &mut Random) -> Vec<u8> {
        let mut key = format!("{:04}", random.below(2_000)).into_bytes();
        if random.one_in(200) {
            key.resize(LEAF_BYTES_MAX * 2, b'x');
        }
        key
    }

    fn listed(index: &Index, start: &[u8]) -> Vec<(Vec<u8>, Location)> {
        index.starting_at(start).map(|(key, location)| (key.to_vec(), location)).collect()
    }

    #[test]
    fn removing_most_keys_releases_their_memory() {
        let mut index = Index::default();
        let keys: Vec<String> = (0..20_000).map(|n| format!("{n:060}")).collect();
        for key in &keys {
            index.insert(key.as_bytes(), location(1));
        }
        keys.iter().enumerate().filter(|(n, _)| n % 50 > 0).for_each(|(_, key)| _ = index.remove(key.as_bytes()));
        let taken = |leaf: &Leaf| leaf.keys.capacity() + leaf.locations.capacity() * size_of::<Location>();
        let taken: usize = index.leaves.iter().map(|leaf| taken(leaf)).sum();
        assert!(taken < 4 * index.bytes(), "{taken} bytes, but the estimate is {}", index.bytes());
    }

    #[test]
    fn it_behaves_like_a_sorted_map_and_clones_are_snapshots() {
        let mut random = Random::new(1);
        let (mut index, mut model, mut copies) = (Index::default(), BTreeMap::new(), Vec::new());
        for n in 0..20_000 {
            let key = key(&mut random);
            // Inserts dominate at first and removals later, so the index grows and then shrinks.
            if random.below(20_000) > n {
                assert_eq!(index.insert(&key, location(n)), model.insert(key.clone(), location(n)));
            } else {
                assert_eq!(index.remove(&key), model.remove(&key));
            }
            assert_eq!(index.get(&key), model.get(&key).copied());
            if n % 2_500 == 0 {
                copies.push((index.clone(), model.clone()));
            }
        }
        copies.push((index, model));
        for (index, model) in &copies {
            let start = key(&mut random);
            let expected: Vec<_> =
                model.range(start.clone()..).map(|(key, location)| (key.clone(), *location)).collect();
            assert_eq!(listed(index, &start), expected);
            assert_eq!(listed(index, b"").len(), model.len());
            assert_eq!(index.len(), model.len());
            assert_eq!(index.bytes(), model.keys().map(|key| Index::cost(key)).sum::<usize>());
        }
    }

    #[test]
    fn removing_all_keys_leaves_an_empty_index() {
        let mut index = Index::default();
        for n in 0..1_000_u64 {
            index.insert(&n.to_be_bytes(), location(n));
        }
        for n in 0..1_000_u64 {
            assert_eq!(index.remove(&n.to_be_bytes()), Some(location(n)));
        }
        assert!(index.leaves.is_empty() && index.len() == 0 && index.bytes() == 0);
    }
}
