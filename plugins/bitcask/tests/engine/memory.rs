//! An engine at the limit of its memory.

use crate::disk::Disk;
use crate::node::{Node, delete, put};
use mks_guest_sdk::Random;
use mks_guest_sdk::engine::{Change, Failure, Files as _, Range};
use mks_guest_sdk::testing::Opened;
use mks_plugin_bitcask::Bitcask;

const MEMORY: u64 = 256 << 10;
const SEGMENT: u32 = 4 << 10;

fn key(n: u64) -> Vec<u8> {
    Random::new(n).bits().to_le_bytes().repeat(4)
}

fn note(table: u8, key: &[u8]) -> Change<'_> {
    Change::Put { table, key, value: b"" }
}

/// Returns how many writes succeed before the engine is full.
fn until_full(mut write: impl FnMut(&[u8]) -> Result<(), Failure>) -> u64 {
    let (count, failure) = (0..100_000).find_map(|n| Some((n, write(&key(n)).err()?))).unwrap();
    assert!(matches!(&failure, Failure::Full(why) if why.contains("more memory")), "{failure:?}");
    count
}

fn full() -> (Node, u64) {
    let mut node = Node::with_memory(&Disk::default(), SEGMENT, MEMORY).unwrap();
    let keys = until_full(|key| node.write(&[put(key, b"1")]));
    node.settle(false);
    (node, keys)
}

#[test]
fn a_full_index_refuses_records_first_and_purges_never() {
    let (mut node, keys) = full();
    let memory = node.engine.memory();
    assert!(memory.used_bytes.abs_diff(memory.limit_bytes) < 500, "{memory:?}");
    assert_eq!(until_full(|key| node.write(&[note(3, key)])), 0, "hints");
    let tombstones = until_full(|key| node.write(&[put(key, b"deleted"), note(4, key)]));
    assert!(tombstones > keys / 8, "{tombstones} of {keys}");
    assert!(until_full(|key| node.write(&[note(1, key)])) > keys / 16, "the epoch log");
    node.commit(&[put(&key(0), b"overwritten")]);
    for key in (0..tombstones).map(key) {
        node.commit(&[delete(&key), Change::Delete { table: 4, key: &key }, note(4, &[key[0] % 4])]);
    }
    node.commit(&[put(b"new", b"1")]);
}

#[test]
fn a_full_engine_cleans_and_restarts_with_and_without_its_checkpoint() {
    let (mut node, keys) = full();
    until_full(|key| node.write(&[note(1, key)]));
    (0..keys).step_by(2).for_each(|n| node.commit(&[put(&key(n), b"2")]));
    node.settle(true);
    let expected = node.contents();
    assert_eq!(Node::with_memory(&node.disk, SEGMENT, MEMORY).unwrap().contents(), expected);
    node.disk.remove("checkpoint").unwrap();
    assert_eq!(Node::with_memory(&node.disk, SEGMENT, MEMORY).unwrap().contents(), expected);
}

#[test]
fn a_start_with_too_little_memory_says_so_and_changes_nothing() {
    let (node, _) = full();
    let before = node.disk.image();
    let refused = Node::with_memory(&node.disk, SEGMENT, MEMORY / 2);
    assert!(matches!(refused, Err(Failure::Full(why)) if why.contains("as much memory as it had before")));
    assert!(node.disk.image() == before);
}

#[test]
fn the_oldest_view_expires_before_its_copies_exhaust_the_memory() {
    let (mut node, keys) = full();
    let old = node.engine.open_view();
    for n in 0..keys / 10 {
        let young = node.engine.open_view();
        node.commit(&[put(&key(n), b"2")]);
        assert_eq!(node.engine.get(Some(young), 0, &key(n)), Ok(Some(b"1".to_vec())));
        node.engine.close_view(young);
    }
    assert!(matches!(node.engine.get(Some(old), 0, &key(0)), Err(Failure::Refused(_))));
    assert_eq!(node.engine.locate(Some(old), 0, &key(0)).unwrap().file, "");
    assert!(node.engine.locate_range(old, Range { table: 0, start: &[], end: None }, false, 1).is_err());
}

#[test]
fn the_option_index_only_lowers_the_limit() {
    let limit = |size| Opened::<Bitcask>::open(&Default::default(), &[("index", size)]).unwrap().memory().limit_bytes;
    assert_eq!((limit("64 KiB"), limit("4 GiB")), (64 << 10, 120 << 20));
}
