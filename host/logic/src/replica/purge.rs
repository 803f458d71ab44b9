//! Runs the disk jobs of tombstone GC: checks for pending hints, and purges the tombstones that a GC watermark covers.
//!
//! [`crate::node`] decides what to purge and when. `docs/design/tombstones.md` explains why deleted data can't return.
//!
//! A purge follows the tombstone index ([`crate::index::tombstones`]) in small batches, without an fsync. Each
//! partition stores a *purge mark* with its progress. If a power cut brings tombstones back, it also reverts the mark,
//! so the purge runs again. A partition without a mark is scanned completely.

use crate::index::digest::{self, Delta};
use crate::index::metadata::RecordMeta;
use crate::index::tombstones;
use crate::model::id::{Epoch, Key};
use crate::model::record::Record;
use crate::model::time::Hlc;
use crate::port::{Batch, Change, Durability, StoreError, Table};
use crate::protocol::job::{GcOutcome, GcWork, HintId, Purge};
use crate::replica::Ports;
use crate::replica::moves::PART_BYTES_MAX;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bytes::Bytes;
use core::ops::ControlFlow;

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
    };
    done.unwrap_or(GcOutcome::Failed)
}

fn flush(ports: Ports<'_>) -> Result<(), StoreError> {
    ports.store.apply(Vec::new(), Durability::Sync)
}

fn marks(ports: Ports<'_>) -> Result<GcOutcome, StoreError> {
    let (mut found, (start, end)) = (Vec::new(), tombstones::MARKS_SPAN);
    ports.store.scan(Table::Digests, start, Some(end), &mut |key, value| {
        found.extend(tombstones::read_mark(key, value));
        ControlFlow::Continue(())
    })?;
    Ok(GcOutcome::Watermarks(found))
}

/// Checks for pending hints from `epoch` or earlier. If there are none, syncs the store, so that deleted hints can't
/// reappear after a power cut.
fn drain(ports: Ports<'_>, epoch: Epoch) -> Result<GcOutcome, StoreError> {
    let (mut keeps, mut least): (_, Option<Hlc>) = (None, None);
    ports.store.scan(Table::Hints, &[], None, &mut |key, _| {
        let Some(id) = HintId::from_engine_key(key) else { return ControlFlow::Continue(()) };
        if id.epoch <= epoch {
            keeps = Some(id.owner);
            return ControlFlow::Break(());
        }
        least = Some(least.map_or(id.written, |least| least.min(id.written)));
        ControlFlow::Continue(())
    })?;
    if let Some(owner) = keeps {
        return Ok(GcOutcome::HintPending(owner));
    }
    flush(ports)?;
    Ok(GcOutcome::Drained { least })
}

/// The changes that one purge job accumulates.
struct Part<'a> {
    ports: Ports<'a>,
    purge: &'a Purge,
    batch: Batch,
    deltas: Vec<Delta>,
    /// The keys of the purged records. A set, because a record may have several index entries.
    gone: BTreeSet<Bytes>,
}

/// What a purge does with a record.
enum Verdict {
    /// The record is a tombstone, and is purged. The field is the tombstone's epoch.
    Purged(Epoch),
    /// The tombstone is too new to purge. The GC watermark must first reach the tombstone's epoch, which this variant
    /// holds.
    Deferred(Epoch),
    /// The record stays: it is not a tombstone, or its keyspace never purges tombstones.
    Kept,
    /// The record can't be decoded, or its keyspace is unknown.
    Unknown,
}

fn part(ports: Ports<'_>, purge: &Purge) -> Result<GcOutcome, StoreError> {
    let mut part = Part { ports, purge, batch: Vec::new(), deltas: Vec::new(), gone: BTreeSet::new() };
    let next = if purge.whole { part.purge_by_scan()? } else { part.purge_by_index()? };
    let Part { mut batch, deltas, gone, .. } = part;
    if next.is_none() {
        batch.push(tombstones::mark(purge.partition, purge.watermark));
    }
    if !batch.is_empty() {
        batch.extend(ports.digests.stage(deltas));
        let done = ports.store.apply(batch, Durability::Os);
        ports.digests.finish(done.is_ok());
        gone.iter().for_each(|key| ports.meta_cache.forget(key));
        done?;
    }
    Ok(GcOutcome::Purged { removed: gone.len() as u64, next })
}

impl Part<'_> {
    /// Purges the tombstones that the tombstone index lists. Returns the key after which the next job resumes.
    fn purge_by_index(&mut self) -> Result<Option<Bytes>, StoreError> {
        let Purge { partition, watermark, after, .. } = self.purge;
        let (start, end) = tombstones::entries_span(*partition, watermark.epoch);
        let start = if after.is_empty() { start } else { [&after[..], &[0]].concat().into() };
        let mut keys: Vec<Bytes> = Vec::new();
        self.ports.store.scan(Table::Digests, &start, Some(&end), &mut |key, _| {
            keys.push(Bytes::copy_from_slice(key));
            if keys.len() == PART_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let (mut bytes, mut last, mut more) = (0, None, keys.len() == PART_MAX);
        for key in &keys {
            if bytes >= PART_BYTES_MAX {
                more = true;
                break;
            }
            last = Some(key.clone());
            let Some((epoch, engine_key)) = tombstones::read_entry_key(key) else { continue };
            let value = self.ports.store.get(Table::Records, engine_key)?.unwrap_or_default();
            bytes += value.len();
            let engine_key = key.slice_ref(engine_key);
            // Delete the tombstone index entry unless it is still needed. A tombstone that is too new to purge needs
            // only the entry that is filed under the tombstone's epoch.
            let done = match self.visit(&engine_key, &value) {
                Verdict::Purged(_) | Verdict::Kept => true,
                Verdict::Deferred(its_epoch) => its_epoch != epoch,
                Verdict::Unknown => false,
            };
            if done {
                self.batch.push(Change::Delete { table: Table::Digests, key: key.clone() });
            }
        }
        Ok(last.filter(|_| more))
    }

    /// Purges by scanning all records. Returns the key after which the next job resumes.
    fn purge_by_scan(&mut self) -> Result<Option<Bytes>, StoreError> {
        let Purge { partition, after, .. } = self.purge;
        let (start, end) = partition.engine_keys();
        let start = if after.is_empty() { start } else { [&after[..], &[0]].concat().into() };
        let (mut rows, mut bytes, mut more): (Vec<(Bytes, Bytes)>, _, _) = (Vec::new(), 0, false);
        self.ports.store.scan(Table::Records, &start, Some(&end), &mut |key, value| {
            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            bytes += value.len();
            more = rows.len() == PART_MAX || bytes >= PART_BYTES_MAX;
            if more { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        for (key, value) in &rows {
            match self.visit(key, value) {
                Verdict::Deferred(epoch) => self.batch.push(tombstones::index_entry(*partition, epoch, key)),
                Verdict::Purged(epoch) => {
                    let key = tombstones::entry_key(*partition, epoch, key);
                    self.batch.push(Change::Delete { table: Table::Digests, key });
                }
                Verdict::Kept | Verdict::Unknown => {}
            }
        }
        Ok(rows.pop().map(|(key, _)| key).filter(|_| more))
    }

    /// Decides whether to purge a record. Adds its deletion to the batch if the GC watermark covers it.
    fn visit(&mut self, engine_key: &Bytes, value: &Bytes) -> Verdict {
        let Some(keyspace) = Key::from_engine_key(engine_key).map(|key| key.keyspace) else { return Verdict::Kept };
        if !self.purge.keyspaces.contains(&keyspace) {
            return Verdict::Kept;
        }
        let known = self.ports.digests.copies(keyspace);
        let (Ok(record), Some(_)) = (Record::decode(value), known) else { return Verdict::Unknown };
        let rows = RecordMeta::of(&record).rows;
        let Some(tombstone) = tombstones::tombstone(&rows) else { return Verdict::Kept };
        if !self.purge.watermark.covers(tombstone.epoch, tombstone.written) {
            return Verdict::Deferred(tombstone.epoch);
        }
        if self.gone.insert(engine_key.clone()) {
            digest::difference(engine_key, keyspace, &rows, &[], &mut self.deltas);
            self.batch.push(Change::Delete { table: Table::Records, key: engine_key.clone() });
        }
        Verdict::Purged(tombstone.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Watermark;
    use crate::model::id::{NodeId, PartitionId};
    use crate::model::version::Version;
    use crate::port::{Read, Store};
    use crate::protocol::job::{Hint, HintJob, HintWork, JobId, WriteJob};
    use crate::replica::{hint, merge_writes};
    use crate::testing::{CARTS, Disk, FIRST, FakeResolver, LWW, PARTITION_BITS, job, key, version};

    fn mark(epoch: u64, clock: u64) -> Watermark {
        Watermark { epoch: Epoch(epoch), clock: Hlc(clock) }
    }

    fn write(disk: &Disk, name: &str, (epoch, timestamp): (u64, u64), value: Option<&str>) {
        let version = Version { epoch: Epoch(epoch), ..version(1, timestamp, Hlc(timestamp), value) };
        let jobs = [WriteJob { fresh: false, durability: Durability::Os, ..job(&key(name), version) }];
        assert!(merge_writes(disk.ports(&FakeResolver::Work), &jobs).0[0].is_stored());
    }

    /// Purges all partitions, and returns the number of removed records.
    fn purge(disk: &Disk, watermark: Watermark, whole: bool) -> u64 {
        let all = (0..1 << PARTITION_BITS).map(PartitionId);
        all.map(|partition| {
            let (mut after, mut all) = (Bytes::new(), 0);
            loop {
                let purge = Purge { partition, watermark, keyspaces: alloc::vec![LWW], whole, after };
                match work(disk.ports(&FakeResolver::Work), &GcWork::Purge(purge)) {
                    GcOutcome::Purged { removed, next: None } => return all + removed,
                    GcOutcome::Purged { removed, next: Some(next) } => (all, after) = (all + removed, next),
                    other => panic!("{other:?}"),
                }
            }
        })
        .sum()
    }

    fn index_entries(disk: &Disk) -> usize {
        let mut count = 0;
        let scanned = disk.scan(Table::Digests, tombstones::MARKS_SPAN.1, None, &mut |key, _| {
            count += usize::from(tombstones::read_entry_key(key).is_some());
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        count
    }

    fn assert_digests(disk: &Disk) {
        let kept: Vec<_> = disk.digests(|digests| digests.held());
        assert_eq!(kept, disk.recomputed().held());
    }

    #[test]
    fn a_purge_removes_exactly_the_tombstones_that_the_watermark_covers() {
        let disk = Disk::default();
        write(&disk, "value", (3, 10), Some("v"));
        write(&disk, "covered", (3, 11), None);
        write(&disk, "later epoch", (5, 12), None);
        write(&disk, "later clock", (4, 90), None);
        write(&disk, "written again", (3, 13), None);
        write(&disk, "written again", (4, 20), Some("v"));
        assert_eq!(purge(&disk, mark(4, 50), false), 1);
        let there = |name: &str| !disk.record(&key(name)).is_empty();
        assert!(!there("covered") && ["value", "later epoch", "later clock", "written again"].into_iter().all(there));
        assert_eq!(index_entries(&disk), 2, "two tombstones wait for a later watermark");
        assert_digests(&disk);
        assert_eq!((purge(&disk, mark(6, 100), false), index_entries(&disk)), (2, 0));
        assert_digests(&disk);
    }

    #[test]
    fn a_key_that_was_deleted_in_several_epochs_is_removed_once() {
        let disk = Disk::default();
        for (epoch, timestamp) in [(3, 10), (4, 20), (5, 30)] {
            write(&disk, "k", (epoch, timestamp), None);
        }
        assert_eq!(index_entries(&disk), 3);
        assert_eq!((purge(&disk, mark(9, 90), false), index_entries(&disk)), (1, 0));
        assert_digests(&disk);
    }

    #[test]
    fn a_purge_removes_thousands_of_tombstones() {
        let disk = Disk::default();
        for i in 0..3_000 {
            write(&disk, &format!("k{i}"), (3, 10 + i), None);
        }
        assert_eq!((purge(&disk, mark(9, 9_000), false), index_entries(&disk)), (3_000, 0));
        assert!(disk.digests(|digests| digests.held()).is_empty());
    }

    #[test]
    fn a_partition_without_a_purge_mark_is_scanned_completely() {
        let disk = Disk::default();
        write(&disk, "old", (3, 10), None);
        write(&disk, "new", (8, 80), None);
        for partition in (0..1 << PARTITION_BITS).map(PartitionId) {
            let (start, end) = tombstones::entries_span(partition, Epoch(u64::MAX - 1));
            let clear_index = Change::DeleteRange { table: Table::Digests, start, end };
            disk.apply(alloc::vec![clear_index, tombstones::unmark(partition)], Durability::Os).unwrap();
        }
        assert_eq!((index_entries(&disk), purge(&disk, mark(4, 50), false)), (0, 0), "the index is empty");
        assert_eq!(
            (purge(&disk, mark(4, 50), true), index_entries(&disk)),
            (1, 1),
            "the deferred tombstone is indexed"
        );
        assert_eq!(purge(&disk, mark(9, 90), false), 1);
    }

    #[test]
    fn a_full_scan_deletes_the_index_entries_of_purged_tombstones() {
        let disk = Disk::default();
        write(&disk, "old", (3, 10), None);
        write(&disk, "new", (8, 80), None);
        assert_eq!((purge(&disk, mark(4, 50), true), index_entries(&disk)), (1, 1));
    }

    #[test]
    fn only_last_write_wins_keyspaces_are_purged() {
        let disk = Disk::default();
        for keyspace in [FIRST, CARTS] {
            let version = Version { epoch: Epoch(3), ..version(1, 10, Hlc(10), None) };
            let mut write = job(&crate::model::id::Key { keyspace, ..key("k") }, version);
            write.policy.causal = keyspace == CARTS;
            assert!(merge_writes(disk.ports(&FakeResolver::Fail), &[write]).0[0].is_stored());
        }
        assert_eq!(index_entries(&disk), 1, "the causal keyspace has no index entry");
        assert_eq!((purge(&disk, mark(9, 90), true), purge(&disk, mark(9, 90), false)), (0, 0));
    }

    #[test]
    fn a_power_cut_reverts_a_purge_together_with_its_mark() {
        let disk = Disk::default();
        let marks = || match work(disk.ports(&FakeResolver::Work), &GcWork::Watermarks) {
            GcOutcome::Watermarks(marks) => marks,
            other => panic!("{other:?}"),
        };
        write(&disk, "k", (3, 10), None);
        purge(&disk, mark(2, 5), false);
        assert_eq!(work(disk.ports(&FakeResolver::Work), &GcWork::Flush), GcOutcome::Flushed);
        assert_eq!(purge(&disk, mark(4, 50), false), 1);
        assert!(marks().iter().all(|(_, marked)| *marked == mark(4, 50)) && marks().len() == 1 << PARTITION_BITS);
        disk.lose_power();
        assert!(!disk.record(&key("k")).is_empty() && marks().iter().all(|(_, marked)| *marked == mark(2, 5)));
        assert_eq!(purge(&disk, mark(4, 50), false), 1);
        assert_digests(&disk);
    }

    #[test]
    fn a_damaged_record_keeps_its_index_entry() {
        let disk = Disk::default();
        write(&disk, "k", (3, 10), None);
        disk.damage(&key("k"));
        assert_eq!((purge(&disk, mark(9, 90), false), index_entries(&disk)), (0, 1));
    }

    #[test]
    fn a_disk_is_durably_drained_once_it_has_no_hint_up_to_the_epoch() {
        let disk = Disk::default();
        let drain = |epoch| work(disk.ports(&FakeResolver::Work), &GcWork::Drain { epoch: Epoch(epoch) });
        assert_eq!(drain(3), GcOutcome::Drained { least: None });
        let kept = |epoch: u64, timestamp: u64| {
            let version = Version { epoch: Epoch(epoch), ..version(1, timestamp, Hlc(timestamp), Some("v")) };
            let Version { dot, written, epoch, .. } = version;
            let id = HintId { owner: NodeId(3), partition: PartitionId(1), epoch, written, dot };
            let hint = Hint {
                id,
                key: key("k"),
                version,
                superseded: crate::model::context::Context::default(),
                counted: false,
            };
            let work = HintWork::Keep(hint, Durability::Os);
            hint::work(&disk, &[HintJob { job: JobId(1), work }]);
            id
        };
        let (old, _) = (kept(3, 70), kept(5, 60));
        assert_eq!(
            (drain(3), drain(2)),
            (GcOutcome::HintPending(NodeId(3)), GcOutcome::Drained { least: Some(Hlc(60)) })
        );
        hint::work(&disk, &[HintJob { job: JobId(1), work: HintWork::Drop(alloc::vec![old]) }]);
        assert_eq!(drain(3), GcOutcome::Drained { least: Some(Hlc(60)) });
        disk.lose_power();
        assert_eq!(drain(3), GcOutcome::Drained { least: Some(Hlc(60)) }, "the result survives a power cut");
        disk.fail(Some(StoreError::Io("injected failure".into())));
        assert_eq!(drain(3), GcOutcome::Failed);
    }
}
