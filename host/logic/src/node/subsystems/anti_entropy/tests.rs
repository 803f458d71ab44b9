//! Tests that periodic and on-demand anti-entropy makes owners converge, also when connections break.

mod slow_peers;
mod turns;

use super::SyncStats;
use crate::index::digest::{Age, Range};
use crate::model::id::{Epoch, NodeId, PartitionId};
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::node::Node;
use crate::node::shared::jobs::JobFor;
use crate::node::shared::stats::Cause;
use crate::node::test_cluster::TestCluster;
use crate::protocol::event::{Input, Ticket};
use crate::protocol::exchange::{SyncAnswer, SyncAsk, SyncRefused};
use crate::protocol::message::{Message, Tag};
use crate::protocol::operation::Operation;
use crate::protocol::request::Request;
use crate::testing::{FakeResolver, LWW, PARTITION_BITS, formed, key, owners};
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Counts the pending disk operations, running anti-entropy comparisons and unanswered peer requests on all nodes. An
/// idle cluster must have none.
fn left_over(cluster: &TestCluster) -> usize {
    let of = |node: &Node| node.jobs.len() + node.anti_entropy.running.len() + node.anti_entropy.served.len();
    cluster.nodes.values().map(|(node, _)| of(node)).sum()
}

fn differing(limits: &Limits) -> TestCluster {
    let mut cluster = TestCluster::new(limits);
    for i in 0..120 {
        cluster.write(1 + i % 3, &format!("key {i}"), 10 + i);
        cluster.write(1 + (i + 1) % 3, &format!("key {}", i / 2), 500 + i);
    }
    assert!(!cluster.are_equal());
    cluster
}

#[test]
fn periodic_comparisons_make_owners_converge() {
    let mut cluster = differing(&Limits::default());
    cluster.advance(3 * 60_000);
    assert!(cluster.are_equal());
    assert_eq!(left_over(&cluster), 0);
    let read = cluster.records_read;
    cluster.advance(2 * 60_000);
    assert_eq!(cluster.records_read, read, "equal owners read no record");
    assert!(cluster.stats(1).clean > 0);
    assert_eq!(cluster.stats(1).failed, 0);
}

#[test]
fn a_repair_on_demand_does_not_wait_for_the_schedule() {
    let mut cluster = differing(&Limits { sync_period_ms: 1 << 40, ..Limits::default() });
    for id in [1, 2] {
        cluster.repair(id);
        cluster.advance(1_000);
    }
    assert!(cluster.are_equal());
    let stats = cluster.stats(1);
    assert_eq!((stats.demanded, stats.running, stats.failed), (0, 0, 0));
    assert!(stats.repaired > 0 && stats.records_sent > 0 && stats.records_received > 0);
    assert_eq!(left_over(&cluster), 0);
}

impl TestCluster {
    fn link_third_node(&mut self, up: bool) {
        for (id, peer) in [(1, 3), (3, 1), (2, 3), (3, 2)] {
            self.feed(NodeId(id), Input::Link { peer: NodeId(peer), up });
        }
    }

    /// The number of partitions that node 1 must compare with node 3 because of missed writes.
    fn partitions_to_compare(&self) -> u32 {
        self.nodes[&NodeId(1)].0.needs_comparison().get(&NodeId(3)).copied().unwrap_or_default()
    }
}

/// A cluster whose third node missed writes while it was unreachable. No node keeps hints.
fn behind() -> TestCluster {
    let mut cluster = TestCluster::new(&Limits {
        sync_period_ms: 1 << 40,
        sync_answer_ms: 1_000,
        hint_bytes_max: 0,
        ..Limits::default()
    });
    cluster.link_third_node(false);
    let put = |i: u64| Request::new(Operation::Put { key: key(&format!("key {i}")), value: "v".into() });
    for i in 0..20 {
        cluster.feed(NodeId(1), Input::Client { ticket: Ticket(i), request: put(i) });
        cluster.wire.retain(|(_, to, _)| *to != NodeId(3));
        cluster.deliver();
    }
    cluster.advance(2_000);
    assert!(!cluster.are_equal());
    cluster
}

#[test]
fn missed_writes_without_hints_are_repaired_when_the_owner_is_back() {
    let mut cluster = behind();
    assert_eq!(cluster.stats(1), SyncStats::default(), "no comparison starts while the owner is unreachable");
    assert!(cluster.partitions_to_compare() > 1, "the missed writes are reported");
    cluster.link_third_node(true);
    cluster.advance(1_000);
    assert!(cluster.are_equal());
    assert_eq!((left_over(&cluster), cluster.partitions_to_compare()), (0, 0));
    assert!(cluster.nodes[&NodeId(1)].0.stats().repairs[Cause::Sync as usize] >= 20);
}

#[test]
fn a_partition_with_missed_writes_stays_marked_until_a_comparison_succeeds() {
    for cut_after in 0..12 {
        let mut cluster = behind();
        cluster.cut_after = cluster.delivered + cut_after;
        cluster.link_third_node(true);
        cluster.advance(1_500);
        assert!(cluster.partitions_to_compare() > 0, "cut after {cut_after}");
        cluster.cut_after = usize::MAX;
        cluster.advance(10_000);
        assert!(cluster.are_equal() && cluster.partitions_to_compare() == 0, "cut after {cut_after}");
    }
}

#[test]
fn missed_writes_are_compared_before_an_operators_repair() {
    let mut cluster = behind();
    cluster.link_third_node(true);
    cluster.feed(NodeId(1), Input::Repair { partition: None });
    let first = cluster.wire.iter().filter(|(_, _, message)| matches!(message, Message::Sync { .. }));
    let to: Vec<NodeId> = first.map(|(_, to, _)| *to).collect();
    assert_eq!(to, [NodeId(3); 4], "all four sessions go to node 3");
}

#[test]
fn periodic_comparisons_skip_the_open_epoch_while_clients_write() {
    let mut cluster = differing(&Limits { sync_period_ms: 4_000, ..Limits::default() });
    for _ in 0..100 {
        cluster.now.mono_us += 100_000;
        for id in [1, 2, 3].map(NodeId) {
            for partition in 0..1 << PARTITION_BITS {
                let now = cluster.now.mono_us;
                cluster.nodes.get_mut(&id).unwrap().0.anti_entropy.note_write(now, PartitionId(partition));
            }
            cluster.feed(id, Input::Tick);
        }
        cluster.deliver();
    }
    assert_eq!(cluster.stats(1).repaired, 0, "all records were written in the open epoch");
    cluster.advance(20_000);
    assert!(cluster.are_equal());
}

#[test]
fn a_link_lost_at_any_message_leaks_no_state() {
    let limits = Limits { sync_period_ms: 1 << 40, sync_answer_ms: 1_000, ..Limits::default() };
    for cut_after in (0..400).step_by(7) {
        let mut cluster = differing(&limits);
        cluster.cut_after = cut_after;
        cluster.repair(1);
        if cut_after % 2 == 0 {
            cluster.feed(NodeId(1), Input::Link { peer: NodeId(2), up: false });
            cluster.feed(NodeId(2), Input::Link { peer: NodeId(1), up: false });
        }
        cluster.advance(400_000);
        assert_eq!(left_over(&cluster), 0, "cut after {cut_after}");
        cluster.cut_after = usize::MAX;
        for peer in [(1, 2), (2, 1)] {
            cluster.feed(NodeId(peer.0), Input::Link { peer: NodeId(peer.1), up: true });
        }
        for id in [1, 2] {
            cluster.repair(id);
            cluster.advance(1_000);
        }
        assert!(cluster.are_equal(), "cut after {cut_after}");
    }
}

#[test]
fn different_resolver_plugins_are_reported_as_drift_and_transfer_nothing() {
    let mut cluster = differing(&Limits { sync_period_ms: 1 << 40, ..Limits::default() });
    let mut other = cluster.state.clone();
    other.keyspaces.get_mut(&LWW).unwrap().resolver_hash.0[0] ^= 1;
    for id in [2, 3].map(NodeId) {
        cluster.feed(id, Input::Cluster(Arc::new(other.clone())));
    }
    cluster.repair(1);
    cluster.advance(1_000);
    let stats = cluster.stats(1);
    assert_eq!((stats.plugin_drift, stats.drifting), (2 << PARTITION_BITS, 2 << PARTITION_BITS));
    assert_eq!((stats.records_sent, stats.records_received), (0, 0));
    cluster.feed(NodeId(1), Input::Cluster(Arc::new(other)));
    cluster.repair(1);
    cluster.advance(1_000);
    assert_eq!((cluster.stats(1).plugin_drift, cluster.stats(1).drifting), (2 << PARTITION_BITS, 0), "plugins match");
}

#[test]
fn owners_in_different_epochs_wait_for_each_other() {
    let mut cluster = differing(&Limits { sync_period_ms: 1 << 40, ..Limits::default() });
    let mut next = cluster.state.clone();
    next.epoch = Epoch(next.epoch.0 + 1);
    cluster.feed(NodeId(1), Input::Cluster(Arc::new(next.clone())));
    cluster.repair(1);
    cluster.advance(1_000);
    assert!(cluster.stats(1).demanded > 0 && cluster.stats(1).records_sent == 0);
    for id in [2, 3].map(NodeId) {
        cluster.feed(id, Input::Cluster(Arc::new(next.clone())));
    }
    cluster.state = next;
    cluster.advance(10_000);
    let stats = cluster.stats(1);
    assert_eq!((stats.demanded, stats.failed, stats.given_up), (0, 0, 0), "{stats:?}");
    cluster.repair(2);
    cluster.advance(1_000);
    assert!(cluster.are_equal());
}

#[test]
fn requests_from_a_node_that_is_no_owner_are_refused() {
    let mut cluster = differing(&Limits::default());
    let state = formed(3, (2, 1, 1));
    let owned = owners(&state, &key("a"));
    cluster.state = state;
    let owner = owned[0];
    cluster.feed(owner, Input::Cluster(Arc::new(cluster.state.clone())));
    let non_owner = *cluster.state.members.keys().find(|id| !owned.contains(id)).unwrap();
    cluster.feed(owner, Input::Link { peer: non_owner, up: true });
    let partition = key("a").place(PARTITION_BITS).partition;
    let range = Range { partition, copies_min: 1, epoch: Epoch(1), age: Age::Open, purged: Epoch(0), closed: Epoch(0) };
    let ask = SyncAsk::Root { range, plugin: 0, root: 0 };
    cluster.wire.clear();
    let clock = Hlc::from_ms(cluster.now.wall_ms).into();
    let ring_digest = cluster.nodes[&owner].0.view.ring_digests.of(Epoch(1));
    cluster
        .feed(owner, Input::Peer { from: non_owner, clock, message: Message::Sync { tag: Tag(5), ring_digest, ask } });
    let answer = SyncAnswer::Refused(SyncRefused::NotOwner);
    assert!(cluster.wire.contains(&(owner, non_owner, Message::Synced { tag: Tag(5), answer, promised: Hlc::ZERO })));
}

#[test]
fn a_small_budget_slows_comparisons_and_does_not_stop_them() {
    let slow = Limits { sync_period_ms: 1 << 40, sync_bytes_per_second: 20_000, ..Limits::default() };
    let mut cluster = differing(&slow);
    cluster.repair(1);
    cluster.advance(1_000);
    let early = cluster.stats(1);
    assert!(early.demanded + early.running > 0 && early.bytes < 80_000, "{early:?}");
    cluster.advance(60_000);
    cluster.repair(2);
    cluster.advance(60_000);
    assert!(cluster.are_equal());
    assert!(cluster.stats(1).bytes < 20_000 * 63);
}

#[test]
fn a_comparison_slows_down_while_a_client_waits_and_does_not_stop() {
    let seconds_of_a_repair = |background_percent_min| {
        let slow = Limits { sync_period_ms: 1 << 40, sync_bytes_per_second: 20_000, ..Limits::default() };
        let mut cluster = differing(&Limits { background_percent_min, ..slow });
        // A peer's disk job that never ends.
        cluster.nodes.get_mut(&NodeId(1)).unwrap().0.new_job(JobFor::Peer { node: NodeId(2), tag: Tag(1) });
        cluster.advance(5_000);
        cluster.repair(1);
        let has_ended = |_: &u32| {
            cluster.advance(1_000);
            cluster.stats(1).demanded + cluster.stats(1).running == 0
        };
        (1..600).find(has_ended).expect("the repair ends")
    };
    let (yielding, full) = (seconds_of_a_repair(25), seconds_of_a_repair(100));
    assert!((2 * full..=5 * full).contains(&yielding), "{yielding} and {full} seconds");
}

#[test]
fn a_node_without_the_plugin_keeps_all_versions_and_converges_once_it_has_it() {
    let mut cluster = TestCluster::new(&Limits { sync_period_ms: 1 << 40, ..Limits::default() });
    let third = NodeId(3);
    cluster.rules.insert(third, FakeResolver::Missing);
    for id in 1..=3 {
        cluster.write(id, "contested", 10);
        cluster.write(id, "contested", 20);
    }
    assert_eq!(cluster.disk(1).record(&key("contested")).versions().len(), 1);
    assert_eq!(cluster.disk(3).record(&key("contested")).versions().len(), 2, "no plugin, no resolution");
    cluster.repair(1);
    cluster.advance(1_000);
    assert_eq!(cluster.disk(3).record(&key("contested")).versions().len(), 2);
    let stats = cluster.stats(1);
    assert!(stats.plugin_drift > 0, "{stats:?}");
    cluster.repair(3);
    cluster.advance(1_000);
    let stats = cluster.stats(3);
    assert_eq!((stats.clean, stats.repaired, stats.records_sent), (0, 0, 0), "{stats:?}");

    cluster.rules.remove(&third);
    cluster.repair(3);
    cluster.advance(1_000);
    assert!(cluster.are_equal(), "with the plugin back, node 3 resolves its siblings");
}
