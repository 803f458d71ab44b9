//! Node failures: acknowledged writes survive, and quorum requests keep succeeding.

use mks_client::Client;
use mks_proto::v1::Durability;
use mks_tests_cluster::{Cluster, Load, Node, TextClient as _, definition};
use std::time::{Duration, Instant};

const WORKERS: usize = 8;

/// Clients of the nodes with these ids.
fn clients(cluster: &Cluster, ids: &[u64]) -> Vec<Client> {
    ids.iter().map(|&id| cluster.node(id).client()).collect()
}

async fn run_for(duration: Duration) {
    tokio::time::sleep(duration).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_requests_succeed_while_one_of_three_nodes_is_down() {
    let mut cluster = Cluster::of(3);
    let load = Load::start(&clients(&cluster, &[1, 2]), WORKERS, Durability::Os);
    run_for(Duration::from_secs(1)).await;

    let killed = Instant::now();
    cluster.node_mut(3).kill();
    run_for(Duration::from_secs(5)).await;
    let report = load.stop().await;
    let late = report.failures_since(killed + Duration::from_secs(1));
    assert!(late.is_empty(), "requests begun a second after the kill or later failed: {late:#?}");
    assert!(report.times.len() > 100, "too few responses: {}", report.times.len());

    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
    // Node 3 has rejoined when a write with W = 3 succeeds.
    cluster
        .eventually("a write to all three owners", async |cluster| {
            crate::quorums::put_at(&cluster.node(1).client(), "after", 3, 2_000).await.is_ok()
        })
        .await;
    let client = cluster.node(3).client();
    for (name, value) in report.acknowledged.iter().step_by(7) {
        assert_eq!(client.get_text(name).await.unwrap().as_ref(), Some(value), "{name} was acknowledged");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_survives_the_loss_of_its_bootstrap_node_and_leader() {
    let mut cluster = Cluster::of(3);
    let load = Load::start(&clients(&cluster, &[2, 3]), WORKERS, Durability::Os);
    run_for(Duration::from_secs(1)).await;
    let killed = Instant::now();
    cluster.node_mut(1).kill();
    run_for(Duration::from_secs(4)).await;
    let report = load.stop().await;
    let late = report.failures_since(killed + Duration::from_secs(1));
    assert!(late.is_empty(), "requests begun a second after the kill or later failed: {late:#?}");

    // Another node becomes the leader, so configuration changes succeed too.
    cluster
        .eventually("a keyspace can be created", async |cluster| {
            match cluster.node(2).client().create_keyspace(definition("made-without-node-1", "lww")).await {
                Ok(_) => true,
                Err(failure) => failure.reason() == "EXISTS",
            }
        })
        .await;
    cluster.node_mut(1).start();
    cluster.node_mut(1).wait_ready();
    cluster
        .eventually("the bootstrap node catches up", async |cluster| {
            let client = cluster.node(1).client();
            client.get_text_in("made-without-node-1", "x").await.is_ok_and(|found| found.is_none())
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_acknowledged_with_sync_is_lost_when_all_nodes_are_killed_at_once() {
    let mut cluster = Cluster::of(3);
    let mut acknowledged = std::collections::BTreeMap::new();
    for round in 0..2 {
        let load = Load::start(&clients(&cluster, &[1, 2, 3]), WORKERS, Durability::Sync);
        run_for(Duration::from_secs(2)).await;
        cluster.nodes().for_each(Node::kill);
        let report = load.stop().await;
        assert!(report.acknowledged.len() > 20, "too few writes: {}", report.acknowledged.len());
        // The second round writes the same keys with the same values again, so both rounds may be checked at the end.
        acknowledged.extend(report.acknowledged);

        cluster.nodes().for_each(Node::start);
        cluster.wait_ready();
        let client = cluster.node(1 + round).client();
        for (name, value) in &acknowledged {
            assert_eq!(client.get_text(name).await.unwrap().as_ref(), Some(value), "{name} was acknowledged");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_node_blocks_no_request_and_rejoins_when_it_resumes() {
    let mut cluster = Cluster::of(3);
    let load = Load::start(&clients(&cluster, &[1, 2]), WORKERS, Durability::Os);
    run_for(Duration::from_secs(1)).await;
    let paused = Instant::now();
    // A stopped process keeps its connections open, so its peers detect the failure only by timeouts.
    cluster.node(3).signal("STOP");
    run_for(Duration::from_secs(4)).await;
    cluster.node(3).signal("CONT");
    run_for(Duration::from_secs(1)).await;
    let report = load.stop().await;
    let late = report.failures_since(paused + Duration::from_secs(1));
    assert!(late.is_empty(), "requests begun a second after the pause or later failed: {late:#?}");
    cluster
        .eventually("a write to all three owners", async |cluster| {
            crate::quorums::put_at(&cluster.node(1).client(), "after", 3, 2_000).await.is_ok()
        })
        .await;
    assert!(cluster.node_mut(3).running());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stops_gracefully_under_load_and_loses_nothing() {
    let mut cluster = Cluster::of(3);
    let load = Load::start(&clients(&cluster, &[1, 2]), WORKERS, Durability::Os);
    run_for(Duration::from_secs(1)).await;
    let stopped = Instant::now();
    assert_eq!(cluster.node_mut(3).terminate().code(), Some(0));
    run_for(Duration::from_secs(2)).await;
    let report = load.stop().await;
    let late = report.failures_since(stopped + Duration::from_secs(1));
    assert!(late.is_empty(), "requests begun a second after the stop or later failed: {late:#?}");
    cluster.node_mut(3).start();
    cluster.wait_ready();
    let client = cluster.node(3).client();
    for (name, value) in report.acknowledged.iter().step_by(5) {
        assert_eq!(client.get_text(name).await.unwrap().as_ref(), Some(value), "{name} was acknowledged");
    }
}
