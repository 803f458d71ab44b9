//! Tests of gets of several keys, and of the HTTP routes for batches and data types.

use super::access::{Guarded, reason, with_token};
use super::fake::{CARTS, FakeNode, key};
use super::http::{Page, ask, ask_with};
use mks_logic::protocol::operation::Operation;
use mks_proto::v1::change_access_request::Change;
use mks_proto::v1::get_result::Result as Got;
use mks_proto::v1::{GetManyRequest, GetRequest, GetResult, Key, PutRequest, ReadOptions, UserSettings};
use serde_json::json;

fn get_many<const N: usize>(names: [&'static str; N]) -> GetManyRequest {
    GetManyRequest { keys: names.into_iter().flat_map(key).collect(), options: None }
}

fn outcome(result: &GetResult) -> String {
    match result.result.as_ref().unwrap() {
        Got::Found(found) => found.version.as_ref().map_or("absent".into(), |version| version.value.len().to_string()),
        Got::Error(detail) => detail.reason.clone(),
    }
}

async fn post(node: &FakeNode, path: &str, body: &str) -> Page {
    ask_with(node, "POST", &format!("/v1/keyspaces/{path}"), "", body.as_bytes()).await
}

#[tokio::test]
async fn each_key_of_a_get_has_its_own_result_and_enters_the_session() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    kv.put(PutRequest { key: key("a"), value: "one".into(), options: None }).await.unwrap();
    let session = |session| Some(ReadOptions { session, ..ReadOptions::default() });
    let request = GetManyRequest { options: session(mks_proto::NEW_SESSION.into()), ..get_many(["timeout", "a", "b"]) };
    let got = kv.get_many(request).await.unwrap().into_inner();
    assert_eq!(got.results.iter().map(outcome).collect::<Vec<_>>(), ["TIMEOUT", "3", "absent"]);
    kv.get(GetRequest { key: key("a"), options: session(got.session) }).await.unwrap();
    let last = node.seen().pop().unwrap();
    assert!(last.session.unwrap().latest(last.operation.key().unwrap()).is_some());
}

#[tokio::test]
async fn a_get_ends_before_a_refused_key_unless_its_first_key_is_refused_alone() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    for (names, expected) in
        [(["a", "busy", "b"], &["absent"][..]), (["busy", "a", "busy"], &["BUSY", "absent", "BUSY"])]
    {
        let results = kv.get_many(get_many(names)).await.unwrap().into_inner().results;
        assert_eq!(results.iter().map(outcome).collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn a_get_with_an_invalid_key_reads_nothing() {
    let node = FakeNode::start().await;
    let too_many = GetManyRequest { keys: vec![key("a").unwrap(); 1_001], options: None };
    for (request, word, piece) in [
        (get_many([]), "INVALID", "no keys"),
        (get_many(["a", ""]), "INVALID", "key 1"),
        (too_many, "TOO_LARGE", "1000"),
    ] {
        let status = node.kv().await.get_many(request).await.unwrap_err();
        assert!(reason(&status) == word && status.message().contains(piece), "{status}");
    }
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn a_get_of_large_values_stops_when_the_response_is_full() {
    let node = FakeNode::start().await;
    let mut kv = node.kv().await;
    for (name, bytes, expected) in [("small", 10, 1_000), ("medium", 100_000, 31), ("large", 3_500_000, 1)] {
        kv.put(PutRequest { key: key(name), value: vec![0; bytes].into(), options: None }).await.unwrap();
        let before = node.seen().len();
        let request = GetManyRequest { keys: vec![key(name).unwrap(); 1_000], options: None };
        assert_eq!(kv.get_many(request).await.unwrap().into_inner().results.len(), expected, "{name}");
        assert_eq!(node.seen().len() - before, expected.max(16), "only the first wave reads more than fits");
    }
}

#[tokio::test]
async fn the_keys_of_a_get_pass_rights_and_rate_limits_together() {
    let guarded = Guarded::start().await;
    let token = guarded.user("ada", "read:default").await;
    let limited = UserSettings { name: "ada".into(), operations_per_second: Some(1), ..UserSettings::default() };
    guarded.change(Change::AlterUser(limited)).await;
    let mut kv = guarded.node.kv().await;
    let mut mixed = get_many(["a"]);
    mixed.keys.push(Key { keyspace: CARTS.into(), ..key("b").unwrap() });
    assert_eq!(reason(&kv.get_many(with_token(&token, mixed)).await.unwrap_err()), "FORBIDDEN");
    let many = || with_token(&token, GetManyRequest { keys: vec![key("a").unwrap(); 500], options: None });
    assert_eq!(kv.get_many(many()).await.unwrap().into_inner().results.len(), 500);
    assert_eq!(reason(&kv.get_many(many()).await.unwrap_err()), "RATE_LIMITED");
}

#[tokio::test]
async fn http_writes_a_batch_and_reads_its_keys() {
    let node = FakeNode::start().await;
    let items = r#"{"put": "a", "value": "1"}
        {"put_base64": "/w==", "sort": "s", "value_base64": "/g=="}
        {"delete": "timeout"}"#;
    let written = post(&node, "default/batch?w=3", items).await.json();
    assert_eq!(
        (&written["failed"], &written["results"][0]),
        (&json!(1), &json!({"written": "1", "acks": 2, "hints": 0}))
    );
    let error = &written["results"][2]["error"];
    assert_eq!([&error["code"], &error["reason"], &error["needed"]], [&json!(504), &json!("TIMEOUT"), &json!(2)]);
    assert_eq!(node.seen()[0].quorum, Some(3));
    let got = post(&node, "default/get", r#"["a", {"key_base64": "/w==", "sort": "s"}, "b", "lost"]"#).await.json();
    let expected = [
        json!({"key": "a", "value": "1", "written": "7"}),
        json!({"key_base64": "/w==", "sort": "s", "value_base64": "/g==", "written": "7"}),
        json!({"key": "b", "absent": true}),
    ];
    assert_eq!(got["items"].as_array().unwrap()[..3], expected);
    assert_eq!((&got["items"][3]["error"]["reason"], &got["remaining"]), (&json!("QUORUM_LOST"), &json!(0)));
    let context = post(&node, "carts/get", r#"["new"]"#).await.json()["items"][0]["context"].clone();
    let put = json!([{"put": "new", "value": "milk", "context": context}]).to_string();
    assert!(post(&node, "carts/batch", &put).await.json()["results"][0]["context"].is_string());
}

#[tokio::test]
async fn a_malformed_list_is_refused_whole_with_its_position() {
    let node = FakeNode::start().await;
    let too_many = "{}".repeat(1_001);
    for (route, body, status, piece) in [
        ("batch", "", 400, "the batch is empty"),
        ("batch", "put a 1", 400, "neither a JSON array nor JSON lines"),
        ("batch", r#"[{"delete": "a"}, {"put": "b"}]"#, 400, "item 1: a put needs"),
        ("batch", r#"[{"delete": "a", "if_present": true}]"#, 400, "linearizable"),
        ("batch", &too_many, 413, "1001 items"),
        ("get", r#"["a", 7]"#, 400, "key 1: invalid type"),
        ("get", r#"{"keys": ["a"]}"#, 400, "unknown field `keys`"),
    ] {
        let page = post(&node, &format!("default/{route}"), body).await;
        assert!(page.status == status && page.text().contains(piece), "{body}: {}", page.text());
    }
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn http_applies_operations_and_asks_questions() {
    let node = FakeNode::start().await;
    let id = "0193f6a0-0000-7000-8000-000000000001";
    let applied = post(&node, &format!("default/apply/a%2Fb?sort=s&request_id={id}&retried=true"), "add 3").await;
    assert_eq!(applied.json(), json!({"written": "1", "acks": 2, "hints": 0, "reply": "done"}));
    let request = node.seen().pop().unwrap();
    let Operation::Apply { key, operation } = &request.operation else { panic!("{request:?}") };
    assert_eq!([&key.partition_key, &key.sort_key, operation], ["a/b", "s", "add 3"]);
    assert!(request.retried && request.request_id.is_some());
    assert_eq!(ask(&node, "GET", "/v1/keyspaces/default/view/a?question=has+milk").await.text(), "has milk");
    assert_eq!(ask(&node, "GET", "/v1/keyspaces/default/view/a").await.error(), (404, "NOT_FOUND".into()));
    assert_eq!(ask_with(&node, "PUT", "/v1/keyspaces/default/state/a", "", b"\xff").await.status, 200);
    let states = ask(&node, "GET", "/v1/keyspaces/default/range/a?show=states").await.json();
    assert_eq!(states["items"][0]["value_base64"], "/w==");
}

#[tokio::test]
async fn pages_of_other_sites_cannot_use_the_routes_that_write() {
    let node = FakeNode::start().await;
    for (method, path) in [
        ("POST", "keyspaces/default/batch"),
        ("POST", "keyspaces/default/apply/a"),
        ("PUT", "keyspaces/default/state/a"),
        ("POST", "account/password"),
        ("POST", "account/tokens"),
        ("DELETE", "account/tokens/1"),
    ] {
        let page = ask_with(&node, method, &format!("/v1/{path}"), "sec-fetch-site: cross-site\r\n", b"").await;
        assert_eq!(page.error(), (403, "CROSS_SITE".into()), "{path}");
    }
}
