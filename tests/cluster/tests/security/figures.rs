//! What TLS and permission checks cost the nodes. See `docs/development/benchmarks.md`.
//!
//! The speed of a shared machine changes from second to second. So both clusters take the same load at the same time.

use super::{IDS, init, setup, start, succeeds, tls_section};
use mks_tests_cluster::Cluster;
use serde_json::Value;

const ROUNDS: usize = 5;

fn cpu_us(cluster: &Cluster, credentials: &str, client: &str) -> f64 {
    let load = format!("--client {client} --keys 2000 --fill --durability os --warmup 500ms --duration 4s");
    let report: Value =
        serde_json::from_str(&succeeds(cluster, &format!("{credentials} mks --json bench {load}"))).unwrap();
    assert!(report["errors"].as_object().unwrap().is_empty(), "{report}");
    report["server_cpu_us_per_op"].as_f64().unwrap()
}

fn compare(what: &str, open: &Cluster, secured: &Cluster, credentials: &str) {
    for client in ["session", "unary"] {
        let ratio = |_| {
            std::thread::scope(|scope| {
                let baseline = scope.spawn(|| cpu_us(open, "", client));
                cpu_us(secured, credentials, client) / baseline.join().unwrap()
            })
        };
        let mut ratios: Vec<f64> = (0..ROUNDS).map(ratio).collect();
        ratios.sort_by(f64::total_cmp);
        println!("server CPU with {what} over without, {client}: {:.3} (of {ratios:.3?})", ratios[ROUNDS / 2]);
    }
}

#[test]
#[ignore = "it measures; see docs/development/benchmarks.md"]
fn what_tls_costs() {
    let (open, mut secured) = (Cluster::of(3), Cluster::empty());
    for id in IDS {
        secured.add(id, &setup(id).with(&tls_section(&secured, id)));
    }
    init(&mut secured, "secure");
    start(&mut secured);
    compare("TLS", &open, &secured, "MKS_CA=secure/ca.crt");
}

#[test]
#[ignore = "it measures; see docs/development/benchmarks.md"]
fn what_permission_checks_cost() {
    let (open, secured) = (Cluster::of(3), Cluster::of(3));
    for change in ["role grant app read:default write:default", "user add app --role app", "access on"] {
        succeeds(&secured, &format!("mks --cluster-key cluster.key {change}"));
    }
    let token = succeeds(&secured, "mks --cluster-key cluster.key token create app 2>/dev/null");
    compare("a token and rights", &open, &secured, &format!("MKS_TOKEN={token}"));
}
