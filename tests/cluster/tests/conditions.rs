//! Conditional writes in linearizable keyspaces, through the command line, HTTP and the Rust client.

mod lock_signals;
mod locks;
mod retries;

use bytes::Bytes;
use mks_client::v1::batch_result::Result as ItemResult;
use mks_client::v1::{BatchIfItem, BatchIfRequest, BatchItem, KeyspaceDefinition};
use mks_client::{Client, if_absent, key, put_request, request_id};
use mks_tests_cluster::{Cluster, DEADLINE, Output, TextClient as _, curl, mks_at, mks_binary, mks_json, run};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const NOT_FOUND: i32 = 3;
const CONDITION_FAILED: i32 = 6;

/// Waits until all nodes know a keyspace.
pub(crate) async fn wait_known(cluster: &Cluster, name: &str) {
    for id in (1..).take(cluster.addresses().split(',').count()) {
        let knows = async |cluster: &Cluster| {
            !cluster
                .node(id)
                .client()
                .get_text_in(name, "-")
                .await
                .is_err_and(|error| error.reason() == "UNKNOWN_KEYSPACE")
        };
        cluster.eventually("the keyspace is known", knows).await;
    }
}

/// A new `UUIDv7` as text.
pub(crate) fn new_request_id() -> String {
    format!("{:032x}", u128::from_be_bytes(request_id()[..].try_into().unwrap()))
}

async fn create(cluster: &Cluster, name: &str, options: &[&str]) {
    let arguments = [&["keyspace", "create", name, "--linearizable"], options].concat();
    assert_eq!(mks_json(&cluster.addresses(), &arguments)["linearizable"], true);
    wait_known(cluster, name).await;
}

/// Three nodes with the linearizable keyspace `strict`.
async fn cluster() -> Cluster {
    let cluster = Cluster::of(3);
    create(&cluster, "strict", &[]).await;
    cluster
}

/// One node with these settings, and with the linearizable keyspace `strict`.
async fn one_node(config: &str) -> Cluster {
    let cluster = Cluster::configured(1, config);
    create(&cluster, "strict", &[]).await;
    cluster
}

/// Runs `mks` with the words of `line`, by default in the keyspace `strict`.
fn mks(cluster: &Cluster, line: &str) -> Output {
    let mut words: Vec<&str> = line.split(' ').collect();
    if !words.contains(&"--keyspace") {
        let at = words.iter().position(|word| *word == "--").unwrap_or(words.len());
        words.splice(at..at, ["--keyspace", "strict"]);
    }
    mks_at(&cluster.addresses(), &words)
}

/// Runs a command that must succeed, and returns the first line of its JSON output.
fn json(cluster: &Cluster, line: &str) -> Value {
    let output = mks(cluster, &format!("--json {line}"));
    assert_eq!(output.status, 0, "{line}: {output:?}");
    serde_json::from_str(output.text().lines().next().unwrap()).unwrap()
}

/// Runs a write whose condition must fail, and returns the current version from its error.
fn current(cluster: &Cluster, line: &str) -> Value {
    let output = mks(cluster, &format!("--json {line}"));
    assert_eq!(output.status, CONDITION_FAILED, "{line}: {output:?}");
    serde_json::from_str::<Value>(&output.stderr).unwrap()["error"]["current"].clone()
}

fn revision(json: &Value) -> u64 {
    json["revision"].as_str().unwrap_or_else(|| panic!("no revision in {json}")).parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_writes_only_if_the_condition_holds() {
    let cluster = cluster().await;
    assert!(mks_at(&cluster.addresses(), &["keyspace", "list"]).text().contains("linearizable"));
    assert_eq!(current(&cluster, "put k zero --if-present"), Value::Null);
    let first = revision(&json(&cluster, "put k one --if-absent"));
    let found = current(&cluster, "put k two --if-absent");
    assert_eq!((revision(&found), &found["value"]), (first, &"one".into()));
    let got = mks(&cluster, "get k");
    assert_eq!((got.text(), got.stderr), ("one".into(), format!("revision: {first}\n")));

    let second = revision(&json(&cluster, &format!("put k two --if-revision \"{first}\"")));
    assert_eq!(revision(&json(&cluster, "get k")), second);
    let stale = mks(&cluster, &format!("del k --if-revision {first}"));
    assert!(stale.stderr.contains(&format!("current revision: {second}\ncurrent value: two")), "{stale:?}");
    let deleted = revision(&json(&cluster, &format!("del k --if-revision {second}")));
    assert_eq!(current(&cluster, "del k --if-present"), Value::Null);

    let once = &format!("put k three --if-absent --request-id {}", new_request_id());
    let third = revision(&json(&cluster, once));
    assert_eq!(revision(&json(&cluster, once)), third, "a retry learns the first outcome");
    assert!(first < second && second < deleted && deleted < third);

    json(&cluster, &format!("put k {}", "x".repeat(10_000)));
    let large = current(&cluster, "put k small --if-absent");
    assert_eq!((&large["value_omitted"], &large["value"]), (&true.into(), &Value::Null));

    for line in ["put k v --if-absent", "del k --if-present", "lock k"] {
        let command = if line == "lock k" { " -- true" } else { "" };
        let refused = mks(&cluster, &format!("{line} --keyspace default{command}"));
        assert!(refused.status == 1 && refused.stderr.contains("--linearizable"), "{refused:?}");
    }
    assert_eq!(mks(&cluster, "get k --keyspace default").status, NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn http_has_etags_and_answers_412_if_a_precondition_fails() {
    let cluster = cluster().await;
    let send = |node, method: &str, header: &str, body: &str| {
        let url = cluster.node(node).url("/v1/keyspaces/strict/keys/k");
        let answer = curl(&["--include", "--request", method, "--header", header, "--data-binary", body, &url]);
        let etag = answer.text().lines().find_map(|line| line.strip_prefix("etag: ").map(str::to_owned));
        (answer.status, etag.unwrap_or_default())
    };
    assert_eq!(send(1, "PUT", "If-Match: *", "zero").0, 412);
    let (status, first) = send(1, "PUT", "If-None-Match: *", "one");
    assert_eq!((status, &first), (200, &format!("\"{}\"", revision(&json(&cluster, "get k")))));
    assert_eq!(send(2, "PUT", "If-None-Match: *", "two").0, 412);
    assert_eq!(send(3, "GET", "Accept: */*", ""), (200, first.clone()));
    let (status, second) = send(2, "PUT", &format!("If-Match: {first}"), "two");
    assert_eq!(status, 200);
    assert_eq!(send(3, "DELETE", &format!("If-Match: {first}"), "").0, 412);
    assert_eq!(mks(&cluster, "get k").text(), "two");
    assert_eq!(send(3, "DELETE", &format!("If-Match: {second}"), "").0, 200);
    assert_eq!(mks(&cluster, "get k").status, NOT_FOUND);

    let plain = cluster.node(1).url("/v1/keyspaces/default/keys/k");
    let refused = curl(&["--request", "PUT", "--header", "If-None-Match: *", "--data-binary", "v", &plain]);
    assert!(refused.status == 400 && refused.text().contains("linearizable"), "{}", refused.text());
    assert_eq!(curl(&[&plain]).status, 404);
}

#[tokio::test]
async fn the_items_of_a_batch_have_conditions_over_http_and_on_the_command_line() {
    let cluster = cluster().await;
    let first = revision(&json(&cluster, "put a one"));
    let lines = format!(
        "{}\n{}\n",
        serde_json::json!({ "put": "a", "value": "two", "if_revision": first.to_string() }),
        serde_json::json!({ "put": "b", "value": "new", "if_absent": true }),
    );
    let arguments = ["--addr", &cluster.addresses(), "batch", "--keyspace", "strict"];
    assert_eq!(run(mks_binary(), &arguments, lines.as_bytes()).text().trim(), "2 written, 0 failed");
    let again = curl(&["--data-binary", &lines, &cluster.node(2).url("/v1/keyspaces/strict/batch")]);
    let again: Value = serde_json::from_slice(&again.stdout).unwrap();
    let error = &again["results"][0]["error"];
    assert!(again["failed"] == 2 && error["code"] == 412 && error["current"]["value"] == "two", "{again}");
}

#[tokio::test(flavor = "multi_thread")]
async fn lifetimes_ranges_and_watches_work_and_revisions_survive_a_restart_of_all_nodes() {
    let mut cluster = cluster().await;
    let brief = revision(&json(&cluster, "put brief v --ttl 1s"));
    let kept = revision(&json(&cluster, "put p v --sort a --if-absent"));
    for line in ["range p", "range p --keys"] {
        assert_eq!(revision(&json(&cluster, line)), kept, "{line}");
    }
    assert!(mks(&cluster, "--json list").text().contains(&format!("\"revision\":\"{kept}\"")));

    let watch = Background::start(&cluster, "watch", &["--json", "watch", "w", "--limit", "1"]);
    cluster.eventually("the watch is live", async |_| watch.output().contains("\"live\":true")).await;
    let watched = revision(&json(&cluster, "put w v --if-absent"));
    let shown = format!("\"revision\":\"{watched}\"");
    cluster.eventually("the watch shows the write", async |_| watch.output().contains(&shown)).await;

    cluster.eventually("the value expires", async |cluster| mks(cluster, "get brief").status == NOT_FOUND).await;
    assert_eq!(current(&cluster, &format!("put brief v --if-revision {brief}")), Value::Null);
    json(&cluster, "put q v --sort a");
    assert_eq!(json(&cluster, "del q --all")["count"], 1);

    cluster.nodes().for_each(mks_tests_cluster::Node::kill);
    cluster.nodes().for_each(mks_tests_cluster::Node::start);
    cluster.wait_ready();
    assert_eq!(revision(&current(&cluster, "put p v --sort a --if-absent")), kept);
    assert!(revision(&json(&cluster, &format!("put p v --sort a --if-revision {kept}"))) > kept);
    assert!(revision(&json(&cluster, "put brief v --if-absent")) > brief);
    assert_eq!(mks(&cluster, "get q --sort a").status, NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn values_and_states_are_exported_and_imported() {
    let cluster = cluster().await;
    create(&cluster, "copy", &[]).await;
    json(&cluster, "put a one --ttl 1h");
    json(&cluster, "put b two --sort s");
    json(&cluster, "put gone three");
    json(&cluster, "del gone");
    let file = cluster.path("values.jsonl").display().to_string();
    assert_eq!(json(&cluster, &format!("export {file}"))["keys"], 2);
    json(&cluster, &format!("import {file} --keyspace copy"));
    assert_eq!(json(&cluster, "get a --keyspace copy")["expires_ms"], json(&cluster, "get a")["expires_ms"]);
    assert_eq!(current(&cluster, "put b v --sort s --if-absent --keyspace copy")["value"], "two");

    for name in ["counts", "restored"] {
        create(&cluster, name, &["--datatype", "pn-counter"]).await;
    }
    let added = revision(&json(&cluster, "counter add c 5 --keyspace counts"));
    assert_eq!(revision(&current(&cluster, "del c --if-absent --keyspace counts")), added);
    let file = cluster.path("states.jsonl").display().to_string();
    json(&cluster, &format!("export {file} --states --keyspace counts"));
    json(&cluster, &format!("import {file} --keyspace restored"));
    assert_eq!(json(&cluster, &format!("import {file} --keyspace restored"))["failed"], 0, "the state is the same");
    json(&cluster, "counter add c 2 --keyspace restored");
    crate::security::fails(&cluster, &format!("mks import {file} --keyspace restored"), "--overwrite");
    assert_eq!(json(&cluster, "counter get c --keyspace restored")["value"], 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_checks_the_items_of_a_batch_separately_and_updates_values_of_any_size() {
    let cluster = cluster().await;
    let routed = Client::connect(cluster.addresses().split(',')).await.unwrap().with_deadline(DEADLINE);
    for (name, client) in [("routed", routed), ("direct", cluster.node(2).client())] {
        client.put(put_request(key("strict", name), vec![b'x'; 100_000])).await.unwrap();
        let item = |name: String| BatchIfItem {
            item: Some(BatchItem { key: Some(key("strict", name)), value: Some("v".into()), ..BatchItem::default() }),
            condition: Some(if_absent()),
        };
        let items = vec![item(name.to_owned()), item(format!("{name}-new"))];
        let results = client.batch_if(BatchIfRequest { items, options: None }).await.unwrap().results;
        assert!(matches!(&results[0].result, Some(ItemResult::Error(detail)) if detail.reason == "CONDITION_FAILED"));
        assert!(matches!(&results[1].result, Some(ItemResult::Written(written)) if written.revision > 0));

        let append = || client.update(key("strict", name), |value| [&value.unwrap()[..], b"y"].concat());
        tokio::try_join!(append(), append(), append()).unwrap();
        assert_eq!(client.get_text_in("strict", name).await.unwrap().unwrap().len(), 100_003);

        client.put_text(name, "plain").await.unwrap();
        let refused = client.update(key("", name), |_| "changed").await.unwrap_err();
        assert!(refused.to_string().contains("linearizable") && !refused.may_have_happened(), "{refused}");
    }
}

fn increment(value: Option<Bytes>) -> String {
    (value.map_or(0, |value| str::from_utf8(&value).unwrap().parse::<u64>().unwrap()) + 1).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_in_a_new_keyspace_succeed_once_although_a_node_is_paused_and_then_killed() {
    let mut cluster = Cluster::of(3);
    let addresses = cluster.addresses();
    let clients = [Client::connect(addresses.split(',')).await.unwrap(), Client::new(addresses.split(',')).unwrap()];
    let clients = clients.map(|client| client.with_deadline(DEADLINE));
    let definition = KeyspaceDefinition { name: "strict".into(), linearizable: Some(true), ..Default::default() };
    clients[0].create_keyspace(definition).await.unwrap();
    wait_known(&cluster, "strict").await;
    let is_done = Arc::new(AtomicBool::new(false));
    let write = |id: usize| {
        let (client, is_done) = (clients[id % 2].clone(), Arc::clone(&is_done));
        tokio::spawn(async move {
            let mut revisions = BTreeSet::new();
            while !is_done.load(Ordering::Relaxed) {
                client.put(put_request(key("strict", format!("put-{id}")), "v")).await.unwrap();
                revisions.insert(client.update(key("strict", format!("n-{id}")), increment).await.unwrap().revision);
            }
            revisions.len()
        })
    };
    let tasks: Vec<_> = (0..12).map(write).collect();
    cluster.eventually("the clients write", async |cluster| mks(cluster, "get n-11").status == 0).await;
    // The pause ensures that requests are in flight when the node dies.
    cluster.node(1).signal("STOP");
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    cluster.node_mut(1).kill();
    is_done.store(true, Ordering::Relaxed);
    for (id, task) in tasks.into_iter().enumerate() {
        let count = task.await.unwrap();
        assert_eq!(mks(&cluster, &format!("get n-{id}")).text(), count.to_string());
    }
}

/// An `mks` command in the keyspace `strict` that runs beside the test, and is killed at its end.
struct Background {
    process: Child,
    output: std::path::PathBuf,
}

impl Background {
    fn start(cluster: &Cluster, name: &str, arguments: &[&str]) -> Self {
        Self::start_under(&[], cluster, name, arguments)
    }

    /// Starts `mks` as the last argument of the command `wrapper`.
    fn start_under(wrapper: &[&str], cluster: &Cluster, name: &str, arguments: &[&str]) -> Self {
        let output = cluster.path(name);
        let file = File::create(&output).unwrap();
        let (options, command) =
            arguments.split_at(arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len()));
        // A shell starts background jobs with SIGINT and SIGQUIT ignored, and `mks` would inherit that.
        let mut mks = Command::new("env");
        mks.arg("--default-signal").args(wrapper).arg(mks_binary());
        mks.args(options).args(["--keyspace", "strict"]).args(command).env("MKS_ADDR", cluster.addresses());
        let process = mks.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        Self { process, output }
    }

    /// Stdout and stderr so far.
    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn signal(&self, name: &str) {
        send_signal(self.process.id().into(), name);
    }

    async fn wait_for_output(&self, cluster: &Cluster, text: &str) {
        cluster.eventually(&format!("the output has {text:?}"), async |_| self.output().contains(text)).await;
    }

    async fn exit_code(&mut self, cluster: &Cluster) -> Option<i32> {
        cluster.eventually("mks exits", async |_| self.process.try_wait().unwrap().is_some()).await;
        self.process.wait().unwrap().code()
    }
}

fn send_signal(process: u64, name: &str) {
    assert_eq!(run("sh", &["-c", &format!("kill -{name} {process}")], b"").status, 0);
}

impl Drop for Background {
    fn drop(&mut self) {
        drop((self.process.kill(), self.process.wait()));
    }
}

/// Which client gets its turn depends on how the threads are scheduled.
mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn each_of_16_clients_gets_its_turn_at_one_key() {
        let cluster = cluster().await;
        let is_done = Arc::new(AtomicBool::new(false));
        let mut tasks = Vec::new();
        for id in 0..16 {
            // Each client asks only one node, so two thirds of them reach the key's coordinator with a detour.
            let (client, is_done) = (cluster.node(id % 3 + 1).client(), Arc::clone(&is_done));
            tasks.push(tokio::spawn(async move {
                let mut count = 0_u64;
                while !is_done.load(Ordering::Relaxed) {
                    client.update(key("strict", "n"), increment).await.unwrap();
                    count += 1;
                    is_done.fetch_or(count == 50, Ordering::Relaxed);
                }
                count
            }));
        }
        let mut counts = Vec::new();
        for task in tasks {
            counts.push(task.await.unwrap());
        }
        println!("updates of each client: {counts:?}");
        assert_eq!(mks(&cluster, "get n").text(), counts.iter().sum::<u64>().to_string());
        assert!(counts.iter().all(|count| *count >= 5), "{counts:?}");
    }
}
