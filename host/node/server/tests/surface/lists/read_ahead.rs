//! Tests that scans read partitions ahead, and that clients notice only the speed.

use crate::surface::fake::{FakeNode, key};
use bytes::Bytes;
use mks_logic::model::limits::Limits;
use mks_logic::protocol::error::OpError;
use mks_logic::protocol::operation::Operation;
use mks_proto::v1::{BatchItem, BatchRequest, ReadOptions, ScanRequest};
use mks_runtime::service::call::Call;
use mks_runtime::service::pace::StreamLimits;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc;

/// More keys than fit into one message.
const KEYS: usize = 1_200;

/// Starts a node with [`KEYS`] keys. `intercept` gets each read with its partition, and returns the reads to serve.
async fn node_with(limits: &Limits, mut intercept: impl FnMut(u16, Call) -> Vec<Call> + Send + 'static) -> FakeNode {
    let node = FakeNode::start_with(|handle| {
        let (calls, mut queue) = mpsc::channel::<Call>(64);
        let event_loop = std::mem::replace(&mut handle.calls, calls);
        handle.scans = StreamLimits::new(limits);
        tokio::spawn(async move {
            while let Some(call) = queue.recv().await {
                let calls = match &call.request.operation {
                    Operation::List(listing) => intercept(listing.span.partition.0, call),
                    _ => vec![call],
                };
                calls.into_iter().for_each(|call| event_loop.try_send(call).unwrap());
            }
        });
    })
    .await;
    let item = |i: usize| BatchItem { key: key(i.to_string()), value: Some("v".into()), ..BatchItem::default() };
    for half in [0..KEYS / 2, KEYS / 2..KEYS] {
        node.kv().await.batch(BatchRequest { items: half.map(item).collect(), options: None }).await.unwrap();
    }
    node
}

/// The keys of a scan, and its last token.
async fn scan(node: &FakeNode, request: ScanRequest) -> Result<(Vec<Bytes>, Bytes), tonic::Status> {
    let mut parts = node.kv().await.scan(request).await?.into_inner();
    let (mut keys, mut next) = (Vec::new(), Bytes::new());
    while let Some(part) = parts.message().await? {
        keys.extend(part.items.into_iter().map(|item| item.partition_key));
        next = part.next;
    }
    Ok((keys, next))
}

fn first(limit: u64) -> ScanRequest {
    ScanRequest { limit: Some(limit), ..ScanRequest::default() }
}

fn partitions_read(node: &FakeNode) -> Vec<u16> {
    let partition =
        |operation| if let Operation::List(listing) = operation { Some(listing.span.partition.0) } else { None };
    node.seen().into_iter().filter_map(|request| partition(request.operation)).collect()
}

#[tokio::test]
async fn pages_that_overtake_each_other_give_the_keys_and_tokens_of_a_scan_in_turn() {
    let in_turn = node_with(&Limits { operations_max: 3, ..Limits::default() }, |_, call| vec![call]).await;
    let (mut held, mut is_overtaken) = (Vec::new(), false);
    let ahead = node_with(&Limits::default(), move |partition, call| {
        is_overtaken |= partition == 3;
        held.push(call);
        if partition == 0 || is_overtaken { held.drain(..).rev().collect() } else { Vec::new() }
    })
    .await;
    for request in [ScanRequest::default(), first(333), first(1_001), ScanRequest { prefix: "1".into(), ..first(99) }] {
        let found = tokio::time::timeout(Duration::from_secs(180), scan(&ahead, request.clone())).await;
        assert_eq!(found.expect("partition 3 is read before 1 ends").unwrap(), scan(&in_turn, request).await.unwrap());
    }
}

#[tokio::test]
async fn a_small_limit_and_a_segment_read_only_their_partitions() {
    let node = node_with(&Limits::default(), |_, call| vec![call]).await;
    scan(&node, first(10)).await.unwrap();
    assert_eq!(partitions_read(&node), [0]);
    scan(&node, ScanRequest { segments: 4, ..ScanRequest::default() }).await.unwrap();
    assert_eq!(BTreeSet::from_iter(partitions_read(&node)), [0, 1, 2, 3].into());
}

#[tokio::test]
async fn a_page_that_fails_early_is_read_again_and_only_then_fails_the_scan() {
    for (mut failures, expected) in [(1, Ok(KEYS)), (u32::MAX, Err("NO_OWNER".to_owned()))] {
        let node = node_with(&Limits::default(), move |partition, call| {
            if partition != 5 || failures == 0 {
                return vec![call];
            }
            failures -= 1;
            call.waiter.answer(Err(OpError::NoOwner));
            Vec::new()
        })
        .await;
        // The deadline allows no retry. The fake event loop ignores it.
        let options = Some(ReadOptions { deadline_ms: Some(100), ..ReadOptions::default() });
        let found = scan(&node, ScanRequest { options, ..ScanRequest::default() }).await;
        assert_eq!(found.map(|(keys, _)| keys.len()).map_err(|status| super::reason(status).0), expected);
    }
}
