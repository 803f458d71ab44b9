//! Bundles what a node needs to read and write its local records: the store, its indexes, and the plugins.

use crate::index::digest::Digests;
use crate::index::dots::DotAllocator;
use crate::index::metadata::RecordMeta;
use crate::model::record::Record;
use crate::port::{DataTypes, Resolve, Store};
use crate::protocol::message::Refused;

/// The store, the indexes and the plugins that a disk job uses.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "borrowed trait objects")]
pub struct Ports<'a> {
    pub store: &'a dyn Store,
    /// Cached metadata of the records. During a write job, no other thread changes this cache or the records.
    pub meta_cache: &'a dyn MetaCache,
    /// The anti-entropy digests, which must change together with the records.
    pub digests: &'a dyn Digests,
    /// Allocates the dots of new writes in causal keyspaces.
    pub dots: &'a DotAllocator,
    /// Runs the resolver plugins.
    pub resolve: &'a dyn Resolve,
    /// Runs the data type plugins.
    pub types: &'a dyn DataTypes,
    /// The cluster has 2^`partition_bits` partitions.
    pub partition_bits: u8,
}

/// A cache of record metadata, shared by the writer thread and the threads that serve digest reads.
pub trait MetaCache: Send + Sync {
    /// Returns a record's metadata, if it is cached. `key` is the record's storage key.
    fn get(&self, key: &[u8]) -> Option<RecordMeta>;

    /// Caches the metadata of a record. The cache may evict other entries.
    fn put(&self, key: &[u8], meta: RecordMeta);

    /// Removes a record's metadata from the cache. `key` is the record's storage key.
    fn forget(&self, key: &[u8]);

    fn clear(&self);

    /// Returns the digest of a record from the cache. On a miss, calls `read` to load the record.
    ///
    /// # Errors
    /// When `read` fails.
    fn digest(&self, key: &[u8], read: &dyn Fn() -> Result<Record, Refused>) -> Result<u64, Refused> {
        self.get(key).map_or_else(|| Ok(read()?.digest()), |meta| Ok(meta.digest))
    }
}
