//! The lifecycle of a plugin on a running cluster: installation, distribution, use, upgrade, loss, quarantine and
//! removal.

use crate::adapter_checks::TAGGING_ADAPTER;
use crate::containment::{assert_load_unaffected, background_load};
use crate::plugins::{build_as, folder, json};
use mks_client::{get_request, key, put_request};
use mks_tests_cluster::{
    Cluster, Output, TextClient as _, metric_sum, mks, mks_repair, mks_slow, once_per_run, skipped,
};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// The template's rule: the biggest value stays.
const BIGGEST: &str = "conflict.keep_max_by_key(|version| (version.size, version.written, version.digest))";
const SMALLEST: &str = "conflict.keep_max_by_key(|version| (!version.size, version.written, version.digest))";
/// A rule that picks the same winners as [`BIGGEST`], but compiles to a different component.
const OTHER: &str =
    "conflict.keep_max_by_key(|version| (u64::from(version.size) + 1, version.written, version.digest))";
/// A value size that the law check never generates.
pub(crate) const FRAGILE_BYTES: usize = 31_337;
/// A nondeterministic rule: its result depends on the number of earlier calls.
const LAWLESS: &str = "static ASKED: std::sync::atomic::AtomicUsize = std::sync::atomic::AtomicUsize::new(0);
        Verdict::Keep(ASKED.fetch_add(1, std::sync::atomic::Ordering::Relaxed) % conflict.len())";
/// The failure modes of [`Built::wild`]: the value size that triggers the failure, the source code, and a part of the
/// error message.
pub(crate) const FAILURES: [(usize, &str, &str); 4] = [
    (40_001, "loop {}", "no answer within 20 ms"),
    (40_002, "loop { std::mem::forget(std::hint::black_box(Vec::<u8>::with_capacity(1 << 20))) }", "memory"),
    (40_003, "deeper(0)", "stack"),
    (40_004, "return Verdict::Keep(conflict.len())", "row 2 of conflict"),
];
const DEEPER: &str = "fn deeper(depth: u64) {
    if std::hint::black_box(depth) < u64::MAX {
        deeper(depth + 1);
    }
    std::hint::black_box(depth);
}";

/// Plugins built from the templates.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Built {
    pub(crate) biggest: PathBuf,
    /// Version 0.2.0 of `biggest`, which keeps the smallest value.
    pub(crate) smallest: PathBuf,
    /// A different component with the name and version of `biggest`.
    pub(crate) other: PathBuf,
    /// Traps when a version has [`FRAGILE_BYTES`].
    pub(crate) fragile: PathBuf,
    /// Loops forever when a version has [`FRAGILE_BYTES`].
    pub(crate) endless: PathBuf,
    /// Has all failure modes in [`FAILURES`].
    pub(crate) wild: PathBuf,
    lawless: PathBuf,
    /// A storage adapter, which a keyspace can't use.
    pub(crate) adapter: PathBuf,
    /// The storage adapter built from `TAGGING_ADAPTER`.
    pub(crate) tagging: PathBuf,
}

/// Builds the plugins once for all tests. Returns `Err` if this machine lacks the tools.
pub(crate) fn built() -> Result<&'static Built, String> {
    static BUILT: OnceLock<Result<Built, String>> = OnceLock::new();
    BUILT.get_or_init(|| once_per_run("biggest", all)).as_ref().map_err(Clone::clone)
}

fn all() -> Result<Built, String> {
    let (folder, keep) = folder("biggest-life", "target");
    let place = folder.to_string_lossy();
    assert_eq!(mks(&["plugin", "new", "biggest", "--directory", &place]).status, 0);
    keep();
    let resolver = std::fs::read_to_string(folder.join("src/lib.rs")).unwrap();
    assert!(resolver.contains(BIGGEST));
    let make = |file: &str, (name, version): (&str, &str), source: &str| {
        build_as(&folder, file, (name, version), &source.replace("= \"biggest\"", &format!("= {name:?}")))
    };
    let with = |rule: &str| resolver.replace(BIGGEST, rule);
    let fragile = format!("assert!(conflict.iter().all(|version| version.size != {FRAGILE_BYTES})); {BIGGEST}");
    let endless = format!("while conflict.iter().any(|version| version.size == {FRAGILE_BYTES}) {{}} {BIGGEST}");
    let ways: String = FAILURES.iter().map(|(bytes, does, _)| format!("{bytes} => {does},\n")).collect();
    let wild = format!("for version in conflict.iter() {{ match version.size {{ {ways} _ => {{}} }} }} {BIGGEST}");
    let tuned = folder.join("tuned");
    let new = ["plugin", "new", "tuned", "--world", "storage-adapter", "--directory", &tuned.to_string_lossy()];
    let of_tuned = mks(&new);
    assert_eq!(of_tuned.status, 0, "{of_tuned:?}");
    Ok(Built {
        biggest: make("one.wasm", ("biggest", "0.1.0"), &resolver)?,
        smallest: make("two.wasm", ("biggest", "0.2.0"), &with(SMALLEST))?,
        other: make("other.wasm", ("biggest", "0.1.0"), &with(OTHER))?,
        fragile: make("fragile.wasm", ("fragile", "1.0.0"), &with(&fragile))?,
        endless: make("endless.wasm", ("endless", "1.0.0"), &with(&endless))?,
        wild: make("wild.wasm", ("wild", "1.0.0"), &format!("{}\n{DEEPER}", with(&wild)))?,
        lawless: make("lawless.wasm", ("lawless", "1.0.0"), &with(LAWLESS))?,
        adapter: make("tuned.wasm", ("tuned", "0.1.0"), &std::fs::read_to_string(tuned.join("src/lib.rs")).unwrap())?,
        tagging: make("sealed.wasm", ("sealed", "1.0.0"), TAGGING_ADAPTER)?,
    })
}

/// Runs `mks --json ARGUMENTS` through node `id`.
pub(crate) fn ask(cluster: &Cluster, id: u64, arguments: &[&str]) -> Output {
    let address = cluster.node(id).client_address().to_string();
    mks(&[&["--addr", &address, "--json"], arguments].concat())
}

/// Asserts that a command succeeded, and parses its JSON output.
pub(crate) fn done(output: &Output) -> Value {
    assert_eq!(output.status, 0, "{output:?}");
    json(output)
}

pub(crate) fn install(cluster: &Cluster, id: u64, component: &Path) -> Output {
    let address = cluster.node(id).client_address().to_string();
    // Every node checks and compiles the plugin, which is slow on a busy machine.
    mks_slow(&["--addr", &address, "--json", "plugin", "install", &component.to_string_lossy(), "--wait", "120s"])
}

/// Asserts that a command was refused, and returns the reason code and the message.
pub(crate) fn refusal(output: &Output) -> (String, String) {
    assert_eq!(output.status, 1, "{output:?}");
    let error: Value = serde_json::from_str(output.stderr.lines().last().unwrap_or_default()).unwrap();
    let text = |field: &str| error["error"][field].as_str().unwrap_or_default().to_owned();
    (text("reason"), text("message"))
}

/// The entry of a plugin in `mks plugin list` on node `id`.
pub(crate) fn shown(cluster: &Cluster, id: u64, plugin: &str) -> Option<Value> {
    let all = done(&ask(cluster, id, &["plugin", "list"]));
    let mut all = all["plugins"].as_array().unwrap().iter();
    all.find(|shown| shown["plugin"] == plugin).cloned()
}

fn fingerprint(cluster: &Cluster, id: u64) -> String {
    done(&ask(cluster, id, &["plugin", "list"]))["fingerprint"].as_str().unwrap().to_owned()
}

/// Waits until all nodes use `resolver` for the keyspace.
pub(crate) async fn wait_resolver(cluster: &Cluster, keyspace: &str, resolver: &str) {
    for id in 1..=3 {
        let what = format!("node {id} resolves {keyspace} with {resolver}");
        let has_resolver = async |cluster: &Cluster| {
            let all = done(&ask(cluster, id, &["keyspace", "list"]));
            all.as_array().unwrap().iter().any(|known| known["name"] == keyspace && known["resolver"] == resolver)
        };
        cluster.eventually(&what, has_resolver).await;
    }
}

/// Writes each value through a different node, and asserts that all nodes return `winner`.
pub(crate) async fn assert_winner(cluster: &Cluster, (keyspace, name): (&str, &str), values: &[&str], winner: &str) {
    for (id, value) in (1..).zip(values) {
        let put = put_request(key(keyspace, name.to_owned()), (*value).to_owned());
        cluster.node(id).client().put(put).await.unwrap();
    }
    for id in 1..=3 {
        let found = cluster.node(id).client().get_text_in(keyspace, name).await.unwrap();
        assert_eq!(found.as_deref(), Some(winner), "{keyspace} {name} through node {id}");
    }
}

/// The number of versions that the owners store of a key whose resolver fails. A read through node `id` must fail.
pub(crate) async fn versions(cluster: &Cluster, id: u64, keyspace: &str, name: &str) -> usize {
    let read = cluster.node(id).client().get_siblings(get_request(key(keyspace, name.to_owned()))).await;
    let error = read.expect_err("only the resolver knows the value");
    assert!(["RESOLVER_FAILED", "QUARANTINED"].contains(&error.reason()), "{error:?}");
    let query = format!("{}&keyspace={keyspace}", name.replace(' ', "%20"));
    crate::browsing::versions(cluster.node(id), &query, 3).len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resolver_is_installed_used_upgraded_rolled_back_and_removed() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_resolver_is_installed_used_upgraded_rolled_back_and_removed", &reason),
    };
    let cluster = Cluster::of(3);
    let installed = done(&install(&cluster, 2, &built.biggest));
    assert_eq!((&installed["plugin"], &installed["waits"]), (&"biggest@0.1.0".into(), &Value::Array(vec![])));
    assert!(installed["armed"].as_u64().is_some(), "{installed}");
    let hash = installed["hash"].as_str().unwrap();
    for id in 1..=3 {
        let there = shown(&cluster, id, "biggest@0.1.0").unwrap();
        assert_eq!((there["hash"].as_str(), &there["here"]["ready"]), (Some(hash), &true.into()), "node {id}");
        assert_eq!(fingerprint(&cluster, id), fingerprint(&cluster, 1));
    }
    let again = done(&install(&cluster, 1, &built.biggest));
    assert_eq!(again["armed"], installed["armed"], "installing the same plugin again changes nothing");

    done(&ask(&cluster, 1, &["keyspace", "create", "docs", "--resolver", "biggest"]));
    wait_resolver(&cluster, "docs", "biggest@0.1.0").await;
    assert_winner(&cluster, ("docs", "a"), &["a long value", "short", "also short"], "a long value").await;
    let here = shown(&cluster, 1, "biggest@0.1.0").unwrap();
    assert!(here["here"]["conflicts"].as_u64().unwrap() > 0, "the resolver was called: {here}");
    assert_eq!((&here["here"]["failures"], &here["keyspaces"][0]), (&0.into(), &"docs".into()));

    assert_eq!(refusal(&ask(&cluster, 3, &["plugin", "remove", "biggest"])).0, "PLUGIN_USED");
    done(&install(&cluster, 3, &built.smallest));
    let unclear = refusal(&ask(&cluster, 1, &["plugin", "remove", "biggest"]));
    assert!(unclear.0 == "UNKNOWN_PLUGIN" && unclear.1.contains("biggest@0.1.0, biggest@0.2.0"), "{unclear:?}");
    done(&ask(&cluster, 1, &["keyspace", "alter", "docs", "--resolver", "biggest@0.2.0"]));
    wait_resolver(&cluster, "docs", "biggest@0.2.0").await;
    assert_winner(&cluster, ("docs", "b"), &["a long value", "short", "also short"], "short").await;
    done(&ask(&cluster, 2, &["keyspace", "alter", "docs", "--resolver", "biggest@0.1.0"]));
    wait_resolver(&cluster, "docs", "biggest@0.1.0").await;
    assert_winner(&cluster, ("docs", "c"), &["a long value", "short", "also short"], "a long value").await;

    done(&ask(&cluster, 3, &["plugin", "remove", "biggest@0.2.0"]));
    for id in 1..=3 {
        let gone = async |cluster: &Cluster| {
            let left = cluster.node(id).data_dir().join("plugins/components").read_dir().unwrap().count();
            shown(cluster, id, "biggest@0.2.0").is_none() && left == 1
        };
        cluster.eventually("the component is deleted from disk", gone).await;
    }
    let events = done(&ask(&cluster, 1, &["epoch"])).to_string();
    for what in ["biggest@0.1.0 was installed through n2", "biggest@0.2.0 is armed", "biggest@0.2.0 was removed"] {
        assert!(events.contains(what), "{what}: {events}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_two_racing_installs_wins_and_arming_waits_for_a_down_node() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("one_of_two_racing_installs_wins_and_arming_waits_for_a_down_node", &reason),
    };
    let mut cluster = Cluster::of(3);
    let others = background_load(&cluster);
    let (one, other) = std::thread::scope(|scope| {
        let one = scope.spawn(|| install(&cluster, 1, &built.biggest));
        let other = scope.spawn(|| install(&cluster, 2, &built.other));
        (one.join().unwrap(), other.join().unwrap())
    });
    let (taken, refused) = if one.status == 0 { (&one, &other) } else { (&other, &one) };
    assert!(done(taken)["armed"].as_u64().is_some());
    let error = refusal(refused);
    assert!(error.0 == "EXISTS" && error.1.contains("under a new version"), "{error:?}");

    cluster.node_mut(3).kill();
    let smallest = built.smallest.to_string_lossy();
    let waits = async |cluster: &Cluster| {
        let waits = ask(cluster, 1, &["plugin", "install", &smallest, "--wait", "2s"]);
        assert_eq!(waits.status, 4, "{waits:?}");
        waits.stderr.contains("node 3 does not have it") && json(&waits)["waits"] == serde_json::json!([3])
    };
    cluster.eventually("arming waits only for node 3", waits).await;
    let early = refusal(&ask(&cluster, 2, &["keyspace", "create", "docs", "--resolver", "biggest@0.2.0"]));
    assert!(early.0 == "NOT_ARMED" && early.1.contains("n3"), "{early:?}");

    cluster.node_mut(3).start();
    cluster.wait_ready();
    let armed =
        async |cluster: &Cluster| shown(cluster, 3, "biggest@0.2.0").is_some_and(|shown| shown["armed"].is_u64());
    cluster.eventually("the restarted node has the plugin", armed).await;
    done(&ask(&cluster, 3, &["keyspace", "create", "docs", "--resolver", "biggest@0.2.0"]));
    wait_resolver(&cluster, "docs", "biggest@0.2.0").await;
    assert_winner(&cluster, ("docs", "a"), &["a long value", "short", "also short"], "short").await;
    assert_eq!(fingerprint(&cluster, 3), fingerprint(&cluster, 1));

    // A plugin that is removed while a node is down is deleted when that node restarts.
    cluster.node_mut(3).kill();
    done(&ask(&cluster, 1, &["plugin", "remove", "biggest@0.1.0"]));
    cluster.node_mut(3).start();
    cluster.wait_ready();
    let gone = async |cluster: &Cluster| fingerprint(cluster, 3) == fingerprint(cluster, 1);
    cluster.eventually("node 3 has deleted the component", gone).await;
    assert_load_unaffected(others, &cluster.node(3).client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_or_corrupt_plugin_directory_is_restored_from_other_nodes() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_lost_or_corrupt_plugin_directory_is_restored_from_other_nodes", &reason),
    };
    let mut cluster = Cluster::of(3);
    let others = background_load(&cluster);
    for component in [&built.biggest, &built.smallest] {
        done(&install(&cluster, 1, component));
    }
    done(&ask(&cluster, 1, &["keyspace", "create", "docs", "--resolver", "biggest@0.1.0"]));
    wait_resolver(&cluster, "docs", "biggest@0.1.0").await;
    let complete = fingerprint(&cluster, 1);
    let plugins = cluster.node(3).data_dir().join("plugins");
    let files = || -> Vec<PathBuf> {
        let files = plugins.join("components").read_dir().unwrap();
        files.map(|entry| entry.unwrap().path()).collect()
    };
    for (way, name) in ["all of it", "damaged", "under a running node"].into_iter().zip(["a", "b", "c"]) {
        match way {
            "all of it" => {
                cluster.node_mut(3).kill();
                std::fs::remove_dir_all(&plugins).unwrap();
                cluster.node_mut(3).start();
            }
            "damaged" => {
                cluster.node_mut(3).kill();
                let [one, other] = &files()[..] else { panic!("two components") };
                let mut bytes = std::fs::read(one).unwrap();
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                std::fs::write(one, &bytes).unwrap();
                std::fs::write(other, &std::fs::read(other).unwrap()[..100]).unwrap();
                cluster.node_mut(3).start();
            }
            _ => std::fs::remove_dir_all(&plugins).unwrap(),
        }
        cluster.wait_ready();
        let back = async |cluster: &Cluster| {
            let ready = |name| shown(cluster, 3, name).is_some_and(|shown| shown["here"]["ready"] == true);
            fingerprint(cluster, 3) == complete && ready("biggest@0.1.0") && ready("biggest@0.2.0")
        };
        cluster.eventually(&format!("node 3 has both again ({way})"), back).await;
        assert!(metric_sum(&cluster.node(3).metrics(), "mks_plugin_fetched_bytes_total", &[]) > 10_000.0, "{way}");
        assert_winner(&cluster, ("docs", name), &["a long value", "short", "also short"], "a long value").await;
        // Repeat the comparisons that ran while node 3 lacked the plugin.
        drop(mks_repair(cluster.node(3)));
        assert_eq!(cluster.node(3).client().status().await.unwrap().warnings, [""; 0], "{way}");
    }
    assert_load_unaffected(others, &cluster.node(3).client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plugin_lost_on_all_nodes_suspends_resolving_until_it_is_reinstalled() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => {
            return skipped("a_plugin_lost_on_all_nodes_suspends_resolving_until_it_is_reinstalled", &reason);
        }
    };
    let mut cluster = Cluster::of(3);
    done(&install(&cluster, 1, &built.biggest));
    done(&ask(&cluster, 1, &["keyspace", "create", "docs", "--resolver", "biggest@0.1.0"]));
    wait_resolver(&cluster, "docs", "biggest@0.1.0").await;
    for node in cluster.nodes() {
        node.kill();
        std::fs::remove_dir_all(node.data_dir().join("plugins")).unwrap();
    }
    cluster.nodes().for_each(mks_tests_cluster::Node::start);
    cluster.wait_ready();
    let drifts = async |cluster: &Cluster| {
        let warnings = cluster.node(2).client().status().await.unwrap().warnings.join("\n");
        warnings.contains("PLUGIN_DRIFT") && warnings.contains("biggest@0.1.0") && warnings.contains("docs")
    };
    cluster.eventually("the status names the missing plugin and its keyspace", drifts).await;
    for (id, value) in [(1, "a long value"), (2, "short")] {
        let put = put_request(key("docs", "a"), value);
        cluster.node(id).client().put(put).await.unwrap();
    }
    assert_eq!(versions(&cluster, 3, "docs", "a").await, 2, "without the plugin, both versions are kept");
    let repaired = mks_repair(cluster.node(1));
    assert_eq!((&repaired["clean"], &repaired["mended"]), (&0.into(), &0.into()), "{repaired}");
    assert!(repaired["plugin_drift"].as_u64().unwrap() > 0, "{repaired}");

    done(&install(&cluster, 3, &built.biggest));
    let works = async |cluster: &Cluster| {
        let ready = |id| shown(cluster, id, "biggest@0.1.0").is_some_and(|shown| shown["here"]["ready"] == true);
        (1..=3).all(ready)
    };
    cluster.eventually("all nodes have the plugin again", works).await;
    assert_winner(&cluster, ("docs", "a"), &["the longest value of all", "tiny", "small"], "the longest value of all")
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_resolver_is_refused_with_the_reason_and_leaves_no_files() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("an_invalid_resolver_is_refused_with_the_reason_and_leaves_no_files", &reason),
    };
    let cluster = Cluster::of(3);
    let others = background_load(&cluster);
    let intact = std::fs::read(&built.biggest).unwrap();
    let file = |name: &str, bytes: &[u8]| {
        let path = cluster.path(name);
        std::fs::write(&path, bytes).unwrap();
        path
    };
    let refused = [
        (file("empty.wasm", b""), "INVALID", "is empty"),
        (file("text.wasm", b"a text"), "BAD_PLUGIN", "not a valid WebAssembly component"),
        (file("half.wasm", &intact[..intact.len() / 2]), "BAD_PLUGIN", "not a valid WebAssembly component"),
        (file("large.wasm", &vec![0; 33 << 20]), "TOO_LARGE", "the limit is 33554432"),
        (built.adapter.clone(), "BAD_PLUGIN", "tuned is a storage adapter"),
        (built.lawless.clone(), "LAWLESS", "breaks a law"),
    ];
    for (component, reason, expected) in refused {
        let refused = refusal(&install(&cluster, 1, &component));
        assert!(refused.0 == reason && refused.1.contains(expected), "{}: {refused:?}", component.display());
    }
    let huge = file("huge.wasm", b"");
    std::fs::File::options().write(true).open(&huge).unwrap().set_len(200 << 20).unwrap();
    let not_sent = install(&cluster, 1, &huge);
    assert!(not_sent.status == 2 && not_sent.stderr.contains("200.0 MiB"), "{not_sent:?}");

    done(&install(&cluster, 1, &built.biggest));
    for eighth in 0..8 {
        let mut bytes = intact.clone();
        let at = eighth * intact.len() / 8 + 3;
        bytes[at] ^= 0x10;
        let (reason, message) = refusal(&install(&cluster, 2, &file("flipped.wasm", &bytes)));
        // A corrupted component that still loads has the name and version of the original, so it fails with EXISTS.
        assert!(["BAD_PLUGIN", "LAWLESS", "EXISTS"].contains(&&*reason), "byte {at}: {reason} {message}");
    }
    for id in 1..=3 {
        let known = done(&ask(&cluster, id, &["plugin", "list"]));
        assert_eq!(known["plugins"].as_array().map(Vec::len), Some(1), "{known}");
        let files = cluster.node(id).data_dir().join("plugins/components").read_dir().unwrap().count();
        assert_eq!(files, 1, "node {id} keeps no refused component");
    }
    assert_load_unaffected(others, &cluster.node(1).client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resolver_that_keeps_trapping_is_quarantined_and_loses_no_version() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_resolver_that_keeps_trapping_is_quarantined_and_loses_no_version", &reason),
    };
    let cluster = Cluster::of(3);
    let others = background_load(&cluster);
    done(&install(&cluster, 1, &built.fragile));
    done(&install(&cluster, 1, &built.biggest));
    done(&ask(&cluster, 1, &["keyspace", "create", "docs", "--resolver", "fragile"]));
    wait_resolver(&cluster, "docs", "fragile@1.0.0").await;
    assert_winner(&cluster, ("docs", "before"), &["a long value", "short", "also short"], "a long value").await;
    let trap = "x".repeat(FRAGILE_BYTES);
    for number in 0..5 {
        let name = format!("key {number}");
        for value in ["small", &trap] {
            let put = put_request(key("docs", name.clone()), value.to_owned());
            cluster.node(1 + number % 3).client().put(put).await.unwrap();
        }
        assert_eq!(versions(&cluster, 1, "docs", &name).await, 2, "a trap keeps both versions");
    }
    for id in 1..=3 {
        let quarantined = async |cluster: &Cluster| {
            shown(cluster, id, "fragile@1.0.0").is_some_and(|shown| shown["quarantine"].is_object())
        };
        cluster.eventually("the plugin is quarantined", quarantined).await;
    }
    let reason = shown(&cluster, 2, "fragile@1.0.0").unwrap()["quarantine"]["reason"].to_string();
    assert!(reason.contains("5 failures within a minute"), "{reason}");
    let events = done(&ask(&cluster, 2, &["epoch"]));
    let is_quarantine = |event: &&Value| event["what"].as_str().unwrap().contains("was quarantined by");
    let times: Vec<&Value> = events["events"].as_array().unwrap().iter().filter(is_quarantine).collect();
    assert!(times.len() == 1 && times[0]["times"] == 1, "one entry for all nodes: {times:?}");
    let warnings = cluster.node(3).client().status().await.unwrap().warnings.join("\n");
    assert!(warnings.contains("quarantine") && warnings.contains("docs"), "{warnings}");

    // During the quarantine, conflicting versions are kept. Other keyspaces are not affected.
    assert_load_unaffected(others, &cluster.node(2).client()).await;
    for (id, value) in [(1, "a long value"), (2, "short")] {
        cluster.node(id).client().put(put_request(key("docs", "after"), value)).await.unwrap();
    }
    assert_eq!(versions(&cluster, 3, "docs", "after").await, 2);
    assert_winner(&cluster, ("", "other"), &["a long value", "short", "last"], "last").await;
    let refused = refusal(&ask(&cluster, 1, &["keyspace", "create", "more", "--resolver", "fragile"]));
    assert_eq!(refused.0, "QUARANTINED", "{refused:?}");

    done(&ask(&cluster, 1, &["keyspace", "alter", "docs", "--resolver", "biggest"]));
    wait_resolver(&cluster, "docs", "biggest@0.1.0").await;
    assert_winner(
        &cluster,
        ("docs", "after"),
        &["the longest value of all", "short", "tiny"],
        "the longest value of all",
    )
    .await;
    assert_winner(&cluster, ("docs", "key 0"), &["a", "b", "c"], &trap).await;
    let released = done(&ask(&cluster, 3, &["plugin", "alter", "fragile", "--release"]));
    assert_eq!(released["quarantine"], Value::Null);
    done(&ask(&cluster, 3, &["keyspace", "create", "more", "--resolver", "fragile"]));
    wait_resolver(&cluster, "more", "fragile@1.0.0").await;
    assert_winner(&cluster, ("more", "a"), &["a long value", "short", "also short"], "a long value").await;
}
