//! Shared code of the measurements: the number of keys, and client latency at half load.
//!
//! `MKS_MEASURE_KEYS` and `MKS_MEASURE_LIMITS` apply to all measurements; see `docs/development/benchmarks.md`.

use mks_tests_cluster::{Cluster, NodeSetup, mks_slow};
use serde_json::Value;

/// The default number of keys, with 1 KiB each. The full measurement uses `MKS_MEASURE_KEYS=1000000`.
const KEYS: u64 = 50_000;
/// The length of one measurement window.
const WINDOW_SECONDS: u64 = 3;
/// The number of windows measured in a steady state.
const WINDOWS: usize = 3;

pub(crate) fn keys() -> u64 {
    let text = std::env::var("MKS_MEASURE_KEYS").ok();
    text.map_or(KEYS, |text| text.parse().expect("MKS_MEASURE_KEYS is a number of keys"))
}

/// The setup of a node. `MKS_MEASURE_LIMITS` adds lines to `[limits]`, separated by `;`, such as `sync_bytes_per_second
/// = 100000000`.
pub(crate) fn setup(first: bool) -> NodeSetup {
    let limits = std::env::var("MKS_MEASURE_LIMITS").unwrap_or_default().replace(';', "\n");
    let setup = if first { NodeSetup::founder(3).with_default_partitions() } else { NodeSetup::joiner(&[1]) };
    setup.with(&format!("[limits]\n{limits}"))
}

/// Runs `mks --json ARGUMENTS` on a blocking thread.
pub(crate) async fn json(address: &str, arguments: &[&str]) -> Value {
    let arguments: Vec<String> =
        ["--addr", address, "--json"].iter().chain(arguments).map(ToString::to_string).collect();
    let run = move || mks_slow(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
    let output = tokio::task::spawn_blocking(run).await.expect("the command does not panic");
    assert_eq!(output.status, 0, "{output:?}");
    serde_json::from_slice(&output.stdout).expect("the output is JSON")
}

/// Runs `mks bench` against nodes 1 and 2 for one window, and returns its report. Without a `rate`, the load is a
/// closed loop.
pub(crate) async fn clients(cluster: &Cluster, rate: Option<f64>, more: &[&str]) -> Value {
    let address = |id| cluster.node(id).client_address().to_string();
    let (keys, duration) = (keys().to_string(), format!("{WINDOW_SECONDS}s"));
    let rate = rate.map(|rate| format!("{rate:.1}"));
    let mut arguments = vec!["bench", "--keys", &keys, "--duration", &duration, "--warmup", "500ms", "--pids", "none"];
    arguments.extend(rate.iter().flat_map(|rate| ["--rate", rate.as_str()]));
    arguments.extend(more);
    json(&format!("{},{}", address(1), address(2)), &arguments).await
}

/// The p99 latency of each window in milliseconds, and the number of failed operations.
#[derive(Default)]
pub(crate) struct Latencies {
    p99_ms: Vec<f64>,
    pub(crate) failed: u64,
}

impl Latencies {
    pub(crate) fn add(&mut self, window: &Value) {
        self.p99_ms.push(window["all"]["p99_us"].as_f64().expect("a number") / 1e3);
        let errors = window["errors"].as_object().expect("errors by name");
        self.failed += errors.values().filter_map(Value::as_u64).sum::<u64>();
    }

    pub(crate) fn median(&self) -> f64 {
        let mut sorted = self.p99_ms.clone();
        sorted.sort_by(f64::total_cmp);
        sorted[sorted.len() / 2]
    }

    pub(crate) fn show(&self, when: &str) {
        let all: Vec<String> = self.p99_ms.iter().map(|p99| format!("{p99:.1}")).collect();
        println!("p99 at half load, {when}: {:.1} ms (of {}), {} failed", self.median(), all.join(", "), self.failed);
    }
}

pub(crate) async fn measure_latencies(cluster: &Cluster, rate: f64) -> Latencies {
    let mut latencies = Latencies::default();
    for _ in 0..WINDOWS {
        latencies.add(&clients(cluster, Some(rate), &[]).await);
    }
    latencies
}

/// Measures a baseline and a variant alternately, and prints the median of their ratios.
pub(crate) async fn compare(what: &str, goal: &str, mut measure: impl AsyncFnMut(bool) -> f64) {
    const ROUNDS: usize = 7;
    let mut pairs = Vec::new();
    for round in 0..ROUNDS {
        // The order alternates, so that a drift of the machine cancels out.
        let mut pair = [0.0; 2];
        for is_variant in [round % 2 == 1, round % 2 == 0] {
            pair[usize::from(is_variant)] = measure(is_variant).await;
        }
        pairs.push((pair[1] / pair[0], pair[0]));
    }
    pairs.sort_by(|one, other| one.0.total_cmp(&other.0));
    let ((median, baseline), least, most) = (pairs[ROUNDS / 2], pairs[0].0, pairs[ROUNDS - 1].0);
    println!("{what}: {median:.3} times {baseline:.1} (from {least:.3} to {most:.3}; goal: {goal})");
}
