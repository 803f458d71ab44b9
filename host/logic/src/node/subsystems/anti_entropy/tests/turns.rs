//! Tests that the repairs of one partition don't repeat each other's work.

use crate::cluster::LEVEL;
use crate::model::id::{Key, NodeId};
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::protocol::event::Input;
use crate::testing::key;

const KEYS: u64 = 2_000;
const MISSED: u64 = 100;

/// A cluster with one wide partition key, in which the third node has missed some writes.
fn behind() -> TestCluster {
    let limits = Limits { sync_period_ms: 1 << 40, sync_message_bytes_max: 4_096, ..Limits::default() };
    let mut cluster = TestCluster::new(&limits);
    cluster.state.level = LEVEL;
    cluster.publish_state();
    for (id, number) in (1..=3).flat_map(|id| (0..KEYS).map(move |number| (id, number))) {
        let is_replaced = id < 3 && number % (KEYS / MISSED) == 0;
        let key = Key { sort_key: number.to_be_bytes().to_vec().into(), ..key("wide") };
        cluster.write_key(id, &key, 1, 10 + u64::from(is_replaced));
    }
    cluster
}

#[test]
fn a_repair_fetches_each_missed_write_from_one_owner() {
    let mut cluster = behind();
    cluster.repair(3);
    cluster.advance(5_000);
    assert!(cluster.are_equal());
    assert_eq!((cluster.stats(3).records_received, cluster.stats(3).demanded), (MISSED, 0));
}

#[test]
fn a_repair_waits_for_the_comparison_of_a_large_bucket_that_another_owner_runs() {
    let mut alone = behind();
    alone.repair(1);
    alone.advance(5_000);

    let mut cluster = behind();
    cluster.feed(NodeId(1), Input::Repair { partition: None });
    while cluster.nodes[&NodeId(1)].0.anti_entropy.running.values().all(|running| running.session.stats().sent == 0) {
        assert_eq!(cluster.stats(1).repaired, 0, "the comparison needs several requests");
        cluster.now.mono_us += 100;
        cluster.feed(NodeId(1), Input::Tick);
        if let Some((from, to, message)) = cluster.wire.pop_front() {
            cluster.feed(to, Input::Peer { from, clock: cluster.clocks(from), message });
        }
    }
    cluster.repair(3);
    cluster.advance(5_000);
    assert!(cluster.are_equal());
    assert_eq!((cluster.records_read, cluster.stats(3).demanded), (alone.records_read, 0));
}
