//! Counts the rows whose key an earlier row of the import had.

use mks_proto::v1::Key;
use std::collections::HashSet;
use std::hash::BuildHasher as _;

/// This number of hashes takes 36 MiB. Two of them collide in one of three million imports.
pub(super) const KEYS_MAX: usize = 3_500_000;

#[derive(Debug, Default)]
pub(super) struct RepeatedKeys {
    hashes: HashSet<u64>,
    pub(super) count: u64,
    /// The line of a row that repeats a key, and that key.
    pub(super) example: Option<(u64, Key)>,
    /// Earlier keys were forgotten, so `count` may be too low.
    pub(super) is_lower_bound: bool,
}

impl RepeatedKeys {
    pub(super) fn add(&mut self, line: u64, key: &Key) {
        self.add_within(KEYS_MAX, line, key);
    }

    fn add_within(&mut self, keys_max: usize, line: u64, key: &Key) {
        let hash = self.hashes.hasher().hash_one(key);
        if self.hashes.contains(&hash) {
            self.count += 1;
            self.example.get_or_insert_with(|| (line, key.clone()));
            return;
        }
        // Rows of one key are usually close together, so recent keys are worth more than early ones.
        if self.hashes.len() == keys_max {
            self.hashes.clear();
            self.is_lower_bound = true;
        }
        self.hashes.insert(hash);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_count_is_exact_until_the_table_is_full_and_then_a_lower_bound() {
        for (keys, count, is_lower_bound) in [("abab", 2, false), ("abacca", 2, true), ("abc", 0, true)] {
            let mut repeats = RepeatedKeys::default();
            for key in keys.chars() {
                repeats.add_within(2, 1, &mks_client::key("", key.to_string()));
                assert!(repeats.hashes.len() <= 2);
            }
            assert_eq!((repeats.count, repeats.is_lower_bound), (count, is_lower_bound), "{keys}");
        }
    }
}
