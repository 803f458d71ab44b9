//! The N of a keyspace changes under load without a lost write: by an operator, or with the cluster.

use crate::rebalancing::{joined, node};
use crate::security::{fails, succeeds, until_prints};
use mks_client::Client;
use mks_proto::v1::Durability;
use mks_tests_cluster::{Cluster, Load, LwwWorkload, Output, mks_slow};
use serde_json::Value;
use std::time::Duration;

const KEYS: u64 = 60;

/// Runs `mks ARGUMENTS` through node 1, on a blocking thread.
async fn done(cluster: &Cluster, arguments: &[&str]) -> Output {
    let address = cluster.node(1).client_address().to_string();
    let arguments: Vec<String> = ["--addr", &address].iter().chain(arguments).map(ToString::to_string).collect();
    let run = move || mks_slow(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    tokio::task::spawn_blocking(run).await.expect("the command does not panic")
}

async fn alter(cluster: &Cluster, n: &str) {
    let output = done(cluster, &["keyspace", "alter", "default", "--n", n]).await;
    assert_eq!(output.status, 0, "{output:?}");
}

/// The output of `mks --json ARGUMENTS`, or null if the command fails.
async fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = done(cluster, &[&["--json"], arguments].concat()).await;
    serde_json::from_slice(&output.stdout).unwrap_or_default()
}

/// Waits until the keyspace has `n` replicas and all moves are complete. Former owners keep their data for a while.
async fn wait_for_n(cluster: &Cluster, n: u64) {
    cluster
        .eventually("the replication factor has changed", async |cluster| {
            let keyspace = &json(cluster, &["keyspace", "list"]).await[0];
            let moves = json(cluster, &["moves"]).await;
            (&keyspace["n"], &keyspace["next"]) == (&n.into(), &Value::Null)
                && moves["over"] == true
                && moves["silent"].as_array().is_some_and(Vec::is_empty)
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_n_from_three_to_two_and_back_under_load_loses_no_write() {
    let mut cluster = Cluster::of(3);
    let clients: Vec<Client> = (1..=2).map(|id| cluster.node(id).client()).collect();
    let workload = LwwWorkload::start(&clients, 2, KEYS);
    workload.writes(100).await;
    for (n, killed) in [(2, 2), (3, 3)] {
        alter(&cluster, &n.to_string()).await;
        cluster.node_mut(killed).kill();
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.node_mut(killed).start();
        cluster.node_mut(killed).wait_ready();
        wait_for_n(&cluster, n).await;
        workload.writes(50).await;
    }
    let history = workload.stop().await;
    let owners: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    history.assert_converged(&cluster, &owners).await;
    let events = done(&cluster, &["epoch"]).await.text();
    assert!(events.contains("goes from n = 3 to 2") && events.contains("goes from n = 2 to 3"), "{events}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_impossible_replication_factor_is_refused_with_the_reason() {
    let cluster = Cluster::of(3);
    for (arguments, why) in [
        (&["--n", "4"][..], "3 members own data"),
        (&["--n", "6"], "1 to 5"),
        (&["--n", "2", "--r", "3"], "r = 3"),
        (&["--n", "2", "--w", "3"], "w = 3"),
    ] {
        let output = done(&cluster, &[&["keyspace", "alter", "default"], arguments].concat()).await;
        assert!(output.status != 0 && output.stderr.contains(why), "{arguments:?}: {output:?}");
    }
    let keyspace = &json(&cluster, &["keyspace", "list"]).await[0];
    assert_eq!((&keyspace["n"], &keyspace["next"]), (&3.into(), &Value::Null), "nothing has changed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_n_can_be_planned_and_waited_for() {
    let cluster = Cluster::of(3);
    let alter = ["keyspace", "alter", "default", "--n", "2"];
    let planned = json(&cluster, &[&alter[..], &["--plan"]].concat()).await;
    let (now, next, plan) = (&planned["n"], &planned["next"], &planned["plan"]);
    assert_eq!((now, &next["n"], &next["r"], &next["w"]), (&3.into(), &2.into(), &2.into(), &2.into()), "{planned}");
    let epoch = plan["epoch"].as_u64().expect("a plan has its epoch");
    assert_eq!((plan["copies"].as_u64(), plan["loads"].as_array().map(Vec::len)), (Some(2), Some(3)), "{planned}");
    assert!(done(&cluster, &[&alter[..], &["--plan"]].concat()).await.text().contains("will own"));
    let by = async |epoch: u64| {
        let epoch = epoch.to_string();
        done(&cluster, &[&["--json"], &alter[..], &["--planned-in", &epoch, "--wait"]].concat()).await
    };
    let stale = by(epoch - 1).await;
    assert!(stale.status != 0 && stale.stderr.contains("review a new plan"), "{stale:?}");
    let made: Value = serde_json::from_slice(&by(epoch).await.stdout).unwrap_or_default();
    assert_eq!((&made["n"], &made["next"]), (&2.into(), &Value::Null), "{made}");
}

/// The N of each keyspace, in the order of their creation.
async fn all_n(cluster: &Cluster) -> Vec<u64> {
    let keyspaces = json(cluster, &["keyspace", "list"]).await;
    keyspaces.as_array().into_iter().flatten().filter_map(|keyspace| keyspace["n"].as_u64()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_grows_to_three_under_load_and_every_write_survives_its_loss() {
    let mut cluster = Cluster::of(1);
    succeeds(&cluster, "mks keyspace create ids --linearizable --datatype pn-counter; mks keyspace create cache --n 1");
    succeeds(&cluster, "mks counter add next 7 -k ids --deadline 30s");
    let load = Load::start(&[cluster.node(1).client()], 3, Durability::Sync);
    load.writes(100).await;

    joined(&mut cluster, 2).await;
    node(&cluster, &["accept", "2"]).await;
    assert_eq!(all_n(&cluster).await, [1, 1, 1], "two copies would need both nodes");
    until_prints(&cluster, "mks doctor", "keyspace \"ids\" has one copy of each key").await;
    joined(&mut cluster, 3).await;
    let plan = done(&cluster, &["node", "accept", "3", "--plan"]).await.text();
    assert!(plan.contains("(N) rises from 1 to 3 in: default, ids\n"), "{plan}");
    node(&cluster, &["accept", "3"]).await;
    assert_eq!(all_n(&cluster).await, [3, 3, 1], "the wait ends when N has risen, and a chosen N stays");
    succeeds(&cluster, "mks keyspace create later");
    assert_eq!(all_n(&cluster).await, [3, 3, 1, 3]);
    assert!(!done(&cluster, &["doctor"]).await.text().contains("FEW_COPIES"));

    load.writes(100).await;
    let report = load.stop().await;
    cluster.node_mut(1).kill();
    cluster.wait_down(1, &[2, 3]).await;
    report.assert_unaffected(&cluster.node(2).client()).await;
    assert_eq!(succeeds(&cluster, "mks counter get next -k ids --deadline 30s 2>/dev/null"), "7");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn n_falls_when_an_operator_shrinks_the_cluster_and_the_plan_says_so() {
    let mut cluster = Cluster::of(3);
    cluster.node_mut(3).kill();
    cluster.wait_down(3, &[1, 2]).await;
    fails(&cluster, "mks node leave 3", "requires all members to be up, but n3 is down");
    fails(&cluster, "mks node leave 3 --dead", "n = 3 owners");
    cluster.node_mut(3).start();
    cluster.wait_back(3).await;

    let load = Load::start(&[cluster.node(1).client()], 3, Durability::Sync);
    for (leaving, note, n) in [("3", "falls from 3 to 2 in: default", 2), ("2", "falls from 2 to 1 in: default", 1)] {
        load.writes(100).await;
        let plan = done(&cluster, &["node", "leave", leaving, "--plan"]).await.text();
        assert!(plan.contains(note), "{plan}");
        node(&cluster, &["leave", leaving]).await;
        assert_eq!(all_n(&cluster).await, [n]);
    }
    load.stop().await.assert_unaffected(&cluster.node(1).client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backup_of_one_node_gets_three_copies_in_a_cluster_of_three() {
    let (one, three) = (Cluster::of(1), Cluster::of(3));
    let repository = one.path("backups");
    let repository = repository.display();
    succeeds(&one, "mks keyspace create orders; mks put 1 paid -k orders");
    succeeds(&one, &format!("mks backup create first --plain --to {repository}"));
    let restore = format!("mks restore first --plain --from {repository} --keyspace orders");
    succeeds(&three, &format!("{restore}; {restore} --as single --n 1"));
    assert_eq!(all_n(&three).await, [3, 3, 1]);
    for (keyspace, follows) in [("orders", true), ("single", false)] {
        assert_eq!(json(&three, &["keyspace", "show", keyspace]).await["n_follows_cluster"], follows);
    }
}
