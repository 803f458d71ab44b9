//! Keyspaces from programs, counters that return their value, and lifetimes: through Rust, `mks` and HTTP.

mod ids;
mod order;

use crate::conditions::{new_request_id, wait_known};
use mks_client::v1::{KeyspaceDefinition, Version};
use mks_client::{Client, delete_request, get_request, key, put_request, touch_request};
use mks_tests_cluster::{Cluster, Output, curl, mks_at};
use serde_json::Value;
use std::time::Duration;
use tokio::task::JoinSet;

const HOUR: Duration = Duration::from_secs(3_600);

fn settings(name: &str, data_type: Option<&str>, is_linearizable: bool) -> KeyspaceDefinition {
    let data_type = data_type.map(str::to_owned);
    KeyspaceDefinition { name: name.into(), data_type, linearizable: Some(is_linearizable), ..Default::default() }
}

/// Creates a keyspace unless it exists, and returns whether it existed. A busy machine may be without a leader.
async fn ensure(client: Client, definition: KeyspaceDefinition) -> bool {
    for _ in 0..20 {
        match client.create_keyspace_if_not_exists(definition.clone()).await {
            Err(error) if matches!(error.reason(), "NO_LEADER" | "UNCONFIRMED") => {}
            result => return result.unwrap().existed,
        }
    }
    panic!("the cluster has no leader");
}

async fn create(cluster: &Cluster, definition: KeyspaceDefinition) {
    ensure(cluster.node(1).client(), definition.clone()).await;
    wait_known(cluster, &definition.name).await;
}

fn mks(cluster: &Cluster, line: &str) -> Output {
    mks_at(&cluster.addresses(), &line.split(' ').collect::<Vec<_>>())
}

/// The output of a data command that must succeed.
fn printed(cluster: &Cluster, line: &str) -> String {
    let output = mks(cluster, &format!("{line} --deadline 30s"));
    assert_eq!(output.status, 0, "{line}: {output:?}");
    output.text()
}

/// Sends a request like `PUT default/keys/k?w=1` to the node `id`.
fn http(cluster: &Cluster, id: u64, request: &str, options: &[&str]) -> (i32, Value) {
    let (method, path) = request.split_once(' ').unwrap();
    let url = cluster.node(id).url(&format!("/v1/keyspaces/{path}&deadline_ms=30000"));
    let output = curl(&[&["--request", method, &url], options].concat());
    (output.status, serde_json::from_slice(&output.stdout).unwrap())
}

async fn stored(client: &Client, keyspace: &str) -> Option<Version> {
    client.get(get_request(key(keyspace, "ada"))).await.unwrap().version
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_name_serves_for_another_kind_of_keyspace_after_a_drop() {
    let cluster = Cluster::of(1);
    let client = cluster.node(1).client();
    create(&cluster, settings("hits", Some("pn-counter"), true)).await;
    assert_eq!(client.add_and_get(key("hits", "k"), 2).await.unwrap(), 2);
    let same = mks(&cluster, "--json keyspace create hits --datatype pn-counter --linearizable --if-not-exists");
    assert!(same.status == 0 && same.text().contains(r#""existed":true"#), "{same:?}");
    let other = mks(&cluster, "keyspace create hits --datatype or-set --if-not-exists");
    assert!(other.status == 1 && other.stderr.contains("pn-counter instead of the data type or-set"), "{other:?}");

    assert_eq!(client.list_keyspaces().await.unwrap().len(), 2);
    client.drop_keyspace("hits").await.unwrap();
    assert_eq!(client.list_keyspaces().await.unwrap().len(), 1);
    assert_eq!(client.drop_keyspace("hits").await.unwrap_err().reason(), "UNKNOWN_KEYSPACE");

    create(&cluster, settings("hits", Some("or-set"), true)).await;
    assert_eq!(client.add_and_get(key("hits", "k"), 2).await.unwrap_err().reason(), "INVALID");
    assert_eq!(printed(&cluster, "apply k add red --view --keyspace hits"), r#"["red"]"#);
    assert_eq!(printed(&cluster, "apply k add blue --view count --keyspace hits"), "2");
    let add_green = |query| http(&cluster, 1, &format!("POST hits/apply/k?{query}"), &["--data", "add green"]);
    assert_eq!([add_green("question=count").0, add_green("view=true&question=nonsense").0], [400, 400]);
    assert_eq!(printed(&cluster, "view k count --keyspace hits"), "2");
    assert_eq!(add_green("view=true&question=count").1["answer"], "3");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_creators_share_a_counter_that_answers_a_retry_with_its_first_value() {
    let cluster = Cluster::of(3);
    let creator = |id| ensure(cluster.node(id).client(), settings("ids", Some("pn-counter"), true));
    let existed = JoinSet::from_iter([1, 2, 3, 1, 2, 3].map(creator)).join_all().await;
    assert!(existed.iter().filter(|existed| !**existed).count() <= 1, "{existed:?}");
    wait_known(&cluster, "ids").await;

    let id = new_request_id();
    let add = |node, query: &str| http(&cluster, node, &format!("POST ids/apply/k?{query}"), &["--data", "add 5"]).1;
    assert_eq!(add(1, &format!("view=true&request_id={id}"))["answer"], "5");
    assert_eq!(printed(&cluster, "counter add k --get --keyspace ids"), "6\n");
    assert_eq!(add(2, &format!("view=true&request_id={id}&retried=true"))["answer"], "5");
    assert!(printed(&cluster, "counter add k --keyspace ids").starts_with("OK, on "));
    assert_eq!(add(3, "view=false").get("answer"), None);
    assert!(printed(&cluster, "--json counter add k --get --keyspace ids").contains(r#""value":13"#));
    assert_eq!(cluster.node(3).client().add_and_get(key("ids", "k"), -20).await.unwrap(), -7);

    // An operation counts once, even if only one of its attempts asks for the value.
    assert!(add(1, &format!("request_id={id}&retried=true"))["revision"].is_string());
    let silent = format!("counter add k --keyspace ids --request-id {}", new_request_id());
    printed(&cluster, &silent);
    let asking = mks(&cluster, &format!("{silent} --get --deadline 30s"));
    assert!(asking.status == 1 && asking.stderr.contains("did not ask this question"), "{asking:?}");
    assert_eq!(printed(&cluster, "counter get k --keyspace ids"), "-6\n");
}

async fn assert_lifetimes_change_and_stay(cluster: &Cluster, client: &Client, keyspace: &str) {
    let ada = || key(keyspace, "ada");
    let expiry_of = async |value: &str| {
        let version = stored(client, keyspace).await.unwrap();
        assert_eq!(version.value, value, "{keyspace}");
        version.expires_ms
    };
    let touch_by_http = || http(cluster, 2, &format!("POST {keyspace}/touch/ada?ttl_ms=86400000"), &[]).0;
    printed(cluster, &format!("put ada one --keep-ttl --ttl 1h --keyspace {keyspace}"));
    let first = expiry_of("one").await;
    assert_ne!(first, 0);
    printed(cluster, &format!("put ada two --keep-ttl --ttl 7d --keyspace {keyspace}"));
    assert_eq!(expiry_of("two").await, first);
    assert_eq!(touch_by_http(), 200);
    let longer = expiry_of("two").await;
    assert!(longer > first);
    http(cluster, 3, &format!("PUT {keyspace}/keys/ada?keep_ttl=true"), &["--data", "three"]);
    assert_eq!(expiry_of("three").await, longer);
    client.touch(touch_request(ada(), Some(2 * HOUR))).await.unwrap().unwrap();
    client.put_keeping_ttl(put_request(ada(), "four"), None).await.unwrap();
    assert!((first..longer).contains(&expiry_of("four").await));
    printed(cluster, &format!("touch ada --ttl never --keyspace {keyspace}"));
    assert_eq!(expiry_of("four").await, 0);

    client.delete(delete_request(ada())).await.unwrap();
    assert_eq!(client.touch(touch_request(ada(), Some(HOUR))).await.unwrap(), None);
    assert_eq!(mks(cluster, &format!("touch ada --ttl 1h --deadline 30s --keyspace {keyspace}")).status, 3);
    assert_eq!(touch_by_http(), 404);
    assert_eq!(stored(client, keyspace).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_touch_changes_a_lifetime_and_a_write_can_keep_it() {
    let cluster = Cluster::of(3);
    create(&cluster, settings("strict", None, true)).await;
    let client = cluster.node(1).client().discover().await.unwrap();
    for keyspace in ["default", "strict"] {
        assert_lifetimes_change_and_stay(&cluster, &client, keyspace).await;
    }

    printed(&cluster, "put ada old --ttl 1h --keyspace strict");
    let old = stored(&client, "strict").await.unwrap();
    client.update_keeping_ttl(key("strict", "ada"), |_| "new").await.unwrap();
    let stale = format!("If-Match: {}", old.revision);
    assert_eq!(http(&cluster, 1, "POST strict/touch/ada?ttl_ms=0", &["--header", &stale]).0, 412);
    assert_eq!(http(&cluster, 1, "PUT strict/keys/ada?keep_ttl=true", &["--header", &stale]).0, 412);
    let touch = format!("touch ada --ttl never --if-revision {} --deadline 30s --keyspace strict", old.revision);
    assert_eq!(mks(&cluster, &touch).status, 6);
    let new = stored(&client, "strict").await.unwrap();
    assert_eq!((new.value, new.expires_ms), ("new".into(), old.expires_ms));
    client.update(key("strict", "ada"), |_| "plain").await.unwrap();
    assert_eq!(stored(&client, "strict").await.unwrap().expires_ms, old.expires_ms);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operation_can_set_the_lifetime_of_a_new_value_only() {
    let cluster = Cluster::of(3);
    let json = |line: String| serde_json::from_str::<Value>(&printed(&cluster, &line)).unwrap();
    for (keyspace, is_linearizable) in [("loose", false), ("strict", true)] {
        create(&cluster, settings(keyspace, Some("pn-counter"), is_linearizable)).await;
        let get = if is_linearizable { "--get " } else { "" };
        let first = json(format!("counter add ada --ttl 1h --keep-ttl {get}--json -k {keyspace}"));
        let window_end = &first["expires_ms"];
        assert!((first["value"] == 1) == is_linearizable && window_end.is_u64(), "{first}");
        for node in 1..=3 {
            let call = format!("POST {keyspace}/apply/ada?ttl_ms=1&keep_ttl=true");
            assert_eq!(&http(&cluster, node, &call, &["--data", "add 1"]).1["expires_ms"], window_end);
        }
        let viewed = json(format!("view ada --json -k {keyspace}"));
        assert_eq!((&viewed["answer"], &viewed["expires_ms"]), (&"4".into(), window_end));
        assert_eq!(&json(format!("counter get ada --json -k {keyspace}"))["expires_ms"], window_end);
        let renewed = json(format!("counter add ada --ttl 7d --json -k {keyspace}"));
        assert!(renewed["expires_ms"].as_u64() > window_end.as_u64());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_goes_on_after_a_node_has_missed_its_quorum() {
    // Two clusters stand in for a node that is cut off and one that is not.
    let mut lonely = Cluster::of(2);
    lonely.node_mut(2).kill();
    let healthy = Cluster::of(1);
    let addresses = format!("{},{}", lonely.node(1).client_address(), healthy.addresses());
    // With a request id, `mks` asks the addresses in their order.
    let write = |words: &[&str]| mks_at(&addresses, &[words, &["--request-id", &new_request_id()]].concat()).status;
    let client = healthy.node(1).client();
    assert_eq!(write(&["put", "ada", "v", "--deadline=30s"]), 0);
    assert!(stored(&client, "default").await.is_some());
    assert_eq!(write(&["del", "ada", "--idempotent", "--deadline=30s"]), 0);
    assert_eq!(stored(&client, "default").await, None);
}
