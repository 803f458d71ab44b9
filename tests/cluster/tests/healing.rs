//! Measures how fast a lost replica is rebuilt, relative to the raw engine speed, and the client latency meanwhile. See
//! `docs/development/benchmarks.md`.
//!
//! A node id is tied to its data directory, so a new node replaces the lost one (`mks node replace`).

use crate::measure::{Latencies, clients, json, keys, measure_latencies, setup};
use bytes::Bytes;
use mks_logic::model::id::{Dot, Epoch, Incarnation, Key, KeyspaceId, NodeId};
use mks_logic::model::record::Record;
use mks_logic::model::time::Hlc;
use mks_logic::model::version::{Lineage, Version, value_digest};
use mks_logic::port::{Batch, Change, Durability, Store, Table};
use mks_store::Options;
use mks_tests_cluster::Cluster;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::mpsc::sync_channel;
use std::time::{Duration, Instant};

const VALUE_BYTES: usize = 1_024;
/// Records per batch in the engine baseline. Anti-entropy sends batches of this size too.
const BATCH: usize = 256;
/// The capacity of the queue between the reading and the writing engine, in batches.
const BATCHES_AHEAD: usize = 4;
/// Time limit of one replacement.
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// The throughput of the engine alone, in records per second.
struct Engines {
    /// Written in random order, as clients do.
    write: f64,
    /// Read in order, by one scan.
    read: f64,
    /// Read from one store and written to another one, at the same time.
    copy: f64,
}

/// Measures the engine alone with `keys` records, on the disk that the cluster uses.
fn engines(directory: &Path, keys: u64) -> Engines {
    let open = |name: &str| {
        let options = Options { directory: directory.join(name), ..Options::default() };
        mks_store::open(&options).expect("a new store opens")
    };
    let (from, to) = (open("from"), open("to"));
    let rate = |begun: Instant| keys as f64 / begun.elapsed().as_secs_f64();
    let apply = |store: &dyn Store, batch: Batch| store.apply(batch, Durability::Sync).expect("the write succeeds");
    let begun = Instant::now();
    for first in (0..keys).step_by(BATCH) {
        apply(&*from, (first..keys.min(first + BATCH as u64)).map(record).collect());
    }
    let write = rate(begun);
    let begun = Instant::now();
    let mut read = 0;
    pages(&*from, |batch| read += batch.len() as u64);
    assert_eq!(read, keys);
    let read = rate(begun);
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let (sender, receiver) = sync_channel(BATCHES_AHEAD);
        let (from, to) = (&*from, &*to);
        scope.spawn(move || receiver.into_iter().for_each(|batch| apply(to, batch)));
        pages(from, |batch| sender.send(batch).expect("the writer thread runs"));
    });
    Engines { write, read, copy: rate(begun) }
}

/// Passes all records of a store to `take`, in batches.
pub(crate) fn pages(store: &dyn Store, mut take: impl FnMut(Batch)) {
    let mut batch = Vec::with_capacity(BATCH);
    let visit = &mut |key: &[u8], value: &[u8]| {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        batch.push(Change::Put { table: Table::Records, key, value });
        if batch.len() == BATCH {
            take(std::mem::take(&mut batch));
        }
        ControlFlow::Continue(())
    };
    store.scan(Table::Records, &[], None, visit).expect("the scan succeeds");
    take(batch);
}

/// A record as a node stores it, with an incompressible value.
fn record(number: u64) -> Change {
    let mut rng = number.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let byte = |_| {
        rng ^= rng << 13;
        rng ^= rng >> 7;
        rng ^= rng << 17;
        rng as u8
    };
    let value: Bytes = (0..VALUE_BYTES).map(byte).collect();
    let dot = Dot { node: NodeId(1), incarnation: Incarnation(1), counter: number };
    let digest = value_digest(Some(&value));
    let version = Version {
        dot,
        written: Hlc(number),
        epoch: Epoch(1),
        expires_ms: 0,
        digest,
        value: Some(value),
        lineage: Lineage::NONE,
        trail: None,
    };
    let partition_key = Bytes::copy_from_slice(&number.to_be_bytes());
    let key = Key { keyspace: KeyspaceId(1), partition_key, sort_key: Bytes::new() };
    Change::Put { table: Table::Records, key: key.engine_key(8).into(), value: Record::of(version).encode() }
}

/// Kills node `old` and deletes its data, and starts node `new` as its replacement.
async fn lose(cluster: &mut Cluster, old: u64, new: u64) {
    cluster.node_mut(old).kill();
    std::fs::remove_dir_all(cluster.node(old).data_dir()).expect("the data directory is removed");
    cluster.add(new, &setup(false)).start();
    cluster.node_mut(new).wait_ready();
    cluster
        .eventually("gossip has converged", async |cluster| {
            let members = cluster.node(1).client().members().await.unwrap_or_default();
            let is = |id, alive| members.iter().any(|member| member.node == id && member.alive == alive);
            is(old, false) && is(new, true)
        })
        .await;
}

/// Starts to replace `old` by `new`. The task returns how long the replacement took.
async fn replace(cluster: &Cluster, old: u64, new: u64) -> tokio::task::JoinHandle<Duration> {
    let address = cluster.node(1).client_address().to_string();
    let begun = Instant::now();
    json(&address, &["node", "replace", &old.to_string(), "--by", &new.to_string()]).await;
    tokio::spawn(async move {
        while json(&address, &["moves"]).await["over"] != true {
            assert!(begun.elapsed() < WAIT_MAX, "the replacement timed out");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        begun.elapsed()
    })
}

/// Prints the rebuild rate. Asserts that node `new` lacks at most `late` records, which allows for writes in flight.
async fn healed(cluster: &Cluster, new: u64, took: Duration, engines: &Engines, late: u64) {
    let when = if late == 0 { "without load" } else { "at half load" };
    let rate = keys() as f64 / took.as_secs_f64();
    println!(
        "healed {when}: {} keys in {:.1} s, {rate:.0} records/s; healing / engines: {:.2} (goal: 0.50)",
        keys(),
        took.as_secs_f64(),
        rate / engines.copy
    );
    let left = json(&cluster.node(new).client_address().to_string(), &["repair"]).await;
    let received = left["records_received"].as_u64().expect("a number");
    assert!(left["clean"].as_u64() > Some(0) && received <= late, "node {new} lacked records: {left}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn how_fast_a_lost_replica_is_complete_again_and_what_clients_notice() {
    if cfg!(debug_assertions) {
        println!("this is a debug build: its engines are slow, and the ratios below say little");
    }
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        cluster.add(id, &setup(id == 1)).start();
    }
    cluster.wait_ready();
    let directory = cluster.path("engines");
    let engines = tokio::task::spawn_blocking(move || {
        let engines = engines(&directory, keys());
        drop(std::fs::remove_dir_all(&directory));
        engines
    });
    let engines = engines.await.expect("the measurement does not panic");
    let Engines { write, read, copy } = engines;
    println!("engines alone: {write:.0} records/s written, {read:.0} read, {copy:.0} copied from one to another");

    let full = clients(&cluster, None, &["--fill"]).await["ops_per_s"].as_f64().expect("a number");
    let half = full / 2.0;
    println!("clients: {full:.0} operations/s at full load");
    lose(&mut cluster, 3, 4).await;
    let took = replace(&cluster, 3, 4).await.await.expect("the replacement ends");
    healed(&cluster, 4, took, &engines, 0).await;

    let before = measure_latencies(&cluster, half).await;
    lose(&mut cluster, 4, 5).await;
    let lost = measure_latencies(&cluster, half).await;
    let healing = replace(&cluster, 4, 5).await;
    let mut meanwhile = Latencies::default();
    while !healing.is_finished() {
        meanwhile.add(&clients(&cluster, Some(half), &[]).await);
    }
    let took = healing.await.expect("the replacement ends");
    healed(&cluster, 5, took, &engines, keys() / 100).await;
    before.show("three nodes");
    lost.show("one of them lost");
    meanwhile.show("while it heals");
    println!("p99 meanwhile / before: {:.2} (goal: 2.00)", meanwhile.median() / before.median());
}
