//! Tests tombstone GC in a small cluster, from a delete to the purge of its tombstone. `tests/sim` adds faults.

use super::Undrained;
use crate::cluster::Entry;
use crate::model::context::Context;
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::model::version::Version;
use crate::node::test_cluster::TestCluster;
use crate::port::Durability;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::job::{HintWork, JobId};
use crate::protocol::message::{Message, Refused, Tag, WriteOutcome};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::protocol::write::{Write, WriteOrigin};
use crate::replica::{hint, merge_writes};
use crate::testing::{FakeResolver, PARTITION_BITS, TALLIES, job, key, version};
use alloc::vec::Vec;

fn limits() -> Limits {
    Limits {
        sync_period_ms: 1 << 40,
        scrub_period_ms: 1 << 40,
        tombstone_gc: true,
        move_keep_ms: 0,
        ..Limits::default()
    }
}

/// Advances the epoch `count` times, and runs the cluster for a second after each.
fn epochs(cluster: &mut TestCluster, count: u64) {
    for _ in 0..count {
        cluster.apply(&Entry::Advance);
        cluster.advance(1_000);
    }
}

/// Returns a cluster of three nodes that has run for four epochs. The nodes have already told tombstone GC that they
/// have no writes left from the first epochs.
fn running_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(&limits());
    epochs(&mut cluster, 4);
    cluster
}

fn delete(cluster: &mut TestCluster, name: &str) {
    let request = Request::new(Operation::Delete { key: key(name) });
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
    cluster.deliver();
    assert!(cluster.replies.pop().is_some_and(|(_, reply)| reply.is_ok()), "{name}");
    cluster.advance(1_000);
}

/// The nodes that store a record of the key.
fn holders(cluster: &TestCluster, name: &str) -> Vec<u64> {
    let ids = cluster.nodes.keys().map(|id| id.0);
    ids.filter(|id| !cluster.disk(*id).record(&key(name)).is_empty()).collect()
}

#[test]
fn a_tombstone_is_purged_two_epochs_after_the_delete() {
    let mut cluster = running_cluster();
    delete(&mut cluster, "k");
    epochs(&mut cluster, 1);
    assert_eq!(holders(&cluster, "k"), [1, 2, 3]);
    let epoch = Epoch(cluster.state.epoch.0 - 1);
    cluster.apply(&Entry::Advance);
    cluster.advance(5_000);
    assert_eq!(holders(&cluster, "k"), []);
    let partition = key("k").place(PARTITION_BITS).partition;
    assert!(cluster.state.watermark(partition).epoch >= epoch);
    let progress = |id| cluster.nodes[&NodeId(id)].0.gc_progress();
    assert_eq!((progress(1).undrained, progress(1).confirming, progress(1).purging), (None, 0, 0));
    assert_eq!([1, 2, 3].map(|id| progress(id).purged), [1, 1, 1]);
    assert!(cluster.are_equal());
}

#[test]
fn an_owner_that_lacks_a_tombstone_gets_it_before_the_watermark_advances() {
    let mut cluster = running_cluster();
    let (epoch, timestamp) = (cluster.state.epoch, Hlc::from_ms(cluster.now.wall_ms));
    let jobs = |timestamp, value: Option<&str>| {
        let version = Version { epoch, ..version(1, 1 + timestamp % 2, Hlc(timestamp), value) };
        [job(&key("k"), version).into_repair()]
    };
    for id in 1..=3 {
        assert!(
            merge_writes(cluster.disk(id).ports(&FakeResolver::Work), &jobs(timestamp.0, Some("old"))).0[0].is_stored()
        );
    }
    assert!(merge_writes(cluster.disk(2).ports(&FakeResolver::Work), &jobs(timestamp.0 + 1, None)).0[0].is_stored());
    // Wait one extra epoch, so that every node's hybrid clock passes the tombstone's timestamp. An idle node's hybrid
    // clock does not advance by itself.
    epochs(&mut cluster, 4);
    cluster.advance(5_000);
    assert_eq!(holders(&cluster, "k"), []);
}

#[test]
fn the_tombstones_of_earlier_processes_are_purged_without_a_further_write() {
    let mut cluster = TestCluster::new(&limits());
    let written = Hlc::from_ms(cluster.now.wall_ms - 60_000);
    let tombstone = Version { epoch: cluster.state.epoch, ..version(1, 1, written, None) };
    for id in 1..=3 {
        let jobs = [job(&key("k"), tombstone.clone()).into_repair()];
        assert!(merge_writes(cluster.disk(id).ports(&FakeResolver::Work), &jobs).0[0].is_stored());
    }
    epochs(&mut cluster, 6);
    cluster.advance(5_000);
    assert_eq!(holders(&cluster, "k"), []);
}

#[test]
fn a_node_that_is_down_blocks_tombstone_gc_until_it_is_back() {
    let mut cluster = running_cluster();
    let away = cluster.nodes.remove(&NodeId(3)).unwrap();
    for id in [1, 2].map(NodeId) {
        cluster.feed(id, Input::Link { peer: NodeId(3), up: false });
    }
    delete(&mut cluster, "k");
    epochs(&mut cluster, 5);
    assert_eq!(cluster.state.undrained().collect::<Vec<_>>(), [NodeId(3)]);
    let why = cluster.nodes[&NodeId(1)].0.gc_progress().undrained;
    assert!(matches!(why, Some((_, Undrained::Hints(NodeId(3))))), "{why:?}");
    assert_eq!(holders(&cluster, "k"), [1, 2]);
    cluster.nodes.insert(NodeId(3), away);
    cluster.publish_state();
    for (id, peer) in [(1, 3), (2, 3), (3, 1), (3, 2)].map(|(id, peer)| (NodeId(id), NodeId(peer))) {
        cluster.feed(id, Input::Link { peer, up: true });
    }
    epochs(&mut cluster, 3);
    cluster.advance(10_000);
    assert_eq!(holders(&cluster, "k"), []);
}

#[test]
fn late_copies_of_closed_epochs_are_refused_and_new_writes_need_later_timestamps() {
    let mut cluster = running_cluster();
    epochs(&mut cluster, 2);
    let closed = cluster.state.closed();
    assert!(closed.epoch > Epoch(0) && closed.clock > Hlc::ZERO);
    let mut send = |version: Version, origin| {
        let (key, superseded, durability) = (key("k"), Context::default(), Durability::Os);
        let ring_digest = cluster.state.ring_digest();
        let message = Message::Write {
            tag: Tag(7),
            ring_digest,
            write: Write::new(key, version, superseded, origin, durability),
        };
        cluster.feed(NodeId(1), Input::Peer { from: NodeId(2), clock: closed.clock.into(), message });
        let answers = core::mem::take(&mut cluster.wire).into_iter();
        let outcome = |(_, _, message)| match message {
            Message::Written { tag: Tag(7), outcome } => Some(outcome),
            _ => None,
        };
        answers.filter_map(outcome).next_back().expect("node 1 responds")
    };
    let of = |epoch, timestamp| Version { epoch, ..version(2, 9, timestamp, Some("late")) };
    let refused = WriteOutcome::Refused(Refused::Closed);
    let (now, above) = (Epoch(closed.epoch.0 + 2), closed.clock.next());
    assert_eq!(send(of(closed.epoch, above), WriteOrigin::Repair), refused, "of a closed epoch");
    assert_eq!(send(of(now, closed.clock), WriteOrigin::Repair), refused, "of a clock that was set back");
    assert_eq!(send(of(now, closed.clock), WriteOrigin::Client), WriteOutcome::StaleTimestamp { latest: closed.clock });
    assert_eq!(send(of(now, above), WriteOrigin::Client), WriteOutcome::Stored);
}

#[test]
fn a_node_is_not_drained_of_an_epoch_while_it_keeps_a_hint_of_it() {
    let mut cluster = running_cluster();
    let (epoch, timestamp) = (cluster.state.epoch, Hlc::from_ms(cluster.now.wall_ms));
    let version = Version { epoch, ..version(1, 9, timestamp, Some("hinted")) };
    let Version { dot, written, .. } = version;
    let partition = key("k").place(PARTITION_BITS).partition;
    // The hint is addressed to node 9, which does not exist. So the hint is never delivered.
    let id = crate::protocol::job::HintId { owner: NodeId(9), partition, epoch, written, dot };
    let kept = crate::protocol::job::Hint { id, key: key("k"), version, superseded: Context::default(), counted: true };
    let work = |work| [crate::protocol::job::HintJob { job: JobId(1), work }];
    hint::work(cluster.disk(1), &work(HintWork::Keep(kept.into(), Durability::Sync)));
    epochs(&mut cluster, 3);
    assert!(cluster.state.closed().epoch < epoch);
    assert_eq!(cluster.state.undrained().collect::<Vec<_>>(), [NodeId(1)]);
    hint::work(cluster.disk(1), &work(HintWork::Drop([id].into())));
    cluster.advance(3_000);
    assert!(cluster.state.closed().epoch >= epoch);
}

#[test]
fn a_moved_partitions_watermark_advances_after_former_owners_dropped_it() {
    let mut cluster = running_cluster();
    delete(&mut cluster, "k");
    cluster.join(4, &limits());
    cluster.apply(&Entry::Change {
        request: crate::cluster::ChangeRequest::Weight { node: NodeId(4), weight: 300 },
        seen: None,
    });
    cluster.apply_due();
    cluster.advance(20_000);
    assert!(cluster.state.change.is_none());
    assert!(!(1..=4).any(|id| cluster.state.is_leftover(NodeId(id))));
    epochs(&mut cluster, 4);
    cluster.advance(10_000);
    assert_eq!(holders(&cluster, "k"), []);
    let closed = cluster.state.closed().epoch;
    assert!((0..1 << PARTITION_BITS).all(|p| cluster.state.watermark(PartitionId(p)).epoch == closed));
}

#[test]
fn deletes_get_timestamps_above_the_closed_clock_after_clocks_were_set_back() {
    let mut cluster = running_cluster();
    let closed = cluster.state.closed().clock;
    cluster.now.wall_ms -= 7_200_000;
    for (id, peer) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)].map(|(id, peer)| (NodeId(id), NodeId(peer))) {
        cluster.feed(id, Input::Clock { from: peer, clock: cluster.clocks(peer) });
    }
    delete(&mut cluster, "k");
    let timestamps = [1, 2, 3].map(|id| cluster.disk(id).record(&key("k")).latest());
    assert!(timestamps.iter().all(|timestamp| *timestamp > Some(closed)), "{timestamps:?} and {closed:?}");
    epochs(&mut cluster, 4);
    cluster.advance(5_000);
    assert_eq!(holders(&cluster, "k"), []);
}

#[test]
fn a_value_that_expires_long_after_its_write_is_purged_two_epochs_after_that() {
    let mut cluster = running_cluster();
    let request = Request { ttl_ms: Some(30_000), ..Request::new(Operation::Put { key: key("k"), value: "v".into() }) };
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
    epochs(&mut cluster, 29);
    assert_eq!(holders(&cluster, "k"), [1, 2, 3]);
    cluster.advance(2_000);
    epochs(&mut cluster, 2);
    cluster.advance(5_000);
    assert_eq!(holders(&cluster, "k"), []);
    assert!(cluster.are_equal());
}

#[test]
fn a_write_to_a_data_type_keeps_its_first_epoch_open_while_it_reads() {
    let limits = Limits { deadline_default_ms: 60_000, ..limits() };
    let mut cluster = TestCluster::new(&limits);
    epochs(&mut cluster, 4);
    let (began, key) = (cluster.state.epoch, crate::model::id::Key { keyspace: TALLIES, ..key("k") });
    // The other owners never answer the quorum read.
    cluster.cut_after = 0;
    let request = Request::new(Operation::Apply { key, operation: "a".into() });
    cluster.feed(NodeId(1), Input::Client { ticket: Ticket(1), request });
    epochs(&mut cluster, 2);
    assert_eq!(cluster.nodes[&NodeId(1)].0.gc_progress().undrained, Some((began, Undrained::Writes)));
}
