//! Tests of ranges over many deleted sort keys. They count the records that owners read, and the messages.

use super::list::{all, note, write};
use crate::model::id::Key;
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::node::test_cluster::TestCluster;
use crate::port::{Change, Durability, Store, Table};
use crate::protocol::answer::Answer;
use crate::protocol::operation::Operation;
use crate::protocol::page::{Listing, Span};
use crate::protocol::request::Request;
use crate::replica::{MetaCache, merge_writes};
use crate::testing::{FakeResolver, LWW, PARTITION_BITS, job, version};
use std::ops::Range;

const OWNERS: [u64; 3] = [1, 2, 3];

fn item(number: u64) -> Key {
    note(LWW, &format!("{number:04}"))
}

/// A cluster whose owners all have tombstones for `deleted`, and values for `live`. An owner walks 10 tombstones for a
/// page.
fn queue(deleted: Range<u64>, live: &[u64]) -> TestCluster {
    let cluster = TestCluster::new(&Limits { page_records_max: 10, page_bytes_max: 2_560, ..Limits::default() });
    let jobs: Vec<_> = deleted.map(|number| job(&item(number), version(1, 5, Hlc(5), None))).collect();
    for owner in OWNERS {
        let (outcomes, _) = merge_writes(cluster.disk(owner).ports(&FakeResolver::Work), &jobs);
        assert!(outcomes.iter().all(|outcome| outcome.is_stored()));
    }
    live.iter().for_each(|number| write(&cluster, &OWNERS, &item(*number), (6, Some("job"))));
    cluster
}

#[derive(Debug, PartialEq)]
struct Head {
    items: Vec<u64>,
    records_read: u64,
    messages: usize,
}

/// Reads the first page that has items, from all three owners.
fn head(cluster: &mut TestCluster, node: u64, limit: u32, reverse: bool) -> Head {
    let scanned = |cluster: &TestCluster| OWNERS.iter().map(|owner| cluster.disk(*owner).scanned()).sum::<u64>();
    let (records_before, messages_before) = (scanned(cluster), cluster.delivered);
    let mut span = Span { reverse, ..all(LWW).span };
    let found = loop {
        let listing = Listing { span: span.clone(), limit, ..all(LWW) };
        match cluster.run(node, Request { quorum: Some(3), ..Request::new(Operation::List(listing)) }) {
            Ok(Answer::Listed { found, rest: Some(rest), .. }) if found.is_empty() => span = span.split(&rest).1,
            Ok(Answer::Listed { found, .. }) => break found,
            other => panic!("{other:?}"),
        }
    };
    Head {
        items: found.iter().map(|found| str::from_utf8(&found.key.sort_key).unwrap().parse().unwrap()).collect(),
        records_read: scanned(cluster) - records_before,
        messages: cluster.delivered - messages_before,
    }
}

#[test]
fn a_consumer_reads_each_tombstone_once() {
    let mut cluster = queue(0..300, &[300, 301]);
    assert_eq!(head(&mut cluster, 1, 1, false).items, [300]);
    for next in 301..310 {
        write(&cluster, &OWNERS, &item(next - 1), (7, None));
        write(&cluster, &OWNERS, &item(next + 1), (6, Some("job")));
        let expected = Head { items: vec![next], records_read: 3 * 2, messages: 4 };
        assert_eq!(head(&mut cluster, next % 3 + 1, 1, false), expected);
    }
}

#[test]
fn an_empty_queue_reads_no_record_and_shows_the_next_write() {
    for reverse in [false, true] {
        let mut cluster = queue(0..100, &[]);
        head(&mut cluster, 1, 1, reverse);
        assert_eq!(head(&mut cluster, 2, 1, reverse), Head { items: vec![], records_read: 0, messages: 4 });
        write(&cluster, &OWNERS, &item(50), (6, Some("job")));
        assert_eq!(head(&mut cluster, 3, 1, reverse), Head { items: vec![50], records_read: 3, messages: 4 });
    }
}

#[test]
fn deleted_keys_between_two_values_are_skipped() {
    for (reverse, items) in [(false, vec![0, 100]), (true, vec![100, 0])] {
        let mut cluster = queue(1..100, &[0, 100]);
        head(&mut cluster, 1, 5, reverse);
        assert_eq!(head(&mut cluster, 1, 5, reverse), Head { items, records_read: 3 * 2, messages: 4 });
    }
}

#[test]
fn a_value_in_the_gap_of_other_owners_wins_only_if_it_is_later_than_their_tombstone() {
    for (node, reverse, written) in [(1, false, 4), (3, false, 4), (1, true, 4), (1, false, 7), (3, true, 7)] {
        let mut cluster = queue(0..50, &[]);
        write(&cluster, &[1, 2], &item(50), (5, None));
        head(&mut cluster, node, 1, reverse);
        write(&cluster, &[3], &item(50), (written, Some("job")));
        assert_eq!(head(&mut cluster, node, 1, reverse).items, Vec::from_iter((written > 5).then_some(50)));
        let held = OWNERS.map(|owner| cluster.disk(owner).record(&item(50)));
        assert!(held.iter().all(|record| *record == held[0]), "the read repairs the key: {held:?}");
    }
}

#[test]
fn the_place_of_purged_keys_is_cached_although_it_shows_no_tombstone() {
    let mut cluster = queue(0..1, &[1]);
    let purged = item(0).engine_key(PARTITION_BITS);
    let purge = Change::Delete { table: Table::Records, key: purged.clone().into() };
    cluster.disk(1).apply(vec![purge], Durability::Os).unwrap();
    assert_eq!(head(&mut cluster, 1, 1, false).items, [1]);
    let mut tombstones = None;
    cluster.disk(1).gaps(&mut |gaps| tombstones = gaps.gap_at(&purged).map(|gap| gap.tombstones));
    assert_eq!(tombstones, Some(0));
}
