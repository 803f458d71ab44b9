//! Tests that scrub detects silent corruption and restores lost records.

use super::*;
use crate::index::digest::{Age, BucketDigests, Range};
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::port::{Batch, Read as _, Store, StoreStats, Visit};
use crate::protocol::message::{ReadOutcome, Refused, Want, WriteOutcome};
use crate::replica::{find, merge_writes};
use crate::testing::{Disk, FakeResolver, PARTITION_BITS, job, key, version};

fn filled() -> Disk {
    let disk = Disk::default();
    for i in 1..200 {
        let version = Version { epoch: Epoch(i % 7), ..version(1, i, Hlc(i), Some("v")) };
        let jobs = [job(&key(&format!("key {i}")), version).into_repair()];
        assert_eq!(merge_writes(disk.ports(&FakeResolver::Work), &jobs).0, [WriteOutcome::Stored]);
    }
    disk
}

fn scan_from(disk: &Disk, partition: PartitionId, bucket: u16) -> Scanned {
    match work(disk.ports(&FakeResolver::Work), &ScrubWork::Scan { partition, bucket }) {
        ScrubOutcome::Scanned(scanned) => scanned,
        other => panic!("{other:?}"),
    }
}

/// Scrubs all partitions, then rechecks each hash bucket that looked corrupt. Returns the results of the rechecks.
fn scrub_all(disk: &Disk) -> Vec<(Place, Checked)> {
    let mut found = Vec::new();
    for partition in (0..1 << PARTITION_BITS).map(PartitionId) {
        let mut next = Some(0);
        while let Some(bucket) = next {
            let scanned = scan_from(disk, partition, bucket);
            for bucket in scanned.suspects {
                found.push((
                    Place { partition, bucket },
                    check(disk.ports(&FakeResolver::Work), partition, bucket).unwrap(),
                ));
            }
            next = scanned.next;
        }
    }
    found
}

fn kept_digests(disk: &Disk, partition: PartitionId) -> [Option<BucketDigests>; 3] {
    let range = |age| Range { partition, copies_min: 1, epoch: Epoch(9), age, purged: Epoch(0), closed: Epoch(0) };
    Age::ALL.map(|age| disk.digests(|digests| digests.bucket_digests(range(age))))
}

fn recomputed_digests(disk: &Disk, partition: PartitionId) -> [Option<BucketDigests>; 3] {
    let range = |age| Range { partition, copies_min: 1, epoch: Epoch(9), age, purged: Epoch(0), closed: Epoch(0) };
    Age::ALL.map(|age| disk.recomputed().bucket_digests(range(age)))
}

#[test]
fn a_healthy_disk_is_left_alone() {
    let disk = filled();
    let batches = disk.stats().batches;
    assert_eq!(scrub_all(&disk), []);
    assert_eq!(disk.stats().batches, batches);
}

#[test]
fn scans_read_every_record_once_in_pieces_of_bounded_size() {
    let disk = Disk::default();
    let value = "v".repeat(20_000);
    for i in 1..200 {
        let jobs = [job(&key(&format!("key {i}")), version(1, i, Hlc(i), Some(&value)))];
        assert_eq!(merge_writes(disk.ports(&FakeResolver::Work), &jobs).0, [WriteOutcome::Stored]);
    }
    let (mut records, mut scans) = (0, 0);
    for partition in (0..1 << PARTITION_BITS).map(PartitionId) {
        let mut next = Some(0);
        while let Some(bucket) = next {
            let scanned = scan_from(&disk, partition, bucket);
            assert!(scanned.bytes < SCAN_BYTES_MAX + 5 * 20_100 && scanned.suspects.is_empty(), "{scanned:?}");
            assert!(scanned.next.is_none_or(|next| next > bucket));
            (records, scans, next) = (records + scanned.records, scans + 1, scanned.next);
        }
    }
    assert_eq!(records, 199);
    assert!(scans > 1 << PARTITION_BITS, "{scans} scans");
}

#[test]
fn a_damaged_record_is_reported_refused_and_restored_from_other_owners() {
    let disk = filled();
    let good = disk.record(&key("key 42"));
    disk.damage(&key("key 42"));
    disk.restart();
    let place = key("key 42").place(PARTITION_BITS);
    let found = scrub_all(&disk);
    let engine_key = Bytes::from(key("key 42").engine_key(PARTITION_BITS));
    let named =
        Checked { damaged: vec![engine_key.clone()], differing: [key("").keyspace].into(), ..found[0].1.clone() };
    assert_eq!(found, [(place, named)]);
    assert_eq!(kept_digests(&disk, place.partition), recomputed_digests(&disk, place.partition));
    let find = || find(disk.ports(&FakeResolver::Work), &key("key 42"), Want::Record);
    assert_eq!(find(), ReadOutcome::Refused(Refused::DamagedRecord), "a damaged record is not reported as absent");

    let restore = ScrubWork::Restore { key: key("key 42"), record: good.clone() };
    assert_eq!(work(disk.ports(&FakeResolver::Work), &restore), ScrubOutcome::Restored);
    assert_eq!(find(), ReadOutcome::Record(good.clone()));
    assert_eq!(kept_digests(&disk, place.partition), kept_digests(&filled(), place.partition));
    let kept = [QUARANTINE, &engine_key].concat();
    assert!(crate::port::Read::get(&disk, Table::Digests, &kept).unwrap().is_some(), "the damaged bytes are kept");
    disk.restart();
    assert_eq!(scrub_all(&disk), []);
    // Ask scrub to restore the already repaired record again, this time from an empty copy. The record is no longer
    // damaged, so it must stay unchanged.
    let late = ScrubWork::Restore { key: key("key 42"), record: Record::default() };
    assert_eq!(work(disk.ports(&FakeResolver::Work), &late), ScrubOutcome::Restored);
    assert_eq!(find(), ReadOutcome::Record(good));
}

#[test]
fn a_damaged_record_that_no_other_owner_has_is_deleted_and_writable() {
    let disk = filled();
    disk.damage(&key("key 42"));
    disk.restart();
    scrub_all(&disk);
    let restore = ScrubWork::Restore { key: key("key 42"), record: Record::default() };
    assert_eq!(work(disk.ports(&FakeResolver::Work), &restore), ScrubOutcome::Restored);
    let jobs = [job(&key("key 42"), version(2, 1, Hlc(500), Some("new")))];
    assert_eq!(merge_writes(disk.ports(&FakeResolver::Work), &jobs).0, [WriteOutcome::Stored]);
    assert_eq!(scrub_all(&disk), []);
}

#[test]
fn a_lost_record_is_removed_from_the_digests_and_the_cache() {
    let (disk, intact) = (filled(), filled());
    let lost = key("key 77").engine_key(PARTITION_BITS);
    let good = intact.record(&key("key 77")).versions()[0].clone();
    let place = key("key 77").place(PARTITION_BITS);
    // Repeat a write to load the record's metadata into the cache. Then delete the record directly from the store.
    let again = [job(&key("key 77"), good).into_repair()];
    assert_eq!(merge_writes(disk.ports(&FakeResolver::Work), &again).0, [WriteOutcome::Stored]);
    disk.apply(vec![Change::Delete { table: Table::Records, key: lost.into() }], Durability::Sync).unwrap();
    assert_eq!(kept_digests(&disk, place.partition), kept_digests(&intact, place.partition), "the loss is silent");
    let found = scrub_all(&disk);
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].0, place);
    assert!(!found[0].1.differing.is_empty() && found[0].1.damaged.is_empty());
    assert_ne!(
        kept_digests(&disk, place.partition),
        kept_digests(&intact, place.partition),
        "anti-entropy can detect the loss"
    );
    assert_eq!(merge_writes(disk.ports(&FakeResolver::Work), &again).1.written, 1, "the repair is written");
    assert_eq!(kept_digests(&disk, place.partition), kept_digests(&intact, place.partition));
    disk.restart();
    assert_eq!(scrub_all(&disk), []);
}

#[test]
fn a_check_that_fails_on_a_full_disk_changes_nothing() {
    let disk = filled();
    disk.damage(&key("key 42"));
    disk.restart();
    let Place { partition, bucket } = key("key 42").place(PARTITION_BITS);
    disk.fail(Some(StoreError::Full("no space".into())));
    let check = || work(disk.ports(&FakeResolver::Work), &ScrubWork::Check { partition, bucket });
    assert_eq!(check(), ScrubOutcome::Failed);
    disk.fail(None);
    assert!(matches!(check(), ScrubOutcome::Checked(it) if it.damaged.len() == 1 && it.differing.len() == 1));
}

#[test]
fn a_damaged_record_of_a_dropped_keyspace_is_deleted_without_a_copy() {
    let disk = filled();
    let (gone, engine_key) = (key("key 7"), key("key 7").engine_key(PARTITION_BITS));
    disk.damage(&gone);
    disk.digests(|digests| digests.set_keyspaces([]));
    assert_eq!(scrub_all(&disk).iter().flat_map(|(_, checked)| &checked.damaged).count(), 1);
    let replace = |record| work(disk.ports(&FakeResolver::Work), &ScrubWork::Restore { key: gone.clone(), record });
    assert_eq!(replace(Record::of(version(1, 7, Hlc(7), Some("v")))), ScrubOutcome::Restored);
    assert!(disk.get(Table::Records, &engine_key).unwrap().is_some(), "the damaged record is left in place");
    assert_eq!(replace(Record::default()), ScrubOutcome::Restored);
    assert_eq!(disk.get(Table::Records, &engine_key).unwrap(), None);
    assert_eq!(disk.get(Table::Digests, &[QUARANTINE, &engine_key[..]].concat()).unwrap(), None);
}

/// A disk on which a client overwrites `key` during each scan, unless that reads a snapshot.
struct Busy<'a>(&'a Disk, Key);

impl crate::port::Read for Busy<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.0.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.0.scan(table, start, end, visit)?;
        let at = 1_000 + self.0.stats().batches;
        let jobs = [job(&self.1, version(2, at, Hlc(at), Some("later"))).into_repair()];
        assert_eq!(merge_writes(self.0.ports(&FakeResolver::Work), &jobs).0, [WriteOutcome::Stored]);
        Ok(())
    }
}

impl Store for Busy<'_> {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        self.0.apply(batch, durability)
    }

    fn snapshot(&self) -> Box<dyn crate::port::Read + Send + '_> {
        self.0.snapshot()
    }

    fn stats(&self) -> StoreStats {
        self.0.stats()
    }
}

#[test]
fn a_write_during_a_scan_costs_the_writer_no_check_and_hides_no_loss() {
    let (disk, hot) = (filled(), Key { sort_key: "hot".into(), ..key("key 7") });
    let Place { partition, bucket } = hot.place(PARTITION_BITS);
    let busy = Busy(&disk, hot);
    let scan = || match scan(Ports { store: &busy, ..disk.ports(&FakeResolver::Work) }, partition, bucket) {
        ScrubOutcome::Scanned(scanned) => (scanned.suspects, scanned.bytes_again > 0),
        other => panic!("{other:?}"),
    };
    assert_eq!(scan(), (vec![], true));
    let lost = Change::Delete { table: Table::Records, key: key("key 7").engine_key(PARTITION_BITS).into() };
    disk.apply(vec![lost], Durability::Sync).unwrap();
    assert_eq!(scan(), (vec![bucket], true));
}

#[test]
fn a_scan_names_the_partition_key_with_the_most_bytes() {
    let disk = filled();
    for at in 1..=3 {
        let item = Key { sort_key: vec![at as u8].into(), ..key("key 7") };
        let jobs = [job(&item, version(2, at, Hlc(at), Some("v"))).into_repair()];
        merge_writes(disk.ports(&FakeResolver::Work), &jobs);
    }
    let widest = scan_from(&disk, key("key 7").place(PARTITION_BITS).partition, 0).widest.unwrap();
    assert!(widest.key == key("key 7") && widest.bytes > 4 * 40, "{widest:?}");
}

#[test]
fn the_deleted_records_of_a_dropped_keyspace_are_no_damage() {
    let disk = filled();
    disk.digests(|digests| digests.set_keyspaces([]));
    let gone = Change::Delete { table: Table::Records, key: key("key 7").engine_key(PARTITION_BITS).into() };
    disk.apply(alloc::vec![gone], Durability::Os).unwrap();
    assert!(scrub_all(&disk).iter().all(|(_, checked)| checked.differing.is_empty()));
}
