//! Range deletes, and the deletes, lifetimes and exports of data types, through the command line and HTTP.

use crate::conditions::new_request_id;
use mks_tests_cluster::{Cluster, Output, curl, mks_at};
use serde_json::Value;

fn mks(cluster: &Cluster, line: &str) -> Output {
    mks_at(&cluster.addresses(), &line.split(' ').collect::<Vec<_>>())
}

/// Runs a command that must succeed, and returns what it printed.
fn ok(cluster: &Cluster, line: &str) -> String {
    let output = mks(cluster, line);
    assert_eq!(output.status, 0, "{line}: {output:?}");
    output.text().trim().to_owned()
}

fn json(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn a_range_delete_removes_exactly_the_selected_keys() {
    let cluster = Cluster::of(1);
    let file = cluster.path("notes.csv");
    let rows: Vec<String> = (0..700).map(|number| format!("ada,{number:03},note")).collect();
    std::fs::write(&file, format!("key,sort,value\nada,,own\nadam,001,other\n{}\n", rows.join("\n"))).unwrap();
    ok(&cluster, "keyspace create carts --resolver keep-siblings");
    for keyspace in ["default", "carts"] {
        let run = |line: &str| ok(&cluster, &format!("{line} --keyspace {keyspace}"));
        run(&format!("import {}", file.display()));
        let got = mks(&cluster, &format!("get ada --keyspace {keyspace}"));
        assert!(got.text() == "own" && got.stderr.contains("`mks range ada"), "{got:?}");
        let delete = |query: &str| {
            curl(&["-X", "DELETE", &cluster.node(1).url(&format!("/v1/keyspaces/{keyspace}/range/ada?{query}"))])
        };
        for query in ["", "prefix=", "start=", "all=", "all=true&prefix=0"] {
            assert_eq!(delete(query).status, 400, "{query}");
        }
        let first = json(&delete("prefix=00&limit=6").text());
        let second = json(&delete(&format!("prefix=00&next={}", first["next"].as_str().unwrap())).text());
        assert!(first["count"] == 6 && second["count"] == 4 && second["next"].is_null(), "{first} {second}");
        assert_eq!(json(&run("del ada --start 010 --end 020 --json"))["count"], 10);
        assert!(run("del ada --all").starts_with("681 keys deleted"));
        assert_eq!(run("list --count"), "1", "only the other partition key is left");
    }
    let deleted = mks(&cluster, "del adam");
    assert!(deleted.status == 0 && deleted.stderr.contains("`mks del adam --all`"), "{deleted:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_counter_is_deleted_expires_and_moves_through_an_export() {
    let cluster = Cluster::of(1);
    for (keyspace, data_type) in
        [("hits", "pn-counter"), ("jsonl", "pn-counter"), ("csv", "pn-counter"), ("tags", "or-set")]
    {
        ok(&cluster, &format!("keyspace create {keyspace} --datatype {data_type}"));
    }
    let hits = |line: &str| ok(&cluster, &format!("{line} --keyspace hits"));
    // The leader raises the feature level shortly after the cluster has formed.
    cluster.eventually("deletes work", async |cluster| mks(cluster, "del page --keyspace hits").status == 0).await;
    hits("counter add page 5");
    let delete = &format!("del page --request-id {}", new_request_id());
    hits(delete);
    hits("counter add page 2 --ttl 7d");
    hits(delete);
    assert_eq!(hits("counter get page"), "2", "the value starts empty, and the retry deletes nothing");
    let unchosen = mks(&cluster, "export --keyspace hits");
    assert!(unchosen.status == 2 && unchosen.stdout.is_empty() && unchosen.stderr.contains("--states"), "{unchosen:?}");
    let exported = json(&hits("export --values"));
    assert!(exported["value"] == "2" && exported["expires_ms"].is_u64(), "{exported}");
    for format in ["jsonl", "csv"] {
        let file = cluster.path(&format!("hits.{format}")).display().to_string();
        hits(&format!("export {file} --states"));
        ok(&cluster, &format!("import {file} --keyspace {format}"));
        let import = format!("import {file} --keyspace {format}");
        ok(&cluster, &import);
        ok(&cluster, &format!("counter add page 1 --keyspace {format}"));
        let repeated = mks(&cluster, &import);
        assert!(repeated.status == 1 && repeated.stderr.contains("--overwrite"), "{repeated:?}");
        assert_eq!(ok(&cluster, &format!("counter get page --keyspace {format}")), "3", "an import undoes nothing");
        ok(&cluster, &format!("{import} --overwrite"));
        assert_eq!(json(&ok(&cluster, &format!("export --values --keyspace {format}"))), exported);
        for other in ["tags", "default"] {
            let refused = mks(&cluster, &format!("import {file} --keyspace {other}"));
            assert!(refused.status == 1 && refused.stderr.contains("--datatype pn-counter"), "{refused:?}");
        }
    }
    assert_eq!(json(&ok(&cluster, "del page --all --keyspace csv --json"))["count"], 1);
    assert_eq!(curl(&["-X", "DELETE", &cluster.node(1).url("/v1/keyspaces/jsonl/keys/page")]).status, 200);
    for keyspace in ["csv", "jsonl"] {
        assert_eq!(ok(&cluster, &format!("counter get page --keyspace {keyspace}")), "0");
    }
    hits("counter add page 1 --ttl 200ms");
    cluster.eventually("the counter has expired", async |_| hits("counter get page") == "0").await;
}
