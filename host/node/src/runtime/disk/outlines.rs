//! The cache of outlines, shared between the threads.

use mks_logic::index::metadata::{Fingerprint, Outline, OutlineTable};
use mks_logic::model::record::Record;
use mks_logic::protocol::message::Refused;
use mks_logic::replica::Outlines;
use rand::TryRng as _;
use rand::rngs::SysRng;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// One for each value of [`Fingerprint::shard`]. A table that grows blocks only its own keys, and only briefly.
const SHARDS: usize = 256;

/// No lock is held across a disk access.
#[expect(missing_debug_implementations, reason = "it has a secret")]
pub struct SharedOutlines {
    secret: [u8; 16],
    shards: Vec<Mutex<Shard>>,
}

struct Shard {
    table: OutlineTable,
    /// Calls by the writer so far. It makes one after each change of a record.
    changes: u64,
}

/// How full the cache is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OutlineUsage {
    /// Keys that it has outlines of.
    pub keys: u64,
    /// The memory that they take, about.
    pub bytes: u64,
}

impl SharedOutlines {
    /// An empty cache.
    ///
    /// # Errors
    /// When the system gives no random numbers.
    pub fn new(bytes_max: u64) -> io::Result<Self> {
        let mut secret = [0; 16];
        SysRng.try_fill_bytes(&mut secret).map_err(io::Error::other)?;
        let shard = |_| Mutex::new(Shard { table: OutlineTable::new(share(bytes_max)), changes: 0 });
        Ok(Self { secret, shards: (0..SHARDS).map(shard).collect() })
    }

    /// See [`OutlineTable::resize`].
    pub fn resize(&self, bytes_max: u64) {
        self.shards.iter().for_each(|shard| lock(shard).table.resize(share(bytes_max)));
    }

    /// How full it is.
    #[must_use]
    pub fn usage(&self) -> OutlineUsage {
        self.shards.iter().map(lock).fold(OutlineUsage::default(), |sum, shard| OutlineUsage {
            keys: sum.keys + shard.table.keys() as u64,
            bytes: sum.bytes + shard.table.bytes() as u64,
        })
    }

    fn shard(&self, key: Fingerprint) -> MutexGuard<'_, Shard> {
        lock(&self.shards[usize::from(key.shard())])
    }
}

impl Shard {
    const fn change(&mut self) -> &mut OutlineTable {
        self.changes += 1;
        &mut self.table
    }
}

impl Outlines for SharedOutlines {
    fn get(&self, key: &[u8]) -> Option<Outline> {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).table.get(key)
    }

    fn put(&self, key: &[u8], outline: Outline) {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).change().put(key, outline);
    }

    fn forget(&self, key: &[u8]) {
        let key = Fingerprint::of(&self.secret, key);
        self.shard(key).change().forget(key);
    }

    fn clear(&self) {
        self.shards.iter().for_each(|shard| lock(shard).change().clear());
    }

    /// The record that was read is cached, unless the writer has changed the shard meanwhile. It may be outdated then.
    fn digest(&self, key: &[u8], read: &dyn Fn() -> Result<Record, Refused>) -> Result<u64, Refused> {
        let key = Fingerprint::of(&self.secret, key);
        let changes = {
            let shard = self.shard(key);
            if let Some(outline) = shard.table.get(key) {
                return Ok(outline.digest);
            }
            shard.changes
        };
        let record = read()?;
        let outline = Outline::of(&record);
        let digest = outline.digest;
        let mut shard = self.shard(key);
        // Reads of absent keys must not evict the keys that exist.
        if shard.changes == changes && !record.is_empty() {
            shard.table.put(key, outline);
        }
        Ok(digest)
    }
}

fn share(bytes_max: u64) -> usize {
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
    use mks_logic::model::version::Version;

    fn record(counter: u64) -> Record {
        let dot = Dot { node: NodeId(1), incarnation: Incarnation(1), counter };
        Record::of(Version { dot, written: Hlc(counter), epoch: Epoch(1), expires_ms: 0, digest: 0, value: None })
    }

    #[test]
    fn a_record_is_read_once_and_an_absent_or_unreadable_one_each_time() {
        let outlines = SharedOutlines::new(1 << 20).unwrap();
        assert_eq!(outlines.digest(b"key", &|| Err(Refused::DamagedRecord)), Err(Refused::DamagedRecord));
        assert_eq!(outlines.digest(b"key", &|| Ok(Record::default())), Ok(0));
        assert_eq!(outlines.digest(b"key", &|| Ok(record(1))), Ok(record(1).digest()));
        assert_eq!(outlines.digest(b"key", &|| Err(Refused::Store)), Ok(record(1).digest()));
    }

    #[test]
    fn a_read_that_a_change_overtakes_is_not_cached() {
        let changes: [fn(&SharedOutlines); 3] = [
            |outlines| outlines.put(b"key", Outline::of(&record(2))),
            |outlines| outlines.forget(b"key"),
            SharedOutlines::clear,
        ];
        for change in changes {
            let outlines = SharedOutlines::new(1 << 20).unwrap();
            let overtaken = || {
                change(&outlines);
                Ok(record(1))
            };
            assert_eq!(outlines.digest(b"key", &overtaken), Ok(record(1).digest()));
            assert_ne!(outlines.get(b"key"), Some(Outline::of(&record(1))));
        }
    }

    #[test]
    fn a_smaller_limit_evicts_and_a_larger_one_admits() {
        let outlines = SharedOutlines::new(1 << 20).unwrap();
        let fill = || (0..2_000u64).for_each(|key| outlines.put(&key.to_be_bytes(), Outline::of(&record(key))));
        fill();
        assert_eq!(outlines.usage().keys, 2_000);
        outlines.resize(50_000);
        assert!((30_000..=50_000).contains(&outlines.usage().bytes), "{:?}", outlines.usage());
        outlines.resize(1 << 20);
        fill();
        assert_eq!(outlines.usage().keys, 2_000);
    }
}
