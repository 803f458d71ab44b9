//! Conditional writes and locks in linearizable keyspaces, through the command line, HTTP and the Rust client.

use bytes::Bytes;
use mks_client::v1::batch_result::Result as ItemResult;
use mks_client::v1::{BatchIfItem, BatchIfRequest, BatchItem, KeyspaceDefinition};
use mks_client::{Client, LockLost, delete_request, if_absent, key, put_request};
use mks_tests_cluster::{Cluster, Output, TextClient as _, curl, mks_at, mks_binary, mks_json, run};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const NOT_FOUND: i32 = 3;
const CONDITION_FAILED: i32 = 6;
const LOCK_LOST: i32 = 10;

/// Waits until all three nodes know a keyspace.
async fn wait_known(cluster: &Cluster, name: &str) {
    for id in 1..=3 {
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

    let once = "put k three --if-absent --request-id 5f0c1a52d3b84e6f9a7b1c2d3e4f5061";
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
    json(&cluster, "counter add c 2 --keyspace restored");
    assert_eq!(json(&cluster, "counter get c --keyspace restored")["value"], 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_checks_the_items_of_a_batch_separately_and_updates_values_of_any_size() {
    let cluster = cluster().await;
    let routed = Client::connect(cluster.addresses().split(',')).await.unwrap();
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

#[tokio::test(flavor = "multi_thread")]
async fn writes_in_a_new_keyspace_succeed_once_although_a_node_is_paused_and_then_killed() {
    let mut cluster = Cluster::of(3);
    let addresses = cluster.addresses();
    let clients = [Client::connect(addresses.split(',')).await.unwrap(), Client::new(addresses.split(',')).unwrap()];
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

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_is_renewed_until_it_is_released_or_its_key_is_deleted() {
    let cluster = cluster().await;
    let client = Client::connect(cluster.addresses().split(',')).await.unwrap();
    let (name, ttl) = (key("strict", "job"), Duration::from_secs(4));
    let first = client.lock(name.clone(), ttl).await.unwrap();
    assert!(tokio::time::timeout(ttl + Duration::from_secs(1), first.lost()).await.is_err());
    assert!(client.try_lock(name.clone(), ttl).await.unwrap().is_none());
    let token = first.fencing_token();
    let (second, released) = tokio::join!(client.lock(name.clone(), ttl), first.release());
    let (second, ()) = (second.unwrap(), released.unwrap());
    assert!(second.fencing_token() > token);

    client.delete(delete_request(name.clone())).await.unwrap();
    let third = client.lock(name.clone(), Duration::from_secs(3_600)).await.unwrap();
    assert_eq!((second.lost().await, second.remaining()), (LockLost::Replaced, Duration::ZERO));
    second.release().await.unwrap();
    assert!(client.try_lock(name.clone(), ttl).await.unwrap().is_none(), "a former holder can't release the lock");
    drop(third);
    cluster.eventually("a dropped lock is free", async |cluster| mks(cluster, "get job").status == NOT_FOUND).await;
}

/// An `mks` command in the keyspace `strict` that runs beside the test, and is killed at its end.
struct Background {
    process: Child,
    output: std::path::PathBuf,
}

impl Background {
    fn start(cluster: &Cluster, name: &str, arguments: &[&str]) -> Self {
        let output = cluster.path(name);
        let file = File::create(&output).unwrap();
        let (options, command) =
            arguments.split_at(arguments.iter().position(|word| *word == "--").unwrap_or(arguments.len()));
        let mut mks = Command::new(mks_binary());
        mks.args(options).args(["--keyspace", "strict"]).args(command).env("MKS_ADDR", cluster.addresses());
        let process = mks.stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap();
        Self { process, output }
    }

    /// Holds the lock `job` for a shell script, which first runs `prelude`, and then waits for a child in another
    /// process group. Returns when the script runs, with the fencing token and the ids of the script and its child.
    async fn holder(cluster: &Cluster, ttl: &str, prelude: &str) -> (Self, u64, [u64; 2]) {
        let script = format!("{prelude}\ntimeout 120 sleep 120 &\necho started $MKS_FENCING_TOKEN $$ $!\nwait; wait");
        let holder = Self::start(cluster, "holder", &["lock", "job", "--ttl", ttl, "--", "sh", "-c", &script]);
        cluster.eventually("the command runs", async |_| holder.output().contains("started")).await;
        let output = holder.output();
        let numbers = output.split_once("started").unwrap().1.split_whitespace().map(|word| word.parse().unwrap());
        let numbers: Vec<u64> = numbers.collect();
        (holder, numbers[0], [numbers[1], numbers[2]])
    }

    /// Stdout and stderr so far.
    fn output(&self) -> String {
        fs::read_to_string(&self.output).unwrap()
    }

    fn signal(&self, name: &str) {
        assert_eq!(run("sh", &["-c", &format!("kill -{name} {}", self.process.id())], b"").status, 0);
    }

    async fn exit_code(&mut self, cluster: &Cluster) -> Option<i32> {
        cluster.eventually("mks exits", async |_| self.process.try_wait().unwrap().is_some()).await;
        self.process.wait().unwrap().code()
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        drop((self.process.kill(), self.process.wait()));
    }
}

async fn wait_ended(cluster: &Cluster, processes: [u64; 2]) {
    let has_ended = |id| !fs::read_to_string(format!("/proc/{id}/stat")).is_ok_and(|stat| !stat.contains(") Z "));
    cluster.eventually("the command and its child end", async |_| processes.into_iter().all(has_ended)).await;
}

/// Waits for the lock `job`, releases it, and returns its fencing token.
fn next_token(cluster: &Cluster) -> u64 {
    let output = mks(cluster, "lock job -- printenv MKS_FENCING_TOKEN");
    output.text().trim().parse().unwrap_or_else(|_| panic!("{output:?}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn mks_lock_excludes_others_and_passes_on_signals_and_the_exit_code() {
    let cluster = cluster().await;
    assert_eq!(mks(&cluster, "lock job -- false").status, 1);
    assert_eq!(mks(&cluster, "lock job --no-wait -- no-such-program").status, 127);
    for (signal, code) in [("TERM", 42), ("INT", 43)] {
        let (mut holder, token, processes) =
            Background::holder(&cluster, "5s", "trap 'exit 42' TERM; trap 'exit 43' INT").await;
        for option in ["--no-wait", "--wait 300ms"] {
            let refused = mks(&cluster, &format!("lock job {option} -- echo ran"));
            assert_eq!((refused.status, refused.text().as_str()), (CONDITION_FAILED, ""), "{refused:?}");
            assert!(refused.stderr.contains(&format!("held by process {} on", holder.process.id())), "{refused:?}");
        }
        holder.signal(signal);
        assert_eq!(holder.exit_code(&cluster).await, Some(code), "{}", holder.output());
        wait_ended(&cluster, processes).await;
        assert_eq!(mks(&cluster, "get job").status, NOT_FOUND, "the lock is released");
        assert!(next_token(&cluster) > token);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_whose_holder_is_killed_is_free_after_its_lifetime() {
    let cluster = cluster().await;
    let (holder, token, processes) = Background::holder(&cluster, "5s", "trap '' TERM").await;
    let expires_ms = json(&cluster, "get job")["expires_ms"].as_u64().unwrap();
    holder.signal("KILL");
    wait_ended(&cluster, processes).await;
    let next = next_token(&cluster);
    assert!(next > token);
    assert!(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() >= expires_ms.into(), "the lock was free too early");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_holder_that_is_paused_beyond_the_lifetime_is_stopped_by_its_fencing_token() {
    let cluster = cluster().await;
    // The protected resource is a key that holds the highest token, and refuses lower ones.
    let client = cluster.node(1).client();
    let use_resource = async |token: u64| {
        let check = |highest: Option<Bytes>| match highest.map(|text| str::from_utf8(&text).unwrap().parse::<u64>()) {
            Some(Ok(highest)) if highest > token => Err(Box::<dyn std::error::Error>::from("fenced")),
            _ => Ok(token.to_string()),
        };
        client.try_update(key("strict", "resource"), check).await.map(drop).map_err(|error| error.to_string())
    };
    let (mut holder, token, processes) = Background::holder(&cluster, "5s", "trap '' TERM").await;
    assert_eq!(use_resource(token).await, Ok(()));
    holder.signal("STOP");
    let next = client.lock(key("strict", "job"), Duration::from_secs(60)).await.unwrap();
    assert_eq!(use_resource(next.fencing_token()).await, Ok(()));
    assert_eq!(use_resource(token).await, Err("fenced".into()));
    wait_ended(&cluster, processes).await;
    holder.signal("CONT");
    assert_eq!(holder.exit_code(&cluster).await, Some(LOCK_LOST), "{}", holder.output());
    assert_eq!(mks(&cluster, "lock job --no-wait -- true").status, CONDITION_FAILED, "the next holder keeps the lock");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_survives_a_paused_node_and_its_command_is_ended_without_a_majority() {
    let mut cluster = cluster().await;
    // A lifetime of 5 s would leave a renewal 1.7 s, of which the client waits 1 s for the paused node.
    let (mut holder, _, processes) = Background::holder(&cluster, "10s", "trap 'echo got TERM; sleep 120' TERM").await;
    // One of the three nodes coordinates the key. Each pause is longer than the holder can go without a renewal.
    for id in 1..=3 {
        cluster.node(id).signal("STOP");
        tokio::time::sleep(Duration::from_secs(7)).await;
        cluster.node(id).signal("CONT");
        cluster.wait_back(id).await;
        assert!(holder.process.try_wait().unwrap().is_none(), "{}", holder.output());
    }
    cluster.node_mut(1).kill();
    cluster.node_mut(2).kill();
    assert_eq!(holder.exit_code(&cluster).await, Some(LOCK_LOST), "{}", holder.output());
    assert!(holder.output().contains("got TERM") && holder.output().contains("not renewed"), "{}", holder.output());
    wait_ended(&cluster, processes).await;
}
