use crate::history::{self, Model, Writer, placed, run_time};
use crate::power_disk::PowerDisk;
use crate::{durable, layouts, small};
use mks_logic::port::{Durability, StoreError, Table};
use mks_store::{Engine, open};
use std::fs;
use std::path::PathBuf;
use std::thread::{self, sleep};
use std::time::Duration;

/// Number of power cuts to test. RocksDB gets fewer than fjall, because it opens slowly in a debug build.
fn cuts(engine: Engine) -> u32 {
    if engine == Engine::Fjall { 30 } else { 20 }
}

/// The simulated disk for `engine`. fjall creates files without syncing their directory, so it needs the guarantees of
/// Linux file systems. RocksDB gets only those of POSIX.
fn disk(engine: Engine, seed: u64) -> PowerDisk {
    if engine == Engine::Fjall { PowerDisk::new(seed).like_linux() } else { PowerDisk::new(seed) }
}

#[test]
fn a_disk_with_an_open_file_leaves_no_mount_behind() {
    let mountpoint = tempfile::tempdir().unwrap();
    let disk = PowerDisk::new(1);
    let Some(session) = disk.mount(mountpoint.path()) else { return };
    let file = fs::File::create(mountpoint.path().join("open")).unwrap();
    disk.cut(false);
    let name = mountpoint.path().file_name().unwrap().to_str().unwrap();
    let is_mounted = || fs::read_to_string("/proc/self/mounts").unwrap().contains(name);
    // Without root, the drop waits until the file is closed.
    let unmounting = thread::spawn(move || drop(session));
    while is_mounted() && !unmounting.is_finished() {
        sleep(Duration::from_millis(1));
    }
    drop(file);
    unmounting.join().unwrap();
    assert!(!is_mounted());
}

/// Cuts the power of the same disk many times. Every second cut keeps a random part of the unsynced data.
#[test]
fn synced_writes_survive_power_cuts() {
    for layout in layouts() {
        let (mountpoint, engine) = (tempfile::tempdir().unwrap(), layout.engine);
        let disk = disk(engine, 7);
        let mut model = Model::default();
        let mut acked = 0;
        for cut in 0..cuts(engine) {
            let Some(session) = disk.mount(mountpoint.path()) else { return };
            let options = placed(&layout, &mountpoint.path().join("store"));
            let mut writer = Writer::start(&options, Durability::Sync);
            // Every fifth power cut happens while the store is being opened or created.
            let ms = u64::from(cut * 29 % 120);
            if cut % 5 == 0 {
                sleep(Duration::from_millis(ms));
            } else {
                assert!(writer.wait_for_ack(), "{engine}: the writer starts before cut {cut}");
                sleep(run_time(&options, ms));
            }
            disk.cut(cut % 2 == 1);
            acked = writer.kill().max(acked);
            drop(session);
            disk.restore();
            let session = disk.mount(mountpoint.path()).expect("it mounted before");
            let store = open(&options).unwrap_or_else(|e| panic!("{engine}: after cut {cut}: {e}"));
            model.check(&*store, acked);
            acked = history::last(&*store);
            drop(store);
            drop(session);
        }
        println!("{engine}: {acked} batches through {} cuts", cuts(engine));
        assert!(acked > 0, "{engine}: something was written between the cuts");
    }
}

/// A power cut may lose unsynced batches, but the surviving batches must be a prefix of those that were written.
#[test]
fn a_power_cut_loses_only_a_suffix_of_the_unsynced_writes() {
    for layout in layouts() {
        for cut in 0..6 {
            let (mountpoint, engine) = (tempfile::tempdir().unwrap(), layout.engine);
            let disk = disk(engine, cut);
            let Some(session) = disk.mount(mountpoint.path()) else { return };
            let options = placed(&layout, &mountpoint.path().join("store"));
            let mut writer = Writer::start(&options, Durability::Os);
            assert!(writer.wait_for_ack(), "{engine}: the writer starts before cut {cut}");
            sleep(run_time(&options, 30 + cut * 20));
            disk.cut(cut % 2 == 1);
            writer.kill();
            drop(session);
            disk.restore();
            let session = disk.mount(mountpoint.path()).expect("it mounted before");
            let store = open(&options).unwrap_or_else(|e| panic!("{engine}: after cut {cut}: {e}"));
            Model::default().check(&*store, 0);
            drop(store);
            drop(session);
        }
    }
}

/// RocksDB starts a new WAL file before it has synced the previous one. So a power cut can keep the new file and lose
/// the end of the old file.
#[test]
fn rocksdb_does_not_replay_a_journal_whose_predecessor_lost_its_end() {
    for engine in durable().filter(|engine| *engine == Engine::RocksDb) {
        let mountpoint = tempfile::tempdir().unwrap();
        let disk = disk(engine, 1);
        let Some(session) = disk.mount(mountpoint.path()) else { return };
        let directory = mountpoint.path().join("store");
        let store = open(&small(engine, &directory)).unwrap();
        let newest_journal = || {
            let entries = fs::read_dir(directory.join("live/engine")).unwrap();
            let names = entries.map(|entry| PathBuf::from(entry.unwrap().file_name()));
            names.filter(|name| name.extension().is_some_and(|extension| extension == "log")).max().unwrap()
        };
        disk.hold_syncs();
        let lost = newest_journal();
        let mut written = 0;
        let mut write = || {
            written += 1;
            store.apply(history::batch(written), Durability::Os).unwrap();
            written
        };
        while newest_journal() == lost {
            assert!(write() < 1_000, "{engine}: there is no second journal");
        }
        for _ in 0..5 {
            write();
        }
        disk.cut_without(lost.as_os_str());
        drop(store);
        drop(session);
        disk.restore();
        let session = disk.mount(mountpoint.path()).expect("it mounted before");
        let store = open(&small(engine, &directory)).unwrap_or_else(|e| panic!("{engine}: {e}"));
        Model::default().check(&*store, 0);
        assert_eq!(history::last(&*store), 0, "{engine}: all of the first journal is lost");
        drop(store);
        drop(session);
    }
}

/// When an fsync of the journal fails, a durable write that waits behind it must fail too. Its own fsync could wrongly
/// succeed, because Linux reports the error only once per open file.
#[test]
fn a_sync_that_waits_behind_a_failing_sync_fails_too() {
    for engine in durable().filter(|engine| *engine == Engine::Fjall) {
        let mountpoint = tempfile::tempdir().unwrap();
        let disk = disk(engine, 1);
        let Some(session) = disk.mount(mountpoint.path()) else { return };
        let store = open(&small(engine, &mountpoint.path().join("store"))).unwrap();
        store.apply(history::batch(1), Durability::Sync).unwrap();
        disk.hold_syncs();
        let synced = thread::scope(|scope| {
            // Fill the memtable so that fjall syncs its journal. Keep writing until the fsync failure, injected below,
            // makes a write fail.
            let writer = scope.spawn(|| (2..10_000).find(|n| store.apply(history::batch(*n), Durability::Os).is_err()));
            while !disk.has_held_syncs() {
                assert!(!writer.is_finished(), "{engine}: nothing is flushed");
                sleep(Duration::from_millis(1));
            }
            let synced = scope.spawn(|| store.apply(Vec::new(), Durability::Sync));
            // Give the durable write time to block behind the stalled fsync.
            sleep(Duration::from_millis(200));
            disk.fail_held_syncs();
            synced.join().unwrap()
        });
        assert!(matches!(synced, Err(StoreError::Fatal(_))), "{engine}: {synced:?}");
        drop(store);
        drop(session);
    }
}

#[test]
fn a_failed_fsync_stops_the_store_and_is_never_retried() {
    for engine in durable() {
        let mountpoint = tempfile::tempdir().unwrap();
        let disk = disk(engine, 1);
        let Some(session) = disk.mount(mountpoint.path()) else { return };
        let options = small(engine, &mountpoint.path().join("store"));
        let store = open(&options).unwrap();
        store.apply(history::batch(1), Durability::Sync).unwrap();
        disk.fail_syncs(true);
        let snapshot = store.snapshot();
        let failed = store.apply(history::batch(2), Durability::Sync);
        assert!(matches!(failed, Err(StoreError::Fatal(_))), "{engine}: {failed:?}");
        disk.fail_syncs(false);
        let fatal = |answer: Result<_, StoreError>| assert!(matches!(answer, Err(StoreError::Fatal(_))), "{engine}");
        fatal(store.apply(history::batch(3), Durability::Sync));
        fatal(store.apply(history::batch(3), Durability::Os));
        fatal(store.get(Table::Meta, b"last").map(drop));
        fatal(snapshot.get(Table::Meta, b"last").map(drop));
        assert_eq!(store.stats().fsyncs, 2, "{engine}: one that worked, one that failed, none after it");
        drop(snapshot);
        drop(store);
        Model::default().check(&*open(&options).expect("the store reopens"), 1);
        drop(session);
    }
}
