//! The memory limit (`node.memory_bytes_max`) and the metadata cache, in real processes.

use mks_client::{Client, key, put_request};
use mks_tests_cluster::{Cluster, Node, metric, mks_json, mks_slow};
use std::time::Duration;

const LIMIT: u64 = 320 << 20;

/// The peak resident memory of a node, without its code. A debug build has about 70 MiB of resident code, and that
/// amount depends on the state of the page cache.
pub(crate) fn peak_bytes(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let bytes = |name| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    };
    bytes("VmHWM:") - bytes("RssFile:")
}

#[tokio::test]
async fn reads_fill_the_metadata_cache_after_a_restart() {
    let mut cluster = Cluster::of(3);
    let cached = |cluster: &Cluster| -> f64 {
        (1..=3).map(|id| metric(&cluster.node(id).metrics(), "mks_outline_cache_keys", &[])).sum()
    };
    let read = ["bench", "--keys", "50", "--reads", "1", "--warmup", "100ms", "--duration", "500ms"];
    assert_eq!(mks_json(&cluster.addresses(), &[&read[..], &["--fill"]].concat())["absent"], 0);
    assert!(cached(&cluster) >= 100.0, "two owners have written each key");
    for node in cluster.nodes() {
        node.kill();
        node.start();
    }
    cluster.wait_ready();
    let is_filled = async |cluster: &Cluster| {
        assert_eq!(mks_json(&cluster.addresses(), &read)["absent"], 0);
        cached(cluster) >= 50.0
    };
    cluster.eventually("one owner was asked for the digest of each key", is_filled).await;
}

/// The memory that a node holds depends on how its threads are scheduled.
mod real_time {
    use super::*;

    /// The store was created with the default limit, so its memtables are larger than the new limit allows.
    #[test]
    fn a_node_with_more_data_than_its_limit_stays_within_it() {
        let mut cluster = Cluster::of(1);
        let node = cluster.node_mut(1);
        assert!(node.terminate().success());
        // If the node ignored its limit, the engine's cache alone would exceed it.
        node.set_arguments(&[
            "--set",
            "storage.memory_bytes=2147483648",
            "--set",
            &format!("node.memory_bytes_max={LIMIT}"),
        ]);
        node.start();
        node.wait_ready();
        let address = node.client_address().to_string();
        let load = "--json bench --keys 25000 --value-size 16000 --durability os --fill --reads 0.8 --duration 8s";
        let output = mks_slow(&Vec::from_iter(["--addr", &address].into_iter().chain(load.split(' '))));
        assert_eq!(output.status, 0, "{output:?}");
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(report["absent"].as_u64().unwrap() * 10 < report["get"]["count"].as_u64().unwrap(), "{report}");
        assert!(peak_bytes(node) <= LIMIT, "{} MiB", peak_bytes(node) >> 20);
    }

    /// Each put rewrites all siblings of its key, so the node frees many large buffers of different sizes.
    #[tokio::test]
    async fn records_of_many_megabytes_keep_a_node_within_its_limit() {
        let mut cluster = Cluster::of(1);
        let node = cluster.node_mut(1);
        assert!(node.terminate().success());
        node.set_arguments(&["--set", "node.memory_bytes_max=256MiB"]);
        node.start();
        node.wait_ready();
        drop(mks_json(&cluster.addresses(), &["keyspace", "create", "large", "--resolver", "keep-siblings"]));
        let client = Client::connect([cluster.addresses()]).await.unwrap().with_deadline(Duration::from_secs(30));
        for number in 0..32_u8 {
            client.put(put_request(key("large", vec![number / 4]), vec![number; 4_000_000])).await.unwrap();
        }
        let peak = peak_bytes(cluster.node(1));
        assert!(peak <= 256 << 20, "{} MiB", peak >> 20);
    }
}
