//! Touch, kept lifetimes and the value of a counter, during and after an upgrade.

use crate::security::succeeds;
use mks_client::{Client, Error, get_request, key, put_request, touch_request};
use mks_tests_cluster::{Cluster, TextClient as _};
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
