//! Measures the server CPU cost of TLS and permission checks. See `docs/development/benchmarks.md`.
//!
//! The speed of a shared machine changes from second to second. So both clusters take the same load at the same time.

use super::{IDS, init, setup, start, succeeds, tls_section};
use mks_tests_cluster::Cluster;
use serde_json::Value;

const ROUNDS: usize = 5;

fn cpu_us(cluster: &Cluster, credentials: &str, client: &str) -> f64 {
    let load = format!("--client {client} --keys 2000 --fill --durability os --warmup 500ms --duration 4s 2>/dev/null");
    let report: Value =
        serde_json::from_str(&succeeds(cluster, &format!("{credentials} mks --json bench {load}"))).unwrap();
    assert!(report["errors"].as_object().unwrap().is_empty(), "{report}");
    report["server_cpu_us_per_op"].as_f64().unwrap()
}

/// The server CPU per operation in `secured`, divided by that in `open`.
fn ratio(open: &Cluster, secured: &Cluster, credentials: &str, client: &str) -> f64 {
    std::thread::scope(|scope| {
        let baseline = scope.spawn(|| cpu_us(open, "", client));
        cpu_us(secured, credentials, client) / baseline.join().unwrap()
    })
}

fn show(what: &str, ratio: impl Fn(&str) -> f64) {
    for client in ["session", "unary"] {
        let mut ratios: Vec<f64> = (0..ROUNDS).map(|_| ratio(client)).collect();
        ratios.sort_by(f64::total_cmp);
        println!("server CPU with {what} over without, {client}: {:.3} (of {ratios:.3?})", ratios[ROUNDS / 2]);
    }
}

#[test]
#[ignore = "it measures; see docs/development/benchmarks.md"]
fn what_tls_costs() {
    let (open, mut secured) = (Cluster::with_default_partitions(3, ""), Cluster::empty());
    for id in IDS {
        secured.add(id, &setup(id).with_default_partitions().with(&tls_section(&secured, id)));
    }
    init(&mut secured, "secure");
    start(&mut secured);
    show("TLS", |client| ratio(&open, &secured, "MKS_CA=secure/ca.crt", client));
}

#[test]
#[ignore = "it measures; see docs/development/benchmarks.md"]
fn what_permission_checks_cost() {
    let clusters = [Cluster::with_default_partitions(3, ""), Cluster::with_default_partitions(3, "")];
    let root = |at: usize, command| succeeds(&clusters[at], &format!("mks --cluster-key cluster.key {command}"));
    let tokens = [0, 1].map(|at| {
        root(at, "role grant app read:default write:default");
        root(at, "user add app --role app");
        format!("MKS_TOKEN={}", root(at, "token create app 2>/dev/null"))
    });
    let with_rights_in = |at: usize, client: &str| {
        root(at, "access on");
        root(1 - at, "access off");
        ratio(&clusters[1 - at], &clusters[at], &tokens[at], client)
    };
    // The clusters exchange their roles, so that a difference between them cancels out.
    show("a token and rights", |client| (with_rights_in(0, client) * with_rights_in(1, client)).sqrt());
}
