//! Follows `docs/operations/disasters.md`, one section after another.

use crate::backups::Shell;
use crate::inspectors::wait_latest_level;
use crate::regions::layout::{EU, Layout, US, WITNESS};
use crate::tutorial::{assert_as_shown, examples_in};
use mks_tests_cluster::{Cluster, NodeSetup};
use serde_json::Value;

const PAGE: &str = include_str!("../../../docs/operations/disasters.md");
const KEYS: u32 = 100;
/// The exit code of a node that its cluster refuses.
const REFUSED: i32 = 7;

/// Runs and checks the commands below a heading.
fn follow(shell: &Shell, heading: &str) {
    let section = PAGE.split("\n#").find(|part| part.trim_start_matches(['#', ' ']).lines().next() == Some(heading));
    for (command, shown) in examples_in(section.unwrap()) {
        let output = shell.run(&format!("exec 2>&1; {}", command.replace("/mnt/", "")));
        assert_as_shown(&command, &shown, output.status, &output.text());
    }
}

fn shell_at(cluster: &Cluster, id: u64) -> Shell {
    let mut shell = Shell::new();
    shell.addresses = cluster.node(id).client_address().to_string();
    shell
}

async fn wait_warning(cluster: &Cluster, shell: &Shell, code: &str, is_shown: bool) {
    let agrees = async |_: &Cluster| {
        let report = shell.run("mks --json doctor").text();
        !report.is_empty() && report.contains(code) == is_shown
    };
    cluster.eventually(&format!("{code} is shown: {is_shown}"), agrees).await;
}

/// Starts new nodes, and waits until the member `seed` lists them.
async fn start_new(cluster: &mut Cluster, ids: &[u64], seed: u64) {
    ids.iter().for_each(|id| cluster.add(*id, &NodeSetup::joiner(&[seed])).start());
    let have_joined = async |cluster: &Cluster| {
        let members = cluster.node(seed).client().members().await.unwrap_or_default();
        ids.iter().all(|id| members.iter().any(|member| member.node == *id))
    };
    cluster.eventually("the new nodes have joined", have_joined).await;
}

/// Waits until the keyspace `default` has these N, R and W, and no recovery has lowered any.
async fn wait_grown(cluster: &Cluster, shell: &Shell, goal: [u64; 3]) {
    let has_grown = async |_: &Cluster| {
        let keyspace = shell.json("keyspace show default");
        ["n", "r", "w"].map(|name| keyspace[name].as_u64().unwrap()) == goal
    };
    cluster.eventually("the copies are back", has_grown).await;
    wait_warning(cluster, shell, "COPIES_LOWERED", false).await;
}

fn assert_old_nodes_end(cluster: &mut Cluster, ids: &[u64]) {
    ids.iter().for_each(|id| cluster.node_mut(*id).start());
    for id in ids {
        assert_eq!(cluster.node_mut(*id).wait_exit().code(), Some(REFUSED), "node {id}");
    }
}

fn cluster_id(shell: &Shell) -> Value {
    shell.json("status")["cluster"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_three_nodes_recovers_and_grows_again_with_all_that_it_had() {
    let mut cluster = Cluster::of(3);
    wait_latest_level(&cluster).await;
    let shell = shell_at(&cluster, 2);
    shell.succeeds("mks keyspace create locks --linearizable; mks keyspace create visits --datatype pn-counter");
    cluster.wait_same_epoch().await;
    shell.fill("default", KEYS, "old");
    shell.succeeds("mks del k1; mks put lock ada -k locks; mks counter add home 5 -k visits");
    shell.succeeds("mks backup create before $TO_REPO; mks repair");
    let (id, keys) = (cluster_id(&shell), shell.export(""));
    let revision = || shell.json("get lock -k locks")["revision"].to_string().trim_matches('"').parse::<u64>().unwrap();
    let old_revision = revision();
    shell.fails("mks recover --yes", 1, &["nothing to recover"]);

    // The old nodes keep this write, and hints of it.
    cluster.node_mut(2).kill();
    shell_at(&cluster, 1).succeeds("mks put unseen value");
    [1, 3].into_iter().for_each(|id| cluster.node_mut(id).kill());
    cluster.node_mut(2).start();
    wait_warning(&cluster, &shell, "mks recover --plan", true).await;
    shell.fails("mks recover", 2, &["Nothing was changed", "--yes"]);
    follow(&shell, "Lost majority");
    assert_eq!((cluster_id(&shell), &shell.export("")), (id, &keys));
    assert_eq!(shell.succeeds("mks get lock -k locks; echo; mks counter get home -k visits").replace('\n', ""), "ada5");
    shell.succeeds("mks put lock bob -k locks; mks recover --yes; mks backup create after $TO_REPO");
    assert!(revision() > old_revision);
    wait_warning(&cluster, &shell, "COPIES_LOWERED", true).await;

    start_new(&mut cluster, &[4, 5], 2).await;
    follow(&shell, "Grow again");
    wait_grown(&cluster, &shell, [3, 2, 2]).await;
    assert_old_nodes_end(&mut cluster, &[1, 3]);
    assert_eq!(shell_at(&cluster, 5).export(""), keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_recovers_without_the_other_one_and_the_witness() {
    let mut cluster = Cluster::empty();
    Layout::default().start_all(&mut cluster).await;
    // The survivor with the lowest id begins the new log, on behalf of this one.
    let shell = shell_at(&cluster, US[1]);
    shell.fill("default", KEYS, "old");
    shell.succeeds("mks del k1");
    let (keys, lost) = (shell.export(""), [&EU[..], &[WITNESS]].concat());
    lost.iter().for_each(|id| cluster.node_mut(*id).kill());
    wait_warning(&cluster, &shell, "NO_LEADER", true).await;
    follow(&shell, "Lost majority");
    assert_eq!(shell.export(""), keys);

    start_new(&mut cluster, &[8, 9, 10, 11], US[0]).await;
    follow(&shell, "Grow again with regions");
    wait_grown(&cluster, &shell, [6, 2, 2]).await;
    assert_old_nodes_end(&mut cluster, &lost);
    cluster.node_mut(8).wait_ready();
    assert_eq!(shell_at(&cluster, 8).export(""), keys);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_region_alone_makes_a_backup_restores_a_key_and_restarts() {
    let mut cluster = Cluster::empty();
    Layout::default().start_all(&mut cluster).await;
    let shell = shell_at(&cluster, EU[0]);
    US.into_iter().for_each(|id| cluster.node_mut(id).kill());
    shell.succeeds("mks put order-1 paid");
    wait_warning(&cluster, &shell, "REGION_CUT", true).await;
    follow(&shell, "A region alone");

    [&EU[..], &[WITNESS]].concat().into_iter().for_each(|id| cluster.node_mut(id).kill());
    EU.into_iter().for_each(|id| cluster.node_mut(id).start());
    cluster.eventually("eu takes writes", async |_| shell.run("mks put order-2 sent").status == 0).await;
    US.into_iter().for_each(|id| cluster.node_mut(id).start());
    let in_us = shell_at(&cluster, US[0]);
    let has_both =
        async |_: &Cluster| in_us.run("mks get order-1; mks get order-2").text().replace('\n', "") == "paidsent";
    cluster.eventually("us has the writes of eu", has_both).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_notices_a_copy_of_its_cluster_until_that_has_its_own_identity() {
    let mut shell = Shell::new();
    let target =
        format!("[backup.targets.near]\nurl = {:?}\nkey_file = {:?}\n", shell.path("repo"), shell.path("backup.key"));
    let mut original = Cluster::configured(1, &target);
    wait_latest_level(&original).await;
    shell.connect(&original);
    shell.succeeds("mks put order paid; mks backup schedule near --every 1s --keep 1");
    original.eventually("there is a backup", async |_| !shell.listed("backups").is_empty()).await;
    let id = cluster_id(&shell);
    original.node_mut(1).terminate();

    let mut copy = Cluster::empty();
    std::fs::copy(original.key_path(), copy.key_path()).unwrap();
    original.node_mut(1).copy_data_dir(&copy.add(1, &NodeSetup::founder(1).with(&target)).data_dir());
    let before = shell.listed("backups").pop();
    copy.node_mut(1).start();
    copy.eventually("the copy has made a backup", async |_| shell.listed("backups").pop() > before).await;
    let staging = shell_at(&copy, 1);
    follow(&staging, "A copy of a cluster");
    assert_ne!(cluster_id(&staging), id);
    assert_eq!(
        (staging.succeeds("mks get order").as_str(), staging.json("backup schedule")),
        ("paid", Value::Array(Vec::new()))
    );

    let foreign = shell.listed("backups");
    original.node_mut(1).start();
    wait_warning(&original, &shell, "BACKUP_OF_CLONE", true).await;
    assert!(foreign.iter().all(|name| shell.listed("backups").contains(name)), "the schedule deletes no old backups");
}
