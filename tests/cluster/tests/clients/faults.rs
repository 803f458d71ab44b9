//! Scenarios in which the node fails that all clients use. Each has a watch there, and draws ids from one counter.

use super::driver::{Driver, Key, Pending, number};
use super::routing::{end_delays, key_on, requests_avoid_slow_nodes};
use super::suite::{IDS, PLAIN, SEED, Suite, UNUSED, eventually};
use mks_tests_cluster::{DEADLINE, Pauses};
use serde_json::json;
use std::collections::HashMap;
use std::time::Duration;

/// How many ids a client draws at once.
const DRAWS: usize = 4;

pub(super) fn a_node_freezes(suite: &Suite) {
    let node = 2;
    let mut work = Work::begin_on(suite, node);
    let frozen = Pauses::endless(suite.cluster.node(node).pid());
    work.draw(suite);
    work.write_to_watches(suite);
    end_delays(suite);
    work.assert_continues(suite);
    drop(frozen);
    suite.runtime.block_on(suite.cluster.wait_back(node));
    // The node has now read the attempts that the clients had given up.
    work.assert_exact_ids(suite);
}

pub(super) fn the_only_seed_is_killed(suite: &mut Suite) {
    let mut work = Work::begin_on(suite, SEED);
    // The node dies with the answers and the changes that it has sent from now on.
    suite.traffic.set_delay(SEED, Duration::from_secs(3_600));
    work.draw(suite);
    work.write_to_watches(suite);
    suite.kill(SEED);
    end_delays(suite);
    work.assert_continues(suite);
    suite.restart(SEED);
    work.assert_exact_ids(suite);
}

/// The node announces its stop on the pipelined streams, while they have requests.
pub(super) fn a_node_stops(suite: &mut Suite) {
    let node = 2;
    let mut work = Work::begin_on(suite, node);
    let puts = suite.each(|_, driver| [(); 50].map(|()| driver.send(driver.key_in(PLAIN).put("value"))));
    work.draw(suite);
    suite.terminate(node);
    work.write_to_watches(suite);
    end_delays(suite);
    puts.into_iter().flatten().for_each(|put| drop(put.ok()));
    work.assert_continues(suite);
    suite.restart(node);
    work.assert_exact_ids(suite);
}

/// The attempts of this suite time out after [`DEADLINE`]. The first `count` also looks up the keyspace's data type.
pub(super) fn reads_leave_a_frozen_node_before_an_attempt_times_out(suite: &Suite) {
    let node = 2;
    let (key, counter) = (key_on(suite, PLAIN, node), key_on(suite, UNUSED, node));
    suite.observer.ok(key.put("value"));
    requests_avoid_slow_nodes(suite, node);
    let _frozen = Pauses::endless(suite.cluster.node(node).pid());
    suite.each(|_, driver| {
        let reads = [
            (key.op_with("get_many", json!({"sort_keys": ["", "absent"]})), json!(["value", null])),
            (counter.op("count"), json!("0")),
            (key.op("range"), json!(["value"])),
        ];
        let sent = reads.map(|(mut read, expected)| {
            read["timeout_ms"] = json!(DEADLINE.as_millis() * 2 / 3);
            (driver.send(read), expected)
        });
        sent.into_iter().for_each(|(read, expected)| assert_eq!(read.ok(), expected));
    });
}

/// What the clients do while a node fails.
struct Work {
    /// The key that each driver watches, by the driver's name.
    watched: HashMap<&'static str, Key>,
    /// The failing node is the first owner of this counter.
    counter: Key,
    draws: Vec<Pending>,
    ids: Vec<u64>,
}

impl Work {
    fn begin_on(suite: &Suite, node: u64) -> Self {
        requests_avoid_slow_nodes(suite, node);
        let counter = key_on(suite, IDS, node);
        let ids = suite.each(|_, driver| number(&driver.ok(counter.draw())));
        let watched = suite.each(|suite, driver| (driver.name, watch_on(suite, driver, node))).into_iter().collect();
        Self { watched, counter, draws: Vec::new(), ids }
    }

    /// Begins draws, and waits until they are on their way.
    fn draw(&mut self, suite: &Suite) {
        let attempts = || suite.traffic.receivers(&self.counter.name).len();
        let goal = attempts() + DRAWS * suite.drivers.len();
        for driver in &suite.drivers {
            self.draws.extend((0..DRAWS).map(|_| driver.send(self.counter.draw())));
        }
        eventually("the clients have sent their draws", || attempts() >= goal);
    }

    fn collect_ids(&mut self) {
        self.ids.extend(self.draws.drain(..).map(|draw| number(&draw.ok())));
    }

    /// Makes a change that the open streams can't deliver. Only a watch that resumes from its token gets it.
    fn write_to_watches(&self, suite: &Suite) {
        for key in self.watched.values() {
            suite.observer.ok(key.put("missed"));
        }
    }

    fn assert_continues(&mut self, suite: &Suite) {
        suite.each(|_, driver| {
            let key = &self.watched[driver.name];
            let change = driver.send(key.op("next_change"));
            assert_eq!(driver.values(key), ["missed"]);
            assert_eq!(change.ok(), "missed");
            driver.ok(key.put("later"));
            // A change may arrive twice.
            eventually("the watch goes on", || driver.ok(key.op("next_change")) == "later");
        });
        self.draw(suite);
        self.collect_ids();
    }

    fn assert_exact_ids(mut self, suite: &Suite) {
        self.draw(suite);
        self.collect_ids();
        self.ids.sort_unstable();
        let count = number(&suite.observer.ok(self.counter.op("count")));
        assert_eq!(self.ids, Vec::from_iter(1..=count), "an id was given twice, or a draw has counted twice");
    }
}

/// Opens watches until one is on this node, and returns its key.
fn watch_on(suite: &Suite, driver: &Driver, node: u64) -> Key {
    let mut key = driver.key_in(PLAIN);
    eventually("a watch avoids slow nodes", || {
        key = driver.key_in(PLAIN);
        driver.ok(key.op("watch"));
        suite.traffic.receivers(&key.name).last() == Some(&node)
    });
    key
}
