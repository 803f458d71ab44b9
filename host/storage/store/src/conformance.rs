//! The conformance test suite for storage engines and adapters. It needs the feature `conformance`.
//!
//! A failed check panics with the violated claim. [`behaves`] needs only empty stores, which may be in memory.
//! [`survives_reopening`] opens one directory repeatedly.

use crate::engine::{KEY_BYTES_MAX, KEYS_END};
use bytes::Bytes;
use mks_logic::port::{Batch, Change, Durability, Read, Store, StoreError, Table};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::thread;

/// Number of random operation sequences that each store is tested with.
const HISTORIES: u32 = 24;

/// Size of a value that is large enough for an engine to store it in a blob file, outside the LSM tree.
const LARGE_BYTES: usize = 6_000;

/// The contents of a store: the value for each table and key.
pub type Contents = BTreeMap<(Table, Vec<u8>), Vec<u8>>;

/// Runs all checks that do not reopen a store. `empty` must return a new, empty store on each call.
///
/// # Panics
/// If the store fails a check.
pub fn behaves(empty: &dyn Fn() -> Arc<dyn Store>) {
    agrees_with_a_map(&*empty());
    scans_respect_order_bounds_and_break(&*empty());
    batches_are_atomic(&*empty());
    bad_keys_are_refused_and_leave_nothing(&*empty());
    concurrent_durable_writes_are_all_stored(&empty());
    large_values_can_be_overwritten_and_deleted(&*empty());
}

/// Checks that all writes survive closing and reopening. `open` must open the same, initially empty directory on each
/// call.
///
/// # Panics
/// If the store fails a check.
pub fn survives_reopening(open: &dyn Fn() -> Arc<dyn Store>) {
    let mut expected = Contents::new();
    for round in 0..4_u32 {
        let store = open();
        assert_eq!(contents(&*store), expected, "all writes are present after reopening, in round {round}");
        for n in 0..200_u32 {
            let value = vec![round as u8; (n as usize % 7) * 1_000];
            let mut batch = vec![put(Table::Records, &key(n * (round + 1) % 300), &value)];
            batch.push(put(Table::Log, &key(n), b"entry"));
            if n % 50 == 49 {
                batch.push(range(Table::Records, &key(n), &key(n + 60)));
                batch.push(range(Table::Log, &key(0), &key(n - 10)));
                batch.push(delete(Table::Records, &key(n + 70)));
            }
            apply_to_model(&mut expected, &batch);
            let durability = if n % 20 == 0 { Durability::Sync } else { Durability::Os };
            store.apply(batch, durability).expect("a good batch is applied");
        }
    }
    assert_eq!(contents(&*open()), expected, "all writes are present after the last reopening");
}

/// Reads all entries of all tables in `view`.
///
/// # Panics
/// If a read fails, or keys come out of order.
pub fn contents(view: &dyn Read) -> Contents {
    read_all(view).expect("the tables can be read")
}

/// Reads all entries of all tables in `view`, and returns a read error instead of panicking.
///
/// # Errors
/// If a scan fails.
///
/// # Panics
/// When keys come out of order.
pub fn read_all(view: &dyn Read) -> Result<Contents, StoreError> {
    let mut all = Contents::new();
    for table in Table::ALL {
        view.scan(table, &[], None, &mut |key, value| {
            let last = all.last_key_value().filter(|((of, _), _)| *of == table);
            assert!(last.is_none_or(|((_, last), _)| last.as_slice() < key), "a scan returns keys in ascending order");
            all.insert((table, key.to_vec()), value.to_vec());
            ControlFlow::Continue(())
        })?;
    }
    Ok(all)
}

/// Applies `batch` to the reference model `contents`.
pub fn apply_to_model(contents: &mut Contents, batch: &Batch) {
    for change in batch {
        match change {
            Change::Put { table, key, value } => {
                contents.insert((*table, key.to_vec()), value.to_vec());
            }
            Change::Delete { table, key } => {
                contents.remove(&(*table, key.to_vec()));
            }
            Change::DeleteRange { table, start, end } => {
                contents
                    .retain(|(of, key), _| of != table || key.as_slice() < &start[..] || key.as_slice() >= &end[..]);
            }
        }
    }
}

fn key(n: u32) -> Vec<u8> {
    format!("key-{n:05}").into_bytes()
}

fn put(table: Table, key: &[u8], value: &[u8]) -> Change {
    Change::Put { table, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) }
}

fn delete(table: Table, key: &[u8]) -> Change {
    Change::Delete { table, key: Bytes::copy_from_slice(key) }
}

fn range(table: Table, start: &[u8], end: &[u8]) -> Change {
    Change::DeleteRange { table, start: Bytes::copy_from_slice(start), end: Bytes::copy_from_slice(end) }
}

fn clear(store: &dyn Store) {
    let batch = Table::ALL.map(|table| range(table, &[0], &[0xff; 20])).to_vec();
    store.apply(batch, Durability::Os).expect("everything can be deleted");
}

/// One operation of a random test sequence.
#[derive(Clone, Debug)]
enum Step {
    Apply(Batch, Durability),
    Get(Table, Vec<u8>),
    Scan(Table, Vec<u8>, Option<Vec<u8>>),
    Snapshot,
}

fn any_table() -> impl Strategy<Value = Table> {
    select(Table::ALL.to_vec())
}

/// Generates short keys from a small alphabet, so that operations often hit the same key. The alphabet includes the
/// lowest and highest bytes.
fn any_key() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(select(vec![0_u8, 1, b'a', b'b', 0xfe, 0xff]), 1..4)
}

fn any_value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => proptest::collection::vec(any::<u8>(), 0..40),
        1 => any::<u8>().prop_map(|byte| vec![byte; LARGE_BYTES]),
    ]
}

fn any_change() -> impl Strategy<Value = Change> {
    prop_oneof![
        6 => (any_table(), any_key(), any_value()).prop_map(|(table, key, value)| put(table, &key, &value)),
        2 => (any_table(), any_key()).prop_map(|(table, key)| delete(table, &key)),
        1 => (any_table(), any_key(), any_key()).prop_map(|(table, start, end)| range(table, &start, &end)),
    ]
}

fn any_step() -> impl Strategy<Value = Step> {
    let durability = prop_oneof![9 => Just(Durability::Os), 1 => Just(Durability::Sync)];
    prop_oneof![
        6 => (proptest::collection::vec(any_change(), 0..12), durability)
            .prop_map(|(batch, how)| Step::Apply(batch, how)),
        3 => (any_table(), any_key()).prop_map(|(table, key)| Step::Get(table, key)),
        2 => (any_table(), any_key(), proptest::option::of(any_key()))
            .prop_map(|(table, start, end)| Step::Scan(table, start, end)),
        1 => Just(Step::Snapshot),
    ]
}

fn agrees_with_a_map(store: &dyn Store) {
    let config = Config { cases: HISTORIES, failure_persistence: None, ..Config::default() };
    let history = proptest::collection::vec(any_step(), 1..60);
    let outcome = TestRunner::new(config).run(&history, |steps| {
        clear(store);
        run_steps(store, &steps)
    });
    if let Err(e) = outcome {
        panic!("the store agrees with a map: {e}");
    }
}

fn run_steps(store: &dyn Store, steps: &[Step]) -> Result<(), TestCaseError> {
    let mut model = Contents::new();
    let mut frozen = Vec::new();
    for step in steps {
        match step {
            Step::Apply(batch, how) => {
                apply_to_model(&mut model, batch);
                store.apply(batch.clone(), *how).map_err(|e| TestCaseError::fail(e.to_string()))?;
            }
            Step::Get(table, key) => {
                let got = store.get(*table, key).map_err(|e| TestCaseError::fail(e.to_string()))?;
                prop_assert_eq!(got.as_deref(), model.get(&(*table, key.clone())).map(Vec::as_slice));
            }
            Step::Scan(table, start, end) => {
                let mut got = Contents::new();
                let mut visit = |key: &[u8], value: &[u8]| {
                    got.insert((*table, key.to_vec()), value.to_vec());
                    ControlFlow::Continue(())
                };
                let scanned = store.scan(*table, start, end.as_deref(), &mut visit);
                scanned.map_err(|e| TestCaseError::fail(e.to_string()))?;
                let inside = |key: &Vec<u8>| key >= start && end.as_ref().is_none_or(|end| key < end);
                let mut want = model.clone();
                want.retain(|(of, key), _| of == table && inside(key));
                prop_assert_eq!(&got, &want);
                let mut back = Vec::new();
                let mut visit = |key: &[u8], value: &[u8]| {
                    back.push(((*table, key.to_vec()), value.to_vec()));
                    ControlFlow::Continue(())
                };
                let scanned = store.scan_back(*table, start, end.as_deref(), &mut visit);
                scanned.map_err(|e| TestCaseError::fail(e.to_string()))?;
                prop_assert!(want.into_iter().rev().eq(back), "a reverse scan returns the same entries in reverse");
            }
            Step::Snapshot => frozen.push((store.snapshot(), model.clone())),
        }
    }
    prop_assert_eq!(contents(store), model);
    for (view, model) in frozen {
        prop_assert_eq!(contents(&*view), model, "a snapshot stays as it was");
    }
    Ok(())
}

fn scans_respect_order_bounds_and_break(store: &dyn Store) {
    let batch = (0..100).rev().map(|n| put(Table::Records, &key(n), &key(n))).collect();
    store.apply(batch, Durability::Os).expect("a good batch is applied");
    let scan = |start: &[u8], end: Option<&[u8]>, limit: usize| {
        let mut seen = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            seen.push(key.to_vec());
            if seen.len() == limit { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        };
        store.scan(Table::Records, start, end, &mut visit).expect("a scan works");
        seen
    };
    let keys = |from, to| (from..to).map(key).collect::<Vec<_>>();
    assert_eq!(scan(&key(10), Some(&key(20)), usize::MAX), keys(10, 20), "the start is inclusive, the end exclusive");
    assert_eq!(scan(&key(95), None, usize::MAX), keys(95, 100), "without an end, a scan reads the rest of the table");
    assert_eq!(scan(b"", None, 7), keys(0, 7), "`Break` ends the scan");
    assert_eq!(scan(&key(20), Some(&key(10)), usize::MAX), keys(0, 0), "an inverted range is empty");
    store
        .scan(Table::Records, b"", None, &mut |key, _| {
            store.apply(vec![delete(Table::Records, key)], Durability::Os).expect("a visitor may write");
            ControlFlow::Continue(())
        })
        .expect("a scan continues while its table changes");
    assert_eq!(scan(b"", None, usize::MAX), keys(0, 0), "the visitor saw every key once");
}

fn batches_are_atomic(store: &dyn Store) {
    const BATCHES: u32 = 300;
    let pair = |n: u32| vec![put(Table::Records, b"a", &n.to_le_bytes()), put(Table::Meta, b"z", &n.to_le_bytes())];
    store.apply(pair(0), Durability::Os).expect("a good batch is applied");
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for n in 1..BATCHES {
                store.apply(pair(n), Durability::Os).expect("a good batch is applied");
            }
        });
        while !writer.is_finished() {
            let view = store.snapshot();
            let [a, z] = [(Table::Records, b"a"), (Table::Meta, b"z")].map(|(table, key)| view.get(table, key));
            assert_eq!(a.expect("a get works"), z.expect("a get works"), "half of a batch was visible");
        }
    });
}

fn bad_keys_are_refused_and_leave_nothing(store: &dyn Store) {
    let long = vec![b'k'; KEY_BYTES_MAX + 1];
    for bad in [&b""[..], &long, KEYS_END] {
        let batch = vec![put(Table::Records, b"good", b"value"), put(Table::Records, bad, b"value")];
        let answer = store.apply(batch, Durability::Os);
        assert!(matches!(answer, Err(StoreError::Io(_))), "a key of {} bytes got {answer:?}", bad.len());
        assert_eq!(store.get(Table::Records, bad), Ok(None));
    }
    assert_eq!(contents(store), Contents::new(), "a refused batch leaves nothing");
    let longest = &long[..KEY_BYTES_MAX];
    store.apply(vec![put(Table::Records, longest, b"value")], Durability::Os).expect("the longest key fits");
    assert_eq!(store.get(Table::Records, longest), Ok(Some(Bytes::from_static(b"value"))));
}

fn concurrent_durable_writes_are_all_stored(store: &Arc<dyn Store>) {
    const WRITERS: u32 = 8;
    const BATCHES: u32 = 12;
    thread::scope(|scope| {
        for writer in 0..WRITERS {
            scope.spawn(move || {
                for n in 0..BATCHES {
                    let batch = vec![put(Table::Records, &key(writer * BATCHES + n), b"value")];
                    store.apply(batch, Durability::Sync).expect("a good batch is applied");
                }
            });
        }
    });
    assert_eq!(contents(&**store).len() as u32, WRITERS * BATCHES);
    let stats = store.stats();
    assert_eq!(stats.batches, u64::from(WRITERS * BATCHES), "every batch is counted");
    assert!(stats.fsyncs <= stats.batches, "no batch costs two fsyncs: {stats:?}");
    store.apply(Batch::new(), Durability::Sync).expect("an empty batch is a barrier");
    assert_eq!(store.stats().batches, stats.batches, "an empty batch is not counted");
}

fn large_values_can_be_overwritten_and_deleted(store: &dyn Store) {
    const MEBIBYTE: usize = 1 << 20;
    let value = |n: u32| vec![n as u8; MEBIBYTE + n as usize];
    for n in 0..6 {
        let batch = vec![put(Table::Records, &key(n % 3), &value(n)), put(Table::Log, &key(n), &value(n)[..100])];
        store.apply(batch, Durability::Os).expect("a large value fits");
    }
    for n in 3..6 {
        let got = store.get(Table::Records, &key(n % 3)).expect("a get works");
        assert_eq!(got.map(|value| value.len()), Some(MEBIBYTE + n as usize), "the last value of a key is read");
    }
    store.apply(vec![delete(Table::Records, &key(0))], Durability::Sync).expect("a good batch is applied");
    assert_eq!(store.get(Table::Records, &key(0)), Ok(None), "a deleted value is gone");
}
