//! Tests that a node refuses the headers, parameters and fields that it can't honour.

use super::access::{Guarded, root, with_token};
use super::fake::{FakeNode, key};
use super::http::{ask, ask_with};
use super::openapi::operations;
use mks_proto::v1::access_client::AccessClient;
use mks_proto::v1::backup_client::BackupClient;
use mks_proto::v1::change_access_request::Change;
use mks_proto::v1::{self, WriteOptions};

const KEY: &str = "/v1/keyspaces/default/keys/k";

async fn assert_refused(node: &FakeNode, method: &str, path: &str, headers: &str, cause: &str) {
    let page = ask_with(node, method, path, headers, b"").await;
    assert!(page.status == 400 && page.text().contains(cause), "{method} {path} {headers}: {}", page.text());
}

#[tokio::test]
async fn every_route_of_the_api_refuses_what_it_would_ignore() {
    let node = FakeNode::start().await;
    for (method, path, _) in operations(&node).await {
        if !["/v1/", "/get", "/set"].iter().any(|start| path.starts_with(start)) {
            assert!(ask(&node, &method, &format!("{path}?probe=1")).await.status < 400, "{path}");
            continue;
        }
        // A report without options can't be misread, and monitors add parameters to bypass caches.
        let is_report =
            method == "GET" && ["/v1/admin", "/v1/account", "/v1/regions"].iter().any(|start| path.starts_with(start));
        if !is_report {
            assert_refused(&node, &method, &format!("{path}?roles=reader"), "", "roles").await;
        }
        for (headers, cause) in [
            ("mks-ttl-ms: 5\r\n", "query parameters"),
            ("mks-context: AA\r\nmks-context: AQ\r\n", "several values"),
            ("mks-session: new\r\nmks-session: AA\r\n", "several values"),
            ("x-http-method-override: TRACE\r\n", "that method"),
        ] {
            assert_refused(&node, &method, &path, headers, cause).await;
        }
        if method != "GET" {
            assert_refused(&node, &method, &path, "if-match: *\r\n", "linearizable").await;
            assert_refused(&node, &method, &path, "mks-expires-ms: 5\r\n", "expires_ms").await;
        }
    }
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn an_empty_or_incomplete_option_is_not_a_default() {
    let node = FakeNode::start().await;
    for (method, path, cause) in [
        ("PUT", "keyspaces/default/keys/k?sloppy=", "true or false"),
        ("GET", "keyspaces/default/range/k?reverse=", "true or false"),
        ("DELETE", "keyspaces/default/keys/k?retried=true", "request_id"),
        ("DELETE", "keyspaces//range/k?all=true", "keyspace in the path is empty"),
        ("GET", "admin/ring?keyspace=carts", "needs key"),
        ("GET", "admin/ring?keyspace=&key=k", "is empty"),
    ] {
        assert_refused(&node, method, &format!("/v1/{path}"), "", cause).await;
    }
    assert_refused(&node, "POST", "/v1/keyspaces/default/apply/k", "idempotency-key: 1\r\n", "request_id").await;
    assert_refused(&node, "GET", "/v1/keyspaces/default/watch?token=AAAA", "last-event-id: \r\n", "BAD_TOKEN").await;
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn what_libraries_and_proxies_add_still_passes() {
    let node = FakeNode::start().await;
    let headers = "mks-session: new\r\nmks-session: new\r\nmks-written: 7\r\nx-request-id: 1\r\nidempotency-key: 1\r\n";
    let path = format!("{KEY}?sloppy&request_id={:032}", 1);
    assert_eq!(ask_with(&node, "PUT", &path, headers, b"whole").await.status, 200);
    assert!(node.seen()[0].sloppy);
    let headers = "range: bytes=0-1\r\nif-modified-since: Fri, 01 Jan 2100 00:00:00 GMT\r\n";
    let read = ask_with(&node, "GET", KEY, headers, b"").await;
    assert_eq!((read.status, read.text(), &*read.headers["accept-ranges"]), (200, "whole", "none"));
    assert_eq!(ask(&node, "GET", "/v1/admin/members?t=1767225600").await.status, 200);
    assert_eq!(ask_with(&node, "PUT", KEY, "idempotency-key: 1\r\n", b"v").await.status, 200);
}

#[tokio::test]
async fn a_grpc_retry_needs_its_request_id() {
    let node = FakeNode::start().await;
    let options = Some(WriteOptions { retried: true, ..WriteOptions::default() });
    let apply = v1::ApplyRequest { key: key("k"), operation: "add".into(), options: options.clone() };
    let put = v1::PutRequest { key: key("k"), value: "v".into(), options };
    let mut kv = node.kv().await;
    for status in [kv.apply(apply).await.unwrap_err(), kv.put(put).await.unwrap_err()] {
        assert!(status.message().contains("without request_id"), "{status}");
    }
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn no_field_of_an_operator_loses_against_another() {
    let guarded = Guarded::start().await;
    let mut backup = BackupClient::new(guarded.node.channel().await);
    let mut access = AccessClient::new(guarded.node.channel().await);
    let options = Some(v1::BackupOptions { keep_daily: 7, ..Default::default() });
    let schedule = v1::ScheduleRequest { target: "nightly".into(), timing: None, options };
    let end = v1::EndRestoreRequest { early: true, aborted: true, ..Default::default() };
    let roles = vec!["admin".to_owned()];
    let user =
        v1::UserSettings { name: "ada".into(), add_roles: roles.clone(), remove_roles: roles, ..Default::default() };
    let change = v1::ChangeAccessRequest { change: Some(Change::AddUser(user)) };
    for (status, cause) in [
        (backup.schedule(with_token(&root(), schedule)).await.unwrap_err(), "without `timing`"),
        (backup.end_restore(with_token(&root(), end)).await.unwrap_err(), "two requests"),
        (access.change(with_token(&root(), change)).await.unwrap_err(), "both added and removed"),
    ] {
        assert!(status.message().contains(cause), "{status}");
    }
}
