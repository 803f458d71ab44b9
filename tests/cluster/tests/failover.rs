//! Measures how long keys can't be written after `kill -9` of a node, beside etcd after `kill -9` of its leader. See
//! `docs/development/benchmarks.md`.
//!
//! Both stores get the same load through their surviving servers: a put of each key at a fixed interval, whether or not
//! earlier puts have been answered. The result is the longest time between two acknowledgements of one key.

use crate::etcd::{self, IDS};
use crate::linearizable::{KEYSPACE, create_keyspace};
use mks_client::{Channel, Credentials, connect, key, kv_client, put_request};
use mks_tests_cluster::{Cluster, Node, skipped};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// Each node of mks is killed twice.
const KILLS: usize = 6;
const KEYS: usize = 12;
/// The time between two puts of a key. It is also the smallest possible result.
const INTERVAL: Duration = Duration::from_millis(20);
const WARM_UP: Duration = Duration::from_secs(1);
/// How long the load runs before the kill, and after it.
const BEFORE: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(5);
/// A put that takes longer counts as failed.
const PUT_MAX: Duration = Duration::from_secs(1);

/// The longest time without an acknowledgement of some key: before the kill, and from then on.
type Gaps = (Duration, Duration);

/// Puts the keys through `survivors`, and calls `kill` meanwhile. `put` returns whether the put was acknowledged.
async fn gaps<F>(survivors: &[Channel], put: impl Fn(Channel, String) -> F, kill: impl FnOnce()) -> Gaps
where
    F: Future<Output = bool> + Send + 'static,
{
    let mut puts = JoinSet::new();
    let mut load = async |time: Duration| {
        let mut ticks = tokio::time::interval(INTERVAL / KEYS as u32);
        let end = Instant::now() + time;
        for number in (0..KEYS).cycle().take_while(|_| Instant::now() < end) {
            ticks.tick().await;
            let put = put(survivors[number % survivors.len()].clone(), format!("key-{number}"));
            let put = tokio::time::timeout(PUT_MAX, put);
            puts.spawn(async move { (put.await == Ok(true)).then(|| (number, Instant::now())) });
        }
        Instant::now()
    };
    let begun = load(WARM_UP).await;
    let killed = load(BEFORE).await;
    kill();
    let ended = load(AFTER).await;
    let acknowledged: Vec<(usize, Instant)> = puts.join_all().await.into_iter().flatten().collect();
    let mut longest = Gaps::default();
    for key in 0..KEYS {
        let times = acknowledged.iter().filter(|(number, time)| *number == key && (begun..ended).contains(time));
        let mut times: Vec<Instant> = times.map(|(_, time)| *time).chain([begun, ended]).collect();
        times.sort_unstable();
        for pair in times.windows(2) {
            let longest = if pair[1] < killed { &mut longest.0 } else { &mut longest.1 };
            *longest = (pair[1] - pair[0]).max(*longest);
        }
    }
    longest
}

fn show(what: &str, all: &[Gaps]) {
    let sorted = |part: fn(&Gaps) -> Duration| {
        let mut ms: Vec<u128> = all.iter().map(|gaps| part(gaps).as_millis()).collect();
        ms.sort_unstable();
        ms
    };
    println!(
        "{what}: a key waits up to {:?} ms; before the kills {:?} ms",
        sorted(|gaps| gaps.1),
        sorted(|gaps| gaps.0)
    );
}

async fn channels(addresses: impl Iterator<Item = String>) -> Option<Vec<Channel>> {
    let mut channels = Vec::new();
    for address in addresses {
        channels.push(connect(&address, &Credentials::default()).await.ok()?);
    }
    Some(channels)
}

async fn measure_mks(cluster: &mut Cluster) -> Vec<Gaps> {
    create_keyspace(cluster, None).await;
    let put =
        |channel, name| async move { kv_client(channel).put(put_request(key(KEYSPACE, name), "v")).await.is_ok() };
    let mut all = Vec::new();
    for victim in IDS.into_iter().cycle().take(KILLS) {
        let survivors = IDS.into_iter().filter(|id| *id != victim);
        let survivors = channels(survivors.map(|id| cluster.node(id).client_address().to_string())).await.unwrap();
        all.push(gaps(&survivors, put, || cluster.node(victim).signal("KILL")).await);
        cluster.node_mut(victim).wait_exit();
        cluster.node_mut(victim).start();
        cluster.node_mut(victim).wait_ready();
        cluster.wait_back(victim).await;
    }
    all
}

async fn measure_etcd(cluster: &Cluster) -> Vec<Gaps> {
    let mut members = IDS.map(|id| Some(etcd::Member::start(cluster, id)));
    let put = |channel, key| async move { etcd::put(channel, key, "v".into()).await.is_ok() };
    let mut all = Vec::new();
    for _ in 0..KILLS {
        let (leader, mut survivors) = etcd::wait_for_leader(cluster).await;
        survivors.remove(leader);
        all.push(gaps(&survivors, put, || members[leader].as_mut().unwrap().0.kill().unwrap()).await);
        members[leader] = None;
        members[leader] = Some(etcd::Member::start(cluster, IDS[leader]));
    }
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn how_long_keys_are_unavailable_after_a_kill() {
    let mut cluster = Cluster::with_default_partitions(3, "");
    show("mks, a node is killed (goal: 200 ms)", &measure_mks(&mut cluster).await);
    cluster.nodes().for_each(Node::kill);
    if etcd::is_installed() {
        show("etcd, the leader is killed", &measure_etcd(&cluster).await);
    } else {
        skipped("how_long_keys_are_unavailable_after_a_kill", "etcd is not installed, so only mks was measured");
    }
}
