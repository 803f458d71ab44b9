//! The scrub detects and reports silent disk corruption, and repairs the records from other owners.

use bytes::Bytes;
use mks_client::{Client, get_request, key, put_request};
use mks_logic::model::record::Record;
use mks_logic::model::version::value_digest;
use mks_logic::port::{Change, Durability, Store, Table};
use mks_proto::v1::{GetRequest, PutRequest, ReadOptions, WriteOptions};
use mks_tests_cluster::{Cluster, Node, SMALL_BITCASK, TextClient as _, metric, mks, mks_slow, text};
use std::fs;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

pub(crate) const KEYS: usize = 300;

/// Disables read repair, periodic anti-entropy and the periodic scrub, so that only `mks scrub` repairs records.
pub(crate) const QUIET: &str = "[limits]\nrepairs_max = 0\nsync_period_ms = 86400000\nscrub_bytes_per_second = 0";

pub(crate) fn name(i: usize) -> String {
    format!("kept-{i:04}")
}

/// Writes all keys, and waits until every owner stores them.
pub(crate) async fn fill(cluster: &Cluster) {
    let client = cluster.node(1).client();
    for i in 0..KEYS {
        client.put_text(&name(i), &format!("value of {i:04}")).await.expect("all owners are up");
    }
    cluster
        .eventually("every node holds every key", async |cluster| {
            held(&cluster.node(2).client()).await == KEYS && held(&cluster.node(3).client()).await == KEYS
        })
        .await;
}

/// Reads a key from the node's own store, with R = 1. Each of three nodes owns every key.
async fn own(client: &Client, i: usize) -> Option<String> {
    let options = ReadOptions { r: Some(1), ..ReadOptions::default() };
    let request = GetRequest { options: Some(options), ..get_request(key("", name(i))) };
    client.get(request).await.map(text).ok().flatten()
}

pub(crate) async fn held(client: &Client) -> usize {
    let mut held = 0;
    for i in 0..KEYS {
        held += usize::from(own(client, i).await == Some(format!("value of {i:04}")));
    }
    held
}

/// Opens the store of a stopped node.
fn store(node: &mut Node) -> Arc<dyn Store> {
    assert!(!node.running());
    crate::kills::store_of(node)
}

/// The engine key and the encoded record of key number `i`.
pub(crate) fn stored(store: &dyn Store, i: usize) -> (Bytes, Vec<u8>) {
    let (name, mut found) = (name(i), None);
    store
        .scan(Table::Records, &[], None, &mut |key, value| {
            if key.windows(name.len()).any(|part| part == name.as_bytes()) {
                found = Some((Bytes::copy_from_slice(key), value.to_vec()));
            }
            if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
        .expect("the scan succeeds");
    found.expect("every node holds every key")
}

pub(crate) fn put(store: &dyn Store, key: Bytes, value: Vec<u8>) {
    let change = Change::Put { table: Table::Records, key, value: value.into() };
    store.apply(vec![change], Durability::Sync).expect("the write succeeds");
}

/// Makes key number `i` of a stopped node fail the record's checksum, but not the engine's.
pub(crate) fn damage_record(node: &mut Node, i: usize) {
    let store = store(node);
    let (engine_key, mut value) = stored(&*store, i);
    *value.last_mut().expect("a record has bytes") ^= 0x10;
    put(&*store, engine_key, value);
}

/// Runs `mks --json scrub` on a node.
pub(crate) fn scrub(node: &Node) -> serde_json::Value {
    let output = mks(&["--addr", &node.client_address().to_string(), "--json", "scrub"]);
    assert_eq!(output.status, 0, "{output:?}");
    serde_json::from_slice(&output.stdout).expect("the output is JSON")
}

pub(crate) fn status(node: &Node) -> serde_json::Value {
    let output = mks(&["--addr", &node.client_address().to_string(), "--json", "status"]);
    serde_json::from_slice(&output.stdout).expect("the output is JSON")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_record_is_reported_and_repaired_from_the_other_owners() {
    let mut cluster = Cluster::configured(3, QUIET);
    fill(&cluster).await;
    cluster.node_mut(2).terminate();
    damage_record(cluster.node_mut(2), 7);
    cluster.node_mut(2).start();
    cluster.node_mut(2).wait_ready();
    cluster
        .eventually("a scrub of node 2 repairs the record from the other owners", async |cluster| {
            let seen = scrub(cluster.node(2));
            assert!(seen["records"].as_u64() >= Some(KEYS as u64), "{seen}");
            let known = status(cluster.node(2))["scrub"].take();
            // The test runner prints this line only if the test fails.
            eprintln!("scrub: {seen}; status: {known}");
            known["mended"] == 1
        })
        .await;
    assert_eq!(held(&cluster.node(2).client()).await, KEYS);
    let seen = status(cluster.node(2));
    let fault = &seen["scrub"]["faults"][0];
    assert_eq!((fault["kind"].as_str(), fault["key"].as_str().map(str::len)), (Some("damaged"), Some(16)), "{seen}");
    assert!(
        fault["mended_ms"].is_u64() && seen["warnings"].to_string().contains("1 damaged records (1 repaired"),
        "{seen}"
    );
    let log = cluster.node(2).log();
    assert!(
        log.contains("the disk returned a corrupt record") && log.contains(fault["key"].as_str().unwrap()),
        "{log}"
    );
    let metrics = cluster.node(2).metrics();
    assert_eq!(metric(&metrics, "mks_scrub_faults_total", &["kind=\"damaged\""]), 1.0);
    assert!(metric(&metrics, "mks_scrub_fault_found_seconds", &["kind=\"damaged\"", "mended=\"true\""]) > 0.0);
    // The corruption did not spread to the other owners.
    for id in [1, 3] {
        assert_eq!(held(&cluster.node(id).client()).await, KEYS);
        assert_eq!(scrub(cluster.node(id))["faults"].as_array().map(Vec::len), Some(0));
    }
    assert_eq!(scrub(cluster.node(2))["damaged"], 0, "the record is repaired");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_periodic_scrub_finds_lost_and_altered_records() {
    let mut cluster =
        Cluster::configured(3, "[limits]\nrepairs_max = 0\nsync_period_ms = 86400000\nscrub_period_ms = 2000");
    fill(&cluster).await;
    cluster.node_mut(3).terminate();
    let store = store(cluster.node_mut(3));
    // Replace one record by a valid record with another value, and delete a second record.
    let (engine_key, value) = stored(&*store, 8);
    let mut version = Record::decode(&value.into()).expect("the record decodes").into_versions().remove(0);
    version.value = Some(Bytes::from_static(b"wrong"));
    version.digest = value_digest(version.value.as_deref());
    put(&*store, engine_key, Record::of(version).encode().to_vec());
    let key = stored(&*store, 10).0;
    store.apply(vec![Change::Delete { table: Table::Records, key }], Durability::Sync).expect("the write succeeds");
    drop(store);
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
    cluster
        .eventually("both records are repaired", async |cluster| held(&cluster.node(3).client()).await == KEYS)
        .await;
    cluster.eventually("two faults are shown", async |cluster| status(cluster.node(3))["scrub"]["altered"] == 2).await;
}

/// Flips a bit of `text` in the blob files and segments below `directory`.
fn damage_value(directory: &Path, text: &str) {
    for file in fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()) {
        if file.is_dir() {
            damage_value(&file, text);
        } else if directory.ends_with("blobs") || file.extension().is_some_and(|extension| extension == "seg") {
            let mut bytes = fs::read(&file).unwrap();
            if let Some(at) = bytes.windows(text.len()).position(|part| part == text.as_bytes()) {
                bytes[at] ^= 0x10;
                fs::write(file, bytes).unwrap();
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_a_blob_file_costs_one_record_until_scrub_repairs_it() {
    assert_repaired("[{ name = 'fjall', options = { separate_values_from = '64 B', compression = 'none' } }]").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_a_segment_of_bitcask_costs_one_record_until_scrub_repairs_it() {
    assert_repaired(SMALL_BITCASK).await;
}

/// Damages one value in the files of a node with this adapter, and asserts that its scrub repairs the record.
async fn assert_repaired(adapter: &str) {
    let mut cluster =
        Cluster::empty().formed(3, |id, setup| if id == 2 { setup.with_adapter(adapter) } else { setup }.with(QUIET));
    let long = "a value for a blob file ".repeat(10);
    for (name, value) in [("victim", long.clone()), ("neighbour", "x".repeat(200))] {
        let options = Some(WriteOptions { w: Some(3), ..WriteOptions::default() });
        let put = PutRequest { options, ..put_request(key("", name), value) };
        cluster.node(1).client().put(put).await.expect("all owners are up");
    }
    let flushed = mks_slow(&["--addr", &cluster.node(2).client_address().to_string(), "storage", "compact"]);
    assert_eq!(flushed.status, 0, "{flushed:?}");
    cluster.node_mut(2).terminate();
    damage_value(&cluster.node(2).data_dir().join("store"), &long);
    cluster.node_mut(2).start();
    cluster.node_mut(2).wait_ready();
    cluster
        .eventually("a scrub of node 2 repairs the record", async |cluster| {
            let seen = scrub(cluster.node(2));
            assert!(seen["records"].as_u64() >= Some(2) && seen["unreadable"] == 0, "{seen}");
            status(cluster.node(2))["scrub"]["mended"] == 1
        })
        .await;
    assert_eq!(scrub(cluster.node(2))["damaged"], 0);
    assert_eq!(status(cluster.node(2))["scrub"]["damaged"], 1);
    assert_eq!(cluster.node(2).client().get_text("victim").await.unwrap(), Some(long));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sighup_applies_a_new_rate_and_a_restart_keeps_the_time_of_the_last_pass() {
    let config = "[limits]\nscrub_period_ms = 1000\nscrub_bytes_per_second = 0";
    let mut cluster = Cluster::configured(1, config);
    let last_pass = |cluster: &Cluster| metric(&cluster.node(1).metrics(), "mks_scrub_last_pass_seconds", &[]);
    let file = cluster.node(1).config_path();
    let stopped = fs::read_to_string(&file).unwrap();
    fs::write(&file, stopped.replace("scrub_bytes_per_second = 0", "")).unwrap();
    cluster.node(1).signal("HUP");
    let has_passed = async |cluster: &Cluster| metric(&cluster.node(1).metrics(), "mks_scrub_passes_total", &[]) >= 2.0;
    cluster.eventually("scrub runs at the new rate", has_passed).await;
    assert!(!cluster.node(1).log().contains("restart the node"));

    cluster.node_mut(1).terminate();
    fs::write(&file, stopped).unwrap();
    cluster.node_mut(1).start();
    cluster.wait_ready();
    cluster.eventually("the node knows its last pass", async |cluster| last_pass(cluster) > 0.0).await;
}
