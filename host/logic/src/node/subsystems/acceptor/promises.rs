//! The table of an owner's Paxos promises. The table is bounded, and is kept only in memory.
//!
//! Forgetting a promise would be unsafe, but a broader promise may always replace it. So an evicted promise then covers
//! its whole partition. After a restart, one promise covers all keys.

use crate::index::digest::key_hash;
use crate::model::id::{Epoch, Key, PartitionId};
use crate::model::time::Hlc;
use alloc::collections::{BTreeMap, VecDeque};

/// The most keys that have a promise of their own.
const KEYS_MAX: usize = 1 << 16;

/// Identifies a key in the table of promises. Keys with equal hashes share their promises, which is safe.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct KeyHash {
    pub(super) partition: PartitionId,
    hash: u64,
}

impl KeyHash {
    pub(super) fn of(key: &Key, partition_bits: u8) -> Self {
        Self { partition: key.place(partition_bits).partition, hash: key_hash(&key.engine_key(partition_bits)) }
    }
}

/// What an owner has promised for one key, for one partition, or for all keys.
#[derive(Clone, Copy, Debug, Default)]
struct Promise {
    /// The owner accepts no proposal below this ballot.
    ballot: Hlc,
    /// A stored version up to this ballot does not count as accepted, because a repair may have brought it.
    doubt: Hlc,
    /// The latest epoch of a Paxos round that relies on this promise.
    epoch: Epoch,
}

impl Promise {
    /// Stands for any promises up to `ballot` whose details are unknown.
    const fn unknown(ballot: Hlc, epoch: Epoch) -> Self {
        Self { ballot, doubt: ballot, epoch }
    }

    fn include(&mut self, other: Self) {
        self.ballot = self.ballot.max(other.ballot);
        self.doubt = self.doubt.max(other.doubt);
        self.epoch = self.epoch.max(other.epoch);
    }
}

/// All Paxos promises of one owner.
#[derive(Debug, Default)]
pub(super) struct Promises {
    keys: BTreeMap<KeyHash, Promise>,
    /// The keys that have a promise, oldest first.
    order: VecDeque<KeyHash>,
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

    fn covering(&self, key: KeyHash) -> impl Iterator<Item = &Promise> {
        [self.keys.get(&key), self.partitions.get(&key.partition), Some(&self.before_restart)].into_iter().flatten()
    }

    /// The lowest ballot that the owner may accept for a key.
    pub(super) fn ballot(&self, key: KeyHash) -> Hlc {
        self.covering(key).map(|promise| promise.ballot).max().unwrap_or_default()
    }

    /// The ballot up to which a stored version of the key does not count as accepted. `watermark` is the epoch of the
    /// partition's GC watermark. Rounds up to that epoch no longer matter, because all owners have their results.
    pub(super) fn doubt(&self, key: KeyHash, watermark: Epoch) -> Hlc {
        let open = self.covering(key).filter(|promise| promise.epoch > watermark);
        open.map(|promise| promise.doubt).max().unwrap_or_default()
    }

    /// Whether a round after the epoch `watermark` has asked this owner for a promise on the key.
    pub(super) fn is_contested(&self, key: KeyHash, watermark: Epoch) -> bool {
        self.keys.get(&key).is_some_and(|promise| promise.epoch > watermark)
    }

    pub(super) fn promise(&mut self, key: KeyHash, ballot: Hlc, epoch: Epoch) {
        self.highest = self.highest.max(ballot);
        self.insert(key, Promise { ballot, doubt: Hlc::ZERO, epoch });
    }

    /// Records that the key's stored versions up to `ballot` do not count as accepted.
    pub(super) fn add_doubt(&mut self, key: KeyHash, ballot: Hlc, epoch: Epoch) {
        self.insert(key, Promise { ballot: Hlc::ZERO, doubt: ballot, epoch });
    }

    fn insert(&mut self, key: KeyHash, promise: Promise) {
        let new = || {
            self.order.push_back(key);
            Promise::default()
        };
        self.keys.entry(key).or_insert_with(new).include(promise);
        if self.keys.len() > KEYS_MAX
            && let Some(oldest) = self.order.pop_front()
            && let Some(evicted) = self.keys.remove(&oldest)
        {
            self.partitions.entry(oldest.partition).or_default().include(evicted);
        }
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
        KeyHash { partition: PartitionId(partition), hash }
    }

    #[test]
    fn an_evicted_promise_and_its_doubt_hold_for_the_whole_partition() {
        let mut promises = Promises::default();
        promises.promise(key(1, 0), Hlc(9), Epoch(2));
        promises.add_doubt(key(1, 0), Hlc(5), Epoch(2));
        assert_eq!(promises.ballot(key(1, 7)), Hlc::ZERO);
        (0..KEYS_MAX as u64).for_each(|hash| promises.promise(key(2, hash), Hlc(1), Epoch(2)));
        assert_eq!(promises.keys.len(), KEYS_MAX);
        assert_eq!((promises.ballot(key(1, 7)), promises.doubt(key(1, 7), Epoch(1))), (Hlc(9), Hlc(5)));
        assert_eq!(promises.ballot(key(3, 7)), Hlc::ZERO);
    }

    #[test]
    fn doubt_after_a_restart_ends_when_the_watermark_passes_the_restart() {
        let mut promises = Promises::default();
        promises.recover(Hlc(9));
        assert_eq!(promises.doubt(key(1, 1), Epoch(99)), Hlc(9), "the epoch of the restart is not known yet");
        promises.restarted_by(Epoch(4));
        assert_eq!([3, 4].map(|watermark| promises.doubt(key(1, 1), Epoch(watermark))), [Hlc(9), Hlc::ZERO]);
        assert_eq!(promises.ballot(key(1, 1)), Hlc(9));
    }
}
