//! A rolling upgrade from a release to the current binary, under load.
//!
//! `./dev test-upgrade` runs these tests, with the binary of the release in `MKS_OLD_BIN`.

use super::answers::Answer;
use super::documents::{Documents, assert_documents_are_values, wait_compiled};
use super::increments::Increments;
use super::make::{
    ASKED, ASKED_FROM_LEVEL_5, FIRST, FROM_LEVEL_5, LAST, agreed, commands, perform, wait_same_epoch, without_plugin,
};
use super::{CASES, Case, everyday, regions};
use crate::bitcask::{Overwrites, segments};
use crate::browsing::versions;
use crate::regions::keys::wait_readable;
use crate::regions::layout::{self, EU, Layout, US};
use mks_client::{Client, Error, if_absent, key, put_if_request, put_item};
use mks_proto::v1::Durability;
use mks_tests_cluster::{
    Cluster, Load, LwwWorkload, Node, NodeSetup, SMALL_BITCASK, TextClient as _, curl, metric_sum, mks_at, mks_binary,
    mks_json, run, run_slow,
};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// The environment variable with the binary of the release.
pub(super) const OLD: &str = "MKS_OLD_BIN";
const IDS: [u64; 3] = [1, 2, 3];
/// Keys that clients put, delete and read at the same time.
const KEYS: u64 = 60;
/// A linearizable keyspace.
const STRONG: &str = "strong";
/// The writes that each load gets acknowledged at least, with each mix of releases.
const WRITES_PER_STAGE: u64 = 50;

/// The level that the cluster has reached.
pub(super) fn level(cluster: &Cluster) -> u32 {
    let epochs = mks_json(&cluster.node(1).client_address().to_string(), &["epoch"]);
    let level_of = |what: &str| what.split_once("reached level ")?.1.split(':').next()?.parse().ok();
    epochs["events"].as_array().unwrap().iter().filter_map(|event| level_of(event["what"].as_str()?)).max().unwrap_or(0)
}

/// Sends several kinds of writes and configuration changes through each node, and asserts that all nodes agree on the
/// counter.
fn assert_nodes_serve(cluster: &Cluster, old: &Path, stage: usize) {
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
            format!("put {name}-large {} --w 3", "v".repeat(32 << 10)),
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

/// Asserts that the cluster creates a linearizable keyspace, and that each node checks conditions in it.
async fn assert_conditions_work(cluster: &Cluster) {
    let create = ["keyspace", "create", STRONG, "--linearizable"];
    let creates = async |cluster: &Cluster| mks_at(&cluster.addresses(), &create).status == 0;
    cluster.eventually("the cluster knows that all members support the keyspace", creates).await;
    for id in IDS {
        let client = cluster.node(id).client();
        cluster.eventually("the keyspace is known", async |_| client.get_text_in(STRONG, "name").await.is_ok()).await;
        let request = put_if_request(key(STRONG, format!("name-{id}")), "value", if_absent());
        client.put_if(request.clone()).await.unwrap();
        assert!(client.put_if(request).await.unwrap_err().is_condition_failed(), "node {id}");
    }
}

/// Asserts that the history of the upgraded node `id` sends the `old_nodes` only calls that they know.
async fn assert_history_spares(cluster: &Cluster, id: u64, old_nodes: &[u64]) {
    let malformed = |old: &u64| metric_sum(&cluster.node(*old).metrics(), "mks_malformed_inputs_total", &[]) as u64;
    let before: u64 = old_nodes.iter().map(malformed).sum();
    let answers = async |cluster: &Cluster| curl(&[&cluster.node(id).url("/v1/admin/history")]).status == 200;
    cluster.eventually("the node has a history", answers).await;
    assert_eq!(old_nodes.iter().map(malformed).sum::<u64>(), before);
}

/// Asserts that the command lines of both releases back up the cluster, and that the current one reads the result.
fn assert_backups_work(cluster: &Cluster, old: &Path, stage: usize) {
    let (repository, addresses) = (cluster.path("backups").to_string_lossy().into_owned(), cluster.addresses());
    let done = |binary: &Path, arguments: &[&str]| {
        let place = if arguments.contains(&"create") { "--to" } else { "--from" };
        let output = run_slow(binary, &[arguments, &["--addr", &addresses, place, &repository, "--plain"]].concat());
        assert_eq!(output.status, 0, "stage {stage}: {} {arguments:?}: {output:?}", binary.display());
        output.text()
    };
    // The release writes only before the current binary does, because a later format may shut it out.
    let writer = if stage < 2 { old.to_owned() } else { mks_binary() };
    let (name, key) = (format!("stage-{stage}"), format!("stage-{stage}-1"));
    done(&writer, &["backup", "create", &name, "--keyspace", "default", "--keyspace", STRONG]);
    done(&mks_binary(), &["backup", "verify", &name, "--deep"]);
    assert!(done(&mks_binary(), &["export", "--backup", &name, "--key", &key]).contains(&key));
}

/// Asserts that the command line of the release backs up all keyspaces of the upgraded cluster.
async fn assert_release_backs_up(cluster: &Cluster, old: &Path) {
    crate::inspectors::wait_latest_level(cluster).await;
    let (repository, addresses) = (cluster.path("by-the-release").display().to_string(), cluster.addresses());
    // From level 9 on, these deletes leave other records than before.
    for keyspace in ["hits", "tags"] {
        assert_eq!(mks_at(&addresses, &["del", "stages", "--keyspace", keyspace]).status, 0);
    }
    let created = run_slow(old, &["--addr", &addresses, "backup", "create", "all", "--to", &repository, "--plain"]);
    assert_eq!(created.status, 0, "{created:?}");
    let verified = run_slow(mks_binary(), &["backup", "verify", "all", "--deep", "--from", &repository, "--plain"]);
    assert_eq!(verified.status, 0, "{verified:?}");
}

async fn restart(cluster: &mut Cluster, id: u64) {
    assert!(cluster.node_mut(id).terminate().success(), "node {id} stops cleanly");
    cluster.node_mut(id).set_binary(None);
    cluster.node_mut(id).start();
    cluster.node_mut(id).wait_ready();
    cluster.wait_back(id).await;
}

/// Starts a cluster of the release, and fills it. Returns it with its answers to queries.
async fn old_cluster(old: &Path) -> (Cluster, Vec<Answer>) {
    let mut cluster = Cluster::empty();
    for id in IDS {
        let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
        let node = cluster.add(id, &setup);
        node.set_binary(Some(old));
        node.start();
    }
    cluster.wait_ready();
    let (case, long) = (&Case { name: "upgrade", ..CASES[0] }, cluster.path("long"));
    case.wait_linked(&cluster).await;
    fs::write(&long, "a value of a file").unwrap();
    let address = cluster.node(1).client_address().to_string();
    perform(&address, &commands(&without_plugin(&format!("{FIRST}{FROM_LEVEL_5}{LAST}")), case, &long));
    let mut asked = commands(&without_plugin(&format!("{ASKED}{ASKED_FROM_LEVEL_5}")), case, &long);
    asked.retain(|command| command[0] != "keyspace");
    let answers = agreed(&cluster, &IDS, &asked).await;
    (cluster, answers)
}

/// A node of the release would not understand an intent, so no node may store one while such a node is a member.
async fn assert_transactions_wait_for_all_nodes(cluster: &Cluster, old_nodes: &[u64]) {
    if old_nodes.is_empty() {
        crate::inspectors::wait_latest_level(cluster).await;
    }
    for client in IDS.map(|id| cluster.node(id).client()) {
        let sent = client.transact(["first", "second"].map(|name| put_item(key(STRONG, name), "both")).into()).await;
        assert_eq!(sent.is_ok(), old_nodes.is_empty(), "{sent:?}");
        assert!(!sent.as_ref().is_err_and(Error::may_have_happened), "{sent:?}");
        assert_eq!(client.get_text_in(STRONG, "second").await.unwrap().is_some(), old_nodes.is_empty());
    }
}

async fn assert_upgrades(order: [u64; 3]) {
    let old = PathBuf::from(std::env::var_os(OLD).expect("MKS_OLD_BIN names the binary of a release"));
    let (mut cluster, before) = old_cluster(&old).await;
    assert_conditions_work(&cluster).await;
    let increments = Increments::start(&cluster, STRONG);
    let clients: Vec<Client> = IDS.map(|id| cluster.node(id).client()).to_vec();
    let load = Load::start_with_failover(&clients, 2, Durability::Sync);
    let (workload, begun) = (LwwWorkload::start(&clients, 1, KEYS), Instant::now());
    // The number of a stage is that of the upgraded nodes.
    for stage in 0..=order.len() {
        let (upgraded, old_nodes) = order.split_at(stage);
        if let Some(&id) = upgraded.last() {
            restart(&mut cluster, id).await;
            assert_history_spares(&cluster, id, old_nodes).await;
            println!("node {id} is upgraded after {:.1} s", begun.elapsed().as_secs_f64());
        }
        load.writes(WRITES_PER_STAGE).await;
        workload.writes(WRITES_PER_STAGE).await;
        assert_nodes_serve(&cluster, &old, stage);
        if let Some(&id) = upgraded.last() {
            assert_eq!(versions(cluster.node(id), &format!("stage-{stage}-1"), 3), ["live value on 1 2 3"]);
        }
        wait_same_epoch(&cluster, &IDS).await;
        increments.go_on(&cluster).await;
        if old_nodes.is_empty() {
            everyday::assert_served(&cluster).await;
        }
        assert_transactions_wait_for_all_nodes(&cluster, old_nodes).await;
        assert_backups_work(&cluster, &old, stage);
    }
    increments.assert_exact(&clients[0]).await;
    let (report, history) = (load.stop().await, workload.stop().await);
    println!(
        "{} puts and {} writes of contested keys were acknowledged",
        report.acknowledged.len(),
        history.acknowledged()
    );
    report.assert_unaffected(&clients[1]).await;
    history.assert_converged(&cluster, &clients).await;
    assert_release_backs_up(&cluster, &old).await;

    // Restart all nodes, to check that the new binary reads the formats that it has written since the upgrade.
    cluster.nodes().for_each(|node| assert!(node.terminate().success()));
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    let asked: Vec<_> = before.iter().map(|answer| answer.command.clone()).collect();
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_and_runs_the_validators_and_filters_of_a_newer_node() {
    let old = PathBuf::from(std::env::var_os(OLD).expect("MKS_OLD_BIN names the binary of a release"));
    let mut cluster = Cluster::empty();
    cluster.add(1, &NodeSetup::founder(2)).set_binary(Some(&old));
    cluster.add(2, &NodeSetup::joiner(&[1]));
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    let commands: [&[&str]; 4] = [
        &["keyspace", "create", "a", "--resolver", "highest-field", "--param", "field=/version"],
        &["keyspace", "create", "b", "--validator", "json-schema", "--param", "schema=true"],
        &["list", "--where", "/state=open"],
        &["range", "k", "--where", "/state=open"],
    ];
    let through = |cluster: &Cluster, id, command: &[&str]| {
        let address = cluster.node(id).client_address().to_string();
        run_slow(mks_binary(), &[&["--addr", &address], command].concat())
    };
    // The node of the release must run the builds of these plugins that the upgraded node installs.
    Documents::create(&cluster, 2, false).await.assert_served(&cluster, 1);
    restart(&mut cluster, 1).await;
    crate::inspectors::wait_latest_level(&cluster).await;
    for command in commands {
        let output = through(&cluster, 1, command);
        assert_eq!(output.status, 0, "{command:?}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_on_bitcask_and_can_go_back_until_the_level_rises() {
    let old = PathBuf::from(std::env::var_os(OLD).expect("MKS_OLD_BIN names the binary of a release"));
    let mut cluster = Cluster::empty();
    cluster.add(1, &NodeSetup::founder(2).with_adapter(SMALL_BITCASK)).set_binary(Some(&old));
    cluster.add(2, &NodeSetup::joiner(&[1]).with_adapter(SMALL_BITCASK)).set_binary(Some(&old));
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    // With one copy, the other node can't hide a loss.
    crate::space::done(cluster.node(1), "keyspace create single --n 1 --r 1 --w 1");
    cluster.wait_same_epoch().await;
    let mut model = Overwrites::new(&["single"], 32);
    for (id, binary) in [(1, None), (1, Some(&*old)), (1, None), (2, None), (1, None)] {
        model.run(&cluster.node(1).client(), 2_000, || cluster.nodes().for_each(Node::kill)).await;
        cluster.node_mut(id).set_binary(binary);
        cluster.nodes().for_each(Node::start);
        cluster.wait_ready();
        cluster.wait_back(id).await;
        model.check(&cluster.node(1).client()).await;
        if id == 2 {
            crate::inspectors::wait_latest_level(&cluster).await;
        }
    }
    assert!(segments(&cluster.node(1).data_dir().join("store")).next().is_some(), "the files have the new format");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_and_then_gets_a_second_region_under_load() {
    let old = PathBuf::from(std::env::var_os(OLD).expect("MKS_OLD_BIN names the binary of a release"));
    let (mut cluster, before) = old_cluster(&old).await;
    let load = Load::start_with_failover(&layout::clients(&cluster, &EU), 2, Durability::Sync);
    for upgraded in EU {
        load.writes(WRITES_PER_STAGE).await;
        restart(&mut cluster, upgraded).await;
    }
    crate::inspectors::wait_latest_level(&cluster).await;
    Layout::default().add_regions(&mut cluster).await;
    load.writes(WRITES_PER_STAGE).await;
    layout::extend_to_us(&cluster, "default").await;
    load.writes(WRITES_PER_STAGE).await;
    let report = load.stop().await;
    report.assert_unaffected(&cluster.node(EU[0]).client()).await;

    // The other keyspaces have stayed in the first region, and the second one serves them from there.
    let asked: Vec<_> = before.iter().map(|answer| answer.command.clone()).collect();
    for (before, after) in before.iter().zip(&agreed(&cluster, &US, &asked).await) {
        before.assert_same(after, "in the second region");
    }
    wait_readable(&cluster, US[0], report.acknowledged).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_with_its_regions_documents_parameters_and_validators() {
    let old = PathBuf::from(std::env::var_os(OLD).expect("MKS_OLD_BIN names the binary of a release"));
    let mut cluster = Cluster::empty();
    cluster.add(regions::EU, &NodeSetup::founder(1)).set_binary(Some(&old));
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    regions::add_regions(&mut cluster, Some(&old)).await;
    let mut documents = Documents::create(&cluster, regions::EU, true).await;
    // The last restart reads what the new binary has stored at its own level.
    for (stage, id) in [regions::US, regions::WITNESS, regions::EU, regions::US].into_iter().enumerate() {
        if stage == IDS.len() {
            crate::inspectors::wait_latest_level(&cluster).await;
        }
        restart(&mut cluster, id).await;
        wait_compiled(&cluster, id).await;
        regions::assert_regions(&cluster);
        IDS.into_iter().for_each(|id| documents.assert_served(&cluster, id));
    }
    assert_documents_are_values(&cluster).await;
}
