//! Libraries with their defaults write plain keys while each node in turn is killed and frozen.

use super::driver::{Driver, Key, Pending};
use super::routing::{all_nodes_are_used, end_delays};
use super::suite::{NODES, PLAIN, Suite};
use mks_client::v1::{GetManyRequest, get_result};
use mks_tests_cluster::{Pauses, text};
use std::collections::VecDeque;
use std::time::Duration;

/// How many puts of distinct keys each client has on their way.
const WINDOW: usize = 24;
/// Each node is killed and frozen, and the clients write before and during each failure.
const STEPS: usize = 4 * NODES.len();
const KEYS_PER_READ: usize = 500;

/// Each client writes at least `keys` distinct keys. It also overwrites one key through each failure.
pub(super) fn no_write_fails(keys: usize) {
    let mut suite = Suite::with_defaults();
    suite.each(all_nodes_are_used);
    let mut load = Load { step: keys.div_ceil(STEPS), ..Load::default() };
    for node in NODES {
        load.write_step(&suite);
        // The node dies with the answers to the writes that it gets from now on.
        suite.traffic.set_delay(node, Duration::from_secs(3_600));
        let overwrites = load.send_burst(&suite);
        std::thread::sleep(Duration::from_millis(200));
        suite.kill(node);
        end_delays(&suite);
        load.continue_after(&suite, overwrites);
        suite.restart(node);
        load.assert_last_overwrite_stays(&suite);

        load.write_step(&suite);
        let frozen = Pauses::endless(suite.cluster.node(node).pid());
        let overwrites = load.send_burst(&suite);
        load.continue_after(&suite, overwrites);
        drop(frozen);
        // The node now reads the attempts that the clients have given up.
        suite.runtime.block_on(suite.cluster.wait_back(node));
        load.assert_last_overwrite_stays(&suite);
    }
    for driver in &suite.drivers {
        load.assert_all_stored(&suite, driver);
    }
}

#[derive(Default)]
struct Load {
    step: usize,
    /// How many distinct keys each client has got. The value of a key is its number.
    keys: usize,
    pending: VecDeque<Pending>,
    /// How often each client has overwritten its one key. That number is also the value.
    overwrites: usize,
}

fn key_of(driver: &Driver, name: impl std::fmt::Display) -> Key {
    Key { keyspace: PLAIN.to_owned(), name: format!("{}-{name}", driver.name) }
}

impl Load {
    fn send_next_key(&mut self, suite: &Suite) {
        let put = |driver: &Driver| driver.send(key_of(driver, self.keys).put(&self.keys.to_string()));
        self.pending.extend(suite.drivers.iter().map(put));
        self.keys += 1;
    }

    fn overwrite(&mut self, suite: &Suite) -> Vec<Pending> {
        self.overwrites += 1;
        let value = self.overwrites.to_string();
        suite.drivers.iter().map(|driver| driver.send(key_of(driver, "one").put(&value))).collect()
    }

    /// Ends with an overwrite, so that the next one meets a recent value.
    fn write_step(&mut self, suite: &Suite) {
        for _ in 0..self.step {
            self.send_next_key(suite);
            let excess = self.pending.len().saturating_sub(WINDOW * suite.drivers.len());
            self.pending.drain(..excess).for_each(succeed);
        }
        self.overwrite(suite).into_iter().chain(self.pending.drain(..)).for_each(succeed);
    }

    /// Begins writes before the clients can notice a failure. Returns the overwrites among them.
    fn send_burst(&mut self, suite: &Suite) -> Vec<Pending> {
        let overwrites = self.overwrite(suite);
        (0..WINDOW).for_each(|_| self.send_next_key(suite));
        overwrites
    }

    fn continue_after(&mut self, suite: &Suite, overwrites: Vec<Pending>) {
        overwrites.into_iter().for_each(succeed);
        self.assert_last_overwrite_stays(suite);
        self.write_step(suite);
    }

    fn assert_last_overwrite_stays(&self, suite: &Suite) {
        for driver in &suite.drivers {
            assert_eq!(driver.values(&key_of(driver, "one")), [self.overwrites.to_string()], "{}", driver.name);
        }
    }

    fn assert_all_stored(&self, suite: &Suite, driver: &Driver) {
        let client = suite.cluster.node(1).client();
        for numbers in Vec::from_iter(0..self.keys).chunks(KEYS_PER_READ) {
            let keys = numbers.iter().map(|number| mks_client::key(PLAIN, key_of(driver, number).name)).collect();
            let results = suite.runtime.block_on(client.get_many(GetManyRequest { keys, options: None })).unwrap();
            for (number, read) in numbers.iter().zip(results) {
                let Some(get_result::Result::Found(found)) = read.result else { panic!("key {number}: {read:?}") };
                assert_eq!(text(found), Some(number.to_string()));
            }
        }
    }
}

fn succeed(put: Pending) {
    put.ok();
}
