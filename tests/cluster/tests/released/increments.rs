//! Clients that increment the keys of a linearizable keyspace with conditional puts, while a test upgrades the nodes.

use mks_client::{Client, key};
use mks_tests_cluster::{Cluster, TextClient as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinSet;

/// Enough keys that nodes of both releases are first owners, and few enough that the clients compete.
const KEYS: u64 = 8;
/// The pause of a client between two increments, which leaves CPU time for other tests.
const PAUSE: Duration = Duration::from_millis(20);
/// The longest deadline that a node accepts.
const DEADLINE: Duration = Duration::from_secs(60);

/// Running clients. Each returns the key and the number of every increment that it has stored.
pub(super) struct Increments {
    keyspace: &'static str,
    count: Arc<AtomicU64>,
    is_over: Arc<AtomicBool>,
    clients: JoinSet<Vec<(u64, u64)>>,
}

impl Increments {
    /// Starts one client for each node. It begins with that node, and retries on the others.
    pub(super) fn start(cluster: &Cluster, keyspace: &'static str) -> Self {
        let mut all = Self { keyspace, count: Arc::default(), is_over: Arc::default(), clients: JoinSet::new() };
        let mut addresses: Vec<String> = cluster.addresses().split(',').map(str::to_owned).collect();
        for _ in 0..addresses.len() {
            addresses.rotate_left(1);
            let client = Client::new(addresses.clone()).unwrap().with_deadline(DEADLINE);
            all.clients.spawn(increment(client, keyspace, Arc::clone(&all.count), Arc::clone(&all.is_over)));
        }
        all
    }

    /// Waits until the clients have stored several more increments for each key.
    pub(super) async fn go_on(&self, cluster: &Cluster) {
        let enough = self.count.load(Relaxed) + 5 * KEYS;
        cluster.eventually("the increments go on", async |_| self.count.load(Relaxed) >= enough).await;
    }

    /// Stops the clients. Asserts that no increment has failed, and that each counts exactly once.
    pub(super) async fn assert_exact(self, reader: &Client) {
        self.is_over.store(true, Relaxed);
        let mut stored = self.clients.join_all().await.concat();
        stored.sort_unstable();
        for number in 0..KEYS {
            let total = reader.get_text_in(self.keyspace, &format!("counter-{number}")).await.unwrap();
            let values: Vec<u64> = stored.iter().filter(|(of, _)| *of == number).map(|(_, value)| *value).collect();
            assert_eq!(values, Vec::from_iter(1..=total.unwrap().parse::<u64>().unwrap()), "key {number}");
        }
    }
}

async fn increment(client: Client, keyspace: &str, count: Arc<AtomicU64>, is_over: Arc<AtomicBool>) -> Vec<(u64, u64)> {
    let mut stored = Vec::new();
    while !is_over.load(Relaxed) {
        let (number, mut next) = (stored.len() as u64 % KEYS, 0);
        let update = client.update(key(keyspace, format!("counter-{number}")), |current| {
            next = current.map_or(0, |text| str::from_utf8(&text).unwrap().parse::<u64>().unwrap()) + 1;
            next.to_string()
        });
        update.await.unwrap();
        stored.push((number, next));
        count.fetch_add(1, Relaxed);
        tokio::time::sleep(PAUSE).await;
    }
    stored
}
