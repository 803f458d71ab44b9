//! One keyspace of JSON documents has patches, puts, a schema, conditions and imports.

use crate::backups::Shell;
use crate::inspectors::{SCHEMA, wait_latest_level};
use mks_tests_cluster::{Cluster, curl};
use serde_json::json;
use std::collections::BTreeMap;

const WITH_SCHEMA: &str = "--validator json-schema --param schema=@order.json";

/// Starts a cluster with the keyspace `orders`. The shell has the file `order.json`.
async fn start(nodes: u32, options: &str) -> (Cluster, Shell) {
    let (cluster, mut shell) = (Cluster::of(nodes), Shell::new());
    shell.connect(&cluster);
    wait_latest_level(&cluster).await;
    std::fs::write(shell.path("order.json"), SCHEMA).unwrap();
    shell.succeeds(&format!("mks keyspace create orders --datatype json {options}"));
    cluster.wait_same_epoch().await;
    (cluster, shell)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_an_export_and_another_import_keep_all_digits() {
    let (_cluster, shell) = start(1, "--durability os").await;
    // Each has the form in which the data type prints it: sorted names, and no whitespace.
    let document =
        |id: u32| format!(r#"{{"id":{id},"long":1{id:024},"note":null,"total":{id}.50,"x":[1e-{id},-0.0]}}"#);
    let documents: Vec<String> = (0..10_000).map(document).collect();
    std::fs::write(shell.path("first.jsonl"), documents.join("\n")).unwrap();
    shell.succeeds(
        "mks import first.jsonl --key id -k orders; mks export second.jsonl -k orders
         mks keyspace create copy --datatype json --durability os; mks import second.jsonl -k copy",
    );
    let expected: BTreeMap<_, _> = documents.into_iter().enumerate().map(|(id, text)| (id.to_string(), text)).collect();
    for keyspace in ["orders", "copy"] {
        let item = |line: &String| {
            let item: serde_json::Value = serde_json::from_str(line).unwrap();
            (item["key"].as_str().unwrap().to_owned(), item["value"].as_str().unwrap().to_owned())
        };
        assert!(shell.export(&format!("-k {keyspace}")).iter().map(item).collect::<BTreeMap<_, _>>() == expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_linearizable_document_has_a_schema_and_conditions_on_every_path() {
    let (cluster, shell) = start(3, &format!("--linearizable {WITH_SCHEMA}")).await;
    let mks = |command: &str| format!("mks {command} -k orders --deadline 30s");
    shell.fails(&mks(r#"apply 17 '{"state": "open"}'"#), 1, &["total", "[VALUE_REFUSED]"]);
    shell.succeeds(&mks(r#"put 17 '{"total": 19.90, "state": "open"}' --if-absent"#));
    let revision = shell.json("view 17 -k orders")["revision"].as_str().unwrap().to_owned();
    shell.fails(&mks(r#"apply 17 '{"total": null}'"#), 1, &["total", "[VALUE_REFUSED]"]);

    let patch = format!(r#"echo '{{"state": "paid"}}' | {}"#, mks(&format!("apply 17 - --if-revision {revision}")));
    shell.succeeds(&patch);
    assert!(shell.run(&patch).stderr.contains("[CONDITION_FAILED]"));

    for id in 1..=3 {
        let url = cluster.node(id).url("/v1/keyspaces/orders/keys/17?deadline_ms=30000");
        let patch = |tag: &str, body: &str| {
            let headers = ["-H", "content-type: application/merge-patch+json", "-H", &format!("if-match: {tag}")];
            curl(&[&headers[..], &["-X", "PATCH", "--data", body, &url]].concat()).status
        };
        let answer = curl(&["--include", &url]).text();
        let tag = answer.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
        let by = format!(r#"{{"by": {id}}}"#);
        assert_eq!([patch(tag, r#"{"total": -1}"#), patch(tag, &by), patch(tag, r#"{"by": 0}"#)], [422, 200, 412]);
    }
    assert_eq!(shell.succeeds(&mks("get 17")), r#"{"by":3,"state":"paid","total":19.90}"#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_lists_invalid_documents_and_a_patch_repairs_them() {
    let (_cluster, shell) = start(3, "").await;
    shell.succeeds(r#"mks put good '{"total": 1}' -k orders; mks apply bad '{"total": -1}' -k orders"#);
    let assert_lists_the_bad_one = |options: &str| {
        let checked = shell.run(&format!("mks keyspace check orders --deadline 60s {options}"));
        let text = checked.text();
        assert!(checked.status == 1 && text.starts_with("bad: /total") && !text.contains("good"), "{checked:?}");
    };
    shell.fails("mks keyspace check orders", 2, &["has no validator"]);
    assert_lists_the_bad_one(WITH_SCHEMA);
    shell.succeeds(&format!("mks keyspace alter orders {WITH_SCHEMA}"));
    assert_lists_the_bad_one("");

    assert_eq!(shell.succeeds("mks get bad -k orders"), r#"{"total":-1}"#);
    shell.fails(r#"mks apply bad '{"state": "paid"}' -k orders"#, 1, &["/total", "[VALUE_REFUSED]"]);
    let imported = shell.run(
        "mks export all.jsonl --states -k orders; mks import all.jsonl -k orders --overwrite --skip-bad bad.jsonl",
    );
    assert_eq!(shell.succeeds("grep -c key bad.jsonl"), "1", "{imported:?}");
    shell.succeeds(r#"mks touch bad --ttl 1h -k orders; mks apply bad '{"total": 2}' -k orders"#);
    assert_eq!(shell.json("keyspace check orders")["refused"], 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_with_several_items_says_which_one_the_validator_has_refused() {
    let (_cluster, shell) = start(1, "").await;
    shell.succeeds(
        r#"mks keyspace create tags --datatype or-set --validator json-schema --param 'schema={"maxItems": 2}'"#,
    );
    shell.fails("mks set add post a b c d -k tags --deadline 30s", 1, &["the item \"c\"", "the 2 before it"]);
    assert_eq!(shell.succeeds("mks view post -k tags"), r#"["a","b"]"#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_document_is_lost_by_a_misread() {
    let (cluster, shell) = start(1, "").await;
    let (document, json_patch) = (r#"{"items":["A"],"total":1}"#, r#"[{"op":"add","path":"/items/-","value":"B"}]"#);
    shell.succeeds(&format!("mks put 17 '{document}' -k orders"));
    shell.fails(&format!("mks apply 17 '{json_patch}' -k orders"), 2, &["JSON Patch"]);
    for (method, route, kind) in
        [("POST", "apply", "json"), ("PATCH", "keys", "json"), ("PUT", "keys", "json"), ("PUT", "keys", "merge")]
    {
        let url = cluster.node(1).url(&format!("/v1/keyspaces/orders/{route}/17"));
        let header = format!("content-type: application/{kind}-patch+json");
        assert_eq!(curl(&["-X", method, "-H", &header, "--data", json_patch, &url]).status, 415, "{method} {kind}");
    }
    for (method, route, kind) in [("POST", "apply", "json"), ("PATCH", "keys", "merge-patch+json")] {
        let url = cluster.node(1).url(&format!("/v1/keyspaces/orders/{route}/17"));
        let header = format!("content-type: application/{kind}");
        let status = |body| curl(&["-X", method, "-H", &header, "--data", body, &url]).status;
        assert_eq!([json_patch, "[]", "null"].map(status), [415, 400, 400], "{method}");
    }
    shell.fails("mks apply 17 '[]' -k orders", 1, &["must be an object"]);
    let untyped = curl(&["-X", "PATCH", "--data", json_patch, &cluster.node(1).url("/v1/keyspaces/orders/keys/17")]);
    assert!(untyped.text().contains("rewrite the body"), "{untyped:?}");
    assert_eq!(shell.succeeds("mks get 17 -k orders"), document);
    assert_eq!(shell.succeeds("mks list --where '/items/*=A' --count -k orders"), "1");

    for file in ["totals.jsonl", "totals.csv"] {
        let exported = shell.run(&format!("mks export {file} --fields /total -k orders"));
        let refused = shell.run(&format!("mks import {file} -k orders"));
        assert!(refused.status == 2 && refused.stderr.contains("0 keys were written; add --partial"), "{refused:?}");
        let imported = shell.run(&format!("mks import {file} --partial --dry-run -k orders"));
        assert!([&exported, &imported].iter().all(|run| run.stderr.contains("only some fields")), "{imported:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_is_one_operation() {
    let (_cluster, shell) = start(1, "").await;
    shell.succeeds("mks keyspace create tags --datatype or-set");
    for lines in [r"add a\nadd b\n", r"add a\radd b", r"add a\r\n\r\nadd b"] {
        shell.fails(&format!("printf '{lines}' | mks apply post - -k tags"), 2, &["several lines"]);
    }
    shell.succeeds(r"printf 'add a\r\n\r\n' | mks apply post - -k tags; mks apply post $'add b\nc' -k tags");
    assert_eq!(shell.succeeds("mks view post -k tags"), r#"["a","b\nc"]"#);
    shell.fails(r"printf '{}\n{}\n' | mks apply 17 - -k orders", 1, &["no JSON"]);
    assert_eq!(shell.succeeds(r"printf '{\n}\n' | mks apply 17 - -k orders >&2; mks get 17 -k orders"), "{}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_advice_of_an_import_skips_no_line_that_is_unwritten() {
    let (_cluster, shell) = start(1, "").await;
    std::fs::write(shell.path("rows.csv"), "key,value\na,1\nb,no JSON\nc,3,4\nd,5\n").unwrap();
    let advice = |options: &str| shell.run(&format!("mks import rows.csv {options}")).stderr;
    assert!(advice("").contains("--from-line 4"));
    for (options, part) in [("--dry-run", "has written nothing"), ("-k orders", "refused, as in line 3")] {
        let advice = advice(options);
        assert!(advice.contains(part) && !advice.contains("--from-line"), "{advice}");
    }
    assert!(advice("--dry-run --skip-bad bad.csv").contains("correct them in the input"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_author_of_a_schema_learns_what_is_not_checked() {
    let shell = Shell::new();
    let order = json!({ "properties": { "id": { "format": "uuid", "maxlength": 36 } } });
    let api = json!({ "openapi": "3.1.0", "components": { "schemas": { "Order": order } } });
    std::fs::write(shell.path("api.json"), format!("{api}{}", " ".repeat(100_000))).unwrap();
    std::fs::write(shell.path("values.jsonl"), json!({ "value": r#"{"id": "17"}"# }).to_string()).unwrap();
    let check = "mks plugin check json-schema --param schema=@api.json --values values.jsonl";
    let part = "--param part=/components/schemas/Order";
    for (options, passes, expected) in [
        (String::new(), false, "accepts every"),
        (part.to_owned(), false, "add --param strict=false"),
        (format!("{part} --param strict=false"), false, "must be a UUID"),
        (format!("{part} --param strict=false --param format=ignore"), true, "`maxlength` is ignored"),
    ] {
        let checked = shell.run(&format!("{check} {options} 2>&1"));
        let text = checked.text();
        assert!((checked.status == 0) == passes && text.contains(expected), "{options}: {text}");
    }

    let (_cluster, connected) = start(1, "").await;
    let alter =
        format!("mks keyspace alter orders --validator json-schema --param schema=@{:?}", shell.path("api.json"));
    let refused = connected.run(&alter);
    assert!(refused.status != 0 && refused.stderr.contains("accepts every"), "{refused:?}");
    assert!(connected.succeeds(&format!("{alter} --param strict=false 2>&1")).contains("accepts every"));
}
