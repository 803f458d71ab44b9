//! The table of an owner's Paxos promises. The table is bounded, and is kept only in memory.
//!
//! Forgetting a promise would be unsafe, but a broader promise may always replace it. So an evicted promise then covers
//! its whole partition. After a restart, one promise covers all keys.

use crate::model::id::{Epoch, Key, PartitionId};
use crate::model::time::Hlc;
use crate::node::shared::view::NodeView;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use hashbrown::HashTable;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The most keys that have a promise of their own.
const KEYS_MAX: usize = 1 << 16;
/// A promise stays for at least this many changes of the table. The eviction of a recent one would abort the running
/// rounds of its whole partition.
const CHANGES_KEPT: u64 = KEYS_MAX as u64 / 2;

/// Identifies a key in the table of promises. Keys with equal hashes share their promises, which is safe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct KeyHash {
    pub(super) partition: PartitionId,
    hash: u64,
}

impl KeyHash {
    /// The hash depends on the seed of the process, so clients can't choose keys that crowd one place of the table.
    pub(super) fn of(key: &Key, view: &NodeView) -> Self {
        let seed = xxh3_64_with_seed(&key.partition_key, view.seed ^ u64::from(key.keyspace.0) << 32);
        Self { partition: view.place_of(key).1, hash: xxh3_64_with_seed(&key.sort_key, seed) }
    }
}

/// What an owner has promised for one key, for one partition, or for all keys.
#[derive(Clone, Copy, Debug, Default)]
struct Promise {
    /// The owner accepts no proposal below this ballot.
    ballot: Hlc,
    /// A stored version up to this ballot does not count as accepted, because a repair may have brought it.
    unvoted: Hlc,
    /// The latest epoch of a Paxos round that relies on this promise.
    epoch: Epoch,
}

impl Promise {
    /// Stands for any promises up to `ballot` whose details are unknown.
    const fn unknown(ballot: Hlc, epoch: Epoch) -> Self {
        Self { ballot, unvoted: ballot, epoch }
    }

    fn include(&mut self, other: Self) {
        self.ballot = self.ballot.max(other.ballot);
        self.unvoted = self.unvoted.max(other.unvoted);
        self.epoch = self.epoch.max(other.epoch);
    }
}

#[derive(Debug)]
struct KeyPromise {
    key: KeyHash,
    promise: Promise,
    /// The value of [`Promises::changes`] at the latest change of this promise.
    changed_at: u64,
}

/// All Paxos promises of one owner.
#[derive(Debug, Default)]
pub(super) struct Promises {
    keys: Vec<KeyPromise>,
    /// The position of each key in `keys`.
    index: HashTable<u32>,
    /// The position in `keys` at which the next eviction begins to search.
    hand: usize,
    changes: u64,
    partitions: BTreeMap<PartitionId, Promise>,
    /// Stands for the promises that this node made before it restarted.
    before_restart: Promise,
    highest: Hlc,
}

impl Promises {
    /// The highest ballot that is promised for any key.
    pub(super) const fn highest(&self) -> Hlc {
        self.highest
    }

    fn position(&self, key: KeyHash) -> Option<usize> {
        self.index.find(key.hash, |at| self.keys[*at as usize].key == key).map(|at| *at as usize)
    }

    fn of_key(&self, key: KeyHash) -> Option<&Promise> {
        self.position(key).map(|at| &self.keys[at].promise)
    }

    fn covering(&self, key: KeyHash) -> impl Iterator<Item = &Promise> {
        [self.of_key(key), self.partitions.get(&key.partition), Some(&self.before_restart)].into_iter().flatten()
    }

    /// The lowest ballot that the owner may accept for a key.
    pub(super) fn ballot(&self, key: KeyHash) -> Hlc {
        self.covering(key).map(|promise| promise.ballot).max().unwrap_or_default()
    }

    /// The ballot up to which a stored version of the key does not count as accepted. `watermark` is the epoch of the
    /// partition's GC watermark. Rounds up to that epoch no longer matter, because all owners have their results.
    pub(super) fn unvoted(&self, key: KeyHash, watermark: Epoch) -> Hlc {
        let open = self.covering(key).filter(|promise| promise.epoch > watermark);
        open.map(|promise| promise.unvoted).max().unwrap_or_default()
    }

    /// Whether a round after the epoch `watermark` has asked this owner for a promise on the key.
    pub(super) fn is_contested(&self, key: KeyHash, watermark: Epoch) -> bool {
        self.of_key(key).is_some_and(|promise| promise.epoch > watermark)
    }

    pub(super) fn promise(&mut self, key: KeyHash, ballot: Hlc, epoch: Epoch) {
        self.highest = self.highest.max(ballot);
        self.insert(key, Promise { ballot, unvoted: Hlc::ZERO, epoch });
    }

    /// Records that the key's stored versions up to `ballot` do not count as accepted.
    pub(super) fn add_unvoted(&mut self, key: KeyHash, ballot: Hlc, epoch: Epoch) {
        self.insert(key, Promise { ballot: Hlc::ZERO, unvoted: ballot, epoch });
    }

    fn insert(&mut self, key: KeyHash, promise: Promise) {
        self.changes += 1;
        if let Some(at) = self.position(key) {
            self.keys[at].promise.include(promise);
            self.keys[at].changed_at = self.changes;
            return;
        }
        let entry = KeyPromise { key, promise, changed_at: self.changes };
        let mut at = self.keys.len();
        if at < KEYS_MAX {
            self.keys.push(entry);
        } else {
            at = self.evict();
            self.keys[at] = entry;
        }
        self.index.insert_unique(key.hash, at as u32, |at| self.keys[*at as usize].key.hash);
    }

    /// Widens an old promise to its partition, and returns its position for reuse. Half of a full table is old enough.
    fn evict(&mut self) -> usize {
        while self.changes - self.keys[self.hand].changed_at < CHANGES_KEPT {
            self.hand = (self.hand + 1) % KEYS_MAX;
        }
        let KeyPromise { key, promise, .. } = self.keys[self.hand];
        self.partitions.entry(key.partition).or_default().include(promise);
        if let Ok(entry) = self.index.find_entry(key.hash, |at| *at as usize == self.hand) {
            entry.remove();
        }
        self.hand
    }

    /// Takes over the promises up to `ballot` that a previous owner made for a partition.
    pub(super) fn inherit(&mut self, partition: PartitionId, ballot: Hlc, epoch: Epoch) {
        self.highest = self.highest.max(ballot);
        self.partitions.entry(partition).or_default().include(Promise::unknown(ballot, epoch));
    }

    /// Takes over this node's promises from before its restart, which are all at or below `bound`.
    pub(super) fn recover(&mut self, bound: Hlc) {
        self.highest = self.highest.max(bound);
        self.before_restart = Promise::unknown(bound, Epoch(u64::MAX));
    }

    /// Records that the node's promises from before its restart belong to `epoch` or to earlier epochs.
    pub(super) fn restarted_by(&mut self, epoch: Epoch) {
        self.before_restart.epoch = self.before_restart.epoch.min(epoch);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn key(partition: u16, hash: u64) -> KeyHash {
        KeyHash { partition: PartitionId(partition), hash: hash.wrapping_mul(0x9E37_79B9_7F4A_7C15) }
    }

    #[test]
    fn an_evicted_promise_and_its_unvoted_ballot_hold_for_the_whole_partition() {
        let mut promises = Promises::default();
        promises.promise(key(1, 0), Hlc(9), Epoch(2));
        promises.add_unvoted(key(1, 0), Hlc(5), Epoch(2));
        assert_eq!(promises.ballot(key(1, 7)), Hlc::ZERO);
        (0..KEYS_MAX as u64).for_each(|hash| promises.promise(key(2, hash), Hlc(1), Epoch(2)));
        assert_eq!(promises.keys.len(), KEYS_MAX);
        assert_eq!((promises.ballot(key(1, 7)), promises.unvoted(key(1, 7), Epoch(1))), (Hlc(9), Hlc(5)));
        assert_eq!(promises.ballot(key(3, 7)), Hlc::ZERO);
    }

    #[test]
    fn the_promise_of_a_busy_key_is_not_evicted() {
        let mut promises = Promises::default();
        for number in 1..2 * KEYS_MAX as u64 {
            promises.promise(key(1, 0), Hlc(number), Epoch(2));
            promises.promise(key(2, number), Hlc(number), Epoch(2));
        }
        assert_eq!((promises.ballot(key(1, 7)), promises.index.len()), (Hlc::ZERO, KEYS_MAX));
        assert!((1..2 * KEYS_MAX as u64).all(|number| promises.ballot(key(2, number)) >= Hlc(number)));
    }

    #[test]
    fn the_unvoted_ballot_after_a_restart_ends_when_the_watermark_passes_the_restart() {
        let mut promises = Promises::default();
        promises.recover(Hlc(9));
        assert_eq!(promises.unvoted(key(1, 1), Epoch(99)), Hlc(9), "the epoch of the restart is not known yet");
        promises.restarted_by(Epoch(4));
        assert_eq!([3, 4].map(|watermark| promises.unvoted(key(1, 1), Epoch(watermark))), [Hlc(9), Hlc::ZERO]);
        assert_eq!(promises.ballot(key(1, 1)), Hlc(9));
    }
}
