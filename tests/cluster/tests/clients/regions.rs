//! The scenario for a cluster with regions. It has a cluster of its own, in which each region has one node.

use super::driver::Driver;
use super::suite::eventually;
use mks_client::Client;
use mks_tests_cluster::{Cluster, NodeSetup, TextClient as _, mks_at};
use serde_json::json;
use std::net::SocketAddr;

/// A request to a dead region takes all of this time.
const TIMEOUT_MS: u64 = 8_000;
/// No node listens on this port.
const CLOSED_PORT: u16 = 7404;

/// Repeats a command until it succeeds, because the cluster refuses it until it knows enough about its nodes.
fn command(cluster: &Cluster, words: &str) {
    let (address, arguments) = (cluster.node(1).client_address().to_string(), words.split(' ').collect::<Vec<_>>());
    eventually(words, || mks_at(&address, &arguments).status == 0);
}

/// Starts node 1 in `eu`, node 2 in `us`, and a witness region. The keyspace `default` is in both regions.
fn two_regions() -> Cluster {
    let mut cluster = Cluster::of(1);
    command(&cluster, "region add eu --copies 1 --wait");
    for id in [2, 3] {
        cluster.add(id, &NodeSetup::joiner(&[1])).start();
    }
    command(&cluster, "region add us --nodes 2 --wait");
    command(&cluster, "region add tie --nodes 3 --witness --wait");
    command(&cluster, "keyspace alter default --regions 2 --wait");
    cluster.wait_ready();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let voters = async |cluster: &Cluster| cluster.node(1).client().status().await.unwrap().log.unwrap().voters.len();
    runtime.block_on(cluster.eventually("all nodes vote", async |cluster| voters(cluster).await == 3));
    runtime.block_on(cluster.wait_same_epoch());
    cluster
}

#[test]
fn all_clients_stay_in_their_region_until_it_is_removed() {
    let (mut cluster, drivers) = (two_regions(), Driver::all());
    let [eu, us] = [1, 2].map(|id| cluster.node(id).client_address());
    let address = format!("{} {us} {eu}", SocketAddr::new(eu.ip(), CLOSED_PORT));
    let keys: Vec<_> = drivers.iter().map(|driver| driver.key_in("default")).collect();
    for (driver, key) in drivers.iter().zip(&keys) {
        let times = json!(TIMEOUT_MS);
        driver.ok(json!({"op": "connect", "address": address, "timeout_ms": times, "attempt_timeout_ms": times}));
        driver.ok(key.put("from us"));
        let arrived = || mks_at(&eu.to_string(), &["get", &key.name]).text().contains("from us");
        eventually("the write has reached the other region", arrived);
    }

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let connecting = async { Client::new([us.to_string()])?.with_fallback_region("eu").discover().await };
    let with_fallback = runtime.block_on(connecting).unwrap();

    cluster.node_mut(2).kill();
    eventually("a client with a fallback writes", || runtime.block_on(with_fallback.put_text("key", "value")).is_ok());
    let reads: Vec<_> = drivers.iter().zip(&keys).map(|(driver, key)| driver.send(key.op("get"))).collect();
    for error in reads.into_iter().map(|read| read.error()["message"].take()) {
        assert!(error.as_str().unwrap().replace('\'', "\"").contains("region \"us\""), "{error}");
    }

    command(&cluster, "region remove us --force --yes --wait");
    for (driver, key) in drivers.iter().zip(&keys) {
        eventually("the client has found another region", || driver.send(key.op("get")).wait().is_ok());
        assert_eq!(driver.values(key), ["from us"]);
    }
}
