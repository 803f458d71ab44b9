//! What web pages can do to a node through a browser: cross-site request forgery and DNS rebinding.

use super::access::{Guarded, root};
use super::fake::FakeNode;
use super::http::{ask, ask_with, raw};
use super::openapi::operations;
use mks_runtime::service::handle::Site;
use std::sync::Arc;

const SET: &str = "/set?key=a&value=b";

#[tokio::test]
async fn a_page_of_another_site_can_not_write() {
    let node = FakeNode::start().await;
    let foreign = "sec-fetch-site: cross-site\r\n";
    for (method, path) in [("GET", SET), ("POST", SET), ("PUT", "/v1/keyspaces/default/keys/a")] {
        assert_eq!(
            ask_with(&node, method, path, foreign, b"").await.error(),
            (403, "CROSS_SITE".into()),
            "{method} {path}"
        );
    }
    assert!(node.seen().is_empty());
}

/// The node must detect cross-site requests from the `Origin` header alone. Browsers omit the `Sec-Fetch-Site` header
/// over plain HTTP.
#[tokio::test]
async fn the_origin_of_a_page_decides_whether_it_can_write() {
    let origins = Arc::new(vec!["https://kv.example.org".to_owned()]);
    let node = FakeNode::start_with(|handle| handle.http_origins = origins).await;
    for (headers, status) in [
        ("origin: http://n\r\n", 200),
        ("origin: https://kv.example.org\r\n", 200),
        ("origin: https://kv.example.org\r\nsec-fetch-site: cross-site\r\n", 200),
        ("origin: http://elsewhere.example\r\nsec-fetch-site: same-origin\r\n", 200),
        ("origin: http://n:81\r\n", 403),
        ("origin: http://n:81\r\nsec-fetch-site: same-site\r\n", 403),
        ("sec-fetch-site: same-site\r\n", 403),
        ("origin: http://evil.example\r\n", 403),
        ("origin: null\r\n", 403),
    ] {
        for (method, path) in [("POST", SET), ("PUT", "/v1/keyspaces/default/keys/a")] {
            assert_eq!(ask_with(&node, method, path, headers, b"").await.status, status, "{method} {headers}");
        }
    }
    assert_eq!(node.seen().len(), 8, "refused requests write nothing");
}

#[tokio::test]
async fn a_browser_writes_with_a_get_only_after_a_confirmation() {
    let origins = Arc::new(vec!["https://kv.example.org".to_owned()]);
    let node = FakeNode::start_with(|handle| handle.http_origins = origins).await;
    for browser in [
        "user-agent: Mozilla/5.0 (X11; Linux x86_64) Gecko/20100101 Firefox/150.0\r\n",
        "sec-fetch-site: none\r\n",
        "sec-fetch-site: same-origin\r\nsec-fetch-dest: image\r\n",
        "sec-purpose: prefetch\r\n",
        "user-agent: a mail program\r\naccept: image/*\r\n",
        "referer: http://n:81/\r\n",
        "origin: https://kv.example.org\r\n",
        "upgrade-insecure-requests: 1\r\n",
    ] {
        let page = ask_with(&node, "GET", SET, browser, b"").await;
        assert_eq!((page.status, &*page.headers["x-frame-options"]), (403, "DENY"), "{browser}");
        assert!(page.text().contains("<form method=\"post\">"), "{}", page.text());
    }
    assert!(node.seen().is_empty());
    let button = "origin: http://n\r\ncontent-type: application/x-www-form-urlencoded\r\n";
    assert_eq!(ask_with(&node, "POST", SET, button, b"").await.text(), "ok\n");
}

#[tokio::test]
async fn only_curl_writes_with_a_get() {
    let node = FakeNode::start().await;
    for agent in ["Slackbot-LinkExpanding 1.0", "facebookexternalhit/1.1", "Microsoft Office/16.0", "libcurl/8", ""] {
        let page = ask_with(&node, "GET", SET, &format!("user-agent: {agent}\r\n"), b"").await;
        assert!(page.error() == (400, "INVALID".into()) && page.text().contains("with POST"), "{agent}");
    }
    let nameless = format!("GET {SET} HTTP/1.1\r\nhost: n\r\nconnection: close\r\n\r\n");
    assert!(raw(node.http, nameless.as_bytes()).await.starts_with(b"HTTP/1.1 400"));
    assert!(node.seen().is_empty());
    for (method, headers) in [("GET", "user-agent: curl/7.29.0\r\n"), ("POST", "user-agent: node\r\n")] {
        assert_eq!(ask_with(&node, method, SET, headers, b"").await.text(), "ok\n");
    }
}

#[tokio::test]
async fn a_head_request_does_not_write() {
    let node = FakeNode::start().await;
    let page = ask(&node, "HEAD", SET).await;
    assert_eq!((page.status, &*page.headers["allow"]), (405, "GET, POST"));
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn under_a_foreign_host_name_only_probes_are_served() {
    let node = FakeNode::start().await;
    for (method, path, _) in operations(&node).await {
        let page = ask_with(&node, &method, &path, "host: evil.example:7402\r\n", b"").await;
        match &*path {
            "/health" | "/ready" => assert_eq!(page.status, 200),
            _ => assert_eq!(page.error(), (403, "UNKNOWN_HOST".into()), "{method} {path}"),
        }
    }
    let guessed = "host: evil.example\r\nauthorization: Bearer guessed\r\n";
    assert_eq!(ask_with(&node, "GET", SET, guessed, b"").await.error(), (403, "UNKNOWN_HOST".into()));
    assert_eq!(ask(&node, "GET", &format!("http://evil.example{SET}")).await.error(), (403, "UNKNOWN_HOST".into()));
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn the_advertised_name_and_those_of_listed_origins_are_served() {
    let node = FakeNode::start_with(|handle| {
        handle.http_origins = Arc::new(vec!["https://kv.example.org".to_owned()]);
        handle.site = Arc::new(Site { advertised: vec!["n1.example.org".to_owned()], ..Site::default() });
    })
    .await;
    for (host, status) in [("kv.example.org", 200), ("n1.example.org:7402", 200), ("n2.example.org:7402", 403)] {
        assert_eq!(ask_with(&node, "GET", SET, &format!("host: {host}\r\n"), b"").await.status, status, "{host}");
    }
}

#[tokio::test]
async fn any_host_name_is_served_with_a_credential_or_where_one_is_required() {
    let host = "host: kv.example.org\r\n";
    let with_token = format!("{host}authorization: Bearer {}\r\n", root());
    assert_eq!(ask_with(&FakeNode::start().await, "GET", SET, &with_token, b"").await.status, 200);
    let guarded = Guarded::start().await;
    assert_eq!(ask_with(&guarded.node, "GET", "/ui/main.js", host, b"").await.status, 200);
    assert_eq!(ask_with(&guarded.node, "GET", SET, host, b"").await.status, 401);
}
