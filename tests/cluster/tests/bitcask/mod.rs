//! Nodes with the engine `bitcask`: kills, a shadow and migrations.

mod overwrites;
mod memory;

pub(crate) use overwrites::Overwrites;

use crate::kills::{assert_digests_match, rounds};
use crate::scrub::{scrub, status};
use crate::space::{SHORT_EPOCHS, done};
use crate::storage_shadow::{json, storage, wait_following};
use mks_tests_cluster::{Cluster, NodeSetup, SMALL_BITCASK, TextClient as _, metric_sum, mks_slow};
use std::path::Path;
use std::time::Instant;

/// The numbers of the segments of a store.
pub(crate) fn segments(store: &Path) -> impl Iterator<Item = u64> + use<> {
    let files = std::fs::read_dir(store.join("live/engine")).unwrap().flatten();
    files.filter_map(|file| file.file_name().to_str()?.strip_suffix(".seg")?.split('-').next()?.parse().ok())
}

fn has_cleaned_and_checkpointed(store: &Path) -> bool {
    segments(store).max() > Some(segments(store).count() as u64 + 2) && store.join("live/engine/checkpoint").exists()
}

/// Creates the linearizable keyspace `strong`, as soon as the cluster's level allows it.
async fn create_linearizable(cluster: &Cluster) {
    let create = ["--addr", &cluster.addresses(), "keyspace", "create", "strong", "--linearizable"];
    cluster.eventually("the keyspace is created", async |_| mks_slow(&create).status == 0).await;
    cluster.wait_same_epoch().await;
}

/// There is only one node, so no other owner can hide a loss.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn kills_under_load_lose_no_acknowledged_write() {
    let mut cluster = Cluster::with(&[SMALL_BITCASK]);
    let node = cluster.node_mut(1);
    let mut model = Overwrites::new(&[""], 48);
    let mut has_cleaned = false;
    for round in 0..rounds() {
        model.run(&node.client(), 200 + round * 397 % 1_200, || node.kill()).await;
        has_cleaned |= has_cleaned_and_checkpointed(&node.data_dir().join("store"));
        if round % 4 == 3 {
            // Kill the node during its recovery too.
            node.start();
            tokio::time::sleep(std::time::Duration::from_millis(round * 7 % 100)).await;
            node.kill();
        }
        let began = Instant::now();
        node.start();
        node.wait_ready();
        println!("kill {}: ready after {:?}", round + 1, began.elapsed());
        model.check(&node.client()).await;
    }
    assert!(has_cleaned, "the load reaches cleaning and checkpoints");
    assert_eq!(scrub(node)["faults"].as_array().map(Vec::len), Some(0));
    node.kill();
    assert!(assert_digests_match(node) > 500);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_bound_of_its_promises_refuses_to_start() {
    const KEY: &[u8] = b"paxos-bound";
    let mut cluster = Cluster::with(&["bitcask"]);
    create_linearizable(&cluster).await;
    let node = cluster.node_mut(1);
    done(node, "put key value --keyspace strong --deadline 30s");
    assert!(node.terminate().success());
    for file in std::fs::read_dir(node.data_dir().join("store/live/engine")).unwrap().flatten() {
        let mut bytes = std::fs::read(file.path()).unwrap();
        if let Some(at) = bytes.windows(KEY.len()).rposition(|part| part == KEY) {
            bytes[at + KEY.len()] ^= 1;
            std::fs::write(file.path(), bytes).unwrap();
        }
    }
    let log = node.start_refused();
    assert!(log.contains("the store is damaged") && log.contains("mks storage rebuild"), "{log}");
}

/// `MKS_SHADOW_WRITES` overrides the length of the load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shadow_equals_fjall_after_a_mixed_load_and_replaces_it() {
    let writes: u64 = std::env::var("MKS_SHADOW_WRITES").map_or(4_000, |text| text.parse().unwrap());
    let mut cluster = Cluster::empty();
    let shadow = format!("shadow = {{ name = 'bitcask', options = {{ segment = '{} KiB' }} }}", 64 + writes / 1_000);
    cluster.add(1, &NodeSetup::founder(1).with_adapter("fjall").with(&shadow)).set_arguments(&SHORT_EPOCHS);
    cluster.node_mut(1).start();
    cluster.wait_ready();
    wait_following(&cluster).await;
    create_linearizable(&cluster).await;
    let node = cluster.node(1);
    done(node, "keyspace create hits --datatype pn-counter");
    let mut model = Overwrites::new(&["", "", "", "strong"], 16 + writes as usize / 400);
    let beside_load = || {
        done(node, "counter add page --keyspace hits");
        done(node, "put brief value --ttl 1s");
        done(node, "keyspace drop hits --yes");
        done(node, "storage compact");
    };
    let mut earlier = Overwrites::new(&["dropped"], 16 + writes as usize / 400);
    done(node, "keyspace create dropped");
    earlier.run(&node.client(), writes / 4, beside_load).await;
    done(node, "keyspace drop dropped --yes");
    model.run(&node.client(), writes - writes / 4, || {}).await;
    let is_exercised = async |_: &Cluster| {
        let shadow = status(node)["store"]["shadow"].take();
        assert!(shadow["state"] == "following" && shadow["differing"] == 0, "{shadow}");
        metric_sum(&node.metrics(), "mks_tombstones_purged_total", &[]) > 0.0
            && has_cleaned_and_checkpointed(&node.data_dir().join("store/shadow"))
    };
    cluster.eventually("tombstones are purged, and the shadow has cleaned its log", is_exercised).await;
    println!("{}", status(node)["store"]["shadow"]);
    assert!(cluster.node_mut(1).terminate().success());
    let promoted = storage(cluster.node(1), "promote");
    assert!(promoted.status == 0 && json(&promoted)["promoted"] == true, "{promoted:?}");
    cluster.reconfigure(1, &NodeSetup::founder(1).with_adapter("bitcask"));
    cluster.node_mut(1).set_arguments(&[]);
    cluster.node_mut(1).start();
    cluster.wait_ready();
    model.check(&cluster.node(1).client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_migrates_from_a_component_file_and_back_with_enough_memory() {
    let mut cluster = Cluster::empty();
    let file = cluster.path("my engine.wasm").display().to_string();
    std::fs::write(&file, mks_builtin::component("bitcask")).unwrap();
    cluster.add(1, &NodeSetup::founder(1).with_adapter(&file)).start();
    cluster.wait_ready();
    for number in 0..200 {
        cluster.node(1).client().put_text(&memory::long_name(number), "kept").await.unwrap();
    }
    cluster.node_mut(1).kill();
    cluster.reconfigure(1, &NodeSetup::founder(1).with_adapter("bitcask"));
    let config = cluster.node(1).config_path().display().to_string();
    let migrate =
        |from, to| mks_slow(&["--json", "storage", "migrate", "--config", &config, "--from", from, "--to", to]);
    let copied = json(&migrate(&file, "fjall"));
    assert!(matches!(copied["tables"][0]["entries"].as_u64(), Some(200 | 201)), "the keys, and a beacon: {copied}");
    let refused = migrate("fjall", "[{ name = 'bitcask', options = { index = '64 KiB' } }]");
    assert!(refused.status == 1 && refused.stderr.contains("too little memory"), "{refused:?}");
    assert_eq!(json(&migrate("fjall", "bitcask"))["copied"], true);
    cluster.node_mut(1).set_arguments(&["--set", "node.memory_bytes_max=2GiB"]);
    cluster.node_mut(1).start();
    cluster.wait_ready();
    assert_eq!(cluster.node(1).client().get_text(&memory::long_name(7)).await.unwrap().as_deref(), Some("kept"));
    let limit_mib = metric_sum(&cluster.node(1).metrics(), "mks_store_memory_max_bytes", &[]) as u64 >> 20;
    assert!((700..900).contains(&limit_mib), "the engine follows the node's limit: {limit_mib} MiB");
}
