//! Damage costs the values that it hits. It never brings back older ones, and never stops cleaning.

use crate::disk::Disk;
use crate::node::{Contents, Node, delete, put};
use mks_guest_sdk::engine::{Change, Failure, Files as _};

/// Returns the number of damaged values. Asserts that all else is as expected.
#[track_caller]
fn damaged(node: &mut Node, expected: &Contents) -> usize {
    let found = node.contents();
    assert!(found.keys().eq(expected.keys()));
    assert!(found.iter().all(|(key, value)| value.is_none() || *value == expected[key]));
    found.values().filter(|value| value.is_none()).count()
}

/// Returns a store of several segments without a checkpoint. Its later entries overwrite and delete earlier ones.
fn filled(disk: &Disk) -> Node {
    let mut node = Node::open(disk, 1 << 10).unwrap();
    for n in 0..40 {
        node.commit(&[put(&[n], &[n + 1; 100]), put(b"hot", &[n; 20]), delete(&[n / 8])]);
    }
    node
}

/// Overwrites one key until the cleaner has removed `file`.
fn clean_away(node: &mut Node, file: &str) {
    let is_gone = (0..2_000).any(|_| {
        node.commit(&[put(b"churn", &[1; 500]), delete(b"churn")]);
        node.settle(true);
        node.disk.length(file).is_err()
    });
    assert!(is_gone, "{file} stays");
}

#[test]
fn any_damaged_byte_costs_at_most_its_own_value() {
    let mut node = Node::new(1 << 10);
    node.commit(&[put(b"a", b"old"), put(b"b", b"old"), put(b"c", b"old")]);
    node.commit(&[put(b"a", b"new"), delete(b"b"), Change::DeleteRange { table: 0, start: b"c", end: b"d" }]);
    node.commit(&[put(b"z", b"last")]);
    node.settle(false);
    let (expected, file, mut lost) = (node.contents(), node.disk.named(".seg").remove(0), 0);
    for at in 0..node.disk.bytes() {
        let mut restarted = node.restarted(|disk| disk.damage(&file, |bytes| bytes[at] ^= at as u8 | 1)).unwrap();
        let count = damaged(&mut restarted, &expected);
        clean_away(&mut restarted, &file);
        assert_eq!(damaged(&mut restarted.restarted(|_| {}).unwrap(), &expected), count, "byte {at}");
        lost += count;
    }
    assert_eq!(lost, "new".len() + "last".len());
}

#[test]
fn lost_headers_that_a_start_needs_are_refused_and_nothing_is_changed() {
    let node = filled(&Disk::default());
    for file in node.disk.named(".seg") {
        let disk = node.disk.state().killed();
        disk.damage(&file, |bytes| bytes[..64].fill(0));
        let before = disk.image();
        assert!(matches!(Node::open(&disk, 1 << 10), Err(Failure::Damaged(why)) if why.contains(&file)), "{file}");
        assert_eq!(disk.image(), before);
    }
    let without_one = node.restarted(|disk| disk.remove(&disk.named(".seg")[1]).unwrap());
    assert!(matches!(without_one, Err(Failure::Damaged(why)) if why.contains("0000000002 is missing")));
}

#[test]
fn the_loss_of_copies_at_the_end_of_the_log_is_no_torn_write() {
    let mut node = Node::new(64 << 10);
    (0..3).for_each(|n| node.commit(&[put(b"key", &[n; 1_000])]));
    node.settle(true);
    let emptied = node.restarted(|disk| disk.damage(&disk.named(".seg")[0], Vec::clear));
    assert!(matches!(emptied, Err(Failure::Damaged(_))));
}

#[test]
fn a_segment_with_lost_sectors_is_cleaned_and_its_deletes_stay_in_force() {
    let zeroed: fn(&Disk, &str) = |disk, file| disk.damage(file, |bytes| bytes[64..320].fill(0));
    let cut: fn(&Disk, &str) = |disk, file| disk.damage(file, |bytes| bytes.truncate(600));
    let removed: fn(&Disk, &str) = |disk, file| disk.remove(file).unwrap();
    for (damage, lost) in [(zeroed, 2), (cut, 3), (removed, 6)] {
        let mut node = filled(&Disk::default());
        let (expected, file) = (node.contents(), node.disk.named(".seg").remove(2));
        damage(&node.disk, &file);
        assert_eq!(damaged(&mut node, &expected), lost);
        clean_away(&mut node, &file);
        let mut node = node.restarted(|disk| _ = disk.remove("checkpoint")).unwrap();
        assert_eq!(damaged(&mut node, &expected), lost);
        expected.iter().for_each(|((_, key), value)| node.commit(&[put(key, value.as_ref().unwrap())]));
        assert_eq!(node.contents(), expected, "a repair replaces the damaged values");
    }
}

#[test]
fn a_read_that_finds_damage_spares_the_next_start_from_it() {
    let mut node = Node::new(1 << 20);
    (0..10).for_each(|n| node.commit(&[put(&[n], &[1; 100])]));
    let expected = node.contents();
    node.disk.damage(&node.disk.named(".seg")[0], |bytes| bytes[..64].fill(0));
    assert!(matches!(node.get(&[0]), Err(Failure::Damaged(_))));
    node.settle(false);
    assert_eq!(damaged(&mut node.restarted(|_| {}).unwrap(), &expected), 1);
}

#[test]
fn an_unreadable_sector_costs_its_value_only_after_many_attempts() {
    for (heals_after, lost) in [(59, 0), (usize::MAX, 1)] {
        let mut node = filled(&Disk::default());
        let (expected, file) = (node.contents(), node.disk.named(".seg").remove(2));
        node.disk.state().unreadable = Some((file.clone(), 64..128));
        let failures = (0..500).map(|_| node.maintain(500, true)).filter(Result::is_err).take(heals_after).count();
        assert_eq!(failures, heals_after.min(60));
        node.disk.state().unreadable = None;
        clean_away(&mut node, &file);
        assert_eq!(damaged(&mut node, &expected), lost);
    }
}

#[test]
fn copying_a_damaged_value_does_not_lose_later_entries() {
    let mut node = Node::new(64 << 10);
    node.commit(&[put(b"old", &[1; 100]), put(b"key", &[1; 1_000]), delete(b"key")]);
    node.disk.damage(&node.disk.named(".seg")[0], |bytes| bytes[20] ^= 1);
    while node.engine.locate(None, 0, b"old").unwrap().file.starts_with("0000000001") {
        node.maintain(500, true).unwrap();
    }
    node.commit(&[put(b"new", b"1")]);
    let mut node = node.restarted(|_| {}).unwrap();
    assert_eq!(node.get(b"new"), Ok(Some(b"1".to_vec())), "written after the copy");
    assert!(matches!(node.get(b"old"), Err(Failure::Damaged(_))));
}

#[test]
fn entries_are_valid_only_in_the_place_for_which_they_were_written() {
    let mut node = Node::new(1 << 10);
    node.commit(&[put(b"key", b"old")]);
    let (file, entry) = node.disk.image().into_iter().find(|(_, bytes)| !bytes.is_empty()).unwrap();
    node.commit(&[put(b"key", b"new")]);
    assert_eq!(node.restarted(|disk| disk.append(&file, &entry).unwrap()).unwrap().contents(), node.contents());
}

#[test]
fn format_1_takes_only_damage_in_its_last_segment_for_a_torn_write() {
    let mut node = filled(&Disk::of_format_1());
    let (expected, files) = (node.contents(), node.disk.named(".log"));
    let flipped = |file: &str, at: usize| node.restarted(|disk| disk.damage(file, |bytes| bytes[at] ^= 1)).unwrap();
    assert_eq!(damaged(&mut flipped(&files[1], 4), &expected), 0);
    assert_eq!(damaged(&mut flipped(&files[1], 17), &expected), 1);
    assert_eq!(flipped(files.last().unwrap(), 4).get(b"hot"), Ok(Some(vec![35; 20])));
    assert!(matches!(node.restarted(|disk| disk.remove(&files[1]).unwrap()), Err(Failure::Damaged(_))));
}
