//! The times at which watched values change without a write: a resolver has merged them from siblings, and one of
//! those expires before the others. Or the resolver has failed, and gets another try.

use crate::model::id::{Key, KeyspaceId, PartitionId};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

/// Beyond this number of keys, a node remembers only their partitions, and replays those.
const KEYS_MAX: usize = 4_096;

type Place = (KeyspaceId, PartitionId);

/// All times are in Unix milliseconds.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    keys: BTreeSet<(u64, Key)>,
    /// The earliest time for which a partition has no entry in `keys`.
    places: BTreeMap<Place, u64>,
}

impl Expiries {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.places.is_empty()
    }

    pub(super) fn add(&mut self, at_ms: u64, key: &Key, place: Place) {
        let entry = (at_ms, key.clone());
        if self.keys.len() < KEYS_MAX || self.keys.contains(&entry) {
            self.keys.insert(entry);
        } else {
            self.places.entry(place).and_modify(|earliest| *earliest = at_ms.min(*earliest)).or_insert(at_ms);
        }
    }

    /// Like [`Self::add`], unless the key is due by then anyway. Otherwise each of its watchers would add more tries.
    pub(super) fn add_retry(&mut self, at_ms: u64, key: &Key, place: Place) {
        if self.keys.iter().take_while(|(due_ms, _)| *due_ms <= at_ms).all(|(_, other)| other != key) {
            self.add(at_ms, key, place);
        }
    }

    /// Removes and returns the keys and the partitions that have changed by `now_ms`.
    pub(super) fn take_due(&mut self, now_ms: u64) -> (Vec<Key>, Vec<Place>) {
        let mut keys = Vec::new();
        while self.keys.first().is_some_and(|(at_ms, _)| *at_ms <= now_ms) {
            keys.extend(self.keys.pop_first().map(|(_, key)| key));
        }
        (keys, self.places.extract_if(.., |_, at_ms| *at_ms <= now_ms).map(|(place, _)| place).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::key;

    #[test]
    fn a_full_table_remembers_the_partition_of_a_further_key() {
        let (mut expiries, place) = (Expiries::default(), (KeyspaceId(1), PartitionId(2)));
        (0..KEYS_MAX as u64).for_each(|at_ms| expiries.add(100 + at_ms, &key("listed"), place));
        expiries.add(50, &key("further"), place);
        assert_eq!(expiries.take_due(49), (Vec::new(), Vec::new()));
        assert_eq!(expiries.take_due(100), (alloc::vec![key("listed")], alloc::vec![place]));
    }
}
