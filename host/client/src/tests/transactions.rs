//! Transactions: their retries, and what a function's reads and writes become.

use super::mock::{MockNode, Mode, REVISION};
use super::{until_first, with_both_clients};
use crate::transport::operation::keys_of;
use crate::{Client, Error, apply_item, check_item, delete_item, get_item, if_absent, if_revision, key, put_item};
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::{TransactItem, TransactRequest};
use std::cell::Cell;

async fn one_node() -> (Client, MockNode) {
    let node = MockNode::start(Mode::Healthy).await;
    (Client::new([&node.address]).unwrap(), node)
}

fn items_of(node: &MockNode) -> Vec<Vec<TransactItem>> {
    node.transactions().into_iter().map(|request| request.items).collect()
}

fn checks(names: [&'static str; 2]) -> Vec<TransactItem> {
    names.map(|name| check_item(key("", name), if_absent())).into()
}

#[test]
fn a_transaction_is_routed_by_its_first_written_key() {
    let (read, written) = (get_item(key("", "read")), delete_item(key("", "written")));
    for (items, order) in [(vec![read.clone(), written], &["written", "read"][..]), (vec![read], &["read"])] {
        let operation = Operation::Transact(TransactRequest { items, options: None });
        assert_eq!(Vec::from_iter(keys_of(&operation).map(|key| key.partition_key.clone())), order);
    }
}

#[tokio::test]
async fn a_retry_has_the_same_items_and_only_a_write_has_an_id() {
    with_both_clients([Mode::Healthy, Mode::NotReady], async |client, [first, second]| {
        for (last, is_write) in [(put_item(key("", "a"), "v"), true), (get_item(key("", "a")), false)] {
            until_first(&client, &first).await;
            first.refuse_once("TIMEOUT");
            client.idempotent().transact(vec![get_item(key("", "b")), last]).await.unwrap();
            let [attempt, retry] = [&first, &second].map(|node| node.transactions().pop().unwrap());
            assert_eq!(attempt.items, retry.items);
            let [attempt, retry] = [attempt, retry].map(|request| request.options.unwrap());
            assert_eq!(attempt.request_id, retry.request_id);
            assert_eq!([!retry.request_id.is_empty(), retry.retried], [is_write; 2]);
            assert!(retry.deadline_ms.is_some() && retry.required_level == 0);
        }
    })
    .await;
}

#[tokio::test]
async fn a_transaction_with_an_unknown_outcome_is_not_run_again() {
    let (client, node) = one_node().await;
    node.refuse_once("OUTCOME_UNKNOWN");
    let error = client.idempotent().transaction(async |txn| txn.put(key("", "a"), "v")).await.unwrap_err();
    assert!(error.may_have_happened() && error.request_id().is_some());
    assert_eq!(node.requests(), 1);
}

#[tokio::test]
async fn a_consistent_read_asks_for_each_key_once() {
    let (client, node) = one_node().await;
    assert_eq!(client.get_many_consistent(&[]).await.unwrap(), []);
    let found = client.get_many_consistent(&[key("", "a"), key("", "b"), key("default", "a")]).await.unwrap();
    assert_eq!(Vec::from_iter(found.into_iter().map(|version| version.unwrap().value)), ["a", "b", "a"]);
    assert_eq!(items_of(&node), [[get_item(key("", "a")), get_item(key("", "b"))]]);
}

#[tokio::test]
async fn reads_become_conditions_and_see_the_buffered_writes() {
    let (client, node) = one_node().await;
    let [read, present, blind, stock] = ["read", "present", "blind", "stock"].map(|name| key("", name));
    let function = client.transaction(async |txn| {
        assert_eq!(txn.get(read.clone()).await?, None);
        assert_eq!(txn.get(present.clone()).await?, txn.get(key("default", "present")).await?);
        txn.put(blind.clone(), "first")?;
        txn.delete(present.clone())?;
        txn.put(blind.clone(), "second")?;
        assert_eq!(txn.get(blind.clone()).await?.unwrap().value, "second");
        assert_eq!(txn.get(present.clone()).await?, None);
        txn.apply(stock.clone(), "take 1")?;
        let misuses = [
            txn.get(stock.clone()).await.map(drop),
            txn.delete(stock.clone()),
            txn.apply(blind.clone(), "add 1"),
            txn.write(check_item(read.clone(), if_absent())),
        ];
        assert_eq!(misuses.map(|result| result.unwrap_err().reason() == "INVALID"), [true; 4]);
        Ok::<_, Error>(7)
    });
    assert_eq!(function.await.unwrap(), 7);
    let delete = TransactItem { condition: Some(if_revision(REVISION)), ..delete_item(present) };
    let items = [put_item(blind, "second"), delete, apply_item(stock, "take 1"), check_item(read, if_absent())];
    assert_eq!((items_of(&node), node.requests()), (vec![items.to_vec()], 3));
}

#[tokio::test]
async fn a_put_keeps_the_lifetime_that_an_earlier_write_of_the_function_leaves() {
    let (client, node) = one_node().await;
    let put = |name, value, ttl_ms, keep_ttl| TransactItem { ttl_ms, keep_ttl, ..put_item(key("", name), value) };
    let function = client.transaction(async |txn| {
        txn.write(put("written", "first", Some(60), false))?;
        txn.delete(key("", "deleted"))?;
        ["written", "deleted"].into_iter().try_for_each(|name| txn.write(put(name, "second", Some(7), true)))
    });
    function.await.unwrap();
    assert_eq!(
        items_of(&node),
        [[put("written", "second", Some(60), false), put("deleted", "second", Some(7), false)]]
    );
}

#[tokio::test]
async fn a_result_or_an_error_of_torn_reads_is_not_returned() {
    for is_error in [false, true] {
        let (client, node) = one_node().await;
        let runs = Cell::new(0);
        let function = client.transaction(async |txn| -> Result<u8, Box<dyn std::error::Error>> {
            runs.update(|runs| runs + 1);
            txn.get(key("", "a")).await?;
            txn.get(key("", "b")).await?;
            if runs.get() == 1 {
                node.refuse_once("CONDITION_FAILED");
            }
            if is_error {
                txn.put(key("", "a"), "never sent")?;
                return Err(runs.get().to_string().into());
            }
            Ok(runs.get())
        });
        assert_eq!(function.await.map_or_else(|error| error.to_string(), |runs| runs.to_string()), "2");
        assert_eq!(items_of(&node), [checks(["a", "b"]), checks(["a", "b"])]);
    }
}

#[tokio::test]
async fn a_refused_write_is_reported_only_if_the_reads_were_consistent() {
    let (client, node) = one_node().await;
    let runs = Cell::new(0);
    let function = client.transaction(async |txn| {
        runs.update(|runs| runs + 1);
        txn.get(key("", "a")).await?;
        txn.get(key("", "b")).await?;
        node.refuse_once("VALUE_REFUSED");
        if runs.get() == 1 {
            node.refuse_once("CONDITION_FAILED");
        }
        txn.put(key("", "sum"), "v")
    });
    let error = function.await.unwrap_err();
    assert_eq!((error.reason(), error.item(), runs.get()), ("VALUE_REFUSED", Some(0), 2));
}

#[tokio::test]
async fn a_transaction_can_be_spawned() {
    let (client, node) = one_node().await;
    let name = key("", "a");
    let task = tokio::spawn(async move {
        let function = client.transaction(async |txn| {
            txn.get(name.clone()).await?;
            txn.put(name.clone(), "v")
        });
        function.await
    });
    task.await.unwrap().unwrap();
    assert_eq!(node.transactions().len(), 1);
}
