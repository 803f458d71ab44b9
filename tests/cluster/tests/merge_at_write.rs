//! Resolvers that merge values at write. Each owner merges concurrent writes on its own, and all owners converge.

use crate::containment::{assert_load_unaffected, background_load};
use crate::plugin_lifecycle::{ask, done, install, refusal, shown, wait_resolver};
use crate::plugins::{build_as, folder};
use mks_client::{key, put_request};
use mks_tests_cluster::{Cluster, mks, mks_repair, once_per_run, skipped};
use std::path::PathBuf;
use std::sync::LazyLock;

/// Resolvers built from the plugin template. A value is a set of lines, and a delete is permanent.
#[derive(serde::Serialize, serde::Deserialize)]
struct Built {
    union: PathBuf,
    /// Version 0.2.0 of `union`, which puts the last line first.
    reversed: PathBuf,
    /// Traps on the line [`POISON`], which the law check never generates.
    fragile: PathBuf,
    /// Concatenates the values, which breaks a law.
    chain: PathBuf,
}

const POISON: &str = "poison for fragile resolvers";
/// A delete wins and stays.
const DELETES: &str = "if let Some(row) = siblings.versions().iter().position(|version| version.tombstone) {
            return Outcome::Keep(row);
        }
        let values";

/// Built once for all tests, because they would otherwise build in the same folder.
static BUILT: LazyLock<Result<Built, String>> = LazyLock::new(|| once_per_run("union", built));

fn built() -> Result<Built, String> {
    let (folder, keep) = folder("union", "target");
    let place = folder.to_string_lossy();
    let made = mks(&["plugin", "new", "union", "--world", "value-resolver", "--directory", &place]);
    assert_eq!(made.status, 0, "{made:?}");
    keep();
    let change = |source: &str, from: &str, to: &str| {
        assert!(source.contains(from), "{from}");
        source.replacen(from, to, 1)
    };
    let template = std::fs::read_to_string(folder.join("src/lib.rs")).unwrap();
    let union = change(&change(&template, "Moment::AtRead", "Moment::AtWrite"), "let values", DELETES);
    let trap = format!("assert!(!lines.contains(&{POISON:?}.as_bytes()));\n        Outcome::Merged(lines");
    let fragile = change(&change(&union, "Outcome::Merged(lines", &trap), "= \"union\"", "= \"fragile\"");
    let reversed = change(&union, "lines.into_iter().collect", "lines.into_iter().rev().collect");
    let chain = change(&union, "lines.into_iter().collect::<Vec<_>>().join(&b'\\n')", "values.concat()");
    Ok(Built {
        union: build_as(&folder, "one.wasm", ("union", "0.1.0"), &union)?,
        reversed: build_as(&folder, "two.wasm", ("union", "0.2.0"), &reversed)?,
        fragile: build_as(&folder, "fragile.wasm", ("fragile", "1.0.0"), &fragile)?,
        chain: build_as(&folder, "chain.wasm", ("union", "0.3.0"), &chain)?,
    })
}

async fn write(cluster: &Cluster, id: u64, value: &str) {
    write_to(cluster, id, "k", value).await;
}

async fn write_to(cluster: &Cluster, id: u64, name: &str, value: &str) {
    let put = put_request(key("words", name.to_owned()), value.to_owned());
    cluster.node(id).client().put(put).await.unwrap();
}

/// Reads the key from the node's own store, with R = 1.
fn held(cluster: &Cluster, id: u64) -> Option<String> {
    let address = cluster.node(id).client_address().to_string();
    let got = mks(&["--addr", &address, "get", "k", "--keyspace", "words", "--r", "1"]);
    assert!([0, 3].contains(&got.status), "{got:?}");
    (got.status == 0).then(|| got.text().trim_end().to_owned())
}

async fn all_hold(cluster: &Cluster, value: Option<&str>) {
    for id in 1..=3 {
        let what = format!("node {id} holds {value:?}");
        cluster.eventually(&what, async |cluster: &Cluster| held(cluster, id).as_deref() == value).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_merge_concurrent_writes_and_converge_after_a_node_was_down() {
    let built = match &*BUILT {
        Ok(built) => built,
        Err(reason) => return skipped("owners_merge_concurrent_writes_and_converge_after_a_node_was_down", reason),
    };
    let mut cluster = Cluster::of(3);
    let others = background_load(&cluster);
    let (reason, message) = refusal(&install(&cluster, 1, &built.chain));
    assert!(reason == "LAWLESS" && message.contains("breaks a law"), "{reason}: {message}");
    let installed = done(&install(&cluster, 1, &built.union));
    assert_eq!(installed["role"], "resolver that looks at values at write", "{installed}");
    done(&ask(&cluster, 2, &["keyspace", "create", "words", "--resolver", "union@0.1.0", "--deletes", "resolve"]));
    wait_resolver(&cluster, "words", "union@0.1.0").await;
    let ttl = ask(&cluster, 1, &["put", "k", "milk", "--keyspace", "words", "--ttl", "5s"]);
    assert!(ttl.status != 0 && ttl.stderr.contains("--deletes erase"), "{ttl:?}");

    tokio::join!(write(&cluster, 1, "milk\nbread"), write(&cluster, 2, "milk\ntea"), write(&cluster, 3, "eggs"));
    all_hold(&cluster, Some("bread\neggs\nmilk\ntea")).await;
    assert_load_unaffected(others, &cluster.node(2).client()).await;
    cluster.node_mut(3).kill();
    write(&cluster, 1, "salt").await;
    write(&cluster, 2, "milk").await;
    cluster.node_mut(3).start();
    cluster.wait_ready();
    write(&cluster, 3, "rice").await;
    all_hold(&cluster, Some("bread\neggs\nmilk\nrice\nsalt\ntea")).await;

    let same = async |cluster: &Cluster| {
        let compared = mks_repair(cluster.node(1));
        assert_eq!(compared["plugin_drift"], 0, "{compared}");
        compared["mended"] == 0 && compared["failed"] == 0
    };
    cluster.eventually("the owners find no difference", same).await;
    done(&ask(&cluster, 2, &["del", "k", "--keyspace", "words"]));
    all_hold(&cluster, None).await;
    write(&cluster, 1, "again").await;
    all_hold(&cluster, None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_resolver_keeps_all_versions_and_the_next_one_merges_them() {
    let built = match &*BUILT {
        Ok(built) => built,
        Err(reason) => return skipped("a_failing_resolver_keeps_all_versions_and_the_next_one_merges_them", reason),
    };
    let cluster = Cluster::of(3);
    let others = background_load(&cluster);
    for component in [&built.union, &built.reversed, &built.fragile] {
        done(&install(&cluster, 1, component));
    }
    done(&ask(&cluster, 1, &["keyspace", "create", "words", "--resolver", "fragile"]));
    wait_resolver(&cluster, "words", "fragile@1.0.0").await;
    for value in ["milk", "bread", POISON, "tea", "eggs"] {
        write(&cluster, 1, value).await;
    }
    let stored = crate::browsing::versions(cluster.node(2), "k&keyspace=words", 3).concat();
    assert!(["bread", "milk", POISON, "tea", "eggs"].iter().all(|value| stored.contains(value)), "{stored}");
    // Failures on a single key cause no quarantine, however often the key is read.
    for _ in 0..5 {
        assert_eq!(refusal(&ask(&cluster, 2, &["get", "k", "--keyspace", "words", "--r", "3"])).0, "RESOLVER_FAILED");
    }
    assert!(shown(&cluster, 2, "fragile@1.0.0").unwrap()["quarantine"].is_null());
    for name in ["a", "b", "c", "d"] {
        for value in ["milk", POISON] {
            write_to(&cluster, 1, name, value).await;
        }
    }
    for id in 1..=3 {
        let quarantined = async |cluster: &Cluster| {
            shown(cluster, id, "fragile@1.0.0").is_some_and(|shown| shown["quarantine"].is_object())
        };
        cluster.eventually("the plugin is quarantined", quarantined).await;
        let warnings = cluster.node(id).client().status().await.unwrap().warnings.join("\n");
        assert!(warnings.contains("reads of keys with a conflict fail") && warnings.contains("words"), "{warnings}");
    }
    assert_load_unaffected(others, &cluster.node(1).client()).await;
    done(&ask(&cluster, 2, &["keyspace", "alter", "words", "--resolver", "union@0.1.0"]));
    wait_resolver(&cluster, "words", "union@0.1.0").await;
    done(&ask(&cluster, 2, &["plugin", "shadow", "union@0.2.0", "--keyspace", "words"]));
    write(&cluster, 3, "rice").await;
    let all = format!("bread\neggs\nmilk\n{POISON}\nrice\ntea");
    all_hold(&cluster, Some(&all)).await;
    let differs = async |cluster: &Cluster| {
        write(cluster, 3, "rice").await;
        shown(cluster, 3, "union@0.2.0").unwrap()["shadows"][0]["differs"].as_u64() > Some(0)
    };
    cluster.eventually("the shadow reports a difference", differs).await;
    for (resolver, first) in [("union@0.2.0", "tea"), ("lww", "salt"), ("union@0.1.0", "salt")] {
        done(&ask(&cluster, 1, &["keyspace", "alter", "words", "--resolver", resolver]));
        wait_resolver(&cluster, "words", resolver).await;
        write(&cluster, 2, "salt").await;
        let begins = async |cluster: &Cluster| held(cluster, 1).is_some_and(|held| held.starts_with(first));
        cluster.eventually(&format!("{resolver} resolves the conflict"), begins).await;
    }
}
