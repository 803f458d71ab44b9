//! Tests that a snapshot contains only complete batches, also while the engine flushes and compacts.

use mks_logic::port::{Change, Durability, Table};
use mks_store::Options;
use std::thread;

#[test]
fn a_flush_never_exposes_a_partial_batch() {
    const KEYS: u32 = 2_000;
    let directory = tempfile::tempdir().unwrap();
    let options =
        Options { memtable_bytes: 1 << 20, ..crate::small(crate::durable().next().unwrap(), directory.path()) };
    let store = mks_store::open(&options).unwrap();
    let put = |key: u32, round: u8| Change::Put {
        table: Table::Records,
        key: key.to_be_bytes().to_vec().into(),
        value: vec![round; 200].into(),
    };
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            for round in 0..60 {
                store.apply((0..KEYS).map(|key| put(key, round)).collect(), Durability::Os).unwrap();
            }
        });
        while !writer.is_finished() {
            let view = store.snapshot();
            let round = |key: u32| view.get(Table::Records, &key.to_be_bytes()).unwrap().map(|value| value[0]);
            assert_eq!(round(0), round(KEYS - 1));
        }
    });
}
