//! Measures client latency and the transfer rate while a cluster with much data adds a node and removes it again. See
//! `docs/development/benchmarks.md`.

use crate::measure::{Latencies, clients, json, keys, measure_latencies, setup};
use mks_client::Client;
use mks_tests_cluster::{Cluster, LwwWorkload, metric};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The number of keys whose history is checked during the changes.
const WATCHED: u64 = 60;
/// Time limit of one membership change.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The anti-entropy bytes that each running node has sent and received so far.
fn moved(cluster: &mut Cluster) -> BTreeMap<u64, f64> {
    let running = cluster.nodes().filter_map(|node| node.running().then_some(&*node));
    running.map(|node| (node.id(), metric(&node.metrics(), "mks_sync_bytes_total", &[]))).collect()
}

/// The bytes transferred between all nodes since the snapshot `before`.
fn moved_since(before: &BTreeMap<u64, f64>, cluster: &mut Cluster) -> f64 {
    let now = moved(cluster);
    let bytes: f64 = now.iter().map(|(id, bytes)| bytes - before.get(id).unwrap_or(&0.0)).sum();
    // The sender and the receiver both count each byte, but the counter of a node that has left is gone.
    if now.len() < before.len() { bytes } else { bytes / 2.0 }
}

/// Runs one membership change at half load, and returns the client latencies during the change.
async fn change(cluster: &mut Cluster, arguments: &[&str], half: f64) -> Latencies {
    let address = cluster.node(1).client_address().to_string();
    let (before, begun) = (moved(cluster), Instant::now());
    json(&address, &[&["node"], arguments].concat()).await;
    let watch = tokio::spawn({
        let address = address.clone();
        async move {
            while json(&address, &["moves"]).await["over"] != true {
                assert!(begun.elapsed() < WAIT_MAX, "the change timed out");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            begun.elapsed().as_secs_f64()
        }
    });
    let mut meanwhile = Latencies::default();
    while !watch.is_finished() {
        meanwhile.add(&clients(cluster, Some(half), &[]).await);
    }
    let seconds = watch.await.expect("the change ends");
    let bytes = moved_since(&before, cluster);
    let (mib, rate) = (bytes / f64::from(1 << 20), bytes / f64::from(1 << 20) / seconds);
    println!("{}: {mib:.0} MiB in {seconds:.1} s, {rate:.1} MiB/s", arguments.join(" "));
    meanwhile
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn what_clients_notice_while_a_cluster_grows_and_shrinks() {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        cluster.add(id, &setup(id == 1)).start();
    }
    cluster.wait_ready();
    let full = clients(&cluster, None, &["--fill"]).await["ops_per_s"].as_f64().expect("a number");
    println!("{} keys of 1 KiB; clients: {full:.0} operations/s at full load", keys());
    let half = full / 2.0;
    let before = measure_latencies(&cluster, half).await;
    let coordinators: Vec<Client> = (1..=2).map(|id| cluster.node(id).client()).collect();
    let workload = LwwWorkload::start(&coordinators, 1, WATCHED);

    cluster.add(4, &setup(false)).start();
    cluster.node_mut(4).wait_ready();
    let grows = change(&mut cluster, &["accept", "4"], half).await;
    let grown = measure_latencies(&cluster, half).await;
    let shrinks = change(&mut cluster, &["leave", "4"], half).await;
    assert!(cluster.node_mut(4).wait_exit().success(), "node 4 exits cleanly after leaving");

    let history = workload.stop().await;
    before.show("three nodes");
    grows.show("while the fourth gets its share");
    grown.show("four nodes");
    shrinks.show("while it hands that over again");
    let ratio = |meanwhile: &Latencies| meanwhile.median() / before.median();
    println!("p99 meanwhile / before: {:.2} and {:.2} (goal: 2.00)", ratio(&grows), ratio(&shrinks));
    assert_eq!(grows.failed + shrinks.failed, 0, "no request fails");
    let owners: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    history.assert_converged(&cluster, &owners).await;
}
