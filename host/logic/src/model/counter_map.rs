//! A map for keys that come from a counter, such as the tags of running operations.

use alloc::vec::Vec;
use hashbrown::HashTable;

/// Finds, inserts and removes in constant time. No method shows the order of its table, so its users stay
/// deterministic.
#[derive(Debug)]
pub struct CounterMap<V>(HashTable<(u64, V)>);

impl<V> Default for CounterMap<V> {
    fn default() -> Self {
        Self(HashTable::new())
    }
}

/// Spreads consecutive numbers over all bits (Fibonacci hashing).
pub(crate) const fn hash(number: u64) -> u64 {
    number.wrapping_mul(0x9E37_79B9_7F4A_7C15)
}

impl<V> CounterMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn get(&self, key: u64) -> Option<&V> {
        self.0.find(hash(key), |(own, _)| *own == key).map(|(_, value)| value)
    }

    pub(crate) fn get_mut(&mut self, key: u64) -> Option<&mut V> {
        self.0.find_mut(hash(key), |(own, _)| *own == key).map(|(_, value)| value)
    }

    /// Adds a key that the map does not have.
    pub fn insert(&mut self, key: u64, value: V) {
        debug_assert!(self.get(key).is_none(), "a counter gives each number once");
        self.0.insert_unique(hash(key), (key, value), |(own, _)| hash(*own));
    }

    pub fn remove(&mut self, key: u64) -> Option<V> {
        let ((_, value), _) = self.0.find_entry(hash(key), |(own, _)| *own == key).ok()?.remove();
        Some(value)
    }

    pub(crate) fn any(&self, matches: impl Fn(&V) -> bool) -> bool {
        self.0.iter().any(|(_, value)| matches(value))
    }

    /// The keys of the values that match, in ascending order.
    pub fn keys_where(&self, matches: impl Fn(&V) -> bool) -> Vec<u64> {
        let mut keys: Vec<u64> = self.0.iter().filter(|(_, value)| matches(value)).map(|(key, _)| *key).collect();
        keys.sort_unstable();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_that_are_left_come_in_order() {
        let mut map = CounterMap::default();
        (0..1_000).rev().for_each(|key| map.insert(key, key % 100));
        assert_eq!([map.remove(207), map.remove(207)], [Some(7), None]);
        assert_eq!(map.keys_where(|value| *value == 7), [7, 107, 307, 407, 507, 607, 707, 807, 907]);
    }
}
