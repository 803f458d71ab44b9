//! Caches the metadata of records, so that writes and digest reads need not read the stored record. Also caches
//! whole records that clients read, so that the event loop can answer their gets.
//!
//! The cache has a bounded size and is never stale. After each change of [`crate::port::Table::Records`], the writer
//! thread updates or removes the entry of the changed record.

mod fingerprint;
mod records;
mod table;

pub use fingerprint::Fingerprint;
pub use table::{META_BYTES, MetaTable};

use crate::index::expiry::{SAVED_S, UNSETTLED_S};
use crate::model::context::Context;
use crate::model::id::{Dot, Epoch};
use crate::model::lineage;
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

/// The metadata of one version: everything except its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    pub dot: Dot,
    /// The timestamp of the write.
    pub written: Hlc,
    /// The epoch in which the version was written.
    pub epoch: Epoch,
    /// Hash of the value.
    pub digest: u64,
    /// Size of the value in bytes.
    pub size: u32,
    /// True for a delete.
    pub tombstone: bool,
    /// Hash of the record's superseded dots, or zero if there are none. It makes the digests of two owners differ when
    /// only their superseded dots differ.
    pub superseded: u64,
}

impl Row {
    /// Returns the metadata of `version`. Assumes that the version's record lists no dots of overwritten versions.
    #[must_use]
    pub fn of(version: &Version) -> Self {
        Self {
            dot: version.dot,
            written: version.written,
            epoch: version.epoch,
            digest: version.digest,
            size: version.value_bytes() as u32,
            tombstone: version.is_tombstone(),
            superseded: 0,
        }
    }
}

/// The metadata of the versions of a record. A single version needs no allocation.
pub type Rows = SmallVec<Row, 1>;

/// The metadata of a record: everything except its values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecordMeta {
    /// The metadata of each version of the record, ordered by dot.
    pub rows: Rows,
    /// The dots that the record's versions replaced.
    pub superseded: Context,
    /// The hash of the whole record, as [`Record::digest`] returns it.
    pub digest: u64,
    /// The latest expiry time of the record's values, in Unix seconds. Zero if no value has a TTL. See [`expires_s`].
    pub expires_s: u32,
}

/// The latest expiry time among the record's values, in Unix seconds. Values without a TTL are ignored. Zero if no
/// value has a TTL. A record with holds has a special second of the [expiry index](super::expiry).
#[must_use]
pub fn expires_s(record: &Record) -> u32 {
    if record.has_holds() {
        let is_unsettled = record.versions().iter().any(|version| version.holds().is_unsettled());
        return if is_unsettled { UNSETTLED_S } else { SAVED_S };
    }
    let latest_ms = lineage::alive(record.versions(), 0).map(|version| version.expires_ms).max().unwrap_or(0);
    u32::try_from(latest_ms.div_ceil(1_000)).unwrap_or(u32::MAX)
}

impl RecordMeta {
    #[must_use]
    pub fn of(record: &Record) -> Self {
        let superseded = record.superseded();
        let hash = if superseded.is_empty() { 0 } else { xxh3_64(&superseded.to_bytes()) };
        let rows = record.versions().iter().map(|version| Row { superseded: hash, ..Row::of(version) }).collect();
        Self { rows, superseded: superseded.clone(), digest: record.digest(), expires_s: expires_s(record) }
    }
}
