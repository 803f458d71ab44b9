//! Fault isolation: a failing plugin is stopped, reported and quarantined, and clients of other keyspaces are not
//! affected.

use crate::plugin_lifecycle::{FAILURES, ask, built, done, install, refusal, shown, versions, wait_resolver};
use mks_client::{Channel, Client, Retry, key, put_request};
use mks_proto::v1::admin_client::AdminClient;
use mks_proto::v1::{Durability, InstallPluginRequest};
use mks_tests_cluster::{Cluster, Load, TextClient as _, skipped};

/// The real size of an upload that declares only 1,000 bytes, in MiB.
const FLOOD_MIB: usize = 200;

/// Starts a background load with failover on the keyspace "default".
pub(crate) fn background_load(cluster: &Cluster) -> Load {
    let clients: Vec<Client> = (1..=3).map(|id| cluster.node(id).client()).collect();
    Load::start_with_failover(&clients, 2, Durability::Os)
}

/// Stops the background load, and asserts that no request failed and no write was lost. The module `plugin_costs`
/// measures its latency.
pub(crate) async fn assert_load_unaffected(others: Load, client: &Client) {
    others.stop().await.assert_unaffected(client).await;
}

/// Triggers resolver failures in the keyspace "docs" until all nodes have quarantined the plugin. Asserts that both
/// versions of each key are kept.
pub(crate) async fn trigger_quarantine(cluster: &Cluster, plugin: &str, bytes: usize) {
    let mut number = 0;
    let is_quarantined = async |cluster: &Cluster| {
        let name = format!("{bytes}-{number}");
        number += 1;
        for (id, value) in [(1, "small".to_owned()), (2, "x".repeat(bytes))] {
            let put = put_request(key("docs", name.clone()), value);
            cluster.node(id).client().put(put).await.unwrap();
        }
        assert_eq!(versions(cluster, 3, "docs", &name).await, 2, "a failure keeps both versions");
        (1..=3).all(|id| shown(cluster, id, plugin).is_some_and(|shown| shown["quarantine"].is_object()))
    };
    cluster.eventually(&format!("{plugin} is quarantined after values of {bytes} bytes"), is_quarantined).await;
}

/// The number of epoch log entries that quarantined a plugin.
fn quarantines(cluster: &Cluster) -> u64 {
    let epoch_log = done(&ask(cluster, 2, &["epoch"]));
    let events = epoch_log["events"].as_array().unwrap().iter();
    let quarantines = events.filter(|event| event["what"].as_str().unwrap().contains("was quarantined by"));
    quarantines.map(|event| event["times"].as_u64().unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_resolver_is_quarantined_without_affecting_other_clients() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_failing_resolver_is_quarantined_without_affecting_other_clients", &reason),
    };
    let cluster = Cluster::of(3);
    let others = background_load(&cluster);
    for component in [&built.wild, &built.biggest] {
        done(&install(&cluster, 1, component));
    }
    done(&ask(&cluster, 1, &["keyspace", "create", "docs", "--resolver", "wild"]));
    wait_resolver(&cluster, "docs", "wild@1.0.0").await;
    for (times, (bytes, _, expected)) in (1..).zip(FAILURES) {
        trigger_quarantine(&cluster, "wild@1.0.0", bytes).await;
        let reason = shown(&cluster, 3, "wild@1.0.0").unwrap()["quarantine"]["reason"].to_string();
        assert!(reason.contains("5 failures within a minute") && !reason.contains(expected), "{reason}");
        let log = done(&ask(&cluster, 3, &["plugin", "logs", "wild"])).to_string();
        assert!(log.contains(expected), "not {expected:?}: {log}");
        assert_eq!(quarantines(&cluster), times, "one entry for all nodes");
        done(&ask(&cluster, 2, &["plugin", "alter", "wild", "--release"]));
    }

    // The next resolver of the keyspace still finds all versions.
    done(&ask(&cluster, 1, &["keyspace", "alter", "docs", "--resolver", "biggest"]));
    wait_resolver(&cluster, "docs", "biggest@0.1.0").await;
    for (bytes, ..) in FAILURES {
        let found = cluster.node(3).client().get_text_in("docs", &format!("{bytes}-0")).await.unwrap();
        assert_eq!(found.map(|value| value.len()), Some(bytes));
    }
    assert_load_unaffected(others, &cluster.node(2).client()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forbidden_imports_unsupported_contracts_and_oversized_uploads_are_refused() {
    let cluster = Cluster::of(3);
    let others = background_load(&cluster);
    let contract =
        |version: &str| format!("(instance $i) (export \"my-key-store:resolver/resolve@{version}\" (instance $i))");
    let clock = "(import \"wasi:clocks/wall-clock@0.2.0\" (instance (export \"now\" (func (result u64)))))";
    let refused = [
        (clock.to_owned(), "imports wasi:clocks/wall-clock@0.2.0 (such as `now`)"),
        ("(import \"random-u64\" (func (result u64)))".to_owned(), "imports random-u64"),
        (contract("0.0.9"), "was built for my-key-store:resolver/resolve@0.0.9, and this node supports"),
        (contract("0.2.0"), "was built for my-key-store:resolver/resolve@0.2.0, and this node supports"),
    ];
    for (text, expected) in refused {
        let component = cluster.path("refused.wasm");
        std::fs::write(&component, wat::parse_str(format!("(component {text})")).unwrap()).unwrap();
        let (reason, message) = refusal(&install(&cluster, 1, &component));
        assert!(reason == "BAD_PLUGIN" && message.contains(expected), "{reason}: {message}");
    }

    let client = cluster.node(2).client();
    let resident = async || client.status().await.unwrap().resident_bytes;
    let (before, piece) = (resident().await, vec![0; 1 << 20]);
    let pieces = (0..FLOOD_MIB).map(move |_| InstallPluginRequest {
        restored: false,
        total_bytes: 1_000,
        piece: piece.clone().into(),
        ..InstallPluginRequest::default()
    });
    let install = |mut admin: AdminClient<Channel>| {
        let pieces = tokio_stream::iter(pieces.clone());
        async move { admin.install_plugin(pieces).await }
    };
    let refused = client.admin(Retry::Write, install).await.map(drop).unwrap_err();
    assert_eq!(refused.reason(), "TOO_LARGE", "{refused:?}");
    let grown = resident().await.saturating_sub(before) >> 20;
    assert!(grown < FLOOD_MIB as u64 / 2, "the node buffered {grown} MiB of the upload");
    for id in 1..=3 {
        assert_eq!(done(&ask(&cluster, id, &["plugin", "list"]))["plugins"].as_array().map(Vec::len), Some(0));
    }
    assert_load_unaffected(others, &client).await;
}
