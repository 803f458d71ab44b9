//! What a node remembers of its records without their values, so that a write need not read what it replaces and a
//! digest read need not touch the disk.
//!
//! The memory is a cache in front of [`crate::port::Table::Records`]: of a bounded size, and never wrong. After
//! each change of a record, the writer puts or forgets its outline.

mod table;

pub use table::{Fingerprint, OUTLINE_BYTES, OutlineTable};

use crate::model::context::Context;
use crate::model::id::{Dot, Epoch};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_64;

/// One version without its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    /// See [`Version::dot`].
    pub dot: Dot,
    /// See [`Version::written`].
    pub written: Hlc,
    /// See [`Version::epoch`].
    pub epoch: Epoch,
    /// Hash of the value.
    pub digest: u64,
    /// Bytes of the value.
    pub size: u32,
    /// True for a delete.
    pub tombstone: bool,
    /// Hash of the record's past; zero where that is empty. What owners compare must differ where pasts differ.
    pub past: u64,
}

impl Row {
    /// The row of a version in a record without a past.
    #[must_use]
    pub fn of(version: &Version) -> Self {
        Self {
            dot: version.dot,
            written: version.written,
            epoch: version.epoch,
            digest: version.digest,
            size: version.value_bytes() as u32,
            tombstone: version.is_tombstone(),
            past: 0,
        }
    }
}

/// A record without its values.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Outline {
    /// Ordered by dot.
    pub rows: Vec<Row>,
    /// [`Record::past`].
    pub past: Context,
    /// [`Record::digest`].
    pub digest: u64,
}

impl Outline {
    /// The outline of a record.
    #[must_use]
    pub fn of(record: &Record) -> Self {
        let past = record.past();
        let hash = if past.is_empty() { 0 } else { xxh3_64(&past.to_bytes()) };
        let rows = record.versions().iter().map(|version| Row { past: hash, ..Row::of(version) }).collect();
        Self { rows, past: past.clone(), digest: record.digest() }
    }
}
