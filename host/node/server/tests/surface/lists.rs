//! Tests of range reads, scans, watches and session tokens, over gRPC and HTTP.

mod read_ahead;

use super::fake::{CARTS, FakeNode};
use super::http::{ask, ask_with};
use mks_logic::model::limits::Limits;
use mks_proto::detail_of;
use mks_proto::v1::{Item, Key, PutRequest, RangeRequest, ScanRequest, Scope, Show, WatchRequest};
use std::collections::BTreeSet;
use tonic::Status;

fn note(keyspace: &str, partition_key: &str, sort_key: &str) -> Option<Key> {
    let (partition_key, sort_key) = (partition_key.to_owned().into(), sort_key.to_owned().into());
    Some(Key { keyspace: keyspace.into(), partition_key, sort_key })
}

async fn filled(keyspace: &str) -> FakeNode {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    for i in 0..5 {
        let key = note(keyspace, "notes", &format!("2026-0{i}"));
        kv.put(PutRequest { key, value: "text".into(), options: None }).await.unwrap();
    }
    node
}

fn range() -> RangeRequest {
    RangeRequest { key: note("", "notes", ""), ..RangeRequest::default() }
}

fn sort_keys(items: &[Item]) -> Vec<&str> {
    items.iter().map(|item| std::str::from_utf8(&item.sort_key).unwrap()).collect()
}

fn reason(status: Status) -> (String, String) {
    detail_of(&status).map(|detail| (detail.reason, detail.message)).unwrap_or_default()
}

#[tokio::test]
async fn pagination_returns_all_items_in_both_directions() {
    let node = filled("").await;
    let mut kv = node.kv().await;
    for reverse in [false, true] {
        let mut request = RangeRequest { reverse, limit: Some(2), prefix: "2026-0".into(), ..range() };
        let mut all = Vec::new();
        loop {
            let page = kv.range(request.clone()).await.unwrap().into_inner();
            assert_eq!(page.count, page.items.len() as u64);
            all.extend(page.items);
            if page.next.is_empty() {
                break;
            }
            request.next = page.next;
        }
        let mut expected = ["2026-00", "2026-01", "2026-02", "2026-03", "2026-04"];
        if reverse {
            expected.reverse();
        }
        assert_eq!(sort_keys(&all), expected);
        assert!(all.iter().all(|item| item.record.as_ref().unwrap().version.as_ref().unwrap().value == "text"));
    }
    node.stopped().await;
}

#[tokio::test]
async fn an_empty_range_is_an_empty_page() {
    let node = filled("").await;
    for bounds in ["start=2026-03&end=2026-01", "start=2026-01&end=2026-01", "prefix=2026&start=2027", "end="] {
        let page = ask(&node, "GET", &format!("/v1/keyspaces/default/range/notes?{bounds}")).await;
        assert_eq!(page.json(), serde_json::json!({ "items": [], "count": 0, "next": null }), "{bounds}");
    }
}

#[tokio::test]
async fn a_scan_by_prefix_counts_and_resumes_by_the_matching_keys() {
    let node = filled("").await;
    let mut kv = node.kv().await;
    for i in 0..40 {
        let key = note("", &format!("{}:{}", ["user", "use"][i % 2], i / 8), &i.to_string());
        kv.put(PutRequest { key, value: "text".into(), options: None }).await.unwrap();
    }
    for (show, limit, listed) in [(Show::Keys, 3, 20), (Show::Values, 100, 20), (Show::Count, 7, 0)] {
        let (prefix, limit, show) = ("user:".into(), Some(limit), show.into());
        let mut request = ScanRequest { prefix, limit, show, ..ScanRequest::default() };
        let (mut keys, mut counts) = (BTreeSet::new(), Vec::new());
        while counts.is_empty() || !request.next.is_empty() {
            let (mut stream, mut count) = (kv.scan(request.clone()).await.unwrap().into_inner(), 0);
            while let Some(part) = stream.message().await.unwrap() {
                assert!(part.filtered && part.items.iter().all(|item| item.partition_key.starts_with(b"user:")));
                keys.extend(part.items.into_iter().map(|item| item.sort_key));
                (count, request.next) = (count + part.count, part.next);
            }
            counts.push(count);
        }
        assert!(counts.iter().all(|count| Some(*count) <= limit), "{counts:?}");
        assert_eq!((keys.len(), counts.iter().sum()), (listed, 20u64));
    }
}

#[tokio::test]
async fn invalid_ranges_and_scans_are_refused_with_the_cause() {
    let node = filled("").await;
    let mut kv = node.kv().await;
    let next = kv.range(RangeRequest { limit: Some(1), ..range() }).await.unwrap().into_inner().next;
    for (request, word, piece) in [
        (RangeRequest { limit: Some(0), ..range() }, "INVALID", "limit is 0"),
        (RangeRequest { limit: Some(5_000_000), ..range() }, "INVALID", "at most 1000"),
        (RangeRequest { key: note("", "notes", "2026"), ..range() }, "INVALID", "sort key"),
        (RangeRequest { show: Show::PartitionKeys.into(), ..range() }, "INVALID", "scan"),
        (RangeRequest { key: note("no", "notes", ""), ..range() }, "UNKNOWN_KEYSPACE", "no"),
        (RangeRequest { next: "nonsense".into(), ..range() }, "BAD_TOKEN", "damaged"),
        (RangeRequest { key: note("", "other", ""), next: next.clone(), ..range() }, "BAD_TOKEN", "another key"),
        (RangeRequest { reverse: true, next: next.clone(), ..range() }, "BAD_TOKEN", "direction"),
        (RangeRequest { prefix: "2027".into(), next, ..range() }, "BAD_TOKEN", "bounds"),
    ] {
        let (actual, message) = reason(kv.range(request.clone()).await.unwrap_err());
        assert!(actual == word && message.contains(piece), "{request:?}: {actual} {message}");
    }
    let scan = |request: ScanRequest| {
        let mut kv = kv.clone();
        async move { reason(kv.scan(request).await.unwrap_err()).0 }
    };
    assert_eq!(scan(ScanRequest { segment: 4, segments: 4, ..ScanRequest::default() }).await, "INVALID");
    assert_eq!(scan(ScanRequest { limit: Some(0), ..ScanRequest::default() }).await, "INVALID");
    assert_eq!(scan(ScanRequest { next: "x".into(), ..ScanRequest::default() }).await, "BAD_TOKEN");
    node.stopped().await;
}

#[tokio::test]
async fn a_scan_resumes_from_its_token_and_segments_divide_the_keys() {
    let node = filled(CARTS).await;
    let mut kv = node.kv().await;
    let request = ScanRequest { keyspace: CARTS.into(), limit: Some(2), ..ScanRequest::default() };
    let mut first = kv.scan(request.clone()).await.unwrap().into_inner();
    let (mut items, mut next) = (Vec::new(), bytes::Bytes::new());
    while let Some(part) = first.message().await.unwrap() {
        items.extend(part.items);
        next = part.next;
    }
    assert!(items.len() == 2 && !next.is_empty());
    assert!(items.iter().all(|item| !item.record.as_ref().unwrap().context.is_empty()), "for the next write");
    let mut rest = kv.scan(ScanRequest { next, limit: None, ..request.clone() }).await.unwrap().into_inner();
    while let Some(part) = rest.message().await.unwrap() {
        items.extend(part.items);
        assert_eq!(part.next.is_empty(), part.partitions_left == 0);
    }
    assert_eq!(sort_keys(&items), ["2026-00", "2026-01", "2026-02", "2026-03", "2026-04"]);
    let mut count = 0;
    for segment in 0..3 {
        let request = ScanRequest { segment, segments: 3, limit: None, ..request.clone() };
        let mut segment = kv.scan(request).await.unwrap().into_inner();
        while let Some(part) = segment.message().await.unwrap() {
            count += part.count;
        }
    }
    assert_eq!(count, 5);
    node.stopped().await;
}

#[tokio::test]
async fn a_node_serves_at_most_scans_max_scans() {
    let limits = Limits { scans_max: 1, ..Limits::default() };
    let node =
        FakeNode::start_with(|handle| handle.scans = mks_runtime::service::pace::StreamLimits::new(&limits)).await;
    let place = node.handle.scans.enter(node.handle.state.load().keyspace("default").unwrap().0).unwrap();
    let mut kv = node.kv().await;
    assert_eq!(reason(kv.scan(ScanRequest::default()).await.unwrap_err()).0, "BUSY");
    drop(place);
    assert!(kv.scan(ScanRequest::default()).await.is_ok());
    node.stopped().await;
}

#[tokio::test]
async fn http_returns_pages_and_lines() {
    let node = filled("").await;
    let page = |query: &str| format!("/v1/keyspaces/default/range/notes?{query}");
    let json = |body: &[u8]| -> serde_json::Value { serde_json::from_slice(body).unwrap() };
    let first = json(&ask(&node, "GET", &page("limit=2&reverse=true")).await.body);
    assert_eq!((&first["items"][0]["sort"], &first["items"][1]["value"]), (&"2026-04".into(), &"text".into()));
    let next = format!("reverse=true&show=keys&next={}", first["next"].as_str().unwrap());
    let rest = json(&ask(&node, "GET", &page(&next)).await.body);
    assert_eq!((&rest["count"], &rest["next"], &rest["items"][0]["value_bytes"]), (&3.into(), &().into(), &4.into()));
    assert_eq!(ask(&node, "GET", &page("next=!")).await.error(), (400, "BAD_TOKEN".into()));
    assert_eq!(ask(&node, "GET", &page("show=all")).await.error(), (400, "INVALID".into()));

    let lines = ask(&node, "GET", "/v1/keyspaces/default/scan").await;
    assert_eq!((lines.status, lines.headers["content-type"].as_str()), (200, "application/x-ndjson"));
    let text = String::from_utf8(lines.body).unwrap();
    assert_eq!(text.matches(r#""key":"notes""#).count(), 5, "{text}");
    assert!(text.contains(r#""next":null"#), "{text}");
    node.stopped().await;
}

#[tokio::test]
async fn messages_of_a_scan_fit_a_default_client_whatever_makes_items_large() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    let long_keys = (0..600).map(|i| (note("", &format!("{i:04000}"), &"s".repeat(4_000)), 1));
    let large_values = [("a", 400_000), ("b", 400_000), ("c", 4_000_000), ("d", 400_000)];
    for (key, bytes) in long_keys.chain(large_values.map(|(name, bytes)| (note(CARTS, name, ""), bytes))) {
        kv.put(PutRequest { key, value: vec![0; bytes].into(), options: None }).await.unwrap();
    }
    for (keyspace, expected) in [("", 600), (CARTS, 4)] {
        let request = ScanRequest { keyspace: keyspace.into(), ..ScanRequest::default() };
        let (mut parts, mut count) = (kv.scan(request).await.unwrap().into_inner(), 0);
        while let Some(part) = parts.message().await.unwrap() {
            count += part.items.len();
        }
        assert_eq!(count, expected);
    }
    node.stopped().await;
}

#[tokio::test]
async fn an_invalid_watch_or_one_over_the_limit_is_refused_with_the_cause() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    let watch = || WatchRequest { key: note("", "notes", "a"), ..WatchRequest::default() };
    let keyspaces = node.handle.state.load().keyspaces.clone();
    let _full = Vec::from_iter(keyspaces.keys().map(|keyspace| node.handle.scans.watch(*keyspace, 4_096)));
    for (request, word, piece) in [
        (WatchRequest::default(), "INVALID", "key is missing"),
        (WatchRequest { scope: 9, ..watch() }, "INVALID", "scope is 9"),
        (WatchRequest { scope: Scope::Keyspace.into(), ..watch() }, "INVALID", "must not set a key"),
        (WatchRequest { scope: Scope::PartitionKey.into(), ..watch() }, "INVALID", "must not set a sort key"),
        (WatchRequest { segments: 2, ..watch() }, "INVALID", "segments"),
        (WatchRequest { show: Show::Count.into(), ..watch() }, "INVALID", "values or keys"),
        (WatchRequest { token: "nonsense".into(), ..watch() }, "BAD_TOKEN", "damaged"),
        (watch(), "BUSY", "watched_partitions_max"),
    ] {
        let (actual, message) = reason(kv.watch(request.clone()).await.unwrap_err());
        assert!(actual == word && message.contains(piece), "{request:?}: {actual} {message}");
    }
    assert_eq!(ask(&node, "GET", "/v1/keyspaces/default/watch?prefix=a").await.error(), (400, "INVALID".into()));
    node.stopped().await;
}

#[tokio::test]
async fn http_carries_a_session_token_in_a_header_also_for_absent_keys() {
    let node = FakeNode::start().await;
    let send = async |method, token: &str| {
        ask_with(&node, method, "/v1/keyspaces/default/keys/k", &format!("mks-session: {token}\r\n"), b"").await
    };
    let mut token = "new".to_owned();
    for (method, status) in [("PUT", 200), ("GET", 200), ("DELETE", 200), ("GET", 404)] {
        let page = send(method, &token).await;
        assert_eq!(page.status, status);
        token.clone_from(&page.headers["mks-session"]);
    }
    let last = node.seen().pop().unwrap();
    assert_eq!(last.session.unwrap().latest(last.operation.key().unwrap()).unwrap().0, 2, "the delete's timestamp");
    assert_eq!(send("GET", &token[..12]).await.error(), (400, "BAD_TOKEN".into()));
    node.stopped().await;
}
