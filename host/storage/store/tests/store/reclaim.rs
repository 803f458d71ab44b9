//! Tests that the space of deleted data returns to the file system without further writes.

use crate::damage::damage_bytes;
use crate::full::SmallDisk;
use crate::{durable, small};
use bytes::Bytes;
use mks_logic::port::{Change, Durability, Store, StoreError, Table};
use mks_store::{Engine, Options, open};
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

pub(crate) const VALUE_BYTES: u64 = 16 << 10;
/// Number of keys in the standard test data set. With values of `VALUE_BYTES`, the set takes 16 MiB.
pub(crate) const KEYS: u64 = 1_024;
/// Test records with an index at or above this one are small: they have 1 KiB values, and keys that begin with a hash.
const SMALL: u64 = 1 << 32;
/// Test records with an index at or above this one have 128 KiB values, and keys that begin with a hash.
const LARGE: u64 = 1 << 33;
/// Allowance for an engine's manifests and info logs, bytes.
pub(crate) const FIXED_BYTES: u64 = 4 << 20;

pub(crate) fn key(n: u64) -> Bytes {
    let mut hasher = DefaultHasher::new();
    hasher.write_u64(n);
    let prefix = if n < SMALL { 0 } else { hasher.finish() };
    [prefix.to_be_bytes(), n.to_be_bytes()].concat().into()
}

const fn value_bytes(n: u64) -> u64 {
    match n {
        ..SMALL => VALUE_BYTES,
        SMALL..LARGE => 1 << 10,
        LARGE.. => 128 << 10,
    }
}

/// Returns the incompressible value of key number `n`.
pub(crate) fn value(n: u64) -> Bytes {
    let mut state = n.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut value = Vec::new();
    for _ in 0..value_bytes(n) / 8 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        value.extend_from_slice(&state.to_le_bytes());
    }
    value.into()
}

pub(crate) fn put(store: &dyn Store, n: u64) -> Result<(), StoreError> {
    store.apply(vec![Change::Put { table: Table::Records, key: key(n), value: value(n) }], Durability::Os)
}

pub(crate) fn fill(store: &dyn Store, keys: Range<u64>) {
    keys.for_each(|n| put(store, n).unwrap());
}

/// Deletes `keys`, and returns the bytes of their values.
pub(crate) fn delete(store: &dyn Store, keys: impl Iterator<Item = u64>) -> u64 {
    let mut bytes = 0;
    let keys = keys.inspect(|n| bytes += value_bytes(*n));
    let batch = keys.map(|n| Change::Delete { table: Table::Records, key: key(n) }).collect();
    store.apply_in_reserve(batch, Durability::Sync).unwrap();
    bytes
}

pub(crate) fn assert_holds(store: &dyn Store, keys: impl Iterator<Item = u64>) {
    let mut found = Vec::new();
    let mut visit = |key: &[u8], stored: &[u8]| {
        let n = u64::from_be_bytes(key[8..].try_into().unwrap());
        assert!(stored == value(n), "the value of key {n}");
        found.push(n);
        ControlFlow::Continue(())
    };
    store.scan(Table::Records, &[], None, &mut visit).unwrap();
    found.sort_unstable();
    assert_eq!(found, Vec::from_iter(keys));
}

pub(crate) fn du(directory: &Path) -> u64 {
    let output = Command::new("du").arg("-sk").arg(directory).output().unwrap();
    String::from_utf8(output.stdout).unwrap().split_whitespace().next().unwrap().parse::<u64>().unwrap() << 10
}

#[track_caller]
pub(crate) fn wait_until(store: &dyn Store, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < Duration::from_secs(180), "{:?}", store.stats());
        sleep(Duration::from_millis(50));
    }
}

fn try_compact(store: &dyn Store) -> Result<(), StoreError> {
    let number = store.compact();
    wait_until(store, || store.stats().reclaim.compactions >= number);
    store.stats().reclaim.failure.map_or(Ok(()), Err)
}

#[track_caller]
pub(crate) fn compact(store: &dyn Store) {
    try_compact(store).expect("the compaction succeeds");
}

/// Runs `test` on all engines at the same time. For tests that mostly wait for the store's own timers.
fn on_each_engine(test: impl Fn(Engine) + Sync) {
    let test = &test;
    std::thread::scope(|scope| durable().for_each(|engine| drop(scope.spawn(move || test(engine)))));
}

#[test]
fn a_requested_compaction_frees_deleted_data_and_keeps_the_rest() {
    // Test both ways to compact fjall. Small memtables make the store merge one LSM level at a time, and large ones
    // make it merge all levels at once.
    for (engine, memtable_bytes) in durable().flat_map(|engine| [(engine, 128 << 10), (engine, 8 << 20)]) {
        let home = tempfile::tempdir().unwrap();
        let options = Options { memtable_bytes, ..small(engine, home.path()) };
        let store = open(&options).unwrap();
        fill(&*store, 0..KEYS);
        delete(&*store, (0..KEYS).filter(|n| n % 8 > 0));
        compact(&*store);
        let (stats, used) = (store.stats(), du(home.path()));
        println!("{engine}: {used} bytes are left, {:?}", stats.reclaim);
        let preallocated = if engine == Engine::RocksDb { memtable_bytes } else { 0 };
        assert!(used < KEYS / 8 * VALUE_BYTES + FIXED_BYTES + preallocated, "{engine}: {used} bytes are left");
        assert_eq!((stats.reclaim.garbage_bytes, stats.reclaim.running), (0, None), "{engine}");
        // The store reuses a measurement of its size for a while.
        wait_until(&*store, || store.stats().disk_bytes.abs_diff(du(home.path())) < 64 << 10);
        drop(store);
        assert_holds(&*open(&options).unwrap(), (0..KEYS).step_by(8));
    }
}

#[test]
fn a_compaction_ends_even_if_there_is_nothing_to_free() {
    for engine in durable().chain([Engine::Memory]) {
        let home = tempfile::tempdir().unwrap();
        let store = open(&small(engine, home.path())).unwrap();
        compact(&*store);
        assert_eq!(store.compact(), 2, "{engine}");
    }
}

#[test]
fn a_compaction_fails_on_a_full_disk_and_succeeds_with_more_space() {
    for engine in durable() {
        let Some(disk) = SmallDisk::mount() else { return };
        let store = open(&Options { reserve_bytes: 32 << 20, ..small(engine, &disk.path.join("store")) }).unwrap();
        fill(&*store, 0..4);
        delete(&*store, 0..1);
        disk.leave_free(2 << 20);
        let outcome = try_compact(&*store);
        assert!(matches!(outcome, Err(StoreError::Full(_))), "{engine}: {outcome:?}");
        std::fs::remove_file(disk.path.join("ballast")).unwrap();
        compact(&*store);
        assert_holds(&*store, 1..4);
    }
}

#[test]
fn a_compaction_reports_a_damaged_table_file() {
    for engine in durable().filter(|engine| !matches!(engine, Engine::Component(_))) {
        let home = tempfile::tempdir().unwrap();
        let options = Options { value_separation_bytes: 0, compression: false, ..small(engine, home.path()) };
        let store = open(&options).unwrap();
        fill(&*store, 0..4);
        compact(&*store);
        drop(store);
        let is_table = |file: &Path| file.extension().is_none_or(|extension| extension == "sst");
        damage_bytes(home.path(), is_table, &value(2)[..32]);
        let outcome = try_compact(&*open(&options).unwrap());
        assert!(matches!(outcome, Err(StoreError::Corrupt(_))), "{engine}: {outcome:?}");
    }
}

#[test]
fn values_that_were_overwritten_by_tombstones_are_freed_without_a_request() {
    on_each_engine(|engine| {
        let home = tempfile::tempdir().unwrap();
        let store = open(&small(engine, home.path())).unwrap();
        fill(&*store, 0..KEYS);
        let tombstones = (0..KEYS).map(|n| Change::Put { table: Table::Records, key: key(n), value: "deleted".into() });
        store.apply_in_reserve(tombstones.collect(), Durability::Sync).unwrap();
        store.note_garbage(KEYS * VALUE_BYTES);
        wait_until(&*store, || du(home.path()) < FIXED_BYTES && store.stats().reclaim.garbage_bytes == 0);
    });
}

#[test]
fn data_that_was_deleted_before_a_restart_is_freed_without_a_request() {
    on_each_engine(|engine| {
        let home = tempfile::tempdir().unwrap();
        let store = open(&small(engine, home.path())).unwrap();
        fill(&*store, 0..KEYS);
        delete(&*store, 1..KEYS);
        drop(store);
        let store = open(&small(engine, home.path())).unwrap();
        wait_until(&*store, || du(home.path()) < FIXED_BYTES);
        assert_holds(&*store, 0..1);
    });
}

#[test]
fn writes_and_snapshots_are_unaffected_by_a_running_compaction() {
    for engine in durable() {
        let home = tempfile::tempdir().unwrap();
        let options = small(engine, home.path());
        let store = open(&options).unwrap();
        fill(&*store, 0..KEYS);
        let snapshot = store.snapshot();
        delete(&*store, 0..KEYS / 2);
        let number = store.compact();
        fill(&*store, KEYS..KEYS + 100);
        assert_eq!(snapshot.get(Table::Records, &key(0)), Ok(Some(value(0))), "{engine}");
        drop(snapshot);
        let mut live = KEYS / 2..KEYS + 100;
        wait_until(&*store, || {
            fill(&*store, live.end..live.end + 8);
            delete(&*store, live.start..live.start + 8);
            live = live.start + 8..live.end + 8;
            store.stats().reclaim.compactions >= number
        });
        assert_holds(&*store, live.clone());
        drop(store);
        assert_holds(&*open(&options).unwrap(), live);
    }
}

#[test]
fn closing_the_store_abandons_a_running_compaction() {
    for engine in durable() {
        let home = tempfile::tempdir().unwrap();
        // Throttle compaction to one byte per second, so that it is still running when the test closes the store.
        let options = Options { reclaim_bytes_per_second: 1, ..small(engine, home.path()) };
        let store = open(&options).unwrap();
        fill(&*store, 0..KEYS);
        delete(&*store, (0..KEYS).filter(|n| n % 4 == 0));
        store.compact();
        wait_until(&*store, || store.stats().reclaim.running.is_some_and(|(done, total)| 0 < done && done <= total));
        drop(store);
        assert_holds(&*open(&options).unwrap(), (0..KEYS).filter(|n| n % 4 > 0));
    }
}

#[test]
fn a_running_compaction_follows_the_percentage_of_its_rate() {
    for engine in durable().filter(|engine| *engine == Engine::Fjall) {
        let home = tempfile::tempdir().unwrap();
        let store = open(&Options { memtable_bytes: 8 << 20, ..small(engine, home.path()) }).unwrap();
        fill(&*store, 0..KEYS);
        // At a hundredth of 32 MiB/s, 12 MiB take 37 s.
        store.set_background_percent(1);
        let (began, number) = (Instant::now(), store.compact());
        wait_until(&*store, || store.stats().reclaim.running.is_some_and(|(done, _)| done > 0));
        sleep(Duration::from_secs(2));
        let is_early = store.stats().reclaim.running.is_some_and(|(done, _)| done < 12 << 20);
        assert!(is_early || began.elapsed() > Duration::from_secs(30), "{:?}", store.stats());
        store.set_background_percent(100);
        wait_until(&*store, || store.stats().reclaim.compactions >= number);
    }
}

#[test]
fn the_first_write_takes_little_space() {
    for engine in durable() {
        let home = tempfile::tempdir().unwrap();
        let store = open(&small(engine, home.path())).unwrap();
        fill(&*store, 0..1);
        let used = du(home.path());
        assert!(used < FIXED_BYTES, "{engine}: {used} bytes are in use");
    }
}

#[test]
fn a_full_disk_accepts_deletes_and_then_writes_again() {
    for engine in durable() {
        let Some(disk) = SmallDisk::mount() else { return };
        let store = open(&Options { reserve_bytes: 32 << 20, ..small(engine, &disk.path.join("store")) }).unwrap();
        let keys = (0..8 * KEYS).find(|n| put(&*store, *n).is_err()).expect("the disk fills up");
        let tombstone = Change::Put { table: Table::Records, key: key(0), value: "deleted".into() };
        store.apply_in_reserve(vec![tombstone], Durability::Sync).expect("a full disk accepts deletes");
        let (full, began) = (du(&disk.path), Instant::now());
        store.note_garbage(delete(&*store, 0..keys - 10));
        wait_until(&*store, || du(&disk.path) < full - keys * VALUE_BYTES / 2 && store.stats().reclaim.compactions > 0);
        println!("{engine}: {full} bytes, and {} after {:?}", du(&disk.path), began.elapsed());
        put(&*store, keys).expect("writes resume");
        assert_holds(&*store, keys - 10..=keys);
    }
}

#[test]
fn removed_records_are_freed_below_half_of_the_reserve() {
    const RESERVE_BYTES: u64 = 32 << 20;
    on_each_engine(|engine| {
        let Some(disk) = SmallDisk::mount() else { return };
        let options = Options { reserve_bytes: RESERVE_BYTES, ..small(engine, &disk.path.join("store")) };
        let store = open(&options).unwrap();
        fill(&*store, 0..KEYS);
        compact(&*store);
        disk.leave_free(RESERVE_BYTES * 3 / 16);
        let tombstone = Change::Put { table: Table::Records, key: key(0), value: "deleted".into() };
        let refused = store.apply_in_reserve(vec![tombstone], Durability::Sync);
        assert!(matches!(refused, Err(StoreError::Full(_))), "{engine}: {refused:?}");
        let full = du(&disk.path);
        store.note_garbage(delete(&*store, 10..KEYS));
        wait_until(&*store, || du(&disk.path) < full - KEYS * VALUE_BYTES / 2);
        assert_holds(&*store, 0..10);
    });
}

#[test]
fn removals_below_half_of_the_reserve_leave_space_for_a_compaction() {
    const FREE_BYTES: u64 = 12 << 20;
    for engine in durable() {
        let Some(disk) = SmallDisk::mount() else { return };
        let store = open(&Options { reserve_bytes: 32 << 20, ..small(engine, &disk.path.join("store")) }).unwrap();
        disk.leave_free(FREE_BYTES);
        let remove = |keys: Range<u64>| {
            store.apply(keys.map(|n| Change::Delete { table: Table::Records, key: key(n) }).collect(), Durability::Os)
        };
        // These deletes count for more than an eighth of the free space.
        remove(0..FREE_BYTES / 512).unwrap();
        let outcome = remove(0..1);
        let reclaim = store.stats().reclaim;
        let has_compacted = reclaim.compactions > 0 || reclaim.running.is_some();
        assert!(has_compacted || matches!(outcome, Err(StoreError::Full(_))), "{engine}: {outcome:?}");
        compact(&*store);
        remove(0..1).expect("removals go on after a compaction");
    }
}

#[test]
fn removals_stop_while_a_compaction_can_still_run() {
    const RESERVE_BYTES: u64 = 64 << 20;
    on_each_engine(|engine| {
        let Some(disk) = SmallDisk::mount() else { return };
        let store = open(&Options { reserve_bytes: RESERVE_BYTES, ..small(engine, &disk.path.join("store")) }).unwrap();
        fill(&*store, 0..4);
        disk.leave_free(RESERVE_BYTES * 5 / 32);
        let remove = || store.apply(vec![Change::Delete { table: Table::Records, key: key(4) }], Durability::Os);
        wait_until(&*store, || matches!(remove(), Err(StoreError::Full(_))));
        compact(&*store);
        assert_holds(&*store, 0..4);
    });
}

#[test]
fn a_compaction_below_half_of_the_reserve_may_use_most_of_the_free_space() {
    // 7 MiB of one file stay, and 12 MiB are free.
    let is_live = |n: &u64| n % 16 < 7;
    on_each_engine(|engine| {
        let Some(disk) = SmallDisk::mount() else { return };
        let store = open(&Options { reserve_bytes: 32 << 20, ..small(engine, &disk.path.join("store")) }).unwrap();
        fill(&*store, 0..KEYS);
        compact(&*store);
        disk.leave_free(12 << 20);
        let full = du(&disk.path);
        store.note_garbage(delete(&*store, (0..KEYS).filter(|n| !is_live(n))));
        wait_until(&*store, || du(&disk.path) < full - (6 << 20));
        assert_holds(&*store, (0..KEYS).filter(is_live));
    });
}

#[test]
fn deleted_data_is_freed_although_the_live_data_exceeds_the_free_space() {
    // The key ranges of the test data: 12 MiB of records to delete, and 20 MiB of records to keep.
    let (deleted, live) = (SMALL..SMALL + (12 << 10), SMALL + (12 << 10)..SMALL + (32 << 10));
    // RocksDB compacts whole files of 64 MiB, so it has a test with a larger disk.
    for engine in durable().filter(|engine| *engine != Engine::RocksDb) {
        // The disk is large, because the compactions during the initial writes can triple their size for a moment.
        let Some(disk) = SmallDisk::with_size(256 << 20) else { return };
        let directory = disk.path.join("store");
        // This test's SSTables are small, so shrink the disk reserve to match. It holds 24 SSTables, as it does by
        // default.
        let options = Options { reserve_bytes: 6 << 20, ..small(engine, &directory) };
        fill(&*open(&options).unwrap(), deleted.start..live.end);
        // Reopening deletes the obsolete files.
        let store = open(&options).unwrap();
        // With more space, fjall would merge all records into one SSTable, which is larger than the shrunken reserve.
        disk.leave_free(32 << 20);
        // Run overdue compactions and free obsolete files first, so that only the deletes can free space later.
        compact(&*store);
        let full = du(&directory);
        disk.leave_free(5 << 20);
        store.note_garbage(delete(&*store, deleted.clone()));
        wait_until(&*store, || du(&directory) < full - (10 << 20) && put(&*store, live.end).is_ok());
        assert_holds(&*store, live.start..=live.end);
    }
}

#[test]
fn rocksdb_frees_deleted_data_although_the_live_data_exceeds_the_free_space() {
    assert_rocksdb_frees(ShortDisk {
        stored_mib: 256,
        deleted_every: 8,
        free_mib: 192,
        reserve_mib: 200,
        left_mib: 244,
    });
}

#[test]
fn rocksdb_frees_deleted_data_with_space_for_one_file() {
    // RocksDB itself would rewrite a table below 256 MiB in one merge.
    assert_rocksdb_frees(ShortDisk {
        stored_mib: 208,
        deleted_every: 4,
        free_mib: 96,
        reserve_mib: 120,
        left_mib: 172,
    });
}

/// A store below its reserve. After the deletes, it must take less than `left_mib`.
struct ShortDisk {
    stored_mib: u64,
    deleted_every: u64,
    free_mib: u64,
    reserve_mib: u64,
    left_mib: u64,
}

/// Returns the options of a store that has `keys` in its last level, and lies on `disk`.
fn compacted_on(disk: &SmallDisk, engine: Engine, keys: Range<u64>) -> Options {
    // The compactions during the initial writes can double their size, so the store is filled on a larger disk.
    let (home, directory) = (tempfile::tempdir().unwrap(), disk.path.join("store"));
    let options = Options { memtable_bytes: 8 << 20, value_separation_bytes: 0, ..small(engine, home.path()) };
    let options = Options { reclaim_bytes_per_second: u64::MAX, ..options };
    let store = open(&options).unwrap();
    fill(&*store, keys);
    compact(&*store);
    drop(store);
    assert!(Command::new("cp").arg("-r").arg(home.path()).arg(&directory).status().unwrap().success());
    Options { directory, ..options }
}

fn assert_rocksdb_frees(ShortDisk { stored_mib, deleted_every, free_mib, reserve_mib, left_mib }: ShortDisk) {
    let (keys, is_live) = (0..(stored_mib << 20) / VALUE_BYTES, |n: &u64| !n.is_multiple_of(deleted_every));
    for engine in durable().filter(|engine| *engine == Engine::RocksDb) {
        let Some(disk) = SmallDisk::with_size((stored_mib + free_mib) << 20) else { return };
        let options = Options { reserve_bytes: reserve_mib << 20, ..compacted_on(&disk, engine, keys.clone()) };
        let store = open(&options).unwrap();
        assert!(matches!(put(&*store, keys.end), Err(StoreError::Full(_))));
        store.note_garbage(delete(&*store, keys.clone().filter(|n| !is_live(n))));
        wait_until(&*store, || du(&options.directory) < left_mib << 20 && put(&*store, keys.end + 1).is_ok());
        assert_holds(&*store, keys.clone().filter(is_live).chain([keys.end + 1]));
    }
}

#[test]
fn fjall_frees_few_large_values_with_space_for_one_file() {
    // 208 MiB in four files. One block of tombstones spans three of them.
    let (keys, is_live) = (LARGE..LARGE + 208 * 8, |n: &u64| !n.is_multiple_of(4));
    for engine in durable().filter(|engine| *engine == Engine::Fjall) {
        let Some(disk) = SmallDisk::with_size(400 << 20) else { return };
        let options = Options { reserve_bytes: 256 << 20, ..compacted_on(&disk, engine, keys.clone()) };
        let store = open(&options).unwrap();
        disk.leave_free(90 << 20);
        let full = du(&options.directory);
        store.note_garbage(delete(&*store, keys.clone().filter(|n| !is_live(n))));
        wait_until(&*store, || du(&options.directory) < full - (48 << 20));
        assert_holds(&*store, keys.clone().filter(is_live));
    }
}

#[test]
fn fjall_frees_the_input_of_its_own_merges_when_writes_have_stopped() {
    for engine in durable().filter(|engine| *engine == Engine::Fjall) {
        let Some(disk) = SmallDisk::with_size(256 << 20) else { return };
        let options = Options { reserve_bytes: 64 << 20, ..small(engine, &disk.path.join("store")) };
        let store = open(&options).unwrap();
        // The snapshot keeps the input of each merge. Nothing is deleted, so no table is due.
        let snapshot = store.snapshot();
        let tables = options.directory.join("live/engine/keyspaces");
        let mut keys = 0..0;
        while du(&tables) < keys.end * VALUE_BYTES + (32 << 20) {
            keys.end += 1;
            put(&*store, keys.end - 1).and_then(|()| put(&*store, keys.end / 2)).unwrap();
        }
        disk.leave_free(48 << 20);
        drop(snapshot);
        wait_until(&*store, || du(&tables) < 2 * keys.end * VALUE_BYTES + FIXED_BYTES && put(&*store, 0).is_ok());
        assert_holds(&*store, keys);
    }
}

#[test]
fn fjall_replaces_its_journal_on_a_full_disk_only_with_space_for_the_padding() {
    // Below 32 MiB, no compaction runs. The journal of 10 MiB takes 53 MiB of padding.
    for (engine, free_mib) in durable().filter(|engine| *engine == Engine::Fjall).flat_map(|e| [(e, 80), (e, 140)]) {
        let Some(disk) = SmallDisk::with_size(400 << 20) else { return };
        let options = small(engine, &disk.path.join("store"));
        let options = Options { memtable_bytes: 8 << 20, reserve_bytes: 256 << 20, ..options };
        // An open store would begin to compact while the disk fills up.
        fill(&*open(&options).unwrap(), 0..640);
        disk.leave_free(free_mib << 20);
        let store = open(&options).unwrap();
        compact(&*store);
        let engine = options.directory.join("live/engine");
        let journal_bytes = du(&engine).saturating_sub(du(&engine.join("keyspaces")));
        assert_eq!(journal_bytes < FIXED_BYTES, free_mib == 140, "the journal has {journal_bytes} bytes");
        assert!(journal_bytes < 640 * VALUE_BYTES + FIXED_BYTES, "{free_mib} MiB were free");
        assert_holds(&*store, 0..640);
    }
}

#[test]
fn rocksdb_starts_no_merge_that_does_not_fit_and_resumes_with_more_space() {
    for engine in durable().filter(|engine| *engine == Engine::RocksDb) {
        let Some(disk) = SmallDisk::mount() else { return };
        let options =
            Options { value_separation_bytes: 0, memtable_bytes: 4 << 20, ..small(engine, &disk.path.join("store")) };
        let store = open(&options).unwrap();
        fill(&*store, 0..KEYS);
        compact(&*store);
        // A merge of these 2 MiB rewrites all 16 MiB.
        (0..KEYS).step_by(8).for_each(|n| put(&*store, n).unwrap());
        drop(store);
        disk.leave_free(12 << 20);
        let options = Options { reserve_bytes: 16 << 20, ..options };
        // Each start flushes the changes before it. The fourth file in level 0 makes the merge due.
        for _ in 0..5 {
            let store = open(&options).unwrap();
            store.apply(vec![Change::Delete { table: Table::Records, key: key(KEYS) }], Durability::Sync).unwrap();
            sleep(Duration::from_millis(500));
            drop(store);
            let logged =
                Command::new("grep").args(["-r", "--include=LOG", "No space"]).arg(&disk.path).output().unwrap();
            assert_eq!(logged.status.code(), Some(1), "{logged:?}");
        }
        let store = open(&options).unwrap();
        let unmerged = du(&options.directory);
        std::fs::remove_file(disk.path.join("ballast")).unwrap();
        wait_until(&*store, || du(&options.directory) < unmerged - (1 << 20));
        assert_holds(&*store, 0..KEYS);
    }
}
