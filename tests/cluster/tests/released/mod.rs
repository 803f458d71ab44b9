//! Backward compatibility: the current binary opens data directories that a release wrote, and finds all data.
//!
//! `tests/released/RELEASE/data/` has an archive for each [`Case`]. It contains the nodes' data directories and
//! configs, the keys, and the release's response for every value (`answers.jsonl`). `./dev keep-release` creates the
//! archives with [`make`].

mod answers;
mod archive;
mod backups;
mod checkpoints;
mod clients;
mod documents;
mod erasure;
mod everyday;
mod increments;
mod linearizable;
mod make;
mod order;
mod record;
mod recovery;
mod regions;
mod shapes;
mod upgrade;

use crate::engines::lacks_rocksdb;
use crate::security::{fails, until_prints};
use crate::space::{SHORT_EPOCHS, listed};
use answers::{Answer, answer_of};
use archive::{archives, start_unpacked, unpacked};
use mks_logic::model::record::Record;
use mks_logic::port::Table;
use mks_store::Options;
use mks_tests_cluster::{Cluster, Node, NodeSetup, metric_sum, mks_at};
use std::ops::ControlFlow;
use std::path::Path;

const ANSWERS: &str = "answers.jsonl";
/// The setting with which an engine keeps most values in blob files.
const SEPARATED: &str = "options = { separate_values_from = '64 B' }";
/// fjall without adapters, so that a test can read the stored records.
const PLAIN_FJALL: &str = "['fjall']";

/// The cluster in one archive.
struct Case {
    /// The name of the archive.
    name: &'static str,
    /// The fixed network of the nodes ([`Cluster::at`]), because their addresses are stored in the epoch log.
    place: u8,
    /// The name of an engine, which then gets adapters, or a complete list of adapters as TOML.
    engine: &'static str,
    nodes: u64,
    /// The node that was down during the last writes, so that the others stored hints for it.
    away: Option<u64>,
    /// More TOML for the configs of a new archive. It begins in the section `storage`.
    config: &'static str,
}

/// The nodes of a cluster have different adapters. `away` varies, so that some case has hints behind each adapter.
const CASES: [Case; 6] = [
    Case { name: "cluster-fjall", place: 1, engine: "fjall", nodes: 3, away: Some(3), config: "" },
    Case { name: "cluster-rocksdb", place: 2, engine: "rocksdb", nodes: 3, away: Some(1), config: "" },
    Case { name: "cluster-bitcask", place: 3, engine: "bitcask", nodes: 3, away: Some(2), config: "" },
    Case { name: "single-fjall", place: 4, engine: "fjall", nodes: 1, away: None, config: SEPARATED },
    Case { name: "single-rocksdb", place: 5, engine: "rocksdb", nodes: 1, away: None, config: SEPARATED },
    Case { name: "single-bitcask", place: 6, engine: "bitcask", nodes: 1, away: None, config: "" },
];

impl Case {
    fn named(name: &str) -> &'static Self {
        CASES.iter().find(|case| case.name == name).expect("the case exists")
    }

    fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.nodes
    }

    /// Waits until each node reaches all others.
    async fn wait_linked(&self, cluster: &Cluster) {
        for id in self.ids() {
            cluster.wait_linked(id).await;
        }
    }
}

/// Waits until the nodes reach each other, and every hint in the archive is delivered to its owner.
async fn assert_delivered(cluster: &Cluster, case: &Case, hints: u64) {
    case.wait_linked(cluster).await;
    let delivered = async |cluster: &Cluster| {
        let (mut waiting, mut replayed) = (0, 0.0);
        for id in case.ids() {
            let Ok(members) = cluster.node(id).client().members().await else { return false };
            waiting += members.iter().map(|member| member.hints).sum::<u64>();
            replayed += metric_sum(&cluster.node(id).metrics(), "mks_hints_replayed_total", &[]);
        }
        waiting == 0 && replayed >= hints as f64
    };
    cluster.eventually(&format!("all {hints} hints are delivered"), delivered).await;
}

/// Asserts that data of the release can still be changed: siblings (with a context from the release), counters and
/// plain keys.
fn assert_writable(cluster: &Cluster, answers: &[Answer]) {
    let addresses = cluster.addresses();
    let done = |arguments: &[&str]| {
        let output = mks_at(&addresses, arguments);
        assert_eq!(output.status, 0, "{arguments:?}: {output:?}");
        output.text().trim().to_owned()
    };
    let cart = answers.iter().find(|answer| answer.command.starts_with(&["get".into(), "cart".into()]));
    let context =
        cart.expect("a key with siblings")["context"].as_str().expect("causal reads have a context").to_owned();
    done(&["put", "cart", "settled", "--keyspace", "carts", "--context", &context]);
    assert_eq!(done(&["get", "cart", "--keyspace", "carts"]), "settled");

    let before: i64 = done(&["counter", "get", "page", "--keyspace", "hits"]).parse().unwrap();
    done(&["counter", "add", "page", "--keyspace", "hits"]);
    assert_eq!(done(&["counter", "get", "page", "--keyspace", "hits"]), (before + 1).to_string());

    // The installed plugin resolves new conflicts: the biggest value stays.
    done(&["put", "later", "a longer one", "--keyspace", "docs"]);
    done(&["put", "later", "short", "--keyspace", "docs"]);
    assert_eq!(done(&["get", "later", "--keyspace", "docs"]), "a longer one");
}

/// The encoded record of `key` in a stopped node without adapters.
fn stored_record(node: &Node, key: &str) -> Option<Vec<u8>> {
    let store = mks_store::open(&Options { directory: node.data_dir().join("store"), ..Options::default() }).unwrap();
    let mut found = None;
    let visit = &mut |engine_key: &[u8], value: &[u8]| {
        if engine_key.windows(key.len()).any(|part| part == key.as_bytes()) {
            found = Some(value.to_vec());
        }
        ControlFlow::Continue(())
    };
    store.scan(Table::Records, &[], None, visit).unwrap();
    found
}

/// Asserts that a stopped node without adapters stores no value for `key`. The tombstone may be purged, because each
/// keyspace that gets a corrected data type starts an epoch.
fn assert_deleted(node: &Node, key: &str) {
    let Some(stored) = stored_record(node, key) else { return };
    let record = Record::decode(&stored.into()).expect("the record decodes");
    let deleted = record.versions().iter().all(|version| version.value.is_none());
    assert!(deleted, "node {} still has a value of {key:?}", node.id());
}

fn assert_answers(node: &Node, answers: &[Answer], archive: &Path) {
    for answer in answers {
        answer.assert_same(&answer_of(node, &answer.command), &format!("{}, node {}", archive.display(), node.id()));
    }
}

async fn assert_opens(name: &str) {
    let case = Case::named(name);
    if case.engine == "rocksdb" && lacks_rocksdb(&format!("released data of {name}")) {
        return;
    }
    for archive in archives(case) {
        let mut cluster = unpacked(case, &archive);
        let (hints, answers) = answers::read(&cluster.path(ANSWERS));
        start_unpacked(&mut cluster, &[]);
        assert_delivered(&cluster, case, hints).await;
        case.ids().for_each(|id| assert_answers(cluster.node(id), &answers, &archive));
        if make::has_blob_files(cluster.node(1)) {
            // A compaction moves the live values out of the release's blob files.
            make::compact(&cluster);
            assert_answers(cluster.node(1), &answers, &archive);
        }
        assert_writable(&cluster, &answers);
        for node in cluster.nodes() {
            assert!(node.terminate().success(), "node {} stops cleanly", node.id());
        }
        if case.engine == "fjall" && case.nodes > 1 {
            assert_deleted(cluster.node(1), "gone");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_values_and_tombstones_of_a_release_are_purged() {
    let case = Case::named("cluster-fjall");
    for archive in archives(case) {
        let mut cluster = unpacked(case, &archive);
        let (hints, answers) = answers::read(&cluster.path(ANSWERS));
        start_unpacked(&mut cluster, &SHORT_EPOCHS);
        assert_delivered(&cluster, case, hints).await;
        // The release left the expired value of "brief", and the tombstones of "lost" and "gone".
        let has_purged = |node: &Node| {
            metric_sum(&node.metrics(), "mks_tombstones_purged_total", &[]) >= 3.0
                && listed(node, "default")["usage"]["reclaimable_bytes"] == 0
        };
        let all_have_purged = async |cluster: &Cluster| case.ids().all(|id| has_purged(cluster.node(id)));
        cluster.eventually("all nodes have purged three records", all_have_purged).await;
        assert_answers(cluster.node(3), &answers, &archive);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_cluster_on_fjall_opens_with_all_its_data() {
    assert_opens("cluster-fjall").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_cluster_on_rocksdb_opens_with_all_its_data() {
    assert_opens("cluster-rocksdb").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_cluster_on_bitcask_opens_with_all_its_data() {
    assert_opens("cluster-bitcask").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_single_node_on_fjall_opens_with_all_its_data() {
    assert_opens("single-fjall").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_single_node_on_rocksdb_opens_with_all_its_data() {
    assert_opens("single-rocksdb").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_released_single_node_on_bitcask_opens_with_all_its_data() {
    assert_opens("single-bitcask").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_an_old_release_serves_all_its_data_once_its_lost_member_is_replaced() {
    let case = Case::named("cluster-fjall");
    let archive = archive_of_an_old_cluster(case);
    let mut cluster = unpacked(case, &archive);
    let (_, mut answers) = answers::read(&cluster.path(ANSWERS));
    // This answer names node 3 as a holder of the plugin.
    answers.retain(|answer| answer.command[0] != "plugin");
    [1, 2].into_iter().for_each(|id| cluster.node_mut(id).start());
    for id in [1, 2] {
        let ready = format!("curl -s {}", cluster.node(id).url("/ready"));
        until_prints(&cluster, &ready, "n3 does not answer. If it is lost for good").await;
    }
    fails(&cluster, "mks keyspace create later", "NOT_UPGRADED");
    fails(&cluster, "mks export --deadline 20s", "waits until all members are upgraded");
    let down = "echo down: $(mks node list | grep DOWN | awk '{ print $2 }') only";
    until_prints(&cluster, down, "down: 3 only").await;

    cluster.add(4, &NodeSetup::joiner(&[1])).start();
    until_prints(&cluster, "mks node replace 3 --by 4 && echo replaced", "replaced").await;
    until_prints(&cluster, "mks moves --wait && echo moved", "moved").await;
    for id in [1, 2, 4] {
        let ready = format!("curl -sf {} && echo serves", cluster.node(id).url("/ready"));
        until_prints(&cluster, &ready, "serves").await;
    }
    assert_answers(cluster.node(4), &answers, &archive);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_survivor_of_a_cluster_of_an_old_release_serves_after_a_recovery() {
    let case = Case { nodes: 1, ..*Case::named("cluster-fjall") };
    let archive = archive_of_an_old_cluster(&case);
    let mut cluster = unpacked(&case, &archive);
    cluster.node_mut(1).start();
    until_prints(&cluster, "mks status", "If a majority is lost for good, run `mks recover`").await;
    until_prints(&cluster, "mks recover --plan", "Survivors").await;
    crate::security::installs(&cluster, "mks recover --yes");
    until_prints(&cluster, "mks put after recovery && mks get after", "recovery").await;
    let (_, answers) = answers::read(&cluster.path(ANSWERS));
    let gets = answers.into_iter().filter(|answer| answer.command[0] == "get");
    assert_answers(cluster.node(1), &Vec::from_iter(gets), &archive);
}

/// The files of a cluster of 0.3.0, whose level is below the one from which nodes serve.
fn archive_of_an_old_cluster(case: &Case) -> std::path::PathBuf {
    archives(case).into_iter().find(|path| path.to_string_lossy().contains("b3251cc")).unwrap()
}
