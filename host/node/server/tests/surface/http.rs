//! Tests the HTTP API.

use super::fake::{FakeNode, HELD, until};
use mks_runtime::net::BufferBudget;
use mks_runtime::observe::metrics::Surface;
use mks_runtime::service::view::NodeView;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

pub(crate) struct Page {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

impl Page {
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn error(&self) -> (u16, String) {
        let json = self.json();
        let error = &json["error"];
        assert_eq!(error["code"], self.status, "{json}");
        assert!(error["message"].as_str().is_some_and(|message| !message.is_empty()), "{json}");
        (self.status, error["reason"].as_str().unwrap().to_owned())
    }
}

/// Sends raw bytes, and reads until the node closes the connection.
pub(crate) async fn raw(address: SocketAddr, bytes: &[u8]) -> Vec<u8> {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // Ignore write errors: the node may reject the request and close the connection before all bytes are sent.
    let _ = stream.write_all(bytes).await;
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    answer
}

fn parse(answer: &[u8]) -> Page {
    let end = answer.windows(4).position(|window| window == b"\r\n\r\n").expect("the end of the headers");
    let mut lines = std::str::from_utf8(&answer[..end]).unwrap().split("\r\n");
    let status = lines.next().unwrap().split(' ').nth(1).unwrap().parse().unwrap();
    let header =
        |line: &str| line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned())).unwrap();
    Page { status, headers: lines.map(header).collect(), body: answer[end + 4..].to_vec() }
}

pub(crate) async fn ask_with(node: &FakeNode, method: &str, path: &str, headers: &str, body: &[u8]) -> Page {
    let length = body.len();
    let host = if headers.starts_with("host: ") { "" } else { "host: n\r\n" };
    let agent = if headers.contains("user-agent: ") { "" } else { "user-agent: curl/8.14.1\r\n" };
    let head = format!(
        "{method} {path} HTTP/1.1\r\n{host}{agent}connection: close\r\ncontent-length: {length}\r\n{headers}\r\n"
    );
    parse(&raw(node.http, &[head.as_bytes(), body].concat()).await)
}

pub(crate) async fn ask(node: &FakeNode, method: &str, path: &str) -> Page {
    ask_with(node, method, path, "", b"").await
}

const KEYS: &str = "/v1/keyspaces/default/keys";

#[tokio::test]
async fn text_values_can_be_set_and_read_with_urls_and_forms() {
    let node = FakeNode::start().await;
    assert_eq!(ask(&node, "GET", "/get?key=a").await.error(), (404, "NOT_FOUND".into()));
    assert_eq!(ask(&node, "GET", "/set?key=a&value=caf%C3%A9+au+lait").await.text(), "ok\n");
    let page = ask(&node, "GET", "/get?key=a").await;
    assert_eq!((page.status, page.text()), (200, "café au lait"));
    assert_eq!(page.headers["content-type"], "text/plain; charset=utf-8");
    assert_eq!(page.headers["x-content-type-options"], "nosniff");

    let form = "content-type: application/x-www-form-urlencoded\r\n";
    for (path, headers, body) in [
        ("/set?key=b&value=1", "", ""),
        ("/set", form, "key=b&value=1"),
        ("/set?key=b", "content-type: text/plain\r\n", "1"),
        // `curl --data` labels its body as a form, even if the body is a raw value.
        ("/set?key=b", form, "1"),
    ] {
        ask(&node, "GET", "/set?key=b&value=0").await;
        assert_eq!(ask_with(&node, "POST", path, headers, body.as_bytes()).await.status, 200, "{path} {body}");
        assert_eq!(ask(&node, "GET", "/get?key=b").await.text(), "1", "{path} {body}");
    }
    node.stopped().await;
}

#[tokio::test]
async fn raw_bodies_of_any_size_are_kept_as_they_are() {
    let node = FakeNode::start().await;
    let path = format!("{KEYS}/%00%2F%FF?sort=%01");
    for size in [0, 1, 100_000, 4 << 20] {
        let value: Vec<u8> = (0..size).map(|i| (i * 7) as u8).collect();
        let page = ask_with(&node, "PUT", &path, "", &value).await;
        assert_eq!(page.status, 200, "{}", page.text());
        let written: serde_json::Value = serde_json::from_slice(&page.body).unwrap();
        assert!(written["written"].is_string() && written["acks"] == 2, "{written}");
        let page = ask(&node, "GET", &path).await;
        assert!(page.body == value, "{size} bytes came back as {}", page.body.len());
        assert_eq!(page.headers["content-type"], "application/octet-stream");
        assert_eq!(page.headers["mks-written"], "7");
    }
    assert_eq!(ask(&node, "GET", &format!("{KEYS}/%00%2F%FF")).await.status, 404, "the sort key is part of the key");
    assert_eq!(ask(&node, "DELETE", &path).await.status, 200);
    assert_eq!(ask(&node, "GET", &path).await.error(), (404, "NOT_FOUND".into()));
}

#[tokio::test]
async fn the_options_in_the_query_reach_the_event_loop() {
    let node = FakeNode::start().await;
    let query = "w=3&durability=sync&ttl_ms=9&deadline_ms=70&request_id=0000000000000000000000000000000a";
    ask_with(&node, "PUT", &format!("{KEYS}/k?{query}"), "", b"v").await;
    ask(&node, "GET", &format!("{KEYS}/k?r=1&deadline_ms=80")).await;
    let seen = node.seen();
    assert_eq!((seen[0].quorum, seen[0].ttl_ms, seen[0].deadline_ms), (Some(3), Some(9), Some(70)));
    assert_eq!(seen[0].durability, Some(mks_logic::port::Durability::Sync));
    assert_eq!(seen[0].request_id, Some(10));
    assert_eq!((seen[1].quorum, seen[1].deadline_ms), (Some(1), Some(80)));
}

#[tokio::test]
async fn siblings_are_announced() {
    let node = FakeNode::start().await;
    ask_with(&node, "PUT", &format!("{KEYS}/siblings"), "", b"v").await;
    let found = ask(&node, "GET", &format!("{KEYS}/siblings")).await;
    assert_eq!((found.status, &*found.headers["mks-siblings"]), (300, "1"));
    let all: serde_json::Value = serde_json::from_slice(&found.body).unwrap();
    assert_eq!(all["siblings"].as_array().map(Vec::len), Some(2));
    assert_eq!((&all["siblings"][0]["value"], &all["siblings"][1]["value_base64"]), (&"v".into(), &"b3RoZXI=".into()));
}

/// Each bad request gets a fitting status and a typed reason, is counted, and never reaches the event loop.
#[tokio::test]
async fn bad_input_is_refused_and_has_no_effect() {
    let node = FakeNode::start().await;
    let long = "x".repeat(4_097);
    let mut expected = 0;
    for (method, path, status, reason) in [
        ("GET", "/", 404, "NO_SUCH_PATH"),
        ("GET", "/v1/keyspaces/default/keys/", 404, "NO_SUCH_PATH"),
        ("GET", "/v1/keyspaces/default/keys/a/b", 404, "NO_SUCH_PATH"),
        ("GET", "/v1/keyspaces/../../etc/passwd", 404, "NO_SUCH_PATH"),
        ("GET", "/v1/keyspaces/..%2F..%2Fetc/keys/passwd", 404, "UNKNOWN_KEYSPACE"),
        ("GET", "/v1/keyspaces/%00/keys/k", 404, "UNKNOWN_KEYSPACE"),
        ("PUT", "/v1/keyspaces/nowhere/keys/k", 404, "UNKNOWN_KEYSPACE"),
        ("GET", "/v1/keyspaces/%FF/keys/k", 400, "INVALID"),
        ("GET", "/get", 400, "INVALID"),
        ("GET", "/get?key=", 400, "INVALID"),
        ("GET", "/get?key=a&key=b", 400, "INVALID"),
        ("GET", "/get?kye=a", 400, "INVALID"),
        ("GET", "/set?key=a", 400, "INVALID"),
        ("PUT", "/v1/keyspaces/default/keys/k?w=0", 400, "INVALID"),
        ("PUT", "/v1/keyspaces/default/keys/k?w=4", 400, "INVALID"),
        ("PUT", "/v1/keyspaces/default/keys/k?w=-1", 400, "INVALID"),
        ("PUT", "/v1/keyspaces/default/keys/k?ttl=5", 400, "INVALID"),
        ("PUT", "/v1/keyspaces/default/keys/k?durability=disk", 400, "INVALID"),
        ("PUT", "/v1/keyspaces/default/keys/k?deadline_ms=0", 400, "INVALID"),
        ("PUT", "/v1/keyspaces/default/keys/k?request_id=7", 400, "INVALID"),
        ("GET", "/v1/keyspaces/default/keys/k?r=9", 400, "INVALID"),
        ("DELETE", "/v1/keyspaces/default/keys/k?ttl_ms=5", 400, "INVALID"),
        ("GET", &format!("/get?key={long}"), 413, "TOO_LARGE"),
        ("PUT", &format!("{KEYS}/k?sort={long}"), 413, "TOO_LARGE"),
        ("PUT", "/get?key=a", 405, "WRONG_METHOD"),
        ("POST", "/v1/keyspaces/default/keys/k", 405, "WRONG_METHOD"),
        ("DELETE", "/metrics", 405, "WRONG_METHOD"),
    ] {
        let page = ask(&node, method, path).await;
        assert_eq!(page.error(), (status, reason.into()), "{method} {path}: {}", page.text());
        assert_eq!(page.headers.contains_key("allow"), status == 405, "{method} {path}");
        expected += 1;
        assert_eq!(node.handle.metrics.malformed_count(Surface::Http), expected, "{method} {path}");
    }
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn cluster_errors_map_to_http_statuses() {
    let node = FakeNode::start().await;
    for (key, status, reason, retry) in [
        ("timeout", 504, "TIMEOUT", false),
        ("lost", 504, "QUORUM_LOST", false),
        ("busy", 503, "BUSY", true),
        ("no-owner", 503, "NO_OWNER", false),
        ("under-way", 409, "UNDER_WAY", false),
    ] {
        let page = ask_with(&node, "PUT", &format!("{KEYS}/{key}"), "", b"v").await;
        assert_eq!(page.error(), (status, reason.into()));
        assert_eq!(page.headers.contains_key("retry-after"), retry, "{key}");
    }
    let page = ask_with(&node, "PUT", &format!("{KEYS}/lost"), "", b"v").await;
    let json: serde_json::Value = serde_json::from_slice(&page.body).unwrap();
    assert_eq!(
        (&json["error"]["acks"], &json["error"]["needed"], &json["error"]["owners"]),
        (&1.into(), &2.into(), &3.into())
    );
}

#[tokio::test]
async fn an_oversized_body_is_refused_before_it_is_sent() {
    let node = FakeNode::start().await;
    let head = format!("PUT {KEYS}/k HTTP/1.1\r\nhost: n\r\ncontent-length: 99999999999\r\n\r\n");
    let page = parse(&raw(node.http, head.as_bytes()).await);
    assert_eq!(page.error(), (413, "TOO_LARGE".into()));

    // The length of a chunked body is unknown in advance, so the node stops reading when the body exceeds the size
    // limit.
    let chunk = [&b"100000\r\n"[..], &[0; 1 << 20], b"\r\n"].concat();
    let head = format!("PUT {KEYS}/k HTTP/1.1\r\nhost: n\r\ntransfer-encoding: chunked\r\n\r\n");
    let bytes = [head.as_bytes(), &chunk.repeat(5)].concat();
    let mut stream = TcpStream::connect(node.http).await.unwrap();
    let (mut reader, mut writer) = stream.split();
    let (_, answer) = tokio::join!(writer.write_all(&bytes), async {
        let mut answer = vec![0; 4_096];
        let count = reader.read(&mut answer).await.unwrap();
        answer.truncate(count);
        answer
    });
    assert_eq!(parse(&answer).status, 413);
    assert!(node.seen().is_empty());
}

/// Many clients send the whole request before they read the response. An early error response must still reach them.
#[tokio::test]
async fn a_refusal_reaches_a_client_that_sends_everything_first() {
    let node = FakeNode::start().await;
    let many_headers = "a: b\r\n".repeat(100);
    for (method, path, headers, status) in [
        ("PUT", "/v1/keyspaces/default/keys/k", "", 413),
        ("PUT", "/v1/keyspaces/nowhere/keys/k", "", 404),
        ("PUT", "/v1/keyspaces/default/keys/k", "origin: http://evil.example\r\n", 403),
        ("POST", "/nowhere", "", 404),
        ("POST", "/get", "", 405),
        ("PUT", "/v1/keyspaces/default/keys/k", &many_headers, 431),
    ] {
        let page = ask_with(&node, method, path, headers, &vec![0; 30 << 20]).await;
        assert_eq!(page.status, status, "{method} {path}");
    }
    // The gRPC port answers an HTTP/1.1 request with status 505, so that the client can recognize the wrong port.
    let head = "PUT /v1/keyspaces/default/keys/k HTTP/1.1\r\nhost: n\r\ncontent-length: 31457280\r\n\r\n";
    let answer = raw(node.grpc, &[head.as_bytes(), &vec![0; 30 << 20]].concat()).await;
    assert_eq!(parse(&answer).status, 505);
}

#[tokio::test]
async fn garbage_is_answered_or_cut_off_and_counted() {
    let node = FakeNode::start().await;
    let many_headers = format!("GET /health HTTP/1.1\r\n{}\r\n", "a: b\r\n".repeat(100));
    let long_header = format!("GET /health HTTP/1.1\r\nhost: {}\r\n\r\n", "x".repeat(1 << 20));
    let put = format!("PUT {KEYS}/k HTTP/1.1\r\nhost: n\r\n");
    let two_lengths = format!("{put}content-length: 1\r\ncontent-length: 2\r\n\r\nx");
    let bad_chunk = format!("{put}connection: close\r\ntransfer-encoding: chunked\r\n\r\nzz\r\nx\r\n0\r\n\r\n");
    let inputs = [
        &b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"[..],
        b"\0\0\0\0\r\n\r\n",
        b"GET / HTTP/9.9\r\n\r\n",
        many_headers.as_bytes(),
        long_header.as_bytes(),
        two_lengths.as_bytes(),
        bad_chunk.as_bytes(),
    ];
    for (i, input) in inputs.into_iter().enumerate() {
        let before = node.handle.metrics.malformed_count(Surface::Http);
        let answer = raw(node.http, input).await;
        let status = if answer.is_empty() { 0 } else { parse(&answer).status };
        assert!(status == 0 || (400..=505).contains(&status), "input {i}: {status}");
        until("the input is counted", || node.handle.metrics.malformed_count(Surface::Http) > before).await;
    }
    assert!(node.seen().is_empty());
    assert_eq!(ask(&node, "GET", "/health").await.text(), "ok\n");
}

#[tokio::test]
async fn the_readiness_check_reports_why_a_node_is_not_ready() {
    let node = FakeNode::start_forming().await;
    let page = ask(&node, "GET", "/ready").await;
    assert_eq!(page.error(), (503, "NOT_READY".into()));
    assert!(page.text().contains("2 of 3"), "{}", page.text());
    assert_eq!(page.headers["retry-after"], "1");
    assert_eq!(ask(&node, "GET", "/health").await.status, 200, "a forming node is healthy");
    assert_eq!(ask(&node, "GET", "/set?key=a&value=b").await.error(), (503, "FORMING".into()));

    let node = FakeNode::start_loading().await;
    let page = ask(&node, "GET", "/ready").await;
    assert_eq!(page.error(), (503, "NOT_READY".into()));
    assert!(page.text().contains("7 of about 12"), "{}", page.text());
    let refused = ask(&node, "GET", "/get?key=a").await;
    assert_eq!(refused.error(), (503, "NOT_ADMITTED".into()), "a starting node refuses at once");

    let node = FakeNode::start().await;
    assert_eq!(ask(&node, "GET", "/ready").await.text(), "ready\n");
}

#[tokio::test]
async fn a_node_whose_clock_is_off_is_not_ready() {
    let node = FakeNode::start().await;
    let mut health = HealthClient::new(node.channel().await);
    let mut watch = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    let mut becomes = async |status: ServingStatus| {
        while watch.message().await.unwrap().unwrap().status() != status {}
    };
    becomes(ServingStatus::Serving).await;

    let view = |clock_off_ms| NodeView { clock_off_ms, ..NodeView::clone(&node.handle.view.load()) };
    node.handle.view.store(view(Some(-7_200_000)).into());
    let page = ask(&node, "GET", "/ready").await;
    assert_eq!(page.error(), (503, "NOT_READY".into()));
    assert!(page.text().contains("the clock of this node is 7200000 ms behind"), "{}", page.text());
    becomes(ServingStatus::NotServing).await;

    node.handle.view.store(view(None).into());
    becomes(ServingStatus::Serving).await;
    assert_eq!(ask(&node, "GET", "/ready").await.text(), "ready\n");
}

#[tokio::test]
async fn metrics_are_served_in_the_prometheus_and_openmetrics_formats() {
    let node = FakeNode::start().await;
    ask(&node, "GET", "/nowhere").await;
    let page = ask(&node, "GET", "/metrics").await;
    assert!(page.headers["content-type"].starts_with("application/openmetrics-text; version=1.0.0"));
    assert!(page.text().contains(r#"mks_malformed_inputs_total{surface="http"} 1"#), "{}", page.text());
    assert!(page.text().contains("mks_process_resident_bytes "), "{}", page.text());
    assert!(page.text().ends_with("# EOF\n"));

    let old = "accept: text/plain;version=0.0.4;q=1,*/*;q=0.1\r\n";
    let page = ask_with(&node, "GET", "/metrics", old, b"").await;
    assert_eq!(page.headers["content-type"], "text/plain; version=0.0.4; charset=utf-8");
    assert!(page.text().contains("\n# TYPE mks_malformed_inputs_total counter\n"), "{}", page.text());
    assert!(!page.text().contains("# EOF"));
}

#[tokio::test]
async fn metrics_can_be_turned_off() {
    let node = FakeNode::start_with(|handle| handle.serves_metrics = false).await;
    assert_eq!(ask(&node, "GET", "/metrics").await.error(), (404, "NO_SUCH_PATH".into()));
    assert_eq!(ask(&node, "GET", "/health").await.status, 200);
}

#[tokio::test]
async fn bodies_above_the_memory_budget_are_refused() {
    let node = FakeNode::start_with(|handle| handle.buffer_budget = BufferBudget::new(50_000)).await;
    let path = format!("{KEYS}/k");
    let refused = ask_with(&node, "PUT", &path, "", &[0; 70_000]).await;
    assert_eq!(refused.error(), (503, "BUSY".into()));
    assert!(refused.headers.contains_key("retry-after"));
    for _ in 0..3 {
        assert_eq!(ask_with(&node, "PUT", &path, "", &[0; 40_000]).await.status, 200, "the memory was released");
    }
}

#[tokio::test]
async fn a_request_in_progress_is_answered_when_the_node_stops() {
    let node = FakeNode::start().await;
    let head =
        format!("PUT {KEYS}/{} HTTP/1.1\r\nhost: n\r\ncontent-length: 1\r\n\r\nv", str::from_utf8(HELD).unwrap());
    let request = tokio::spawn({
        let address = node.http;
        async move { parse(&raw(address, head.as_bytes()).await).status }
    });
    until("the request is in progress", || node.held() == 1).await;
    node.stop();
    node.release();
    assert_eq!(request.await.unwrap(), 200);
    node.stopped().await;
}

#[tokio::test]
async fn a_write_never_ignores_a_header_that_changes_its_meaning() {
    let node = FakeNode::start().await;
    for (method, path) in [("PUT", format!("{KEYS}/k")), ("DELETE", format!("{KEYS}/k")), ("POST", "/set?key=k".into())]
    {
        for header in ["if-match: \"1\"", "if-none-match: *", "if-unmodified-since: 0", "content-range: bytes 1-1/2"] {
            let page = ask_with(&node, method, &path, &format!("{header}\r\n"), b"").await;
            assert_eq!(page.error(), (400, "INVALID".into()), "{method} {header}");
        }
    }
    assert!(node.seen().is_empty());
    for path in ["/set?key=k&value=v", "/get?key=k"] {
        assert!(ask_with(&node, "GET", path, "mks-session: new\r\n", b"").await.headers.contains_key("mks-session"));
    }
    node.stopped().await;
}

#[tokio::test]
async fn only_pages_of_a_listed_origin_may_read_answers() {
    let origins = Arc::new(vec!["https://kv.example.org".to_owned()]);
    let node = FakeNode::start_with(|handle| handle.http_origins = origins).await;
    for (origin, is_listed) in [("https://kv.example.org", true), ("http://kv.example.org", false), ("null", false)] {
        let headers = format!("origin: {origin}\r\naccess-control-request-method: PUT\r\n");
        for method in ["OPTIONS", "GET"] {
            let page = ask_with(&node, method, "/v1/keyspaces/default/keys/a", &headers, b"").await;
            let allowed = page.headers.get("access-control-allow-origin").map(String::as_str);
            assert_eq!(allowed, is_listed.then_some(origin), "{method} {origin}");
        }
    }
}

#[tokio::test]
async fn a_watch_has_a_status_other_than_200_only_for_permanent_errors() {
    let page = ask(&FakeNode::start_forming().await, "GET", "/v1/keyspaces/default/watch?key=a").await;
    assert_eq!((page.status, &*page.headers["x-accel-buffering"]), (200, "no"));
    assert!(["event: error\n", "FORMING", "retry:"].iter().all(|part| page.text().contains(part)), "{}", page.text());
    assert_eq!(ask(&FakeNode::start().await, "GET", "/v1/keyspaces/none/watch?key=a").await.status, 404);
}

#[tokio::test]
async fn no_response_may_be_reused_without_asking_the_node() {
    let node = FakeNode::start().await;
    let mut paths = vec![format!("{KEYS}/siblings"), format!("{KEYS}/absent"), "/nowhere".to_owned()];
    paths.extend(super::openapi::operations(&node).await.into_iter().map(|(_, path, _)| path));
    for key in ["k", "siblings"] {
        ask_with(&node, "PUT", &format!("{KEYS}/{key}"), "", b"v").await;
    }
    for path in paths {
        let rule = ask(&node, "HEAD", &path).await.headers.remove("cache-control");
        assert!(matches!(rule.as_deref(), Some("no-store" | "no-cache")), "{path}: {rule:?}");
    }
}

#[tokio::test]
async fn a_scan_is_plain_text_only_on_request() {
    let node = FakeNode::start().await;
    for (accept, kind) in [("*/*", "application/x-ndjson"), ("text/plain", "text/plain; charset=utf-8")] {
        let page = ask_with(&node, "GET", "/v1/keyspaces/default/scan", &format!("accept: {accept}\r\n"), b"").await;
        assert_eq!(page.headers["content-type"], kind);
    }
}
