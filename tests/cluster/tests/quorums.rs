//! R and W while owners are down, and what an error reports about a partial write.

use mks_client::{Client, Error, delete_request, get_request, key, put_request};
use mks_proto::v1::{KeyspaceDefinition, WriteResponse};
use mks_tests_cluster::{Cluster, SHORT_DEADLINE, TextClient as _, definition, text};
use std::time::{Duration, Instant};
use tonic::Code;

/// A put that needs `w` acknowledgements.
pub(crate) async fn put_at(client: &Client, name: &str, w: u32) -> Result<WriteResponse, Error> {
    let mut request = put_request(key("", name.to_owned()), "value");
    request.options.get_or_insert_default().w = Some(w);
    client.put(request).await
}

/// Repeats a put that can't get `w` acknowledgements, until all `running` owners answer within its short deadline.
async fn missed_quorum(cluster: &Cluster, name: &str, w: u32, running: u32) -> Error {
    let client = cluster.node(1).client().with_deadline(SHORT_DEADLINE);
    let mut last = None;
    let all_answer = async |_: &Cluster| {
        let failure = last.insert(put_at(&client, name, w).await.unwrap_err());
        failure.detail().is_some_and(|detail| detail.acks >= running)
    };
    cluster.eventually("the error counts the running owners", all_answer).await;
    last.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_that_misses_its_quorum_fails_and_counts_the_acks() {
    let mut cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    assert_eq!(put_at(&client, "all", 3).await.unwrap().acks, 3);

    cluster.node_mut(3).kill();
    let failure = missed_quorum(&cluster, "all", 3, 2).await;
    let detail = failure.detail().expect("the error comes from a node");
    assert!(matches!(failure.reason(), "TIMEOUT" | "QUORUM_LOST" | "NO_OWNER"), "{failure:?}");
    assert!(matches!(failure.code(), Some(Code::DeadlineExceeded | Code::Unavailable)), "{failure:?}");
    assert_eq!((detail.acks, detail.needed, detail.owners), (2, 3, 3), "{failure:?}");
    assert!(failure.to_string().contains("2 of 3 owners"), "the message has the counts too: {failure}");
    // The two owners that stored the failed write are a read quorum, so a read returns it.
    assert_eq!(client.get_text("all").await.unwrap().as_deref(), Some("value"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_quorum_requests_and_configuration_changes_fail() {
    let mut cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    client.put_text("before", "value").await.unwrap();
    cluster.node_mut(2).kill();
    cluster.node_mut(3).kill();

    let failure = missed_quorum(&cluster, "before", 2, 1).await;
    assert_eq!(failure.detail().map(|detail| (detail.needed, detail.owners)), Some((2, 3)), "{failure:?}");
    // Requests with W = 1 or R = 1 still succeed.
    assert!(put_at(&client, "alone", 1).await.is_ok());
    let mut read = get_request(key("", "alone"));
    read.options.get_or_insert_default().r = Some(1);
    assert_eq!(client.get(read).await.map(text).unwrap().as_deref(), Some("value"));

    let failure = client.create_keyspace(definition("later", "lww")).await.unwrap_err();
    assert!(matches!(failure.reason(), "NO_LEADER" | "UNCONFIRMED"), "{failure:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_quorums_are_refused() {
    let cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    for w in [0, 4, 1_000] {
        let failure = put_at(&client, "k", w).await.unwrap_err();
        assert_eq!(
            (failure.code(), failure.reason()),
            (Some(Code::InvalidArgument), "INVALID"),
            "w = {w}: {failure:?}"
        );
    }
    for (n, r, w) in [(3, 4, 1), (3, 1, 4), (3, 0, 2), (0, 1, 1), (4, 2, 2)] {
        let definition = KeyspaceDefinition {
            name: format!("n{n}r{r}w{w}"),
            n: Some(n),
            r: Some(r),
            w: Some(w),
            ..KeyspaceDefinition::default()
        };
        let failure = client.create_keyspace(definition).await.unwrap_err();
        assert_eq!(failure.code(), Some(Code::InvalidArgument), "n = {n}, r = {r}, w = {w}: {failure:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_same_request_id_writes_once() {
    let cluster = Cluster::of(3);
    let client = cluster.node(2).client();
    let mut request = put_request(key("", "once"), "first");
    request.options.get_or_insert_default().request_id = vec![7; 16].into();
    let first = client.put(request.clone()).await.unwrap();
    client.put_text("once", "second").await.unwrap();
    let again = client.put(request).await.unwrap();
    assert_eq!(again.written, first.written, "the retry returns the timestamp of the first write");
    assert_eq!(client.get_text("once").await.unwrap().as_deref(), Some("second"), "the retry is not applied");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_key_is_absent_on_every_node_and_may_be_written_again() {
    let cluster = Cluster::of(3);
    cluster.node(1).client().put_text("gone", "value").await.unwrap();
    cluster.node(2).client().delete(delete_request(key("", "gone"))).await.unwrap();
    for id in 1..=3 {
        assert_eq!(cluster.node(id).client().get_text("gone").await.unwrap(), None, "node {id}");
    }
    cluster.node(3).client().put_text("gone", "back").await.unwrap();
    assert_eq!(cluster.node(1).client().get_text("gone").await.unwrap().as_deref(), Some("back"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_is_absent_after_its_ttl() {
    let cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    let (begun, ttl) = (Instant::now(), Duration::from_secs(2));
    for (name, ttl) in [("short", ttl), ("long", Duration::from_secs(3_600))] {
        let mut request = put_request(key("", name), "value");
        request.options.get_or_insert_default().ttl_ms = Some(ttl.as_millis() as u64);
        client.put(request).await.unwrap();
    }
    cluster.eventually("the value expires", async |_| client.get_text("short").await.unwrap().is_none()).await;
    // Nodes count whole milliseconds.
    assert!(begun.elapsed() + Duration::from_millis(1) >= ttl, "the value expired after {:?}", begun.elapsed());
    assert_eq!(client.get_text("long").await.unwrap().as_deref(), Some("value"));
}

/// These tests limit how late an answer may come.
mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_write_that_misses_its_quorum_fails_in_time() {
        let mut cluster = Cluster::of(3);
        let client = cluster.node(1).client().with_deadline(SHORT_DEADLINE);
        for (killed, w) in [(3, 3), (2, 2)] {
            cluster.node_mut(killed).kill();
            let begun = Instant::now();
            put_at(&client, "key", w).await.unwrap_err();
            assert!(
                begun.elapsed() < 2 * SHORT_DEADLINE,
                "a deadline of {SHORT_DEADLINE:?} took {:?}",
                begun.elapsed()
            );
        }
    }
}
