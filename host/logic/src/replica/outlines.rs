//! The port to the cache of outlines.

use crate::message::Refused;
use crate::outline::Outline;
use crate::record::Record;

/// Shared between the writer, which changes it, and the threads that answer digest reads.
pub trait Outlines: Send + Sync {
    /// The outline of the record under this engine key, if remembered.
    fn get(&self, key: &[u8]) -> Option<Outline>;

    /// Remembers an outline, perhaps in the place of another one.
    fn put(&self, key: &[u8], outline: Outline);

    /// Forgets the record under this engine key.
    fn forget(&self, key: &[u8]);

    /// Forgets all records.
    fn clear(&self);

    /// The digest of a record, for a reader: from the cache, or else from `read`.
    ///
    /// # Errors
    /// Those of `read`.
    fn digest(&self, key: &[u8], read: &dyn Fn() -> Result<Record, Refused>) -> Result<u64, Refused> {
        self.get(key).map_or_else(|| Ok(read()?.digest()), |outline| Ok(outline.digest))
    }
}
