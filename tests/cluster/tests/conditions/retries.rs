//! Writes of a key that has forgotten most of its history, from clients with wrong clocks and odd request ids.

use super::cluster;
use futures_util::future::join_all;
use mks_client::{Channel, Retry, key};
use mks_proto::v1::kv_client::KvClient;
use mks_proto::v1::{BatchItem, BatchRequest, WriteOptions, batch_result};
use mks_tests_cluster::{Cluster, DEADLINE, Output, curl, mks_at};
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

/// Writes the key more often than it can remember, with ids that have the time of `id`. The items of one batch take
/// turns, so many small batches are faster.
async fn overflow(cluster: &Cluster, id: &str) {
    let put = BatchItem { key: Some(key("strict", "hot")), value: Some("other".into()), ..BatchItem::default() };
    let (id, client) = (u128::from_str_radix(id, 16).unwrap(), cluster.node(1).client());
    let write = async |number: u128| {
        let request_id = (id ^ number << 32).to_be_bytes().to_vec().into();
        let options = Some(WriteOptions { request_id, deadline_ms: Some(30_000), ..WriteOptions::default() });
        let request = BatchRequest { items: vec![put.clone(); 10], options };
        let send = |mut kv: KvClient<Channel>| {
            let request = request.clone();
            async move { kv.batch(request).await }
        };
        client.kv(Retry::Write, Some(DEADLINE), send).await.unwrap().results
    };
    for item in join_all((1..=60).map(write)).await.into_iter().flatten() {
        assert!(matches!(item.result, Some(batch_result::Result::Written(_))), "{item:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unchanged_repeat_is_a_retry_and_any_new_id_works() {
    let cluster = cluster().await;
    let command = |id: &str| mks_at(&cluster.addresses(), &["put", "hot", "mine", "-k", "strict", "--request-id", id]);
    let timed = uuid(0);
    assert_eq!(put(&cluster, &format!("request_id={timed}")).status, 200);
    overflow(&cluster, &uuid(0)).await;
    assert_eq!((put(&cluster, &format!("request_id={timed}")).status, command(&timed).status), (200, 0));
    assert_eq!(mks_at(&cluster.addresses(), &["get", "hot", "-k", "strict"]).text().trim(), "other");
    assert_eq!(put(&cluster, &format!("request_id={RANDOM_ID}")).status, 200);
    assert_eq!(command(&RANDOM_ID.replace('5', "6")).status, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_ids_of_other_clients_do_not_block_a_retry() {
    let cluster = cluster().await;
    for id in [RANDOM_ID, &uuid(3_600_000)] {
        overflow(&cluster, id).await;
    }
    assert_eq!(put(&cluster, &format!("request_id={}&retried=true", uuid(1_000))).status, 200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_after_eleven_minutes_changes_nothing() {
    let mut cluster = cluster().await;
    let timed = uuid(0);
    for id in [RANDOM_ID, &timed] {
        assert_eq!(put(&cluster, &format!("request_id={id}&retried=false")).status, 200);
    }
    overflow(&cluster, &uuid(0)).await;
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
