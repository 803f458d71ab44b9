//! Measures the cost of plugins on a running cluster, and the effect of a failing plugin on client latency. See
//! `docs/development/benchmarks.md`.

use crate::containment::trigger_quarantine;
use crate::measure::json;
use crate::plugin_lifecycle::{FAILURES, ask, built, done, install, wait_resolver};
use crate::plugins::{build_as, folder};
use mks_tests_cluster::{Cluster, mks};
use std::path::PathBuf;
use std::time::Duration;

/// The number of plugin versions that are installed and never called.
const IDLE: usize = 8;
/// Operations per second of clients in another keyspace.
const RATE: &str = "2000";
/// The length of one measurement window.
const WINDOW: &str = "30s";
/// The number of windows with a failing plugin, and also the number without.
const WINDOWS: usize = 4;

/// Builds `IDLE + 1` versions of one resolver from the plugin template.
fn many() -> Result<Vec<PathBuf>, String> {
    let (folder, keep) = folder("biggest-figures", "target");
    assert_eq!(mks(&["plugin", "new", "biggest", "--directory", &folder.to_string_lossy()]).status, 0);
    keep();
    let source = std::fs::read_to_string(folder.join("src/lib.rs")).unwrap();
    let build = |number| {
        let version = format!("0.1.{number}");
        build_as(&folder, &format!("{version}.wasm"), ("biggest", &version), &source)
    };
    (0..=IDLE).map(build).collect()
}

async fn resident_mib(cluster: &Cluster) -> Vec<f64> {
    tokio::time::sleep(Duration::from_secs(3)).await;
    let mut resident = Vec::new();
    for id in 1..=3 {
        resident.push(cluster.node(id).client().status().await.unwrap().resident_bytes as f64 / f64::from(1 << 20));
    }
    resident
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn how_soon_a_plugin_is_armed_and_what_it_costs_while_idle() {
    let components = many().expect("this machine builds plugins");
    let cluster = Cluster::with_default_partitions(3, "");
    let armed_ms = |component: &PathBuf| done(&install(&cluster, 1, component))["ms"].as_u64().unwrap();
    // The first install also allocates the memory that all plugins share.
    let first = armed_ms(&components[0]);
    let before = resident_mib(&cluster).await;
    let mut others: Vec<u64> = components[1..].iter().map(armed_ms).collect();
    others.sort_unstable();
    println!("from install to armed on three nodes: {first} ms, then {others:?} ms (goal: 2000)");
    for (id, (before, after)) in (1..).zip(before.iter().zip(resident_mib(&cluster).await)) {
        println!("node {id}: {:.2} MiB for each idle plugin (goal: 2)", (after - before) / IDLE as f64);
    }
}

/// The p99 latency of clients of the keyspace "default", in milliseconds.
async fn p99_ms(addresses: &str, more: &[&str]) -> f64 {
    let load = ["bench", "--rate", RATE, "--keys", "10000", "--warmup", "1s", "--duration", WINDOW, "--pids", "none"];
    let seen = json(addresses, &[&load, more].concat()).await;
    assert_eq!(seen["errors"].as_object().map(serde_json::Map::len), Some(0), "{seen}");
    seen["all"]["p99_us"].as_f64().expect("a number") / 1e3
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn what_clients_of_another_keyspace_notice_of_a_resolver_that_goes_wrong() {
    let built = built().expect("this machine builds plugins");
    let cluster = Cluster::with_default_partitions(3, "");
    done(&install(&cluster, 1, &built.wild));
    done(&ask(&cluster, 1, &["keyspace", "create", "docs", "--resolver", "wild"]));
    wait_resolver(&cluster, "docs", "wild@1.0.0").await;
    let addresses = cluster.addresses();
    p99_ms(&addresses, &["--fill"]).await;
    let (mut quiet, mut wild) = (Vec::new(), Vec::new());
    for (bytes, _, reason) in FAILURES.into_iter().cycle().take(WINDOWS) {
        quiet.push(p99_ms(&addresses, &[]).await);
        let watched = addresses.clone();
        let window = tokio::spawn(async move { p99_ms(&watched, &[]).await });
        tokio::time::sleep(Duration::from_secs(5)).await;
        trigger_quarantine(&cluster, "wild@1.0.0", bytes).await;
        wild.push(window.await.unwrap());
        done(&ask(&cluster, 2, &["plugin", "alter", "wild", "--release"]));
        println!(
            "p99 of others: {:.2} ms; {:.2} ms with \"{reason}\" in it",
            quiet[quiet.len() - 1],
            wild[wild.len() - 1]
        );
    }
    let median = |all: &mut Vec<f64>| {
        all.sort_by(f64::total_cmp);
        f64::midpoint(all[(all.len() - 1) / 2], all[all.len() / 2])
    };
    println!("medians, wild / quiet: {:.2} (goal: 1.10)", median(&mut wild) / median(&mut quiet));
}
