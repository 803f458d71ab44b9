//! Scrub: detects silent corruption by comparing the stored records with the anti-entropy digests of their hash
//! buckets.
//!
//! A *scan* recomputes the digest of each bucket while writes continue. A concurrent write can cause a false mismatch,
//! so the scan reads such a bucket again, from a snapshot. If it still differs, it is *suspect*. A *check* then
//! verifies it on the writer thread between two group commits, so the records can't change.
//!
//! The check also resets the digests to match the records. If a record was lost or altered, the digests then differ
//! from those of the other owners, and anti-entropy repairs the record.
//!
//! A record that fails its checksum is left out of the digests, and reads and writes of its key are refused. The record
//! is not deleted: this owner would then report the key as absent, and a read quorum might accept that answer.
//!
//! A *restore* replaces the damaged record once all other owners have sent their copies. It keeps the damaged bytes
//! under [`QUARANTINE`]. The copies may lack a write that this owner acknowledged, if that write is still in flight. So
//! the restored record is marked *unsure* until it has been compared with the other owners again. The mark survives a
//! restart.

mod progress;
#[cfg(test)]
mod tests;

pub use progress::{StoredScrub, load};

use crate::index::digest::{self, Contributions, Delta};
use crate::index::gaps::GapTable;
use crate::index::metadata::{RecordMeta, Rows};
use crate::index::purgeable::PurgeEntries;
use crate::model::id::{BUCKETS, Epoch, Key, KeyspaceId, PartitionId, Place};
use crate::model::record::{DecodeError, Record};
use crate::port::{Change, Durability, Store, StoreError, Table};
use crate::protocol::job::{Checked, Scanned, ScrubOutcome, ScrubWork, WideKey};
use crate::replica::Ports;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

/// The key prefix in [`Table::Digests`] under which damaged records are kept for analysis. The record's storage key
/// follows the prefix.
pub const QUARANTINE: &[u8] = &[0x80];

/// The key prefix in [`Table::Digests`] that marks a damaged or restored record until it has been compared with the
/// other owners' copies. The record's storage key follows the prefix, and the value is empty.
const UNSURE: u8 = 6;

/// The maximum number of damaged records that scrub reports for a bucket at once. The next scrub finds the rest.
pub const DAMAGED_MAX: usize = 64;

/// After this many bytes of records, a scrub job stops scanning at the end of the current bucket.
pub const SCAN_BYTES_MAX: u64 = 256 << 10;

/// The maximum number of buckets with wrong digests that one scrub job reports. If most buckets are wrong, as on a
/// wiped disk, further jobs report the rest.
pub const SUSPECTS_MAX: usize = 64;

/// How often a scan tries to take a snapshot between two commits to a bucket.
const SNAPSHOT_ATTEMPTS: usize = 32;

/// Runs one disk job of a scrub.
#[must_use]
pub fn work(ports: Ports<'_>, work: &ScrubWork) -> ScrubOutcome {
    match work {
        ScrubWork::Scan { partition, bucket } => scan(ports, *partition, *bucket),
        ScrubWork::Check { partition, bucket } => {
            check(ports, *partition, *bucket).map_or_else(|error| unreadable(&error, *bucket), ScrubOutcome::Checked)
        }
        ScrubWork::Restore { key, record } => match restore(ports, key, record) {
            Ok(()) => ScrubOutcome::Restored,
            Err(_) => ScrubOutcome::Failed,
        },
        ScrubWork::Save(progress) => match progress::save(ports.store, *progress) {
            Ok(()) => ScrubOutcome::Saved,
            Err(_) => ScrubOutcome::Failed,
        },
        ScrubWork::Trust { keys } => match trust(ports, keys) {
            Ok(()) => ScrubOutcome::Trusted,
            Err(_) => ScrubOutcome::Failed,
        },
    }
}

/// Lists the records that scrub has found damaged or has restored, but has not compared with the other owners yet. A
/// node loads this list at startup.
///
/// # Errors
/// When the store can't read.
pub fn unsure(store: &dyn Store) -> Result<Vec<Key>, StoreError> {
    let mut keys = Vec::new();
    store.scan(Table::Digests, &[UNSURE], Some(&[UNSURE + 1]), &mut |key, _| {
        keys.extend(key.get(1..).and_then(Key::from_engine_key));
        ControlFlow::Continue(())
    })?;
    Ok(keys)
}

fn unsure_key(engine_key: &[u8]) -> Bytes {
    [&[UNSURE], engine_key].concat().into()
}

/// Returns the store change that clears a dropped partition's scrub markers. These mark repaired records that
/// anti-entropy has yet to check.
pub(crate) fn forget(partition: PartitionId) -> Change {
    let (start, end) = partition.engine_keys();
    Change::DeleteRange { table: Table::Digests, start: unsure_key(&start), end: unsure_key(&end) }
}

fn trust(ports: Ports<'_>, keys: &[Key]) -> Result<(), StoreError> {
    let engine_key = |key: &Key| unsure_key(&key.engine_key(ports.partition_bits));
    let gone = keys.iter().map(|key| Change::Delete { table: Table::Digests, key: engine_key(key) });
    ports.store.apply(gone.collect(), Durability::Os)
}

fn unreadable(error: &StoreError, bucket: u16) -> ScrubOutcome {
    match error {
        StoreError::Corrupt(_) => ScrubOutcome::Unreadable { bucket },
        StoreError::Full(_) | StoreError::MemoryFull(_) | StoreError::Fatal(_) | StoreError::Io(_) => {
            ScrubOutcome::Failed
        }
    }
}

/// The result of decoding a stored record.
enum DecodedRecord {
    /// The record's keyspace and the metadata of its versions.
    Versions(KeyspaceId, Rows),
    /// The record is malformed or fails its checksum.
    Damaged,
    /// The record was written in a newer release's format, or its key can't be parsed. Scrub does not count the record
    /// as damaged.
    Unknown,
}

fn read(key: &[u8], value: &[u8]) -> DecodedRecord {
    let keyspace = Key::from_engine_key(key).map(|key| key.keyspace);
    match (Record::decode(&Bytes::copy_from_slice(value)), keyspace) {
        (Ok(record), Some(keyspace)) => DecodedRecord::Versions(keyspace, RecordMeta::of(&record).rows),
        (Err(DecodeError::Malformed | DecodeError::Damaged), _) => DecodedRecord::Damaged,
        (Ok(_) | Err(DecodeError::FutureFormat(_)), _) => DecodedRecord::Unknown,
    }
}

/// Scans a partition, starting at the bucket `from`. Reports each bucket whose records seem to differ from its stored
/// digest.
fn scan(ports: Ports<'_>, partition: PartitionId, from: u16) -> ScrubOutcome {
    let (start, end) = (partition.bucket_start(from), partition.bucket_end(u16::MAX));
    let mut scanned = Scanned::default();
    let mut recomputed = Contributions::new();
    let mut bucket = from;
    let mut damaged = Vec::new();
    let mut widths = Widths::default();
    let done = ports.store.scan(Table::Records, &start, end.as_deref(), &mut |key, value| {
        let Some(place) = Place::of_engine_key(key) else { return ControlFlow::Continue(()) };
        let full = scanned.bytes >= SCAN_BYTES_MAX || damaged.len() >= SUSPECTS_MAX;
        if full && place.bucket != bucket {
            scanned.next = Some(place.bucket);
            return ControlFlow::Break(());
        }
        bucket = place.bucket;
        scanned.records += 1;
        scanned.bytes += (key.len() + value.len()) as u64;
        widths.add(key, value.len());
        match read(key, value) {
            DecodedRecord::Versions(keyspace, rows) => {
                let hash = digest::key_hash(key);
                for row in rows {
                    let sum = recomputed.entry((keyspace, bucket, row.epoch)).or_default();
                    *sum = sum.wrapping_add(digest::contribution(hash, &row));
                }
            }
            DecodedRecord::Damaged if damaged.last() != Some(&bucket) => damaged.push(bucket),
            DecodedRecord::Damaged | DecodedRecord::Unknown => {}
        }
        ControlFlow::Continue(())
    });
    if let Err(error) = done {
        // After a read error, discard what this job has found. The next scrub scans the same hash buckets again.
        return unreadable(&error, bucket);
    }
    let last = scanned.next.map_or(BUCKETS as u16 - 1, |next| next - 1);
    scanned.suspects = ports.digests.differing(partition, from..=last, &recomputed);
    scanned.suspects.retain(|&bucket| !is_intact(ports, Place { partition, bucket }, &mut scanned.bytes_again));
    scanned.widest = widths.widest();
    scanned.suspects.extend(damaged);
    scanned.suspects.sort_unstable();
    scanned.suspects.dedup();
    if let Some(more) = scanned.suspects.get(SUSPECTS_MAX).copied() {
        scanned.suspects.truncate(SUSPECTS_MAX);
        scanned.next = Some(more);
    }
    ScrubOutcome::Scanned(scanned)
}

/// Whether a snapshot of the bucket has the digest that the bucket had at that moment. Adds what it reads to `bytes`.
fn is_intact(ports: Ports<'_>, place: Place, bytes: &mut u64) -> bool {
    let attempt = |_| {
        // Taking a snapshot waits for a running commit, so this is no busy loop.
        let (before, snapshot) = (ports.digests.bucket_sum(place), ports.store.snapshot());
        let digest = before?;
        (ports.digests.bucket_sum(place) == before).then_some((digest, snapshot))
    };
    let Some((mut rest, snapshot)) = (0..SNAPSHOT_ATTEMPTS).find_map(attempt) else { return false };
    let (start, end) = (place.partition.bucket_start(place.bucket), place.partition.bucket_end(place.bucket));
    let done = snapshot.scan(Table::Records, &start, end.as_deref(), &mut |key, value| {
        *bytes += (key.len() + value.len()) as u64;
        if let DecodedRecord::Versions(_, rows) = read(key, value) {
            let hash = digest::key_hash(key);
            rest = rows.iter().fold(rest, |rest, row| rest.wrapping_sub(digest::contribution(hash, row)));
        }
        ControlFlow::Continue(())
    });
    done.is_ok() && rest == 0
}

/// Finds the partition key with the most bytes among records that arrive in the order of their storage keys.
#[derive(Default)]
struct Widths {
    current: Option<WideKey>,
    widest: Option<WideKey>,
}

impl Widths {
    fn add(&mut self, engine_key: &[u8], value_bytes: usize) {
        let Some(key) = Key::from_engine_key(engine_key).map(|key| Key { sort_key: Bytes::new(), ..key }) else {
            return;
        };
        if self.current.as_ref().is_some_and(|current| current.key != key) {
            self.widest = core::mem::take(self).widest();
        }
        self.current.get_or_insert(WideKey { key, bytes: 0 }).bytes += (engine_key.len() + value_bytes) as u64;
    }

    fn widest(self) -> Option<WideKey> {
        self.widest.into_iter().chain(self.current).max_by_key(|wide| wide.bytes)
    }
}

/// Recomputes the digests of one hash bucket from its records, and corrects the stored digests if they differ.
///
/// # Errors
/// When the store can't read or write. Nothing has changed then, except possibly after [`StoreError::Fatal`].
fn check(ports: Ports<'_>, partition: PartitionId, bucket: u16) -> Result<Checked, StoreError> {
    let (start, end) = (partition.bucket_start(bucket), partition.bucket_end(bucket));
    let mut checked = Checked::default();
    let mut recomputed: BTreeMap<(KeyspaceId, Epoch), u128> = BTreeMap::new();
    ports.store.scan(Table::Records, &start, end.as_deref(), &mut |key, value| {
        checked.records += 1;
        checked.bytes += (key.len() + value.len()) as u64;
        match read(key, value) {
            DecodedRecord::Versions(keyspace, rows) => {
                let hash = digest::key_hash(key);
                for row in rows {
                    let sum: &mut u128 = recomputed.entry((keyspace, row.epoch)).or_default();
                    *sum = sum.wrapping_add(digest::contribution(hash, &row));
                }
            }
            DecodedRecord::Damaged if checked.damaged.len() < DAMAGED_MAX => {
                checked.damaged.push(Bytes::copy_from_slice(key));
            }
            DecodedRecord::Damaged | DecodedRecord::Unknown => {}
        }
        ControlFlow::Continue(())
    })?;
    let mut deltas: Vec<Delta> = ports.digests.corrections(partition, bucket, &recomputed);
    // The records of a dropped keyspace go before its digests.
    deltas.retain(|delta| ports.digests.copies(delta.keyspace).is_some());
    checked.differing = deltas.iter().map(|delta| delta.keyspace).collect();
    if !deltas.is_empty() {
        ports.dots.mark_lost();
        // The digests no longer show the damaged records. After a restart, only these marks tell that they are missing.
        let mark = |key: &Bytes| Change::Put { table: Table::Digests, key: unsure_key(key), value: Bytes::new() };
        let batch = checked.damaged.iter().map(mark).chain(ports.digests.stage(deltas)).collect();
        let done = ports.store.apply(batch, Durability::Sync);
        ports.digests.finish(done.is_ok());
        done?;
        // Clear the metadata cache, because it may describe records that the disk has lost.
        ports.meta_cache.clear();
        ports.meta_cache.gaps(&mut GapTable::clear);
    }
    for key in &checked.damaged {
        ports.meta_cache.forget(key);
    }
    Ok(checked)
}

/// Replaces a damaged record with `record`, the merge of the other owners' copies. The damaged bytes are saved for
/// analysis.
///
/// Does nothing if the stored record is no longer damaged. If the keyspace was dropped, saves neither `record` nor the
/// damaged bytes.
///
/// # Errors
/// When the store can't read or write. Nothing has changed then, except possibly after [`StoreError::Fatal`].
fn restore(ports: Ports<'_>, key: &Key, record: &Record) -> Result<(), StoreError> {
    let engine_key = Bytes::from(key.engine_key(ports.partition_bits));
    let bytes = ports.store.get(Table::Records, &engine_key)?.unwrap_or_default();
    if !matches!(Record::decode(&bytes), Err(DecodeError::Malformed | DecodeError::Damaged)) {
        return Ok(());
    }
    if ports.digests.copies(key.keyspace).is_none() {
        let gone = record.is_empty().then_some(Change::Delete { table: Table::Records, key: engine_key });
        return ports.store.apply(gone.into_iter().collect(), Durability::Sync);
    }
    let meta = RecordMeta::of(record);
    let mut deltas = Vec::new();
    digest::difference(&engine_key, key.keyspace, &[], &meta.rows, &mut deltas);
    let kept = Bytes::from([QUARANTINE, &engine_key].concat());
    let unsure = Change::Put { table: Table::Digests, key: unsure_key(&engine_key), value: Bytes::new() };
    let mut batch = alloc::vec![Change::Put { table: Table::Digests, key: kept, value: bytes }, unsure];
    batch.push(if record.is_empty() {
        Change::Delete { table: Table::Records, key: engine_key.clone() }
    } else {
        Change::Put { table: Table::Records, key: engine_key.clone(), value: record.encode() }
    });
    batch.extend(PurgeEntries::of(record).puts(&engine_key));
    batch.extend(ports.digests.stage(deltas));
    ports.dots.mark_lost();
    let done = ports.storing_values(alloc::vec![engine_key.clone()], || ports.store.apply(batch, Durability::Sync));
    ports.digests.finish(done.is_ok());
    ports.meta_cache.forget(&engine_key);
    done
}
