//! Tests the unary gRPC calls of the key-value API.

use super::fake::{FakeNode, SINGLE, key};
use super::warnings::edit_view;
use bytes::Bytes;
use mks_logic::model::id::Incarnation;
use mks_proto::detail_of;
use mks_proto::v1::{
    BatchItem, BatchRequest, DeleteRequest, GetManyRequest, GetRequest, Key, PutRequest, ReadOptions, WriteOptions,
    batch_result,
};
use mks_runtime::net::BufferBudget;
use mks_runtime::observe::metrics::Surface;
use std::pin::pin;
use std::time::Duration;
use tonic::{Code, Request, Status};

fn put(partition_key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key(partition_key), value: value.into(), options: None }
}

fn get(partition_key: &'static str) -> GetRequest {
    GetRequest { key: key(partition_key), options: None }
}

fn put_with(options: WriteOptions) -> PutRequest {
    PutRequest { options: Some(options), ..put("k", "v") }
}

fn get_with(options: ReadOptions) -> GetRequest {
    GetRequest { options: Some(options), ..get("k") }
}

fn item(partition_key: impl Into<Bytes>, value: Option<&'static str>) -> BatchItem {
    BatchItem { key: key(partition_key), value: value.map(Bytes::from), ..BatchItem::default() }
}

fn reason(status: &Status) -> (Code, String) {
    (status.code(), detail_of(status).map(|detail| detail.reason).unwrap_or_default())
}

#[tokio::test]
async fn a_call_that_a_retry_policy_has_repeated_waits_for_a_starting_node() {
    let node = FakeNode::start_loading().await;
    let kv = node.kv().await;
    let (mut writer, mut reader, mut first_attempts) = (kv.clone(), kv.clone(), kv);
    let many = GetManyRequest { keys: key("other").into_iter().collect(), options: None };
    let (mut written, mut found) = (pin!(writer.put(repeated(put("k", "v")))), pin!(reader.get_many(repeated(many))));
    // The calls share a connection, so the node has seen the repeated ones when it answers a later one.
    tokio::select! {
        biased;
        early = &mut written => panic!("{early:?}"),
        early = &mut found => panic!("{early:?}"),
        refused = first_attempts.put(put("k", "v")) => {
            assert_eq!(reason(&refused.unwrap_err()), (Code::Unavailable, "NOT_ADMITTED".into()));
        }
    }
    edit_view(&node, |view| view.incarnation = Incarnation(1));
    node.handle.lifecycle.set_running();
    assert_eq!(written.await.unwrap().into_inner().acks, 2);
    assert_eq!(found.await.unwrap().into_inner().results.len(), 1);
}

fn repeated<M>(message: M) -> Request<M> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("grpc-previous-rpc-attempts", "1".parse().unwrap());
    request
}

#[tokio::test]
async fn a_value_is_readable_until_it_is_deleted() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    let written = kv.put(put("k", "v")).await.unwrap().into_inner();
    assert_eq!(written.acks, 2);
    let found = kv.get(get("k")).await.unwrap().into_inner();
    assert_eq!(found.version.unwrap().value, "v");
    assert!(found.siblings.is_empty());

    kv.delete(DeleteRequest { key: key("k"), options: None }).await.unwrap();
    let absent = kv.get(get("k")).await.unwrap_err();
    assert_eq!(reason(&absent), (Code::NotFound, "NOT_FOUND".into()));
    node.stopped().await;
}

#[tokio::test]
async fn siblings_are_all_shown() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    kv.put(put("siblings", "one")).await.unwrap();
    let found = kv.get(get("siblings")).await.unwrap().into_inner();
    assert_eq!(found.version.unwrap().value, "one");
    assert_eq!(found.siblings.len(), 1);
    assert_eq!(found.siblings[0].value, "other");
}

#[tokio::test]
async fn every_item_of_a_batch_has_its_own_result() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    let items = vec![item("a", Some("1")), item("lost", Some("2")), item("b", None)];
    let response = kv.batch(BatchRequest { items, options: None }).await.unwrap().into_inner();
    let words: Vec<_> = response
        .results
        .into_iter()
        .map(|result| match result.result.unwrap() {
            batch_result::Result::Written(_) => "written".to_owned(),
            batch_result::Result::Error(detail) => format!("{} {}/{}", detail.reason, detail.acks, detail.needed),
        })
        .collect();
    assert_eq!(words, ["written", "QUORUM_LOST 1/2", "written"]);
}

#[tokio::test]
async fn the_options_of_a_request_reach_the_event_loop() {
    let node = FakeNode::start().await;
    let id = 77u128;
    let options = WriteOptions {
        w: Some(3),
        durability: 2,
        deadline_ms: Some(900),
        ttl_ms: Some(1_000),
        request_id: Bytes::copy_from_slice(&id.to_be_bytes()),
        sloppy: true,
        node_confirms: 2,
        ..WriteOptions::default()
    };
    node.kv().await.put(put_with(options)).await.unwrap();
    let seen = node.seen().remove(0);
    assert_eq!(seen.quorum, Some(3));
    assert_eq!(seen.durability, Some(mks_logic::port::Durability::Sync));
    assert_eq!((seen.deadline_ms, seen.ttl_ms, seen.request_id), (Some(900), Some(1_000), Some(id)));
    assert_eq!((seen.sloppy, seen.node_confirms), (true, Some(2)));
}

#[tokio::test]
async fn the_earlier_of_two_deadlines_counts() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    for (header_ms, own_ms, expected_ms) in
        [(10_000, Some(700), 700), (20_000, None, 19_000), (4_000_000, None, 60_000)]
    {
        let mut request = Request::new(get_with(ReadOptions { deadline_ms: own_ms, ..ReadOptions::default() }));
        request.set_timeout(Duration::from_millis(header_ms));
        let sent = std::time::Instant::now();
        assert_eq!(kv.get(request).await.unwrap_err().code(), Code::NotFound);
        // The header's time runs while the node reads the message.
        let least_ms =
            if header_ms == 20_000 { expected_ms - sent.elapsed().as_millis() as u64 - 1 } else { expected_ms };
        let deadline_ms = node.seen().last().unwrap().deadline_ms.unwrap();
        assert!((least_ms..=expected_ms).contains(&deadline_ms), "{deadline_ms} ms instead of {expected_ms}");
    }
}

#[tokio::test]
async fn cluster_errors_report_their_reason_and_acknowledgements() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    for (name, code, word, acks) in [
        ("timeout", Code::DeadlineExceeded, "TIMEOUT", 1),
        ("lost", Code::DeadlineExceeded, "QUORUM_LOST", 1),
        ("busy", Code::ResourceExhausted, "BUSY", 0),
        ("no-owner", Code::Unavailable, "NO_OWNER", 0),
        ("under-way", Code::Aborted, "UNDER_WAY", 0),
    ] {
        let status = kv.put(put(name, "v")).await.unwrap_err();
        assert_eq!(reason(&status), (code, word.into()));
        assert_eq!(detail_of(&status).unwrap().acks, acks, "{name}");
        assert_eq!(status.message().contains("the option `retried`"), code == Code::DeadlineExceeded, "{status}");
    }
    assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), 0, "no request was malformed");
}

#[tokio::test]
async fn a_write_fails_with_forming_while_the_cluster_forms() {
    let node = FakeNode::start_forming().await;
    let status = node.kv().await.put(put("k", "v")).await.unwrap_err();
    assert_eq!(reason(&status), (Code::Unavailable, "FORMING".into()));
    assert!(status.message().contains("2 of 3"), "{}", status.message());
}

/// Each bad request is refused with a typed error, is counted, and never reaches the event loop.
#[tokio::test]
async fn bad_input_is_refused_and_has_no_effect() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    let mut expected = 0;
    let mut check = |what: &str, status: Status, code: Code, word: &str| {
        assert_eq!(reason(&status), (code, word.to_owned()), "{what}: {}", status.message());
        expected += 1;
        assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), expected, "{what}");
        assert!(node.seen().is_empty(), "{what} reached the event loop");
    };
    let long = |bytes: usize| Bytes::from(vec![b'x'; bytes]);
    let keys = [
        ("no key", None, "INVALID"),
        ("an empty key", key(""), "INVALID"),
        ("a key of 4 KiB + 1", key(long(4_097)), "TOO_LARGE"),
        ("a key of 1 MiB + 1", key(long((1 << 20) + 1)), "TOO_LARGE"),
        ("a long sort key", Some(Key { sort_key: long(4_097), ..key("k").unwrap() }), "TOO_LARGE"),
        ("an unknown keyspace", Some(Key { keyspace: "../etc".into(), ..key("k").unwrap() }), "UNKNOWN_KEYSPACE"),
    ];
    for (what, key, word) in keys {
        let code = match word {
            "TOO_LARGE" => Code::ResourceExhausted,
            "UNKNOWN_KEYSPACE" => Code::FailedPrecondition,
            _ => Code::InvalidArgument,
        };
        check(what, kv.put(PutRequest { key: key.clone(), ..put("k", "v") }).await.unwrap_err(), code, word);
        check(what, kv.get(GetRequest { key: key.clone(), options: None }).await.unwrap_err(), code, word);
        check(what, kv.delete(DeleteRequest { key: key.clone(), options: None }).await.unwrap_err(), code, word);
        let items = vec![item("fine", None), BatchItem { key, ..BatchItem::default() }];
        check(what, kv.batch(BatchRequest { items, options: None }).await.unwrap_err(), code, word);
    }

    let value = PutRequest { value: long((4 << 20) + 1), ..put("k", "v") };
    check("a value of 4 MiB + 1", kv.put(value).await.unwrap_err(), Code::ResourceExhausted, "TOO_LARGE");
    let none = WriteOptions::default;
    let single = Some(Key { keyspace: SINGLE.into(), ..key("k").unwrap() });
    let beyond = PutRequest { key: single, ..put_with(WriteOptions { w: Some(2), ..none() }) };
    for (what, request) in [
        ("w = 0", put_with(WriteOptions { w: Some(0), ..none() })),
        ("w > n", put_with(WriteOptions { w: Some(4), ..none() })),
        ("w > n of this keyspace", beyond),
        ("w = 257, which is 1 in a byte", put_with(WriteOptions { w: Some(257), ..none() })),
        ("an unknown durability", put_with(WriteOptions { durability: 9, ..none() })),
        ("a deadline of zero", put_with(WriteOptions { deadline_ms: Some(0), ..none() })),
        ("an unbounded deadline", put_with(WriteOptions { deadline_ms: Some(u64::MAX), ..none() })),
        ("more zones than owners", put_with(WriteOptions { node_confirms: 4, ..none() })),
        ("half a request id", put_with(WriteOptions { request_id: long(8), ..none() })),
    ] {
        check(what, kv.put(request).await.unwrap_err(), Code::InvalidArgument, "INVALID");
    }
    for (what, options) in [
        ("r = 0", ReadOptions { r: Some(0), ..ReadOptions::default() }),
        ("r > n", ReadOptions { r: Some(4), ..ReadOptions::default() }),
        ("no time", ReadOptions { deadline_ms: Some(0), ..ReadOptions::default() }),
        ("more zones than owners", ReadOptions { node_confirms: 4, ..ReadOptions::default() }),
    ] {
        check(what, kv.get(get_with(options)).await.unwrap_err(), Code::InvalidArgument, "INVALID");
    }
    let options = Some(WriteOptions { ttl_ms: Some(5), ..none() });
    let status = kv.delete(DeleteRequest { key: key("k"), options }).await.unwrap_err();
    check("a delete that expires", status, Code::InvalidArgument, "INVALID");
    let mut request = Request::new(get("k"));
    request.metadata_mut().insert("grpc-timeout", "-5S".parse().unwrap());
    check("a negative timeout", kv.get(request).await.unwrap_err(), Code::InvalidArgument, "INVALID");
    node.stopped().await;
}

#[tokio::test]
async fn messages_above_the_memory_budget_are_refused() {
    let node = FakeNode::start_with(|handle| handle.buffer_budget = BufferBudget::new(50_000)).await;
    let mut kv = node.kv().await;
    let put = |bytes: usize| PutRequest { key: key("k"), value: vec![0; bytes].into(), options: None };
    let refused = kv.put(put(100_000)).await.unwrap_err();
    assert_eq!((refused.code(), detail_of(&refused).unwrap().reason.as_str()), (Code::ResourceExhausted, "BUSY"));
    for _ in 0..3 {
        kv.put(put(40_000)).await.expect("earlier messages released their memory");
    }
    assert_eq!(node.handle.metrics.malformed_count(Surface::Grpc), 0);
}

#[tokio::test]
async fn batches_have_limits() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    let big = |count: usize| {
        let value = Bytes::from(vec![0; 4 << 20]);
        let one = |i: usize| BatchItem { key: key(i.to_string()), value: Some(value.clone()), ..BatchItem::default() };
        (0..count).map(one).collect::<Vec<_>>()
    };
    for (what, items, word) in [
        ("nothing", Vec::new(), "INVALID"),
        ("1,001 items", (0..1_001).map(|i: usize| item(i.to_string(), None)).collect(), "TOO_LARGE"),
        ("16 MiB and some bytes", big(4), "TOO_LARGE"),
    ] {
        let status = kv.batch(BatchRequest { items, options: None }).await.unwrap_err();
        assert_eq!(reason(&status).1, word, "{what}: {}", status.message());
    }
    assert!(node.seen().is_empty());
    let most = (0..1_000).map(|i: usize| item(i.to_string(), None)).collect();
    assert_eq!(kv.batch(BatchRequest { items: most, options: None }).await.unwrap().into_inner().results.len(), 1_000);
}

#[tokio::test]
async fn a_call_after_its_deadline_is_not_started() {
    let node = FakeNode::start().await;
    let mut request = Request::new(get("k"));
    request.metadata_mut().insert("grpc-timeout", "0m".parse().unwrap());
    let status = node.kv().await.get(request).await.unwrap_err();
    // The status code depends on whether the client's library or the node notices the expired deadline first.
    assert!(matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled), "{status:?}");
    assert!(node.seen().is_empty());
}
