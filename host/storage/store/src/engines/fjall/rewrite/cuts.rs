//! Makes a split of a level cut its output where the files of the last level end.
//!
//! fjall ends a file only at the end of a data block, which holds about 250 tombstones. If these hide large values, one
//! block spans several files of the last level. A tombstone with a key as long as a block ends that block early.

use crate::engines::fjall::levels::{LAST_LEVEL, level_files};
use crate::engines::fjall::{catch_corruption, read_error};
use fjall::{Keyspace, Slice};
use mks_logic::port::StoreError;
use std::hash::{BuildHasher as _, RandomState};

/// fjall ends a data block when its keys and values reach this size.
pub(super) const BLOCK_BYTES: usize = 4 << 10;

/// Returns the keys whose tombstones cut the level above the last one. Each piece then lies within one of up to
/// `groups` groups of files below it, or between two groups.
pub(super) fn cutting_keys(keyspace: &Keyspace, groups: usize) -> Result<Vec<Vec<u8>>, StoreError> {
    let lower = level_files(keyspace, LAST_LEVEL);
    let mut bounds = Vec::new();
    for group in lower.chunks(lower.len().div_ceil(groups).max(1)) {
        bounds.extend(group.first().map(|file| file.metadata.key_range.min().clone()));
        bounds.extend(group.last().map(|file| file.metadata.key_range.max().clone()));
    }
    let upper = level_files(keyspace, LAST_LEVEL - 1);
    let entries = upper.iter().flat_map(lsm_tree::Table::iter);
    let keys = entries.map(|entry| entry.map(|entry| entry.key.user_key).map_err(|e| read_error(&e.into())));
    let keys: Vec<Slice> = catch_corruption(|| keys.collect())?;
    Ok(last_keys(&keys, &bounds).filter(|key| key.len() < BLOCK_BYTES).map(|key| unused_key_after(key)).collect())
}

/// Returns each of the sorted `keys` whose successor lies at or beyond the next of the sorted `bounds`.
fn last_keys<'a>(keys: &'a [Slice], bounds: &'a [Slice]) -> impl Iterator<Item = &'a Slice> {
    let section = move |key: &Slice| bounds.partition_point(|bound| bound <= key);
    keys.windows(2).filter(move |pair| section(&pair[0]) != section(&pair[1])).map(|pair| &pair[0])
}

/// Returns a key that fills a block, and sorts right after `key`. It ends in 128 random bits, so no record has it.
fn unused_key_after(key: &[u8]) -> Vec<u8> {
    let mut unused = key.to_vec();
    unused.resize(BLOCK_BYTES, 0);
    let random = RandomState::new();
    unused.extend([0, 1].into_iter().flat_map(|half| random.hash_one(half).to_be_bytes()));
    unused
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_ends_before_the_first_and_before_the_last_key_of_a_file() {
        let slices = |text: &str| Vec::from_iter(text.bytes().map(|key| Slice::new(&[key])));
        let (keys, bounds) = (slices("abcfghmn"), slices("bfhp"));
        assert_eq!(Vec::from_iter(last_keys(&keys, &bounds).cloned()), slices("acg"));
    }
}
