//! Answers that were lost with a closed stream are requested again when the peer reconnects, without waiting for a
//! timeout.

use crate::model::id::NodeId;
use crate::model::limits::Limits;
use crate::model::time::Hlc;
use crate::node::test_cluster::Town;
use crate::protocol::event::Input;
use crate::testing::key;

const ASKS: NodeId = NodeId(1);
const ANSWERS: NodeId = NodeId(2);

/// A cluster that runs anti-entropy and scrub only on demand.
fn town() -> Town {
    Town::new(&Limits { sync_period_ms: 1 << 40, scrub_period_ms: 1 << 40, ..Limits::default() })
}

impl Town {
    /// For two seconds, delivers all messages except the answers from node 2 to node 1.
    fn lose_answers(&mut self) {
        for _ in 0..20 {
            while let Some((from, to, message)) = self.wire.pop_front() {
                if (from, to) != (ANSWERS, ASKS) || !message.is_answer() {
                    let clock = Hlc::from_ms(self.now.wall_ms).into();
                    self.feed(to, Input::Peer { from, clock, message });
                }
            }
            self.now.mono_us += 100_000;
            self.feed(ASKS, Input::Tick);
        }
    }
}

#[test]
fn anti_entropy_resends_its_requests_after_a_reconnect() {
    let mut town = town();
    for i in 0..40 {
        town.write(1 + i % 2, &format!("key {i}"), 10 + i);
    }
    town.feed(ASKS, Input::Repair { partition: None });
    town.lose_answers();
    assert!(town.figures(1).running > 0, "{:?}", town.figures(1));
    town.feed(ASKS, Input::Arrived { peer: ANSWERS });
    town.deliver();
    town.pass(1_000);
    let figures = town.figures(1);
    assert_eq!((figures.running, figures.demanded, figures.failed), (0, 0, 0), "{figures:?}");
    let holds = |id: u64, i: u64| !town.disk(id).record(&key(&format!("key {i}"))).is_empty();
    assert!((0..40).all(|i| holds(1, i) && holds(2, i)));
}

#[test]
fn scrub_resends_its_fetch_after_a_reconnect() {
    let mut town = town();
    for id in 1..=3 {
        town.write(id, "k", 10);
    }
    town.disk(1).damage(&key("k"));
    town.disk(1).restart();
    town.feed(ASKS, Input::Scrub { partition: None });
    town.lose_answers();
    assert_eq!(town.nodes[&ASKS].0.scrub_figures().mended, 0);
    town.feed(ASKS, Input::Arrived { peer: ANSWERS });
    town.deliver();
    assert_eq!(town.nodes[&ASKS].0.scrub_figures().mended, 1);
}
