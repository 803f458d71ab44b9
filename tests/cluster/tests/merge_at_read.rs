//! Resolvers that merge siblings at read. The merged value includes every write, and a write with the read's context
//! supersedes all siblings.

use crate::containment::{assert_load_unaffected, background_load};
use crate::plugin_lifecycle::{ask, done, install, shown};
use crate::plugins::{build_as, folder};
use bytes::Bytes;
use mks_client::{Client, get_request, key, put_request};
use mks_proto::v1::{Key, PutRequest, WriteOptions};
use mks_tests_cluster::{Cluster, curl, mks, mks_repair, once_per_run, skipped, texts};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::OnceLock;

async fn write(client: &Client, keyspace: &str, value: &str, context: &Bytes) {
    write_to(client, key(keyspace, "k"), value, context).await;
}

async fn write_to(client: &Client, key: Key, value: &str, context: &Bytes) {
    let options = Some(WriteOptions { context: context.clone(), ..WriteOptions::default() });
    client.put(PutRequest { options, ..put_request(key, value.to_owned()) }).await.unwrap();
}

/// Writes two values concurrently and without a context, through nodes 1 and 2.
async fn write_both(cluster: &Cluster, keyspace: &str, values: [&str; 2]) {
    let clients = [1, 2].map(|id| cluster.node(id).client());
    let (nothing, [one, other]) = (Bytes::new(), values);
    tokio::join!(write(&clients[0], keyspace, one, &nothing), write(&clients[1], keyspace, other, &nothing));
}

/// Reads through node `id`. Returns the sorted values of all versions, and the context.
async fn read(cluster: &Cluster, id: u64, keyspace: &str) -> (Vec<String>, Bytes) {
    let found = cluster.node(id).client().get_siblings(get_request(key(keyspace, "k"))).await.unwrap();
    let mut versions = texts(found.versions);
    versions.sort_unstable();
    (versions, found.context)
}

/// Waits until all nodes list the keyspace as causal and with this resolver.
async fn merged_by(cluster: &Cluster, keyspace: &str, resolver: &str) {
    for id in 1..=3 {
        let merges = async |cluster: &Cluster| {
            let all = done(&ask(cluster, id, &["keyspace", "list"]));
            let mut all = all.as_array().unwrap().iter();
            all.any(|known| known["name"] == keyspace && known["resolver"] == resolver && known["causal"] == true)
        };
        cluster.eventually(&format!("node {id} merges {keyspace} with {resolver}"), merges).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_merges_carts_and_a_write_with_its_context_supersedes_them() {
    let cluster = Cluster::of(3);
    done(&ask(&cluster, 1, &["keyspace", "create", "carts", "--resolver", "cart-merge"]));
    merged_by(&cluster, "carts", "cart-merge").await;
    write_both(&cluster, "carts", ["1 bread\n2 milk", "3 milk\n1 tea"]).await;
    let mut context = Bytes::new();
    for id in 1..=3 {
        let (versions, seen) = read(&cluster, id, "carts").await;
        assert_eq!(versions, ["1 bread\n3 milk\n1 tea\n"], "through node {id}");
        context = seen;
    }
    let at = cluster.addresses();
    let got = mks(&["--addr", &at, "get", "k", "--keyspace", "carts"]);
    assert_eq!((got.status, &*got.text()), (0, "1 bread\n3 milk\n1 tea\n"));
    assert!(got.stderr.contains("context: ") && !got.stderr.contains("siblings"), "{got:?}");
    let url = format!("http://{}/v1/keyspaces/carts/keys/k", cluster.node(2).http_address());
    let web = curl(&["--include", &url]);
    assert_eq!(web.status, 200, "{web:?}");
    assert!(web.text().ends_with("1 bread\n3 milk\n1 tea\n") && web.text().contains("mks-context: "), "{web:?}");

    // A single version is returned as written, without the merge's final newline. So no sibling is left.
    write(&cluster.node(3).client(), "carts", "3 milk", &context).await;
    for id in 1..=3 {
        assert_eq!(read(&cluster, id, "carts").await.0, ["3 milk"], "through node {id}");
    }
    // A value that is not a cart is not merged, and stays as a sibling.
    write(&cluster.node(1).client(), "carts", "a text", &Bytes::new()).await;
    let (versions, context) = read(&cluster, 2, "carts").await;
    assert_eq!(versions, ["3 milk", "a text"]);
    write(&cluster.node(2).client(), "carts", "4 milk", &context).await;
    assert_eq!(read(&cluster, 3, "carts").await.0, ["4 milk"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_through_a_restarted_node_merges_the_writes_that_it_missed() {
    let mut cluster = Cluster::of(3);
    done(&ask(&cluster, 1, &["keyspace", "create", "carts", "--resolver", "cart-merge"]));
    merged_by(&cluster, "carts", "cart-merge").await;
    write(&cluster.node(3).client(), "carts", "1 tea", &Bytes::new()).await;
    cluster.node_mut(3).kill();
    write_both(&cluster, "carts", ["1 bread", "1 milk"]).await;
    cluster.node_mut(3).start();
    cluster.wait_ready();
    for id in 1..=3 {
        assert_eq!(read(&cluster, id, "carts").await.0, ["1 bread\n1 milk\n1 tea\n"], "through node {id}");
    }
}

/// Resolvers built from the plugin template.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Built {
    pub(crate) lines: PathBuf,
    /// Version 0.2.0 of `lines`, which puts the last line first.
    reversed: PathBuf,
    /// Traps on the line [`POISON`], and returns an oversized value on the line [`FLOOD`]. The law check generates
    /// neither line.
    fragile: PathBuf,
}

const POISON: &str = "poison for fragile resolvers";
const FLOOD: &str = "flood for fragile resolvers";

/// Builds the plugins once for all tests. Returns `Err` if this machine lacks the tools.
pub(crate) fn built() -> Result<&'static Built, String> {
    static BUILT: OnceLock<Result<Built, String>> = OnceLock::new();
    BUILT.get_or_init(|| once_per_run("lines", all)).as_ref().map_err(Clone::clone)
}

fn all() -> Result<Built, String> {
    let (folder, keep) = folder("lines", "target");
    let place = folder.to_string_lossy();
    let made = mks(&["plugin", "new", "lines", "--world", "value-resolver", "--directory", &place]);
    assert_eq!(made.status, 0, "{made:?}");
    keep();
    let source = std::fs::read_to_string(folder.join("src/lib.rs")).unwrap();
    let change = |from: &str, to: &str| {
        assert!(source.contains(from), "{from}");
        source.replace(from, to)
    };
    let trap = format!(
        "if lines.contains(&{FLOOD:?}.as_bytes()) {{\n            return Outcome::Merged(vec![0; 100_000]);\n        }}
        assert!(!lines.contains(&{POISON:?}.as_bytes()));\n        Outcome::Merged("
    );
    let fragile = change("Outcome::Merged(lines", &format!("{trap}lines")).replace("= \"lines\"", "= \"fragile\"");
    Ok(Built {
        lines: build_as(&folder, "one.wasm", ("lines", "0.1.0"), &source)?,
        reversed: build_as(
            &folder,
            "two.wasm",
            ("lines", "0.2.0"),
            &change("lines.into_iter().collect", "lines.into_iter().rev().collect"),
        )?,
        fragile: build_as(&folder, "fragile.wasm", ("fragile", "1.0.0"), &fragile)?,
    })
}

/// Makes the resolver fail on four more keys.
async fn flood_others(client: &Client) {
    for number in 1..5 {
        let other = key("lists", format!("flood {number}"));
        for value in ["milk", FLOOD] {
            write_to(client, other.clone(), value, &Bytes::new()).await;
        }
        let found = client.get_siblings(get_request(other)).await.unwrap();
        assert_eq!(found.versions.len(), 2, "{found:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_merging_resolver_is_upgraded_and_its_failures_keep_all_siblings() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_merging_resolver_is_upgraded_and_its_failures_keep_all_siblings", &reason),
    };
    let cluster = Cluster::of(3);
    for component in [&built.lines, &built.reversed, &built.fragile] {
        let installed = done(&install(&cluster, 1, component));
        assert!(installed["armed"].is_u64() && installed["role"] == "resolver that merges at read", "{installed}");
    }
    done(&ask(&cluster, 2, &["keyspace", "create", "lists", "--resolver", "lines@0.1.0"]));
    merged_by(&cluster, "lists", "lines@0.1.0").await;
    write_both(&cluster, "lists", ["milk\nbread", "milk\ntea"]).await;
    for id in 1..=3 {
        assert_eq!(read(&cluster, id, "lists").await.0, ["bread\nmilk\ntea"], "through node {id}");
    }
    for (resolver, shows) in [("lines@0.2.0", "tea\nmilk\nbread"), ("lines@0.1.0", "bread\nmilk\ntea")] {
        done(&ask(&cluster, 1, &["keyspace", "alter", "lists", "--resolver", resolver]));
        merged_by(&cluster, "lists", resolver).await;
        assert_eq!(read(&cluster, 3, "lists").await.0, [shows], "{resolver}");
    }
    done(&ask(&cluster, 2, &["plugin", "shadow", "lines@0.2.0", "--keyspace", "lists"]));
    for id in 1..=3 {
        let differs = async |cluster: &Cluster| {
            assert_eq!(read(cluster, id, "lists").await.0, ["bread\nmilk\ntea"], "the shadow has no effect");
            shown(cluster, id, "lines@0.2.0").unwrap()["shadows"][0]["differs"].as_u64() > Some(0)
        };
        cluster.eventually("the shadow reports a difference", differs).await;
        let sample = shown(&cluster, id, "lines@0.2.0").unwrap()["shadows"][0]["samples"][0].clone();
        let (ours, theirs) = (&sample["value"]["head"], &sample["shadow_value"]["head"]);
        assert_eq!((ours, theirs), (&"bread\nmilk\ntea".into(), &"tea\nmilk\nbread".into()), "{sample}");
    }
    let compared = mks_repair(cluster.node(1));
    assert_eq!((&compared["plugin_drift"], &compared["failed"]), (&0.into(), &0.into()), "{compared}");

    let others = background_load(&cluster);
    done(&ask(&cluster, 1, &["keyspace", "alter", "lists", "--resolver", "fragile"]));
    merged_by(&cluster, "lists", "fragile@1.0.0").await;
    assert_eq!(read(&cluster, 2, "lists").await.0, ["bread\nmilk\ntea"]);
    write(&cluster.node(1).client(), "lists", POISON, &Bytes::new()).await;
    for _ in 0..2 {
        assert_eq!(read(&cluster, 2, "lists").await.0, ["milk\nbread", "milk\ntea", POISON], "a trap keeps siblings");
    }
    write(&cluster.node(3).client(), "lists", FLOOD, &Bytes::new()).await;
    let all = [FLOOD, "milk\nbread", "milk\ntea", POISON];
    for _ in 0..4 {
        assert_eq!(read(&cluster, 2, "lists").await.0, all, "an oversized result keeps all siblings");
    }
    assert!(shown(&cluster, 2, "fragile@1.0.0").unwrap()["quarantine"].is_null(), "one key causes no quarantine");
    flood_others(&cluster.node(2).client()).await;
    for id in 1..=3 {
        let quarantined = async |cluster: &Cluster| {
            shown(cluster, id, "fragile@1.0.0").is_some_and(|shown| shown["quarantine"].is_object())
        };
        cluster.eventually("the plugin is quarantined", quarantined).await;
        let warnings = cluster.node(id).client().status().await.unwrap().warnings.join("\n");
        assert!(warnings.contains("reads return all siblings") && warnings.contains("lists"), "{warnings}");
        assert_eq!(read(&cluster, id, "lists").await.0, all, "through node {id}");
    }
    let plugin = shown(&cluster, 2, "fragile@1.0.0").unwrap();
    assert_eq!(plugin["here"]["failures"], Value::from(10));
    let log = done(&ask(&cluster, 2, &["plugin", "logs", "fragile@1.0.0"])).to_string();
    assert!(log.contains("merged value has 100000 bytes"), "{log}");

    done(&ask(&cluster, 1, &["keyspace", "alter", "lists", "--resolver", "lines@0.1.0"]));
    merged_by(&cluster, "lists", "lines@0.1.0").await;
    let (versions, context) = read(&cluster, 3, "lists").await;
    assert_eq!(versions, [format!("bread\n{FLOOD}\nmilk\n{POISON}\ntea")]);
    write(&cluster.node(3).client(), "lists", &versions[0], &context).await;
    done(&ask(&cluster, 1, &["keyspace", "alter", "lists", "--resolver", "keep-siblings"]));
    merged_by(&cluster, "lists", "keep-siblings").await;
    assert_eq!(read(&cluster, 1, "lists").await.0, versions, "only the merged version is left");
    assert_load_unaffected(others, &cluster.node(1).client()).await;
}
