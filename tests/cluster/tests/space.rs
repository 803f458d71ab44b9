//! Data that has ended gives its space back, and operators see the space of each keyspace.

use bytes::Bytes;
use mks_client::key;
use mks_proto::v1::{BatchItem, BatchRequest};
use mks_tests_cluster::{Cluster, Node, NodeSetup, SMALL_BITCASK, curl, metric, mks_at, mks_json};
use serde_json::{Value, json};

/// The arguments for a node whose tombstone GC runs every few seconds.
pub(crate) const SHORT_EPOCHS: [&str; 4] = ["--set", "cluster.epoch_period_s=2", "--set", "cluster.partition_bits=3"];
const KEYSPACES: [&str; 3] = ["default", "carts", "hits"];

fn started(nodes: u32) -> Cluster {
    let mut cluster = Cluster::empty();
    for id in 1..=nodes {
        let setup = if id == 1 { NodeSetup::founder(nodes) } else { NodeSetup::joiner(&[1]) };
        let node = cluster.add(id.into(), &if id == 3 { setup.with_adapter(SMALL_BITCASK) } else { setup });
        node.set_arguments(&SHORT_EPOCHS);
        node.start();
    }
    cluster.wait_ready();
    cluster
}

/// Runs a command that must succeed, and returns its output.
pub(crate) fn done(node: &Node, command: &str) -> String {
    let output = mks_at(&node.client_address().to_string(), &command.split(' ').collect::<Vec<_>>());
    assert_eq!(output.status, 0, "{command}: {output:?}");
    output.text().trim().to_owned()
}

/// A keyspace in `mks --json keyspace list`, or null.
pub(crate) fn listed(node: &Node, name: &str) -> Value {
    let all = mks_json(&node.client_address().to_string(), &["keyspace", "list"]);
    all.as_array().unwrap().iter().find(|keyspace| keyspace["name"] == name).cloned().unwrap_or_default()
}

/// Waits until the cluster purges causal keyspaces, and all nodes know the keyspace `name`.
async fn wait_purges(cluster: &Cluster, nodes: u64, name: &str) {
    let purges = |keyspace: Value| keyspace.is_object() && keyspace["tombstones_stay"].is_null();
    let all_purge = async |cluster: &Cluster| (1..=nodes).all(|id| purges(listed(cluster.node(id), name)));
    cluster.eventually(&format!("all nodes purge {name}"), all_purge).await;
}

/// Reads a key with R = 1. An absent key and an empty counter are `None`.
fn read(node: &Node, keyspace: &str, key: &str) -> Option<String> {
    let verb = if keyspace == "hits" { "view" } else { "get" };
    let output = mks_at(&node.client_address().to_string(), &[verb, key, "--keyspace", keyspace, "--r", "1"]);
    assert!(matches!(output.status, 0 | 3), "{output:?}");
    Some(output.text().trim().to_owned()).filter(|text| output.status == 0 && text != "0")
}

fn write(node: &Node, keyspace: &str, key: &str) {
    let verb = if keyspace == "hits" { "counter add" } else { "put" };
    done(node, &format!("{verb} {key} 7 --keyspace {keyspace} --w 3"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_and_deleted_keys_of_all_kinds_are_purged_after_a_node_returns() {
    let mut cluster = started(3);
    done(cluster.node(1), "keyspace create carts --resolver keep-siblings");
    done(cluster.node(1), "keyspace create hits --datatype pn-counter");
    wait_purges(&cluster, 3, "hits").await;
    for keyspace in KEYSPACES {
        write(cluster.node(1), keyspace, "lasting");
        write(cluster.node(1), keyspace, "deleted");
    }
    for keyspace in KEYSPACES {
        done(cluster.node(1), &format!("keyspace alter {keyspace} --ttl 2s"));
        let has_lifetime =
            async |cluster: &Cluster| (1..=3).all(|id| listed(cluster.node(id), keyspace)["ttl_ms"] == 2_000);
        cluster.eventually("all nodes know the lifetime", has_lifetime).await;
        write(cluster.node(1), keyspace, "expired");
    }

    cluster.node_mut(3).kill();
    let voters_agree = async |cluster: &Cluster| {
        mks_at(&cluster.node(1).client_address().to_string(), &["keyspace", "alter", "default", "--w", "2"]).status == 0
    };
    cluster.eventually("the other nodes have a leader", voters_agree).await;
    let first = cluster.node(1);
    let cart = mks_json(&first.client_address().to_string(), &["get", "deleted", "--keyspace", "carts"]);
    done(first, &format!("del deleted --keyspace carts --context={}", cart["context"].as_str().unwrap()));
    done(first, "del deleted");
    done(first, "del deleted --keyspace hits");
    let epoch = |node: &Node| metric(&node.metrics(), "mks_epoch", &[]);
    let deleted_in = epoch(first);
    cluster.eventually("four epochs have gone by", async |cluster| epoch(cluster.node(1)) >= deleted_in + 4.0).await;
    for keyspace in KEYSPACES {
        let usage = &listed(first, keyspace)["usage"];
        assert!(usage["keys"] == 1 && usage["reclaimable_bytes"].as_u64() > Some(0), "{keyspace} waits: {usage}");
    }

    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
    for (id, keyspace) in (1..=3).flat_map(|id| KEYSPACES.map(|keyspace| (id, keyspace))) {
        let is_purged = async |cluster: &Cluster| {
            let usage = &listed(cluster.node(id), keyspace)["usage"];
            usage["exact"] == true && usage["keys"] == 1 && usage["reclaimable_bytes"] == 0
        };
        cluster.eventually(&format!("node {id} stores only one record of {keyspace}"), is_purged).await;
    }
    for (id, keyspace) in (1..=3).flat_map(|id| KEYSPACES.map(|keyspace| (id, keyspace))) {
        let found = ["lasting", "deleted", "expired"].map(|key| read(cluster.node(id), keyspace, key));
        assert_eq!(found, [Some("7".to_owned()), None, None], "{keyspace} on node {id}");
    }
}

/// Writes `count` values of 64 KiB that no engine can compress.
async fn fill(node: &Node, keyspace: &str, count: u64) {
    let mut state = 1_u64;
    let mut random = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state.to_be_bytes()[0]
    };
    for index in 0..count {
        let value: Bytes = (0..64 << 10).map(|_| random()).collect();
        let item =
            BatchItem { key: Some(key(keyspace, format!("k{index}"))), value: Some(value), ..BatchItem::default() };
        node.client().batch(BatchRequest { items: vec![item], options: None }).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn operators_see_the_size_of_keyspaces_and_compact_after_a_drop() {
    let cluster = started(1);
    let node = cluster.node(1);
    done(node, "keyspace create big --resolver keep-siblings");
    wait_purges(&cluster, 1, "big").await;
    let created = done(node, "keyspace create first --resolver first-write-wins --deletes resolve");
    assert!(
        created.contains("the tombstones of first stay on disk: its resolver can let a tombstone win"),
        "{created}"
    );
    let empty = json!({ "keys": 0, "bytes": 0, "reclaimable_bytes": 0, "exact": true, "lower_bound": false });
    assert_eq!(listed(node, "big")["usage"], empty);

    fill(node, "big", 10).await;
    let usage = &listed(node, "big")["usage"];
    assert!(usage["keys"] == 10 && usage["exact"] == true, "new keys count at once: {usage}");
    assert!((10 << 16..11 << 16).contains(&usage["bytes"].as_u64().unwrap()), "{usage}");
    assert!(done(node, "keyspace list").contains("reclaimable"));
    assert_eq!(metric(&node.metrics(), "mks_keyspace_keys", &["keyspace=\"big\""]), 10.0);
    let over_http: Value = serde_json::from_slice(&curl(&[&node.url("/v1/admin/usage")]).stdout).unwrap();
    assert!(over_http["keyspaces"].as_array().unwrap().iter().any(|usage| usage["keys"] == "10"), "{over_http}");

    fill(node, "big", 400).await;
    let disk_bytes = || metric(&node.metrics(), "mks_store_disk_bytes", &[]);
    cluster.eventually("the store reports its size", async |_| disk_bytes() > f64::from(400 << 16)).await;
    let full = disk_bytes();
    done(node, "put kept value");
    done(node, "keyspace drop big --yes");
    let compacted = mks_json(&node.client_address().to_string(), &["storage", "compact"]);
    assert!(compacted["node"] == 1 && compacted["disk_bytes"].as_f64().unwrap() < full / 2.0, "{compacted}");
    let metrics = node.metrics();
    assert!(metric(&metrics, "mks_store_compactions_total", &[]) >= 1.0);
    assert!(metric(&metrics, "mks_store_reclaimed_bytes_total", &[]) > 0.0);
    assert_eq!(done(node, "get kept"), "value");
}
