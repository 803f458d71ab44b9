//! Writes keys of the keyspace `default`, and checks where they can be read.

use mks_client::{Client, key};
use mks_proto::v1::batch_result::Result as Outcome;
use mks_proto::v1::{BatchItem, BatchRequest, Durability};
use mks_tests_cluster::{Cluster, Load, Report, TextClient as _};
use std::collections::BTreeMap;
use tokio::task::JoinSet;

const BATCH_ITEMS: usize = 200;
const READS_AT_ONCE: usize = 16;

/// The value of each key.
pub(crate) type Values = BTreeMap<String, String>;

pub(super) fn name(number: usize) -> String {
    format!("old-{number}")
}

/// Writes the keys with the numbers below `count`.
pub(super) async fn fill(client: &Client, count: usize, value: &str) -> Values {
    let names: Vec<String> = (0..count).map(name).collect();
    let item = |name: &String| BatchItem {
        key: Some(key("", name.clone())),
        value: Some(value.to_owned().into()),
        ..BatchItem::default()
    };
    for part in names.chunks(BATCH_ITEMS) {
        let response = client.batch(BatchRequest { items: part.iter().map(item).collect(), options: None }).await;
        let results = response.unwrap().results;
        assert!(results.iter().all(|one| matches!(one.result, Some(Outcome::Written(_)))), "{results:?}");
    }
    names.into_iter().map(|name| (name, value.to_owned())).collect()
}

/// Returns those of `values` that `client` does not read.
pub(super) async fn missing(client: &Client, values: Values) -> Values {
    let mut missing = Values::new();
    for part in Vec::from_iter(values).chunks(READS_AT_ONCE) {
        let read = |(name, value): (String, String)| {
            let client = client.clone();
            async move { (client.get_text(&name).await.unwrap().as_ref() != Some(&value)).then_some((name, value)) }
        };
        missing.extend(part.iter().cloned().map(read).collect::<JoinSet<_>>().join_all().await.into_iter().flatten());
    }
    missing
}

/// Waits until the node `id` reads values that another region has acknowledged.
pub(crate) async fn wait_readable(cluster: &Cluster, id: u64, mut values: Values) {
    let client = cluster.node(id).client();
    let have_arrived = async |_: &Cluster| {
        values = missing(&client, std::mem::take(&mut values)).await;
        values.is_empty()
    };
    cluster.eventually(&format!("node {id} reads the writes of the other region"), have_arrived).await;
}

/// Starts a load with one worker for each client. Its keys begin with the name of the region.
pub(super) fn start_load(region: &'static str, clients: &[Client]) -> Load {
    Load::start_with_prefix(region, clients, clients.len(), Durability::Sync)
}

/// Stops a load, and asserts that no request failed and that the node `id` of its region reads all its writes.
pub(super) async fn stop_unaffected(load: Load, cluster: &Cluster, id: u64) -> Report {
    let report = load.stop().await;
    report.assert_unaffected(&cluster.node(id).client()).await;
    report
}
