//! A node that was down catches up through hinted handoff, read repair and anti-entropy.

use crate::browsing::{search, versions};
use crate::session::{burst, operation};
use mks_client::{Channel, Client, Retry, get_request, key};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::session_operation::Operation;
use mks_proto::v1::session_result::Result as Outcome;
use mks_proto::v1::{BatchItem, BatchRequest, GetRequest, ReadOptions, RingRequest};
use mks_tests_cluster::{Cluster, NodeSetup, TextClient as _, metric, metric_sum, mks, mks_repair, text};
use std::time::Duration;

const KEYS: usize = 500;
/// The number of keys that change while a node is down, in the large tests. The full measurement uses
/// `MKS_REPAIR_KEYS=100000`.
const MANY: usize = 20_000;
/// Items of one batch.
const BATCH: usize = 1_000;

fn many() -> usize {
    let text = std::env::var("MKS_REPAIR_KEYS").ok();
    text.map_or(MANY, |text| text.parse().expect("MKS_REPAIR_KEYS is a number of keys"))
}

fn name(i: usize) -> String {
    format!("missed-{i}")
}

async fn write_all(client: &Client, keys: usize, value: &str) {
    for first in (0..keys).step_by(BATCH) {
        let item =
            |i| BatchItem { key: Some(key("", name(i))), value: Some(value.to_owned().into()), ..BatchItem::default() };
        let items = (first..keys.min(first + BATCH)).map(item).collect();
        let results = client.batch(BatchRequest { items, options: None }).await.expect("a batch").results;
        let failed = results.iter().filter_map(|r| match &r.result {
            Some(mks_proto::v1::batch_result::Result::Written(_)) => None,
            other => Some(other),
        });
        assert_eq!(failed.collect::<Vec<_>>(), Vec::<&Option<_>>::new(), "two of three owners are a quorum");
    }
}

/// A read with R = 1. It uses only the coordinator's own store, because each of three nodes owns every key.
fn from_own_disk(i: usize) -> GetRequest {
    let options = ReadOptions { r: Some(1), deadline_ms: Some(60_000), ..ReadOptions::default() };
    GetRequest { options: Some(options), ..get_request(key("", name(i))) }
}

/// How many of the keys have this value on the node's own disk.
async fn held(client: &Client, keys: usize, value: &str) -> usize {
    let reads = (0..keys).map(|i| operation(i as u64, Operation::Get(from_own_disk(i))));
    let found = burst(client, reads.collect()).await;
    let is_held =
        |outcome: &&Outcome| matches!(outcome, Outcome::Found(f) if f.version.as_ref().unwrap().value == *value);
    found.values().filter(is_held).count()
}

/// Starts three nodes with these `[limits]`, kills node 3, and then overwrites every key.
async fn behind(limits: &str, keys: usize) -> Cluster {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
        cluster.add(id, &setup.with(&format!("[limits]\n{limits}"))).start();
    }
    cluster.wait_ready();
    write_all(&cluster.node(1).client(), keys, "old").await;
    // The writes needed only two owners. Wait for node 3, or its missing old values would become hints too.
    cluster
        .eventually("node 3 holds everything", async |cluster| {
            held(&cluster.node(3).client(), keys, "old").await == keys
        })
        .await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.node_mut(3).kill();
    write_all(&cluster.node(1).client(), keys, "new").await;
    cluster
}

/// Restarts node 1, so that it forgets the partitions with dropped hints. Otherwise it would run anti-entropy on them
/// as soon as node 3 is back.
fn forget_what_needs_sync(cluster: &mut Cluster) {
    cluster.node_mut(1).terminate();
    cluster.node_mut(1).start();
    cluster.node_mut(1).wait_ready();
}

fn bring_back(cluster: &mut Cluster) {
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
}

/// The number of hints that `client`'s node keeps for node 3.
async fn pending_hints(client: &Client) -> u64 {
    let members = client.members().await.expect("a running node lists the members");
    members.iter().find(|member| member.node == 3).map_or(0, |member| member.hints)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hints_bring_a_restarted_node_up_to_date_and_show_in_the_status() {
    let keys = many();
    let mut cluster = behind("sync_period_ms = 86400000", keys).await;
    cluster
        .eventually("node 1 has a hint for every write", async |cluster| {
            pending_hints(&cluster.node(1).client()).await == keys as u64
        })
        .await;
    // Hints survive a restart of the node that keeps them.
    forget_what_needs_sync(&mut cluster);
    cluster
        .eventually("node 1 has reloaded its hints", async |cluster| {
            pending_hints(&cluster.node(1).client()).await == keys as u64
        })
        .await;
    let begun = std::time::Instant::now();
    bring_back(&mut cluster);
    cluster
        .eventually("all hints are delivered", async |cluster| pending_hints(&cluster.node(1).client()).await == 0)
        .await;
    println!("{keys} hints were delivered {:.1} s after the node was started", begun.elapsed().as_secs_f64());
    assert_eq!(held(&cluster.node(3).client(), keys, "new").await, keys);
    let metrics = cluster.node(1).metrics();
    assert_eq!(metric(&metrics, "mks_hints_replayed_total", &[]), keys as f64);
    assert_eq!(metric(&metrics, "mks_repairs_total", &["cause=\"hint\""]), keys as f64);
    assert_eq!(metric_sum(&metrics, "mks_hints_dropped_total", &[]), 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropped_hints_trigger_anti_entropy_and_show_in_the_status() {
    let keys = many();
    // Periodic anti-entropy is a day away, so only the dropped hints can trigger a comparison.
    let limits = "hint_bytes_per_owner_max = 0\nrepairs_max = 0\nsync_period_ms = 86400000";
    let mut cluster = behind(limits, keys).await;
    let address = cluster.node(1).client_address().to_string();
    let to_compare = || {
        let output = mks(&["--addr", &address, "--json", "status"]);
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
        status["members"][2]["needs_sync"].as_u64().expect("a number of partitions")
    };
    cluster.eventually("every partition needs a comparison", async |_| to_compare() == 16).await;
    let dropped = ["reason=\"no_room\""];
    assert!(metric(&cluster.node(1).metrics(), "mks_hints_dropped_total", &dropped) > 0.0);

    let begun = std::time::Instant::now();
    bring_back(&mut cluster);
    cluster.eventually("every partition was compared", async |_| to_compare() == 0).await;
    println!("{keys} keys were repaired {:.1} s after the node was started", begun.elapsed().as_secs_f64());
    assert_eq!(held(&cluster.node(3).client(), keys, "new").await, keys);
    let metrics = cluster.node(1).metrics();
    assert!(metric(&metrics, "mks_repairs_total", &["cause=\"sync\""]) >= keys as f64 * 0.9, "node 1 sent them");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn browsing_the_owners_repairs_nothing_and_needs_no_quorum() {
    let mut cluster = behind("hint_bytes_per_owner_max = 0\nsync_period_ms = 86400000", 1).await;
    forget_what_needs_sync(&mut cluster);
    bring_back(&mut cluster);
    // On a busy machine, node 3 may have been killed before it stored the old value.
    let before = versions(cluster.node(3), &name(0), 3);
    assert!(before == ["live new on 1 2", "replaced old on 3"] || before == ["live new on 1 2"], "{before:?}");
    for id in [3, 1, 2] {
        search(cluster.node(id), "prefix=missed");
        assert_eq!(versions(cluster.node(id), &name(0), 3), before);
    }
    cluster.node_mut(3).kill();
    cluster.node(2).signal("STOP");
    assert_eq!(versions(cluster.node(1), &name(0), 1), ["live new on 1"]);
    assert_eq!(search(cluster.node(1), "prefix=missed")[0]["preview"], "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_repair_updates_a_stale_owner() {
    // With hints and periodic anti-entropy disabled, only read repair is left.
    let mut cluster = behind("hint_bytes_per_owner_max = 0\nsync_period_ms = 86400000", KEYS).await;
    forget_what_needs_sync(&mut cluster);
    bring_back(&mut cluster);
    let client = cluster.node(1).client();
    // Don't read through node 3 yet: as the coordinator, it would repair itself. A key is absent on node 3 if the node
    // was killed before it stored the first write. Node 1 skips repairs while node 3 is slow, so the reads repeat.
    cluster
        .eventually("node 1 has sent the read repairs", async |cluster| {
            for i in 0..KEYS {
                let options = ReadOptions { r: Some(3), ..ReadOptions::default() };
                let request = GetRequest { options: Some(options), ..get_request(key("", name(i))) };
                assert_eq!(client.get(request).await.map(text).expect("all owners answer").as_deref(), Some("new"));
            }
            let metrics = cluster.node(1).metrics();
            let repaired = |cause: &str| metric(&metrics, "mks_repairs_total", &[&format!("cause=\"{cause}\"")]);
            repaired("stale") + repaired("absent") >= KEYS as f64 * 0.95
        })
        .await;
    cluster
        .eventually("node 3 has stored the repairs", async |cluster| {
            held(&cluster.node(3).client(), KEYS, "new").await == KEYS
        })
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn anti_entropy_alone_makes_the_owners_converge() {
    // Hints and read repair are disabled, and the restart of node 1 clears its list of partitions with dropped hints.
    let limits = "hint_bytes_per_owner_max = 0\nrepairs_max = 0\nsync_period_ms = 2000\nsync_quiet_ms = 200";
    let mut cluster = behind(limits, KEYS).await;
    forget_what_needs_sync(&mut cluster);
    bring_back(&mut cluster);
    // Watch only the metrics, so that no read happens before anti-entropy is done.
    cluster
        .eventually("anti-entropy has sent node 3 the missed writes", async |cluster| {
            let of = |id: u64, name: &str| metric(&cluster.node(id).metrics(), name, &[]);
            let sent = of(1, "mks_sync_records_sent_total") + of(2, "mks_sync_records_sent_total");
            sent + of(3, "mks_sync_records_received_total") >= KEYS as f64
        })
        .await;
    cluster
        .eventually("node 3 holds every key", async |cluster| {
            held(&cluster.node(3).client(), KEYS, "new").await == KEYS
        })
        .await;
    for id in 1..=3 {
        let metrics = cluster.node(id).metrics();
        for cause in ["stale", "absent", "own_disk", "hint"] {
            assert_eq!(metric(&metrics, "mks_repairs_total", &[&format!("cause=\"{cause}\"")]), 0.0, "{cause}");
        }
        assert_eq!(metric(&metrics, "mks_sync_sessions_total", &["outcome=\"plugin_drift\""]), 0.0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_manual_repair_does_not_wait_for_periodic_anti_entropy() {
    let limits = "hint_bytes_per_owner_max = 0\nrepairs_max = 0\nsync_period_ms = 86400000";
    let mut cluster = behind(limits, KEYS).await;
    forget_what_needs_sync(&mut cluster);
    bring_back(&mut cluster);
    let address = cluster.node(3).client_address().to_string();
    cluster.eventually("a repair finds all links up", async |cluster| mks_repair(cluster.node(3))["failed"] == 0).await;
    assert_eq!(held(&cluster.node(3).client(), KEYS, "new").await, KEYS);
    let strange = mks(&["--addr", &address, "repair", "--partition", "60000"]);
    assert_eq!(strange.status, 1, "{strange:?}");
}

/// Runs `mks put --sloppy` through `node`. Returns the number of owners and of fallback nodes that stored the write.
fn sloppy_put(cluster: &Cluster, node: u64, name: &str) -> (u64, u64) {
    let address = cluster.node(node).client_address().to_string();
    let output = mks(&["--addr", &address, "--json", "put", name, "kept", "--sloppy", "--deadline", "30s"]);
    assert_eq!(output.status, 0, "{output:?}");
    let written: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
    (written["acks"].as_u64().unwrap(), written["hints"].as_u64().unwrap())
}

/// The owners of a key, and the other nodes.
async fn owners_and_others(cluster: &Cluster, name: &str) -> (Vec<u64>, Vec<u64>) {
    let ask = |mut admin: AdminClient<Channel>| {
        let request = RingRequest { key: Some(key("", name.to_owned())) };
        async move { admin.ring(request).await }
    };
    let ring = cluster.node(1).client().admin(Retry::Read, ask).await.expect("a ring");
    let owners = ring.ranges[0].owners.clone();
    let others = (1..=5).filter(|id| !owners.contains(id)).collect();
    (owners, others)
}

async fn sloppy_hints(client: &Client) -> u64 {
    client.members().await.expect("a running node lists the members").iter().map(|m| m.hints_counted).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sloppy_write_survives_with_all_owners_down_and_the_fallback_nodes_killed() {
    let mut cluster = Cluster::of(5);
    let (owners, others) = owners_and_others(&cluster, "sloppy").await;
    owners.iter().for_each(|owner| cluster.node_mut(*owner).kill());
    let strict = mks(&[
        "--addr",
        &cluster.node(others[0]).client_address().to_string(),
        "put",
        "sloppy",
        "strict",
        "--deadline",
        "1s",
    ]);
    assert_ne!(strict.status, 0, "all owners are down: {strict:?}");
    // Until gossip reports the owners as down, the node may forward the write to a dead owner.
    cluster
        .eventually("the owners are reported down", async |cluster| {
            let members = cluster.node(others[0]).client().members().await.unwrap();
            members.iter().filter(|member| !member.alive).count() == 3
        })
        .await;
    assert_eq!(sloppy_put(&cluster, others[0], "sloppy"), (0, 2));
    for other in &others {
        cluster.node_mut(*other).kill();
        cluster.node_mut(*other).start();
    }
    owners.iter().for_each(|owner| cluster.node_mut(*owner).start());
    cluster.wait_ready();
    cluster
        .eventually("the owners have the write", async |cluster| {
            cluster
                .node(owners[0])
                .client()
                .get_text("sloppy")
                .await
                .is_ok_and(|found| found.as_deref() == Some("kept"))
        })
        .await;
    cluster
        .eventually("all hints are delivered", async |cluster| {
            sloppy_hints(&cluster.node(others[0]).client()).await
                + sloppy_hints(&cluster.node(others[1]).client()).await
                == 0
        })
        .await;
    assert_eq!(cluster.node(owners[1]).client().get_text("sloppy").await.unwrap().as_deref(), Some("kept"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sloppy_write_fails_if_there_is_no_fallback_node() {
    let mut cluster = Cluster::of(3);
    cluster.node_mut(2).kill();
    cluster.node_mut(3).kill();
    let address = cluster.node(1).client_address().to_string();
    let refused = mks(&["--addr", &address, "--json", "put", "k", "v", "--sloppy", "--deadline", "1s"]);
    assert_eq!(refused.status, 4, "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_data_directory_was_deleted_is_refused_with_advice() {
    let mut cluster = Cluster::of(3);
    write_all(&cluster.node(1).client(), KEYS, "old").await;
    cluster.node_mut(3).kill();
    std::fs::remove_dir_all(cluster.node(3).data_dir()).expect("the data directory is removed");
    // A node id is tied to its data directory. The node has lost acknowledged writes, so it must not rejoin with its
    // old id.
    let log = cluster.node_mut(3).start_refused();
    assert!(log.contains("another data directory") && log.contains("an unused id"), "{log}");
    assert_eq!(cluster.node(2).client().get_text(&name(7)).await.unwrap().as_deref(), Some("old"));
}
