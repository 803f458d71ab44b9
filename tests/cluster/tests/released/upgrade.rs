//! A rolling upgrade from a release to the current binary, under load.
//!
//! `./dev test-upgrade` runs these tests, with the binary of the release in `MKS_OLD_BIN`.

use super::answers::Answer;
use super::make::{FIRST, LAST, agreed, asked, commands, perform};
use super::{CASES, Case};
use mks_client::{Client, if_absent, key, put_if_request};
use mks_proto::v1::Durability;
use mks_tests_cluster::{Cluster, Load, LwwWorkload, Node, NodeSetup, TextClient as _, curl, metric_sum, mks_at, run};
use std::fs;
use std::path::PathBuf;
use std::time::Instant;

/// The environment variable with the binary of the release.
const OLD: &str = "MKS_OLD_BIN";
const IDS: [u64; 3] = [1, 2, 3];
/// Keys that clients put, delete and read at the same time.
const KEYS: u64 = 60;
/// A linearizable keyspace, which the release can't have.
const STRONG: &str = "strong";

/// Sends several kinds of writes and configuration changes through each node, and asserts that all nodes agree on the
/// counter.
async fn assert_nodes_serve(cluster: &Cluster, old: &str, stage: usize) {
    let count = |id: u64| {
        let output =
            mks_at(&cluster.node(id).client_address().to_string(), &["counter", "get", "stages", "--keyspace", "hits"]);
        output.text().trim().parse::<usize>().unwrap_or_default()
    };
    for id in IDS {
        let address = cluster.node(id).client_address().to_string();
        let name = format!("stage-{stage}-{id}");
        let commands = [
            format!("keyspace create {name} --resolver keep-siblings"),
            format!("keyspace alter {name} --ttl 1d"),
            format!("put {name} value --keyspace {name}"),
            format!("put {name} other --keyspace {name}"),
            format!("put {name} value --w 3"),
            format!("put {name}-gone value --keyspace pairs"),
            format!("del {name}-gone --keyspace pairs"),
            "counter add stages --keyspace hits".to_owned(),
            format!("set add stages {name} --keyspace tags"),
            "status".to_owned(),
            "node list".to_owned(),
        ];
        for command in commands {
            // Use the release's command line for node 2 and the current one for the others, to test mixed versions.
            let words: Vec<&str> = ["--addr", &address].into_iter().chain(command.split(' ')).collect();
            let output = if id == 2 { run(old, &words, b"") } else { mks_at(&address, &words[2..]) };
            assert_eq!(output.status, 0, "stage {stage}, node {id}: {command}: {output:?}");
        }
    }
    for id in IDS {
        assert_eq!(count(id), IDS.len() * (stage + 1), "stage {stage}, node {id}: each addition counts once");
    }
}

/// Asserts that no node creates a linearizable keyspace, or writes a conditional put, while one runs the release.
async fn assert_conditions_are_refused(cluster: &Cluster, old_nodes: &[u64]) {
    for id in IDS {
        let (address, client) = (cluster.node(id).client_address().to_string(), cluster.node(id).client());
        // A node of the release ignores the option and creates a plain keyspace, which the command line then reports.
        let name = if old_nodes.contains(&id) { format!("plain-{}-{id}", old_nodes.len()) } else { STRONG.to_owned() };
        let created = mks_at(&address, &["keyspace", "create", &name, "--linearizable"]);
        assert!(created.status != 0 && created.stderr.contains("upgrade"), "node {id}: {created:?}");
        assert_eq!(client.get_text_in(STRONG, "name").await.unwrap_err().reason(), "UNKNOWN_KEYSPACE", "node {id}");

        // The first client sends a unary call, and the second uses a session.
        for client in [client.clone(), client.clone().discover().await.unwrap()] {
            let written = client.put_if(put_if_request(key("", "conditional"), "value", if_absent())).await;
            assert!(written.is_err(), "node {id}: {written:?}");
        }
        let put = mks_at(&address, &["put", "conditional", "value", "--if-absent"]);
        assert_ne!(put.status, 0, "node {id}: {put:?}");
        assert_eq!(client.get_text("conditional").await.unwrap(), None, "node {id} has ignored the condition");
    }
}

/// Asserts that an upgraded cluster creates a linearizable keyspace, and that each node checks conditions in it.
async fn assert_conditions_work(cluster: &Cluster) {
    let create = ["keyspace", "create", STRONG, "--linearizable"];
    let creates = async |cluster: &Cluster| mks_at(&cluster.addresses(), &create).status == 0;
    cluster.eventually("the cluster knows that all members are upgraded", creates).await;
    for id in IDS {
        let client = cluster.node(id).client();
        cluster.eventually("the keyspace is known", async |_| client.get_text_in(STRONG, "name").await.is_ok()).await;
        let request = put_if_request(key(STRONG, format!("name-{id}")), "value", if_absent());
        client.put_if(request.clone()).await.unwrap();
        assert!(client.put_if(request).await.unwrap_err().is_condition_failed(), "node {id}");
    }
}

/// Asserts that the history of the upgraded node `id` explains why it lacks the `old_nodes`, and does not ask them.
async fn assert_history_spares(cluster: &Cluster, id: u64, old_nodes: &[u64]) {
    let malformed = |old: &u64| metric_sum(&cluster.node(*old).metrics(), "mks_malformed_inputs_total", &[]) as u64;
    let before: u64 = old_nodes.iter().map(malformed).sum();
    let explains = async |cluster: &Cluster| {
        let history = curl(&[&cluster.node(id).url("/v1/admin/history")]).text();
        history.matches("it runs an older release").count() == old_nodes.len()
    };
    cluster.eventually("the history names the nodes of the release", explains).await;
    assert_eq!(old_nodes.iter().map(malformed).sum::<u64>(), before);
}

async fn restart(cluster: &mut Cluster, id: u64) {
    assert!(cluster.node_mut(id).terminate().success(), "node {id} stops cleanly");
    cluster.node_mut(id).set_binary(None);
    cluster.node_mut(id).start();
    cluster.node_mut(id).wait_ready();
    cluster.wait_back(id).await;
}

async fn assert_upgrades(order: [u64; 3]) {
    let old = PathBuf::from(std::env::var_os(OLD).expect("MKS_OLD_BIN names the binary of a release"));
    let old_text = old.to_string_lossy().into_owned();
    let mut cluster = Cluster::empty();
    for id in IDS {
        let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
        let node = cluster.add(id, &setup);
        node.set_binary(Some(&old));
        node.start();
    }
    cluster.wait_ready();
    let (case, long) = (&Case { name: "upgrade", ..CASES[0] }, cluster.path("long"));
    fs::write(&long, "a value of a file").unwrap();
    let without_plugin = |text: &str| text.lines().filter(|line| !line.contains("doc")).collect::<Vec<_>>().join("\n");
    perform(&cluster.addresses(), &commands(&without_plugin(&format!("{FIRST}{LAST}")), case, &long));
    let asked: Vec<_> = asked(case, &long).into_iter().filter(|command| command[0] != "keyspace").collect();
    let asked: Vec<_> = asked.into_iter().filter(|command| !command.iter().any(|word| word.contains("doc"))).collect();
    let before: Vec<Answer> = agreed(&cluster, &IDS, &asked).await;

    let clients: Vec<Client> = IDS.map(|id| cluster.node(id).client()).to_vec();
    let load = Load::start_with_failover(&clients, 2, Durability::Sync);
    let (workload, begun) = (LwwWorkload::start(&clients, 1, KEYS), Instant::now());
    assert_nodes_serve(&cluster, &old_text, 0).await;
    for (stage, id) in (1..).zip(order) {
        assert_conditions_are_refused(&cluster, &order[stage - 1..]).await;
        restart(&mut cluster, id).await;
        assert_history_spares(&cluster, id, &order[stage..]).await;
        assert_nodes_serve(&cluster, &old_text, stage).await;
        println!("node {id} is upgraded after {:.1} s", begun.elapsed().as_secs_f64());
    }
    assert_conditions_work(&cluster).await;
    let (report, history) = (load.stop().await, workload.stop().await);
    println!(
        "{} puts and {} writes of contested keys were acknowledged",
        report.acknowledged.len(),
        history.acknowledged()
    );
    report.assert_unaffected(&clients[1]).await;
    history.assert_converged(&cluster, &clients).await;

    // Restart all nodes, to check that the new binary reads the formats that it has written since the upgrade.
    cluster.nodes().for_each(|node| assert!(node.terminate().success()));
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    let after = agreed(&cluster, &IDS, &asked).await;
    for (before, after) in before.iter().zip(&after) {
        before.assert_same(after, "after the upgrade");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_from_its_founder_on_and_clients_notice_nothing() {
    assert_upgrades([1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_with_its_founder_last_and_clients_notice_nothing() {
    assert_upgrades([3, 2, 1]).await;
}
