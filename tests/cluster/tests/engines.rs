//! Storage engines: each node selects its own engine through an adapter plugin, and can migrate to another engine.

use crate::kills::assert_digests_match;
use mks_client::{Client, key, put_request};
use mks_proto::v1::{PutRequest, WriteOptions};
use mks_store::{BUILT, Engine};
use mks_tests_cluster::{Cluster, LwwWorkload, NodeSetup, TextClient as _, metric_sum, mks_repair, skipped};

/// Whether this build leaves RocksDB out. If so, `test` is reported as skipped.
pub(crate) fn lacks_rocksdb(test: &str) -> bool {
    let lacks = !BUILT.contains(&Engine::RocksDb);
    if lacks {
        skipped(test, "this build has no RocksDB");
    }
    lacks
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_on_rocksdb_and_two_on_fjall_are_one_cluster() {
    if lacks_rocksdb("one_node_on_rocksdb_and_two_on_fjall_are_one_cluster") {
        return;
    }
    let mut cluster = Cluster::with(&["fjall", "rocksdb", "fjall"]);
    let engines = ["fjall", "rocksdb", "fjall"];
    for (id, engine) in (1..).zip(engines) {
        let store = cluster.node(id).client().status().await.unwrap().store.unwrap();
        assert_eq!(store.engine, engine, "node {id}: {store:?}");
        let metrics = cluster.node(id).metrics();
        let calls = metric_sum(&metrics, "mks_adapter_calls_total", &[&format!("adapter=\"{engine}\"")]);
        assert!(calls >= 1.0, "node {id} opened its store through its adapter");
    }
    for number in 0..50 {
        let writer = cluster.node(1 + number % 3).client();
        writer.put_text(&format!("mixed-{number}"), &format!("value {number}")).await.unwrap();
    }
    // With any one node down, the other two return every value.
    for down in 1..=3 {
        cluster.node_mut(down).kill();
        let reader = cluster.node(1 + down % 3).client();
        for number in 0..50 {
            let found = reader.get_text(&format!("mixed-{number}")).await.unwrap();
            assert_eq!(found, Some(format!("value {number}")), "with node {down} down");
        }
        cluster.node_mut(down).start();
        cluster.node_mut(down).wait_ready();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_memory_engine_does_not_start_beside_data_that_it_would_hide() {
    let mut cluster = Cluster::of(1);
    cluster.node(1).client().put_text("kept", "value").await.unwrap();
    assert!(cluster.node_mut(1).terminate().success());
    cluster.reconfigure(1, &NodeSetup::founder(1).with_adapter("memory"));
    let log = cluster.node_mut(1).start_refused();
    assert!(log.contains("the `memory` engine would ignore"), "{log}");
    cluster.reconfigure(1, &NodeSetup::founder(1));
    cluster.node_mut(1).start();
    cluster.node_mut(1).wait_ready();
    assert_eq!(cluster.node(1).client().get_text("kept").await.unwrap(), Some("value".to_owned()));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_separates_its_values_by_config_and_keeps_them_through_a_kill() {
    let mut cluster = Cluster::of(1);
    let value = |number: u64| format!("{number:04}").repeat(1 << 10);
    let apart = NodeSetup::founder(1)
        .with_adapter("fjall")
        .with("options = { separate_values_from = '1 KiB', memtable = '256 KiB' }");
    for numbers in [0..100, 100..300] {
        for number in numbers {
            cluster.node(1).client().put_text(&number.to_string(), &value(number)).await.unwrap();
        }
        cluster.node_mut(1).kill();
        cluster.reconfigure(1, &apart);
        cluster.node_mut(1).start();
        cluster.node_mut(1).wait_ready();
    }
    let stack = mks_store::stack_of(&cluster.node(1).data_dir().join("store")).unwrap().unwrap();
    assert_eq!(stack.value_separation_bytes, 1 << 10);
    for number in 0..300 {
        assert_eq!(cluster.node(1).client().get_text(&number.to_string()).await.unwrap(), Some(value(number)));
    }
}

/// Runs `mks repair` on a node until it reaches all other owners. Returns the number of comparisons without a
/// difference, and the number of records transferred.
async fn repair(cluster: &Cluster, id: u64) -> (u64, u64) {
    let (mut clean, mut moved) = (0, 0);
    cluster
        .eventually("a repair reaches all owners", async |_| {
            let done = mks_repair(cluster.node(id));
            let count = |name: &str| done[name].as_u64().expect("a number");
            clean += count("clean");
            moved += count("records_sent") + count("records_received");
            count("failed") == 0
        })
        .await;
    (clean, moved)
}

/// Starts a stopped node with another engine in its config, and asserts that the node migrates its store.
async fn assert_swapped(cluster: &mut Cluster, id: u64, setup: &NodeSetup, engine: &str) {
    cluster.reconfigure(id, &setup.clone().with_adapter(engine));
    cluster.node_mut(id).start();
    cluster.node_mut(id).wait_ready();
    let store = cluster.node(id).client().status().await.unwrap().store.unwrap();
    assert_eq!(store.engine, engine, "{store:?}");
    let log = cluster.node(id).log();
    assert!(log.contains("the store was copied"), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_changes_its_engine_by_config_and_keeps_all_data() {
    if lacks_rocksdb("a_node_changes_its_engine_by_config_and_keeps_all_data") {
        return;
    }
    const KEYS: u64 = 200;
    // No periodic anti-entropy runs and no write is missed, so all data on the node comes from the migration.
    let setup = |setup: NodeSetup| setup.with("[limits]\nsync_period_ms = 86400000");
    let mut cluster = Cluster::empty();
    cluster.add(1, &setup(NodeSetup::founder(3))).start();
    let joiner = setup(NodeSetup::joiner(&[1]));
    (2..=3).for_each(|id| cluster.add(id, &joiner).start());
    cluster.wait_ready();
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    for number in 0..KEYS {
        let put = put_request(key("", format!("kept-{number}")), format!("value {number}"));
        let options = WriteOptions { w: Some(3), ..WriteOptions::default() };
        clients[0].put(PutRequest { options: Some(options), ..put }).await.unwrap();
    }
    assert!(cluster.node_mut(2).terminate().success());
    assert_swapped(&mut cluster, 2, &joiner, "rocksdb").await;
    let (clean, moved) = repair(&cluster, 2).await;
    assert!(
        clean > 0 && moved == 0,
        "the digests are unchanged: {clean} comparisons without a difference, {moved} moved"
    );

    // Migrate back, this time after a kill and under load.
    let workload = LwwWorkload::start(&clients, 2, KEYS);
    workload.writes(100).await;
    cluster.node_mut(2).kill();
    assert!(assert_digests_match(cluster.node(2)) >= KEYS as usize);
    assert_swapped(&mut cluster, 2, &joiner, "fjall").await;
    workload.writes(50).await;
    let history = workload.stop().await;
    for id in 1..=3 {
        repair(&cluster, id).await;
    }
    history.assert_converged(&cluster, &clients).await;
    for number in 0..KEYS {
        let found = clients[1].get_text(&format!("kept-{number}")).await.unwrap();
        assert_eq!(found, Some(format!("value {number}")));
    }
    cluster.node_mut(2).kill();
    assert!(assert_digests_match(cluster.node(2)) >= KEYS as usize);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sandboxed_engine_keeps_acknowledged_writes_through_kills_and_migration() {
    const KEYS: u64 = 100;
    const KILLS: u64 = 5;
    let third = if lacks_rocksdb("a_sandboxed_engine beside RocksDB") { "fjall" } else { "rocksdb" };
    let mut cluster = Cluster::with(&["fjall", "bitcask", third]);
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    let store = clients[1].status().await.unwrap().store.unwrap();
    assert_eq!(store.engine, "bitcask", "{store:?}");
    let workload = LwwWorkload::start(&clients, 2, KEYS);
    for kill in 0..KILLS {
        workload.writes(30 + kill * 13).await;
        cluster.node_mut(2).kill();
        cluster.node_mut(2).start();
        cluster.node_mut(2).wait_ready();
    }
    let history = workload.stop().await;
    history.assert_converged(&cluster, &clients).await;
    // A component file with the same engine name opens the same store. The store then migrates to a native engine and
    // back.
    let path = cluster.path("my-engine.wasm");
    std::fs::write(&path, mks_builtin::component("bitcask")).unwrap();
    let joiner = NodeSetup::joiner(&[1]);
    assert!(cluster.node_mut(2).terminate().success());
    cluster.reconfigure(2, &joiner.clone().with_adapter(&path.to_string_lossy()));
    cluster.node_mut(2).start();
    cluster.node_mut(2).wait_ready();
    assert!(!cluster.node(2).log().contains("copying the store"), "the same engine needs no migration");
    for engine in ["fjall", "bitcask"] {
        assert!(cluster.node_mut(2).terminate().success());
        assert_swapped(&mut cluster, 2, &joiner, engine).await;
    }
    history.assert_converged(&cluster, &clients).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_adapter_may_be_a_component_file() {
    let mut cluster = Cluster::empty();
    let path = cluster.path("my-adapter.wasm");
    std::fs::write(&path, mks_builtin::component("fjall")).unwrap();
    let setup = NodeSetup::founder(1).with_adapter(&path.to_string_lossy());
    cluster.add(1, &setup).start();
    cluster.wait_ready();
    let client = cluster.node(1).client();
    client.put_text("through", "a component of mine").await.unwrap();
    let status = client.status().await.unwrap();
    assert!(status.store.is_some_and(|store| store.engine == "fjall"), "the adapter selects fjall");
    assert!(cluster.node_mut(1).terminate().success());
    cluster.node_mut(1).start();
    cluster.wait_ready();
    let found = cluster.node(1).client().get_text("through").await.unwrap();
    assert_eq!(found.as_deref(), Some("a component of mine"));
}

#[test]
fn a_file_that_is_not_an_adapter_is_refused() {
    let cluster = Cluster::empty();
    let garbage = cluster.path("garbage.wasm");
    std::fs::write(&garbage, b"\0asm this is no component").unwrap();
    let empty = cluster.path("empty.wasm");
    std::fs::write(&empty, b"").unwrap();
    for (number, path) in [(1, garbage), (2, empty)] {
        let setup = NodeSetup::founder(1).with_adapter(&path.to_string_lossy());
        let log = cluster.unlisted_node(number, &format!("refused-{number}"), &setup).start_refused();
        assert!(log.contains(&*path.to_string_lossy()), "the message names the file:\n{log}");
    }
}
