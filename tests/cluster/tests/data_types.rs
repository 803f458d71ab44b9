//! Data types (CRDTs): concurrent operations through all nodes are applied exactly once, even when nodes are killed.

use mks_client::{Channel, Client, Error, Retry, get_request, key, put_request};
use mks_proto::v1::kv_client::KvClient;
use mks_proto::v1::{ApplyRequest, ApplyResponse, KeyspaceDefinition, ViewRequest, WriteOptions};
use mks_tests_cluster::{Cluster, DEADLINE, curl, mks_at};
use serde_json::Value;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tonic::Code;

/// Applies an operation with the request id `id`, or without a request id if `id` is 0.
async fn apply_as(client: &Client, keyspace: &str, operation: &str, id: u128) -> Result<ApplyResponse, Error> {
    let request_id = if id == 0 { Vec::new() } else { id.to_be_bytes().to_vec() };
    let options = WriteOptions {
        deadline_ms: Some(DEADLINE.as_millis() as u64),
        request_id: request_id.into(),
        ..WriteOptions::default()
    };
    let request =
        ApplyRequest { key: Some(key(keyspace, "k")), operation: operation.to_owned().into(), options: Some(options) };
    // `Client::apply` would add a missing request id, and retry if the outcome is unknown.
    let ask = |mut kv: KvClient<Channel>| {
        let request = request.clone();
        async move { kv.apply(request).await }
    };
    client.kv(Retry::Write, Some(DEADLINE), ask).await
}

async fn apply(client: &Client, keyspace: &str, operation: &str) -> Result<ApplyResponse, Error> {
    apply_as(client, keyspace, operation, 0).await
}

/// The result of a query, or "absent".
async fn view(client: &Client, keyspace: &str, question: &str) -> Result<String, Error> {
    let question = question.to_owned().into();
    let found = client.view(ViewRequest { key: Some(key(keyspace, "k")), question, options: None }).await?;
    Ok(found.map_or("absent".to_owned(), |found| String::from_utf8(found.answer.to_vec()).unwrap()))
}

async fn keyspace(cluster: &Cluster, data_type: &str) -> Vec<Client> {
    let clients: Vec<Client> = [1, 2, 3].map(|id| cluster.node(id).client()).into();
    let definition = KeyspaceDefinition {
        name: data_type.to_owned(),
        data_type: Some(data_type.to_owned()),
        ..KeyspaceDefinition::default()
    };
    let made = clients[0].create_keyspace(definition).await.unwrap();
    let made = made.keyspace.unwrap();
    assert_eq!((made.data_type(), made.causal(), &made.resolver), (data_type, true, &None));
    for client in &clients {
        wait_for_keyspace(cluster, client, data_type).await;
    }
    clients
}

async fn wait_for_keyspace(cluster: &Cluster, client: &Client, keyspace: &str) {
    let unknown = |failure: Error| failure.reason() == "UNKNOWN_KEYSPACE";
    cluster.eventually("the keyspace is known", async |_| !view(client, keyspace, "").await.is_err_and(unknown)).await;
}

/// The number of additions that were acknowledged, and the number with an unknown outcome.
#[derive(Default)]
struct Count {
    acked: AtomicU64,
    unknown: AtomicU64,
}

/// Adds 1 to the counter `times` times. A failed addition is retried once with the same request id.
async fn count(client: Client, count: &Count, seed: u128, times: u128) {
    for number in 1..=times {
        let id = seed << 32 | number;
        let mut outcome = apply_as(&client, "pn-counter", "add 1", id).await;
        if outcome.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
            outcome = apply_as(&client, "pn-counter", "add 1", id).await;
        }
        match outcome {
            Ok(_) => count.acked.fetch_add(1, Ordering::Relaxed),
            Err(_) => count.unknown.fetch_add(1, Ordering::Relaxed),
        };
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_keeps_every_acknowledged_addition_when_a_node_is_killed() {
    let mut cluster = Cluster::of(3);
    let clients = keyspace(&cluster, "pn-counter").await;
    let known = Count::default();
    let adders = |times| {
        clients.iter().cloned().enumerate().map(move |(i, client)| (client, i as u128 + 1, times)).collect::<Vec<_>>()
    };
    let work = |part: u128, times| {
        let all = adders(times).into_iter().map(|(client, seed, times)| count(client, &known, part << 8 | seed, times));
        join_all(all.collect())
    };
    work(1, 20).await;
    let sum = 60.to_string();
    for client in &clients {
        assert_eq!(view(client, "pn-counter", "").await.unwrap(), sum, "nothing failed yet");
    }
    let (_, ()) = tokio::join!(work(2, 20), async {
        // Kill the node while additions are in flight.
        while known.acked.load(Ordering::Relaxed) < 80 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        cluster.node_mut(3).kill();
    });
    cluster.node_mut(3).start();
    cluster.wait_ready();
    let (acked, unknown) = (known.acked.load(Ordering::Relaxed), known.unknown.load(Ordering::Relaxed));
    assert!(acked >= 100, "{acked} acknowledged, {unknown} unknown");
    for client in [1, 2, 3].map(|id| cluster.node(id).client()) {
        let value: u64 = view(&client, "pn-counter", "").await.unwrap().parse().unwrap();
        assert!((acked..=acked + unknown).contains(&value), "{value} of {acked} to {}", acked + unknown);
    }
}

/// Runs the futures concurrently on the current task.
async fn join_all<F: Future<Output = ()>>(futures: Vec<F>) {
    let mut futures: Vec<_> = futures.into_iter().map(Box::pin).collect();
    std::future::poll_fn(move |cx| {
        futures.retain_mut(|future| future.as_mut().poll(cx).is_pending());
        if futures.is_empty() { std::task::Poll::Ready(()) } else { std::task::Poll::Pending }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_operation_counts_once_through_owners_and_non_owners() {
    let cluster = Cluster::of(4);
    let client = cluster.node(1).client();
    keyspace(&cluster, "pn-counter").await;
    let mut sum = 0;
    for (round, id) in (1..=4).enumerate() {
        let client = cluster.node(id).client();
        wait_for_keyspace(&cluster, &client, "pn-counter").await;
        for _ in 0..3 {
            apply_as(&client, "pn-counter", "add 5", 77 + round as u128).await.unwrap();
        }
        sum += 5;
    }
    assert_eq!(view(&client, "pn-counter", "").await.unwrap(), sum.to_string());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_set_keeps_every_element_that_was_not_removed() {
    let mut cluster = Cluster::of(3);
    let clients = keyspace(&cluster, "or-set").await;
    for (i, client) in clients.iter().enumerate() {
        apply(client, "or-set", &format!("add item {i}")).await.unwrap();
    }
    // Another node acknowledged the addition, so the removal observes it.
    apply(&clients[2], "or-set", "remove item 0").await.unwrap();
    for client in &clients {
        assert_eq!(view(client, "or-set", "").await.unwrap(), r#"["item 1","item 2"]"#);
        assert_eq!(view(client, "or-set", "contains item 0").await.unwrap(), "false");
    }
    cluster.node_mut(2).kill();
    apply(&clients[0], "or-set", "remove item 1").await.unwrap();
    apply(&clients[2], "or-set", "add late").await.unwrap();
    cluster.node_mut(2).start();
    cluster.wait_ready();
    let two = cluster.node(2).client();
    apply(&two, "or-set", "add later").await.unwrap();
    for client in [1, 2, 3].map(|id| cluster.node(id).client()) {
        assert_eq!(view(&client, "or-set", "").await.unwrap(), r#"["item 2","late","later"]"#);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_does_not_fit_the_data_type_is_refused_with_advice() {
    let cluster = Cluster::of(3);
    let clients = keyspace(&cluster, "max").await;
    let client = &clients[0];
    let refused = apply(client, "max", "add 3").await.unwrap_err();
    assert_eq!((refused.code(), refused.reason()), (Some(Code::InvalidArgument), "OPERATION_REFUSED"), "{refused:?}");
    assert!(refused.to_string().contains("offer"), "the error lists the valid operations: {refused:?}");
    assert_eq!(view(client, "max", "").await.unwrap(), "absent", "a refused operation leaves nothing");
    apply(client, "max", "offer 3").await.unwrap();
    let refused = view(client, "max", "how many").await.unwrap_err();
    assert_eq!(refused.reason(), "OPERATION_REFUSED", "{refused:?}");

    let put = client.put(put_request(key("max", "k"), "5")).await.unwrap_err();
    let get = client.get(get_request(key("max", "k"))).await.unwrap_err();
    for failure in [put, get] {
        assert_eq!((failure.code(), failure.reason()), (Some(Code::InvalidArgument), "INVALID"), "{failure:?}");
        assert!(failure.to_string().contains("mks apply"), "{failure:?}");
    }
    let plain = apply(client, "default", "add 3").await.unwrap_err();
    assert!(plain.reason() == "INVALID" && plain.to_string().contains("--datatype"), "{plain:?}");
    let wrong = |name: &str, data_type: &str| KeyspaceDefinition {
        name: name.to_owned(),
        data_type: Some(data_type.to_owned()),
        ..KeyspaceDefinition::default()
    };
    let unknown = client.create_keyspace(wrong("x", "no-such-type")).await.unwrap_err();
    assert_eq!(unknown.reason(), "UNKNOWN_RESOLVER", "{unknown:?}");
    assert!(unknown.to_string().contains("or-set"), "the error lists the data types: {unknown:?}");
    let both = KeyspaceDefinition { resolver: Some("lww".into()), ..wrong("x", "max") };
    assert_eq!(client.create_keyspace(both).await.unwrap_err().reason(), "INVALID");
    assert_eq!(view(client, "max", "").await.unwrap(), "3", "nothing has changed");
}

fn json(addresses: &str, words: &[&str]) -> Value {
    let output = mks_at(addresses, &[words, &["--json"]].concat());
    assert_eq!(output.status, 0, "{words:?}: {output:?}");
    serde_json::from_slice(&output.stdout).expect("one line of JSON")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn counters_and_sets_have_commands_of_their_own() {
    let cluster = Cluster::of(1);
    let at = cluster.addresses();
    assert_eq!(json(&at, &["keyspace", "create", "hits", "--datatype", "pn-counter"])["data_type"], "pn-counter");
    assert_eq!(mks_at(&at, &["keyspace", "create", "tags", "--datatype", "or-set"]).status, 0);
    let hits = ["--keyspace", "hits"];
    let counted = |words: &[&str]| json(&at, &[words, &hits].concat());
    assert_eq!(counted(&["counter", "get", "page"])["value"], 0);
    assert_eq!(counted(&["counter", "add", "page", "5"])["acks"], 1);
    counted(&["counter", "add", "page", "-2"]);
    counted(&["counter", "add", "page"]);
    let got = counted(&["counter", "get", "page"]);
    assert_eq!((&got["value"], &got["found"]), (&Value::from(4), &Value::from(true)));
    assert_eq!(counted(&["view", "page"])["answer"], "4");
    counted(&["apply", "page", "add", "3"]);
    assert_eq!(mks_at(&at, &[&["counter", "get", "page"][..], &hits].concat()).text(), "7\n");
    let refused = mks_at(&at, &[&["apply", "page", "halve"][..], &hits].concat());
    assert_eq!(refused.status, 1, "{refused:?}");
    assert_eq!(mks_at(&at, &[&["view", "absent"][..], &hits].concat()).status, 3);

    let tags = |words: &[&str]| json(&at, &[&["set"], words, &["--keyspace", "tags"]].concat());
    tags(&["add", "post", "red", "green", "dark blue"]);
    tags(&["rm", "post", "green"]);
    assert_eq!(tags(&["members", "post"])["members"], serde_json::json!(["dark blue", "red"]));
    assert_eq!(tags(&["members", "absent"])["members"], serde_json::json!([]));
}

#[tokio::test]
async fn a_request_that_is_repeated_unchanged_through_another_node_counts_once() {
    let mut cluster = Cluster::of(3);
    json(&cluster.addresses(), &["keyspace", "create", "hits", "--datatype", "pn-counter"]);
    cluster.wait_same_epoch().await;
    let (timed, random) = (crate::conditions::new_request_id(), format!("{:032x}", 7));
    let post = |cluster: &Cluster, node: u64, query: &str| {
        let url = cluster.node(node).url(&format!("/v1/keyspaces/hits/apply/page?request_id={query}"));
        curl(&["--data", "add 1", &url]).status
    };
    cluster.node_mut(3).kill();
    assert_eq!(post(&cluster, 1, &format!("{timed}&retried=false&deadline_ms=30000")), 200, "it does not wait");
    let options = WriteOptions { request_id: 7_u128.to_be_bytes().to_vec().into(), ..WriteOptions::default() };
    let first = ApplyRequest { key: Some(key("hits", "page")), operation: "add 1".into(), options: Some(options) };
    cluster.node(1).client().apply(first).await.unwrap();
    // Node 3 lacks the operations, and the node with their hints is down.
    cluster.node_mut(1).kill();
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
    for id in [&timed, &random] {
        assert!([200, 504].contains(&post(&cluster, 3, &format!("{id}&deadline_ms=2000"))));
        for (node, more) in [(2, None), (3, Some("--retried"))] {
            let add = ["counter", "add", "page", "--keyspace", "hits", "--deadline", "2s", "--request-id", id];
            let arguments = Vec::from_iter(add.into_iter().chain(more));
            let again = mks_at(&cluster.node(node).client_address().to_string(), &arguments);
            assert!([0, 4].contains(&again.status), "{again:?}");
        }
    }
    cluster.node_mut(1).start();
    cluster.wait_ready();
    assert_eq!(json(&cluster.addresses(), &["counter", "get", "page", "--keyspace", "hits", "--r", "3"])["value"], 2);
}
