//! The metadata cache, sharded so that the event loop and the disk threads can share it.

use mks_logic::index::metadata::{Fingerprint, MetaTable, RecordMeta};
use mks_logic::model::record::Record;
use mks_logic::protocol::message::Refused;
use mks_logic::replica::MetaCache;
use rand::TryRng as _;
use rand::rngs::SysRng;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of cache shards, one per value of [`Fingerprint::shard`]. Resizing a shard briefly blocks only the keys
/// in that shard.
const SHARDS: usize = 256;

/// A thread-safe cache of record metadata. No lock is held across a disk access.
#[expect(missing_debug_implementations, reason = "it has a secret")]
pub struct SharedMetaCache {
    /// The cache identifies each record by a keyed hash of the record's key. This is the random secret of that hash.
    secret: [u8; 16],
    shards: Vec<Mutex<Shard>>,
}

struct Shard {
    table: MetaTable,
    /// Counts the writer thread's updates to this cache shard. A reader compares the count before and after a disk read
    /// to detect a concurrent write.
    changes: u64,
}

/// The current size of the metadata cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MetaCacheUsage {
    /// The number of cached keys.
    pub keys: u64,
    /// The approximate memory that the metadata cache uses.
    pub bytes: u64,
}

impl SharedMetaCache {
    /// Creates an empty cache.
    ///
    /// # Errors
    /// If the operating system's random number generator fails.
    pub fn new(bytes_max: u64) -> io::Result<Self> {
        let mut secret = [0; 16];
        SysRng.try_fill_bytes(&mut secret).map_err(io::Error::other)?;
        let shard = |_| Mutex::new(Shard { table: MetaTable::new(shard_bytes_max(bytes_max)), changes: 0 });
        Ok(Self { secret, shards: (0..SHARDS).map(shard).collect() })
    }

    /// Changes the memory limit, and evicts the entries that no longer fit.
    pub fn resize(&self, bytes_max: u64) {
        self.shards.iter().for_each(|shard| lock(shard).table.resize(shard_bytes_max(bytes_max)));
    }

    #[must_use]
    pub fn usage(&self) -> MetaCacheUsage {
        self.shards.iter().map(lock).fold(MetaCacheUsage::default(), |sum, shard| MetaCacheUsage {
            keys: sum.keys + shard.table.keys() as u64,
            bytes: sum.bytes + shard.table.bytes() as u64,
        })
    }

    fn shard(&self, key: Fingerprint) -> MutexGuard<'_, Shard> {
        lock(&self.shards[usize::from(key.shard())])
    }
}

impl Shard {
    const fn table_for_update(&mut self) -> &mut MetaTable {
        self.changes += 1;
        &mut self.table
    }
}

impl MetaCache for SharedMetaCache {
    fn get(&self, key: &[u8]) -> Option<RecordMeta> {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).table.get(key)
    }

    fn put(&self, key: &[u8], meta: RecordMeta) {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).table_for_update().put(key, meta);
    }

    fn forget(&self, key: &[u8]) {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).table_for_update().forget(key);
    }

    fn clear(&self) {
        self.shards.iter().for_each(|shard| lock(shard).table_for_update().clear());
    }

    /// Returns a record's digest, from the cache or else from disk. A result from disk is not cached if a concurrent
    /// write may have made it stale.
    fn digest(&self, key: &[u8], read: &dyn Fn() -> Result<Record, Refused>) -> Result<u64, Refused> {
        let key = Fingerprint::of(&self.secret, key);
        let changes = {
            let shard = self.shard(key);
            if let Some(meta) = shard.table.get(key) {
                return Ok(meta.digest);
            }
            shard.changes
        };
        let record = read()?;
        let meta = RecordMeta::of(&record);
        let digest = meta.digest;
        let mut shard = self.shard(key);
        // Do not cache a key that has no record. Otherwise reads of absent keys could evict the entries of existing
        // keys.
        if shard.changes == changes && !record.is_empty() {
            shard.table.put(key, meta);
        }
        Ok(digest)
    }
}

fn shard_bytes_max(bytes_max: u64) -> usize {
    usize::try_from(bytes_max).unwrap_or(usize::MAX) / SHARDS
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mks_logic::model::id::{Dot, Epoch, Incarnation, NodeId};
    use mks_logic::model::time::Hlc;
    use mks_logic::model::version::{Lineage, Version};

    fn record(counter: u64) -> Record {
        let dot = Dot { node: NodeId(1), incarnation: Incarnation(1), counter };
        Record::of(Version {
            dot,
            written: Hlc(counter),
            epoch: Epoch(1),
            expires_ms: 0,
            digest: 0,
            value: None,
            lineage: Lineage::NONE,
            trail: None,
        })
    }

    #[test]
    fn a_record_is_cached_unless_it_is_absent_or_unreadable() {
        let cache = SharedMetaCache::new(1 << 20).unwrap();
        assert_eq!(cache.digest(b"key", &|| Err(Refused::DamagedRecord)), Err(Refused::DamagedRecord));
        assert_eq!(cache.digest(b"key", &|| Ok(Record::default())), Ok(0));
        assert_eq!(cache.digest(b"key", &|| Ok(record(1))), Ok(record(1).digest()));
        assert_eq!(cache.digest(b"key", &|| Err(Refused::Store)), Ok(record(1).digest()));
    }

    #[test]
    fn a_read_that_races_with_a_change_is_not_cached() {
        let changes: [fn(&SharedMetaCache); 3] = [
            |cache| cache.put(b"key", RecordMeta::of(&record(2))),
            |cache| cache.forget(b"key"),
            SharedMetaCache::clear,
        ];
        for change in changes {
            let cache = SharedMetaCache::new(1 << 20).unwrap();
            let overtaken = || {
                change(&cache);
                Ok(record(1))
            };
            assert_eq!(cache.digest(b"key", &overtaken), Ok(record(1).digest()));
            assert_ne!(cache.get(b"key"), Some(RecordMeta::of(&record(1))));
        }
    }

    #[test]
    fn a_smaller_limit_evicts_and_a_larger_one_admits() {
        let cache = SharedMetaCache::new(1 << 20).unwrap();
        let fill = || (0..2_000u64).for_each(|key| cache.put(&key.to_be_bytes(), RecordMeta::of(&record(key))));
        fill();
        assert_eq!(cache.usage().keys, 2_000);
        cache.resize(50_000);
        assert!((30_000..=50_000).contains(&cache.usage().bytes), "{:?}", cache.usage());
        cache.resize(1 << 20);
        fill();
        assert_eq!(cache.usage().keys, 2_000);
    }
}
