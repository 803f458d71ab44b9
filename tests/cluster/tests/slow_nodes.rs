//! A hung disk, long links and a cut: what the nodes report, and which requests they still serve.
//!
//! No test here limits a latency; `slow_node_latency` measures those. A busy machine can make any node seem slow for a
//! while. So the tests repeat a round of requests until a whole round has the expected result.

use mks_client::v1::{
    ApplyRequest, GetRequest, KeyspaceDefinition, RangeRequest, ReadOptions, ViewRequest, WriteOptions,
};
use mks_client::{Error, key, put_request, request_id};
use mks_tests_cluster::{
    Cluster, Disk, Link, NodeSetup, SHORT_DEADLINE, SlowLinks, TextClient as _, definition, metric_sum, mks_at, skipped,
};
use serde_json::Value;
use std::time::{Duration, Instant};

const FAR: Duration = Duration::from_millis(500);
/// Enough keys that each of four nodes owns some, and forwards others.
const KEYS: usize = 12;

fn three_hosts(config: &str) -> Result<(Cluster, SlowLinks), String> {
    let cluster = Cluster::on_hosts(3, |setup| setup.with(config))?;
    let links = SlowLinks::new(cluster.hosts())?;
    Ok((cluster, links))
}

/// Whether `mks doctor` at node 1 shows the warning `code` about the node `id`.
fn doctor_shows(cluster: &Cluster, code: &str, id: u64) -> bool {
    let output = mks_at(&cluster.node(1).client_address().to_string(), &["--json", "doctor"]);
    let diagnosis: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let names_node = |warning: &Value| warning["text"].as_str().unwrap().contains(&format!("n{id}"));
    diagnosis["warnings"].as_array().unwrap().iter().any(|warning| warning["code"] == code && names_node(warning))
}

/// Whether a node answers `request` with `TIMEOUT` before `limit` has passed.
async fn times_out_within<T>(limit: Duration, request: impl Future<Output = Result<T, Error>>) -> bool {
    matches!(tokio::time::timeout(limit, request).await, Ok(Err(error)) if error.reason() == "TIMEOUT")
}

/// Sends a causal put and an increment for each of [`KEYS`] new keys through each of four nodes.
async fn write_through_all(cluster: &Cluster, round: usize) -> Result<(), Error> {
    for client in (1..=4).map(|id| cluster.node(id).client()) {
        for name in (0..KEYS).map(|number| format!("{round}-{number}")) {
            client.put(put_request(key("carts", name.clone()), "milk")).await?;
            client
                .apply(ApplyRequest { key: Some(key("hits", name)), operation: "add 1".into(), options: None })
                .await?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hung_disk_is_reported_and_fails_no_causal_write() {
    let disk = match Disk::new() {
        Ok(disk) => disk,
        Err(reason) => return skipped("a_hung_disk_is_reported_and_fails_no_causal_write", &reason),
    };
    let cluster = Cluster::empty().formed(4, |id, setup| NodeSetup { disk: (id == 4).then(|| disk.clone()), ..setup });
    let client = cluster.node(1).client();
    let hits = KeyspaceDefinition { name: "hits".into(), data_type: Some("pn-counter".into()), ..Default::default() };
    client.create_keyspace(hits).await.unwrap();
    client.create_keyspace(definition("carts", "keep-siblings")).await.unwrap();
    cluster.wait_same_epoch().await;
    cluster.wait_back(4).await;

    disk.hang();
    for number in 0..KEYS {
        client.put_text(&number.to_string(), "needs an fsync").await.unwrap();
    }
    cluster.eventually("node 4 is not ready", async |cluster| !cluster.node(4).is_ready()).await;
    cluster.eventually("the doctor names node 4", async |cluster| doctor_shows(cluster, "DISK_STALLED", 4)).await;
    let mut round = 0;
    let all_succeed = async |cluster: &Cluster| {
        round += 1;
        write_through_all(cluster, round).await.inspect_err(|error| eprintln!("round {round}: {error}")).is_ok()
    };
    cluster.eventually("causal writes succeed through all nodes", all_succeed).await;
    for number in 0..KEYS {
        let options = Some(WriteOptions { request_id: request_id(), retried: true, ..WriteOptions::default() });
        let add = ApplyRequest { key: Some(key("hits", number.to_string())), operation: "add 1".into(), options };
        cluster
            .eventually("a retry needs no commit of node 4", async |_| client.apply(add.clone()).await.is_ok())
            .await;
    }
    let unknown = cluster.node(4).client().put(put_request(key("new", "k"), "v")).await.unwrap_err();
    assert_eq!(unknown.reason(), "NO_OWNER", "node 4 can't know whether the keyspace exists");

    disk.heal();
    let has_recovered =
        async |cluster: &Cluster| cluster.node(4).is_ready() && !doctor_shows(cluster, "DISK_STALLED", 4);
    cluster.eventually("node 4 has recovered", has_recovered).await;
    let client = cluster.node(4).client();
    for name in (0..KEYS).map(|number| format!("{round}-{number}")) {
        let options = Some(ReadOptions { r: Some(3), ..ReadOptions::default() });
        let cart = GetRequest { key: Some(key("carts", name.clone())), options: options.clone() };
        assert_eq!(client.get_siblings(cart).await.unwrap().versions.len(), 4, "{name}");
        let counter = ViewRequest { key: Some(key("hits", name.clone())), options, ..ViewRequest::default() };
        assert_eq!(client.view(counter).await.unwrap().unwrap().answer, "4", "{name}");
    }
}

/// Sends gets and ranges through node 1. Returns whether node 2 was asked for all, and node 3 for next to none.
async fn reads_avoid_node_3(cluster: &Cluster) -> bool {
    const READS: u32 = 40;
    let received = |id| metric_sum(&cluster.node(id).metrics(), "mks_peer_messages_received_total", &[]) as u32;
    let (near_before, far_before) = (received(2), received(3));
    let client = cluster.node(1).client();
    for name in (0..READS / 2).map(|number| number.to_string()) {
        client.get_text(&name).await.unwrap();
        client.range(RangeRequest { key: Some(key("", name)), ..RangeRequest::default() }).await.unwrap();
    }
    // Messages to node 3 may still be in flight. Background work sends it a few too.
    tokio::time::sleep(FAR).await;
    received(2) - near_before >= READS && received(3) - far_before < READS / 8
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_far_node_is_reported_and_avoided_and_its_clock_is_trusted() {
    // A hedged read would ask the far node too. The limit for clocks is below the travel time of a frame.
    let config = "[limits]\nhedge_after_ms = 20000\nhedge_after_min_ms = 20000\nclock_offset_max_ms = 200";
    let (cluster, links) = match three_hosts(config) {
        Ok(started) => started,
        Err(reason) => return skipped("a_far_node_is_reported_and_avoided_and_its_clock_is_trusted", &reason),
    };
    cluster.wait_back(3).await;
    links.set(3, 1, Link::far(FAR));
    links.set(3, 2, Link::far(FAR));
    cluster.eventually("the doctor names node 3", async |cluster| doctor_shows(cluster, "NODE_SLOW", 3)).await;
    cluster.eventually("reads avoid node 3", reads_avoid_node_3).await;

    let begun = Instant::now();
    cluster.node(3).client().put_text("from", "afar").await.unwrap();
    assert!(begun.elapsed() >= FAR, "the put has crossed a long link");
    for id in 1..=3 {
        let warnings = cluster.node(id).client().status().await.unwrap().warning_details;
        assert!(warnings.iter().all(|warning| warning.code != "CLOCK_OFF"), "node {id}: {warnings:?}");
    }
    drop(links);
    cluster.eventually("the warning ends", async |cluster| !doctor_shows(cluster, "NODE_SLOW", 3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keyspaces_are_created_when_all_nodes_are_500_ms_apart() {
    let (cluster, links) = match three_hosts("") {
        Ok(started) => started,
        Err(reason) => return skipped("keyspaces_are_created_when_all_nodes_are_500_ms_apart", &reason),
    };
    for (host, other) in [(1, 2), (1, 3), (2, 3)] {
        links.set(host, other, Link::far(FAR));
    }
    // Through the leader and both followers.
    for id in 1..=3 {
        let (client, mut attempt) = (cluster.node(id).client(), 0);
        let is_created = async |_: &Cluster| {
            // A failed attempt may have taken its name.
            attempt += 1;
            let created = client.create_keyspace(definition(&format!("far-{id}-{attempt}"), "lww")).await;
            created.inspect_err(|error| eprintln!("node {id}: {error}")).is_ok()
        };
        cluster.eventually("a keyspace is created", is_created).await;
        cluster.wait_same_epoch().await;
        client.put(put_request(key(&format!("far-{id}-{attempt}"), "k"), "v")).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_node_fails_requests_before_their_deadline() {
    let cluster = match Cluster::on_hosts(3, |setup| setup) {
        Ok(cluster) => cluster,
        Err(reason) => return skipped("a_cut_off_node_fails_requests_before_their_deadline", &reason),
    };
    let client = cluster.node(3).client();
    cluster.wait_back(3).await;
    cluster.hosts().isolate(3);
    let deadline = Duration::from_secs(60);
    let patient = client.clone().with_deadline(deadline);
    let get_fails = async |_: &Cluster| times_out_within(SHORT_DEADLINE, patient.get_text("k")).await;
    cluster.eventually("node 3 gives up on a get", get_fails).await;

    assert!(times_out_within(deadline / 2, patient.put_text("k", "alone")).await);
    let range = RangeRequest { key: Some(key("", "k")), ..RangeRequest::default() };
    assert!(times_out_within(deadline / 2, patient.range(range)).await);
    let options = Some(ReadOptions { r: Some(1), ..ReadOptions::default() });
    let own_copy = client.get(GetRequest { key: Some(key("", "k")), options }).await.unwrap();
    assert_eq!(own_copy.version.unwrap().value, "alone", "a smaller quorum is still served");
    let addresses = [3, 1].map(|id| cluster.node(id).client_address().to_string()).join(",");
    let is_served = async |_: &Cluster| mks_at(&addresses, &["put", "other", "v"]).status == 0;
    cluster.eventually("a command passes over its first address", is_served).await;

    cluster.hosts().heal();
    cluster.eventually("node 3 serves again", async |_| client.put_text("k", "served").await.is_ok()).await;
}
