//! Measures the CPU time of transactions, and transfers beside etcd's. `docs/development/benchmarks.md` has the method.

use super::prepare;
use crate::etcd;
use crate::linearizable::KEYSPACE;
use crate::measure::compare;
use crate::query_costs::cpu_us;
use mks_client::v1::get_result::Result::Found;
use mks_client::v1::{GetManyRequest, GetResponse, TransactItem};
use mks_client::{Channel, Client, if_revision, key, put_item, put_request};
use mks_tests_cluster::{Cluster, Disk, NodeSetup};
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const ACCOUNTS: u64 = 10_000;
const CLIENTS: u64 = 32;
const WINDOW: Duration = Duration::from_secs(8);
/// The fsync time of the slow node.
const SLOW_FSYNC: Duration = Duration::from_millis(200);

fn account(number: u64) -> String {
    format!("account-{number}")
}

/// Runs `request` with pairs of different accounts from [`CLIENTS`] tasks. Returns the sorted latencies.
async fn closed_loop<F>(
    time: Duration,
    request: impl Fn(u64, [String; 2]) -> F + Clone + Send + 'static,
) -> Vec<Duration>
where
    F: Future<Output = ()> + Send,
{
    let end = Instant::now() + time;
    let client = |number| {
        let request = request.clone();
        async move {
            let (random, mut latencies) = (RandomState::new(), Vec::new());
            while Instant::now() < end {
                let (drawn, begun) = (random.hash_one(latencies.len()), Instant::now());
                let (from, step) = (drawn % ACCOUNTS, 1 + (drawn >> 32) % (ACCOUNTS - 1));
                request(number, [from, (from + step) % ACCOUNTS].map(account)).await;
                latencies.push(begun.elapsed());
            }
            latencies
        }
    };
    let mut latencies = (0..CLIENTS).map(client).collect::<JoinSet<_>>().join_all().await.concat();
    latencies.sort_unstable();
    latencies
}

async fn open_accounts(cluster: &Cluster) -> Client {
    prepare(cluster, None).await;
    let client = Client::connect(cluster.addresses().split(',')).await.unwrap();
    for first in (0..ACCOUNTS).step_by(100) {
        let items = (first..first + 100).map(|number| put_item(key(KEYSPACE, account(number)), "100"));
        client.transact(items.collect()).await.unwrap();
    }
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn what_a_transaction_costs() {
    let cluster = Cluster::with_default_partitions(3, "");
    let client = open_accounts(&cluster).await;
    let cpu_per_request = async |is_transaction: bool| {
        let (client, before) = (client.clone(), cpu_us(&cluster));
        let request = move |_, names: [String; 2]| {
            let (client, [first, second]) = (client.clone(), names.map(|name| key(KEYSPACE, name)));
            async move {
                if is_transaction {
                    client.transact(vec![put_item(first, "100"), put_item(second, "100")]).await.unwrap();
                } else {
                    client.put(put_request(first, "100")).await.unwrap();
                }
            }
        };
        let count = closed_loop(WINDOW / 4, request).await.len();
        (cpu_us(&cluster) - before) / count as f64
    };
    compare("CPU of a transaction of two puts, in µs of a linearizable put", "at most 6", cpu_per_request).await;
}

fn balance(value: &[u8], amount: i64) -> String {
    (str::from_utf8(value).unwrap().parse::<i64>().unwrap() + amount).to_string()
}

/// Reads both accounts in one request, and writes them in a second one if neither has changed.
async fn transfer(client: Client, names: [String; 2]) {
    let keys = names.map(|name| key(KEYSPACE, name));
    loop {
        let found = client.get_many(GetManyRequest { keys: keys.to_vec(), options: None }).await.unwrap();
        let item = |at: usize, amount| {
            let Some(Found(GetResponse { version: Some(version), .. })) = &found[at].result else {
                panic!("{found:?}")
            };
            let condition = Some(if_revision(version.revision));
            TransactItem { condition, ..put_item(keys[at].clone(), balance(&version.value, amount)) }
        };
        match client.transact(vec![item(0, -1), item(1, 1)]).await {
            Err(error) if error.is_condition_failed() => {}
            result => return drop(result.unwrap()),
        }
    }
}

async fn transfer_in_etcd(channel: Channel, names: [String; 2]) {
    loop {
        let found = etcd::read_together(channel.clone(), &names).await.unwrap();
        let changed = found
            .into_iter()
            .zip([-1, 1])
            .map(|(pair, amount)| etcd::Pair { value: balance(pair.value.as_bytes(), amount), ..pair });
        if etcd::put_if_unchanged(channel.clone(), changed.collect()).await.unwrap() {
            return;
        }
    }
}

/// Prints a row of the table for healthy servers, and one for a slow disk.
async fn measure<F>(store: &str, slow: &Disk, request: impl Fn(u64, [String; 2]) -> F + Clone + Send + 'static)
where
    F: Future<Output = ()> + Send,
{
    for (fault, fsync) in [("healthy", Duration::ZERO), ("one slow disk", SLOW_FSYNC)] {
        slow.delay_fsyncs(fsync);
        closed_loop(WINDOW / 2, request.clone()).await;
        let latencies = closed_loop(WINDOW, request.clone()).await;
        let [p50, p99] = [50, 99].map(|percent| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3);
        println!("| {store} | {fault} | {:.0} | {p50:.1} | {p99:.1} |", latencies.len() as f64 / WINDOW.as_secs_f64());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn transfers_beside_etcd() {
    assert!(etcd::is_installed(), "etcd is not in PATH; install it");
    println!("| store | servers | transfers a second | p50 ms | p99 ms |\n|---|---|---|---|---|");
    let disks = || etcd::IDS.map(|_| Disk::new().unwrap());
    {
        let disks = disks();
        let setup = |id, setup: NodeSetup| NodeSetup {
            disk: Some(disks[id as usize - 1].clone()),
            ..setup.with_default_partitions()
        };
        let cluster = Cluster::empty().formed(3, setup);
        let client = open_accounts(&cluster).await;
        measure("mks", &disks[0], move |_, names| transfer(client.clone(), names)).await;
    }
    let (mut cluster, disks) = (Cluster::empty(), disks());
    for (id, disk) in etcd::IDS.into_iter().zip(&disks) {
        cluster.add(id, &NodeSetup { disk: Some(disk.clone()), ..NodeSetup::default() });
    }
    let _members = etcd::IDS.map(|id| etcd::Member::start(&cluster, id));
    let (leader, channels) = etcd::wait_for_leader(&cluster).await;
    for first in (0..ACCOUNTS).step_by(100) {
        let pairs =
            (first..first + 100).map(|number| etcd::Pair { key: account(number), changed: 0, value: "100".into() });
        assert!(etcd::put_if_unchanged(channels[leader].clone(), pairs.collect()).await.unwrap());
    }
    let request = move |client, names| transfer_in_etcd(channels[client as usize % channels.len()].clone(), names);
    measure("etcd", &disks[leader], request).await;
}
