//! Runs the disk jobs of tombstone GC: checks for pending hints, and purges tombstones and expired values.
//! [`crate::node`] decides what to purge and when (see `docs/design/tombstones.md`).
//!
//! A purge deletes in small batches, and saves its progress in the partition's *purge mark*. It needs no fsync: a power
//! cut that undoes deletions also reverts the mark.
//!
//! The first purge of a partition scans all records. Later purges use the tombstone and expiry indexes.

mod probe;
mod rules;

pub use probe::yields_to_later_writes;

use crate::cluster::PurgeRule;
use crate::index::digest::{self, Delta};
use crate::index::metadata::RecordMeta;
use crate::index::purgeable::PurgeEntries;
use crate::index::{expiry, receipt, tombstones};
use crate::model::id::{Epoch, Key};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Batch, Change, Durability, StoreError, Table};
use crate::protocol::job::{GcOutcome, GcWork, Purge};
use crate::replica::moves::PART_BYTES_MAX;
use crate::replica::{Ports, hint};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;
use rules::{PurgeRules, Verdict};

/// The maximum number of index entries or records that one purge job reads, so that it does not delay writes for long.
const PART_MAX: usize = 1_000;

/// Runs one disk job of tombstone GC.
#[must_use]
pub fn work(ports: Ports<'_>, work: &GcWork) -> GcOutcome {
    let done = match work {
        GcWork::Watermarks => marks(ports),
        GcWork::Drain { epoch } => drain(ports, *epoch),
        GcWork::Flush => flush(ports).map(|()| GcOutcome::Flushed),
        GcWork::Purge(purge) => part(ports, purge),
        GcWork::Receipts { now_ms, after } => expire_receipts(ports, *now_ms, after),
    };
    done.unwrap_or(GcOutcome::Failed)
}

fn flush(ports: Ports<'_>) -> Result<(), StoreError> {
    ports.store.apply(Vec::new(), Durability::Sync)
}

fn marks(ports: Ports<'_>) -> Result<GcOutcome, StoreError> {
    let mut found = Vec::new();
    let (start, end) = tombstones::MARKS_SPAN;
    ports.store.scan(Table::Digests, start, Some(end), &mut |key, value| {
        found.extend(tombstones::read_mark(key, value));
        ControlFlow::Continue(())
    })?;
    Ok(GcOutcome::Watermarks(found))
}

/// Checks for pending hints from `epoch` or earlier. If there are none, syncs the store, so that deleted hints can't
/// reappear after a power cut.
fn drain(ports: Ports<'_>, epoch: Epoch) -> Result<GcOutcome, StoreError> {
    let (mut least, mut start): (Option<Hlc>, _) = (None, Bytes::new());
    // Hints may fill gigabytes. Of each owner, partition and epoch, the first one is the oldest.
    while let Some(id) = hint::first_from(ports.store, &start)? {
        if id.epoch <= epoch {
            return Ok(GcOutcome::HintPending(id.owner));
        }
        least = Some(least.map_or(id.written, |least| least.min(id.written)));
        start = id.end_of_epoch();
    }
    flush(ports)?;
    Ok(GcOutcome::Drained { least })
}

/// The smallest key that is greater than `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// The total size of the keys that a batch deletes.
fn deleted_key_bytes(batch: &Batch) -> u64 {
    batch.iter().map(|change| if let Change::Delete { key, .. } = change { key.len() as u64 } else { 0 }).sum()
}

fn expire_receipts(ports: Ports<'_>, now_ms: u64, after: &[u8]) -> Result<GcOutcome, StoreError> {
    let mut batch = Vec::new();
    let next = receipt::expire(ports.store, &successor(after), PART_MAX, now_ms, &mut batch)?;
    if !batch.is_empty() {
        let garbage = deleted_key_bytes(&batch);
        ports.store.apply(batch, Durability::Os)?;
        ports.store.note_garbage(garbage);
    }
    Ok(GcOutcome::Purged { removed: 0, next })
}

/// The changes that one purge job accumulates.
struct PurgeBatch<'a> {
    ports: Ports<'a>,
    purge: &'a Purge,
    rules: PurgeRules<'a>,
    batch: Batch,
    deltas: Vec<Delta>,
    /// The keys of the purged records. A set, because a record may have several index entries.
    gone: BTreeSet<Bytes>,
    /// The total size of the purged records.
    gone_bytes: u64,
    /// The keys of the records that have lost saved values.
    rewritten: BTreeSet<Bytes>,
}

fn part(ports: Ports<'_>, purge: &Purge) -> Result<GcOutcome, StoreError> {
    let rules = PurgeRules::new(purge, ports.resolve);
    let batch = Vec::new();
    let deltas = Vec::new();
    let gone = BTreeSet::new();
    let mut part = PurgeBatch { ports, purge, rules, batch, deltas, gone, gone_bytes: 0, rewritten: BTreeSet::new() };
    let next = if purge.scans_all { part.purge_by_scan()? } else { part.purge_by_index()? };
    let PurgeBatch { mut batch, deltas, gone, gone_bytes, rewritten, .. } = part;
    if next.is_none() {
        batch.push(tombstones::mark(purge.partition, purge.watermark));
    }
    if !batch.is_empty() {
        let garbage = gone_bytes + deleted_key_bytes(&batch);
        batch.extend(ports.digests.stage(deltas));
        let done = ports.store.apply(batch, Durability::Os);
        ports.digests.finish(done.is_ok());
        gone.iter().chain(&rewritten).for_each(|key| ports.meta_cache.forget(key));
        done?;
        ports.store.note_garbage(garbage);
    }
    Ok(GcOutcome::Purged { removed: gone.len() as u64, next })
}

impl PurgeBatch<'_> {
    /// Reads the next index entries whose records may be old enough to purge. Reads the tombstone index first, and then
    /// the expiry index.
    fn due_entries(&self) -> Result<Vec<Bytes>, StoreError> {
        let Purge { partition, watermark, horizon, after, .. } = self.purge;
        let expired = horizon.map(|horizon| expiry::entries_span(*partition, horizon.expired_ms));
        let mut keys: Vec<Bytes> = Vec::new();
        for (start, end) in [tombstones::entries_span(*partition, watermark.epoch)].into_iter().chain(expired) {
            let start = start.max(successor(after));
            if start < end && keys.len() < PART_MAX {
                self.ports.store.scan(Table::Digests, &start, Some(&end), &mut |key, _| {
                    keys.push(Bytes::copy_from_slice(key));
                    if keys.len() == PART_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
                })?;
            }
        }
        Ok(keys)
    }

    /// Purges one batch of tombstones and expired values, found through the tombstone index and the expiry index.
    /// Returns the key after which the next batch starts.
    fn purge_by_index(&mut self) -> Result<Option<Bytes>, StoreError> {
        let keys = self.due_entries()?;
        let record_of = |entry: &Bytes| {
            let of_tombstone = tombstones::read_entry_key(entry).map(|(_, engine_key)| engine_key);
            let of_expiry = || expiry::read_entry_key(entry).map(|(_, engine_key)| engine_key);
            Some((entry.clone(), entry.slice_ref(of_tombstone.or_else(of_expiry)?)))
        };
        let (entries, records): (Vec<Bytes>, Vec<Bytes>) = keys.iter().filter_map(record_of).unzip();
        let resume_after = if keys.len() == PART_MAX { keys.last().cloned() } else { None };
        let (mut bytes, mut next) = (0, Ok(resume_after));
        self.ports.store.get_each(Table::Records, &records, &mut |at, value| {
            let value = match value {
                Ok(value) => value.unwrap_or_default(),
                Err(error) => {
                    next = Err(error);
                    return ControlFlow::Break(());
                }
            };
            let (entry, record) = (&entries[at], &records[at]);
            if self.visit(record, &value).is_some_and(|needed| needed.keys(record).all(|needed| needed != entry)) {
                self.batch.push(Change::Delete { table: Table::Digests, key: entry.clone() });
            }
            bytes += value.len();
            if bytes < PART_BYTES_MAX || at + 1 == entries.len() {
                return ControlFlow::Continue(());
            }
            next = Ok(Some(entry.clone()));
            ControlFlow::Break(())
        });
        // Purging a record adds the deletion of its index entry to the batch twice. Remove the duplicate.
        self.batch.dedup();
        next
    }

    /// Scans a batch of records and purges the tombstones and expired values that are old enough. Indexes the others
    /// for a later purge. Returns the key after which to resume.
    fn purge_by_scan(&mut self) -> Result<Option<Bytes>, StoreError> {
        let Purge { partition, after, .. } = self.purge;
        let (start, end) = partition.engine_keys();
        let start = if after.is_empty() { start } else { successor(after) };
        let mut rows: Vec<(Bytes, Bytes)> = Vec::new();
        let mut bytes = 0;
        let mut more = false;
        self.ports.store.scan(Table::Records, &start, Some(&end), &mut |key, value| {
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            bytes += value.len();
            more = rows.len() == PART_MAX || bytes >= PART_BYTES_MAX;
            if more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        for (key, value) in &rows {
            let needed = self.visit(key, value).unwrap_or_default();
            self.batch.extend(needed.puts(key));
        }
        Ok(if more { rows.pop().map(|(key, _)| key) } else { None })
    }

    /// Rewrites a record without the saved values whose snapshots have closed. Owners may do that at different times,
    /// because their digests ignore such values.
    fn drop_saved_values(&mut self, engine_key: &Bytes, stored: Record) -> Record {
        let Some(version) = stored.last_write().filter(|version| !version.holds().saved.is_empty()) else {
            return stored;
        };
        let (mut trail, mut holds) = (version.trail.as_deref().cloned().unwrap_or_default(), version.holds().clone());
        holds.forget_saved(&self.purge.snapshots);
        if trail.replace_holds(holds).saved.len() == trail.holds().saved.len() {
            return stored;
        }
        let record = Record::of(Version { trail: Some(trail.into()), ..version.clone() });
        if self.rewritten.insert(engine_key.clone()) {
            self.batch.push(Change::Put { table: Table::Records, key: engine_key.clone(), value: record.encode() });
            self.batch.extend(PurgeEntries::of(&record).puts(engine_key));
        }
        record
    }

    /// Adds the record's deletion to the batch if it may be purged now. If it can only be purged later, returns the
    /// index entries that will find it then.
    ///
    /// Returns `None` if the record was skipped: it is damaged, or its keyspace has no anti-entropy digests yet.
    fn visit(&mut self, engine_key: &Bytes, value: &Bytes) -> Option<PurgeEntries> {
        let keyspace = Key::from_engine_key(engine_key).map(|key| key.keyspace);
        let Some((keyspace, rule)) = keyspace.and_then(|id| Some((id, *self.purge.rules.get(&id)?))) else {
            return Some(PurgeEntries::default());
        };
        // Skip the record if its keyspace has no anti-entropy digests yet, because a purge must update those digests.
        self.ports.digests.copies(keyspace)?;
        let stored = Record::decode(value).ok()?;
        let record = self.drop_saved_values(engine_key, stored);
        let entries = PurgeEntries::of(&record);
        Some(match self.rules.verdict(rule, &record) {
            Verdict::Keep => PurgeEntries::default(),
            Verdict::AwaitExpiry => PurgeEntries { deleted: None, ..entries },
            Verdict::Wait => entries,
            Verdict::Purge => {
                if self.gone.insert(engine_key.clone()) {
                    self.gone_bytes += value.len() as u64;
                    if rule == PurgeRule::Causal {
                        self.ports.dots.mark_purged(&record.context());
                    }
                    digest::difference(engine_key, keyspace, &RecordMeta::of(&record).rows, &[], &mut self.deltas);
                    self.batch.push(Change::Delete { table: Table::Records, key: engine_key.clone() });
                    self.batch.extend(entries.deletes(engine_key));
                }
                PurgeEntries::default()
            }
        })
    }
}

#[cfg(test)]
mod tests;
