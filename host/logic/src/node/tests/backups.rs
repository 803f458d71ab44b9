//! Tests what an owner packs for a backup, in a cluster of three nodes.

use crate::cluster::LEVEL;
use crate::model::id::{Key, NodeId};
use crate::model::limits::Limits;
use crate::model::record::Record;
use crate::node::test_cluster::TestCluster;
use crate::port::{Change, Durability, Store as _, Table};
use crate::protocol::answer::{Answer, Reply};
use crate::protocol::error::OpError;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::operation::Operation;
use crate::protocol::pack::{Pack, Packed};
use crate::protocol::request::Request;
use crate::protocol::timing::{DiskDelay, FrameTiming, SpeedReport};
use crate::testing::{LWW, PARTITION_BITS, key};

pub(super) fn cluster(limits: &Limits) -> TestCluster {
    let mut cluster = TestCluster::new(limits);
    cluster.state.level = LEVEL;
    cluster.publish_state();
    cluster
}

/// Sends a request to node 1, and lets time pass until it replies.
pub(super) fn run(cluster: &mut TestCluster, request: Request) -> Reply {
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
    cluster.deliver();
    while cluster.replies.is_empty() {
        cluster.advance(100);
    }
    cluster.replies.remove(0).1
}

pub(super) fn put(key: &Key, value: &'static str) -> Request {
    Request::new(Operation::Put { key: key.clone(), value: value.into() })
}

/// Asks for the records in the partition of the key "k".
fn records(attempt: u64) -> Pack {
    Pack::records(attempt, LWW, key("k").place(PARTITION_BITS).partition, 0..1024)
}

fn pack(cluster: &mut TestCluster, pack: Pack) -> Result<Packed, OpError> {
    match run(cluster, Request::new(Operation::Pack(Box::new(pack))))? {
        Answer::Packed(packed) => Ok(*packed),
        other => panic!("{other:?}"),
    }
}

fn timestamps(packed: &Packed) -> Vec<u64> {
    packed.records.iter().map(|(_, record)| Record::decode(record).unwrap().latest().unwrap().0).collect()
}

#[test]
fn an_owner_fetches_the_writes_that_it_missed_once_for_each_backup() {
    let mut cluster = cluster(&Limits::default());
    [2, 3].into_iter().for_each(|owner| cluster.write(owner, "k", 5));
    assert_eq!(timestamps(&pack(&mut cluster, records(1)).unwrap()), [5]);
    [2, 3].into_iter().for_each(|owner| cluster.write(owner, "k", 6));
    let delivered = cluster.delivered;
    assert_eq!(timestamps(&pack(&mut cluster, records(1)).unwrap()), [5]);
    assert_eq!(cluster.delivered, delivered, "a further request of the same backup sends no message");
    assert_eq!(timestamps(&pack(&mut cluster, records(2)).unwrap()), [6]);
}

#[test]
fn a_backup_gets_the_next_free_slot_before_queued_comparisons() {
    let mut cluster = cluster(&Limits { sync_sessions_max: 1, ..Limits::default() });
    cluster.feed(NodeId(1), Input::Repair { partition: None });
    let request = Request::new(Operation::Pack(Box::new(records(1))));
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
    let queued = |cluster: &TestCluster| cluster.nodes[&NodeId(1)].0.sync_stats().demanded;
    let before = queued(&cluster);
    while cluster.replies.is_empty() && queued(&cluster) > 0 {
        cluster.deliver();
        cluster.feed(NodeId(1), Input::Tick);
    }
    assert!(matches!(cluster.replies[..], [(_, Ok(Answer::Packed(_)))]), "{:?}", cluster.replies);
    assert!(queued(&cluster) >= before - 2, "{} of {before} comparisons are left", queued(&cluster));
}

#[test]
fn an_owner_with_a_stalled_disk_takes_no_part_in_a_backup() {
    let mut cluster = cluster(&Limits::default());
    let disk = DiskDelay { read_us: 0, write_us: 2_000_000 };
    let timing = FrameTiming { report: SpeedReport { disk, nearest_us: 0 }, ..FrameTiming::default() };
    cluster.feed(NodeId(1), Input::DiskDelay(disk));
    for owner in [2, 3] {
        cluster.feed(NodeId(owner), Input::Timing { from: NodeId(1), timing });
        cluster.write(owner, "k", 5);
    }
    for attempt in 1..9 {
        assert_eq!(timestamps(&pack(&mut cluster, records(attempt)).unwrap()), [5]);
    }
    assert!(cluster.disk(1).record(&key("k")).is_empty(), "a comparison would have stored the record");
}

#[test]
fn an_owner_that_reaches_too_few_others_packs_nothing() {
    let mut cluster = cluster(&Limits::default());
    [2, 3].into_iter().for_each(|peer| cluster.feed(NodeId(1), Input::Link { peer: NodeId(peer), up: false }));
    let error = pack(&mut cluster, records(1)).unwrap_err().to_string();
    assert!(error.contains("with 0 of 1 required owners") && error.contains("n2") && error.contains("n3"), "{error}");
}

#[test]
fn another_owner_packs_if_the_disk_has_lost_or_damaged_a_record() {
    let lose = |cluster: &TestCluster, owner| {
        let key = key("k").engine_key(PARTITION_BITS).into();
        cluster.disk(owner).apply(vec![Change::Delete { table: Table::Records, key }], Durability::Sync).unwrap();
    };
    let damage = |cluster: &TestCluster, owner| cluster.disk(owner).damage(&key("k"));
    for spoil in [&lose as &dyn Fn(&TestCluster, u64), &damage] {
        let mut cluster = cluster(&Limits::default());
        run(&mut cluster, put(&key("k"), "v")).unwrap();
        let stored = cluster.disk(1).record(&key("k")).encode();
        spoil(&cluster, 1);
        assert_eq!(pack(&mut cluster, records(1)).unwrap().records[0].1, stored);
        assert_eq!(cluster.nodes[&NodeId(1)].0.stats().forwards, 1);
    }
}

#[test]
fn a_record_that_scrub_has_found_damaged_is_not_left_out_even_after_a_restart() {
    for restarts in [false, true] {
        let mut cluster = cluster(&Limits::default());
        // With W = N, an owner needs no comparison that could bring the record back.
        cluster.state.keyspaces.get_mut(&LWW).unwrap().w = 3;
        cluster.publish_state();
        run(&mut cluster, put(&key("k"), "v")).unwrap();
        cluster.disk(1).damage(&key("k"));
        // The repair of the record waits for all other owners.
        cluster.feed(NodeId(1), Input::Link { peer: NodeId(3), up: false });
        cluster.feed(NodeId(1), Input::Scrub { partition: None });
        cluster.deliver();
        assert_eq!(cluster.nodes[&NodeId(1)].0.scrub_stats().waiting, 1);
        if restarts {
            cluster.restart(1, &Limits::default());
        }
        let digests = Pack::digests(1, LWW, key("k").place(PARTITION_BITS).partition);
        assert_eq!(pack(&mut cluster, digests).unwrap().digests.len(), 1, "restarts: {restarts}");
    }
}

#[test]
fn pages_have_each_record_once_even_if_a_bucket_needs_several() {
    let mut cluster = cluster(&Limits { page_bytes_max: 100, ..Limits::default() });
    for sort_key in 0..20u8 {
        let key = Key { sort_key: vec![sort_key].into(), ..key("k") };
        run(&mut cluster, Request::new(Operation::Put { key, value: "v".into() })).unwrap();
    }
    let (mut pages, mut next) = (Vec::new(), Some(records(1)));
    while let Some(asked) = next {
        let page = pack(&mut cluster, asked.clone()).unwrap();
        next = page.rest.map(|rest| asked.after(rest));
        pages.push(page.records.iter().map(|(key, _)| key[key.len() - 1]).collect::<Vec<_>>());
    }
    assert!(pages.len() > 2, "{pages:?}");
    assert_eq!(pages.concat(), (0..20).collect::<Vec<_>>());
}
