//! What the scenarios share: three nodes that advertise their relays, the keyspaces, and the drivers.

use super::driver::Driver;
use super::relay::{Relay, Traffic};
use mks_client::v1::KeyspaceDefinition;
use mks_tests_cluster::{Cluster, DEADLINE, NodeSetup, WAIT_MAX, definition};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

pub(super) const NODES: [u64; 3] = [1, 2, 3];
/// The only node whose address the drivers get.
pub(super) const SEED: u64 = 1;
const RELAY_PORT: u16 = 7404;

pub(super) const PLAIN: &str = "default";
pub(super) const CAUSAL: &str = "causal";
pub(super) const LINEARIZABLE: &str = "linearizable";
pub(super) const COUNTERS: &str = "counters";
/// Linearizable counters.
pub(super) const IDS: &str = "ids";
/// Counters that only one scenario uses, so that no client knows their type before.
pub(super) const UNUSED: &str = "unused";
/// Each key has only one owner.
pub(super) const ONE_COPY: &str = "one-copy";

pub(super) struct Suite {
    pub(super) drivers: Vec<Driver>,
    /// Another client, whose requests pass no relay. It asks the last node, which no scenario stops.
    pub(super) observer: Driver,
    pub(super) traffic: Arc<Traffic>,
    relays: BTreeMap<u64, Relay>,
    pub(super) cluster: Cluster,
    pub(super) runtime: Runtime,
}

impl Suite {
    /// Starts the cluster, and connects the drivers. They wait `attempt_timeout` for a silent node.
    pub(super) fn start(attempt_timeout: Duration) -> Self {
        Self::connected_with(&json!({
            "timeout_ms": 2 * DEADLINE.as_millis(),
            "attempt_timeout_ms": attempt_timeout.as_millis(),
        }))
    }

    /// Starts the cluster, and connects drivers that set no option.
    pub(super) fn with_defaults() -> Self {
        Self::connected_with(&json!({}))
    }

    fn connected_with(options: &Value) -> Self {
        let behind_relay = |_, setup| NodeSetup { advertised_client_port: Some(RELAY_PORT), ..setup };
        let mut suite = Self {
            drivers: Driver::all(),
            observer: Driver::rust("observer"),
            traffic: Arc::default(),
            relays: BTreeMap::new(),
            cluster: Cluster::empty().formed(3, behind_relay),
            runtime: Runtime::new().unwrap(),
        };
        for node in NODES {
            suite.start_relay(node);
        }
        suite.runtime.block_on(create_keyspaces(&suite.cluster));
        let connect = |address: SocketAddr| {
            let mut request = options.clone();
            request["op"] = "connect".into();
            request["address"] = address.to_string().into();
            request
        };
        let mut direct = connect(suite.cluster.node(3).client_address());
        direct["route"] = false.into();
        suite.observer.ok(direct);
        for driver in &suite.drivers {
            driver.ok(connect(suite.relay_address(SEED)));
        }
        suite
    }

    /// Runs a scenario with all drivers at once, and returns their results. A panic names the driver and the scenario.
    pub(super) fn each<T: Send>(&self, scenario: impl Fn(&Self, &Driver) -> T + Sync) -> Vec<T> {
        let name = std::any::type_name_of_val(&scenario);
        let begin = Instant::now();
        let results: Vec<_> = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for driver in &self.drivers {
                let thread = std::thread::Builder::new().name(format!("{} in {name}", driver.name));
                threads.push(thread.spawn_scoped(scope, || scenario(self, driver)).unwrap());
            }
            threads.into_iter().map(|thread| thread.join().ok()).collect()
        });
        eprintln!("{name} took {:.1?}", begin.elapsed());
        results.into_iter().collect::<Option<_>>().unwrap_or_else(|| panic!("{name} failed; see above"))
    }

    /// Kills a node. Its advertised address then refuses connections.
    pub(super) fn kill(&mut self, node: u64) {
        self.cluster.node_mut(node).kill();
        self.relays.remove(&node);
    }

    /// Stops a node in good order.
    pub(super) fn terminate(&mut self, node: u64) {
        assert!(self.cluster.node_mut(node).terminate().success());
        self.relays.remove(&node);
    }

    pub(super) fn restart(&mut self, node: u64) {
        self.cluster.node_mut(node).start();
        self.cluster.wait_ready();
        self.start_relay(node);
        self.runtime.block_on(self.cluster.wait_back(node));
    }

    pub(super) fn relay_address(&self, node: u64) -> SocketAddr {
        SocketAddr::new(self.cluster.node(node).client_address().ip(), RELAY_PORT)
    }

    fn start_relay(&mut self, node: u64) {
        let target = self.cluster.node(node).client_address();
        self.relays.insert(node, Relay::start(&self.traffic, node, self.relay_address(node), target));
    }
}

async fn create_keyspaces(cluster: &Cluster) {
    let plain = |name: &str| KeyspaceDefinition { name: name.into(), ..KeyspaceDefinition::default() };
    let counters = |name| KeyspaceDefinition { data_type: Some("pn-counter".into()), ..plain(name) };
    for keyspace in [
        definition(CAUSAL, "keep-siblings"),
        counters(COUNTERS),
        counters(UNUSED),
        KeyspaceDefinition { linearizable: Some(true), ..plain(LINEARIZABLE) },
        KeyspaceDefinition { linearizable: Some(true), ..counters(IDS) },
        KeyspaceDefinition { n: Some(1), ..plain(ONE_COPY) },
    ] {
        cluster.node(1).client().create_keyspace(keyspace).await.unwrap();
    }
    cluster.wait_same_epoch().await;
}

/// Polls `check` until it returns true. This is the blocking twin of [`Cluster::eventually`].
#[track_caller]
pub(super) fn eventually(what: &str, mut check: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !check() {
        assert!(begin.elapsed() < WAIT_MAX, "timed out after {WAIT_MAX:?} waiting until: {what}");
        std::thread::sleep(Duration::from_millis(100));
    }
}
