//! `mks bench`: which keys it leaves, the workloads of YCSB, and `--against` with real servers of etcd and Redis.

use mks_tests_cluster::{Cluster, WAIT_MAX, mks_at, mks_binary, mks_json, mks_slow, run, skipped};
use serde_json::Value;
use std::io::{BufRead as _, BufReader};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const LOAD: [&str; 8] = ["--keys", "200", "--concurrency", "6", "--warmup", "200ms", "--duration", "2s"];

fn is_installed(test: &str) -> bool {
    let missing = ["etcd", "redis-server"].into_iter().find(|program| run(program, &["--version"], b"").status != 0);
    missing.inspect(|program| skipped(test, &format!("{program} is not installed"))).is_none()
}

fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).unwrap().next().is_none()
}

#[test]
fn a_missing_store_is_reported_before_the_benchmark_starts() {
    let binary = mks_binary();
    let output = run("env", &["PATH=/nowhere", binary.to_str().unwrap(), "bench", "--against", "etcd"], b"");
    assert!(output.status != 0 && output.stderr.contains("in the package etcd-server"), "{output:?}");
}

#[test]
fn engine_dir_is_refused_without_the_limits_flag() {
    let output = mks_slow(&["bench", "--engine-dir", "/tmp"]);
    assert!(output.status == 2 && output.stderr.contains("--limits"), "{output:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_deletes_only_its_own_keys_and_a_fill_stays() {
    let cluster = Cluster::of(1);
    let address = cluster.addresses();
    let mks = |line: &str| mks_json(&address, &line.split(' ').collect::<Vec<_>>());
    let count = |keyspace: &str| mks(&format!("list --count -k {keyspace}"))["count"].as_u64().unwrap();
    let bench = |more: &str| {
        let mut bench = Command::new(mks_binary());
        let line = format!("--addr {address} bench --keys 150 --concurrency 4 --warmup 0s {more}");
        bench.args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    mks("keyspace create causal --resolver keep-siblings");
    mks("keyspace create strong --linearizable");
    for keyspace in ["default", "causal", "strong"] {
        mks(&format!("put key-000000000001 mine -k {keyspace}"));
        let running = bench(&format!("--duration 5m -k {keyspace}"));
        cluster.eventually("the benchmark has written keys", async |_| count(keyspace) > 20).await;
        assert_eq!(run("kill", &["-TERM", &running.id().to_string()], b"").status, 0);
        let ended = running.wait_with_output().unwrap();
        assert_eq!((ended.status.signal(), count(keyspace)), (Some(libc::SIGTERM), 1), "{ended:?}");
        assert_eq!(mks(&format!("get key-000000000001 -k {keyspace}"))["value"], "mine");
    }
    mks("del key-000000000001");
    mks("put key-000000000120 mine");
    for more in ["--fill", "--reads=0"] {
        let refused = mks_at(&address, &["bench", "--keys=150", more]);
        assert!(refused.status == 1 && refused.stderr.contains("overwrite key-000000000120"), "{refused:?}");
    }
    assert_eq!(mks("get key-000000000120")["value"], "mine");
    mks("del key-000000000120");
    for (more, keys) in [("--fill --clean", 0), ("--fill", 150), ("--seed 2 --json", 150), ("--reads 0 --clean", 150)] {
        // On a busy machine, so short a run may fail for lack of operations.
        let ended = bench(&format!("--duration 100ms -k default {more}")).wait_with_output().unwrap();
        assert_eq!(count("default"), keys, "{more}: {ended:?}");
        let has_note = String::from_utf8_lossy(&ended.stderr).contains("stay in the keyspace default");
        assert_eq!(has_note, ended.status.success() && !more.contains("--clean"), "{more}: {ended:?}");
    }
    mks("keyspace create typed --datatype pn-counter");
    let refused = mks_at(&address, &["bench", "-k", "typed"]);
    assert!(refused.status == 1 && refused.stderr.contains("Nothing was measured"), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_signal_ends_a_run_on_a_frozen_node_and_names_its_keys() {
    let cluster = Cluster::of(1);
    let address = cluster.addresses();
    let line = format!("--addr {address} bench --rate 20 --duration 5m");
    let mut bench = Command::new(mks_binary()).args(line.split(' ')).stderr(Stdio::piped()).spawn().unwrap();
    let mut remarks = BufReader::new(bench.stderr.take().unwrap()).lines();
    cluster.eventually("a key is written", async |_| mks_json(&address, &["list", "--count"])["count"] != 0).await;
    cluster.node(1).signal("STOP");
    for expected in ["another Ctrl-C", "interrupted. See `mks list --prefix bench"] {
        assert_eq!(run("kill", &["-TERM", &bench.id().to_string()], b"").status, 0);
        assert!(remarks.any(|line| line.unwrap().contains(expected)), "{expected}");
    }
    assert_eq!(bench.wait().unwrap().signal(), Some(libc::SIGTERM));
    cluster.node(1).signal("CONT");
}

/// These tests need requests within the seconds that a benchmark lasts.
mod real_time {
    use super::*;

    #[test]
    fn other_stores_get_the_same_load_and_are_cleaned_up() {
        if !is_installed("other_stores_get_the_same_load_and_are_cleaned_up") {
            return;
        }
        let cluster = Cluster::of(1);
        let (address, scratch) = (cluster.addresses(), cluster.path("scratch"));
        std::fs::create_dir(&scratch).unwrap();
        let bench = |more: &[&str]| {
            let common = ["--addr", &address, "bench", "--against", "redis,etcd", "--dir", scratch.to_str().unwrap()];
            let output = mks_slow(&[&common[..], &LOAD, more].concat());
            assert_eq!(output.status, 0, "{output:?}");
            assert!(is_empty(&scratch));
            output
        };

        let report: Value = serde_json::from_slice(&bench(&["--json", "--fill", "--probe"]).stdout).unwrap();
        let others = report["against"].as_array().unwrap();
        assert_eq!(Vec::from_iter(others.iter().map(|other| &other["store"])), ["etcd", "redis"]);
        for other in others {
            for measured in ["put", "get", "probe"] {
                assert!(other[measured]["count"].as_u64().unwrap() > 0, "{other}");
            }
            assert_eq!(other["absent"], 0, "every key was filled: {other}");
            assert!(other["server_cpu_us_per_op"].as_f64().unwrap() > 0.0, "{other}");
            let servers = other["servers"].as_array().unwrap();
            assert_eq!(servers.len(), 3);
            assert!(servers.iter().all(|server| !Path::new(&format!("/proc/{}", server["pid"])).exists()), "{other}");
        }

        let text = bench(&["--reads", "1", "--durability", "os"]).text();
        assert!(text.contains("etcd: a put is on 2 of 3 members, without fsync"), "{text}");
        assert_eq!(text.matches("gets found no value").count(), 2, "only the other stores start empty: {text}");
    }

    /// Checks that a store has found all records. An overloaded machine may cause other errors.
    fn assert_found_all(report: &Value) {
        assert!(report["errors"]["NOT_FOUND"].is_null() && report["errors"]["SHORT_SCAN"].is_null(), "{report}");
    }

    /// Runs a benchmark, with longer windows each time that a paused process has left a store without `kind`.
    fn report_with(kind: &str, address: &str, more: &str) -> Value {
        let mut outputs = Vec::new();
        for duration in ["300ms", "2s", "10s"] {
            let line =
                format!("--addr {address} --json bench --concurrency 4 --warmup 0s --duration {duration} {more}");
            let output = mks_slow(&line.split(' ').collect::<Vec<_>>());
            let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
            if stores(&report).all(|store| store["operations"] != 0 && store[kind]["count"].as_u64() > Some(0)) {
                return report;
            }
            outputs.push(output);
        }
        panic!("no {kind} has succeeded: {outputs:?}");
    }

    fn stores(report: &Value) -> impl Iterator<Item = &Value> {
        [report].into_iter().chain(report["against"].as_array().into_iter().flatten())
    }

    #[test]
    fn each_workload_finds_its_records_and_deletes_them() {
        let cluster = Cluster::of(1);
        let address = cluster.addresses();
        assert_eq!(mks_at(&address, &["keyspace", "create", "strong", "--linearizable"]).status, 0);
        for (kind, more) in [
            ("put", "a --client unary -k strong"),
            ("insert", "d --client session"),
            // These scans need several pages.
            ("scan", "e --client session --value-size 64KB"),
            ("scan", "e --client ring -k strong"),
            ("read_modify_write", "f --client session -k strong"),
            ("read_modify_write", "f --client unary"),
        ] {
            assert_found_all(&report_with(kind, &address, &format!("--keys 50 --workload {more}")));
        }
        for keyspace in ["default", "strong"] {
            assert_eq!(mks_json(&address, &["list", "--count", "-k", keyspace])["count"], 0);
        }
        let failed = mks_slow(&["--addr", &address, "bench", "--workload", "c", "-k", "missing"]);
        assert!(failed.status == 1 && failed.stderr.contains("so mks was not measured"), "{failed:?}");
    }

    #[test]
    fn all_stores_scan_their_records_in_each_window() {
        if !is_installed("all_stores_scan_their_records_in_each_window") {
            return;
        }
        let cluster = Cluster::of(1);
        let more = "--workload e --keys 150 --client unary --rate 200 --windows 2 --against etcd,redis";
        let report = report_with("scan", &cluster.addresses(), more);
        assert_eq!(stores(&report).count(), 3);
        for store in stores(&report) {
            assert_found_all(store);
            let [first, second] = &store["windows"].as_array().unwrap()[..] else { panic!("{store}") };
            let operations = |part: &Value| part["operations"].as_u64().unwrap();
            assert_eq!(operations(store), operations(first) + operations(second));
            assert!(store["background_cpu_us_per_op"].is_number(), "{store}");
        }
    }

    #[test]
    fn conditional_puts_follow_the_revisions_of_both_stores() {
        if !is_installed("conditional_puts_follow_the_revisions_of_both_stores") {
            return;
        }
        let cluster = Cluster::of(1);
        let address = cluster.addresses();
        assert_eq!(mks_at(&address, &["keyspace", "create", "strong", "--linearizable"]).status, 0);
        let bench = |more: &[&str]| {
            let common = ["--addr", &address, "--json", "bench", "--conditional", "--warmup", "0s", "--duration", "1s"];
            mks_slow(&[&common[..], more].concat())
        };
        let refused = bench(&[]);
        assert!(refused.status == 2 && format!("{refused:?}").contains("needs a linearizable keyspace"), "{refused:?}");

        // One operation at a time never conflicts. Four on one key do, and must learn the revision from the conflict.
        for (client, concurrency) in [("unary", "1"), ("unary", "4"), ("session", "4"), ("ring", "4")] {
            let against = if client == "unary" { &["--against", "etcd"][..] } else { &[] };
            let load = ["--keyspace", "strong", "--keys", "1", "--client", client, "--concurrency", concurrency];
            let output = bench(&[&load[..], against].concat());
            assert_eq!(output.status, 0, "{output:?}");
            let report: Value = serde_json::from_slice(&output.stdout).unwrap();
            assert_eq!(report["linearizable"], true);
            for store in stores(&report) {
                assert!(
                    store["put"]["count"].as_u64().unwrap() > 1 && store["errors"] == serde_json::json!({}),
                    "{store}"
                );
                assert_eq!(store["conflicts"] == 0, concurrency == "1", "{store}");
            }
        }
    }

    #[test]
    fn a_benchmark_that_is_stopped_stops_the_other_store() {
        if !is_installed("a_benchmark_that_is_stopped_stops_the_other_store") {
            return;
        }
        let cluster = Cluster::of(1);
        let scratch = cluster.path("scratch");
        std::fs::create_dir(&scratch).unwrap();
        let mut bench = Command::new(mks_binary());
        bench
            .args(["--addr", &cluster.addresses(), "bench", "--against", "redis"])
            .args(LOAD)
            .arg("--dir")
            .arg(&scratch);
        let bench = bench.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let begun = Instant::now();
        while is_empty(&scratch) && begun.elapsed() < WAIT_MAX {
            std::thread::sleep(Duration::from_millis(10));
        }
        assert_eq!(run("kill", &["-TERM", &bench.id().to_string()], b"").status, 0);
        let ended = bench.wait_with_output().unwrap();
        assert!(String::from_utf8_lossy(&ended.stderr).contains("the servers of redis were stopped"), "{ended:?}");
        assert!(!ended.status.success() && is_empty(&scratch));
    }
}
