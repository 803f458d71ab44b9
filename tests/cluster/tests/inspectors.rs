//! The built-in validator and filter, on every path that a client can take.

use crate::plugin_lifecycle::{ask, done, refusal};
use crate::security::{fails, initialized, start, succeeds, until_prints};
use crate::session::burst;
use mks_client::{if_absent, key, put_if_request, put_request};
use mks_logic::cluster::LEVEL;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Outcome;
use mks_proto::v1::{BatchItem, BatchRequest, Filter, Scope, SessionOperation, WatchRequest, batch_result};
use mks_tests_cluster::{Cluster, Output, TextClient as _, curl, mks_at, mks_slow};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(crate) const SCHEMA: &str = r#"{"required": ["total"], "properties": {"total": {"type": "number", "minimum": 0}}}"#;
const VALID: &str = r#"{"total": 1}"#;
const INVALID: &str = r#"{"total": -1}"#;

pub(crate) async fn wait_latest_level(cluster: &Cluster) {
    let has_it =
        async |cluster: &Cluster| cluster.node(1).client().status().await.unwrap().backups.unwrap().level == LEVEL;
    cluster.eventually("the cluster is at the latest level", has_it).await;
    cluster.wait_same_epoch().await;
}

/// Runs a command through node 1. It may have to wait until the nodes have compiled a plugin.
fn ask_slowly(cluster: &Cluster, arguments: &[&str]) -> Output {
    mks_slow(&[&["--addr", &cluster.node(1).client_address().to_string(), "--json"], arguments].concat())
}

/// The values of the JSON lines of a list or an export, by their keys.
fn values(output: &Output) -> BTreeMap<String, Value> {
    assert_eq!(output.status, 0, "{output:?}");
    let lines = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().map(Result::unwrap);
    let item =
        |line: Value| Some((line["key"].as_str()?.to_owned(), serde_json::from_str(line["value"].as_str()?).ok()?));
    lines.filter_map(item).collect()
}

async fn assert_all_paths_refuse(cluster: &Cluster, id: u64) {
    let client = cluster.node(id).client();
    let put = || put_request(key("orders", "bad"), INVALID);
    let error = client.put(put()).await.unwrap_err();
    let text = error.to_string();
    assert!(error.reason() == "VALUE_REFUSED" && text.contains("/total") && text.contains("minimum"), "{text}");
    let conditional = client.put_if(put_if_request(key("strict", "bad"), INVALID, if_absent())).await;
    assert_eq!(conditional.unwrap_err().reason(), "VALUE_REFUSED");

    let item = |(name, value): (&'static str, &'static str)| BatchItem {
        key: Some(key("orders", name)),
        value: Some(value.into()),
        ..BatchItem::default()
    };
    let items = [("bad", INVALID), ("good", VALID), ("bad", "no JSON")].map(item).into();
    let results = client.batch(BatchRequest { items, options: None }).await.unwrap().results;
    let is_refused =
        |result| matches!(result, Some(batch_result::Result::Error(error)) if error.reason == "VALUE_REFUSED");
    assert_eq!(results.into_iter().map(|one| is_refused(one.result)).collect::<Vec<_>>(), [true, false, true]);

    let results = burst(&client, vec![SessionOperation { id: 1, operation: Some(Operation::Put(put())) }]).await;
    assert!(matches!(&results[&1], Outcome::Error(error) if error.reason == "VALUE_REFUSED"), "{results:?}");

    let url = cluster.node(id).url("/v1/keyspaces/orders/keys/bad");
    assert_eq!(curl(&["-X", "PUT", "--data-binary", INVALID, &url]).status, 422);

    let file = cluster.path("orders.jsonl");
    std::fs::write(&file, format!("{}\n", json!({ "key": "bad", "value": INVALID }))).unwrap();
    let imported = ask(cluster, id, &["import", file.to_str().unwrap(), "-k", "orders"]);
    assert!(imported.status != 0 && (imported.text() + &imported.stderr).contains("/total"), "{imported:?}");

    for keyspace in ["orders", "strict"] {
        assert_eq!(client.get_text_in(keyspace, "bad").await.unwrap(), None);
    }
}

/// `used_rule` has the options for a validator that is installed already.
fn assert_refused_commands_leave_no_plugin(cluster: &Cluster, used_rule: &[&str]) {
    let installed = || done(&ask(cluster, 1, &["plugin", "list"]))["plugins"].as_array().unwrap().len();
    let before = installed();
    let new_rule = ["--validator", "json-schema", "--param", "schema=true"];
    let two_plugins = ["--resolver", "highest-field", "--param", "field=/n", "--validator", "json-schema"];
    for (command, plugins, reason) in [
        (&["alter", "missing"][..], &new_rule[..], "UNKNOWN_KEYSPACE"),
        (&["alter", "missing"], used_rule, "UNKNOWN_KEYSPACE"),
        (&["create", "strict"], &new_rule, "EXISTS"),
        (&["create", "new", "--validator-param", "schema=5"], &two_plugins, "BAD_PLUGIN"),
    ] {
        assert_eq!(refusal(&ask_slowly(cluster, &[&["keyspace"], command, plugins].concat())).0, reason);
        assert_eq!(installed(), before, "{command:?}");
    }
}

/// Imports a table in windows-1252 with a line above its titles, corrects the refused rows, and imports those.
async fn assert_import_collects_refused_rows(cluster: &Cluster) {
    let [file, bad] = ["orders.csv", "bad.csv"].map(|name| cluster.path(name).to_str().unwrap().to_owned());
    let row = |key: &str, value: &str| format!("{key},\"{}\"\n", value.replace('"', "\"\""));
    let refused = row("Müller", INVALID) + &row("twice", INVALID);
    let table = format!("Orders\nkey,value\n{refused}{}", row("twice", VALID));
    std::fs::write(&file, Vec::from_iter(table.chars().map(|letter| letter as u8))).unwrap();
    let command = ["import", "-k", "orders", "--encoding", "windows-1252", "--title-row", "2"];
    let import = |more: &[&str]| done(&ask(cluster, 1, &[&command, more].concat()));

    let summary = import(&[&file, "--skip-bad", &bad]);
    assert_eq!(["written", "bad", "failed"].map(|count| summary[count].as_u64().unwrap()), [1, 2, 0]);
    assert_eq!(summary["bad_lines"][0]["line"], 3);
    assert!(summary["warnings"].to_string().contains("a later line"), "{summary}");
    let collected = std::fs::read_to_string(&bad).unwrap();
    assert_eq!(collected, format!("\u{feff}\nkey,value\n{refused}"));

    std::fs::write(&bad, collected.replace("-1", "1")).unwrap();
    assert_eq!(import(&[&bad])["written"], 2);
    assert_eq!(cluster.node(1).client().get_text_in("orders", "Müller").await.unwrap().as_deref(), Some(VALID));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_validator_refuses_on_every_path_and_strands_no_hint() {
    let mut cluster = Cluster::of(3);
    wait_latest_level(&cluster).await;
    let schema = format!("schema={SCHEMA}");
    let rule = ["--validator", "json-schema", "--param", &schema];
    let strict =
        done(&ask_slowly(&cluster, &[&["keyspace", "create", "strict", "--linearizable"], &rule[..]].concat()));
    let validator = strict["validator"].as_str().unwrap();
    let broken = ["keyspace", "alter", "strict", "--validator", "json-schema", "--param", r#"schema={"type": 5}"#];
    assert_eq!(refusal(&ask_slowly(&cluster, &broken)).0, "BAD_PLUGIN");

    assert_refused_commands_leave_no_plugin(&cluster, &rule);

    // With one copy, two of the nodes must forward a put.
    done(&ask(&cluster, 1, &["keyspace", "create", "orders", "--n", "1", "--validator", validator]));
    for id in 1..=3 {
        assert_all_paths_refuse(&cluster, id).await;
    }
    assert_import_collects_refused_rows(&cluster).await;

    done(&ask(&cluster, 1, &["keyspace", "create", "late"]));
    cluster.node_mut(3).kill();
    cluster.node(1).client().put(put_request(key("late", "hinted"), INVALID)).await.unwrap();
    let unarmed =
        ask_slowly(&cluster, &["keyspace", "alter", "late", "--validator", "json-schema", "--param", "schema=false"]);
    assert!(unarmed.status == 1 && unarmed.stderr.contains("The keyspace was not changed"), "{unarmed:?}");
    done(&ask(&cluster, 1, &["put", "valid", VALID, "-k", "late"]));
    let alter = ["keyspace", "alter", "late", "--validator", validator];
    let unconfirmed = ask(&cluster, 1, &alter);
    assert!(unconfirmed.status == 4 && unconfirmed.stderr.contains("node 3 has not confirmed"), "{unconfirmed:?}");
    cluster.node_mut(3).start();
    cluster.wait_ready();
    assert_eq!(done(&ask(&cluster, 1, &alter))["waits"], json!([]));
    let has_it = async |cluster: &Cluster| ask(cluster, 3, &["get", "hinted", "-k", "late", "--r", "1"]).status == 0;
    cluster.eventually("node 3 has the value from before the rule", has_it).await;

    assert!(validator.contains('+'), "{validator}");
    let mut passing = curl(&[&cluster.node(1).url(&format!("/v1/keyspaces/late/scan?filter={validator}"))]);
    passing.status -= 200;
    assert_eq!(Vec::from_iter(values(&passing).into_keys()), ["valid"]);

    done(&ask(&cluster, 1, &["plugin", "alter", validator, "--quarantine", "a test"]));
    assert_eq!(refusal(&ask(&cluster, 1, &["put", "k", VALID, "-k", "late"])).0, "QUARANTINED");
    assert_eq!(done(&ask(&cluster, 1, &["keyspace", "alter", "late", "--no-validator"]))["validator"], Value::Null);
    done(&ask(&cluster, 2, &["put", "k", INVALID, "-k", "late"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_user_sets_a_validator_without_the_right_observe() {
    let mut cluster = initialized(1);
    start(&mut cluster);
    succeeds(&cluster, "admin role grant author admin:orders write:orders; admin user add ada --role author");
    succeeds(&cluster, "mks cert user secure ada");
    let as_ada = |command: &str| format!("mks --certs secure/ada {command}");
    fails(&cluster, &as_ada("plugin list"), "lacks the right `observe`");
    let install = "admin --json plugin install --base json-schema --param schema=false >installed.json; echo exit-0";
    until_prints(&cluster, install, "exit-0").await;
    let installed: Value = serde_json::from_slice(&std::fs::read(cluster.path("installed.json")).unwrap()).unwrap();
    let version = installed["version"].as_str().unwrap();
    succeeds(&cluster, &as_ada(&format!("keyspace create orders --validator json-schema@{version}")));
    fails(&cluster, &as_ada("put k 1 -k orders"), "VALUE_REFUSED");
    fails(
        &cluster,
        &as_ada("keyspace alter orders --ttl 1h --wait"),
        "Only --wait has failed: the change was accepted",
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_select_the_same_keys_on_every_path_although_an_owner_is_stale() {
    let mut cluster = Cluster::of(3);
    wait_latest_level(&cluster).await;
    let client = cluster.node(1).client();
    let order = |number: u64, is_open: bool| json!({ "state": if is_open { "open" } else { "paid" }, "total": number });
    for number in 0..60 {
        client.put_text(&format!("k{number}"), &order(number, number % 2 == 0).to_string()).await.unwrap();
    }
    client.put_text("text", "no JSON").await.unwrap();
    let argument = r#"{"where": {"/state": "open"}, "fields": ["/total"]}"#;
    let filter = Some(Filter { plugin: String::new(), argument: argument.into() });
    let scope = Scope::Keyspace.into();
    let mut watch = client.watch(WatchRequest { scope, existing: true, filter, ..WatchRequest::default() });
    let mut cache = BTreeMap::new();
    let mut follow_until = async |is_open: fn(u64) -> bool| {
        let open = (0..60).filter(|number| is_open(*number));
        let expected: BTreeMap<_, _> = open.map(|number| (format!("k{number}"), json!({ "total": number }))).collect();
        while cache != expected {
            let message = tokio::time::timeout(mks_tests_cluster::WAIT_MAX, watch.next()).await.unwrap().unwrap();
            for change in message.changes {
                let item = change.item.unwrap();
                let key = String::from_utf8(item.partition_key.into()).unwrap();
                assert_eq!(change.excluded, change.deleted);
                match item.record.and_then(|record| record.version) {
                    Some(version) => cache.insert(key, serde_json::from_slice::<Value>(&version.value).unwrap()),
                    None => cache.remove(&key),
                };
            }
        }
        expected
    };
    follow_until(|number| number % 2 == 0).await;

    cluster.node_mut(3).kill();
    for number in 0..60 {
        client.put_text(&format!("k{number}"), &order(number, number % 3 == 0).to_string()).await.unwrap();
    }
    let expected = follow_until(|number| number % 3 == 0).await;
    cluster.node_mut(3).start();
    cluster.wait_ready();
    let chosen = ["--where", "/state=open", "--fields", "/total"];
    let node = cluster.node(3).client_address().to_string();
    assert_eq!(values(&ask(&cluster, 3, &[&["list"], &chosen[..]].concat())), expected);
    assert_eq!(values(&mks_at(&node, &[&["export"], &chosen[..]].concat())), expected);
    let mut scanned = curl(&[&cluster.node(3).url("/v1/keyspaces/default/scan?where=/state=open&fields=/total")]);
    scanned.status -= 200;
    assert_eq!(values(&scanned), expected);
    assert_eq!(
        done(&ask(&cluster, 3, &["list", "--count", "--where", "/total>=50", "--where", "/state!=open"]))["count"],
        7
    );
    assert_eq!(values(&ask(&cluster, 3, &["range", "k3", "--where", "/total=3"])).len(), 1);

    let page = ask(&cluster, 3, &["list", "--limit", "1", "--where", "/state=open"]).text();
    let last: Value = serde_json::from_str(page.lines().last().unwrap()).unwrap();
    let resumed =
        |condition| ask(&cluster, 3, &["list", "--next", last["next"].as_str().unwrap(), "--where", condition]);
    assert_eq!(values(&resumed("/state=open")).len(), expected.len() - 1);
    assert_eq!(refusal(&resumed("/state=paid")).0, "BAD_TOKEN");
    for command in [&["list"][..], &["range", "absent"], &["watch", "absent"]] {
        let (reason, message) = refusal(&ask(&cluster, 3, &[command, &["--argument", r#"{"wher": {}}"#]].concat()));
        assert!(reason == "INVALID" && message.contains("wher"), "{command:?}: {reason}: {message}");
    }
}
