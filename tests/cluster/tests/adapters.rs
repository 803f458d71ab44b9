//! Storage adapters that transform values: clusters with mixed adapters, and migration to adapters under load.

use crate::scrub::{self, KEYS, QUIET, held, name, put, stored};
use mks_client::Client;
use mks_proto::v1::Durability;
use mks_tests_cluster::{Cluster, Load, Node, NodeSetup, TextClient as _, metric, mks, mks_slow, test_engine};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// Generates a key file for encryption at rest.
fn storage_key(cluster: &Cluster, name: &str) -> PathBuf {
    let path = cluster.path(name);
    assert_eq!(mks(&["keygen", &path.to_string_lossy()]).status, 0);
    path
}

fn encrypt(key: &Path) -> String {
    format!("{{ name = \"encrypt\", secrets = {{ key = {key:?} }} }}")
}

/// `compress` and `encrypt` in front of the engine, as TOML.
fn chain(key: &Path) -> String {
    format!("[\"compress\", {}, {:?}]", encrypt(key), test_engine())
}

/// Whether any file below `directory` contains `text`.
fn contains_text(directory: &Path, text: &str) -> bool {
    fs::read_dir(directory).unwrap().flatten().any(|entry| {
        let path = entry.path();
        let holds = |bytes: Vec<u8>| bytes.windows(text.len()).any(|window| window == text.as_bytes());
        if path.is_dir() { contains_text(&path, text) } else { holds(fs::read(&path).unwrap()) }
    })
}

/// The offset of a byte of the encryption key id in a stored value.
const KEY_ID_AT: usize = 6;

/// Flips one bit in stored values of a stopped node. Each item of `places` is a key number and a byte offset. An offset
/// beyond the value means its last byte.
fn damage(node: &mut Node, places: &[(usize, usize)]) {
    assert!(!node.running());
    let directory = node.data_dir().join("store");
    // To bypass the adapters, temporarily remove them from the store's marker file.
    let marker = directory.join("live/marker");
    let text = fs::read_to_string(&marker).unwrap();
    let plain: String = text.split_inclusive('\n').skip(1).filter(|line| !line.starts_with("adapter_")).collect();
    fs::write(&marker, plain.replace("format = 2", "format = 1")).unwrap();
    fs::remove_file(marker.with_extension("copy")).unwrap();
    let store = crate::kills::store_of(node);
    for (i, at) in places {
        let (key, mut value) = stored(&*store, *i);
        let last = value.len() - 1;
        value[last.min(*at)] ^= 0x10;
        put(&*store, key, value);
    }
    drop(store);
    fs::write(&marker, text).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_encrypting_node_works_with_plain_nodes_and_repairs_corruption() {
    let mut cluster = Cluster::empty();
    let (key, other_key) = (storage_key(&cluster, "storage.key"), storage_key(&cluster, "other.key"));
    let joiner = NodeSetup::joiner(&[1]).with(QUIET);
    let encrypted = joiner.clone().with_adapter(&chain(&key));
    cluster.add(1, &NodeSetup::founder(3).with(QUIET)).start();
    cluster.add(2, &encrypted).start();
    cluster.add(3, &joiner).start();
    cluster.wait_ready();
    scrub::fill(&cluster).await;
    let metrics = cluster.node(2).metrics();
    assert!(metric(&metrics, "mks_adapter_packed_total", &["adapter=\"encrypt\""]) >= KEYS as f64);
    for id in 1..=3 {
        assert!(cluster.node_mut(id).terminate().success());
        let shown = contains_text(&cluster.node(id).data_dir().join("store"), "value of 0007");
        assert_eq!(shown, id != 2, "node {id}");
    }
    for id in [1, 3] {
        cluster.node_mut(id).start();
    }
    // The node refuses to start without its adapters or with another key, and the attempts lose no data.
    for setup in [joiner.clone(), joiner.clone().with_adapter(&chain(&other_key))] {
        cluster.reconfigure(2, &setup);
        let log = cluster.node_mut(2).start_refused();
        assert!(log.contains("compress lz4/1, encrypt xchacha20-poly1305/1 key"), "{log}");
        assert!(log.contains("storage.previous_adapters"), "{log}");
    }
    damage(cluster.node_mut(2), &[(7, usize::MAX), (8, KEY_ID_AT)]);
    cluster.reconfigure(2, &encrypted);
    cluster.node_mut(2).start();
    cluster.wait_ready();
    cluster
        .eventually("a scrub of node 2 repairs both records from the other owners", async |cluster| {
            let seen = scrub::scrub(cluster.node(2));
            assert!(seen["records"].as_u64() >= Some(KEYS as u64), "a corrupt record does not abort the scrub: {seen}");
            scrub::status(cluster.node(2))["scrub"]["mended"] == 2
        })
        .await;
    let metrics = cluster.node(2).metrics();
    for counter in ["mks_adapter_damaged_total", "mks_adapter_foreign_total"] {
        assert!(metric(&metrics, counter, &["adapter=\"encrypt\""]) >= 1.0, "{counter}");
    }
    assert!(cluster.node(2).log().contains("written with another encryption key or format"));
    assert_eq!(held(&cluster.node(2).client()).await, KEYS);
    assert!(cluster.node_mut(2).terminate().success());
    let shown = contains_text(&cluster.node(2).data_dir().join("store"), &format!("value of {:04}", 7));
    assert!(!shown, "no plaintext of the corrupt record is on disk: {}", name(7));
}

fn migrate(node: &Node, from: &str, to: &str) -> mks_tests_cluster::Output {
    let config = node.config_path().to_string_lossy().into_owned();
    mks_slow(&["--json", "storage", "migrate", "--config", &config, "--from", from, "--to", to])
}

/// Starts a migration and kills it after 300 ms.
fn begin_migration(node: &Node, to: &str) {
    let binary = mks_tests_cluster::mks_binary();
    let config = node.config_path();
    let mut begun = Command::new(binary)
        .args(["storage", "migrate", "--to", to, "--config"])
        .arg(config)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    std::thread::sleep(Duration::from_millis(300));
    let _ = begun.kill();
    begun.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolling_migration_to_compression_and_encryption_loses_nothing() {
    let mut cluster = Cluster::of(3);
    let setup = |id: u64| if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    for i in 0..KEYS {
        clients[0].put_text(&name(i), &format!("value of {i:04}")).await.unwrap();
    }
    let load = Load::start_with_failover(&clients, 4, Durability::Sync);
    for id in 1..=3 {
        let key = storage_key(&cluster, &format!("storage-{id}.key"));
        let encrypted = chain(&key);
        let refused = migrate(cluster.node(id), &test_engine(), &encrypted);
        assert!(refused.status == 1 && refused.stderr.contains("in use"), "the node is running: {refused:?}");
        assert!(cluster.node_mut(id).terminate().success());
        let refused = migrate(cluster.node(id), &format!("compress,{}", test_engine()), &encrypted);
        assert!(refused.status == 1 && refused.stderr.contains("nothing was changed"), "{refused:?}");
        begin_migration(cluster.node(id), &encrypted);
        let output = migrate(cluster.node(id), &test_engine(), &encrypted);
        // The killed migration may have completed.
        if output.status != 0 {
            assert!(output.stderr.contains("behind compress"), "{output:?}");
        } else {
            let done: serde_json::Value = serde_json::from_slice(&output.stdout).expect("the output is JSON");
            assert_eq!(done["to"]["adapters"][0], "compress lz4/1");
            // The killed migration may also have done everything but the final rename.
            let all = || done["tables"][0]["entries"].as_u64() >= Some(KEYS as u64);
            assert!(done["copied"] == false || all(), "{done}");
        }
        cluster.reconfigure(id, &setup(id).with_adapter(&encrypted));
        cluster.node_mut(id).start();
        cluster.node_mut(id).wait_ready();
        assert!(!cluster.node(id).log().contains("copying the store"), "the store was already migrated");
        cluster.wait_back(id).await;
    }
    // Migrate one node back, only by changing its config.
    let earlier = format!("previous_adapters = [\"compress\", {}]", encrypt(&cluster.path("storage-3.key")));
    assert!(cluster.node_mut(3).terminate().success());
    cluster.reconfigure(3, &setup(3).with(&earlier));
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
    assert!(cluster.node(3).log().contains("the store was copied"));
    cluster.wait_back(3).await;
    load.stop().await.assert_unaffected(&clients[1]).await;
    for client in &clients {
        assert_eq!(held(client).await, KEYS);
    }
    for id in 1..=3 {
        assert!(cluster.node_mut(id).terminate().success());
        assert_eq!(contains_text(&cluster.node(id).data_dir().join("store"), "value of 0007"), id == 3, "node {id}");
    }
}
