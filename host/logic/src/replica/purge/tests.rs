use super::*;
use crate::cluster::{Horizon, Watermark};
use crate::model::context::Context;
use crate::model::id::{KeyspaceId, NodeId, PartitionId};
use crate::model::version::Version;
use crate::port::{Read, Store};
use crate::protocol::job::{Hint, HintId, HintJob, HintWork, JobId};
use crate::replica::{hint, merge_writes};
use crate::testing::{
    ALONE, CARTS, Disk, FIRST, FakeResolver, LWW, LWW_PLUGIN, PARTITION_BITS, WORDS, formed, job, key, version,
};
use std::collections::BTreeMap;

fn mark(epoch: u64, clock: u64) -> Watermark {
    Watermark { epoch: Epoch(epoch), clock: Hlc(clock) }
}

fn write(disk: &Disk, name: &str, (epoch, timestamp): (u64, u64), value: Option<&str>) {
    let version = Version { epoch: Epoch(epoch), ..version(1, timestamp, Hlc(timestamp), value) };
    let jobs = [job(&key(name), version).into_repair().with_durability(Durability::Os)];
    assert!(merge_writes(disk.ports(&FakeResolver::Work), &jobs).0[0].is_stored());
}

/// Purges all tombstones that are no newer than `watermark`. Returns the number of removed records.
fn purge(disk: &Disk, watermark: Watermark, scans_all: bool) -> u64 {
    purge_with(disk, (watermark, None), scans_all, FakeResolver::Work)
}

/// Runs tombstone GC on all partitions, and returns the number of removed records. Also purges values that expired by
/// `expired_ms`, and tombstones of causal keyspaces up to the epoch `causal`.
fn purge_to(disk: &Disk, watermark: Watermark, (expired_ms, causal): (u64, u64)) -> u64 {
    purge_with(disk, (watermark, Some(Horizon { expired_ms, causal: Epoch(causal) })), false, FakeResolver::Work)
}

fn purge_with(
    disk: &Disk,
    (watermark, horizon): (Watermark, Option<Horizon>),
    scans_all: bool,
    resolver: FakeResolver,
) -> u64 {
    let state = formed(1, (1, 1, 1));
    let mut rules: BTreeMap<_, _> = state.keyspaces.iter().map(|(id, keyspace)| (*id, keyspace.purge_rule())).collect();
    rules.extend([(LWW, PurgeRule::Latest), (ALONE, PurgeRule::IfResolverYields(LWW_PLUGIN))]);
    let all = (0..1 << PARTITION_BITS).map(PartitionId);
    all.map(|partition| {
        let (mut after, mut all) = (Bytes::new(), 0);
        loop {
            let purge = Purge {
                partition,
                watermark,
                horizon,
                rules: rules.clone(),
                snapshots: Default::default(),
                scans_all,
                after,
            };
            match work(disk.ports(&resolver), &GcWork::Purge(purge)) {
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
        count += usize::from(tombstones::read_entry_key(key).is_some() || expiry::read_entry_key(key).is_some());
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
    assert_eq!((purge(&disk, mark(4, 50), true), index_entries(&disk)), (1, 1), "the deferred tombstone is indexed");
    assert_eq!(purge(&disk, mark(9, 90), false), 1);
}

#[test]
fn a_full_scan_deletes_the_index_entries_of_purged_tombstones() {
    let disk = Disk::default();
    write(&disk, "old", (3, 10), None);
    write(&disk, "new", (8, 80), None);
    assert_eq!((purge(&disk, mark(4, 50), true), index_entries(&disk)), (1, 1));
}

/// Stores a version that expires at `expires_ms`. It supersedes the writes with the timestamps in `superseded`.
fn store(disk: &Disk, key: &Key, (epoch, timestamp): (u64, u64), value: Option<u64>, superseded: &[u64]) {
    let plain = version(1, timestamp, Hlc(timestamp), value.map(|_| "v"));
    let superseded = superseded.iter().map(|counter| version(1, *counter, Hlc(0), None).dot).collect();
    let version = Version { epoch: Epoch(epoch), expires_ms: value.unwrap_or(0), ..plain };
    let mut write = job(key, version).into_repair().with_superseded(superseded);
    if key.keyspace == CARTS {
        write.policy = formed(1, (1, 1, 1)).keyspaces[&CARTS].policy();
    }
    assert!(merge_writes(disk.ports(&FakeResolver::Work), &[write]).0[0].is_stored());
}

fn key_in(keyspace: KeyspaceId, name: &str) -> Key {
    Key { keyspace, ..key(name) }
}

#[test]
fn an_expired_value_is_purged_when_the_horizon_and_the_watermark_have_both_reached_it() {
    let disk = Disk::default();
    store(&disk, &key("expired"), (3, 10), Some(4_500), &[]);
    store(&disk, &key("alive"), (3, 11), Some(5_001), &[]);
    store(&disk, &key("not covered"), (5, 12), Some(1_000), &[]);
    store(&disk, &key("forever"), (3, 13), Some(0), &[]);
    assert_eq!(purge(&disk, mark(4, 50), false), 0, "no value expires without a horizon");
    assert_eq!((purge_to(&disk, mark(4, 50), (5_000, 0)), index_entries(&disk)), (1, 2));
    assert!(disk.record(&key("expired")).is_empty());
    assert_eq!((purge_to(&disk, mark(5, 50), (6_000, 0)), index_entries(&disk)), (2, 0));
    assert_digests(&disk);
}

#[test]
fn a_renewed_value_has_one_index_entry_and_survives_its_first_expiry() {
    let disk = Disk::default();
    for i in 1..=20 {
        store(&disk, &key("session"), (3, i), Some(i * 1_000), &[]);
        if i % 3 == 0 {
            disk.restart();
        }
    }
    assert_eq!((index_entries(&disk), purge_to(&disk, mark(4, 50), (19_000, 0))), (1, 0));
    store(&disk, &key("session"), (3, 21), Some(0), &[]);
    assert_eq!(index_entries(&disk), 0);
}

#[test]
fn a_full_scan_purges_and_indexes_what_an_earlier_release_stored() {
    let disk = Disk::default();
    store(&disk, &key("expired"), (3, 10), Some(1_000), &[]);
    store(&disk, &key("later"), (3, 11), Some(9_000), &[]);
    store(&disk, &key_in(CARTS, "deleted"), (3, 12), None, &[5]);
    let (start, end) = (Bytes::from_static(&[5]), Bytes::from_static(&[9]));
    disk.apply(alloc::vec![Change::DeleteRange { table: Table::Digests, start, end }], Durability::Os).unwrap();
    let horizon = Some(Horizon { expired_ms: 2_000, causal: Epoch(0) });
    assert_eq!((purge_with(&disk, (mark(4, 50), horizon), true, FakeResolver::Work), index_entries(&disk)), (1, 2));
    assert_eq!((purge_to(&disk, mark(8, 90), (9_000, 4)), index_entries(&disk)), (2, 0));
}

#[test]
fn a_causal_record_that_supersedes_others_waits_for_the_causal_horizon() {
    let disk = Disk::default();
    store(&disk, &key_in(CARTS, "deleted"), (3, 10), None, &[5]);
    store(&disk, &key_in(CARTS, "replaced and expired"), (3, 11), Some(1_000), &[6]);
    store(&disk, &key_in(CARTS, "expired"), (3, 12), Some(1_000), &[]);
    store(&disk, &key_in(CARTS, "sibling"), (3, 13), Some(0), &[]);
    store(&disk, &key_in(CARTS, "sibling"), (3, 14), None, &[7]);
    assert_eq!(purge_to(&disk, mark(6, 50), (2_000, 2)), 1);
    assert!(disk.record(&key_in(CARTS, "expired")).is_empty());
    assert_eq!((purge_to(&disk, mark(7, 50), (2_000, 3)), index_entries(&disk)), (2, 0));
    assert_eq!(disk.record(&key_in(CARTS, "sibling")).versions().len(), 2);
    assert_digests(&disk);
}

#[test]
fn tombstones_of_a_custom_resolver_are_purged_only_if_later_writes_win_over_them() {
    let disk = Disk::default();
    for keyspace in [ALONE, FIRST, WORDS] {
        store(&disk, &key_in(keyspace, "k"), (3, 10), None, &[]);
    }
    let bounds = (mark(9, 90), Some(Horizon::default()));
    assert_eq!((purge_with(&disk, bounds, false, FakeResolver::Fail), index_entries(&disk)), (0, 2));
    assert_eq!((purge_with(&disk, bounds, false, FakeResolver::Work), index_entries(&disk)), (1, 0));
    assert!(disk.record(&key_in(ALONE, "k")).is_empty());
}

#[test]
fn without_a_horizon_only_last_write_wins_keyspaces_are_purged() {
    let disk = Disk::default();
    for keyspace in [ALONE, FIRST, CARTS] {
        store(&disk, &key_in(keyspace, "k"), (3, 10), None, &[]);
    }
    assert_eq!((purge(&disk, mark(9, 90), true), purge(&disk, mark(9, 90), false)), (0, 0));
}

#[test]
fn old_receipts_are_removed_without_further_operations() {
    let disk = Disk::default();
    let receipt = |id| receipt::Receipt {
        id: receipt::ReceiptId(id),
        dot: Default::default(),
        written: Hlc::from_ms(id),
        epoch: None,
    };
    let receipts: Vec<_> = (1..=2_500).map(receipt).collect();
    disk.apply(receipt::changes(&disk, &receipts), Durability::Os).unwrap();
    let mut next = Some(Bytes::new());
    while let Some(after) = next {
        let job = GcWork::Receipts { now_ms: receipt::KEPT_MS + 2_500, after };
        let GcOutcome::Purged { next: rest, .. } = work(disk.ports(&FakeResolver::Work), &job) else { panic!() };
        next = rest;
    }
    let left = receipts.iter().filter(|old| receipt::find(&disk, old.id).unwrap().is_some());
    assert_eq!(left.map(|old| old.id.0).collect::<Vec<_>>(), [2_500]);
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
        let hint = Hint { id, key: key("k"), version, superseded: Context::default(), counted: false };
        let work = HintWork::Keep(hint.into(), Durability::Os);
        hint::work(&disk, &[HintJob { job: JobId(1), work }]);
        id
    };
    let (old, _) = (kept(3, 70), kept(5, 60));
    assert_eq!((drain(3), drain(2)), (GcOutcome::HintPending(NodeId(3)), GcOutcome::Drained { least: Some(Hlc(60)) }));
    hint::work(&disk, &[HintJob { job: JobId(1), work: HintWork::Drop(alloc::vec![old]) }]);
    assert_eq!(drain(3), GcOutcome::Drained { least: Some(Hlc(60)) });
    disk.lose_power();
    assert_eq!(drain(3), GcOutcome::Drained { least: Some(Hlc(60)) }, "the result survives a power cut");
    disk.fail(Some(StoreError::Io("injected failure".into())));
    assert_eq!(drain(3), GcOutcome::Failed);
}
