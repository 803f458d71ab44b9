//! The cache of metadata and hot records, sharded so that the event loop and the disk threads can share it.

use bytes::Bytes;
use mks_logic::index::gaps::GapTable;
use mks_logic::index::metadata::{Fingerprint, MetaTable, RecordMeta};
use mks_logic::model::record::Record;
use mks_logic::protocol::message::{Refused, Want};
use mks_logic::replica::{MetaCache, ReadRecord};
use parking_lot::{Mutex, MutexGuard};
use rand::TryRng as _;
use rand::rngs::SysRng;
use std::io;

/// The number of cache shards, one per value of [`Fingerprint::shard`]. Resizing a shard briefly blocks only the keys
/// in that shard.
const SHARDS: usize = 256;

/// The memory for cached gaps. It holds about 10,000 gaps between short keys.
const GAP_BYTES_MAX: usize = 4 << 20;
/// Walking this many tombstones costs about as much as a seek.
const GAP_TOMBSTONES_MIN: u16 = 32;

/// A thread-safe cache of record metadata. No lock is held across a disk access.
#[expect(missing_debug_implementations, reason = "it has a secret")]
pub struct SharedMetaCache {
    /// The cache identifies each record by a keyed hash of the record's key. This is the random secret of that hash.
    secret: [u8; 16],
    shards: Vec<Mutex<Shard>>,
    gaps: Mutex<GapTable>,
}

struct Shard {
    table: MetaTable,
    /// Counts the writer thread's updates to this cache shard. A reader compares the count before and after a disk read
    /// to detect a concurrent write.
    changes: u64,
    record_hits: u64,
}

/// The current size of the metadata cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MetaCacheUsage {
    /// The number of cached keys.
    pub keys: u64,
    /// The approximate memory that the metadata uses.
    pub bytes: u64,
    /// The approximate memory that whole records use.
    pub record_bytes: u64,
    /// The number of reads so far that got a whole record from the cache.
    pub record_hits: u64,
}

impl SharedMetaCache {
    /// Creates an empty cache of `bytes_max`, of which whole records may take `record_bytes_max`.
    ///
    /// # Errors
    /// If the operating system's random number generator fails.
    pub fn new(bytes_max: u64, record_bytes_max: u64) -> io::Result<Self> {
        let mut secret = [0; 16];
        SysRng.try_fill_bytes(&mut secret).map_err(io::Error::other)?;
        let table = || MetaTable::new(shard_bytes_max(bytes_max)).with_records(shard_bytes_max(record_bytes_max));
        let shard = |_| Mutex::new(Shard { table: table(), changes: 0, record_hits: 0 });
        let gaps = Mutex::new(GapTable::new(GAP_BYTES_MAX, GAP_TOMBSTONES_MIN));
        Ok(Self { secret, shards: (0..SHARDS).map(shard).collect(), gaps })
    }

    /// Changes the memory limit, and evicts the entries that no longer fit.
    pub fn resize(&self, bytes_max: u64) {
        self.shards.iter().for_each(|shard| shard.lock().table.resize(shard_bytes_max(bytes_max)));
    }

    #[must_use]
    pub fn usage(&self) -> MetaCacheUsage {
        self.shards.iter().map(Mutex::lock).fold(MetaCacheUsage::default(), |sum, shard| MetaCacheUsage {
            keys: sum.keys + shard.table.keys() as u64,
            bytes: sum.bytes + shard.table.bytes() as u64,
            record_bytes: sum.record_bytes + shard.table.record_bytes() as u64,
            record_hits: sum.record_hits + shard.record_hits,
        })
    }

    fn shard(&self, key: Fingerprint) -> MutexGuard<'_, Shard> {
        self.shards[usize::from(key.shard())].lock()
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

    fn refresh(&self, key: &[u8], meta: RecordMeta, encoded: &[u8]) {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).table_for_update().refresh(key, meta, encoded);
    }

    fn forget(&self, key: &[u8]) {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).table_for_update().forget(key);
    }

    fn clear(&self) {
        self.shards.iter().for_each(|shard| shard.lock().table_for_update().clear());
    }

    fn digest(&self, key: &[u8]) -> Option<u64> {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).table.digest(key)
    }

    fn record(&self, key: &[u8]) -> Option<Bytes> {
        let key = Fingerprint::of(&self.secret, key);
        let mut shard = self.shard(key);
        shard.table.record(key).inspect(|_| shard.record_hits += 1)
    }

    /// Does not cache the result if a concurrent write may have made it stale.
    fn load(&self, key: &[u8], want: Want, read: ReadRecord<'_>) -> Result<Record, Refused> {
        let key = Fingerprint::of(&self.secret, key);
        let changes = self.shard(key).changes;
        let (record, encoded) = read()?;
        let mut shard = self.shard(key);
        if shard.changes == changes {
            shard.table.offer(key, &record, (want == Want::Record).then_some(&encoded));
        }
        Ok(record)
    }

    fn gaps(&self, work: &mut dyn FnMut(&mut GapTable)) {
        work(&mut self.gaps.lock());
    }
}

fn shard_bytes_max(bytes_max: u64) -> usize {
    usize::try_from(bytes_max).unwrap_or(usize::MAX) / SHARDS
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

    fn cache() -> SharedMetaCache {
        SharedMetaCache::new(1 << 20, 1 << 20).unwrap()
    }

    fn stored(record: Record) -> Result<(Record, Bytes), Refused> {
        let encoded = record.encode();
        Ok((record, encoded))
    }

    #[test]
    fn a_read_caches_what_it_wanted_unless_the_record_is_absent_or_unreadable() {
        let cache = cache();
        let cached = || (cache.digest(b"key"), cache.record(b"key"));
        assert_eq!(cache.load(b"key", Want::Record, &|| Err(Refused::DamagedRecord)), Err(Refused::DamagedRecord));
        assert_eq!(cache.load(b"key", Want::Record, &|| stored(Record::default())), Ok(Record::default()));
        assert_eq!(cached(), (None, None));
        assert_eq!(cache.load(b"key", Want::Digest, &|| stored(record(1))), Ok(record(1)));
        assert_eq!(cached(), (Some(record(1).digest()), None));
        assert_eq!(cache.load(b"key", Want::Record, &|| stored(record(1))), Ok(record(1)));
        assert_eq!(cached(), (Some(record(1).digest()), Some(record(1).encode())));
        assert_eq!(cache.usage().record_hits, 1);
    }

    #[test]
    fn a_change_drops_a_cached_record_and_a_read_that_races_with_it_is_not_cached() {
        let changes: [fn(&SharedMetaCache); 3] = [
            |cache| cache.put(b"key", RecordMeta::of(&record(2))),
            |cache| cache.forget(b"key"),
            SharedMetaCache::clear,
        ];
        for change in changes {
            let cache = cache();
            cache.load(b"key", Want::Record, &|| stored(record(1))).unwrap();
            let overtaken = || {
                change(&cache);
                stored(record(1))
            };
            assert_eq!(cache.load(b"key", Want::Record, &overtaken), Ok(record(1)));
            assert!(cache.record(b"key").is_none() && cache.digest(b"key") != Some(record(1).digest()));
        }
    }

    #[test]
    fn a_smaller_limit_evicts_and_a_larger_one_admits() {
        let cache = cache();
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
