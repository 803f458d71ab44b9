//! Measures the cost of ranges, scans and watches, and of an export and import of many keys. See
//! `docs/development/benchmarks.md`.

use crate::healing::pages;
use crate::measure::{clients, compare, json, keys};
use mks_client::v1::{Key, RangeRequest, ReadOptions, ScanRequest, Scope, WatchRequest};
use mks_client::{Client, get_request, key, put_request};
use mks_store::Options;
use mks_tests_cluster::{Cluster, NodeSetup, mks_binary, run};
use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;

const SEGMENTS: u32 = 4;
const UNLIMITED: &str = "[limits]\nscan_bytes_per_second = 0";

fn resident_mib(pid: u32) -> f64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let kib = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.trim_end_matches("kB").trim().parse().ok());
    kib.unwrap_or(0.0) / 1_024.0
}

/// CPU time of all threads of the three nodes so far.
pub(crate) fn cpu_us(cluster: &Cluster) -> f64 {
    let threads = (1..=3).flat_map(|id| fs::read_dir(format!("/proc/{}/task", cluster.node(id).pid())).unwrap());
    let stats = threads.flatten().filter_map(|thread| fs::read_to_string(thread.path().join("schedstat")).ok());
    stats.filter_map(|stat| stat.split(' ').next()?.parse::<f64>().ok()).sum::<f64>() / 1e3
}

/// Waits until compactions have ended: the nodes take less than a fifth of a core.
pub(crate) async fn wait_idle(cluster: &Cluster) {
    let is_idle = async |cluster: &Cluster| {
        let before = cpu_us(cluster);
        sleep(Duration::from_secs(2)).await;
        cpu_us(cluster) - before < 400_000.0
    };
    cluster.eventually("the nodes are idle", is_idle).await;
}

/// The median of three passes over all keys.
async fn keys_per_second(pass: impl AsyncFn()) -> f64 {
    let mut times = [Duration::ZERO; 3];
    for time in &mut times {
        let begun = Instant::now();
        pass().await;
        *time = begun.elapsed();
    }
    times.sort();
    keys() as f64 / times[1].as_secs_f64()
}

async fn scan_all(client: &Client, r: u32) {
    let mut segments = JoinSet::new();
    for segment in 0..SEGMENTS {
        let options = Some(ReadOptions { r: Some(r), ..ReadOptions::default() });
        let mut scan = client.scan(ScanRequest { segment, segments: SEGMENTS, options, ..ScanRequest::default() });
        segments.spawn(async move {
            let mut count = 0;
            while let Some(part) = scan.next().await.unwrap() {
                count += part.items.len() as u64;
            }
            count
        });
    }
    assert_eq!(segments.join_all().await.iter().sum::<u64>(), keys());
}

/// Measures the p99 of other clients during `mks export`, and the memory of the node and of the exporting client.
async fn beside_an_export(cluster: &Cluster, half_load: f64) {
    let node = cluster.node(1);
    let mut command = Command::new(mks_binary());
    command.args(["export", "--addr", &node.client_address().to_string()]).stdout(Stdio::null());
    let (before, mut export) = (resident_mib(node.pid()), command.spawn().unwrap());
    let (mut server, mut client) = (0.0_f64, 0.0_f64);
    while export.try_wait().unwrap().is_none() {
        (server, client) = (server.max(resident_mib(node.pid()) - before), client.max(resident_mib(export.id())));
        sleep(Duration::from_millis(50)).await;
    }
    assert!(export.wait().unwrap().success());
    println!("during an export the node grows by {server:.0} MiB, and the client has {client:.0} MiB (goal: 64)");
    compare("p99 in ms at half load, beside an export", "1.5", async |exports| {
        let export = exports.then(|| command.spawn().unwrap());
        let window = clients(cluster, Some(half_load), &[]).await;
        export.map(|mut export| export.kill().and_then(|()| export.wait())).transpose().unwrap();
        window["all"]["p99_us"].as_f64().unwrap() / 1e3
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn what_a_scan_costs() {
    let mut cluster = Cluster::with_default_partitions(3, "");
    clients(&cluster, None, &["--fill", "--durability", "os", "--reads", "1"]).await;
    wait_idle(&cluster).await;
    beside_an_export(&cluster, clients(&cluster, None, &[]).await["ops_per_s"].as_f64().unwrap() / 2.0).await;
    wait_idle(&cluster).await;

    cluster.nodes().for_each(|node| assert!(node.terminate().success()));
    let store = mks_store::open(&Options { directory: cluster.node(1).data_dir().join("store"), ..Options::default() });
    let store = store.unwrap();
    let engine = keys_per_second(async || pages(&*store, drop)).await;
    drop(store);
    for id in 1..=3 {
        cluster.reconfigure(id, &NodeSetup::joiner(&[1, 2, 3]).with(UNLIMITED));
        cluster.node_mut(id).start();
    }
    cluster.wait_ready();
    wait_idle(&cluster).await;
    for r in [1, 2] {
        let rate = keys_per_second(async || scan_all(&cluster.node(1).client(), r).await).await;
        println!("scan with R = {r}: {rate:.0} keys/s, {:.2} of the engine's {engine:.0} (goal: 0.5)", rate / engine);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn what_a_range_costs() {
    const CALLS: u32 = 1_000;
    let cluster = Cluster::with_default_partitions(3, "");
    let (client, item) = (cluster.node(1).client(), |i: u32| Key { sort_key: i.to_string().into(), ..key("", "list") });
    for i in 0..100 {
        client.put(put_request(item(i), vec![b'v'; 100])).await.unwrap();
    }
    let range = RangeRequest { key: Some(key("", "list")), ..RangeRequest::default() };
    compare("server CPU in us of a range of 100, over a get", "4", async |is_range| {
        let before = cpu_us(&cluster);
        for i in 0..CALLS {
            if is_range {
                assert_eq!(client.range(range.clone()).await.unwrap().items.len(), 100);
            } else {
                client.get(get_request(item(i % 100))).await.unwrap();
            }
        }
        (cpu_us(&cluster) - before) / f64::from(CALLS)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn what_a_thousand_watchers_cost_a_writer() {
    beside_watchers("keys that are not written", "other").await;
    beside_watchers("1 % of the written keys", "key").await;
}

/// Two clusters take the same load at the same time. `mks bench` writes 100,000 keys that begin with `key`.
async fn beside_watchers(what: &str, prefix: &str) {
    let (unwatched, watched, mut watchers) =
        (Cluster::with_default_partitions(3, ""), Cluster::with_default_partitions(3, ""), JoinSet::new());
    let nodes = [1, 2, 3].map(|id| watched.node(id).client());
    for (number, client) in (0..1_000).zip(nodes.iter().cycle()) {
        let key = Some(key("", format!("{prefix}-{number:012}")));
        let mut watch = client.watch(WatchRequest { key, scope: Scope::Key.into(), ..WatchRequest::default() });
        while !watch.next().await.unwrap().live {}
        watchers.spawn(async move { while watch.next().await.is_ok() {} });
    }
    let put_us = async |cluster: &Cluster| {
        let load = ["bench", "--reads", "0", "--durability", "os", "--warmup", "500ms", "--duration", "5s"];
        json(&cluster.addresses(), &load).await["server_cpu_us_per_op"].as_f64().unwrap()
    };
    let mut ratios = Vec::new();
    for _ in 0..5 {
        let (without, with) = tokio::join!(put_us(&unwatched), put_us(&watched));
        ratios.push(with / without);
    }
    ratios.sort_by(f64::total_cmp);
    assert!(watchers.try_join_next().is_none(), "no watch has ended");
    println!(
        "server CPU of a put with watchers of {what}, over without: {:.3} (of {ratios:.3?}; goal: 1.05)",
        ratios[2]
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "it measures; see docs/development/benchmarks.md"]
async fn many_keys_come_back_the_same_from_another_size_and_engine() {
    let (from, to) = (
        Cluster::with_default_partitions(3, UNLIMITED),
        Cluster::empty().formed(1, |_, setup| setup.with_adapter("rocksdb").with_default_partitions()),
    );
    let [made, first, second] = ["made", "first", "second"].map(|name| format!("{}.jsonl", from.path(name).display()));
    let line = |i: u64| {
        let rest = match i % 3 {
            0 => format!(r#""value":"ü {i}","expires_ms":{}"#, 4_000_000_000_000 + i),
            1 => r#""value_base64":"AP8=""#.to_owned(),
            _ => r#""value":"""#.to_owned(),
        };
        format!("{{\"key\":\"k{}\",\"sort\":\"{}\",{rest}}}\n", i / 4, i % 4)
    };
    fs::write(&made, (0..keys()).map(line).collect::<String>()).unwrap();
    let steps =
        [(&from, "import", &made), (&from, "export", &first), (&to, "import", &first), (&to, "export", &second)];
    for (cluster, command, file) in steps {
        let begun = Instant::now();
        json(&cluster.addresses(), &[command, file]).await;
        println!("{command} of {} keys: {:.1} s", keys(), begun.elapsed().as_secs_f64());
    }
    let [first, second] = [first, second].map(|file| run("env", &["LC_ALL=C", "sort", &file], b"").text());
    assert_eq!(
        (first.lines().count() as u64, first.matches("expires_ms").count() as u64),
        (keys(), keys().div_ceil(3))
    );
    assert!(first == second, "the exports differ");
}
