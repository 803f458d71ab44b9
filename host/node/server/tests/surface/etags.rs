//! Tests conditional requests over HTTP.

use super::access::Guarded;
use super::conditions::start;
use super::fake::FakeNode;
use super::http::{Page, ask, ask_with};
use super::registers::{FIRST, add_keyspaces};
use mks_logic::model::time::Hlc;
use mks_logic::protocol::operation::Condition;
use mks_runtime::observe::metrics::Surface;
use serde_json::{Value, json};

const KEY: &str = "/v1/keyspaces/names/keys/k";

async fn send(node: &FakeNode, method: &str, header: &str, body: &[u8]) -> Page {
    ask_with(node, method, KEY, &format!("{header}\r\n"), body).await
}

fn etag(revision: u64) -> String {
    format!("\"{revision}\"")
}

#[tokio::test]
async fn an_etag_guards_the_next_write_and_412_has_the_current_version() {
    let node = start().await;
    let absent = send(&node, "PUT", "if-match: *", b"one").await;
    assert_eq!(absent.error(), (412, "CONDITION_FAILED".into()));
    assert!(absent.json()["error"].get("current") == Some(&Value::Null) && !absent.headers.contains_key("etag"));
    let created = send(&node, "PUT", "if-none-match: *", b"one").await;
    assert_eq!((&created.headers["etag"], &created.json()["revision"]), (&etag(FIRST), &json!(FIRST.to_string())));
    let read = ask(&node, "GET", KEY).await;
    assert_eq!((&read.headers["etag"], &*read.headers["cache-control"]), (&etag(FIRST), "no-cache"));
    let lost = send(&node, "PUT", "if-none-match: *", b"other").await;
    assert_eq!((lost.status, &lost.headers["etag"]), (412, &etag(FIRST)));
    let error = &lost.json()["error"];
    assert_eq!((&error["current"]["value"], &error["value_omitted"]), (&json!("one"), &json!(false)));
    let first = format!("if-match: {}", etag(FIRST));
    assert_eq!(send(&node, "PUT", &first, b"\xff").await.status, 200);
    let current = &send(&node, "DELETE", &first, b"").await.json()["error"]["current"];
    assert_eq!((&current["value_base64"], &current["revision"]), (&json!("/w=="), &json!((FIRST + 1).to_string())));
    for show in ["values", "keys"] {
        let page = ask(&node, "GET", &format!("/v1/keyspaces/names/range/k?show={show}")).await.json();
        assert_eq!(page["items"][0]["revision"], current["revision"], "{show}");
    }
    assert_eq!(send(&node, "DELETE", "if-match: *", b"").await.headers["etag"], etag(FIRST + 2));
    assert_eq!(node.handle.metrics.malformed_count(Surface::Http), 0, "a failed condition is a normal result");
}

#[tokio::test]
async fn a_tag_works_as_people_and_proxies_write_it() {
    let node = start().await;
    for tag in ["\"7\"", "7", "W/\"7\"", "  \"7\" ,"] {
        assert_eq!(send(&node, "PUT", &format!("If-Match: {tag}"), b"v").await.status, 412, "{tag}");
        assert_eq!(node.seen().pop().unwrap().condition, Some(Condition::Revision(Hlc(7))), "{tag}");
    }
}

#[tokio::test]
async fn a_condition_that_a_write_cannot_have_is_refused_with_its_cause() {
    let node = start().await;
    for (header, cause) in [
        ("if-match: \"1\" \"2\"", "not a revision"),
        ("if-match: ", "is empty"),
        ("if-match: \"\"", "not a revision"),
        ("if-match: \"*\"", "without quotes"),
        ("if-match: +7", "not a revision"),
        ("if-match: \"7", "not a revision"),
        ("if-match: \u{e9}", "not a revision"),
        ("if-match: 18446744073709551616", "not a revision"),
        ("if-match: 0", "If-None-Match: *"),
        ("if-none-match: \"*\"", "without quotes"),
        ("if-none-match: ", "is empty"),
        ("if-unmodified-since: 0", "use If-Match"),
    ] {
        for method in ["PUT", "DELETE"] {
            let page = send(&node, method, header, b"").await;
            assert!(
                page.error() == (400, "INVALID".into()) && page.text().contains(cause),
                "{header}: {}",
                page.text()
            );
        }
    }
    for (method, path, remedy) in [
        ("PUT", "/v1/keyspaces/default/keys/k", "mks keyspace create NAME --linearizable"),
        ("DELETE", "/v1/keyspaces/names/range/k?all=true", "/v1/keyspaces/KEYSPACE/keys/KEY"),
        ("POST", "/set?key=k&value=v", "/v1/keyspaces/KEYSPACE/keys/KEY"),
        ("GET", "/set?key=k&value=v", "/v1/keyspaces/KEYSPACE/keys/KEY"),
    ] {
        let page = ask_with(&node, method, path, "if-match: *\r\n", b"").await;
        assert!(page.status == 400 && page.text().contains(remedy), "{path}: {}", page.text());
    }
    let page = ask_with(&node, "PUT", &format!("{KEY}?request_id={:032}", 1), "if-match: 7, 8\r\n", b"").await;
    assert!(page.status == 400 && page.text().contains("takes one condition"), "{}", page.text());
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn a_write_takes_every_condition_of_the_standard() {
    let node = start().await;
    // NOW stands for the current revision. The statuses are for a key with a value, and for an absent key.
    for (header, if_present, if_absent) in [
        ("if-match: \"7\", \"NOW\"", 200, 412),
        ("if-match: \"7\"\r\nif-match: \"NOW\"", 200, 412),
        ("if-match: \"7\", \"8\"", 412, 412),
        ("if-match: \"of-a-proxy\", \"NOW\"", 200, 412),
        ("if-match: \"of-a-proxy\"", 412, 412),
        ("if-match: \"a,NOW,b\"", 412, 412),
        ("if-none-match: \"7\"", 200, 200),
        ("if-none-match: \"7\", W/\"NOW\"", 412, 200),
        ("if-match: *\r\nif-none-match: \"7\"", 200, 412),
        ("if-match: *\r\nif-none-match: *", 412, 412),
        ("if-match: \"NOW\"\r\nif-unmodified-since: Thu, 01 Jan 1970 00:00:00 GMT", 200, 412),
    ] {
        for method in ["PUT", "DELETE"] {
            for (setup, status) in [("PUT", if_present), ("DELETE", if_absent)] {
                let written = ask(&node, setup, KEY).await.json();
                let header = header.replace("NOW", written["revision"].as_str().unwrap());
                let before = node.seen().len();
                assert_eq!(send(&node, method, &header, b"").await.status, status, "{method} after {setup}: {header}");
                assert!(node.seen()[before..].iter().all(|attempt| attempt.condition.is_some()), "{header}");
            }
        }
    }
}

#[tokio::test]
async fn a_read_with_a_matching_tag_gets_304() {
    let node = start().await;
    assert_eq!(send(&node, "GET", "if-none-match: *", b"").await.status, 404);
    ask_with(&node, "PUT", KEY, "", b"value").await;
    let tag = etag(FIRST);
    for (header, status) in [
        (format!("if-none-match: {tag}"), 304),
        (format!("if-none-match: \"of-a-cache\", W/{tag}"), 304),
        ("if-none-match: *".into(), 304),
        ("if-none-match: \"7\", nonsense".into(), 200),
        (format!("if-match: \"7\", {tag}"), 200),
        ("if-match: \"7\"".into(), 412),
    ] {
        let page = send(&node, "GET", &header, b"").await;
        assert_eq!((page.status, &page.headers["etag"]), (status, &tag), "{header}");
        assert_eq!(page.body.is_empty(), status == 304, "{header}");
    }
}

#[tokio::test]
async fn only_a_star_matches_a_response_without_a_tag() {
    let node = start().await;
    let written = ask_with(&node, "PUT", "/v1/keyspaces/default/keys/k", "", b"v").await;
    for path in ["default/keys/k", "names/range/k", "default/view/k?question=q", "default/scan"] {
        for (header, status) in
            [("if-match: 1", 412), ("if-match: *", 200), ("if-none-match: 0", 200), ("if-none-match: *", 304)]
        {
            let read = ask_with(&node, "GET", &format!("/v1/keyspaces/{path}"), &format!("{header}\r\n"), b"").await;
            assert_eq!((read.status, read.headers.get("etag")), (status, None), "{path} {header}");
        }
    }
    assert!(!written.headers.contains_key("etag") && written.json().get("revision").is_none());
}

#[tokio::test]
async fn a_retry_is_marked_and_its_id_may_be_a_uuid() {
    let node = start().await;
    for method in ["PUT", "DELETE"] {
        ask(&node, method, &format!("{KEY}?retried=true&request_id=019b5a3c-7e10-7abc-8def-0123456789ab")).await;
        let seen = node.seen().pop().unwrap();
        assert_eq!((seen.retried, seen.request_id), (true, Some(0x019b_5a3c_7e10_7abc_8def_0123_4567_89ab)));
    }
    assert_eq!(ask(&node, "PUT", &format!("{KEY}?request_id=019b5a3c-7e10-7abc-8def-0123456789-b")).await.status, 400);
}

#[tokio::test]
async fn a_412_has_no_value_for_a_user_who_may_only_write() {
    let guarded = Guarded::start().await;
    add_keyspaces(&guarded.node);
    let headers = format!("authorization: Bearer {}\r\nif-none-match: *", guarded.user("ada", "write:*").await);
    assert_eq!(send(&guarded.node, "PUT", &headers, b"secret").await.status, 200);
    let page = send(&guarded.node, "PUT", &headers, b"other").await;
    let error = &page.json()["error"];
    assert_eq!((page.status, &page.headers["etag"], &error["value_omitted"]), (412, &etag(FIRST), &json!(true)));
    assert!(error["current"].get("value").is_none() && !page.text().contains("secret"), "{error}");
}
