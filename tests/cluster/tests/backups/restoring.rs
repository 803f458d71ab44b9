//! Restores into a cluster that is in use, and interrupts restores.

use super::{KEYS, backed_up};
use mks_client::key;
use mks_client::v1::{Scope, WatchRequest};
use mks_tests_cluster::WAIT_MAX;
use serde_json::Value;
use std::collections::BTreeSet;

/// The numbers `written` and `kept` of a restore.
fn counts(restored: &Value) -> [u64; 2] {
    ["written", "kept"].map(|name| restored[name].as_u64().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_replaced_only_on_request_and_watchers_hear_of_each() {
    let (shell, cluster) = backed_up(1).await;
    let old = shell.export("--keyspace orders");
    shell.succeeds(
        "mks del k1 --keyspace orders; mks put k2 changed --keyspace orders; mks put new x --keyspace orders",
    );
    let (changed, restore) = (shell.export("--keyspace orders"), "restore monday $REPO --keyspace orders");

    shell.fails(&format!("mks {restore}"), 1, &["\"orders\" has values", "--missing", "--over", "--as"]);
    shell.fails("mks restore monday $REPO --as copy", 2, &["--keyspace"]);
    assert_eq!(shell.json(&format!("{restore} --over --plan"))["keyspaces"][0]["action"], "over");
    assert_eq!(shell.json(&format!("{restore} --as copy --plan"))["keyspaces"][0]["action"], "create");
    assert_eq!(shell.json("keyspace list").as_array().unwrap().len(), 2);
    assert_eq!(counts(&shell.json(&format!("{restore} --as copy"))), [200, 0]);
    assert_eq!((shell.export("--keyspace copy"), shell.export("--keyspace orders")), (old.clone(), changed));

    shell.succeeds("mks backup create partial $TO_REPO --keyspace default");
    assert_eq!(shell.json("status")["backups"]["last"]["name"], "monday", "only a backup of all keyspaces counts");
    let remarks = &shell.json("restore latest $REPO --missing --plan")["remarks"];
    assert_eq!(remarks[0], "the latest backup, partial, lacks keyspaces of monday: orders");
    assert_eq!(counts(&shell.json(&format!("{restore} --missing"))), [1, 199]);
    assert_eq!(shell.succeeds("mks get k2 --keyspace orders"), "changed");

    shell.fill("orders", KEYS, "new");
    let request = WatchRequest { key: Some(key("orders", "")), scope: Scope::Keyspace.into(), ..Default::default() };
    let mut watch = cluster.node(1).client().watch(request);
    while !watch.next().await.unwrap().live {}
    assert_eq!(counts(&shell.json(&format!("{restore} --over"))), [200, 0]);
    assert_eq!(shell.export("--keyspace orders"), [old, vec![r#"{"key":"new","value":"x"}"#.to_owned()]].concat());
    let mut heard = BTreeSet::new();
    while heard.len() < KEYS as usize {
        let message = tokio::time::timeout(WAIT_MAX, watch.next()).await.expect("each restored key is reported");
        let items = message.unwrap().changes.into_iter().filter_map(|change| change.item);
        let values = items.filter_map(|item| Some(item.record?.version?.value));
        heard.extend(values.filter(|value| value.starts_with(b"old")));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_keeps_clients_out_and_the_same_command_goes_on() {
    let (shell, mut cluster) = backed_up(3).await;
    let old = shell.export("--keyspace orders");
    shell.fill("orders", KEYS, "new");

    // The rate lets only the first object pass, which is all of `default`.
    let slow = shell.start("restore monday $REPO --over --rate 1");
    cluster.eventually("one keyspace is loaded", async |_| shell.json("restore --status")[0]["done"] == 1).await;
    drop(slow);
    for request in ["get greeting", "put k1 x --keyspace orders"] {
        shell.fails(&format!("mks {request}"), 1, &["RESTORING", "monday"]);
    }
    assert!(shell.succeeds("mks status").contains("keyspace orders is closed for a restore from monday"));
    shell.fails("mks restore monday $REPO --missing", 1, &["began without --missing", "--abort"]);

    let (file, partition) = shell.last_object("orders");
    shell.flip_byte(&format!("repo/{file}"));
    shell.incomplete("restore monday $REPO --over");
    shell.flip_byte(&format!("repo/{file}"));
    let restored = shell.json("restore monday $REPO");
    assert_eq!(restored["keyspaces"][0]["objects_skipped"], partition, "{restored}");
    assert_eq!(shell.export("--keyspace orders"), old);

    let is_closed = || shell.json("restore --status")[0]["keyspace"] == "copy";
    let slow = shell.start("restore monday $REPO --keyspace orders --as copy --rate 1");
    cluster.eventually("the restore has begun", async |_| is_closed()).await;
    drop(slow);
    shell.fails("mks restore --abort --keyspace orders", 1, &["\"orders\" is not being restored"]);
    assert_eq!(shell.json("restore --abort")["aborted"][0], "copy");
    assert!(shell.export("--keyspace copy").len() < old.len());

    let mut running = shell.start("restore monday $REPO --keyspace orders --as copy --over --rate 16KiB");
    cluster.eventually("the restore has begun", async |_| is_closed() || running.has_ended()).await;
    cluster.node_mut(1).kill();
    running.assert_succeeds(&cluster).await;
    assert_eq!(shell.export("--keyspace copy"), old);
}
