//! A data type in Rust that draws its ids with the unchanged crate `uuid`.

use super::project::Project;
use crate::plugin_lifecycle::{ask, done, install};
use mks_tests_cluster::{Cluster, mks_binary, mks_slow, run_slow, skipped};
use std::collections::BTreeSet;

const TARGET_LINE: &str = "metadata.mks.target = \"wasm32-wasip1\"";

/// Creates a set of words whose operations add a random id instead of their word.
fn new_crate() -> Project {
    let project = Project::new("rust", "ids", "datatype");
    project.change("Cargo.toml", "[dependencies]", "[dependencies]\nuuid = { version = \"1\", features = [\"v4\"] }");
    project.change("src/lib.rs", "[word.to_owned()]", "[uuid::Uuid::new_v4().to_string()]");
    project
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_ids_differ_between_nodes_and_keys_and_all_replicas_agree() {
    let built = match new_crate().build() {
        Ok(built) => built,
        Err(reason) => return skipped("random_ids_differ_between_nodes_and_keys_and_all_replicas_agree", &reason),
    };
    let cluster = Cluster::of(3);
    done(&install(&cluster, 1, &built.file));
    done(&ask(&cluster, 1, &["keyspace", "create", "plain", "--datatype", "ids"]));
    done(&ask(&cluster, 1, &["keyspace", "create", "strong", "--datatype", "ids", "--linearizable"]));
    cluster.wait_same_epoch().await;
    let mut ids = BTreeSet::new();
    for (keyspace, key) in [("plain", "a"), ("plain", "b"), ("strong", "a"), ("strong", "b")] {
        // Where the keyspace has quorums, write to all replicas, and ask each node for one replica only.
        let run = |id, command: &[&str], quorum: &str| {
            let quorum = (keyspace == "plain").then_some(quorum);
            done(&ask(&cluster, id, &[command, &["--keyspace", keyspace], quorum.as_slice()].concat()))
        };
        for id in 1..=3 {
            run(id, &["apply", key, "add id"], "--w=3");
        }
        let views = [1, 2, 3].map(|id| run(id, &["view", key], "--r=1"));
        assert!(views.iter().all(|view| view["answer"] == views[0]["answer"]), "{views:?}");
        ids.extend(views[0]["answer"].as_str().unwrap().split(' ').map(str::to_owned));
    }
    assert_eq!(ids.len(), 12, "{ids:?}");
}

#[test]
fn a_crate_without_wasi_fails_with_the_line_that_random_ids_need() {
    let project = new_crate();
    project.change("Cargo.toml", TARGET_LINE, "");
    let refused = mks_slow(&["plugin", "build", &project.folder.to_string_lossy()]);
    assert!(refused.status == 1 && refused.stderr.contains(TARGET_LINE), "{refused:?}");
}

/// An unknown flag stops cargo at once. A valid one could make it compile the standard library again.
#[test]
fn the_rustflags_of_the_author_reach_the_compiler() {
    let project = new_crate();
    let folder = &project.folder;
    let place = folder.to_string_lossy();
    std::fs::create_dir(folder.join(".cargo")).unwrap();
    let config = "[target.wasm32-wasip1]\nrustflags = [\"-Cfrom-the-file\"]";
    std::fs::write(folder.join(".cargo/config.toml"), config).unwrap();
    let binary = mks_binary();
    for (variable, flag) in [("-uRUSTFLAGS", "from-the-file"), ("RUSTFLAGS=-Cfrom-the-shell", "from-the-shell")] {
        let refused = run_slow("env", &[variable, binary.to_str().unwrap(), "plugin", "build", &place]);
        assert!(refused.stderr.contains(&format!("unknown codegen option: `{flag}`")), "{refused:?}");
    }
}
