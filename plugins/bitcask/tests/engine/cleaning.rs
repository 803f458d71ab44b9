//! What cleaning frees, and what it costs.

use crate::disk::Counts;
use crate::node::{Node, delete, put};
use mks_guest_sdk::Random;
use mks_guest_sdk::engine::{Change, Files as _};

const KEYS: u16 = 1_000;
const VALUE: [u8; 150] = [7; 150];
const LIVE_BYTES: usize = KEYS as usize * (2 + VALUE.len());

fn commit_keys(node: &mut Node, keys: impl Iterator<Item = u16>) {
    let keys: Vec<_> = keys.map(u16::to_be_bytes).collect();
    keys.chunks(10).for_each(|keys| node.commit(&Vec::from_iter(keys.iter().map(|key| put(key, &VALUE)))));
}

/// Fills a store, and overwrites its first `hot` keys with `rounds` times its size. Returns it with its largest size.
fn overwritten(hot: u16, rounds: u16) -> (Node, usize) {
    let (mut node, mut random, mut largest) = (Node::new(8 << 10), Random::new(1), 0);
    commit_keys(&mut node, 0..KEYS);
    node.disk.state().counts = Counts::default();
    for _ in 0..rounds * KEYS / 10 {
        commit_keys(&mut node, (0..10).map(|_| random.below(hot.into()) as u16));
        while node.maintain(8 << 10, false).unwrap() {
            largest = largest.max(node.disk.bytes());
        }
    }
    // A cleaner that took a live value for dead would still rescue it, but report its segment as damaged.
    assert_eq!(node.disk.state().warnings, [""; 0]);
    (node, largest)
}

#[test]
fn overwrites_reuse_files_within_bounded_space_and_without_blocking_syncs() {
    let (node, largest) = overwritten(KEYS, 8);
    let counts = node.disk.state().counts;
    assert!(largest < LIVE_BYTES * 5 / 2, "{largest}");
    assert!(counts.log_bytes_written < 8 * LIVE_BYTES * 2, "{counts:?}");
    assert!(counts.log_bytes_grown < counts.log_bytes_written / 5 && counts.blocking_syncs == 0, "{counts:?}");
}

#[test]
fn the_small_steps_of_cleaning_prefetch_each_byte_once() {
    let mut node = Node::new(1 << 20);
    for n in 0..600_u16 {
        node.commit(&[put(&(n % 400).to_be_bytes(), &[7; 2_000])]);
    }
    node.disk.state().counts = Counts::default();
    while node.maintain(8 << 10, true).unwrap() {}
    let Counts { bytes_prefetched, log_bytes_read, .. } = node.disk.state().counts;
    assert!((1 << 20..=log_bytes_read).contains(&bytes_prefetched), "{bytes_prefetched} of {log_bytes_read}");
}

#[test]
fn cold_data_is_seldom_copied_and_files_of_deletes_do_not_pile_up() {
    let (node, largest) = overwritten(20, 20);
    let counts = node.disk.state().counts;
    assert!(largest < LIVE_BYTES * 5 / 2, "{largest}");
    assert!(counts.log_bytes_written < 20 * LIVE_BYTES * 13 / 10, "{counts:?}");
    assert!((1..320).contains(&node.disk.named(".del").len()), "{:?}", node.disk.named(""));
}

#[test]
fn a_compaction_leaves_no_deleted_key_or_value_in_any_file() {
    let mut node = Node::new(1 << 10);
    for n in 0..300 {
        node.commit(&[put(format!("secret{}", n % 40).as_bytes(), &b"secret".repeat(20))]);
        node.settle(false);
    }
    node.commit(&[put(b"kept", b"1"), Change::DeleteRange { table: 0, start: b"s", end: b"t" }]);
    node.settle(true);
    for (name, bytes) in node.disk.image() {
        assert!(!bytes.windows(6).any(|part| part == b"secret"), "{name}");
    }
}

#[test]
fn an_idle_store_gives_up_its_spares() {
    let (mut node, _) = overwritten(KEYS, 1);
    node.commit(&[Change::DeleteRange { table: 0, start: &[0], end: &[3] }]);
    node.settle(false);
    assert!(!node.disk.named(".spare").is_empty());
    (0..301).for_each(|_| node.settle(false));
    assert!(node.disk.named(".spare").is_empty());
}

#[test]
fn a_view_keeps_its_own_segments_and_no_later_ones() {
    let mut node = Node::new(1 << 10);
    node.commit(&[put(b"key", &[1; 10_000])]);
    let (view, expected) = (node.engine.open_view(), node.contents());
    for n in 0..200 {
        node.commit(&[put(b"key", &[n; 100])]);
        node.settle(false);
    }
    assert!((10_000..16_000).contains(&node.disk.bytes()), "{}", node.disk.bytes());
    assert_eq!(node.close(view), expected);
    node.settle(false);
    assert!(node.disk.bytes() < 5_000, "{} bytes for one entry", node.disk.bytes());
    assert_eq!(node.restarted(|_| {}).unwrap().get(b"key"), Ok(Some(vec![199; 100])));
}

#[test]
fn cleaning_starts_earlier_if_the_disk_is_nearly_full() {
    let mut node = Node::new(8 << 10);
    commit_keys(&mut node, (0..KEYS).chain((0..KEYS).step_by(2)));
    node.settle(false);
    let (before, expected) = (node.disk.bytes(), node.contents());
    assert_eq!((node.maintain(0, true), node.disk.bytes()), (Ok(false), before), "no space for copies");
    node.settle(true);
    assert!(node.disk.bytes() < before - LIVE_BYTES * 2 / 5, "{before} and then {} bytes", node.disk.bytes());
    assert_eq!(node.contents(), expected);
}

#[test]
fn dead_segments_are_freed_without_space_for_copies() {
    let mut node = Node::new(8 << 10);
    commit_keys(&mut node, (0..KEYS).chain(0..KEYS));
    while node.maintain(0, true).unwrap() {}
    assert!(node.disk.bytes() < LIVE_BYTES * 5 / 4, "{}", node.disk.bytes());
}

#[test]
fn deleted_data_in_the_last_segment_is_reclaimed_without_further_writes() {
    let mut node = Node::new(1 << 20);
    (0..100).for_each(|n| node.commit(&[put(&[n], &[n; 1_000])]));
    (1..100).for_each(|n| node.commit(&[delete(&[n])]));
    node.settle(true);
    assert!(node.disk.bytes() < 1_100, "{} bytes for one entry", node.disk.bytes());
    assert_eq!(node.restarted(|_| {}).unwrap().contents(), [((0, vec![0]), Some(vec![0; 1_000]))].into());
}

#[test]
fn values_and_batches_that_exceed_the_buffers_are_written_copied_and_replayed() {
    let (mut node, long, key) = (Node::new(8 << 20), vec![1; 600 << 10], vec![2; 65_535]);
    let batch = [put(b"a", &long[..400 << 10]), put(&key, &long[..200 << 10]), put(b"c", &long), put(b"d", b"")];
    (0..2).for_each(|_| node.commit(&batch));
    node.settle(true);
    assert!(node.disk.bytes() < 1_300 << 10);
    let lengths = node.restarted(|_| {}).unwrap().contents().into_values().map(|value| value.unwrap().len() >> 10);
    assert_eq!(Vec::from_iter(lengths), [200, 400, 600, 0]);
}

#[test]
fn backpressure_rises_smoothly_without_cleaning() {
    let (mut node, mut pressure) = (Node::new(16 << 10), 0.0);
    for n in 0..70 {
        node.commit(&[put(b"key", &[n; 1_000])]);
        assert!((pressure..pressure + 0.05).contains(&node.engine.figures().pressure));
        pressure = node.engine.figures().pressure;
    }
    assert!(pressure > 1.0, "{pressure}");
    node.settle(false);
    assert_eq!(node.engine.figures().pressure, 0.0);
}

#[test]
fn a_large_range_delete_does_not_slow_writers_down() {
    let (mut node, _) = overwritten(KEYS, 1);
    node.commit(&[Change::DeleteRange { table: 0, start: &[0], end: &[3] }]);
    assert!(node.engine.figures().pressure < 0.01);
}

#[test]
fn a_missing_cleaned_segment_does_not_cause_data_loss() {
    let mut node = Node::new(1 << 10);
    node.commit(&[put(b"old", &[1; 100])]);
    let view = node.engine.open_view();
    (0..50).for_each(|n| node.commit(&[put(b"key", &[n; 100]), put(&[n], &[n; 10])]));
    let expected = node.contents();
    node.settle(true);
    node.disk.remove(&node.disk.named(".seg")[0]).unwrap();
    node.engine.close_view(view);
    node.settle(false);
    assert_eq!(node.restarted(|_| {}).unwrap().contents(), expected);
}
