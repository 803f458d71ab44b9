//! Restores single keys while clients use their keyspace.

use super::{Shell, backed_up, cluster};
use mks_client::key;
use mks_client::v1::PutRequest;
use serde_json::{Value, json};

/// The numbers `written`, `replaced`, `unchanged` and `kept` of an undo.
fn counts(undone: &Value) -> [u64; 4] {
    ["written", "replaced", "unchanged", "kept"].map(|name| undone[name].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_prefix_comes_back_beside_a_writing_client_and_a_newer_value_stays() {
    let (shell, cluster) = backed_up(3).await;
    let old = shell.export("--keyspace orders");
    let mistake = shell.succeeds("date --utc +%FT%T.%3NZ");
    shell.succeeds(
        "for key in k19 k19{0..9}; do mks del $key --keyspace orders; done
         mks put k195 newer --keyspace orders; mks backup create tuesday $TO_REPO",
    );
    let history = shell.json("backup history k190 --keyspace orders $REPO");
    assert_eq!((&history[0]["items"][0]["key"], &history[1]["items"]), (&json!("k190"), &json!([])));

    let undo = format!("restore --at {mistake} $REPO --keyspace orders --prefix k19 --missing");
    let planned = shell.json(&format!("{undo} --plan"));
    assert_eq!((&planned["backup"], counts(&planned)), (&json!("monday"), [10, 0, 0, 1]));
    assert_eq!(planned["differences"][6]["now"], json!(["newer"]));
    assert_eq!(shell.export("--keyspace orders").len(), old.len() - 10);

    let (mut running, client) = (shell.start(&format!("{undo} --rate 1KiB")), cluster.node(1).client());
    let mut is_running = true;
    while is_running {
        is_running = !running.has_ended();
        let put = PutRequest { key: Some(key("orders", "other")), value: "x".into(), ..PutRequest::default() };
        client.put(put).await.unwrap();
    }
    running.assert_succeeds(&cluster).await;
    assert_eq!(counts(&shell.json(&undo)), [0, 0, 10, 1]);
    assert_eq!(shell.succeeds("mks get k195 --keyspace orders; mks del other --keyspace orders >&2"), "newer");
    assert_eq!(counts(&shell.json("restore monday $REPO --keyspace orders --key k195")), [0, 1, 0, 0]);
    assert_eq!(shell.export("--keyspace orders"), old);

    shell.fails(
        "mks restore tuesday $REPO --keyspace orders --key k190",
        3,
        &["none of the chosen keys", "mks backup history"],
    );
    shell.fails("mks restore monday $REPO --prefix ''", 2, &["is empty"]);
    assert_eq!(shell.run("mks restore monday $REPO --key --plan --key greeting").status, 2);
    shell.fails("mks restore --at 2020-01-01 $REPO --key greeting", 1, &["2020-01-01"]);
    let partly = shell.incomplete("restore monday $REPO --key greeting --key mistyped");
    assert_eq!(partly["missing"]["list"][0]["key"], "mistyped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_restores_siblings_data_types_linearizable_keys_and_sort_keys() {
    let (mut shell, cluster) = (Shell::new(), cluster(1, 1, |setup| setup));
    shell.connect(&cluster);
    shell.succeeds(
        "mks keyspace create carts --resolver keep-siblings; mks keyspace create hits --datatype pn-counter
         mks keyspace create locks --linearizable
         mks put k milk --keyspace carts; mks put k eggs --keyspace carts; mks counter add k 5 --keyspace hits
         mks put k ada --keyspace locks; mks put k a --sort 2025-12; mks put k b --sort 2026-01
         mks backup create monday $TO_REPO",
    );
    let context = format!("--context {}", shell.json("get k --keyspace carts")["context"]);
    for (name, delete_options) in [("carts", context.as_str()), ("hits", ""), ("locks", "")] {
        let keyspace = format!("--keyspace {name}");
        let export = || shell.export(&format!("{keyspace} --values"));
        let (old, undo) = (export(), format!("restore monday $REPO {keyspace} --key k --missing"));
        shell.succeeds(&format!("mks del k {keyspace} {delete_options}"));
        assert_eq!(
            [counts(&shell.json(&undo)), counts(&shell.json(&undo))],
            [[1, 0, 0, 0], [0, 0, 1, 0]],
            "{keyspace}"
        );
        assert_eq!(export(), old);
    }
    shell
        .succeeds("mks del k --sort 2025-12; mks del k --sort 2026-01; mks restore monday $REPO --key k --prefix 2026");
    assert_eq!(shell.export(""), [r#"{"key":"k","sort":"2026-01","value":"b"}"#]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_of_an_interrupted_undo_takes_no_newer_backup() {
    let (shell, cluster) = backed_up(1).await;
    let old = shell.export("--keyspace orders");
    shell.succeeds("for key in k19 k19{0..9}; do mks del $key --keyspace orders; done");
    let keys = "$REPO --keyspace orders --prefix k19 --missing";
    let held = || shell.json("backup list $REPO")["held"].take();
    let slow = shell.start(&format!("restore latest {keys} --rate 1"));
    cluster.eventually("the undo has begun", async |_| held() == json!(["monday"])).await;
    drop(slow);

    shell.succeeds("mks backup create tuesday $TO_REPO; mks restore latest $REPO --key greeting");
    for newer in ["latest", "--at now", "latest --plan"] {
        let refused = shell.run(&format!("mks restore {newer} {keys}"));
        assert!(refused.status == 1 && refused.stderr.contains("`mks restore monday"), "{}", refused.stderr);
    }
    shell.succeeds(&format!("mv repo/objects away; ! mks restore monday {keys}; mv away repo/objects"));
    assert_eq!(held(), json!(["monday"]), "an incomplete undo keeps its hold");
    shell.fails("mks backup delete monday $REPO", 1, &["Nothing was deleted"]);
    shell.succeeds(&format!("mks restore monday {keys}"));
    assert_eq!(shell.export("--keyspace orders"), old);
    assert_eq!(held(), json!([]));
    shell.fails("mks restore latest $REPO --keyspace orders --prefix k --missing", 3, &["before the mistake"]);
}
