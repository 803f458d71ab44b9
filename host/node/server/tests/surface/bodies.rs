//! Tests that the body of an HTTP request is used as its headers describe it, or refused.

use super::fake::FakeNode;
use super::http::{ask, ask_with};
use mks_logic::model::id::KeyspaceId;
use mks_logic::port::Role;
use mks_logic::protocol::operation::Operation;

const KEY: &str = "/v1/keyspaces/default/keys/k";
const FORM: &str = "content-type: Application/x-www-form-urlencoded\r\n";

#[tokio::test]
async fn every_route_checks_the_headers_of_its_body() {
    let node = FakeNode::start().await;
    for (method, path, operation) in super::openapi::operations(&node).await {
        if operation.get("requestBody").is_none() {
            continue;
        }
        for (header, status, cause) in [
            ("content-encoding: gzip", 415, "uncompressed"),
            ("content-encoding: identity\r\ncontent-encoding: identity, BR", 415, "uncompressed"),
            ("content-type: Multipart/Form-Data; boundary=x", 415, "--data-binary"),
            ("content-range: bytes 0-0/2", 400, "whole value"),
            ("content-md5: AAAA", 400, "does not match"),
            ("content-digest: crc32c=:AAAA:", 400, "sha-256"),
            ("content-digest: ", 400, "sha-256"),
            ("trailer: Content-Digest", 400, "as a header"),
        ] {
            let page = ask_with(&node, &method, &path, &format!("{header}\r\n"), b"v").await;
            assert!(page.status == status && page.text().contains(cause), "{path} {header}: {}", page.text());
        }
    }
    let coded = ask_with(&node, "PUT", KEY, "transfer-encoding: gzip, chunked\r\n", b"1\r\nv\r\n0\r\n\r\n").await;
    assert_eq!(coded.error(), (415, "UNSUPPORTED_BODY".into()));
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn a_value_is_stored_only_if_its_digests_match() {
    let node = FakeNode::start().await;
    for header in [
        "content-md5: 7L24gq6GWgfYdhFDf9oHcg==",
        "content-md5: ecbdb882ae865a07d87611437fda0772",
        "digest: SHA=z12/DsV9/12lbYbEWzvdEYSaBlo=",
        "content-digest: crc32c=:AAAA:, sha-256=:iCXnZTD4f/XHN7MlTGk2vAqQu6OhCpG7unOSaCCNN4o=:",
        "repr-digest: sha-512=:dYaio9oEucJhCQbpNtA2XqpgGtjN8m0wUBr6Kiej1CqwAjkStIj0CNRXvZWOuyQUDCugKc6TqXAtkZem4wwzHQ==:",
    ] {
        let header = format!("{header}\r\n");
        assert_eq!(ask_with(&node, "PUT", KEY, &header, b"milk").await.status, 200, "{header}");
        assert_eq!(ask_with(&node, "PUT", KEY, &header, b"silk").await.status, 400, "{header}");
        assert_eq!(ask_with(&node, "PUT", KEY, &format!("{header}digest: md5=AAAA\r\n"), b"milk").await.status, 400);
    }
    assert_eq!(node.seen().len(), 5);
}

#[tokio::test]
async fn another_charset_is_refused_only_where_it_changes_the_text() {
    let node = FakeNode::start().await;
    let latin = "content-type: application/x-www-form-urlencoded; Charset=\"ISO-8859-1\"\r\n";
    for (method, path, body, status) in [
        ("PUT", KEY, &b"caf\xe9"[..], 200),
        ("POST", "/set?key=k", b"cafe", 200),
        ("POST", "/set?key=k", b"caf\xe9", 415),
        ("POST", "/set", b"key=k&value=caf%E9", 415),
        ("POST", "/v1/keyspaces/default/get", b"[\"cafe\"]", 200),
        ("POST", "/v1/keyspaces/default/get", b"[\"caf\xc3\xa9\"]", 415),
    ] {
        assert_eq!(ask_with(&node, method, path, latin, body).await.status, status, "{path} {body:?}");
    }
    assert_eq!(ask_with(&node, "PUT", KEY, "content-encoding: UTF-8\r\n", b"v").await.status, 200);
}

#[tokio::test]
async fn a_body_that_would_be_ignored_or_misread_is_refused() {
    let node = FakeNode::start().await;
    for (method, path, body, cause) in [
        ("DELETE", KEY, "sort=a", "takes no body"),
        ("DELETE", "/v1/keyspaces/default/range/k?all=true", r#"{"prefix": "2026-05-01"}"#, "takes no body"),
        ("GET", KEY, "r=3", "takes no body"),
        ("POST", "/set?key=k&value=1", "2", "takes no body"),
        ("POST", "/set?key=k", "value=2", "seems to be a form"),
        ("POST", "/v1/login", r#"{"user": "a", "password": "b", "roles": ["reader"]}"#, "must be like"),
    ] {
        let page = ask_with(&node, method, path, FORM, body.as_bytes()).await;
        assert!(page.status == 400 && page.text().contains(cause), "{method} {path}: {}", page.text());
    }
    assert!(node.seen().is_empty());
    assert_eq!(ask_with(&node, "DELETE", KEY, "", b"{}").await.status, 200);
    for (headers, value) in [(FORM, "value"), ("content-type: text/plain\r\n", "value=2")] {
        ask_with(&node, "POST", "/set?key=k", headers, value.as_bytes()).await;
        assert_eq!(ask(&node, "GET", KEY).await.text(), value);
    }
}

#[tokio::test]
async fn only_an_operation_on_a_number_loses_its_final_line_break() {
    let node = FakeNode::start().await;
    for (data_type, body, expected) in [
        ("pn-counter", "add 3\n", "add 3"),
        ("pn-counter", "add 3\r\n", "add 3"),
        ("uploaded@1.0.0", "add 3\n", "add 3\n"),
    ] {
        node.log.edit(|state| {
            let keyspace = state.keyspaces.get_mut(&KeyspaceId(1)).unwrap();
            keyspace.role = Role::DataType;
            keyspace.resolver = data_type.into();
        });
        let page = ask_with(&node, "POST", "/v1/keyspaces/default/apply/k", FORM, body.as_bytes()).await;
        assert_eq!(page.status, 200, "{body:?}");
        let seen = node.seen().pop().unwrap().operation;
        assert!(matches!(&seen, Operation::Apply { operation, .. } if operation == expected), "{seen:?}");
    }
}
