//! The retry budget. Time earns retries too, so the limit of a test grows with the time that it took.

use super::mock::{MockNode, Mode};
use super::{put, until, until_first, with_both_clients};
use crate::transport::budget::{CALLS_PER_RETRY, RESERVE, RETRIES_PER_SECOND};
use crate::{Client, get_request, key, put_request};
use futures_util::future::join_all;
use mks_proto::v1::GetManyRequest;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// Puts or gets a key of its own. Returns the error.
async fn call(client: &Client, number: u64) -> Option<crate::Error> {
    let key = key("", number.to_string());
    if number.is_multiple_of(2) {
        client.put(put_request(key, "v")).await.err()
    } else {
        client.get(get_request(key)).await.err()
    }
}

/// Leaves the client without retries for a day.
fn use_up_budget(client: &Client) {
    let tomorrow = Instant::now() + Duration::from_hours(24);
    while client.budget.take(tomorrow) {}
}

#[tokio::test]
async fn retries_add_a_fifth_to_the_load_of_busy_nodes() {
    const CALLS: u64 = 1_000;
    with_both_clients([Mode::Refuses("BUSY"); 2], async |client, nodes| {
        let began = Instant::now();
        let failed = Cell::new(0);
        let calls = (0..CALLS).map(async |number| {
            if let Some(error) = call(&client, number).await {
                assert_eq!((error.reason(), error.may_have_happened()), ("BUSY", false), "{error}");
                failed.set(failed.get() + 1);
            }
        });
        // The budget lets the last few calls retry until their deadline.
        let recover = async {
            until(async || failed.get() >= CALLS - 50).await;
            for node in &nodes {
                node.set(Mode::Healthy);
            }
        };
        tokio::join!(join_all(calls), recover);
        let earned = CALLS / CALLS_PER_RETRY + RETRIES_PER_SECOND * (began.elapsed().as_secs() + 1);
        let attempts = nodes.iter().map(MockNode::requests).sum::<usize>() as u64;
        assert!(attempts <= CALLS + RESERVE + earned, "{attempts} attempts");
    })
    .await;
}

#[tokio::test]
async fn a_single_call_outlasts_a_busy_node() {
    let node = MockNode::start(Mode::Healthy).await;
    let client = Client::new([&node.address]).unwrap().with_deadline(super::WAIT_MAX);
    for number in 0..2 {
        (0..3).for_each(|_| node.refuse_once("BUSY"));
        assert!(call(&client, number).await.is_none());
    }
    assert_eq!(node.requests(), 8);
    assert!(node.writes().iter().all(|write| !write.retried));
    node.refuse_once("BUSY");
    node.refuse_once("FORBIDDEN");
    let many = GetManyRequest { keys: vec![key("", "k")], options: None };
    assert_eq!(client.get_many(many).await.unwrap_err().reason(), "FORBIDDEN");
}

#[tokio::test]
async fn failover_from_a_failed_node_needs_no_budget() {
    for mode in [Mode::Stopping, Mode::Refuses("TIMEOUT"), Mode::HoldsRequests] {
        with_both_clients([mode, Mode::NotReady], async |client, [first, _]| {
            until_first(&client, &first).await;
            use_up_budget(&client);
            client.put(put()).await.unwrap();
            if mode == Mode::Stopping {
                client.get(get_request(key("", "k"))).await.unwrap();
            }
        })
        .await;
    }
}

#[tokio::test]
async fn a_call_without_budget_fails_at_once_and_keeps_an_unknown_outcome() {
    let mut nodes = Vec::new();
    for _ in 0..3 {
        nodes.push(MockNode::start(Mode::Refuses("BUSY")).await);
    }
    let client = Client::new(nodes.iter().map(|node| &node.address)).unwrap();
    let attempts = || nodes.iter().map(MockNode::requests).sum::<usize>();
    use_up_budget(&client);
    let error = client.put(put()).await.unwrap_err();
    assert_eq!((error.reason(), error.may_have_happened(), attempts()), ("BUSY", false, 1));

    for node in &nodes {
        node.refuse_once("TIMEOUT");
    }
    let error = client.put(put()).await.unwrap_err();
    assert_eq!((error.reason(), error.may_have_happened()), ("TIMEOUT", true));
}
