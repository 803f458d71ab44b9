//! What the dashboard reads: the search for keys, the versions on each owner, and the count of conflicts.

use mks_client::v1::{BatchItem, BatchRequest, Key};
use mks_client::{key, put_request};
use mks_tests_cluster::{Cluster, Node, WAIT_MAX, curl, mks_at};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Asks `/v1/admin/PATH` until the answer is complete. On a busy machine, an owner may be too late for one request.
fn ask(node: &Node, path: &str, is_complete: impl Fn(&Value) -> bool) -> Value {
    let begun = Instant::now();
    loop {
        let output = curl(&[&node.url(&format!("/v1/admin/{path}"))]);
        assert_eq!(output.status, 200, "{path}: {}", output.text());
        let answer = serde_json::from_slice(&output.stdout).unwrap();
        if is_complete(&answer) {
            return answer;
        }
        assert!(begun.elapsed() < WAIT_MAX, "{path}: {answer}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().unwrap().iter()
}

/// The versions of a key of `default`, each as "STATE VALUE on OWNERS", once `answering` owners have answered.
pub(crate) fn versions(node: &Node, name: &str, answering: usize) -> Vec<String> {
    let answered = |answer: &Value| list(&answer["owners"]).filter(|owner| owner["failure"].is_null()).count();
    let answer = ask(node, &format!("versions?key={name}"), |answer| answered(answer) == answering);
    let describe = |version: &Value| {
        let mut owners: Vec<_> = list(&version["owners"]).map(|owner| owner.as_str().unwrap()).collect();
        owners.sort_unstable();
        format!("{} {} on {}", version["state"].as_str().unwrap(), version["value"].as_str().unwrap(), owners.join(" "))
    };
    list(&answer["items"]).flat_map(|item| list(&item["versions"])).map(describe).collect()
}

/// Follows a search to its end, and returns its keys in order.
pub(crate) fn search(node: &Node, query: &str) -> Vec<Value> {
    let (mut keys, mut path) = (Vec::new(), format!("keys?{query}"));
    loop {
        let page = ask(node, &path, |page| page["partitions_missing"] == 0);
        assert!(list(&page["keys"]).count() <= 100 && page.to_string().len() < 32 << 10);
        keys.extend(list(&page["keys"]).cloned());
        let Some(next) = page["next"].as_str() else { break };
        path = format!("keys?{query}&next={next}");
    }
    keys.sort_by_key(|found| found["key"].to_string());
    keys
}

fn run(node: &Node, command: &str) {
    let output = mks_at(&node.client_address().to_string(), &command.split(' ').collect::<Vec<_>>());
    assert_eq!(output.status, 0, "{command}: {output:?}");
}

#[tokio::test]
async fn a_search_lists_each_partition_key_once_with_a_short_preview() {
    let cluster = Cluster::of(1);
    let (node, client) = (cluster.node(1), cluster.node(1).client());
    let names: Vec<_> = (100..250).map(|i| format!("user:{i}")).collect();
    let keys =
        names.iter().flat_map(|name| ["a", "b"].map(|sort| Key { sort_key: sort.into(), ..key("", name.clone()) }));
    let items = keys.map(|key| BatchItem { key: Some(key), value: Some("v".into()), ..BatchItem::default() }).collect();
    client.batch(BatchRequest { items, options: None }).await.unwrap();
    client.put(put_request(key("", "large"), format!("x{}", "€".repeat((4 << 20) / 3)))).await.unwrap();
    // The large value fills a page, so this sort key is on the next one.
    client.put(put_request(Key { sort_key: "more".into(), ..key("", "large") }, "v")).await.unwrap();
    run(node, "del lost");

    let users = search(node, "prefix=user:");
    assert_eq!(users.iter().map(|found| found["key"].as_str().unwrap()).collect::<Vec<_>>(), names);
    let [large] = &search(node, "prefix=l")[..] else { panic!("only one key with this prefix has a value") };
    assert_eq!(large["preview"], format!("x{}", "€".repeat(39)));
    assert_eq!((&large["value_bytes"], &large["truncated"]), (&json!(4 << 20), &json!(true)));
    assert!(search(node, "siblings=true").is_empty());
    for query in ["keys?keyspace=", "keys?siblings=yes", "keys?next=AAAA", "versions?key=k&sort=s"] {
        assert_eq!(curl(&[&node.url(&format!("/v1/admin/{query}"))]).status, 400, "{query}");
    }
}

#[tokio::test]
async fn a_concurrent_write_counts_once_in_the_cluster_and_an_overwrite_never() {
    let cluster = Cluster::of(3);
    let node = cluster.node(1);
    run(node, "keyspace create carts --resolver cart-merge");
    cluster.wait_same_epoch().await;
    for id in 1..=3 {
        run(cluster.node(id), &format!("put plain {id} --w 3"));
        run(cluster.node(id), &format!("put own-{id} {id} --keyspace carts --w 3"));
        run(cluster.node(id), &format!("put shared {id} --keyspace carts --w 3"));
    }
    let counts =
        |answer: &Value, field: &str| list(&answer["keyspaces"]).map(|one| one[field].clone()).collect::<Value>();
    ask(node, "traffic", |all| all["missing"] == json!([]) && counts(all, "concurrent_writes") == json!(["0", "2"]));
    ask(node, "usage", |all| counts(all, "keys_with_siblings") == json!(["0", "1"]));
    let conflicts = ask(node, "conflicts", |_| true);
    let sampled = list(&conflicts["conflicts"]).map(|one| json!([one["keyspace"], one["versions_all"]]));
    assert_eq!(sampled.collect::<Value>(), json!([["carts", 3]]));
    let found = search(node, "keyspace=carts&siblings=true");
    assert_eq!(found.iter().map(|one| json!([one["key"], one["values"]])).collect::<Value>(), json!([["shared", 3]]));
}
