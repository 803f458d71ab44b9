//! Tombstone GC: deleted keys are removed from all disks, and are never resurrected.
//!
//! These tests open the data directories of stopped nodes, as their next start would.

use bytes::Bytes;
use mks_client::{Client, get_request, key};
use mks_logic::index::tombstones::{MARKS_SPAN, read_entry_key};
use mks_logic::port::Table;
use mks_proto::v1::batch_result::Result as Outcome;
use mks_proto::v1::{BatchItem, BatchRequest, BatchResult, GetRequest, ReadOptions, WriteOptions};
use mks_tests_cluster::{Cluster, Node, WAIT_MAX, copy_directory, metric, mks, text};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

const KEYS: usize = 300;
/// The number of keys in the measurement. `MKS_PURGE_KEYS` overrides it.
const MEASURED_KEYS: usize = 20_000;
/// Items of one batch.
const BATCH_ITEMS: usize = 500;

fn name(i: usize) -> String {
    format!("gone-{i:07}")
}

/// Puts `value` to all keys, or deletes them if it is `None`, with the write quorum `w`.
async fn write(client: &Client, keys: usize, value: Option<&str>, w: u32) {
    let all: Vec<usize> = (0..keys).collect();
    for part in all.chunks(BATCH_ITEMS) {
        let item = |i: &usize| BatchItem {
            key: Some(key("", name(*i))),
            value: value.map(|value| Bytes::copy_from_slice(value.as_bytes())),
            ..BatchItem::default()
        };
        let options = WriteOptions { w: Some(w), ..WriteOptions::default() };
        let request = BatchRequest { items: part.iter().map(item).collect(), options: Some(options) };
        let response = client.batch(request).await.expect("enough owners are up");
        let written = |result: &BatchResult| matches!(result.result, Some(Outcome::Written(_)));
        assert!(response.results.len() == part.len() && response.results.iter().all(written), "{response:?}");
    }
}

/// The tombstone GC section of `mks --json status`.
fn gc_status(node: &Node) -> serde_json::Value {
    let output = mks(&["--addr", &node.client_address().to_string(), "--json", "status"]);
    assert_eq!(output.status, 0, "{output:?}");
    let status: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
    status["seals"].clone()
}

/// Starts the next epoch, as any configuration change does.
fn advance(node: &Node) {
    let output = mks(&["--addr", &node.client_address().to_string(), "keyspace", "alter", "default", "--w", "2"]);
    assert_eq!(output.status, 0, "{output:?}");
}

pub(crate) fn epoch(node: &Node) -> u64 {
    let output = mks(&["--addr", &node.client_address().to_string(), "--json", "epoch"]);
    let epochs: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
    epochs["epoch"].as_u64().expect("a number")
}

pub(crate) fn watermark(node: &Node) -> f64 {
    metric(&node.metrics(), "mks_sealed_epoch", &[])
}

fn purged(node: &Node) -> f64 {
    metric(&node.metrics(), "mks_tombstones_purged_total", &[])
}

/// Counts the records and the tombstone index entries on the disk of a stopped node.
fn left(node: &mut Node) -> (usize, usize) {
    assert!(!node.running());
    let store = crate::kills::store_of(node);
    let (mut records, mut notes) = (0, 0);
    let scanned = store.scan(Table::Records, &[], None, &mut |_, _| {
        records += 1;
        ControlFlow::Continue(())
    });
    scanned.expect("the scan succeeds");
    let scanned = store.scan(Table::Digests, MARKS_SPAN.1, None, &mut |key, _| {
        notes += usize::from(read_entry_key(key).is_some());
        ControlFlow::Continue(())
    });
    scanned.expect("the scan succeeds");
    (records, notes)
}

async fn wait_purged(cluster: &Cluster, deleted_in: u64) {
    cluster
        .eventually("every node has advanced its watermarks and purged", async |cluster| {
            [1, 2, 3].iter().all(|id| {
                let node = cluster.node(*id);
                watermark(node) >= deleted_in as f64 && metric(&node.metrics(), "mks_purging_partitions", &[]) == 0.0
            })
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tombstones_are_purged_from_all_disks_after_two_epochs() {
    let mut cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    write(&client, KEYS, Some("value"), 3).await;
    write(&client, KEYS, None, 3).await;
    let deleted_in = epoch(cluster.node(1));
    assert_eq!(purged(cluster.node(1)), 0.0, "no tombstone is purged before its epoch ends");
    advance(cluster.node(1));
    advance(cluster.node(2));
    wait_purged(&cluster, deleted_in).await;
    assert!([1, 2, 3].iter().all(|id| purged(cluster.node(*id)) >= KEYS as f64));
    for node in cluster.nodes() {
        node.terminate();
        assert_eq!(left(node), (0, 0), "records and notes on the disk of node {}", node.id());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_down_node_blocks_tombstone_gc_visibly_and_resurrects_nothing() {
    let mut cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    write(&client, KEYS, Some("value"), 3).await;
    cluster.node_mut(3).terminate();
    write(&client, KEYS, None, 2).await;
    let deleted_in = epoch(cluster.node(1));
    for _ in 0..4 {
        advance(cluster.node(1));
    }
    cluster
        .eventually("the status names the node that blocks tombstone GC", async |cluster| {
            let waits = gc_status(cluster.node(1))["waits"].to_string();
            waits.contains("n3 (does not answer gossip") && waits.contains("node replace 3 --by")
        })
        .await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(watermark(cluster.node(1)) < deleted_in as f64 && purged(cluster.node(1)) == 0.0);
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
    // A restarted node can report as drained only the epoch in which it started, and later epochs.
    for _ in 0..3 {
        advance(cluster.node(1));
    }
    wait_purged(&cluster, deleted_in).await;
    for id in 1..=3 {
        let options = ReadOptions { r: Some(1), ..ReadOptions::default() };
        for i in 0..KEYS {
            let request = GetRequest { options: Some(options.clone()), ..get_request(key("", name(i))) };
            assert_eq!(
                cluster.node(id).client().get(request).await.map(text).unwrap(),
                None,
                "{} on node {id}",
                name(i)
            );
        }
    }
    for node in cluster.nodes() {
        node.terminate();
        assert_eq!(left(node), (0, 0), "records and notes on the disk of node {}", node.id());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_from_before_a_purge_is_refused() {
    let mut cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    write(&client, KEYS, Some("value"), 3).await;
    let snapshot = cluster.path("snapshot");
    cluster.node_mut(3).copy_data_dir(&snapshot);
    write(&client, KEYS, None, 3).await;
    let deleted_in = epoch(cluster.node(1));
    for _ in 0..3 {
        advance(cluster.node(1));
    }
    wait_purged(&cluster, deleted_in).await;
    cluster.node_mut(3).kill();
    let lost = cluster.path("lost");
    cluster.node_mut(3).take_data_dir(&lost);
    copy_directory(&snapshot, &cluster.node(3).data_dir());
    for start in 1..=2 {
        let log = cluster.node_mut(3).start_refused();
        assert!(log.contains("old copy"), "start {start}: the snapshot would resurrect deleted keys:\n{log}");
    }
}

/// `MKS_PURGE_KEYS=1000000 cargo test ... --test cluster -- --ignored --nocapture a_million` measures.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement"]
async fn a_million_deleted_keys_leave_the_disks() {
    let keys = std::env::var("MKS_PURGE_KEYS").map_or(MEASURED_KEYS, |text| text.parse().expect("a number"));
    let mut cluster = Cluster::with_default_partitions(3, "");
    let client = cluster.node(1).client();
    let begin = Instant::now();
    write(&client, keys, Some("value"), 3).await;
    let put = begin.elapsed();
    write(&client, keys, None, 3).await;
    let deleted = begin.elapsed() - put;
    let deleted_in = epoch(cluster.node(1));
    advance(cluster.node(1));
    advance(cluster.node(1));
    let begin = Instant::now();
    let is_over = |cluster: &Cluster| {
        let over = |node: &Node| {
            watermark(node) >= deleted_in as f64 && metric(&node.metrics(), "mks_purging_partitions", &[]) == 0.0
        };
        (1..=3).all(|id| over(cluster.node(id)))
    };
    while !is_over(&cluster) {
        assert!(begin.elapsed() < WAIT_MAX * 7, "{:?}", gc_status(cluster.node(1)));
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let over = begin.elapsed();
    let mut lefts = Vec::new();
    for node in cluster.nodes() {
        node.terminate();
        lefts.push(left(node));
    }
    println!("{keys} keys: put in {put:?}, deleted in {deleted:?}, purged {over:?} after the second epoch had begun");
    println!("left on the disks (records, notes): {lefts:?}");
    assert!(lefts.iter().all(|left| *left == (0, 0)));
}
