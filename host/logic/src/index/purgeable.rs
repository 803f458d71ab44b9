//! Computes the entries that a record has in the tombstone index and in the expiry index.
//!
//! The entries depend on the record alone, and not on its keyspace. A needless entry is harmless: the purge that finds
//! it checks the record, and deletes the entry.

use crate::index::metadata::expires_s;
use crate::index::{expiry, tombstones};
use crate::model::id::{Epoch, Place};
use crate::model::record::Record;
use crate::model::version::Version;
use crate::port::{Change, Table};
use bytes::Bytes;

/// A record's entries in the tombstone index and in the expiry index. Garbage collection uses these indexes to find
/// deleted and expired records.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PurgeEntries {
    /// The epoch under which the tombstone index lists the record.
    pub deleted: Option<Epoch>,
    /// The record's expiry time in the expiry index, in Unix seconds. Zero if the record has no entry there.
    pub expires_s: u32,
}

impl PurgeEntries {
    #[must_use]
    pub fn of(record: &Record) -> Self {
        let versions = record.versions();
        let deleted = if record.has_holds() {
            None
        } else if record.is_absent(0) {
            versions.iter().map(|version| version.epoch).max()
        } else {
            let is_delete = |latest: &&Version| latest.is_tombstone() && !Version::is_marker(latest.dot);
            record.last_write().filter(is_delete).map(|latest| latest.epoch)
        };
        Self { deleted, expires_s: expires_s(record) }
    }

    /// The keys of a record's entries in the tombstone index and the expiry index.
    pub fn keys(self, engine_key: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
        let partition = Place::of_engine_key(engine_key).map(|place| place.partition);
        let deleted = partition.zip(self.deleted).map(|(p, epoch)| tombstones::entry_key(p, epoch, engine_key));
        let expires = if self.expires_s == 0 { None } else { partition };
        deleted.into_iter().chain(expires.map(|p| expiry::entry_key(p, self.expires_s, engine_key)))
    }

    /// The store changes that add a record's index entries. They belong in the batch that writes the record.
    pub fn puts(self, engine_key: &[u8]) -> impl Iterator<Item = Change> + use<> {
        self.keys(engine_key).map(|key| Change::Put { table: Table::Digests, key, value: Bytes::new() })
    }

    /// The store changes that remove a record's index entries.
    pub fn deletes(self, engine_key: &[u8]) -> impl Iterator<Item = Change> + use<> {
        self.keys(engine_key).map(|key| Change::Delete { table: Table::Digests, key })
    }
}
