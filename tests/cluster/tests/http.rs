//! The HTTP routes, tested with curl.

use mks_tests_cluster::{Cluster, curl, metric, mks_json};

#[test]
fn the_basic_http_routes_work_with_curl() {
    let cluster = Cluster::of(3);
    let (first, last) = (cluster.node(1), cluster.node(3));
    assert_eq!(curl(&[&first.url("/set?key=a&value=1")]).status, 200);
    let got = curl(&[&last.url("/get?key=a")]);
    assert_eq!((got.status, got.text().trim()), (200, "1"));
    assert_eq!(curl(&["--request", "POST", &last.url("/set?key=a&value=two%20words")]).status, 200);
    assert_eq!(curl(&[&first.url("/get?key=a")]).text().trim(), "two words");
    assert_eq!(curl(&[&first.url("/get?key=absent")]).status, 404);
    for path in ["/get", "/get?value=1", "/set?key=a", "/set"] {
        let refused = curl(&[&first.url(path)]);
        assert_eq!(refused.status, 400, "{path}: {}", refused.text());
    }
    for path in ["/health", "/ready", "/metrics"] {
        assert_eq!(curl(&[&first.url(path)]).status, 200, "{path}");
    }
    assert_eq!(curl(&[&first.url("/no-such-page")]).status, 404);
}

#[test]
fn values_of_any_bytes_and_size_travel_as_raw_bodies() {
    let cluster = Cluster::of(3);
    let node = cluster.node(2);
    let path = cluster.path("value.bin");
    let at = format!("@{}", path.display());
    let url = node.url("/v1/keyspaces/default/keys/some%2Fkey%20with%20%C3%BC");
    // Up to the limit of 4 MiB, and one byte beyond.
    for size in [0, 1, 70_000, 4 << 20] {
        let value: Vec<u8> = (0..size).map(|i: usize| (i * 31 + size) as u8).collect();
        std::fs::write(&path, &value).unwrap();
        let put = curl(&["--request", "PUT", "--data-binary", &at, &url]);
        assert!((200..300).contains(&put.status), "put of {size} bytes: {} {}", put.status, put.text());
        let got = curl(&[&url]);
        assert_eq!(got.status, 200, "get of {size} bytes");
        assert!(got.stdout == value, "{size} bytes round-trip unchanged");
    }
    std::fs::write(&path, vec![7; (4 << 20) + 1]).unwrap();
    let refused = curl(&["--request", "PUT", "--data-binary", &at, &url]);
    assert_eq!(refused.status, 413, "{}", refused.text());
    // Without `Expect`, curl sends the body without waiting for the server's approval.
    std::fs::write(&path, vec![7; 60 << 20]).unwrap();
    let refused = curl(&["--header", "Expect:", "--upload-file", &path.to_string_lossy(), &url]);
    assert_eq!(refused.status, 413, "{refused:?}");
    assert_eq!(curl(&[&url]).stdout.len(), 4 << 20, "the previous value is unchanged");

    assert!((200..300).contains(&curl(&["--request", "DELETE", &url]).status));
    assert_eq!(curl(&[&url]).status, 404);
    assert_eq!(curl(&["--request", "POST", &url]).status, 405);
}

#[test]
fn invalid_http_requests_are_refused_and_counted() {
    let mut cluster = Cluster::of(1);
    let node = cluster.node(1);
    let long = format!("/v1/keyspaces/default/keys/{}", "k".repeat(5_000));
    let wrong = [
        ("/v1/keyspaces/no-such/keys/a", "GET"),
        ("/v1/keyspaces/%00/keys/a", "GET"),
        ("/v1/keyspaces/default/keys/", "GET"),
        (&long, "GET"),
        ("/v1/keyspaces/default/keys/a?w=9", "PUT"),
        ("/v1/keyspaces/default/keys/a?w=many", "PUT"),
        ("/v1/keyspaces/default/keys/a?deadline_ms=0", "PUT"),
    ];
    for (path, method) in wrong {
        let refused = curl(&["--request", method, &node.url(path)]);
        assert!((400..500).contains(&refused.status), "{method} {path}: {} {}", refused.status, refused.text());
        assert!(refused.text().len() > 10 || refused.status == 405, "{method} {path} says why: {}", refused.text());
    }
    let counted = metric(&node.metrics(), "mks_malformed_inputs_total", &["surface=\"http\""]);
    assert!(counted >= 1.0, "malformed input is counted: {counted}");
    assert!(cluster.node_mut(1).running());
}

#[test]
fn an_item_of_a_set_has_line_breaks_only_if_it_is_sent_as_bytes() {
    let cluster = Cluster::of(1);
    let _ = mks_json(&cluster.addresses(), &["keyspace", "create", "tags", "--datatype", "or-set"]);
    let url = |route| cluster.node(1).url(&format!("/v1/keyspaces/tags/{route}/post"));
    for body in ["add a\nadd b", "add a\n", "add a\r"] {
        assert_eq!(curl(&["--data-binary", body, &url("apply")]).status, 400, "{body:?}");
    }
    let bytes = "content-type: application/octet-stream";
    assert_eq!(curl(&["-H", bytes, "--data-binary", "add a\nadd b\n", &url("apply")]).status, 200);
    let items: Vec<String> = serde_json::from_slice(&curl(&[&url("view")]).stdout).unwrap();
    assert_eq!(items, ["a\nadd b\n"]);
}

#[test]
fn a_json_document_is_patched_and_read_at_the_url_of_its_key() {
    const MERGE_PATCH: &str = "content-type: application/merge-patch+json";
    let cluster = Cluster::of(3);
    let _ = mks_json(&cluster.addresses(), &["keyspace", "create", "orders", "--datatype", "json"]);
    let url = |node, keyspace| cluster.node(node).url(&format!("/v1/keyspaces/{keyspace}/keys/17?deadline_ms=30000"));
    let patch = |url: &str, header, body: &str| curl(&["--request", "PATCH", "--header", header, "--data", body, url]);
    assert_eq!(curl(&[&url(1, "orders")]).status, 404);
    std::thread::scope(|scope| {
        for node in 1..=3 {
            let (url, patch) = (url(node, "orders"), &patch);
            scope.spawn(move || {
                let patched = patch(&url, MERGE_PATCH, &format!(r#"{{"by": {{"{node}": {node}.0}}}}"#));
                assert_eq!(patched.status, 200, "{}", patched.text());
            });
        }
    });
    for (keyspace, header, body, status, cause) in [
        ("orders", "content-type: application/json-patch+json", "[]", 415, "merge-patch+json"),
        ("orders", "if-match: *", "{}", 400, "linearizable"),
        ("orders", MERGE_PATCH, "{by: 1}", 400, "no JSON"),
        ("orders", MERGE_PATCH, "replace {}", 400, "PUT it"),
        ("default", MERGE_PATCH, "{}", 400, "--datatype json"),
    ] {
        let refused = patch(&url(1, keyspace), header, body);
        assert!(refused.status == status && refused.text().contains(cause), "{header}: {}", refused.text());
    }
    assert_eq!(curl(&[&url(2, "orders")]).text(), r#"{"by":{"1":1.0,"2":2.0,"3":3.0}}"#);
}
