//! Remembers the Paxos promises that this node holds as a coordinator, so that its next write of a key needs only one
//! round trip. Forgetting such a promise is always safe.

use crate::model::id::{Epoch, Key};
use crate::model::time::{Hlc, MonoUs};
use crate::model::version::Version;
use crate::protocol::message::Purged;
use alloc::collections::BTreeMap;
use bytes::Bytes;

/// The most memory for remembered promises and their versions.
const BYTES_MAX: usize = 16 << 20;
/// The approximate memory of one remembered promise, apart from its key and version.
const OVERHEAD_BYTES: usize = 400;
/// Keys, and values up to this size, are copied. A slice would keep a whole buffer of the network allocated.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// The result of a successful prepare: a ballot that a majority of a key's owners have promised to this node.
#[derive(Clone, Debug)]
pub(super) struct CachedPromise {
    pub(super) ballot: Hlc,
    pub(super) epoch: Epoch,
    /// The latest version that those owners had when they promised.
    pub(super) base: Option<Version>,
    pub(super) purged: Purged,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Expiry {
    at: MonoUs,
    /// Tells equal times apart.
    number: u64,
}

/// The promises that this node holds, by key.
#[derive(Debug, Default)]
pub(super) struct PromiseCache {
    by_key: BTreeMap<Key, (Expiry, CachedPromise)>,
    /// The keys, in the order in which their promises are dropped.
    order: BTreeMap<Expiry, Key>,
    inserted: u64,
    bytes: usize,
}

fn bytes_of(key: &Key, promise: &CachedPromise) -> usize {
    let version = |base: &Version| base.bytes() + base.trail.as_ref().map_or(0, |trail| trail.bytes());
    OVERHEAD_BYTES + key.partition_key.len() + key.sort_key.len() + promise.base.as_ref().map_or(0, version)
}

impl PromiseCache {
    pub(super) fn insert(&mut self, key: &Key, mut promise: CachedPromise, now: MonoUs, kept_us: u64) {
        self.remove(key);
        let [partition_key, sort_key] = [&key.partition_key, &key.sort_key].map(|part| Bytes::copy_from_slice(part));
        let key = Key { keyspace: key.keyspace, partition_key, sort_key };
        let value = promise.base.as_mut().and_then(|base| base.value.as_mut());
        if let Some(value) = value.filter(|value| value.len() <= COPIED_BYTES_MAX) {
            *value = Bytes::copy_from_slice(value);
        }
        self.inserted += 1;
        self.bytes += bytes_of(&key, &promise);
        let expiry = Expiry { at: now + kept_us, number: self.inserted };
        self.order.insert(expiry, key.clone());
        self.by_key.insert(key, (expiry, promise));
        self.evict(now);
    }

    /// Removes and returns the promise for a key, if it is still usable. A ballot must be used only once.
    pub(super) fn take(&mut self, key: &Key, epoch: Epoch, now: MonoUs) -> Option<CachedPromise> {
        self.evict(now);
        self.remove(key).filter(|promise| promise.epoch == epoch)
    }

    fn remove(&mut self, key: &Key) -> Option<CachedPromise> {
        let (expiry, promise) = self.by_key.remove(key)?;
        self.order.remove(&expiry);
        self.bytes -= bytes_of(key, &promise);
        Some(promise)
    }

    fn evict(&mut self, now: MonoUs) {
        while let Some((expiry, key)) = self.order.first_key_value()
            && (expiry.at <= now || self.bytes > BYTES_MAX)
        {
            self.remove(&key.clone());
        }
    }
}
