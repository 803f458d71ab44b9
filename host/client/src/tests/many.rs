//! Reads and writes of more keys than one request takes.

use super::WAIT_MAX;
use super::mock::{MockNode, Mode};
use crate::{Client, key};
use mks_proto::v1::{BatchIfItem, BatchItem, GetManyRequest, WriteOptions};

fn items<T: ToString>(names: impl IntoIterator<Item = T>, value_bytes: usize) -> Vec<BatchIfItem> {
    let value = Some(vec![0; value_bytes].into());
    let item = |name: T| BatchItem { key: Some(key("", name.to_string())), value: value.clone(), ..Default::default() };
    names.into_iter().map(|name| BatchIfItem { item: Some(item(name)), condition: None }).collect()
}

/// For each item: the size of the batch that has written it, or the reason of its error.
async fn write(node: &MockNode, items: &[BatchIfItem]) -> Vec<String> {
    let client = Client::new([&node.address]).unwrap().with_timeout(WAIT_MAX);
    let results = client.write_many(items, WriteOptions::default()).await.unwrap();
    results
        .into_iter()
        .map(|one| one.map_or_else(|error| error.reason().to_owned(), |one| one.acks.to_string()))
        .collect()
}

#[tokio::test]
async fn many_keys_are_split_into_requests() {
    let node = MockNode::start(Mode::Healthy).await;
    let mut sizes = write(&node, &items(0..2_001, 1)).await;
    sizes.dedup();
    assert_eq!(sizes, ["1000", "1"]);
    let request = GetManyRequest { keys: vec![key("", "k"); 2_001], options: None };
    assert_eq!(Client::new([&node.address]).unwrap().get_many(request).await.unwrap().len(), 2_001);
    assert_eq!(node.requests(), 6);
}

#[tokio::test]
async fn postponed_items_are_sent_again_unless_a_later_item_has_their_key() {
    for reason in ["BUSY", "NO_OWNER"] {
        let node = MockNode::start(Mode::Healthy).await;
        node.refuse_once(reason);
        assert_eq!(write(&node, &items(["a", "b", "c", "b"], 1)).await, ["4", reason, "2", "2"]);
        let [first, second] = &node.writes()[..] else { panic!("{node:?}") };
        assert!(first.request_id != second.request_id && !second.retried);
    }
}
