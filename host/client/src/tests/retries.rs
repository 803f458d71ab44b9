//! The retries of plain writes.

use super::mock::{CLOCK_MS, MockNode, Mode, WRITTEN};
use super::{put, until, until_first, with_both_clients};
use crate::message::request_id::made_ms;
use crate::{Client, key, request_id};
use mks_proto::v1::batch_result::Result as ItemResult;
use mks_proto::v1::{BatchItem, BatchRequest, PutRequest, WriteOptions};

/// Runs `test` with clients that ask the first node first.
async fn in_order(test: impl AsyncFn(Client, MockNode, MockNode)) {
    with_both_clients([Mode::Healthy, Mode::NotReady], async |client, [first, second]| {
        until_first(&client, &first).await;
        test(client, first, second).await;
    })
    .await;
}

/// For each of three items: the size of the batch that has written it, or 0.
async fn write_three(client: &Client) -> Vec<u32> {
    let items = ["a", "b", "c"].map(|name| BatchItem { key: Some(key("", name)), ..BatchItem::default() }).into();
    let response = client.batch(BatchRequest { items, options: None }).await.unwrap();
    let size = |result| if let Some(ItemResult::Written(written)) = result { written.acks } else { 0 };
    response.results.into_iter().map(|item| size(item.result)).collect()
}

#[tokio::test]
async fn a_retry_has_the_stamp_of_the_first_attempt_and_time_for_its_hold() {
    in_order(async |client, first, second| {
        client.put(put()).await.unwrap();
        first.refuse_once("TIMEOUT");
        let options = Some(WriteOptions { deadline_ms: Some(3_000), ..WriteOptions::default() });
        client.put(PutRequest { options, ..put() }).await.unwrap();
        let ([earlier, attempt], [retry]) = (&first.writes()[..], &second.writes()[..]) else { panic!("{first:?}") };
        assert_eq!((earlier.last_seen, attempt.last_seen), (Some(0), Some(WRITTEN)));
        assert_eq!((attempt.retried, attempt.required_level), (false, 0));
        let deadline_ms = retry.deadline_ms;
        assert_eq!(*retry, WriteOptions { retried: true, required_level: 9, deadline_ms, ..attempt.clone() });
        assert!(deadline_ms > attempt.deadline_ms);
    })
    .await;
}

#[tokio::test]
async fn only_an_idempotent_put_is_sent_as_a_new_write_if_its_retry_cannot_help() {
    for (refusal, reported) in [("OUTCOME_UNKNOWN", "OUTCOME_UNKNOWN"), ("NOT_UPGRADED", "TIMEOUT")] {
        in_order(async |client, first, second| {
            first.set(Mode::Refuses("TIMEOUT"));
            second.refuse_once(refusal);
            assert_eq!(client.put(put()).await.unwrap_err().reason(), reported);
            second.refuse_once(refusal);
            client.idempotent().put(put()).await.unwrap();
            let [_, retry, new] = &second.writes()[..] else { panic!("{second:?}") };
            assert!(retry.retried && !new.retried && new.required_level == 0 && new.request_id != retry.request_id);
        })
        .await;
    }
}

#[tokio::test]
async fn a_refused_retry_does_not_hide_the_success_of_a_silent_first_attempt() {
    for refusal in ["OUTCOME_UNKNOWN", "NOT_UPGRADED"] {
        in_order(async |client, first, second| {
            first.set(Mode::HoldsRequests);
            second.refuse_once(refusal);
            let release = async {
                until(async || second.requests() > 0).await;
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                first.set(Mode::Healthy);
            };
            tokio::join!(client.put(put()), release).0.unwrap();
        })
        .await;
    }
}

#[tokio::test]
async fn a_put_does_not_wait_for_a_silent_node() {
    in_order(async |client, first, second| {
        first.set(Mode::HoldsRequests);
        client.put(put()).await.unwrap();
        assert_eq!(second.requests(), 1);
    })
    .await;
}

#[tokio::test]
async fn a_client_with_a_wrong_clock_adopts_that_of_the_node() {
    let node = MockNode::start(Mode::Healthy).await;
    let client = Client::new([&node.address]).unwrap();
    client.put(put()).await.unwrap();
    node.refuse_once("CLIENT_CLOCK");
    client.put(put()).await.unwrap();
    client.put(put()).await.unwrap();
    let has_node_time = |write: &WriteOptions| (CLOCK_MS..CLOCK_MS + 600_000).contains(&made_ms(&write.request_id));
    let sent: Vec<_> =
        node.writes().iter().map(|one| (has_node_time(one), one.last_seen.unwrap(), one.retried)).collect();
    assert_eq!(sent[1..], [(false, WRITTEN, false), (true, 0, false), (true, WRITTEN, false)]);

    node.set(Mode::Refuses("CLIENT_CLOCK"));
    assert!(!client.put(put()).await.unwrap_err().may_have_happened());
    assert_eq!(node.requests(), 6);
}

#[tokio::test]
async fn the_id_of_a_caller_is_never_replaced_for_its_time() {
    let node = MockNode::start(Mode::Refuses("CLIENT_CLOCK")).await;
    let options = Some(WriteOptions { request_id: request_id(), ..WriteOptions::default() });
    let error = Client::new([&node.address]).unwrap().put(PutRequest { options: options.clone(), ..put() }).await;
    assert_eq!(error.unwrap_err().reason(), "CLIENT_CLOCK");
    assert_eq!(node.writes(), Vec::from_iter(options));
}

#[tokio::test]
async fn a_write_that_may_be_the_first_is_marked_as_a_retry_only_if_its_id_has_a_time() {
    let node = MockNode::start(Mode::Healthy).await;
    let client = Client::new([&node.address]).unwrap();
    for request_id in [request_id(), uuid::Uuid::new_v4().as_bytes().to_vec().into()] {
        let options = Some(WriteOptions { request_id, may_be_first: true, ..WriteOptions::default() });
        client.put(PutRequest { options, ..put() }).await.unwrap();
    }
    assert_eq!(Vec::from_iter(node.writes().iter().map(|write| write.retried)), [true, false]);
}

#[tokio::test]
async fn only_the_refused_items_of_a_batch_are_sent_as_a_new_write() {
    let node = MockNode::start(Mode::Healthy).await;
    let client = Client::new([&node.address]).unwrap();
    for (client, refusal, sizes) in [
        (client.clone(), "CLIENT_CLOCK", [3, 2, 2]),
        (client.idempotent(), "OUTCOME_UNKNOWN", [3, 2, 2]),
        (client, "OUTCOME_UNKNOWN", [3, 0, 0]),
    ] {
        node.refuse_once(refusal);
        assert_eq!(write_three(&client).await, sizes, "{refusal}");
    }
}
