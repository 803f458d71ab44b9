//! Writes of a key that has forgotten most of its history, from clients with wrong clocks and odd request ids.

use super::cluster;
use mks_tests_cluster::{Cluster, Output, curl};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

const RANDOM_ID: &str = "5f0c1a52d3b84e6f9a7b1c2d3e4f5061";

/// A `UUIDv7` from a clock that is `ahead_ms` ahead.
fn uuid(ahead_ms: i64) -> String {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    format!("{:012x}70008000000000000000", now_ms + ahead_ms)
}

fn put(cluster: &Cluster, query: &str) -> Output {
    let url = cluster.node(1).url(&format!("/v1/keyspaces/strict/keys/hot?deadline_ms=30000&{query}"));
    curl(&["-X", "PUT", "--data", "mine", &url])
}

/// Writes the key more often than it can remember, in one batch with this id.
fn overflow(cluster: &Cluster, id: &str) {
    let puts: Value = (0..600).map(|number| json!({"put": "hot", "value": number.to_string()})).collect();
    let url = cluster.node(1).url(&format!("/v1/keyspaces/strict/batch?deadline_ms=30000&request_id={id}"));
    let output = curl(&["--data", &puts.to_string(), &url]);
    assert!(output.status == 200 && !output.text().contains("error"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_ids_of_other_clients_do_not_block_a_retry() {
    let cluster = cluster().await;
    for id in [RANDOM_ID, &uuid(3_600_000)] {
        overflow(&cluster, id);
    }
    assert_eq!(put(&cluster, &format!("request_id={}&retried=true", uuid(1_000))).status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_after_eleven_minutes_changes_nothing() {
    let mut cluster = cluster().await;
    let timed = uuid(0);
    for id in [RANDOM_ID, &timed] {
        assert_eq!(put(&cluster, &format!("request_id={id}")).status, 200);
    }
    overflow(&cluster, &uuid(0));
    for node in cluster.nodes() {
        node.kill();
        node.set_arguments(&["--set", "node.test_clock_offset_ms=660000"]);
    }
    cluster.nodes().for_each(|node| node.start());
    cluster.wait_ready();
    for query in [format!("{RANDOM_ID}&retried=true"), format!("{timed}&retried=true"), timed] {
        let output = put(&cluster, &format!("request_id={query}"));
        assert!(output.text().contains("OUTCOME_UNKNOWN"), "{query}: {output:?}");
    }
}
