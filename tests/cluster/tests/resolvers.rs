//! WebAssembly components resolve conflicts, and each keyspace has its own resolver.

use mks_client::{Channel, Retry, get_request, key, put_request};
use mks_proto::v1::ListKeyspacesRequest;
use mks_proto::v1::admin_client::AdminClient;
use mks_tests_cluster::{Cluster, TextClient as _, definition, metric_sum};
use tonic::Code;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_write_wins_by_default_and_the_first_where_a_keyspace_says_so() {
    let cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    client.create_keyspace(definition("seats", "first-write-wins")).await.unwrap();

    for (keyspace, winner) in [("", "from 3"), ("seats", "from 1")] {
        for id in 1..=3 {
            let client = cluster.node(id).client();
            cluster
                .eventually("the keyspace is known everywhere", async |_| {
                    client.get_text_in(keyspace, "x").await.is_ok()
                })
                .await;
            client.put(put_request(key(keyspace, "4A"), format!("from {id}"))).await.unwrap();
        }
        for id in 1..=3 {
            let found = cluster.node(id).client().get_text_in(keyspace, "4A").await.unwrap();
            assert_eq!(found.as_deref(), Some(winner), "keyspace {keyspace:?} through node {id}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_owner_runs_the_resolver_and_counts_the_calls() {
    let mut cluster = Cluster::of(3);
    let client = cluster.node(1).client();
    for number in 0..20 {
        client.put_text("same", &format!("value {number}")).await.unwrap();
    }
    for node in cluster.nodes() {
        let metrics = node.metrics();
        let calls = metric_sum(&metrics, "mks_resolver_calls_total", &["resolver=\"lww\""]);
        let conflicts = metric_sum(&metrics, "mks_resolver_conflicts_total", &["resolver=\"lww\""]);
        // An owner may not have received the last writes yet, so the exact counts vary.
        assert!(calls >= 1.0 && conflicts >= calls, "node {}: {calls} calls, {conflicts} conflicts", node.id());
        let failures = metric_sum(&metrics, "mks_resolver_failures_total", &[]);
        assert_eq!(failures, 0.0, "node {}: no resolver call failed", node.id());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn duplicate_and_invalid_keyspaces_are_refused_and_not_listed() {
    let cluster = Cluster::of(1);
    let client = cluster.node(1).client();
    let made = client.create_keyspace(definition("seats", "first-write-wins")).await.unwrap();
    assert_eq!(made.resolver_hash.len(), 64, "the resolver is identified by its hash: {made:?}");

    let failure = client.create_keyspace(definition("seats", "lww")).await.unwrap_err();
    assert_eq!((failure.code(), failure.reason()), (Some(Code::AlreadyExists), "EXISTS"), "{failure:?}");
    let failure = client.create_keyspace(definition("other", "no-such-resolver")).await.unwrap_err();
    assert_eq!((failure.code(), failure.reason()), (Some(Code::FailedPrecondition), "UNKNOWN_RESOLVER"), "{failure:?}");
    for name in ["", "with space", "a/b", "\u{0}", &"x".repeat(1_000)] {
        let failure = client.create_keyspace(definition(name, "lww")).await.unwrap_err();
        assert_eq!(failure.code(), Some(Code::InvalidArgument), "name {name:?}: {failure:?}");
    }

    let list = |mut admin: AdminClient<Channel>| async move { admin.list_keyspaces(ListKeyspacesRequest {}).await };
    let listed = client.admin(Retry::Read, list).await.unwrap().keyspaces;
    let names: Vec<String> = listed.into_iter().filter_map(|k| k.keyspace).map(|k| k.name).collect();
    assert_eq!(names, ["default", "seats"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_keyspace_is_an_error_and_not_an_absent_key() {
    let cluster = Cluster::of(1);
    let client = cluster.node(1).client();
    let failure = client.get(get_request(key("no-such", "k"))).await.unwrap_err();
    assert_eq!((failure.code(), failure.reason()), (Some(Code::FailedPrecondition), "UNKNOWN_KEYSPACE"), "{failure:?}");
    assert!(failure.to_string().contains("no-such"), "the message names the keyspace: {failure}");
    let failure = client.put(put_request(key("no-such", "k"), "v")).await.unwrap_err();
    assert_eq!(failure.reason(), "UNKNOWN_KEYSPACE", "{failure:?}");
}
