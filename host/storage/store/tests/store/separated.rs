//! Tests fjall with values apart from its tree: dead values are freed, live ones survive, and the setting can change.

use crate::damage::{files, is_blob_file, with_raised_lengths};
use crate::full::SmallDisk;
use crate::history::{self, Model};
use crate::power_disk::PowerDisk;
use crate::reclaim::{
    FIXED_BYTES, KEYS, VALUE_BYTES, assert_holds, compact, delete, du, fill, key, put, value, wait_until,
};
use crate::{separated, small};
use bytes::Bytes;
use mks_logic::port::{Change, Durability, Store, Table};
use mks_store::{Engine, Options, open, stack_of};
use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;

/// A store of format 4 with the first [`FIXTURE_BATCHES`] batches of [`history`].
const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/format-4.tar.xz");
const FIXTURE_BATCHES: u64 = 200;

fn overwrite(store: &dyn Store, n: u64, value: Bytes) {
    store.apply(vec![Change::Put { table: Table::Records, key: key(n), value }], Durability::Os).unwrap();
}

fn separation_of(directory: &Path) -> u32 {
    stack_of(directory).unwrap().expect("a store").value_separation_bytes
}

#[test]
fn a_requested_compaction_frees_deleted_and_overwritten_values() {
    let home = tempfile::tempdir().unwrap();
    let options = Options { memtable_bytes: 1 << 20, ..separated(home.path()) };
    let store = open(&options).unwrap();
    fill(&*store, 0..KEYS);
    (0..KEYS).step_by(16).for_each(|n| put(&*store, n).unwrap());
    delete(&*store, (0..KEYS).filter(|n| n % 8 > 0));
    compact(&*store);
    let used = du(home.path());
    assert!(used < KEYS / 8 * VALUE_BYTES + FIXED_BYTES, "{used} bytes are left");
    drop(store);
    assert_holds(&*open(&options).unwrap(), (0..KEYS).step_by(8));
}

#[test]
fn overwritten_values_are_freed_without_a_request_although_no_file_dies_by_itself() {
    let home = tempfile::tempdir().unwrap();
    let options = Options { memtable_bytes: 4 << 20, compression: false, ..separated(home.path()) };
    let store = open(&options).unwrap();
    // Each blob file gets a few values that stay, among 4 MiB of values that the next file replaces.
    for n in 0..KEYS {
        put(&*store, n).unwrap();
        overwrite(&*store, KEYS + n % 32, vec![n as u8; 256 << 10].into());
    }
    // Of the 256 MiB that were overwritten, 128 MiB may stay.
    wait_until(&*store, || du(&home.path().join("live/engine/keyspaces")) < 160 << 20);
    delete(&*store, KEYS..KEYS + 32);
    assert_holds(&*store, 0..KEYS);
}

#[test]
fn a_moved_value_never_replaces_a_newer_write_or_a_delete() {
    let home = tempfile::tempdir().unwrap();
    let store = open(&Options { reclaim_bytes_per_second: u64::MAX, ..separated(home.path()) }).unwrap();
    let (mut model, mut written) = (Model::default(), 0);
    while store.stats().reclaim.compactions < 8 {
        store.compact();
        for _ in 0..20 {
            written += 1;
            store.apply(history::batch(written), Durability::Os).unwrap();
        }
        model.check(&*store, written);
    }
}

#[test]
fn a_value_whose_length_is_damaged_reads_right_before_and_after_a_compaction() {
    let home = tempfile::tempdir().unwrap();
    let store = open(&separated(home.path())).unwrap();
    fill(&*store, 0..32);
    compact(&*store);
    drop(store);
    let blob_files: Vec<_> = files(home.path()).into_iter().filter(|file| is_blob_file(file)).collect();
    assert!(!blob_files.is_empty());
    for file in blob_files {
        std::fs::write(&file, with_raised_lengths(std::fs::read(&file).unwrap())).unwrap();
    }
    let store = open(&separated(home.path())).unwrap();
    assert!(store.get(Table::Records, &key(0)) == Ok(Some(value(0))));
    let mut lengths = Vec::new();
    let mut visit = |_: &[u8], value: &[u8]| {
        lengths.push(value.len() as u64);
        ControlFlow::Continue(())
    };
    store.scan_back(Table::Records, &[], None, &mut visit).unwrap();
    assert_eq!(lengths, [VALUE_BYTES; 32]);
    delete(&*store, (1..32).step_by(2));
    compact(&*store);
    assert_holds(&*store, (0..32).step_by(2));
}

/// The power fails while a compaction moves separated values, or after it has deleted their old files.
#[test]
fn moved_values_survive_power_cuts() {
    for cut in 0..4 {
        let (mountpoint, disk) = (tempfile::tempdir().unwrap(), PowerDisk::new(cut).like_linux());
        let Some(session) = disk.mount(mountpoint.path()) else { return };
        let options = Options { reclaim_bytes_per_second: 2 << 20, ..separated(&mountpoint.path().join("store")) };
        let store = open(&options).unwrap();
        fill(&*store, 0..128);
        delete(&*store, (1..128).step_by(2));
        let keyspaces = std::fs::read_dir(options.directory.join("live/engine/keyspaces")).unwrap();
        let mut blob_files = keyspaces.map(|keyspace| keyspace.unwrap().path().join("blobs/0"));
        let oldest = blob_files.find(|file| file.exists()).expect("a memtable was flushed");
        store.compact();
        let is_moving = || store.stats().reclaim.running.is_some_and(|(done_bytes, _)| done_bytes > 0);
        wait_until(&*store, || !oldest.exists() || (cut < 2 && is_moving()));
        disk.cut(cut % 2 == 1);
        drop(store);
        drop(session);
        disk.restore();
        let session = disk.mount(mountpoint.path()).expect("it mounted before");
        assert_holds(&*open(&options).unwrap_or_else(|e| panic!("after cut {cut}: {e}")), (0..128).step_by(2));
        drop(session);
    }
}

#[test]
fn a_full_disk_moves_live_values_in_several_rounds() {
    let Some(disk) = SmallDisk::with_size(128 << 20) else { return };
    let directory = disk.path.join("store");
    let store = open(&Options { reserve_bytes: 6 << 20, ..separated(&directory) }).unwrap();
    fill(&*store, 0..KEYS);
    compact(&*store);
    // Leave out the journal. The moved values make it grow, and this disk is too small to replace it.
    let files = directory.join("live/engine/keyspaces");
    let full = du(&files);
    let excess = store.stats().disk.unwrap().free_bytes - (5 << 20);
    std::fs::write(disk.path.join("ballast"), vec![1; excess as usize]).unwrap();
    // Half of each blob file stays alive, and that is more than the free space.
    store.note_garbage(delete(&*store, (1..KEYS).step_by(2)));
    wait_until(&*store, || du(&files) < full - (6 << 20));
    assert_holds(&*store, (0..KEYS).step_by(2));
}

#[test]
fn a_change_of_the_setting_migrates_the_store() {
    let home = tempfile::tempdir().unwrap();
    fill(&*open(&small(Engine::Fjall, home.path())).unwrap(), 0..100);
    for options in [separated(home.path()), small(Engine::Fjall, home.path())] {
        assert_holds(&*open(&options).unwrap(), 0..100);
        assert_eq!(separation_of(home.path()), options.value_separation_bytes);
    }
}

#[test]
fn a_store_keeps_its_layout_if_the_disk_has_no_space_for_the_migration() {
    let home = tempfile::tempdir().unwrap();
    fill(&*open(&small(Engine::Fjall, home.path())).unwrap(), 0..100);
    assert_holds(&*open(&Options { reserve_bytes: 1 << 60, ..separated(home.path()) }).unwrap(), 0..100);
    assert_eq!(separation_of(home.path()), 0);
}

#[test]
fn the_fixture_of_format_4_opens_intact_and_compacts() {
    let home = tempfile::tempdir().unwrap();
    assert!(Command::new("tar").arg("-xJf").arg(FIXTURE).arg("-C").arg(home.path()).status().unwrap().success());
    assert_eq!(separation_of(home.path()), separated(home.path()).value_separation_bytes);
    let store = open(&separated(home.path())).unwrap();
    Model::default().check(&*store, FIXTURE_BATCHES);
    compact(&*store);
    Model::default().check(&*store, FIXTURE_BATCHES);
}

#[test]
#[ignore = "it writes the fixture, which must not change after its release"]
fn write_the_fixture_of_format_4() {
    let home = tempfile::tempdir().unwrap();
    let store = open(&separated(home.path())).unwrap();
    (1..=FIXTURE_BATCHES).for_each(|n| store.apply(history::batch(n), Durability::Sync).unwrap());
    drop(store);
    let packed = Command::new("tar").arg("-cSJf").arg(FIXTURE).arg("-C").arg(home.path()).arg("live").status();
    assert!(packed.unwrap().success());
}
