//! Node failures: acknowledged writes survive, and quorum requests keep succeeding.

use crate::quorums::put_at;
use mks_client::Client;
use mks_proto::v1::Durability;
use mks_tests_cluster::{Cluster, Load, Node, Report, TextClient as _, definition};

const WORKERS: usize = 8;

/// Clients of the nodes with these ids.
fn clients(cluster: &Cluster, ids: &[u64]) -> Vec<Client> {
    ids.iter().map(|&id| cluster.node(id).client()).collect()
}

/// Starts a load on the nodes `ids`, and returns while its requests are in flight.
async fn running_load(cluster: &Cluster, ids: &[u64], durability: Durability) -> Load {
    let load = Load::start(&clients(cluster, ids), WORKERS, durability);
    load.writes(100).await;
    load
}

/// Lets the load run until the nodes `others` report the node `failed` as down, and for some requests after that.
async fn outlast_detection(cluster: &Cluster, load: &Load, failed: u64, others: &[u64]) {
    cluster.wait_down(failed, others).await;
    load.request_of_each_worker().await;
    load.writes(100).await;
}

/// Waits until a write with W = 3 succeeds.
async fn wait_three_owners(cluster: &Cluster) {
    let client = cluster.node(1).client();
    cluster.eventually("a write to all three owners", async |_| put_at(&client, "after", 3).await.is_ok()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quorum_requests_succeed_while_one_of_three_nodes_is_down() {
    let mut cluster = Cluster::of(3);
    let load = running_load(&cluster, &[1, 2], Durability::Os).await;
    cluster.node_mut(3).kill();
    outlast_detection(&cluster, &load, 3, &[1, 2]).await;
    let report = load.stop().await;

    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
    wait_three_owners(&cluster).await;
    report.assert_unaffected(&cluster.node(3).client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_survives_the_loss_of_its_bootstrap_node_and_leader() {
    let mut cluster = Cluster::of(3);
    let load = running_load(&cluster, &[2, 3], Durability::Os).await;
    cluster.node_mut(1).kill();
    outlast_detection(&cluster, &load, 1, &[2, 3]).await;
    load.stop().await.assert_unaffected(&cluster.node(2).client()).await;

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
    let mut all = Report::default();
    for round in 0..2 {
        let load = running_load(&cluster, &[1, 2, 3], Durability::Sync).await;
        // The second round writes the same keys with the same values again, so it must get beyond the first one.
        load.writes(100 + 300 * round).await;
        cluster.nodes().for_each(Node::kill);
        all.acknowledged.extend(load.stop().await.acknowledged);

        cluster.nodes().for_each(Node::start);
        cluster.wait_ready();
        all.assert_kept(&cluster.node(1 + round).client()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_node_blocks_no_request_and_rejoins_when_it_resumes() {
    let mut cluster = Cluster::of(3);
    let load = running_load(&cluster, &[1, 2], Durability::Os).await;
    // A stopped process keeps its connections open, so its peers detect the failure only by timeouts.
    cluster.node(3).signal("STOP");
    outlast_detection(&cluster, &load, 3, &[1, 2]).await;
    cluster.node(3).signal("CONT");
    wait_three_owners(&cluster).await;
    load.writes(100).await;
    load.stop().await.assert_unaffected(&cluster.node(1).client()).await;
    assert!(cluster.node_mut(3).running());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_node_blocks_no_request_before_gossip_detects_it() {
    let cluster = Cluster::configured(3, "[gossip]\nsuspicion_ms = 600000");
    let load = running_load(&cluster, &[1, 2], Durability::Os).await;
    cluster.node(3).signal("STOP");
    load.request_of_each_worker().await;
    load.writes(100).await;
    load.stop().await.assert_unaffected(&cluster.node(1).client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stops_gracefully_under_load_and_loses_nothing() {
    let mut cluster = Cluster::of(3);
    let load = running_load(&cluster, &[1, 2], Durability::Os).await;
    assert_eq!(cluster.node_mut(3).terminate().code(), Some(0));
    outlast_detection(&cluster, &load, 3, &[1, 2]).await;
    let report = load.stop().await;
    cluster.node_mut(3).start();
    cluster.wait_ready();
    report.assert_unaffected(&cluster.node(3).client()).await;
}
