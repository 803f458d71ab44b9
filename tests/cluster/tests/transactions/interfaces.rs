//! `mks txn` and `POST /v1/transaction` take the same items, and give the same results and errors.

use super::prepare;
use crate::linearizable::KEYSPACE;
use mks_client::request_id;
use mks_tests_cluster::{Cluster, curl, mks_binary, mks_json, run};
use serde_json::{Value, json};
use std::time::Duration;

/// Sends a transaction with an optional request id. Returns the HTTP status or the exit code, and the JSON.
type Send = fn(&Cluster, &Value, Option<&str>) -> (i32, Value);

fn over_http(cluster: &Cluster, items: &Value, id: Option<&str>) -> (i32, Value) {
    let id = id.map(|id| format!("&request_id={id}")).unwrap_or_default();
    let url = cluster.node(2).url(&format!("/v1/transaction?keyspace={KEYSPACE}{id}"));
    let output = curl(&["--data-binary", &items.to_string(), &url]);
    (output.status, serde_json::from_slice(&output.stdout).unwrap())
}

fn by_command(cluster: &Cluster, items: &Value, id: Option<&str>) -> (i32, Value) {
    let addresses = cluster.addresses();
    let mut arguments = vec!["--addr", &addresses, "--json", "txn", "--keyspace", KEYSPACE];
    arguments.extend(id.into_iter().flat_map(|id| ["--request-id", id]));
    let lines: Vec<String> = items.as_array().unwrap().iter().map(Value::to_string).collect();
    let output = run(mks_binary(), &arguments, lines.join("\r\n").as_bytes());
    let json = serde_json::from_slice(&output.stdout).or_else(|_| serde_json::from_str(&output.stderr));
    (output.status, json.unwrap_or_else(|error| panic!("{error}: {output:?}")))
}

fn id_text(id: &[u8]) -> String {
    format!("{:032x}", u128::from_be_bytes(id.try_into().unwrap()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_checkout_over_http_and_by_command_takes_effect_once_or_not_at_all() {
    let cluster = Cluster::of(3);
    drop(mks_json(&cluster.addresses(), &["keyspace", "create", "shelves", "--datatype", "stock"]));
    prepare(&cluster, None).await;
    let interfaces: [(&str, Send, [i32; 2]); 2] = [("http", over_http, [200, 412]), ("command", by_command, [0, 6])];
    for (name, send, [done, condition_failed]) in interfaces {
        let results = |items: Value, id| {
            let (status, mut answer) = send(&cluster, &items, id);
            assert_eq!((status, &answer["committed"]), (done, &json!(true)), "{name}: {answer}");
            answer["results"].take()
        };
        let refusal = |items: Value| {
            let (status, mut answer) = send(&cluster, &items, None);
            (status == condition_failed, answer["error"]["reason"].take(), answer["error"]["item"].take())
        };
        let order = |number: u8| json!({ "put": name, "sort": number.to_string(), "value": "2", "if_absent": true });
        let shelf = |operation| json!({ "apply": name, "keyspace": "shelves", "operation": operation });
        results(json!([shelf("add 3")]), None);

        let id = id_text(&request_id());
        let bought = results(json!([order(1), shelf("take 2")]), Some(&id));
        assert_eq!(bought[1]["reply"], "1");
        assert_eq!(results(json!([order(1), shelf("take 2")]), Some(&id)), Value::Null, "a retry");
        assert_eq!(refusal(json!([order(2), shelf("take 2")])), (false, json!("OPERATION_REFUSED"), json!(1)));
        assert_eq!(refusal(json!([shelf("take 1"), order(1)])), (true, json!("CONDITION_FAILED"), json!(1)));
        let elsewhere = json!({ "put": name, "keyspace": "default", "value": "" });
        assert_eq!(refusal(json!([order(2), elsewhere])).2, 1);
        assert_eq!(refusal((0..=100).map(order).collect()).1, "TOO_LARGE");

        let stock = json!({ "get": name, "keyspace": "shelves", "question": "" });
        let read = results(json!([{ "get": name, "sort": "1" }, { "get": name, "sort": "2" }, stock]), None);
        assert_eq!(read[0], json!({ "revision": bought[0]["revision"], "value": "2" }));
        assert_eq!((&read[1], &read[2]["answer"]), (&json!({ "absent": true }), &json!("1")));

        let made = request_id();
        let (id, made_ms) = (id_text(&made), u64::from_be_bytes(made[..8].try_into().unwrap()) >> 16);
        let held = json!([order(3), { "put": name, "sort": "hold", "value": "", "expires_ms": made_ms + 1 }]);
        std::thread::sleep(Duration::from_millis(2));
        assert_eq!(refusal(held.clone()).1, "INVALID");
        assert!(results(held.clone(), Some(&id)).is_array(), "the item had not expired when the request began");
        assert_eq!(results(held, Some(&id)), Value::Null, "a retry");
    }
}
