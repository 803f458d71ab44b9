//! Restores and backups that meet damage or refusals, and do all the rest.

use super::{KEYS, Shell, backed_up, cluster};
use serde_json::json;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_object_keeps_only_its_keyspace_closed_until_the_operator_decides() {
    let (shell, _cluster) = backed_up(1).await;
    let (file, partition) = shell.last_object("orders");
    shell.flip_byte(&format!("repo/{file}"));
    shell.succeeds("mks keyspace drop orders --yes; mks del greeting");
    let planned = shell.incomplete("restore monday $REPO --plan");
    assert_eq!(planned["missing"]["list"][0]["partition"], partition);
    assert!(planned["disks"][0]["needed_bytes"].as_u64() < planned["disks"][0]["available_bytes"].as_u64());

    let restored = shell.incomplete("restore monday $REPO");
    let lost = restored["missing"]["keys"].as_u64().unwrap();
    assert_eq!((&restored["missing"], restored["written"].as_u64()), (&planned["missing"], Some(201 - lost)));
    shell.fails("mks get k1 --keyspace orders", 1, &["RESTORING"]);
    assert_eq!(shell.succeeds("mks get greeting"), "hello");

    shell.succeeds("mks put greeting newer");
    let partial = shell.incomplete("backup create partial $TO_REPO");
    assert_eq!(partial["lacking"][0]["keyspace"], "orders", "{partial}");
    shell.fails("mks restore --at now $REPO --over", 1, &["a restore of backup monday is unfinished"]);
    assert_eq!(shell.incomplete("restore latest $REPO --over --allow-incomplete")["backup"], "monday");
    assert_eq!(shell.export("--keyspace orders").len() as u64, u64::from(KEYS) - lost);
    assert_eq!(shell.succeeds("mks get greeting"), "newer", "the repeat leaves an opened keyspace alone");
    assert_eq!(shell.json("restore --status"), json!([]));
    assert_eq!(shell.incomplete("restore partial $REPO --missing --plan")["missing"]["keyspaces"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_that_was_finished_by_keyspace_leaves_no_keyspace_out_of_a_later_one() {
    let (shell, _cluster) = backed_up(1).await;
    let file = format!("repo/{}", shell.last_object("orders").0);
    shell.flip_byte(&file);
    shell.incomplete("restore monday $REPO --over");
    assert!(shell.run("mks restore --status").stderr.contains("keyspace default is fully restored and open"));
    shell.flip_byte(&file);
    shell.succeeds(
        "mks restore monday $REPO --keyspace orders; mks put greeting wrong; mks restore monday $REPO --over",
    );
    assert_eq!(shell.succeeds("mks get greeting"), "hello");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_with_lower_limits_takes_large_values_and_lists_the_keys_that_it_refuses() {
    let (mut shell, source) = (Shell::new(), cluster(1, 1, |setup| setup));
    shell.connect(&source);
    let (long_key, large_value) = ("k".repeat(200), "v".repeat(5_000));
    shell.succeeds(&format!("mks put {long_key} x; mks put large {large_value}; mks backup create monday $TO_REPO"));
    let target = cluster(1, 1, |setup| setup.with("[limits]\nkey_bytes_max = 100\nvalue_bytes_max = 2048\n"));
    shell.connect(&target);
    for option in ["--plan", "--allow-incomplete"] {
        let missing = &shell.incomplete(&format!("restore monday $REPO {option}"))["missing"];
        assert_eq!((&missing["keys"], &missing["list"][0]["key"]), (&json!(1), &json!(long_key)), "{option}");
    }
    assert_eq!(shell.succeeds("mks get large"), large_value);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_cannot_be_deleted_while_it_is_restored() {
    let (shell, cluster) = backed_up(1).await;
    let _slow = shell.start("restore monday $REPO --keyspace orders --as copy --rate 1");
    cluster.eventually("the restore has begun", async |_| shell.json("restore --status") != json!([])).await;
    shell.fails("mks backup delete monday $REPO --force", 1, &["is reading the backup", "Nothing was deleted"]);
    shell.succeeds("mks backup verify --deep $REPO");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delete_asks_the_cluster_whether_a_restore_still_needs_its_backup() {
    let (shell, cluster) = backed_up(1).await;
    shell.succeeds("mks restore monday $REPO --keyspace default --as complete");
    shell.succeeds("mks backup create tuesday $TO_REPO; mks backup create friday $TO_REPO");
    assert_eq!(shell.json("backup list $REPO")["held"], json!([]));
    shell.flip_byte(&format!("repo/{}", shell.last_object("orders").0));
    for backup in ["monday", "tuesday", "friday"] {
        shell.incomplete(&format!("restore {backup} $REPO --keyspace orders --as {backup}"));
        shell.fails(&format!("mks backup delete {backup} $REPO"), 1, &["Nothing was deleted", "--force"]);
    }
    shell.succeeds("mks restore --abort --keyspace monday; mks backup delete monday $REPO");
    shell.succeeds("mks backup delete tuesday $REPO --force; mks restore --abort");
    drop(cluster);
    shell.fails("mks backup delete friday $REPO", 1, &["Nothing was deleted", "--addr"]);
    shell.succeeds("mks backup delete friday $REPO --force");
    assert_eq!(shell.succeeds("ls repo/held"), "");
}
