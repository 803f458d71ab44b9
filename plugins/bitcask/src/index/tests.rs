use super::*;
use mks_guest_sdk::Random;
use std::collections::BTreeMap;

fn pointer(n: u64) -> Pointer {
    Pointer { checksum: n as u32, ..Pointer::default() }
}

fn put(index: &mut Index, key: &[u8]) {
    index.apply(Change::Put { table: 0, key, value: &[] }, pointer(0), |_, _| {});
}

/// Returns keys that are prefixes of each other, have equal search heads, or have lengths that take three bytes.
fn key(random: &mut Random) -> Vec<u8> {
    let mut key = vec![1; [0, 0, 0, 8, 252][random.below(5) as usize]];
    key.extend((0..=random.below(9)).map(|_| [0, 1, 2, 255][random.below(4) as usize]));
    if random.one_in(500) {
        key.resize(u16::MAX.into(), 7);
    }
    key
}

/// Returns a key in the layout of a node's records: partition, bucket, keyspace, and the user's key.
fn record_key(n: u64) -> Vec<u8> {
    let [partition, high, low, ..] = Random::new(n).bits().to_le_bytes();
    [&[0, partition % 2, high % 2, low, 0, 0, 0, 1], format!("user-{n:010}").as_bytes(), &[0, 1]].concat()
}

fn assert_equal(index: &Index, model: &BTreeMap<Vec<u8>, Pointer>, bound: &[u8]) {
    let mut upper = model.range(bound.to_vec()..).map(|(key, pointer)| (&key[..], *pointer));
    index.visit(0, bound, |key, pointer| {
        assert_eq!(upper.next(), Some((key, pointer)));
        true
    });
    let mut lower = model.range(..bound.to_vec()).map(|(key, pointer)| (&key[..], *pointer));
    index.visit_back(0, Some(bound), |key, pointer| {
        assert_eq!(lower.next_back(), Some((key, pointer)));
        true
    });
    assert_eq!((lower.next(), upper.next(), index.keys()), (None, None, model.len() as u64));
}

#[test]
fn it_behaves_like_a_sorted_map_and_clones_are_snapshots() {
    let mut random = Random::new(1);
    let (mut index, mut model, mut copies) = (Index::new(1), BTreeMap::new(), Vec::new());
    for n in 0..40_000 {
        let (key, mut end) = (key(&mut random), vec![255; 16]);
        // Inserts dominate at first and removals later, so the tree grows to three levels and then shrinks.
        let (change, expected) = if random.below(40_000) > n {
            (Change::Put { table: 0, key: &key, value: &[] }, Vec::from_iter(model.insert(key.clone(), pointer(n))))
        } else if n > 25_000 && random.one_in(60) {
            let mut inside: Vec<_> = model.range(key.clone()..).take(100).map(|(key, _)| key.clone()).collect();
            end = inside.pop().unwrap_or(end);
            let removed = inside.iter().filter_map(|key| model.remove(key)).collect();
            (Change::DeleteRange { table: 0, start: &key, end: &end }, removed)
        } else {
            (Change::Delete { table: 0, key: &key }, Vec::from_iter(model.remove(&key)))
        };
        let mut dead = Vec::new();
        index.apply(change, pointer(n), |_, pointer| dead.push(pointer));
        assert_eq!((dead, index.get(0, &key)), (expected, model.get(&key).copied()));
        if n % 4_000 == 3_999 {
            copies.push((index.clone(), model.clone()));
        }
    }
    assert!(copies.iter().any(|(index, _)| index.keys() > 64 * 64));
    index.apply(Change::DeleteRange { table: 0, start: &[], end: &[255; 16] }, pointer(0), |_, _| {});
    assert_eq!((index.keys(), index.bytes()), (0, Index::new(1).bytes()));
    copies.into_iter().for_each(|(index, model)| assert_equal(&index, &model, &key(&mut random)));
    assert_eq!(index.bytes_with_views(), index.bytes());
}

#[test]
fn a_record_takes_less_than_36_bytes_and_deletes_give_them_back() {
    let mut index = Index::new(1);
    (0..20_000).for_each(|n| put(&mut index, &record_key(n)));
    let full = index.bytes();
    assert!(full < 36 * 20_000, "{full}");
    for (deleted, percent) in [(0..2_000, 93), (2_000..19_600, 5)] {
        deleted.for_each(|n| index.apply(Change::Delete { table: 0, key: &record_key(n) }, pointer(0), |_, _| {}));
        assert!(index.bytes() < full * percent / 100, "{} of {full}", index.bytes());
    }
}

#[test]
fn a_write_beside_a_snapshot_copies_only_its_path() {
    let mut index = Index::new(1);
    (0..20_000).for_each(|n| put(&mut index, &record_key(n)));
    let _snapshot = index.clone();
    put(&mut index, &record_key(7));
    let copied = index.bytes_with_views() - index.bytes();
    assert!((1..10_000).contains(&copied), "{copied}");
}
