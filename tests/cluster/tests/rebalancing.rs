//! Rebalancing: nodes join, leave and are replaced under load, and no write is lost.

use crate::security::fails;
use mks_client::Client;
use mks_proto::v1::Durability;
use mks_tests_cluster::{Cluster, Load, LwwWorkload, NodeSetup, Output, TextClient as _, mks_slow};
use serde_json::{Value, json};

const KEYS: u64 = 60;

/// Runs `mks ARGUMENTS` through node 1 on a blocking thread, and asserts that it succeeds.
async fn done(cluster: &Cluster, arguments: &[&str]) -> Output {
    let address = cluster.node(1).client_address().to_string();
    let arguments: Vec<String> = ["--addr", &address].iter().chain(arguments).map(ToString::to_string).collect();
    let run = move || mks_slow(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    let output = tokio::task::spawn_blocking(run).await.expect("the command does not panic");
    assert_eq!(output.status, 0, "{output:?}");
    output
}

/// `mks node ARGUMENTS --wait`.
pub(crate) async fn node(cluster: &Cluster, arguments: &[&str]) {
    done(cluster, &[&["node"], arguments, &["--wait"]].concat()).await;
}

/// The output of `mks --json ARGUMENTS`.
async fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = done(cluster, &[&["--json"], arguments].concat()).await;
    serde_json::from_slice(&output.stdout).expect("the output is JSON")
}

/// The id of each member, and the number of partitions that it owns.
async fn owned(cluster: &Cluster) -> Vec<(u64, u32)> {
    let members = cluster.node(1).client().members().await.expect("a running node lists the members");
    members.iter().map(|member| (member.node, member.partitions)).collect()
}

/// Starts node `id`, and waits until node 1 sees it alive.
pub(crate) async fn joined(cluster: &mut Cluster, id: u64) {
    cluster.add(id, &NodeSetup::joiner(&[1])).start();
    cluster.node_mut(id).wait_ready();
    cluster
        .eventually("gossip has converged", async |cluster| {
            let members = cluster.node(1).client().members().await;
            members.is_ok_and(|members| members.iter().any(|member| member.node == id && member.alive))
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_and_another_leaves_under_load_and_no_write_is_lost() {
    let mut cluster = Cluster::of(3);
    let clients: Vec<Client> = (1..=2).map(|id| cluster.node(id).client()).collect();
    let workload = LwwWorkload::start(&clients, 2, KEYS);
    workload.writes(100).await;
    joined(&mut cluster, 4).await;
    assert_eq!(owned(&cluster).await[3], (4, 0), "a node owns nothing before it is accepted");

    node(&cluster, &["accept", "4"]).await;
    let all = owned(&cluster).await;
    assert!(all.iter().all(|(_, partitions)| *partitions == 12), "three copies of 16 on four nodes: {all:?}");

    node(&cluster, &["leave", "3"]).await;
    let left = owned(&cluster).await;
    assert_eq!(left, [(1, 16), (2, 16), (4, 16)], "node 3 is no longer a member");
    workload.writes(50).await;
    let history = workload.stop().await;
    let owners: Vec<Client> = [1, 2, 4].map(|id| cluster.node(id).client()).into();
    history.assert_converged(&cluster, &owners).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_replaced_under_load_and_no_write_is_lost() {
    let mut cluster = Cluster::of(3);
    let clients: Vec<Client> = (1..=2).map(|id| cluster.node(id).client()).collect();
    let workload = LwwWorkload::start(&clients, 2, KEYS);
    workload.writes(100).await;
    cluster.node_mut(3).kill();
    joined(&mut cluster, 4).await;
    cluster.wait_down(3, &[1]).await;
    node(&cluster, &["replace", "3", "--by", "4"]).await;
    assert_eq!(owned(&cluster).await, [(1, 16), (2, 16), (4, 16)]);
    let history = workload.stop().await;
    let owners: Vec<Client> = [1, 2, 4].map(|id| cluster.node(id).client()).into();
    history.assert_converged(&cluster, &owners).await;
    let log = cluster.node_mut(3).start_refused();
    assert!(log.contains("left") || log.contains("removed"), "a replaced node can't rejoin:\n{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_node_that_resumes_after_the_leader_has_given_up_on_it_ends() {
    let mut cluster = Cluster::of(3);
    cluster.node(3).signal("STOP");
    joined(&mut cluster, 4).await;
    cluster.wait_down(3, &[1]).await;
    node(&cluster, &["replace", "3", "--by", "4"]).await;
    let has_given_up = |cluster: &Cluster, id| cluster.node(id).log().contains("no longer follow the epoch log: {3}");
    let is_forgotten = async |cluster: &Cluster| [1, 2, 4].into_iter().any(|id| has_given_up(cluster, id));
    cluster.eventually("the leader sends node 3 nothing", is_forgotten).await;
    cluster.node(3).signal("CONT");
    assert_eq!(cluster.node_mut(3).wait_exit().code(), Some(7), "{}", cluster.node(3).log_tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fewer_copies_that_stop_writes_are_announced_and_can_be_taken_back() {
    let mut cluster = Cluster::of(3);
    cluster.node_mut(3).kill();
    cluster.wait_down(3, &[1, 2]).await;
    let planned = json(&cluster, &["keyspace", "alter", "default", "--n", "2", "--plan"]).await;
    assert!(planned["plan"]["outages"][0].as_str().unwrap().ends_with("does not reach n3"), "{planned}");
    let altered = done(&cluster, &["keyspace", "alter", "default", "--n", "2"]).await;
    assert!(
        altered.stderr.contains("OUTAGE: with this change, requests to keyspace \"default\" will fail"),
        "{altered:?}"
    );

    let (address, client) = (cluster.node(1).client_address().to_string(), cluster.node(1).client());
    let advice = "keyspace alter default --n 3 --r 2 --w 2";
    let doctor = || mks_slow(&["--addr", &address, "doctor"]).text();
    cluster.eventually("the doctor names the way back", async |_| doctor().contains(advice)).await;
    done(&cluster, &Vec::from_iter(advice.split(' ').chain(["--wait"]))).await;
    for number in 0..KEYS {
        client.put_text(&format!("key {number}"), "value").await.unwrap();
    }
    assert!(!doctor().contains("QUORUM_MISSING"), "{}", doctor());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replacing_the_only_owner_of_partitions_needs_a_confirmation_and_reports_their_loss() {
    let mut cluster = Cluster::of(3);
    done(&cluster, &["keyspace", "create", "single", "--n", "1", "--r", "1", "--w", "1"]).await;
    cluster.node_mut(3).kill();
    joined(&mut cluster, 4).await;
    cluster.wait_down(3, &[1]).await;
    let plan = json(&cluster, &["node", "replace", "3", "--by", "4", "--plan"]).await;
    let partitions = &plan["lost"][0]["partitions"];
    assert!(matches!(partitions.as_u64(), Some(5 | 6)), "a third of 16: {plan}");
    assert_eq!(plan["lost"], json!([{ "keyspace": "single", "partitions": partitions, "partitions_total": 16 }]));

    let (replace, epoch) = (["node", "replace", "3", "--by", "4", "--wait"], plan["epoch"].to_string());
    let advice = format!("To accept the loss, repeat the command with --planned-in {epoch}");
    fails(&cluster, &format!("mks {}", replace.join(" ")), &advice);
    let output = done(&cluster, &[&replace[..], &["--planned-in", &epoch]].concat()).await;
    let loss = format!("LOST: the data of keyspace single in {partitions} of 16 partitions");
    assert!(output.stderr.contains("have lost data: single"), "before the wait: {output:?}");
    assert!(output.text().contains(&loss) && output.text().contains("Done, but data is lost"), "{output:?}");
    cluster
        .eventually("node 1 logs the loss", async |cluster| cluster.node(1).log().contains("partitions are lost"))
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scaling_from_three_to_five_nodes_and_back_under_load_loses_no_write() {
    let mut cluster = Cluster::with_default_partitions(3, "[limits]\nmove_keep_ms = 1000");
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    let workload = LwwWorkload::start(&clients, 1, KEYS);
    let load = Load::start_with_failover(&clients, 3, Durability::Os);
    workload.writes(100).await;
    joined(&mut cluster, 4).await;
    joined(&mut cluster, 5).await;
    node(&cluster, &["accept", "4", "5"]).await;
    let grown = owned(&cluster).await;
    assert!(grown.len() == 5 && grown.iter().all(|(_, share)| (153..=154).contains(share)), "evenly: {grown:?}");
    cluster
        .eventually("all five vote", async |cluster| {
            cluster.node(2).client().status().await.is_ok_and(|status| status.log.unwrap().voters.len() == 5)
        })
        .await;
    cluster
        .eventually("former owners have deleted the moved partitions", async |cluster| {
            let moves = json(cluster, &["moves"]).await;
            moves["over"] == true && moves["moves"].as_array().is_some_and(Vec::is_empty)
        })
        .await;

    node(&cluster, &["leave", "4", "5"]).await;
    for id in [4, 5] {
        assert!(cluster.node_mut(id).wait_exit().success(), "node {id} exits cleanly after leaving");
    }
    assert_eq!(owned(&cluster).await, [(1, 256), (2, 256), (3, 256)]);
    let history = workload.stop().await;
    load.stop().await.assert_unaffected(&clients[0]).await;
    history.assert_converged(&cluster, &clients).await;
    let log = cluster.node_mut(5).start_refused();
    assert!(log.contains("has left this cluster"), "a node that has left can't rejoin:\n{log}");
    let events = json(&cluster, &["epoch"]).await["events"].to_string();
    for what in ["n4 was accepted", "change 1 began", "n5 was asked to leave", "n5 has left"] {
        assert!(events.contains(what), "{what}: {events}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_never_accepted_leaves_like_any_other() {
    let mut cluster = Cluster::of(3);
    joined(&mut cluster, 4).await;
    node(&cluster, &["leave", "4"]).await;
    assert_eq!(owned(&cluster).await.len(), 3);
    assert!(cluster.node_mut(4).wait_exit().success(), "{}", cluster.node(4).log_tail());
    let log = cluster.node(4).log();
    assert!(log.contains("n4 has left this cluster, and other nodes hold all its data"), "{log}");
    assert!(cluster.node_mut(4).start_refused().contains("has left this cluster"));
    cluster.node_mut(4).start();
    assert_eq!(cluster.node_mut(4).wait_exit().code(), Some(7), "the exit code means that a restart can't help");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn membership_changes_requested_during_a_change_run_after_it() {
    let mut cluster = Cluster::with_default_partitions(3, "");
    for number in 0..50 {
        cluster.node(1).client().put_text(&format!("key-{number}"), "here").await.expect("three of three");
    }
    joined(&mut cluster, 4).await;
    joined(&mut cluster, 5).await;
    for change in [&["accept", "4"][..], &["accept", "5"], &["leave", "4"], &["weight", "5", "50"]] {
        done(&cluster, &[&["node"], change].concat()).await;
    }
    done(&cluster, &["moves", "--wait"]).await;
    let shares = owned(&cluster).await;
    assert_eq!(shares.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [1, 2, 3, 5], "{shares:?}");
    assert!((100..=115).contains(&shares[3].1), "half a share of 768 copies: {shares:?}");
    assert!(cluster.node_mut(4).wait_exit().success());
    for number in 0..50 {
        let found = cluster.node(5).client().get_text(&format!("key-{number}")).await.expect("all owners are up");
        assert_eq!(found.as_deref(), Some("here"), "key-{number}");
    }
}
