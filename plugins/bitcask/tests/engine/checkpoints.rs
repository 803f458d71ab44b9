//! A checkpoint saves time, and never decides what a store holds.

use crate::node::{Node, delete, put};
use mks_guest_sdk::Random;
use mks_guest_sdk::engine::{Change, Files as _};

fn filled(keys: u16, byte: u8) -> Node {
    let mut node = Node::new(4 << 10);
    for n in 0..keys {
        node.commit(&[put(&n.to_be_bytes(), &[byte; 100])]);
        node.settle(false);
    }
    node
}

#[test]
fn a_start_reads_only_the_end_of_the_log() {
    let mut node = filled(2_000, 1);
    let mut restarted = node.restarted(|_| {}).unwrap();
    let read = restarted.disk.state().counts.log_bytes_read;
    assert!(read < node.disk.bytes() / 8, "{read}");
    assert_eq!(restarted.contents(), node.contents());
}

#[test]
fn a_checkpoint_is_exact_although_leaves_split_and_merge_between_its_slices() {
    let (mut node, mut random) = (filled(600, 1), Random::new(1));
    for _ in 0..150 {
        let [start, first] = [(); 2].map(|()| random.below(600) as u16);
        let (start, end) = (start.to_be_bytes(), (start + 40).to_be_bytes());
        let keys: Vec<_> = (first..first + 40).map(u16::to_be_bytes).collect();
        node.commit(&[Change::DeleteRange { table: 0, start: &start, end: &end }]);
        node.commit(&Vec::from_iter(keys.iter().map(|key| put(key, &start))));
        let was_writing = node.disk.length("checkpoint.new").is_ok();
        (0..2).for_each(|_| _ = node.maintain(500, false).unwrap());
        if was_writing && node.disk.length("checkpoint.new").is_err() {
            let mut restarted = node.restarted(|_| {}).unwrap();
            assert_eq!(restarted.contents(), node.contents());
            assert_eq!(restarted.disk.state().warnings, [""; 0]);
        }
    }
}

#[test]
fn a_damaged_or_foreign_checkpoint_costs_no_data_and_is_replaced() {
    let mut node = filled(100, 1);
    node.commit(&[delete(&[0, 1])]);
    let (intact, expected) = (node.disk.image()["checkpoint"].clone(), node.contents());
    let mut wrong = Vec::from([filled(100, 2), filled(200, 1)].map(|other| other.disk.image()["checkpoint"].clone()));
    for at in (0..50).chain((50..intact.len()).rev().step_by(61)) {
        wrong.push(intact[..at].to_vec());
        wrong.push([&intact[..at], &[!intact[at]], &intact[at + 1..]].concat());
    }
    for bytes in wrong {
        let mut restarted = node.restarted(|disk| disk.damage("checkpoint", |file| *file = bytes)).unwrap();
        assert_eq!(restarted.contents(), expected);
        assert!(restarted.disk.state().warnings[0].contains("the whole log is read"));
        assert!(restarted.disk.length("checkpoint").is_err());
        restarted.settle(false);
        assert!(restarted.disk.length("checkpoint").is_ok());
    }
}

#[test]
fn an_old_checkpoint_brings_no_deleted_key_back() {
    let mut node = filled(100, 1);
    let mut image = node.disk.image();
    let old = image.remove_entry("checkpoint").unwrap();
    for n in (0..100).rev() {
        node.commit(&[delete(&[0, n]), put(b"hot", &[n; 500])]);
        node.settle(false);
        image = node.disk.image();
        image.extend([old.clone()]);
        assert_eq!(Node::open(&crate::disk::Disk::of(image), 4 << 10).unwrap().contents(), node.contents());
    }
}

#[test]
fn writers_are_slowed_down_before_the_replay_grows_long() {
    let mut node = Node::new(4 << 10);
    (0..200).for_each(|n| node.write(&[put(&[n], b"")]).unwrap());
    assert!(node.engine.figures().pressure >= 1.0);
    node.settle(false);
    assert_eq!(node.engine.figures().pressure, 0.0);
}
