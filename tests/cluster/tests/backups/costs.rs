//! Measures what incremental backups send, and what their restore costs.

use super::{Shell, cluster};
use crate::query_costs::{cpu_us, wait_idle};
use mks_tests_cluster::Cluster;
use std::fmt::Write as _;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::Instant;

const KEYS: u64 = 200_000;
const VALUE_BYTES: u64 = 1_024;
/// The number of keys that change before each backup.
const CHANGED: u64 = KEYS / 100;
const ROUNDS: u64 = 50;

fn hash(of: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

/// Writes the file `keys.jsonl`, with a value of random hex digits for each of `keys`.
fn write_keys(shell: &Shell, round: u64, keys: impl Iterator<Item = u64>) {
    let mut text = String::new();
    for key in keys {
        write!(text, r#"{{"key":"k{key}","value":""#).unwrap();
        (0..VALUE_BYTES / 16).for_each(|part| write!(text, "{:016x}", hash((round, key, part))).unwrap());
        text += "\"}\n";
    }
    std::fs::write(shell.path("keys.jsonl"), text).unwrap();
}

/// Runs a command on an idle cluster. Returns its seconds, and the CPU seconds of the nodes.
async fn cost(shell: &Shell, cluster: &Cluster, command: &str) -> (f64, f64) {
    wait_idle(cluster).await;
    let (began, before) = (Instant::now(), cpu_us(cluster));
    shell.succeeds(command);
    (began.elapsed().as_secs_f64(), (cpu_us(cluster) - before) / 1e6)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn costs_of_incremental_backups() {
    let (mut shell, cluster) = (Shell::new(), cluster(3, 8, |setup| setup));
    shell.connect(&cluster);
    write_keys(&shell, 0, 0..KEYS);
    let (_, import_cpu) = cost(&shell, &cluster, "mks import keys.jsonl").await;
    let back_up = |name: &str| shell.json(&format!("backup create {name} $TO_REPO"))["bytes_sent"].as_f64().unwrap();
    let (full, mut sent) = (back_up("full"), Vec::new());
    for round in 1..=ROUNDS {
        write_keys(&shell, round, (0..CHANGED).map(|draw| hash((round, draw)) % KEYS));
        shell.succeeds("mks import keys.jsonl");
        sent.push(back_up(&format!("round-{round}")));
    }
    let (mean, most) = (sent.iter().sum::<f64>() / sent.len() as f64, sent.iter().copied().fold(0.0, f64::max));
    for (which, bytes) in [("first", sent[0]), ("mean", mean), ("largest", most)] {
        let of_changed = bytes / (CHANGED * VALUE_BYTES) as f64;
        println!(
            "{which} incremental backup: {:.1} % of the full one, {of_changed:.2} of the changes",
            100.0 * bytes / full
        );
    }
    let (full_seconds, full_cpu) = cost(&shell, &cluster, "mks restore full $REPO --as first").await;
    let (seconds, _) = cost(&shell, &cluster, "mks restore latest $REPO --as last").await;
    println!("restore of the last backup: {:.2} of the time of the full one", seconds / full_seconds);
    println!("restore of the full backup: {:.2} of the nodes' CPU time for an import", full_cpu / import_cpu);
    let digest = |keyspace| shell.succeeds(&format!("mks export --keyspace {keyspace} | LC_ALL=C sort | sha256sum"));
    assert_eq!(digest("last"), digest("default"));
}
