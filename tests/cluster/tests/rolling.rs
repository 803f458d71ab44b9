//! Rolling restarts under load.

use mks_client::Client;
use mks_proto::v1::Durability;
use mks_tests_cluster::{Cluster, Load, LwwWorkload};
use std::time::{Duration, Instant};

const KEYS: u64 = 60;
/// Requests may fail for this long after a node stops or returns.
const DETECTION_TIME: Duration = Duration::from_secs(1);

/// Restarts the nodes one after the other. Returns each node's id, and the start and end of its downtime.
async fn restart_all(cluster: &mut Cluster) -> Vec<(u64, Instant, Instant)> {
    let mut away = Vec::new();
    for id in 1..=3 {
        let stopped = Instant::now();
        assert!(cluster.node_mut(id).terminate().success(), "node {id} stops cleanly");
        cluster.node_mut(id).start();
        cluster.node_mut(id).wait_ready();
        away.push((id, stopped, Instant::now()));
        cluster.wait_back(id).await;
    }
    away
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_failover_is_not_affected_by_a_rolling_restart() {
    let mut cluster = Cluster::of(3);
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    let load = Load::start_with_failover(&clients, 4, Durability::Sync);
    load.writes(100).await;
    restart_all(&mut cluster).await;
    load.stop().await.assert_unaffected(&clients[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_under_load_fails_no_request_of_other_nodes_and_loses_nothing() {
    let mut cluster = Cluster::of(3);
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    let workload = LwwWorkload::start(&clients, 2, KEYS);
    workload.writes(100).await;
    let begun = Instant::now();
    let away = restart_all(&mut cluster).await;
    let history = workload.stop().await;

    let unexplained = history.failures.iter().filter(|(moment, client, _)| {
        !away.iter().any(|(id, stopped, back)| {
            // Requests to the restarting node may fail until it is back. Other requests may fail only around its stop.
            let own = *client as u64 + 1 == *id && (*stopped..*back + DETECTION_TIME).contains(moment);
            own || (*stopped - DETECTION_TIME..*stopped + DETECTION_TIME).contains(moment)
        })
    });
    let unexplained: Vec<_> = unexplained.collect();
    assert!(unexplained.is_empty(), "{} requests failed: {unexplained:#?}", unexplained.len());
    let acknowledged = history.acknowledged_between(begun, Instant::now());
    assert!(acknowledged > 100, "too few writes: {acknowledged}");
    history.assert_converged(&cluster, &clients).await;
}
