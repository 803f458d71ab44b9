//! Tests of ranges and scans, on three nodes that each lack some of the writes.

use crate::model::id::{Key, KeyspaceId, NodeId};
use crate::model::kind::KeyspaceKind;
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::node::test_cluster::TestCluster;
use crate::port::{BACK_ROWS, Policy, ResolverHash, Role};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::job::WriteJob;
use crate::protocol::message::WriteOutcome;
use crate::protocol::operation::{Item, Operation};
use crate::protocol::page::{Listed, Listing, Show, Span};
use crate::protocol::request::Request;
use crate::replica::merge_writes;
use crate::testing::{
    CARTS, FakeResolver, LWW, PARTITION_BITS, TALLIES, TALLY_PLUGIN, UNION_PLUGIN, UNIONS, WORDS, WORDS_PLUGIN, job,
    key, version,
};
use std::collections::BTreeMap;

pub(super) fn note(keyspace: KeyspaceId, sort_key: &str) -> Key {
    Key { keyspace, sort_key: sort_key.to_owned().into(), ..key("notes") }
}

pub(super) fn all(keyspace: KeyspaceId) -> Listing {
    let span = Span::of_sort_keys(&note(keyspace, ""), PARTITION_BITS, b"", None);
    Listing { span, show: Show::Values, limit: 1_000, scans: false }
}

/// Writes a version directly to the disks of `nodes` only.
pub(super) fn write(cluster: &TestCluster, nodes: &[u64], key: &Key, (at, value): (u64, Option<&str>)) {
    let plain = job(key, version(nodes[0], at, Hlc(at), value));
    let policy = match key.keyspace {
        CARTS => Policy::new(KeyspaceKind::Siblings, ResolverHash::NONE, Role::Resolver),
        TALLIES => Policy::new(KeyspaceKind::DataType, TALLY_PLUGIN, Role::DataType),
        UNIONS => Policy::new(KeyspaceKind::MergeAtRead, UNION_PLUGIN, Role::ReadMerger),
        WORDS => Policy::new(KeyspaceKind::ValueResolver, WORDS_PLUGIN, Role::WriteMerger),
        _ => plain.policy,
    };
    for node in nodes {
        let jobs = [WriteJob { policy, ..plain.clone().into_repair() }];
        assert_eq!(merge_writes(cluster.disk(*node).ports(&FakeResolver::Work), &jobs).0, [WriteOutcome::Stored]);
    }
}

fn read_page(cluster: &mut TestCluster, node: u64, listing: Listing) -> Reply {
    let request = Request::new(Operation::List(listing));
    cluster.feed(NodeId(node), Input::Client { ticket: Ticket(1), request });
    cluster.deliver();
    cluster.replies.pop().expect("a reply").1
}

/// Reads all pages of a listing. Returns the keys, the sum of the counts, and the number of pages.
fn walk(cluster: &mut TestCluster, node: u64, mut listing: Listing) -> (Vec<Listed>, u64, usize) {
    let (mut all, mut counted, mut pages) = (Vec::new(), 0, 0);
    loop {
        let Ok(Answer::Listed { found, count, rest, .. }) = read_page(cluster, node, listing.clone()) else {
            panic!("no page")
        };
        assert!(found.len() <= listing.limit as usize);
        all.extend(found);
        (counted, pages) = (counted + count, pages + 1);
        let Some(rest) = rest else { return (all, counted, pages) };
        listing.span = listing.span.split(&rest).1;
    }
}

fn names(found: &[Listed]) -> Vec<String> {
    found.iter().map(|found| String::from_utf8_lossy(&found.key.sort_key).into_owned()).collect()
}

/// Writes 60 keys, each to two of the three owners, and deletes every third key on two owners. Returns the remaining
/// keys.
fn notes(cluster: &TestCluster) -> Vec<String> {
    let pairs = [[1, 2], [2, 3], [3, 1]];
    let mut left = Vec::new();
    for i in 0..60u64 {
        let (name, pair) = (format!("{i:03}"), pairs[(i * 7 % 11 % 3) as usize]);
        write(cluster, &pair, &note(LWW, &name), (i + 1, Some("text")));
        if i % 3 == 0 {
            write(cluster, &pairs[(i % 2) as usize], &note(LWW, &name), (i + 100, None));
        } else {
            left.push(name);
        }
    }
    left
}

#[test]
fn pages_return_every_key_once_and_in_order_despite_stale_owners() {
    for (limit, reverse, node) in [(1_000, false, 1), (7, false, 2), (7, true, 3), (1, true, 1)] {
        let mut cluster = TestCluster::new(&Limits::default());
        let mut left = notes(&cluster);
        if reverse {
            left.reverse();
        }
        let plain = all(LWW);
        let listing = Listing { limit, span: Span { reverse, ..plain.span.clone() }, ..plain };
        let (found, count, pages) = walk(&mut cluster, node, listing);
        assert_eq!((names(&found), count), (left.clone(), left.len() as u64), "limit {limit}, reverse {reverse}");
        assert!(pages >= left.len() / limit as usize && found.iter().all(|found| found.value_bytes == 4));
    }
}

#[test]
fn reading_a_page_repairs_stale_owners() {
    let mut cluster = TestCluster::new(&Limits::default());
    let left = notes(&cluster);
    read_page(&mut cluster, 1, all(LWW)).expect("a page");
    read_page(&mut cluster, 2, all(LWW)).expect("a page");
    read_page(&mut cluster, 3, all(LWW)).expect("a page");
    for name in left {
        let held = [1, 2, 3].map(|node| cluster.disk(node).record(&note(LWW, &name)));
        assert!(held.iter().all(|record| !record.is_empty() && *record == held[0]), "{name}: {held:?}");
    }
}

#[test]
fn an_owner_that_stops_early_shortens_the_page_and_nothing_is_lost() {
    let limits = Limits { page_records_max: 3, page_bytes_max: 400, ..Limits::default() };
    let mut cluster = TestCluster::new(&limits);
    // Node 1 has only the last of 20 keys. Nodes 2 and 3 also have the 19 earlier keys, which don't fit into one page.
    for i in 0..20u64 {
        let owners: &[u64] = if i == 19 { &[1, 2, 3] } else { &[2, 3] };
        write(&cluster, owners, &note(LWW, &format!("{i:02}")), (i + 1, Some("text")));
    }
    let (found, _, _) = walk(&mut cluster, 1, all(LWW));
    assert_eq!(names(&found), (0..20).map(|i| format!("{i:02}")).collect::<Vec<_>>());
}

/// The test store can only iterate forwards, like some storage engines. So a descending range is read in chunks,
/// starting with the last chunk.
#[test]
fn a_reverse_range_is_in_order_across_chunks() {
    let mut cluster = TestCluster::new(&Limits::default());
    let count = BACK_ROWS as u64 + 100;
    (0..count).for_each(|i| write(&cluster, &[1, 2], &note(LWW, &format!("{i:05}")), (i + 1, Some("text"))));
    let plain = all(LWW);
    let listing = Listing { limit: 400, span: Span { reverse: true, ..plain.span.clone() }, ..plain };
    let (found, _, _) = walk(&mut cluster, 1, listing);
    assert_eq!(names(&found), (0..count).rev().map(|i| format!("{i:05}")).collect::<Vec<_>>());
}

#[test]
fn keys_and_counts_come_without_values() {
    let mut cluster = TestCluster::new(&Limits::default());
    let left = notes(&cluster);
    let (found, _, _) = walk(&mut cluster, 1, Listing { show: Show::Keys, ..all(LWW) });
    assert_eq!(names(&found), left);
    assert!(found.iter().all(|found| found.value_bytes == 4 && found.versions[0].value.as_deref() == Some(b"")));
    let (found, count, _) = walk(&mut cluster, 1, Listing { show: Show::Count, limit: 1, ..all(LWW) });
    assert_eq!((found, count), (Vec::new(), left.len() as u64));
}

#[test]
fn a_scan_shows_each_partition_key_once_and_skips_other_keyspaces() {
    let mut cluster = TestCluster::new(&Limits::default());
    let mut expected = BTreeMap::new();
    for i in 0..200u64 {
        let name = format!("key {}", i % 40);
        let key = Key { sort_key: format!("{}", i / 40).into(), ..key(&name) };
        write(&cluster, &[1, 2], &key, (i + 1, Some("text")));
        write(&cluster, &[1, 2, 3], &Key { keyspace: CARTS, ..key.clone() }, (i + 1, Some("text")));
        *expected.entry(name).or_insert(0) += 1;
    }
    for (show, limit) in [(Show::PartitionKeys, 3), (Show::Values, 3), (Show::Values, 1_000)] {
        let mut seen = BTreeMap::new();
        for partition in 0..1 << PARTITION_BITS {
            let span = Span::of_partition(LWW, crate::model::id::PartitionId(partition));
            let (found, _, _) = walk(&mut cluster, 3, Listing { span, show, limit, scans: true });
            for found in found {
                *seen.entry(String::from_utf8_lossy(&found.key.partition_key).into_owned()).or_insert(0) += 1;
            }
        }
        let once = |(name, times): (&String, &i32)| (name.clone(), if show == Show::Values { *times } else { 1 });
        assert_eq!(seen, expected.iter().map(once).collect(), "{show:?} by {limit}");
    }
}

#[test]
fn a_page_shows_siblings_like_a_get_or_a_view() {
    let mut cluster = TestCluster::new(&Limits::default());
    for keyspace in [CARTS, TALLIES, UNIONS, WORDS] {
        write(&cluster, &[1], &note(keyspace, "a"), (1, Some("milk")));
        write(&cluster, &[2], &note(keyspace, "a"), (2, Some("eggs")));
        write(&cluster, &[3], &note(keyspace, "a"), (3, Some("eggs")));
        write(&cluster, &[1, 2, 3], &note(keyspace, "b"), (9, None));
    }
    let mut shown = |keyspace| {
        let request = all(keyspace);
        let (found, _, _) = walk(&mut cluster, 1, request);
        assert_eq!(names(&found), ["a"], "{keyspace}");
        let values = found[0].versions.iter().map(|v| String::from_utf8_lossy(v.value.as_ref().unwrap()).into_owned());
        (values.collect::<Vec<_>>(), found[0].context.is_some())
    };
    let (carts, context) = shown(CARTS);
    assert!(carts.len() >= 2 && carts.contains(&"milk".to_owned()) && context);
    assert_eq!(shown(TALLIES), (vec!["eggs\nmilk".into()], false));
    let (union, context) = shown(UNIONS);
    assert!(union.len() == 1 && union[0].starts_with("milk") && context, "{union:?}");
    assert_eq!(shown(WORDS), (vec!["eggs milk".into()], false));
}

#[test]
fn an_item_with_an_expiry_time_is_refused_if_the_keyspace_has_no_ttls() {
    let mut cluster = TestCluster::new(&Limits::default());
    let item = Item {
        condition: None,
        key: note(WORDS, "a"),
        value: Some("a".into()),
        context: None,
        expires_ms: Some(u64::MAX),
    };
    let request = Request::new(Operation::Batch { items: vec![item] });
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
    assert!(matches!(cluster.replies.pop(), Some((_, Err(OpError::Invalid(text)))) if text.contains("erase")));
}

#[test]
fn the_stored_versions_of_each_owner_are_read_without_a_repair_or_a_plugin() {
    for keyspace in [LWW, CARTS, UNIONS, TALLIES] {
        let mut cluster = TestCluster::new(&Limits::default());
        write(&cluster, &[1], &note(keyspace, "a"), (1, Some("old")));
        write(&cluster, &[2], &note(keyspace, "a"), (2, None));
        let old = vec![version(1, 1, Hlc(1), Some("old"))];
        let deleted = vec![version(2, 2, Hlc(2), None)];
        for (owner, expected) in [(None, old.clone()), (Some(2), deleted), (Some(3), Vec::new()), (Some(1), old)] {
            let listing = Listing { show: Show::Stored { owner: owner.map(NodeId) }, ..all(keyspace) };
            let request = Request::new(Operation::List(listing));
            cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
            cluster.deliver();
            let Some((_, Ok(Answer::Listed { found, .. }))) = cluster.replies.pop() else { panic!("{owner:?}") };
            assert_eq!(found.into_iter().flat_map(|listed| listed.versions).collect::<Vec<_>>(), expected);
        }
    }
}
