//! Tests the blob files of all native engines: damage costs single values, and RocksDB frees dead ones.

use crate::damage::{damage_bytes, files, is_blob_file};
use crate::history::placed;
use crate::reclaim::{KEYS, assert_holds, compact, delete, fill, key, put, value};
use crate::{durable, layouts, separated, small};
use mks_logic::port::{Store, Table, UNREADABLE};
use mks_store::{Engine, Options, open};
use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

/// The number of values in a test of damage. They fit into one memtable.
const VALUES: u64 = 6;

fn blob_files(directory: &Path) -> Vec<PathBuf> {
    files(directory).into_iter().filter(|file| is_blob_file(file)).collect()
}

/// Creates a closed store that has [`VALUES`] values in a blob file.
fn create(options: &Options) {
    let store = open(options).unwrap();
    fill(&*store, 0..VALUES);
    compact(&*store);
}

/// Returns the keys whose values are marked as damaged. All others must be right, and all kinds of reads must agree.
fn damaged_keys(store: &dyn Store) -> Vec<u64> {
    let get = |n| store.get(Table::Records, &key(n)).unwrap().expect("no key is absent");
    let mut scanned = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        scanned.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    store.scan(Table::Records, &[], None, &mut visit).unwrap();
    store.scan_back(Table::Records, &[], None, &mut visit).unwrap();
    let expected = (0..VALUES).chain((0..VALUES).rev()).map(|n| (key(n).to_vec(), get(n).to_vec()));
    assert!(expected.eq(scanned), "scans and gets differ");
    let damaged: Vec<_> = (0..VALUES).filter(|n| get(*n) != value(*n)).collect();
    assert!(damaged.iter().all(|n| get(*n).starts_with(&[UNREADABLE])), "a wrong value is not marked");
    damaged
}

#[test]
fn a_damaged_value_hides_no_other_and_a_write_replaces_it() {
    let damaged = [0, 2, 3, VALUES - 1];
    for layout in layouts().filter(|layout| layout.value_separation_bytes > 0) {
        for compression in [false, true] {
            let home = tempfile::tempdir().unwrap();
            let options = Options { compression, ..placed(&layout, home.path()) };
            create(&options);
            damaged.iter().for_each(|n| damage_bytes(home.path(), is_blob_file, &value(*n)[100..132]));
            let damaged_files = blob_files(home.path());
            // The files keep their compression when the setting changes.
            let store = open(&Options { compression: !compression, ..options }).unwrap();
            assert_eq!(damaged_keys(&*store), damaged, "{}", layout.engine);
            damaged.iter().for_each(|n| put(&*store, *n).unwrap());
            compact(&*store);
            assert_holds(&*store, 0..VALUES);
            drop(store);
            assert!(!damaged_files.iter().any(|file| file.exists()), "{}", layout.engine);
        }
    }
}

#[test]
fn any_damaged_byte_at_the_start_of_a_blob_costs_one_value_at_most() {
    for layout in layouts().filter(|layout| layout.value_separation_bytes > 0) {
        let home = tempfile::tempdir().unwrap();
        let options = Options { cache_bytes: 0, ..placed(&layout, home.path()) };
        create(&options);
        let store = open(&options).unwrap();
        let [file] = &blob_files(home.path())[..] else { panic!("the values share one file") };
        let intact = fs::read(file).unwrap();
        let key_at = intact.windows(key(2).len()).position(|part| part == key(2)).unwrap();
        let mut marked = 0;
        // These bytes are the end of the previous value, the header, the key, and the start of the value.
        for at in key_at - 40..key_at + 24 {
            let mut damaged = intact.clone();
            damaged[at] ^= 0x80;
            fs::write(file, damaged).unwrap();
            let keys = damaged_keys(&*store);
            assert!(matches!(keys[..], [] | [1 | 2]), "{}: byte {at} costs {keys:?}", layout.engine);
            marked += keys.len();
        }
        assert!(marked >= 24, "{}: only {marked} damaged bytes were noticed", layout.engine);
    }
}

#[test]
fn a_damaged_value_stops_no_compaction_of_fjall_and_no_migration() {
    let home = tempfile::tempdir().unwrap();
    create(&separated(home.path()));
    damage_bytes(home.path(), is_blob_file, &value(2)[100..132]);
    let store = open(&separated(home.path())).unwrap();
    put(&*store, 0).unwrap();
    compact(&*store);
    assert_eq!(damaged_keys(&*store), [2]);
    drop(store);
    assert_eq!(damaged_keys(&*open(&small(Engine::Fjall, home.path())).unwrap()), [2]);
}

#[test]
fn rocksdb_empties_its_blob_files_after_the_setting_is_removed() {
    for engine in durable().filter(|engine| *engine == Engine::RocksDb) {
        let home = tempfile::tempdir().unwrap();
        create(&small(engine, home.path()));
        assert_eq!(blob_files(home.path()).len(), 1);
        let store = open(&Options { value_separation_bytes: 0, ..small(engine, home.path()) }).unwrap();
        delete(&*store, 1..VALUES);
        compact(&*store);
        assert_holds(&*store, 0..1);
        drop(store);
        assert_eq!(blob_files(home.path()).len(), 0);
    }
}

#[test]
fn rocksdb_moves_the_values_of_many_blob_files_in_several_steps() {
    for engine in durable().filter(|engine| *engine == Engine::RocksDb) {
        let home = tempfile::tempdir().unwrap();
        // One flush writes 144 MiB of values, and one SST file with their pointers.
        let options = Options { memtable_bytes: 256 << 20, ..small(engine, home.path()) };
        let store = open(&Options { reclaim_bytes_per_second: u64::MAX, ..options }).unwrap();
        fill(&*store, 0..9 * KEYS);
        compact(&*store);
        assert_holds(&*store, 0..9 * KEYS);
        drop(store);
        // Each step leaves one SST file. Those of the other tables are tiny.
        let tables = files(home.path()).into_iter().filter(|file| file.extension().is_some_and(|end| end == "sst"));
        assert_eq!(tables.filter(|file| file.metadata().unwrap().len() > 8 << 10).count(), 3);
    }
}
