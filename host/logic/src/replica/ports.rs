//! What a disk job works with: the store, its indexes, and the plugins.

use crate::index::digest::Digests;
use crate::index::dots::Mints;
use crate::index::metadata::Outline;
use crate::model::record::Record;
use crate::port::{DataTypes, Resolve, Store};
use crate::protocol::message::Refused;

/// What an owner works with.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "borrowed trait objects")]
pub struct Ports<'a> {
    /// Where records lie.
    pub store: &'a dyn Store,
    /// What is remembered of them. Nobody else changes it, or the table of records, meanwhile.
    pub outlines: &'a dyn Outlines,
    /// The sums over the records: they change when the records do.
    pub digests: &'a dyn Digests,
    /// Names for new writes of causal keyspaces.
    pub mints: &'a Mints,
    /// Settles siblings.
    pub resolve: &'a dyn Resolve,
    /// Changes states of data types.
    pub types: &'a dyn DataTypes,
    /// Q = 2^bits.
    pub partition_bits: u8,
}

/// Shared between the writer, which changes it, and the threads that answer digest reads.
pub trait Outlines: Send + Sync {
    /// The outline of the record under this engine key, if it is cached.
    fn get(&self, key: &[u8]) -> Option<Outline>;

    /// Caches an outline. The cache may evict other outlines to make room.
    fn put(&self, key: &[u8], outline: Outline);

    /// Removes the outline of the record under this engine key.
    fn forget(&self, key: &[u8]);

    /// Removes all outlines.
    fn clear(&self);

    /// The digest of a record, for a reader: from the cache, or else from `read`.
    ///
    /// # Errors
    /// Those of `read`.
    fn digest(&self, key: &[u8], read: &dyn Fn() -> Result<Record, Refused>) -> Result<u64, Refused> {
        self.get(key).map_or_else(|| Ok(read()?.digest()), |outline| Ok(outline.digest))
    }
}
