//! A node with a damaged store rebuilds itself, and `mks node rebuild` does the same for a new or an outdated disk.

mod by_hand;
mod files;
mod guards;
mod last_copies;

use crate::scrub::{KEYS, held};
use mks_client::{key, put_request};
use mks_proto::v1::{PutRequest, WriteOptions};
use mks_tests_cluster::{Cluster, Node, mks, mks_at, mks_slow};
use std::fs;
use std::path::{Path, PathBuf};

/// fjall with values that can be found in its files.
const PLAIN_FJALL: &str = "[{ name = 'fjall', options = { compression = 'none' } }]";
/// A scrub meets each damage within seconds.
const QUICK_SCRUB: &str = "[limits]\nscrub_period_ms = 1500";
/// The exit code of a damaged node that needs a person. After a 7, scripts may delete the data directory.
const FAILED: Option<i32> = Some(1);

pub(crate) fn files_below(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let mut files = Vec::from_iter(paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }));
    files.sort();
    files
}

/// Moves a running node's records from its journal to its table files.
fn flush(node: &Node) {
    let flushed = mks_slow(&["--addr", &node.client_address().to_string(), "storage", "compact"]);
    assert_eq!(flushed.status, 0, "{flushed:?}");
}

/// Flips a bit of `text` in each file of a stopped node's engine that has it.
fn flip_in(node: &Node, text: &str) {
    let flip = |file: &PathBuf| {
        let mut bytes = fs::read(file).unwrap();
        let at = bytes.windows(text.len()).position(|part| part == text.as_bytes())?;
        bytes[at] ^= 1;
        fs::write(file, bytes).ok()
    };
    assert!(files_below(&node.data_dir().join("store/live/engine")).iter().filter_map(flip).count() > 0, "{text}");
}

/// Removes the file without which fjall can't start.
fn ruin(node: &Node) {
    fs::remove_file(node.data_dir().join("store/live/engine/version")).unwrap();
}

async fn put_with_w(cluster: &Cluster, name: &str, value: &str, w: u32) {
    let options = Some(WriteOptions { w: Some(w), ..WriteOptions::default() });
    let put = PutRequest { options, ..put_request(key("", name.to_owned()), value.to_owned()) };
    cluster.node(1).client().put(put).await.unwrap();
}

fn doctor(cluster: &Cluster) -> String {
    mks_at(&cluster.addresses(), &["doctor"]).text()
}

fn has_damaged_store(node: &Node) -> bool {
    let names = fs::read_dir(node.data_dir().join("store")).unwrap().map(|entry| entry.unwrap().file_name());
    names.into_iter().any(|name| name.to_string_lossy().starts_with("damaged-"))
}

/// Waits until a node serves, can read all its records, and counts in all partitions.
pub(crate) async fn wait_complete(cluster: &Cluster, id: u64) {
    let address = cluster.node(id).client_address().to_string();
    let answer = |command| {
        let output = mks(&["--addr", &address, "--json", command]);
        serde_json::from_slice::<serde_json::Value>(&output.stdout).ok().filter(|_| output.status == 0).ok_or(output)
    };
    let obstacle = |cluster: &Cluster| {
        if !cluster.node(id).is_ready() {
            return Some(format!("it is not ready: {:?}", answer("status").map(|status| status["warnings"].clone())));
        }
        let scrub = answer("scrub");
        if !scrub.as_ref().is_ok_and(|scrub| ["damaged", "unreadable"].iter().all(|kind| scrub[kind] == 0)) {
            return Some(format!("its scrub is not clean: {scrub:?}"));
        }
        let moves = answer("moves");
        (!moves.as_ref().is_ok_and(|moves| moves["over"] == true)).then(|| format!("partitions move: {moves:?}"))
    };
    let is_complete = async |cluster: &Cluster| {
        obstacle(cluster).inspect(|obstacle| println!("node {id} is not complete yet, because {obstacle}")).is_none()
    };
    cluster.eventually("the node is complete", is_complete).await;
}

/// Like [`wait_complete`], and until the node has each of the keys of [`crate::scrub::fill`] and only one store.
async fn wait_healed(cluster: &Cluster, id: u64) {
    wait_complete(cluster, id).await;
    let node = cluster.node(id);
    let is_healed = async |_: &Cluster| !has_damaged_store(node) && held(&node.client()).await == KEYS;
    cluster.eventually("the node has all keys, and has deleted its damaged store", is_healed).await;
}
