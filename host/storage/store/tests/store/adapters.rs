//! Tests a store with adapters, using a minimal mock adapter. The store must pass the conformance suite and send all
//! user data through the adapters. It must lose nothing when an adapter fails or the chain changes.

use crate::damage::copy;
use crate::{durable, small};
use bytes::Bytes;
use mks_logic::port::{
    Adapt, AdaptError, Change, Durability, Read, Rows, Store, StoreError, Table, UNREADABLE, Unpacked,
};
use mks_logic::replica::scrub::QUARANTINE;
use mks_store::conformance::{self, contents};
use mks_store::{Adapters, Engine, OpenError, Stack, open, open_with_progress, stack_of};
use std::cell::RefCell;
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// A mock storage adapter that XORs each value with `mask`. It stores the mask and a checksum with the value, to detect
/// a wrong mask or corruption.
#[derive(Default)]
struct Mask {
    form: String,
    mask: u8,
    fault: AtomicU8,
    calls: AtomicUsize,
    /// The highest number of values, and the highest number of bytes, that the mock adapter has received in one call.
    largest: Mutex<(usize, usize)>,
}

/// Faults that a test can inject into the mock adapter: every call fails, or decoded values get an extra byte.
const FAILS: u8 = 1;
const LENGTHENS: u8 = 2;

impl Mask {
    fn new(mask: u8) -> Arc<Self> {
        Arc::new(Self { form: format!("mask/{mask}"), mask, ..Self::default() })
    }

    fn each(&self, rows: &mut Rows, mut row: impl FnMut(&[u8], &[u8]) -> Vec<u8>) -> Result<(), AdaptError> {
        self.calls.fetch_add(1, Relaxed);
        let mut largest = self.largest.lock().unwrap();
        *largest = (largest.0.max(rows.len()), largest.1.max(rows.values.len()));
        if self.fault.load(Relaxed) == FAILS {
            return Err(AdaptError { adapter: "mask".into(), reason: "injected".into() });
        }
        let mut names = Vec::new();
        let mut start = 0;
        for end in &rows.name_ends {
            names.push(rows.names[start..*end as usize].to_vec());
            start = *end as usize;
        }
        let mut out = Rows { names: rows.names.clone(), name_ends: rows.name_ends.clone(), ..Rows::default() };
        for (name, value) in names.iter().zip(rows.iter()) {
            out.values.extend(row(name, value));
            out.ends.push(out.values.len() as u32);
        }
        *rows = out;
        Ok(())
    }
}

fn checksum(bytes: &[u8]) -> u8 {
    bytes.iter().fold(7, |sum, byte| sum.rotate_left(3) ^ byte)
}

impl Adapt for Mask {
    fn form(&self) -> &str {
        &self.form
    }

    fn pack(&self, rows: &mut Rows) -> Result<(), AdaptError> {
        self.each(rows, |name, value| {
            let mut packed = vec![self.mask];
            packed.extend(value.iter().map(|byte| byte ^ self.mask));
            packed.push(checksum(name) ^ checksum(value));
            packed
        })
    }

    fn unpack(&self, rows: &mut Rows) -> Result<Vec<Unpacked>, AdaptError> {
        let mut outcomes = Vec::new();
        self.each(rows, |name, packed| {
            let [mask, middle @ .., check] = packed else {
                outcomes.push(Unpacked::Damaged);
                return Vec::new();
            };
            let mut value: Vec<u8> = middle.iter().map(|byte| byte ^ self.mask).collect();
            outcomes.push(match (*mask == self.mask, checksum(name) ^ checksum(&value) == *check) {
                (false, _) => Unpacked::Foreign,
                (true, false) => Unpacked::Damaged,
                (true, true) => Unpacked::Intact,
            });
            if self.fault.load(Relaxed) == LENGTHENS {
                value.push(0);
            }
            if outcomes.last() == Some(&Unpacked::Intact) { value } else { Vec::new() }
        })?;
        Ok(outcomes)
    }
}

fn behind(chain: &[&Arc<Mask>]) -> Adapters {
    let chain = chain.iter().map(|mask| Arc::clone(mask) as Arc<dyn Adapt>).collect();
    Adapters { chain, earlier: Vec::new() }
}

fn opened(engine: Engine, directory: &Path, adapters: &Adapters) -> Arc<dyn Store> {
    open_with_progress(&small(engine, directory), adapters, &mut |_| true).unwrap()
}

fn put(table: Table, key: &'static str, value: impl Into<Bytes>) -> Change {
    Change::Put { table, key: key.into(), value: value.into() }
}

fn pairs(read: &dyn Read, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut all = Vec::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        all.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    read.scan(table, &[], None, &mut visit).unwrap();
    all
}

#[test]
fn every_engine_passes_the_conformance_suite_with_adapters() {
    for engine in durable().chain([Engine::Memory]) {
        let directories = RefCell::new(Vec::new());
        conformance::behaves(&|| {
            let directory = tempfile::tempdir().unwrap();
            let store = opened(engine, directory.path(), &behind(&[&Mask::new(3), &Mask::new(5)]));
            directories.borrow_mut().push(directory);
            store
        });
    }
}

#[test]
fn every_durable_engine_survives_reopening_behind_adapters() {
    for engine in durable() {
        let directory = tempfile::tempdir().unwrap();
        let adapters = behind(&[&Mask::new(3), &Mask::new(5)]);
        conformance::survives_reopening(&|| opened(engine, directory.path(), &adapters));
    }
}

#[test]
fn only_user_data_passes_through_the_adapters() {
    let mask = Mask::new(0x55);
    let store = opened(Engine::Memory, Path::new("nowhere"), &behind(&[&mask]));
    for (table, key, passes) in [
        (Table::Records, "a", true),
        (Table::Hints, "a", true),
        (Table::Log, "a", false),
        (Table::Meta, "a", false),
        (Table::Digests, "a", false),
    ] {
        let before = mask.calls.load(Relaxed);
        store.apply(vec![put(table, key, "value")], Durability::Os).unwrap();
        assert_eq!(store.get(table, key.as_bytes()).unwrap().as_deref(), Some(&b"value"[..]));
        assert_eq!(pairs(&*store, table), [(key.into(), b"value".to_vec())]);
        assert_eq!(mask.calls.load(Relaxed) > before, passes, "{table:?}");
    }
    // Quarantined records are user data, so they must pass through the adapters even though they are in the digests
    // table.
    let kept = Bytes::from([QUARANTINE, b"a"].concat());
    let before = mask.calls.load(Relaxed);
    let put_kept = Change::Put { table: Table::Digests, key: kept.clone(), value: "x".into() };
    store.apply(vec![put_kept], Durability::Os).unwrap();
    assert_eq!(mask.calls.load(Relaxed), before + 1);
    assert_eq!(pairs(&*store, Table::Digests), [(b"a".to_vec(), b"value".to_vec()), (kept.to_vec(), b"x".to_vec())]);
}

#[test]
fn a_batch_takes_one_adapter_call_and_so_does_each_page_of_a_scan() {
    let mask = Mask::new(1);
    let store = opened(Engine::Memory, Path::new("nowhere"), &behind(&[&mask]));
    let key = |n: u32| Bytes::from(n.to_be_bytes().to_vec());
    let batch = (0..400).map(|n| Change::Put { table: Table::Records, key: key(n), value: key(n) });
    store.apply(batch.collect(), Durability::Os).unwrap();
    assert_eq!((mask.calls.load(Relaxed), mask.largest.lock().unwrap().0), (1, 400));
    assert_eq!(pairs(&*store, Table::Records).len(), 400);
    // Expect six calls to the mock encoder: one to write the 400 values, and five to scan them. The scan decodes
    // batches of 16, 32, 64 and 128 values, and then the remaining 160.
    assert_eq!(mask.calls.load(Relaxed), 6);
}

#[test]
fn long_values_are_split_so_that_no_adapter_call_is_large() {
    const MEBIBYTE: usize = 1 << 20;
    for engine in durable().chain([Engine::Memory]) {
        let directory = tempfile::tempdir().unwrap();
        let mask = Mask::new(9);
        let store = opened(engine, directory.path(), &behind(&[&mask]));
        let lengths = [0, 1, MEBIBYTE - 1, MEBIBYTE, MEBIBYTE + 1, 3 * MEBIBYTE, 5 * MEBIBYTE / 2];
        let value = |n: usize| Bytes::from((0..lengths[n]).map(|i| (i * 31 + n) as u8).collect::<Vec<u8>>());
        let key = |n: usize| Bytes::from(vec![n as u8 + 1]);
        let batch = (0..lengths.len()).map(|n| Change::Put { table: Table::Records, key: key(n), value: value(n) });
        store.apply(batch.collect(), Durability::Sync).unwrap();
        for (n, bytes) in lengths.iter().enumerate() {
            assert_eq!(store.get(Table::Records, &key(n)).unwrap(), Some(value(n)), "{bytes} bytes");
        }
        let found = pairs(&*store, Table::Records);
        assert_eq!(found.iter().map(|(_, value)| value.len()).collect::<Vec<_>>(), lengths);
        assert!(mask.largest.lock().unwrap().1 < MEBIBYTE + 100);
    }
}

#[test]
fn a_failing_adapter_rejects_the_batch_and_changes_nothing() {
    for engine in durable().chain([Engine::Memory]) {
        let directory = tempfile::tempdir().unwrap();
        let (first, second) = (Mask::new(1), Mask::new(2));
        let store = opened(engine, directory.path(), &behind(&[&first, &second]));
        store.apply(vec![put(Table::Records, "a", "before")], Durability::Os).unwrap();
        for broken in [&first, &second] {
            broken.fault.store(FAILS, Relaxed);
            let batch = vec![put(Table::Meta, "m", "half"), put(Table::Records, "a", "after")];
            let refused = store.apply(batch, Durability::Sync).unwrap_err();
            assert!(matches!(&refused, StoreError::Io(why) if why.contains("mask failed: injected")), "{refused}");
            assert!(matches!(store.get(Table::Records, b"a"), Err(StoreError::Io(_))));
            let scanned = store.scan(Table::Records, &[], None, &mut |_, _| ControlFlow::Continue(()));
            assert!(matches!(scanned, Err(StoreError::Io(_))));
            store.apply(vec![put(Table::Log, "l", "needs no adapter")], Durability::Sync).unwrap();
            broken.fault.store(0, Relaxed);
        }
        assert_eq!(store.get(Table::Records, b"a").unwrap().as_deref(), Some(&b"before"[..]));
        assert_eq!(store.get(Table::Meta, b"m"), Ok(None), "nothing of the batch was written");
    }
}

#[test]
fn a_corrupt_value_is_marked_unreadable_and_affects_no_other_value() {
    for engine in durable() {
        let directory = tempfile::tempdir().unwrap();
        let mask = Mask::new(1);
        let adapters = behind(&[&mask]);
        let store = opened(engine, directory.path(), &adapters);
        let batch = ["a", "b", "c"].map(|key| put(Table::Records, key, key)).to_vec();
        store.apply(batch, Durability::Sync).unwrap();
        drop(store);
        // Corrupt two records directly in the engine. Overwrite the value of key `a` with garbage, and that of key `b`
        // with the stored value of key `c`.
        without_adapters(directory.path(), |store| {
            let c = store.get(Table::Records, b"c").unwrap().unwrap();
            let batch = vec![put(Table::Records, "b", c), put(Table::Records, "a", "\u{1}")];
            store.apply(batch, Durability::Sync).unwrap();
        });
        let store = opened(engine, directory.path(), &adapters);
        let found = pairs(&*store, Table::Records);
        assert_eq!((found[0].1[0], found[1].1[0], &found[2].1[..]), (UNREADABLE, UNREADABLE, &b"c"[..]));
        assert_eq!(store.get(Table::Records, b"b").unwrap().unwrap()[0], UNREADABLE);
        assert_eq!(&store.get(Table::Records, b"a").unwrap().unwrap()[..], [UNREADABLE, 1], "its bytes are kept");
        // Make the mock decoder return a value of the wrong length. The store must report that value as unreadable.
        mask.fault.store(LENGTHENS, Relaxed);
        assert_eq!(store.get(Table::Records, b"c").unwrap().unwrap()[0], UNREADABLE);
    }
}

/// Opens the store with its adapters bypassed, and runs `work` on it. To allow that, this temporarily removes the
/// adapters from the file that describes the store's format.
fn without_adapters(directory: &Path, work: impl FnOnce(&dyn Store)) {
    let marker = directory.join("live/marker");
    let text = fs::read_to_string(&marker).unwrap();
    let engine = stack_of(directory).unwrap().unwrap().engine;
    let plain: String = text.split_inclusive('\n').skip(1).filter(|line| !line.starts_with("adapter_")).collect();
    fs::write(&marker, plain.replace("format = 2", "format = 1")).unwrap();
    fs::remove_file(marker.with_extension("copy")).unwrap();
    let store = open(&small(engine, directory)).unwrap();
    work(&*store);
    drop(store);
    fs::write(&marker, text).unwrap();
}

#[test]
fn a_value_with_a_foreign_adapter_key_is_corrupt_and_does_not_stop_a_scan() {
    for engine in durable() {
        let directory = tempfile::tempdir().unwrap();
        let adapters = behind(&[&Mask::new(1)]);
        let store = opened(engine, directory.path(), &adapters);
        let batch = ["a", "b", "c"].map(|key| put(Table::Records, key, key)).to_vec();
        store.apply(batch, Durability::Sync).unwrap();
        drop(store);
        // Simulate a corrupt encryption key id. The mock cipher's key id is the third stored byte, after the format and
        // the length.
        let mut flipped = Vec::new();
        without_adapters(directory.path(), |store| {
            flipped = store.get(Table::Records, b"b").unwrap().unwrap().to_vec();
            flipped[2] ^= 2;
            store.apply(vec![put(Table::Records, "b", flipped.clone())], Durability::Sync).unwrap();
        });
        let store = opened(engine, directory.path(), &adapters);
        let kept = [&[UNREADABLE][..], &flipped].concat();
        let value = |key: &[u8], value: &[u8]| (key.to_vec(), value.to_vec());
        let expected = [value(b"a", b"a"), value(b"b", &kept), value(b"c", b"c")];
        assert_eq!(pairs(&*store, Table::Records), expected);
        assert_eq!(store.get(Table::Records, b"b").unwrap().as_deref(), Some(&kept[..]), "its bytes are kept");
        store.apply(vec![put(Table::Records, "b", "again")], Durability::Sync).unwrap();
        assert_eq!(store.get(Table::Records, b"b").unwrap().as_deref(), Some(&b"again"[..]));
    }
}

#[test]
fn changing_the_adapter_chain_migrates_the_store_in_both_directions() {
    for engine in durable() {
        let directory = tempfile::tempdir().unwrap();
        let store = open(&small(engine, directory.path())).unwrap();
        let batch = Table::ALL.map(|table| put(table, "key", "a value that can be looked for")).to_vec();
        store.apply(batch, Durability::Sync).unwrap();
        let before = contents(&*store);
        drop(store);
        let (one, two) = (Mask::new(1), Mask::new(2));
        let stacks = [(vec![&one], vec![]), (vec![&two, &one], vec![]), (vec![&two], vec![&one]), (vec![], vec![&two])];
        for (chain, earlier) in &stacks {
            let adapters = Adapters { earlier: behind(earlier).chain, ..behind(chain) };
            let mut progress = None;
            let options = small(engine, directory.path());
            let store = open_with_progress(&options, &adapters, &mut |swapping| {
                progress.replace(swapping).is_none_or(|_| true)
            });
            assert_eq!(contents(&*store.unwrap()), before);
            let forms: Box<[String]> = chain.iter().map(|mask| mask.form.clone()).collect();
            assert_eq!(progress.expect("a copy").to, Stack { engine, value_separation_bytes: 0, forms: forms.clone() });
            assert_eq!(stack_of(directory.path()).unwrap(), Some(Stack { engine, value_separation_bytes: 0, forms }));
            // Reopening the store with the same adapters does not migrate it.
            let mut copied = false;
            let again = open_with_progress(&options, &adapters, &mut |_| {
                copied = true;
                true
            });
            assert_eq!((contents(&*again.unwrap()), copied), (before.clone(), false));
        }
    }
}

/// A migration crashes just before it opens the new store. The store must still open with the old adapters, the new
/// ones, or a third set.
#[test]
fn any_of_three_chains_opens_a_store_after_a_crash_between_migrations() {
    for engine in durable() {
        let stores = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let (one, two) = (Mask::new(1), Mask::new(2));
        let after_one = Adapters { earlier: behind(&[&one]).chain, ..behind(&[&two]) };
        let chains = [Adapters::default(), behind(&[&one]), after_one];
        let store = opened(engine, stores[0].path(), &chains[0]);
        store.apply(vec![put(Table::Records, "a", "value")], Durability::Sync).unwrap();
        let before = contents(&*store);
        drop(store);
        copy(stores[0].path(), stores[1].path());
        drop(opened(engine, stores[1].path(), &chains[1]));
        copy(stores[1].path(), stores[2].path());
        drop(opened(engine, stores[2].path(), &chains[2]));
        // A crashed migration leaves two stores: `replaced/` (old) and `live/` (new). An older release may leave a
        // third in `building/`.
        for left in [&["replaced", "live"][..], &["replaced", "live", "building"][..]] {
            for chain in &chains {
                let crashed = tempfile::tempdir().unwrap();
                for (store, name) in stores.iter().zip(left) {
                    copy(&store.path().join("live"), &crashed.path().join(name));
                }
                assert_eq!(contents(&*opened(engine, crashed.path(), chain)), before, "{left:?}, {chain:?}");
                let names = ["replaced", "building"].map(|name| crashed.path().join(name).exists());
                assert_eq!(names, [false; 2], "{left:?}, {chain:?}");
            }
        }
    }
}

#[test]
fn a_chain_that_cannot_read_the_store_is_rejected_with_advice() {
    let directory = tempfile::tempdir().unwrap();
    let written = behind(&[&Mask::new(1), &Mask::new(2)]);
    let store = opened(Engine::Fjall, directory.path(), &written);
    store.apply(vec![put(Table::Records, "a", "value")], Durability::Sync).unwrap();
    drop(store);
    for adapters in [Adapters::default(), behind(&[&Mask::new(1)]), behind(&[&Mask::new(1), &Mask::new(3)])] {
        let refused =
            open_with_progress(&small(Engine::Fjall, directory.path()), &adapters, &mut |_| true).err().unwrap();
        assert!(matches!(&refused, OpenError::NoReader { .. }), "{refused}");
        let text = refused.to_string();
        assert!(text.contains("mask/1, mask/2") && text.contains("storage.previous_adapters"), "{text}");
    }
    assert_eq!(
        opened(Engine::Fjall, directory.path(), &written).get(Table::Records, b"a").unwrap().as_deref(),
        Some(&b"value"[..])
    );
}
