//! Remembers the Paxos promises that this node holds as a coordinator, so that its next write of a key needs only one
//! round trip. Forgetting such a promise is always safe.

use crate::model::id::{Epoch, Key};
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::protocol::message::Purged;
use alloc::collections::BTreeMap;

/// A promise is used for this many microseconds at most. Its ballot becomes the timestamp of the next write, which
/// should not be much older than the write itself.
const KEPT_US: u64 = 10_000_000;
/// The most memory for remembered promises and their versions.
const BYTES_MAX: usize = 16 << 20;
/// The approximate memory of one remembered promise, apart from its key and version.
const OVERHEAD_BYTES: usize = 400;

/// The result of a successful prepare: a ballot that a majority of a key's owners have promised to this node.
#[derive(Clone, Debug)]
pub(super) struct CachedPromise {
    pub(super) ballot: Hlc,
    pub(super) epoch: Epoch,
    /// The latest version that those owners had when they promised.
    pub(super) base: Option<Version>,
    pub(super) purged: Purged,
}

/// The promises that this node holds, by key.
#[derive(Debug, Default)]
pub(super) struct PromiseCache {
    /// Each promise, with the number under which it is listed in `order`.
    by_key: BTreeMap<Key, (u64, CachedPromise)>,
    /// The keys, oldest promise first, each with the time at which its promise is dropped.
    order: BTreeMap<u64, (Key, MonoUs)>,
    inserted: u64,
    bytes: usize,
}

fn bytes_of(key: &Key, promise: &CachedPromise) -> usize {
    let version = |base: &Version| base.value_bytes() + base.trail.as_ref().map_or(0, |trail| trail.bytes());
    OVERHEAD_BYTES + key.partition_key.len() + key.sort_key.len() + promise.base.as_ref().map_or(0, version)
}

impl PromiseCache {
    pub(super) fn insert(&mut self, key: Key, promise: CachedPromise, now: MonoUs) {
        self.remove(&key);
        self.inserted += 1;
        self.bytes += bytes_of(&key, &promise);
        self.order.insert(self.inserted, (key.clone(), now + KEPT_US));
        self.by_key.insert(key, (self.inserted, promise));
        self.evict(now);
    }

    /// Removes and returns the promise for a key, if it is still usable. A ballot must be used only once.
    pub(super) fn take(&mut self, key: &Key, epoch: Epoch, now: MonoUs) -> Option<CachedPromise> {
        self.evict(now);
        self.remove(key).filter(|promise| promise.epoch == epoch)
    }

    fn remove(&mut self, key: &Key) -> Option<CachedPromise> {
        let (number, promise) = self.by_key.remove(key)?;
        self.order.remove(&number);
        self.bytes -= bytes_of(key, &promise);
        Some(promise)
    }

    fn evict(&mut self, now: MonoUs) {
        while let Some((key, until)) = self.order.values().next().cloned()
            && (until <= now || self.bytes > BYTES_MAX)
        {
            self.remove(&key);
        }
    }
}
