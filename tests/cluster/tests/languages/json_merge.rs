//! The JSON merge of `examples/json-merge` gives the same fields in four languages, on a real cluster.

use super::project::{Component, Project};
use super::scripts::cluster_with_code_of;
use crate::plugin_lifecycle::{ask, done, install, shown, wait_resolver};
use mks_client::{Client, delete_request, get_request, key, put_request};
use mks_proto::v1::{DeleteRequest, Key, WriteOptions};
use mks_tests_cluster::skipped;
use serde_json::{Map, Value, json};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::thread;

/// The conflicts between objects. Each of [`NO_OBJECTS`] adds one more.
const CONFLICTS: usize = 1_000;
const NO_OBJECTS: [&[u8]; 6] = [b"[1]", b"null", b"7", b"{\"cut\":", b"{\"a\":NaN}", b"\xff\xfe"];
const NAMES: [&str; 8] = ["name", "Name", "größe", "🛒", "", "10", "__proto__", "a\"<b>\n"];
const REQUESTS_AT_ONCE: usize = 8;

const SOURCES: [(&str, &str); 4] = [
    ("rust", include_str!("../../../../examples/json-merge/lib.rs")),
    ("go", include_str!("../../../../examples/json-merge/plugin.go")),
    ("js", include_str!("../../../../examples/json-merge/plugin.js")),
    ("python", include_str!("../../../../examples/json-merge/plugin.py")),
];

/// What a read returns.
#[derive(PartialEq, Debug)]
enum Read {
    Merged(Value),
    Siblings(usize),
}

fn build((lang, source): (&str, &str)) -> Result<Component, String> {
    let project = Project::new(lang, &format!("json-merge-{lang}"), "value-resolver");
    project.write_source(source);
    if lang == "rust" {
        project.change("Cargo.toml", "[dependencies]\n", "[dependencies]\nserde_json = \"1\"\n");
    }
    project.build()
}

fn key_of(conflict: usize) -> Key {
    key("documents", conflict.to_string())
}

/// An object with about half of the [`NAMES`].
fn object(conflict: usize, node: usize) -> Map<String, Value> {
    let random = BuildHasherDefault::<DefaultHasher>::new().hash_one((conflict, node)).to_le_bytes();
    let field = |byte: u8| match byte % 6 {
        0 => Value::Null,
        1 => json!(-i64::from(byte) << 40),
        2 => json!(f64::from(byte) + 0.25),
        3 => json!(format!("é\\\u{1}𝄞 {}", "x".repeat(byte.into()))),
        4 => json!([node, true, []]),
        _ => json!({ format!("only from {node}"): conflict }),
    };
    NAMES.iter().zip(random).filter(|(_, byte)| *byte < 128).map(|(name, byte)| ((*name).into(), field(byte))).collect()
}

/// Writes concurrent versions through different nodes. Returns what a read must give.
async fn write_conflict(clients: [Client; 3], conflict: usize) -> Read {
    let put =
        async |node: usize, value: Vec<u8>| clients[node].put(put_request(key_of(conflict), value)).await.unwrap();
    if let Some(index) = conflict.checked_sub(CONFLICTS) {
        put(0, b"{}".to_vec()).await;
        put(1, NO_OBJECTS[index].to_vec()).await;
        return Read::Siblings(2);
    }
    let mut deleted = None;
    if conflict.is_multiple_of(11) {
        put(0, br#"{"deleted":true}"#.to_vec()).await;
        deleted = Some(clients[0].get(get_request(key_of(conflict))).await.unwrap().context);
    }
    let mut versions = Vec::new();
    for node in (conflict..).take(2 + conflict % 2).map(|turn| turn % 3) {
        let fields = object(conflict, node);
        let written = put(node, serde_json::to_vec_pretty(&fields).unwrap()).await.written;
        versions.push(((written, node), fields));
    }
    if let Some(context) = deleted {
        let options = Some(WriteOptions { context, ..WriteOptions::default() });
        clients[0].delete(DeleteRequest { options, ..delete_request(key_of(conflict)) }).await.unwrap();
    }
    versions.sort_by_key(|(order, _)| *order);
    Read::Merged(versions.into_iter().flat_map(|(_, fields)| fields).collect())
}

async fn read_conflict(clients: [Client; 3], conflict: usize) -> Read {
    let found = clients[conflict % 3].get_siblings(get_request(key_of(conflict))).await.unwrap();
    match &found.versions[..] {
        [merged] => Read::Merged(serde_json::from_slice(&merged.value).unwrap()),
        siblings => Read::Siblings(siblings.len()),
    }
}

async fn for_each_conflict<F>(clients: &[Client; 3], work: fn([Client; 3], usize) -> F) -> Vec<Read>
where
    F: Future<Output = Read> + Send + 'static,
{
    let conflicts: Vec<usize> = (0..CONFLICTS + NO_OBJECTS.len()).collect();
    let mut reads = Vec::new();
    for some in conflicts.chunks(REQUESTS_AT_ONCE) {
        let tasks: Vec<_> = some.iter().map(|conflict| tokio::spawn(work(clients.clone(), *conflict))).collect();
        for task in tasks {
            reads.push(task.await.unwrap());
        }
    }
    reads
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_json_merge_gives_the_same_fields_in_rust_go_javascript_and_python() {
    let builds = SOURCES.map(|source| thread::spawn(move || build(source))).map(|build| build.join().unwrap());
    let components = match builds.into_iter().collect::<Result<Vec<_>, _>>() {
        Ok(components) => components,
        Err(reason) => return skipped("one_json_merge_gives_the_same_fields", &reason),
    };
    let cluster = &cluster_with_code_of(&components);
    done(&ask(cluster, 1, &["keyspace", "create", "documents", "--resolver", "keep-siblings"]));
    cluster.wait_same_epoch().await;
    let clients = &[1, 2, 3].map(|id| cluster.node(id).client());
    let model = for_each_conflict(clients, write_conflict).await;

    for component in &components {
        let installed = done(&install(cluster, 1, &component.file));
        let plugin = installed["plugin"].as_str().unwrap();
        done(&ask(cluster, 1, &["keyspace", "alter", "documents", "--resolver", plugin]));
        wait_resolver(cluster, "documents", plugin).await;
        for (conflict, read) in for_each_conflict(clients, read_conflict).await.iter().enumerate() {
            assert_eq!(read, &model[conflict], "conflict {conflict} with {plugin}");
        }
        // A merge at read stores nothing, so each language has had to resolve all conflicts itself.
        let counts = [1, 2, 3].map(|id| shown(cluster, id, plugin).unwrap()["here"].clone());
        let sum = |count: &str| counts.iter().map(|here| here[count].as_u64().unwrap()).sum::<u64>();
        assert!(sum("conflicts") >= CONFLICTS as u64 && sum("failures") == 0, "{plugin}: {counts:?}");
    }
}
