//! Rolling restarts under load.

use mks_client::Client;
use mks_proto::v1::Durability;
use mks_tests_cluster::{Cluster, Failure, Load, LwwWorkload, Progress};
use std::ops::Range;
use std::time::Instant;

const KEYS: u64 = 60;

/// Restarts the nodes one after the other. Returns for each node the time from its stop until its clients are back.
async fn restart_all(cluster: &mut Cluster, load: &Progress) -> Vec<Range<Instant>> {
    let mut downtimes = Vec::new();
    for id in 1..=3 {
        let stopped = Instant::now();
        assert!(cluster.node_mut(id).terminate().success(), "node {id} stops cleanly");
        load.writes(30).await;
        cluster.node_mut(id).start();
        cluster.node_mut(id).wait_ready();
        cluster.wait_back(id).await;
        load.request_of_each_worker().await;
        downtimes.push(stopped..Instant::now());
        load.writes(50).await;
    }
    downtimes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_failover_is_not_affected_by_a_rolling_restart() {
    let mut cluster = Cluster::of(3);
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    let load = Load::start_with_failover(&clients, 4, Durability::Sync);
    load.writes(100).await;
    restart_all(&mut cluster, &load).await;
    load.stop().await.assert_unaffected(&clients[1]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_restart_under_load_fails_no_request_of_other_nodes_and_loses_nothing() {
    let mut cluster = Cluster::of(3);
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    let workload = LwwWorkload::start(&clients, 2, KEYS);
    workload.writes(100).await;
    let downtimes = restart_all(&mut cluster, &workload).await;
    let history = workload.stop().await;

    let is_explained = |failure: &&Failure| downtimes[failure.client].contains(&failure.ended);
    let unexplained: Vec<_> = history.failures.iter().filter(|failure| !is_explained(failure)).collect();
    assert!(unexplained.is_empty(), "{} requests failed while their node ran: {unexplained:#?}", unexplained.len());
    history.assert_converged(&cluster, &clients).await;
}
