//! Keys that both regions change while they are cut apart, and what each must read after that.

use super::layout::{EU, US, done, wait_both_print};
use mks_client::{get_request, key};
use mks_tests_cluster::{Cluster, TextClient as _, metric, texts};

/// The keyspaces, and the flags that create them.
pub(super) const KEYSPACES: [(&str, &str); 3] =
    [("orders", "--datatype json"), ("visits", "--datatype pn-counter"), ("carts", "--resolver keep-siblings")];
/// Each region deletes the key with its name.
const DELETED: [&str; 2] = ["eu", "us"];
const ORDER: &str = r#"{"eu":true,"state":"open","us":true}"#;

/// Writes the first versions, and waits until both regions have them.
pub(super) fn prepare(cluster: &Cluster) {
    done(cluster, 1, r#"apply order {"state":"open"} --keyspace orders --region all"#);
    done(cluster, 1, "counter add page 100 --keyspace visits --region all");
    for name in DELETED {
        done(cluster, 1, &format!("put {name} value --region all --w 3"));
    }
}

/// Changes each key through the node `id` of `region`, and asserts that the node reads only its region's changes.
pub(super) async fn change(cluster: &Cluster, region: &str, id: u64) {
    done(cluster, id, &format!(r#"apply order {{"{region}":true}} --keyspace orders"#));
    done(cluster, id, "counter add page 1 --keyspace visits");
    done(cluster, id, &format!("put cart {region} --keyspace carts"));
    done(cluster, id, &format!("del {region}"));

    let order = done(cluster, id, "view order --keyspace orders");
    assert_eq!(done(cluster, id, "counter get page --keyspace visits"), "101", "node {id}");
    assert_eq!(siblings(cluster, id).await, [region], "node {id}");
    for name in DELETED {
        assert_eq!(order.contains(&format!("\"{name}\"")), name == region, "node {id}: {order}");
        assert_eq!(cluster.node(id).client().get_text(name).await.unwrap().is_none(), name == region, "node {id}");
    }
}

async fn siblings(cluster: &Cluster, id: u64) -> Vec<String> {
    let found = cluster.node(id).client().get(get_request(key("carts", "cart"))).await.unwrap();
    let mut values = texts(found.version.into_iter().chain(found.siblings).collect());
    values.sort();
    values.dedup();
    values
}

async fn are_deleted(cluster: &Cluster, id: u64) -> bool {
    let client = cluster.node(id).client();
    let (eu, us) = tokio::join!(client.get_text(DELETED[0]), client.get_text(DELETED[1]));
    eu.unwrap().is_none() && us.unwrap().is_none()
}

/// Waits until both regions read the changes of both.
pub(super) async fn wait_merged(cluster: &Cluster) {
    wait_both_print(cluster, "view order -k orders", ORDER).await;
    wait_both_print(cluster, "counter get page -k visits", "102").await;
    for id in [EU[0], US[0]] {
        let has_both = async |cluster: &Cluster| siblings(cluster, id).await == ["eu", "us"];
        cluster.eventually(&format!("node {id} reads both siblings"), has_both).await;
        cluster.eventually("the deleted keys are absent", async |cluster| are_deleted(cluster, id).await).await;
    }
}

/// The tombstones that a node has purged since its start.
pub(super) fn purged(cluster: &Cluster, id: u64) -> usize {
    metric(&cluster.node(id).metrics(), "mks_tombstones_purged_total", &[]) as usize
}

/// Waits until each owner has purged the deleted keys, and asserts that they stay absent.
pub(super) async fn wait_purged(cluster: &Cluster) {
    for id in EU.into_iter().chain(US) {
        let has_purged = async |cluster: &Cluster| purged(cluster, id) >= DELETED.len();
        cluster.eventually(&format!("node {id} has purged the tombstones"), has_purged).await;
    }
    assert!(are_deleted(cluster, EU[0]).await && are_deleted(cluster, US[0]).await, "a deleted key is back");
}
