//! What holds for plugins in both JavaScript and Python.

use super::project::Component;
use crate::plugin_lifecycle::{ask, done, install};
use mks_client::key;
use mks_proto::v1::{ApplyRequest, ViewRequest};
use mks_tests_cluster::{Cluster, NodeSetup, mks, mks_binary, mks_slow, run};
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use std::{env, fs};

/// Three nodes that have the native code that `mks plugin build` has cached for `components`, if it is still there.
/// Each node would take half a minute to compile a plugin in Python, and many seconds for one in Go.
pub(super) fn cluster_with_code_of<'a>(components: impl IntoIterator<Item = &'a Component>) -> Cluster {
    let cache = env::var_os("XDG_CACHE_HOME").map_or_else(|| env::home_dir().unwrap().join(".cache"), PathBuf::from);
    let caches: Vec<_> = components.into_iter().map(|built| cache.join("mks/native-code").join(&built.hash)).collect();
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
        let node = cluster.add(id, &setup);
        merge_caches(&caches, &node.data_dir().join("plugins"));
        node.start();
    }
    cluster.wait_ready();
    cluster
}

/// Copies caches of native code into one. A node keeps the files that the fingerprint lists, and corrects its root.
fn merge_caches(caches: &[PathBuf], merged: &Path) {
    const HEADER_LINES: usize = 2;
    fs::create_dir_all(merged).unwrap();
    let mut fingerprint = String::new();
    for cache in caches {
        let Ok(text) = fs::read_to_string(cache.join("fingerprint")) else { continue };
        let known_lines = if fingerprint.is_empty() { 0 } else { HEADER_LINES };
        fingerprint.extend(text.split_inclusive('\n').skip(known_lines));
        drop(run("cp", &["-a", cache.join("native").to_str().unwrap(), merged.to_str().unwrap()], b""));
    }
    fs::write(merged.join("fingerprint"), fingerprint).unwrap();
}

pub(super) fn assert_keeps_the_laws(component: &Component) {
    let report = done(&mks_slow(&["plugin", "check", component.file.to_str().unwrap(), "--cases", "20", "--json"]));
    let laws = &report["laws"];
    assert!(laws["kept"] == true && laws["refused"].as_u64() < laws["writes"].as_u64(), "{report}");
}

/// Runs the data type of `sources/ids.*` on a cluster. `bug` is the message of its operation with a mistake.
pub(super) async fn assert_ordinary_code_works(cluster: &Cluster, component: &Component, bug: &[&str]) {
    done(&install(cluster, 1, &component.file));
    done(&ask(cluster, 1, &["keyspace", "create", "ids", "--datatype", "ids"]));
    cluster.wait_same_epoch().await;
    let apply = async |id: u64, operation: &'static str| {
        let request = ApplyRequest { key: Some(key("ids", "all")), operation: operation.into(), options: None };
        cluster.node(id).client().apply(request).await
    };
    let view = async |id: u64, question: &'static str| {
        let request = ViewRequest { key: Some(key("ids", "all")), question: question.into(), ..ViewRequest::default() };
        cluster.node(id).client().view(request).await.unwrap().unwrap().answer
    };
    let now_ms = || u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();

    let mut ids = BTreeSet::new();
    for id in [1, 1, 2, 3] {
        let before = now_ms();
        let reply: Value = serde_json::from_slice(&apply(id, "draw").await.unwrap().reply.unwrap()).unwrap();
        assert!((before - 1_000..now_ms() + 1_000).contains(&reply["ms"].as_u64().unwrap()), "{reply}");
        for drawn in reply["ids"].as_array().unwrap() {
            assert!(ids.insert(drawn.as_str().unwrap().to_owned()), "{drawn} was drawn twice");
        }
    }
    for id in 1..=3 {
        assert_eq!(serde_json::from_slice::<BTreeSet<String>>(&view(id, "").await).unwrap(), ids);
        assert_eq!(view(id, "draw").await, view(1, "draw").await, "outside an update, all calls draw the same");
    }
    assert_eq!(view(1, "library").await, "fine");
    for (operation, expected) in
        [("süß", &["süß is no operation"][..]), ("bug", bug), ("text", &["state of update must be"])]
    {
        let refusal = apply(2, operation).await.unwrap_err().to_string();
        assert!(expected.iter().all(|words| refusal.contains(words)), "{refusal}");
    }
    let logs = ask(cluster, 3, &["plugin", "logs", "ids"]);
    assert!(logs.text().contains("applying süß"), "{logs:?}");
}

#[test]
fn a_missing_toolchain_is_named() {
    let home = tempfile::tempdir().unwrap();
    for (lang, advice) in [("js", "https://nodejs.org"), ("python", "apt install python3-venv")] {
        let folder = home.path().join(lang).display().to_string();
        let made = mks(&["plugin", "new", "lines", "--lang", lang, "--directory", &folder]);
        assert!(made.status == 0 && made.text().contains("check lines.wasm --seconds"), "{made:?}");
        let path = format!("PATH={folder}");
        let built = run("env", &[&path, mks_binary().to_str().unwrap(), "plugin", "build", &folder], b"");
        assert!(built.status == 1 && built.stderr.contains(advice), "{built:?}");
    }
}
