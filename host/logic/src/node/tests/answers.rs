//! Tests that a node repeats its unanswered requests as soon as a disconnected peer reconnects, without waiting for a
//! timeout.

use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::node::test_cluster::TestCluster;
use crate::protocol::event::Input;
use crate::testing::key;

const REQUESTER: NodeId = NodeId(1);
const RESPONDER: NodeId = NodeId(2);

/// A cluster that runs anti-entropy and scrub only on demand.
fn cluster() -> TestCluster {
    TestCluster::new(&Limits { sync_period_ms: 1 << 40, scrub_period_ms: 1 << 40, ..Limits::default() })
}

impl TestCluster {
    /// For two seconds, delivers all messages except the answers from node 2 to node 1.
    fn lose_answers(&mut self) {
        for _ in 0..20 {
            while let Some((from, to, message)) = self.wire.pop_front() {
                if (from, to) != (RESPONDER, REQUESTER) || !message.is_answer() {
                    let clock = Hlc::from_ms(self.now.wall_ms).into();
                    self.feed(to, Input::Peer { from, clock, message });
                }
            }
            self.now.mono_us += 100_000;
            self.feed(REQUESTER, Input::Tick);
        }
    }
}

#[test]
fn anti_entropy_resends_its_requests_after_a_reconnect() {
    let mut cluster = cluster();
    for i in 0..40 {
        cluster.write(1 + i % 2, &format!("key {i}"), 10 + i);
    }
    cluster.feed(REQUESTER, Input::Repair { partition: None });
    cluster.lose_answers();
    assert!(cluster.stats(1).running > 0, "{:?}", cluster.stats(1));
    cluster.feed(REQUESTER, Input::Arrived { peer: RESPONDER });
    cluster.deliver();
    cluster.advance(1_000);
    let stats = cluster.stats(1);
    assert_eq!((stats.running, stats.demanded, stats.failed), (0, 0, 0), "{stats:?}");
    let holds = |id: u64, i: u64| !cluster.disk(id).record(&key(&format!("key {i}"))).is_empty();
    assert!((0..40).all(|i| holds(1, i) && holds(2, i)));
}

#[test]
fn scrub_resends_its_fetch_after_a_reconnect() {
    let mut cluster = cluster();
    for id in 1..=3 {
        cluster.write(id, "k", 10);
    }
    cluster.disk(1).damage(&key("k"));
    cluster.disk(1).restart();
    cluster.feed(REQUESTER, Input::Scrub { partition: None });
    cluster.lose_answers();
    assert_eq!(cluster.nodes[&REQUESTER].0.scrub_stats().restored, 0);
    cluster.feed(REQUESTER, Input::Arrived { peer: RESPONDER });
    cluster.deliver();
    assert_eq!(cluster.nodes[&REQUESTER].0.scrub_stats().restored, 1);
}
