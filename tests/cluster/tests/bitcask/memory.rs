//! A cluster whose engines run out of memory for keys.

use super::create_linearizable;
use crate::space::SHORT_EPOCHS;
use mks_client::{Client, Error, delete_request, key, put_request};
use mks_proto::v1::{BatchItem, BatchRequest, batch_result};
use mks_tests_cluster::{Cluster, Node, TextClient as _, metric_sum, mks_at};

/// A key of about 1 KiB, so that few keys fill an index.
pub(super) fn long_name(number: usize) -> String {
    format!("{number:05}").repeat(200)
}

async fn put(client: &Client, keyspace: &str, number: usize, value: &'static str) -> Result<(), Error> {
    client.put(put_request(key(keyspace, long_name(number)), value)).await.map(drop)
}

fn used_share(node: &Node) -> f64 {
    let metrics = node.metrics();
    metric_sum(&metrics, "mks_store_memory_bytes", &[]) / metric_sum(&metrics, "mks_store_memory_max_bytes", &[])
}

async fn wait_warning(cluster: &Cluster, text: &str) {
    let is_shown = async |_: &Cluster| {
        cluster.node(1).log().contains(text) && mks_at(&cluster.addresses(), &["doctor"]).text().contains(text)
    };
    cluster.eventually(&format!("the log and the doctor say: {text}"), is_shown).await;
}

async fn restart(cluster: &mut Cluster, arguments: &[&str]) {
    for node in cluster.nodes() {
        node.kill();
        node.set_arguments(arguments);
        node.start();
    }
    cluster.wait_ready();
    cluster.wait_back(1).await;
}

/// Adds keys from `next` on, until all nodes refuse them.
async fn fill(cluster: &Cluster, next: &mut usize) {
    while (1..=3).any(|id| used_share(cluster.node(id)) < 1.0) {
        for _ in 0..10 {
            if let Err(error) = put(&cluster.node(1).client(), "", *next, "first").await {
                assert!(error.to_string().contains("no memory for more keys"), "{error}");
            }
            *next += 1;
        }
        assert!(*next < 5_000, "the memory never runs out");
    }
}

/// Asserts that a batch with a new key, an overwrite and a delete loses only the new key.
async fn assert_only_new_keys_fail(client: &Client, keyspace: &str) {
    let item = |(number, value): (usize, Option<&'static str>)| BatchItem {
        key: Some(key(keyspace, long_name(number))),
        value: value.map(Into::into),
        ..BatchItem::default()
    };
    let items = [(99_999, Some("new")), (0, Some("second")), (1, None)].map(item).into();
    let results = client.batch(BatchRequest { items, options: None }).await.unwrap().results;
    let failed = results.iter().map(|item| matches!(item.result, Some(batch_result::Result::Error(_))));
    assert!(failed.eq([true, false, false]), "{keyspace}: {results:?}");
    let error = put(client, keyspace, 99_999, "new").await.unwrap_err().to_string();
    assert!(error.contains("raise node.memory_bytes_max") && !error.contains("disk"), "{error}");
    for (number, value) in [(99_999, None), (0, Some("second")), (1, None)] {
        assert_eq!(client.get_text_in(keyspace, &long_name(number)).await.unwrap().as_deref(), value, "{keyspace}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_nodes_warn_refuse_only_new_keys_restart_and_recover_after_deletes() {
    // The limits differ, so the owners refuse different writes. Tombstone GC needs them to agree again.
    let adapter = |id| format!("[{{ name = 'bitcask', options = {{ index = '{} KiB' }} }}]", 1_000 + 10 * id);
    let mut cluster = Cluster::empty().formed(3, |id, setup| setup.with_adapter(&adapter(id)));
    create_linearizable(&cluster).await;
    let client = cluster.node(1).client();
    for number in 0..2 {
        put(&client, "strong", number, "first").await.unwrap();
    }
    let mut next = 0;
    while next % 10 > 0 || used_share(cluster.node(1)) < 0.85 {
        put(&client, "", next, "first").await.unwrap();
        next += 1;
    }
    let stored = next;
    wait_warning(&cluster, "bitcask uses over 80 %").await;
    fill(&cluster, &mut next).await;
    wait_warning(&cluster, "bitcask uses all").await;

    restart(&mut cluster, &[]).await;
    // A start may pack the index more tightly.
    fill(&cluster, &mut next).await;
    let client = cluster.node(1).client();
    for number in 2..stored / 8 {
        client.delete(delete_request(key("", long_name(number)))).await.unwrap();
    }
    for keyspace in ["default", "strong"] {
        assert_only_new_keys_fail(&client, keyspace).await;
    }

    restart(&mut cluster, &SHORT_EPOCHS[..2]).await;
    let has_purged = |node: &Node| {
        metric_sum(&node.metrics(), "mks_tombstones_purged_total", &[]) >= (stored / 8) as f64 && used_share(node) < 1.0
    };
    cluster.eventually("purges free memory", async |cluster| (1..=3).all(|id| has_purged(cluster.node(id)))).await;
    for keyspace in ["default", "strong"] {
        cluster.eventually("a new key is taken", async |_| put(&client, keyspace, 99_999, "new").await.is_ok()).await;
    }
}
