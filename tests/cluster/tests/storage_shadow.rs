//! A shadow engine receives the same writes as the store, is compared with the store, and can be promoted to replace
//! it.

use crate::engines::lacks_rocksdb;
use bytes::Bytes;
use mks_logic::port::Table;
use mks_proto::v1::Durability;
use mks_store::{Engine, Options, open};
use mks_tests_cluster::{
    Cluster, Load, Node, NodeSetup, Output, TextClient as _, metric, mks, mks_json, mks_slow, test_engine,
};
use serde_json::Value;
use std::ops::ControlFlow;

pub(crate) fn storage(node: &Node, command: &str) -> Output {
    mks_slow(&["--json", "storage", command, "--config", &node.config_path().to_string_lossy()])
}

pub(crate) fn json(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn status(node: &Node) -> Value {
    mks_json(&node.client_address().to_string(), &["status"])
}

pub(crate) async fn wait_following(cluster: &Cluster) {
    cluster
        .eventually("the shadow follows", async |cluster| {
            status(cluster.node(1))["store"]["shadow"]["state"] == "following"
        })
        .await;
}

/// Changes the value of one record in the shadow store of a stopped node.
fn plant(node: &mut Node) {
    assert!(!node.running());
    let directory = node.data_dir().join("store/shadow");
    let store = open(&Options { directory, engine: Engine::RocksDb, ..Options::default() }).expect("the store opens");
    let mut planted = None;
    store
        .scan(Table::Records, &[], None, &mut |key, value| {
            planted = Some((Bytes::copy_from_slice(key), [value, b"!"].concat()));
            ControlFlow::Break(())
        })
        .unwrap();
    let (key, value) = planted.expect("there are records");
    crate::scrub::put(&*store, key, value);
}

/// Asserts that the metrics and the status report a shadow that is up to date and has no differences.
fn assert_shown(node: &Node) {
    let metrics = node.metrics();
    let shadow = |name: &str, label: &str| metric(&metrics, &format!("mks_storage_shadow_{name}"), &[label]);
    assert!(shadow("batches_total", "rocksdb") >= 50.0, "200 writes, at most 4 in a batch: {metrics}");
    assert!(shadow("filled_total", "rocksdb") > 100.0, "the shadow was refilled after the crash");
    assert!(shadow("write_seconds_total", "side=\"store\"") > 0.0);
    assert!(shadow("write_seconds_total", "side=\"shadow\"") > 0.0);
    assert_eq!(shadow("state", "state=\"following\""), 1.0);
    assert_eq!(shadow("failed_total", "rocksdb") + shadow("differing_total", "rocksdb"), 0.0);
    let text = mks(&["--addr", &node.client_address().to_string(), "status"]).text();
    assert!(text.contains("shadow: rocksdb is following; ") && text.contains("0 differ"), "{text}");
}

/// Plants a difference, and asserts that both the offline commands and the running node find it.
async fn assert_planted_is_found(cluster: &mut Cluster) {
    plant(cluster.node_mut(1));
    for command in ["verify", "promote"] {
        let differs = storage(cluster.node(1), command);
        let report = json(&differs);
        assert!(differs.status == 1 && differs.stderr.contains("DIFFER in 1 of"), "{differs:?}");
        assert_eq!((&report["differing"], &report["promoted"]), (&1.into(), &false.into()));
        assert_eq!(report["samples"][0]["how"], "another value", "{report}");
    }
    cluster.node_mut(1).start();
    cluster.wait_ready();
    cluster
        .eventually("the running node finds the difference", async |cluster| {
            let status = status(cluster.node(1));
            let differing = status["store"]["shadow"]["differing"].as_u64();
            differing >= Some(1) && status["warnings"].to_string().contains("differs from the store in ")
        })
        .await;
    assert!(cluster.node(1).log().contains("differs from the store: records "), "{}", cluster.node(1).log_tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shadow_engine_is_refilled_after_a_crash_verified_and_promoted() {
    if lacks_rocksdb("a_shadow_engine_is_refilled_after_a_crash_verified_and_promoted") {
        return;
    }
    let mut cluster = Cluster::empty();
    let setup = NodeSetup::founder(1).with("shadow = { name = \"rocksdb\", options = { workers = \"3\" } }");
    cluster.add(1, &setup).start();
    cluster.wait_ready();
    wait_following(&cluster).await;
    let clients = [cluster.node(1).client()];
    let load = Load::start(&clients, 4, Durability::Os);
    load.writes(200).await;
    let refused = storage(cluster.node(1), "verify");
    assert!(refused.status == 1 && refused.stderr.contains("in use"), "the node is running: {refused:?}");
    cluster.node_mut(1).kill();
    let mut acknowledged = load.stop().await.acknowledged;
    assert!(acknowledged.len() > 100, "too few puts: {}", acknowledged.len());
    let refused = storage(cluster.node(1), "verify");
    assert!(refused.status == 1 && refused.stderr.contains("the node was killed"), "{refused:?}");

    cluster.node_mut(1).start();
    cluster.wait_ready();
    wait_following(&cluster).await;
    let load = Load::start(&clients, 4, Durability::Sync);
    load.writes(200).await;
    acknowledged.extend(load.stop().await.acknowledged);
    cluster
        .eventually("records are compared", async |cluster| {
            let compared = status(cluster.node(1))["store"]["shadow"]["compared"].as_u64();
            compared > Some(acknowledged.len() as u64)
        })
        .await;
    assert_shown(cluster.node(1));
    assert!(cluster.node_mut(1).terminate().success());
    let same = storage(cluster.node(1), "verify");
    let report = json(&same);
    assert!(same.status == 0 && report["same"] == true, "{same:?}");
    assert!(report["tables"][0]["entries"].as_u64() >= Some(acknowledged.len() as u64), "{report}");
    assert_eq!((&report["store"]["engine"], &report["shadow"]["engine"]), (&test_engine().into(), &"rocksdb".into()));

    assert_planted_is_found(&mut cluster).await;
    // After a crash, the node rebuilds the shadow.
    cluster.node_mut(1).kill();
    cluster.node_mut(1).start();
    cluster.wait_ready();
    wait_following(&cluster).await;
    assert!(cluster.node_mut(1).terminate().success());
    let promoted = storage(cluster.node(1), "promote");
    assert!(promoted.status == 0 && json(&promoted)["promoted"] == true, "{promoted:?}");
    cluster.reconfigure(1, &NodeSetup::founder(1).with_adapter("rocksdb"));
    cluster.node_mut(1).start();
    cluster.wait_ready();
    let status = status(cluster.node(1));
    assert_eq!((&status["store"]["engine"], &status["store"]["shadow"]), (&"rocksdb".into(), &Value::Null));
    assert!(!cluster.node(1).log().contains("copying the store"), "the promoted shadow needs no migration");
    for (name, value) in &acknowledged {
        let found = clients[0].get_text(name).await.expect("the only owner is up");
        assert_eq!(found.as_ref(), Some(value), "the acknowledged put of {name}");
    }
}
