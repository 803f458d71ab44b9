//! The port to the cache of outlines.

use crate::message::Refused;
use crate::outline::Outline;
use crate::record::Record;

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
