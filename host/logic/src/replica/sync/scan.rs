//! Scans the records that an anti-entropy session compares, and hashes them.

use crate::index::digest::Range;
use crate::model::id::Key;
use crate::model::record::Record;
use crate::port::{StoreError, Table};
use crate::protocol::exchange::{SLICE_BITS_MAX, Section};
use crate::replica::Ports;
use bytes::Bytes;
use core::cell::Cell;
use core::ops::{ControlFlow, RangeInclusive};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The parameters of a scan over the records of a range.
#[derive(Clone, Copy)]
pub(super) struct RangeScan<'a> {
    pub(super) ports: Ports<'a>,
    pub(super) range: &'a Range,
    pub(super) nonce: u64,
    /// If true, a damaged record fails the scan. Otherwise the record is skipped.
    pub(super) must_be_intact: bool,
    /// Takes the key of a damaged record.
    pub(super) damaged: &'a Cell<Option<Key>>,
}

/// Returns a hash of the key, which selects the record's slice of its bucket, and a hash of key and contents, which is
/// the record's fingerprint.
pub(super) fn print(nonce: u64, engine_key: &[u8], record: &Record) -> (u64, u64) {
    let slice = xxh3_64_with_seed(engine_key, nonce);
    (slice, xxh3_64_with_seed(&record.digest().to_le_bytes(), slice))
}

/// A scanned record with its hashes.
pub(super) struct HashedRecord<'a> {
    pub(super) engine_key: &'a [u8],
    /// The stored size of the key and the record.
    pub(super) bytes: usize,
    /// A hash of the key. Anti-entropy splits each bucket into slices, and the high bits of this hash select the
    /// record's slice.
    pub(super) slice: u64,
    pub(super) print: u64,
    pub(super) record: Record,
}

impl HashedRecord<'_> {
    pub(super) fn slice(&self, bits: u8) -> u16 {
        slice_of(self.slice, bits)
    }
}

/// Which of 2^`bits` slices has the key with this hash.
pub(super) fn slice_of(key_hash: u64, bits: u8) -> u16 {
    (key_hash >> (64 - u32::from(SLICE_BITS_MAX)) >> (SLICE_BITS_MAX - bits)) as u16
}

impl RangeScan<'_> {
    /// Visits a section's intact records that have a version from the epochs being compared. It skips those up to the
    /// storage key `after`.
    pub(super) fn section(
        self,
        section: &Section,
        after: &[u8],
        visit: impl FnMut(HashedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        self.span(section.bucket..=section.bucket, (after.max(&section.after), &section.upto), visit)
    }

    /// Visits the records of consecutive buckets, within bounds like those of a [`Section`]. Filters the records as
    /// [`Self::section`] does.
    pub(super) fn span(
        self,
        buckets: RangeInclusive<u16>,
        (after, upto): (&[u8], &[u8]),
        mut visit: impl FnMut(HashedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let start = self.range.partition.bucket_start(*buckets.start());
        let start = if after < &start[..] { start.to_vec() } else { [after, &[0]].concat() };
        let buckets_end = self.range.partition.bucket_end(*buckets.end()).map(|end| end.to_vec());
        let end = buckets_end.into_iter().chain((!upto.is_empty()).then(|| [upto, &[0]].concat())).min();
        if end.as_ref().is_some_and(|end| *end <= start) {
            return Ok(());
        }
        let mut damaged = false;
        self.ports.store.scan(Table::Records, &start, end.as_deref(), &mut |engine_key, value| {
            let Ok(record) = Record::decode(&Bytes::copy_from_slice(value)) else {
                damaged = true;
                self.damaged.set(Key::from_engine_key(engine_key));
                return ControlFlow::Continue(());
            };
            if !self.is_of_age(&record) || !self.is_shared(engine_key) {
                return ControlFlow::Continue(());
            }
            let (slice, print) = print(self.nonce, engine_key, &record);
            visit(HashedRecord { engine_key, bytes: engine_key.len() + value.len(), slice, print, record })
        })?;
        if damaged && self.must_be_intact { Err(StoreError::Corrupt("a record is damaged".into())) } else { Ok(()) }
    }

    fn is_of_age(self, record: &Record) -> bool {
        let Range { epoch, age, .. } = *self.range;
        record.versions().iter().any(|version| age.spans(version.epoch, epoch))
    }

    /// Whether both owners in this anti-entropy session replicate a record's keyspace. `engine_key` is the record's
    /// storage key.
    fn is_shared(self, engine_key: &[u8]) -> bool {
        let copies = Key::from_engine_key(engine_key).and_then(|key| self.ports.digests.copies(key.keyspace));
        copies.is_some_and(|copies| copies >= self.range.copies_min)
    }
}
