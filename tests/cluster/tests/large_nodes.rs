//! Measures an outage, a join and a backup on nodes that hold far more data than their memory limit. See
//! `docs/development/benchmarks.md`.

use crate::measure::{Latencies, clients, json, keys, setup};
use crate::memory::peak_bytes;
use mks_tests_cluster::{Cluster, LwwWorkload, metric_sum};
use std::time::{Duration, Instant};

const LOAD: [&str; 2] = ["--value-size", "4096"];
/// Gets and puts in each second, half of each.
const RATE: f64 = 1_000.0;
const OUTAGE: Duration = Duration::from_secs(60);
/// The number of keys whose history is checked.
const WATCHED: u64 = 60;

/// What the threads for repair, moves and backups have read on all running nodes.
fn background_bytes(cluster: &mut Cluster) -> u64 {
    let pids = cluster.nodes().filter_map(|node| node.running().then(|| node.pid()));
    let threads = pids.flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")).unwrap());
    let read = threads.filter_map(|thread| {
        let file = |name| std::fs::read_to_string(thread.as_ref().ok()?.path().join(name)).ok();
        file("comm").filter(|name| name.trim() == "mks-background")?;
        file("io")?.lines().find_map(|line| line.strip_prefix("rchar: "))?.parse::<u64>().ok()
    });
    read.sum()
}

/// Runs `work` under load, and prints what it has cost. No request may fail meanwhile.
async fn phase(cluster: &mut Cluster, name: &str, work: impl AsyncFnOnce(&Cluster)) {
    let (before, begun, took) = (background_bytes(cluster), Instant::now(), std::cell::Cell::new(None));
    let mut latencies = Latencies::default();
    let load = async {
        while took.get().is_none() {
            latencies.add(&clients(cluster, Some(RATE), &LOAD).await);
        }
    };
    let timed = async {
        work(cluster).await;
        took.set(Some(begun.elapsed()));
    };
    tokio::join!(load, timed);
    let read_mb = (background_bytes(cluster) - before) / 1_000_000;
    println!("{name}: {:.0?}, {read_mb} MB read, p99 {:.1} ms", took.get().unwrap(), latencies.median());
    assert_eq!(latencies.failed, 0, "requests have failed");
}

async fn until(mut is_done: impl AsyncFnMut() -> bool) {
    while !is_done().await {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

fn start(cluster: &mut Cluster, id: u64) {
    let node = cluster.node_mut(id);
    node.set_arguments(&["--set", "node.memory_bytes_max=512MiB"]);
    node.start();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn what_an_outage_a_join_and_a_backup_cost_on_large_nodes() {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        cluster.add(id, &setup(id == 1));
        start(&mut cluster, id);
    }
    cluster.wait_ready();
    let address = |cluster: &Cluster, id| cluster.node(id).client_address().to_string();
    let first = address(&cluster, 1);
    let has_delivered_hints =
        |cluster: &Cluster, id| metric_sum(&cluster.node(id).metrics(), "mks_hints_owed", &[]) == 0.0;
    let begun = Instant::now();
    clients(&cluster, Some(RATE), &[&LOAD[..], &["--fill"]].concat()).await;
    until(async || (1..=3).all(|id| has_delivered_hints(&cluster, id))).await;
    println!("{} keys of 4 KiB are loaded after {:.0?}", keys(), begun.elapsed());
    let workload = LwwWorkload::start(&[cluster.node(1).client(), cluster.node(2).client()], 1, WATCHED);
    phase(&mut cluster, "healthy", async |_| tokio::time::sleep(OUTAGE).await).await;

    cluster.node_mut(3).kill();
    phase(&mut cluster, "one node is down", async |_| tokio::time::sleep(OUTAGE).await).await;
    start(&mut cluster, 3);
    phase(&mut cluster, "it catches up", async |cluster| {
        until(async || cluster.node(3).is_ready() && (1..=2).all(|id| has_delivered_hints(cluster, id))).await;
        json(&address(cluster, 3), &["repair"]).await;
    })
    .await;

    cluster.add(4, &setup(false));
    start(&mut cluster, 4);
    cluster.node_mut(4).wait_ready();
    phase(&mut cluster, "a fourth node joins", async |_| {
        json(&first, &["node", "accept", "4"]).await;
        until(async || json(&first, &["moves"]).await["over"] == true).await;
    })
    .await;

    let to = cluster.path("backups").display().to_string();
    for name in ["a full backup", "an incremental backup"] {
        phase(&mut cluster, name, async |_| drop(json(&first, &["backup", "create", "--to", &to, "--plain"]).await))
            .await;
    }

    workload.stop().await.check().unwrap();
    until(async || (1..=4).all(|id| has_delivered_hints(&cluster, id))).await;
    for id in 1..=4 {
        let compared = json(&address(&cluster, id), &["repair"]).await;
        println!("node {id}: at most {} MiB of memory; {compared}", peak_bytes(cluster.node(id)) >> 20);
        assert_eq!([&compared["mended"], &compared["failed"]], [0, 0], "all copies are equal");
    }
}
