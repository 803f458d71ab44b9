//! Touch, kept lifetimes and the value of a counter, during and after an upgrade.

use crate::security::succeeds;
use mks_client::v1::KeyspaceDefinition;
use mks_client::{Client, Error, get_request, key, put_request, touch_request};
use mks_tests_cluster::{Cluster, TextClient as _, curl};
use std::time::Duration;

const KEY: &str = "everyday";

/// `counters` is a keyspace of the type `pn-counter`.
async fn send_each(client: &Client, counters: &str) -> [Result<(), Error>; 3] {
    [
        client.touch(touch_request(key("", KEY), Some(Duration::from_secs(3_600)))).await.map(drop),
        client.put_keeping_ttl(put_request(key("", KEY), "new"), None).await.map(drop),
        client.add_and_get(key(counters, KEY), 1).await.map(drop),
    ]
}

/// Asserts that the node `id` refuses the operations while a member lacks them, and ignores none of their options.
pub(super) async fn assert_refused(cluster: &Cluster, id: u64, is_upgraded: bool) {
    let client = cluster.node(id).client();
    client.put_text(KEY, "old").await.unwrap();
    // The first client sends unary calls, and the second uses a session.
    for client in [client.clone(), client.clone().discover().await.unwrap()] {
        for result in send_each(&client, "hits").await {
            assert_eq!(result.as_ref().map_err(Error::reason), Err("NOT_UPGRADED"), "node {id}: {result:?}");
        }
    }
    let url = cluster.node(id).url(&format!("/v1/keyspaces/default/keys/{KEY}?keep_ttl=true"));
    assert_eq!(curl(&["--request", "PUT", "--data", "new", &url]).status, if is_upgraded { 501 } else { 400 });
    let version = client.get(get_request(key("", KEY))).await.unwrap().version.unwrap();
    assert_eq!((version.value, version.expires_ms), ("old".into(), 0), "node {id}");

    let hits = KeyspaceDefinition { name: "hits".into(), data_type: Some("pn-counter".into()), ..Default::default() };
    let existed = client.create_keyspace_if_not_exists(hits).await.map(|keyspace| keyspace.existed);
    assert_eq!(existed.as_ref().map_err(Error::reason), if is_upgraded { Ok(&true) } else { Err("EXISTS") });
}

/// Asserts that the operations work, and that no refused one has counted.
pub(super) async fn assert_served(cluster: &Cluster) {
    let client = cluster.node(1).client();
    client.put_text(KEY, "old").await.unwrap();
    let is_served = async |_: &Cluster| client.touch(touch_request(key("", KEY), None)).await.is_ok();
    cluster.eventually("the level has risen", is_served).await;
    succeeds(cluster, "mks keyspace create serials --datatype pn-counter --linearizable");
    cluster.wait_same_epoch().await;
    send_each(&client, "serials").await.into_iter().for_each(Result::unwrap);
    let version = client.get(get_request(key("", KEY))).await.unwrap().version.unwrap();
    assert!(version.value == "new" && version.expires_ms > 0, "{version:?}");
    assert_eq!(client.add_and_get(key("serials", KEY), 1).await.unwrap(), 2);
    assert_eq!(succeeds(cluster, &format!("mks counter get {KEY} --keyspace hits")), "0");
}
