//! Performs the store reads of an anti-entropy session, for both the initiator and its peer.

use crate::index::digest::{Age, Range};
use crate::model::id::Key;
use crate::model::record::Record;
use crate::port::{StoreError, Table};
use crate::protocol::exchange::{Found, List, Prints, SLICE_BITS_MAX, Sketch, Work, record_bytes};
use crate::protocol::message::{ReadOutcome, Want};
use crate::replica::{Ports, find};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;
use core::cell::Cell;
use core::ops::{ControlFlow, RangeInclusive};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The target number of keys per slice, the part of a hash bucket that one digest covers. If a slice's digests differ,
/// anti-entropy compares its records one by one.
pub const SLICE_KEYS: usize = 32;

/// The maximum number of record fingerprints that an anti-entropy answer lists for one slice of a bucket, to bound
/// memory.
///
/// The limit is reached if the peer has far more records than the initiator. A later round finds the omitted records.
const SLICE_PRINTS_MAX: usize = 4_096;

/// The approximate maximum number of bytes that one anti-entropy disk job reads. The job checks this limit between
/// buckets. A longer job would delay the other owner and other sessions.
const READ_BYTES_MAX: usize = 256 << 20;

/// Runs one store read for an anti-entropy session. The result is limited to `bytes_max` bytes, except that the first
/// record or bucket is always included.
#[must_use]
pub fn found(ports: Ports<'_>, work: &Work, bytes_max: usize) -> Found {
    let damaged = &Cell::new(None);
    let scan = |range, nonce, whole| RangeScan { ports, range, nonce, whole, damaged };
    // During a partition move, the new owner must be able to distinguish damaged records from absent records.
    let moves = |range: &Range| range.age == Age::Any;
    let done = match work {
        Work::Digests(range) => Ok(Found::Digests(ports.digests.bucket_digests(*range))),
        Work::Sketch { range, nonce, buckets } => sketch(scan(range, *nonce, false), buckets, bytes_max),
        Work::List { range, nonce, sketches } => list(scan(range, *nonce, moves(range)), sketches, bytes_max),
        Work::Differ { range, nonce, lists, after } => {
            find_differences(scan(range, *nonce, false), lists, after.as_ref(), bytes_max)
        }
        Work::Fetch { range, nonce, sent, wants, after } => {
            fetch(scan(range, *nonce, moves(range)), sent, wants, after, bytes_max)
        }
        Work::Page { range, buckets, after, whole } => page(scan(range, 0, *whole), buckets, after, bytes_max),
    };
    done.unwrap_or_else(|_| damaged.take().map_or(Found::Failed, Found::Damaged))
}

/// The parameters of a scan over the records of a range.
#[derive(Clone, Copy)]
struct RangeScan<'a> {
    ports: Ports<'a>,
    range: &'a Range,
    nonce: u64,
    /// If true, a damaged record fails the scan. Otherwise the record is skipped.
    whole: bool,
    /// Takes the key of a damaged record.
    damaged: &'a Cell<Option<Key>>,
}

/// Returns a hash of the key, which selects the record's slice of its bucket, and a hash of key and contents, which is
/// the record's fingerprint.
pub(super) fn print(nonce: u64, engine_key: &[u8], record: &Record) -> (u64, u64) {
    let slice = xxh3_64_with_seed(engine_key, nonce);
    (slice, xxh3_64_with_seed(&record.digest().to_le_bytes(), slice))
}

/// A scanned record with its hashes.
struct HashedRecord<'a> {
    engine_key: &'a [u8],
    /// The stored size of the key and the record.
    bytes: usize,
    /// A hash of the key. Anti-entropy splits each bucket into slices, and the high bits of this hash select the
    /// record's slice.
    slice: u64,
    print: u64,
    record: Record,
}

impl HashedRecord<'_> {
    fn slice(&self, bits: u8) -> u16 {
        (self.slice >> (64 - u32::from(SLICE_BITS_MAX)) >> (SLICE_BITS_MAX - bits)) as u16
    }
}

impl RangeScan<'_> {
    /// Visits a hash bucket's intact records that have a version from the epochs being compared.
    fn bucket(self, bucket: u16, visit: impl FnMut(HashedRecord<'_>) -> ControlFlow<()>) -> Result<(), StoreError> {
        self.span(bucket..=bucket, &[], visit)
    }

    /// Visits the records of consecutive buckets, starting after the storage key `after`. Filters the records as
    /// [`Self::bucket`] does.
    fn span(
        self,
        buckets: RangeInclusive<u16>,
        after: &[u8],
        mut visit: impl FnMut(HashedRecord<'_>) -> ControlFlow<()>,
    ) -> Result<(), StoreError> {
        let first_key = |bucket: u16| (u32::from(self.range.partition.0) << 16) | u32::from(bucket);
        let start = first_key(*buckets.start()).to_be_bytes();
        let start = if after < &start[..] { start.to_vec() } else { [after, &[0]].concat() };
        let end = first_key(*buckets.end()).checked_add(1).map(u32::to_be_bytes);
        let end = end.as_ref().map(|end| &end[..]);
        let mut damaged = false;
        self.ports.store.scan(Table::Records, &start, end, &mut |engine_key, value| {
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
        if damaged && self.whole { Err(StoreError::Corrupt("a record is damaged".into())) } else { Ok(()) }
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

    /// Divides a bucket into 2^`bits` slices by key hash, and computes the digest of each slice. If `bits` is `None`,
    /// the bucket's size determines the number of slices. Also returns the number of bytes read.
    fn sketch(self, bucket: u16, bits: Option<u8>) -> Result<(Sketch, usize), StoreError> {
        let mut keys = 0usize;
        let mut read = 0;
        let mut digests = alloc::vec![0u64; 1 << SLICE_BITS_MAX];
        self.bucket(bucket, |seen| {
            keys += 1;
            read += seen.bytes;
            let digest = &mut digests[usize::from(seen.slice(SLICE_BITS_MAX))];
            *digest = digest.wrapping_add(seen.print);
            ControlFlow::Continue(())
        })?;
        let suits = (keys / SLICE_KEYS).max(1).next_power_of_two().trailing_zeros() as u8;
        let bits = bits.unwrap_or(suits).min(SLICE_BITS_MAX);
        let each = 1 << (SLICE_BITS_MAX - bits);
        let digests =
            digests.chunks(each).map(|part| part.iter().fold(0u64, |all, digest| all.wrapping_add(*digest))).collect();
        Ok((Sketch { bucket, bits, digests }, read))
    }
}

fn sketch(scan: RangeScan<'_>, buckets: &[u16], bytes_max: usize) -> Result<Found, StoreError> {
    let mut sketches = Vec::new();
    let mut bytes = 0;
    let mut read = 0;
    for &bucket in buckets {
        if read >= READ_BYTES_MAX {
            break;
        }
        let (sketch, its) = scan.sketch(bucket, None)?;
        bytes += 4 + 8 * sketch.digests.len();
        if bytes > bytes_max && !sketches.is_empty() {
            break;
        }
        read += its;
        sketches.push(sketch);
    }
    Ok(Found::Sketches(sketches))
}

fn list(scan: RangeScan<'_>, sketches: &[Sketch], bytes_max: usize) -> Result<Found, StoreError> {
    let mut lists = Vec::new();
    let mut bytes = 0;
    let mut read = 0;
    let mut covered = 0;
    for theirs in sketches {
        if theirs.bits > SLICE_BITS_MAX || theirs.digests.len() != 1 << theirs.bits {
            return Ok(Found::Failed);
        }
        if bytes >= bytes_max || read >= READ_BYTES_MAX {
            break;
        }
        covered += 1;
        let (mine, its) = scan.sketch(theirs.bucket, Some(theirs.bits))?;
        read += its;
        let differ =
            (0u16..).zip(mine.digests.iter().zip(&theirs.digests)).filter(|(_, (mine, theirs))| mine != theirs);
        let mut differ: Vec<u16> = differ.map(|(slice, _)| slice).collect();
        let fit = (bytes_max / (8 * SLICE_KEYS)).max(1);
        let mut more = differ.len() > fit;
        differ.truncate(fit);
        if differ.is_empty() {
            continue;
        }
        let mut by_slice: BTreeMap<u16, Vec<u64>> = differ.iter().map(|slice| (*slice, Vec::new())).collect();
        scan.bucket(theirs.bucket, |seen| {
            match by_slice.get_mut(&seen.slice(theirs.bits)) {
                Some(prints) if prints.len() < SLICE_PRINTS_MAX => prints.push(seen.print),
                Some(_) => more = true,
                None => {}
            }
            ControlFlow::Continue(())
        })?;
        let mut list = List { bucket: theirs.bucket, bits: theirs.bits, slices: Vec::new(), prints: Vec::new(), more };
        for (slice, prints) in by_slice {
            if bytes >= bytes_max {
                list.more = true;
                break;
            }
            bytes += 2 + 8 * prints.len();
            list.slices.push(slice);
            list.prints.extend(prints);
        }
        list.prints.sort_unstable();
        lists.push(list);
    }
    Ok(Found::Lists { lists, covered })
}

fn find_differences(
    scan: RangeScan<'_>,
    lists: &[List],
    after: Option<&Bytes>,
    bytes_max: usize,
) -> Result<Found, StoreError> {
    let mut records = Vec::new();
    let mut wants = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    let mut next = Bytes::new();
    let gives = after.is_some();
    for (i, list) in lists.iter().enumerate() {
        if more && gives {
            break;
        }
        let listed: BTreeSet<u64> = list.prints.iter().copied().collect();
        let mut theirs = if gives { BTreeSet::new() } else { listed.clone() };
        let after = after.filter(|_| i == 0).map_or(&[][..], |after| after);
        scan.span(list.bucket..=list.bucket, after, |seen| {
            if list.slices.binary_search(&seen.slice(list.bits)).is_err() {
                return ControlFlow::Continue(());
            }
            theirs.remove(&seen.print);
            if listed.contains(&seen.print) {
                return ControlFlow::Continue(());
            }
            if bytes >= bytes_max {
                more = true;
                // The message is full. Scan on anyway, to find out which records in the peer's list this node lacks.
                return if theirs.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            }
            let Some(key) = Key::from_engine_key(seen.engine_key) else { return ControlFlow::Continue(()) };
            bytes += record_bytes(&key, &seen.record);
            records.push((key, seen.record));
            next = Bytes::copy_from_slice(seen.engine_key);
            ControlFlow::Continue(())
        })?;
        if !theirs.is_empty() {
            wants.push(Prints { bucket: list.bucket, prints: theirs.into_iter().collect() });
        }
    }
    Ok(Found::Differences { records, wants, more, next })
}

fn fetch(
    scan: RangeScan<'_>,
    sent: &[(Key, u64)],
    wants: &[Prints],
    after: &Bytes,
    bytes_max: usize,
) -> Result<Found, StoreError> {
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    let mut next = after.clone();
    let mut answered = BTreeSet::new();
    for (key, digest) in sent {
        if bytes >= bytes_max {
            // The answer is full. The requester finds the remaining differences when it compares these buckets again.
            more = true;
            break;
        }
        if let ReadOutcome::Record(record) = find(scan.ports, key, Want::Record)
            && record.digest() != *digest
        {
            bytes += record_bytes(key, &record);
            records.push((key.clone(), record));
            answered.insert(key);
        }
    }
    for (i, want) in wants.iter().enumerate() {
        if more {
            break;
        }
        let after = if i == 0 { &after[..] } else { &[] };
        scan.span(want.bucket..=want.bucket, after, |seen| {
            let key = Key::from_engine_key(seen.engine_key).filter(|_| want.prints.binary_search(&seen.print).is_ok());
            let Some(key) = key.filter(|key| !answered.contains(key)) else { return ControlFlow::Continue(()) };
            if bytes >= bytes_max {
                more = true;
                return ControlFlow::Break(());
            }
            next = Bytes::copy_from_slice(seen.engine_key);
            bytes += record_bytes(&key, &seen.record);
            records.push((key, seen.record));
            ControlFlow::Continue(())
        })?;
    }
    Ok(Found::Records { records, more, next })
}

fn page(scan: RangeScan<'_>, buckets: &[u16], after: &[u8], bytes_max: usize) -> Result<Found, StoreError> {
    let mut records = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    let mut next = Bytes::new();
    // Read consecutive buckets in one scan. A bucket has few records, and starting a scan costs as much as reading
    // many.
    for neighbours in buckets.chunk_by(|a, b| a.checked_add(1) == Some(*b)) {
        let (Some(first), Some(last)) = (neighbours.first(), neighbours.last()) else { continue };
        scan.span(*first..=*last, after, |seen| {
            if bytes >= bytes_max {
                more = true;
                return ControlFlow::Break(());
            }
            if let Some(key) = Key::from_engine_key(seen.engine_key) {
                bytes += record_bytes(&key, &seen.record);
                records.push((key, seen.record));
                next = Bytes::copy_from_slice(seen.engine_key);
            }
            ControlFlow::Continue(())
        })?;
        if more {
            break;
        }
    }
    Ok(Found::Records { records, more, next })
}
