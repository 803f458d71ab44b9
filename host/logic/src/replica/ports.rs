//! Bundles what a node needs to read and write its local records: the store, its indexes, and the plugins.

use crate::index::digest::Digests;
use crate::index::dots::DotAllocator;
use crate::index::gaps::GapTable;
use crate::index::metadata::RecordMeta;
use crate::model::record::Record;
use crate::port::{DataTypes, Inspectors, Resolve, Store};
use crate::protocol::message::{Refused, Want};
use alloc::vec::Vec;
use bytes::Bytes;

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
    /// Runs validators and filters.
    pub inspectors: &'a dyn Inspectors,
    /// The cluster has 2^`partition_bits` partitions.
    pub partition_bits: u8,
}

impl Ports<'_> {
    /// Runs a `commit` that stores values under the storage keys `keys`, and keeps those keys out of the cached gaps.
    pub(super) fn storing_values<T>(self, mut keys: Vec<Bytes>, commit: impl FnOnce() -> T) -> T {
        self.meta_cache.gaps(&mut |gaps| gaps.begin_write(core::mem::take(&mut keys)));
        let outcome = commit();
        self.meta_cache.gaps(&mut GapTable::end_write);
        outcome
    }
}

/// A cache of record metadata, hot records and gaps, shared by the writer thread and the threads that serve reads.
pub trait MetaCache: Send + Sync {
    /// Returns a record's metadata, if it is cached. `key` is the record's storage key.
    fn get(&self, key: &[u8]) -> Option<RecordMeta>;

    /// Caches the metadata of a record. The cache may evict other entries.
    fn put(&self, key: &[u8], meta: RecordMeta);

    /// Caches the metadata of a record. If the key's previous record was cached whole, `encoded` may take its place.
    fn refresh(&self, key: &[u8], meta: RecordMeta, _encoded: &[u8]) {
        self.put(key, meta);
    }

    /// Removes a record's metadata from the cache. `key` is the record's storage key.
    fn forget(&self, key: &[u8]);

    fn clear(&self);

    /// Returns a record's digest, if its metadata is cached.
    fn digest(&self, key: &[u8]) -> Option<u64> {
        self.get(key).map(|meta| meta.digest)
    }

    /// Returns a record in its storage format, if it is cached.
    fn record(&self, _key: &[u8]) -> Option<Bytes> {
        None
    }

    /// Loads a record with `read`, which also returns its storage format. The cache may keep what a reader of this kind
    /// wants.
    ///
    /// # Errors
    /// When `read` fails.
    fn load(&self, _key: &[u8], _want: Want, read: ReadRecord<'_>) -> Result<Record, Refused> {
        Ok(read()?.0)
    }

    /// Calls `work` once with the cached gaps, unless this cache keeps none.
    fn gaps(&self, _work: &mut dyn FnMut(&mut GapTable)) {}
}

/// A cache that keeps nothing.
pub(super) struct NoCache;

impl MetaCache for NoCache {
    fn get(&self, _: &[u8]) -> Option<RecordMeta> {
        None
    }

    fn put(&self, _: &[u8], _: RecordMeta) {}

    fn forget(&self, _: &[u8]) {}

    fn clear(&self) {}
}

/// Reads one record from the store, and returns it with its storage format.
pub type ReadRecord<'a> = &'a dyn Fn() -> Result<(Record, Bytes), Refused>;
