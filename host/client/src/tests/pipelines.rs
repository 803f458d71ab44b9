//! The streams of a pipelined client.

use super::mock::{MockNode, Mode};
use super::{WAIT_MAX, put, until, until_first};
use crate::transport::pipeline::STREAM_BYTES_MAX;
use crate::{Client, delete_item, key, put_request};
use futures_util::future::try_join_all;

/// A client whose next request to the first node travels on a stream.
async fn streaming(nodes: &[&MockNode]) -> Client {
    let client = Client::new(nodes.iter().map(|node| &node.address)).unwrap().pipelined().with_deadline(WAIT_MAX);
    until(async || client.put(put()).await.is_ok() && nodes[0].sessions().iter().any(|(count, _)| *count > 0)).await;
    client
}

#[tokio::test]
async fn a_stream_is_replaced_before_a_proxy_would_cut_it() {
    const VALUE_BYTES: usize = 8 << 10;
    let node = MockNode::start(Mode::Healthy).await;
    let client = streaming(&[&node]).await;
    let puts = (0..400).map(|number| client.put(put_request(key("", number.to_string()), vec![0; VALUE_BYTES])));
    try_join_all(puts).await.unwrap();
    until(async || node.sessions().iter().filter(|(_, is_closed)| *is_closed).count() >= 3).await;
    assert!(node.sessions().iter().all(|(count, _)| count * VALUE_BYTES <= STREAM_BYTES_MAX + 4 * VALUE_BYTES));
}

#[tokio::test]
async fn a_proxy_that_passes_neither_streams_nor_admin_calls_fails_no_request() {
    let nodes = [MockNode::start(Mode::PassesNoStream).await, MockNode::start(Mode::PassesNoStream).await];
    let client = Client::new(nodes.iter().map(|node| &node.address)).unwrap().discover_on_use();
    for _ in 0..20 {
        client.put(put()).await.unwrap();
    }
    client.check_data_type("default", crate::DataShape::Counter).await.unwrap();
    assert!(nodes.iter().flat_map(MockNode::writes).filter(|write| !write.retried).count() == 20);
}

#[tokio::test]
async fn a_client_closes_its_stream_to_a_stopping_node_and_leaves_without_a_retry() {
    let (first, second) = (MockNode::start(Mode::Healthy).await, MockNode::start(Mode::NotReady).await);
    let client = streaming(&[&first, &second]).await;
    until_first(&client, &first).await;
    first.set(Mode::Stopping);
    client.put(put()).await.unwrap();
    assert!(second.writes().last().is_some_and(|write| !write.retried));
    until(async || first.sessions().iter().all(|(_, is_closed)| *is_closed)).await;
}

#[tokio::test]
async fn an_operation_that_a_stream_does_not_know_gets_a_call_of_its_own() {
    let node = MockNode::start(Mode::HasOldStream).await;
    let client = Client::new([&node.address]).unwrap().pipelined();
    until(async || {
        client.transact(vec![delete_item(key("", "k"))]).await.unwrap();
        node.sessions().iter().any(|(operations, _)| *operations > 0)
    })
    .await;
}
