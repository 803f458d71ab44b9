//! Tests how many comparisons run beside far and hung peers.

use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::node::test_cluster::TestCluster;
use crate::protocol::event::Input;
use crate::protocol::timing::FrameTiming;
use crate::replica::moves::Phase;
use crate::testing::PARTITION_BITS;
use core::mem::take;

const ROUND_TRIP_US: u64 = 70_000;
const PARTITIONS: u64 = 1 << PARTITION_BITS;

fn on_demand() -> Limits {
    Limits { sync_period_ms: 1 << 40, ..Limits::default() }
}

impl TestCluster {
    fn measure_as_far(&mut self, id: u64, peers: &[u64]) {
        let timing = FrameTiming { echo_us: Some(self.now.mono_us), ..FrameTiming::default() };
        self.now.mono_us += ROUND_TRIP_US;
        peers.iter().for_each(|peer| self.feed(NodeId(id), Input::Timing { from: NodeId(*peer), timing }));
    }

    /// Lets `took_us` pass, in which all requests are answered except those to `silent` nodes. Then ticks node `id`.
    fn round_trip(&mut self, id: u64, took_us: u64, silent: &[u64]) {
        self.now.mono_us += took_us;
        for _direction in 0..2 {
            for (from, to, message) in take(&mut self.wire).into_iter().filter(|(_, to, _)| !silent.contains(&to.0)) {
                self.feed(to, Input::Peer { from, clock: self.clocks(from), message });
            }
        }
        self.feed(NodeId(id), Input::Tick);
    }

    /// Runs 100 round trips, and returns the highest number of comparisons that node `id` ran at once.
    fn most_running(&mut self, id: u64, took_us: u64, silent: &[u64]) -> u64 {
        let running = |_| {
            self.round_trip(id, took_us, silent);
            self.stats(id).running
        };
        (0..100).map(running).max().unwrap()
    }
}

/// A cluster in which node 1 has begun a repair.
fn repairing(limits: &Limits, far: &[u64]) -> TestCluster {
    let mut cluster = TestCluster::new(limits);
    cluster.measure_as_far(1, far);
    cluster.feed(NodeId(1), Input::Repair { partition: None });
    cluster
}

/// A cluster in which node 4 has begun to fetch its partitions.
fn joining(far: &[u64]) -> TestCluster {
    let mut cluster = TestCluster::new(&on_demand());
    cluster.join(4, &on_demand());
    cluster.measure_as_far(4, far);
    let begin = cluster.state.due().unwrap();
    cluster.state.apply(&begin).unwrap();
    cluster.publish_state();
    cluster
}

#[test]
fn a_repair_fills_long_links() {
    let mut cluster = repairing(&on_demand(), &[2, 3]);
    // Four comparisons at a time would need 24 round trips.
    (0..8).for_each(|_| cluster.round_trip(1, ROUND_TRIP_US, &[]));
    let stats = cluster.stats(1);
    assert_eq!((stats.demanded, stats.failed, stats.clean), (0, 0, 2 * 3 * PARTITIONS));
}

#[test]
fn a_move_fills_long_links() {
    assert_eq!(joining(&[]).most_running(4, ROUND_TRIP_US, &[]), 3);
    assert!(joining(&[1, 2, 3]).most_running(4, ROUND_TRIP_US, &[]) > 6);
}

#[test]
fn short_links_and_full_links_get_no_more_comparisons() {
    assert_eq!(repairing(&on_demand(), &[]).most_running(1, 100, &[]), 4);
    assert_eq!(repairing(&on_demand(), &[2, 3]).most_running(1, 3 * ROUND_TRIP_US, &[]), 4);
}

#[test]
fn a_far_peer_gets_no_more_requests_than_it_serves() {
    let limits = Limits { sync_served_max: 5, ..on_demand() };
    assert_eq!(repairing(&limits, &[2, 3]).most_running(1, ROUND_TRIP_US, &[]), 2 * 5);
}

#[test]
fn near_owners_are_compared_before_a_far_one_has_answered() {
    let mut cluster = repairing(&on_demand(), &[3]);
    assert_eq!(cluster.most_running(1, 100, &[3]), 5);
    assert_eq!(cluster.stats(1).demanded, PARTITIONS);
}

#[test]
fn a_hung_peer_leaves_the_slots_to_the_others() {
    let mut cluster = repairing(&on_demand(), &[]);
    assert_eq!(cluster.most_running(1, ROUND_TRIP_US, &[3]), 2 * 4);
    assert_eq!((cluster.stats(1).demanded, cluster.stats(1).running), (PARTITIONS, 4));
    let wake_us = cluster.nodes[&NodeId(1)].0.subsystems_wake();
    assert!(wake_us > Some(cluster.now.mono_us), "the waiting comparisons don't keep the node awake");
}

#[test]
fn a_move_fetches_from_the_other_owners_beside_a_hung_one() {
    let mut cluster = joining(&[]);
    cluster.most_running(4, ROUND_TRIP_US, &[3]);
    let node = &cluster.nodes[&NodeId(4)].0;
    let moves = node.moves.status(&node.view);
    let unfinished = moves.iter().filter(|moving| moving.phase != Phase::Held).count();
    assert!(moves.len() > 10 && unfinished <= 3, "{moves:?}");
}
