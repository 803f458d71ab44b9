//! Shadow resolvers run on real conflicts beside the active resolver, and their results have no effect.

use crate::plugin_lifecycle::{FRAGILE_BYTES, ask, built, done, install, refusal, shown, wait_resolver};
use mks_client::{key, put_request};
use mks_tests_cluster::{Cluster, TextClient as _, metric_sum, mks, skipped};
use serde_json::Value;

/// The statistics on node `id` of a plugin that shadows at most one keyspace.
fn shadow(cluster: &Cluster, id: u64, plugin: &str) -> Option<Value> {
    let shadows = shown(cluster, id, plugin)?["shadows"].clone();
    assert!(shadows.as_array().unwrap().len() <= 1, "{shadows}");
    shadows.get(0).cloned()
}

fn stat(cluster: &Cluster, id: u64, plugin: &str, name: &str) -> u64 {
    shadow(cluster, id, plugin).map_or(0, |shadow| shadow[name].as_u64().unwrap())
}

async fn put(cluster: &Cluster, id: u64, name: &str, value: &str) {
    cluster.node(id).client().put(put_request(key("docs", name.to_owned()), value.to_owned())).await.unwrap();
}

/// Asserts that all nodes return `value`.
async fn holds(cluster: &Cluster, name: &str, value: &str) {
    for id in 1..=3 {
        let found = cluster.node(id).client().get_text_in("docs", name).await.unwrap();
        assert_eq!(found.as_deref(), Some(value), "{name} through node {id}");
    }
}

/// Starts a cluster with these plugins, and with a keyspace "docs" that uses last write wins.
async fn cluster_with(components: &[&std::path::Path]) -> Cluster {
    let cluster = Cluster::of(3);
    for component in components {
        done(&install(&cluster, 2, component));
    }
    done(&ask(&cluster, 1, &["keyspace", "create", "docs"]));
    wait_resolver(&cluster, "docs", "lww").await;
    cluster
}

/// Asserts that a node reports the keys on which the two resolvers differ, and the version that each keeps, but no
/// values. The metrics must count the differences too.
fn assert_differences(cluster: &Cluster, id: u64, plugin: &str) {
    let report = shadow(cluster, id, plugin).unwrap();
    assert!(report["conflicts"].as_u64() > report["differs"].as_u64() && report["failures"] == 0, "{report}");
    for sample in report["samples"].as_array().unwrap() {
        assert!(sample["key"].as_str().unwrap().starts_with("other-"), "{sample}");
        let kept = |size: u64| {
            let mut versions = sample["versions"].as_array().unwrap().iter();
            let version = versions.find(|version| version["size"] == size).unwrap().clone();
            (version["kept"].clone(), version["shadow_keeps"].clone())
        };
        assert_eq!((kept(12), kept(5)), ((true.into(), false.into()), (false.into(), true.into())), "{sample}");
    }
    assert!(!report.to_string().contains("a long value"), "the report must not contain values: {report}");
    let metrics = cluster.node(id).metrics();
    let labels = ["keyspace=\"docs\"", "plugin=\"biggest@0.2.0\""];
    assert!(metric_sum(&metrics, "mks_shadow_differs_total", &labels) > 0.0, "{metrics}");
    assert!(metric_sum(&metrics, "mks_shadow_conflicts_total", &labels) > 0.0, "{metrics}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shadow_resolver_is_compared_and_has_no_effect_until_it_is_activated() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => {
            return skipped("a_shadow_resolver_is_compared_and_has_no_effect_until_it_is_activated", &reason);
        }
    };
    let cluster = cluster_with(&[&built.biggest, &built.smallest]).await;
    let smallest = "biggest@0.2.0";
    assert_eq!(
        refusal(&ask(&cluster, 1, &["plugin", "shadow", smallest, "--keyspace", "nowhere"])).0,
        "UNKNOWN_KEYSPACE"
    );
    done(&ask(&cluster, 1, &["keyspace", "create", "carts", "--resolver", "cart-merge"]));
    let (reason, message) = refusal(&ask(&cluster, 1, &["plugin", "shadow", smallest, "--keyspace", "carts"]));
    assert!(reason == "INVALID" && message.contains("keep all siblings"), "{reason}: {message}");

    let on = done(&ask(&cluster, 3, &["plugin", "shadow", smallest, "--keyspace", "docs"]));
    assert_eq!((&on["shadows"][0]["keyspace"], &on["shadows"][0]["beside"]), (&"docs".into(), &"lww".into()));
    for id in 1..=3 {
        let mut round = 0;
        let differs = async |cluster: &Cluster| {
            round += 1;
            let (same, other) = (format!("same-{id}-{round}"), format!("other-{id}-{round}"));
            for (name, values) in [(&same, ["a long value", "short"]), (&other, ["short", "a long value"])] {
                put(cluster, id, name, values[0]).await;
                put(cluster, id, name, values[1]).await;
                holds(cluster, name, values[1]).await;
            }
            stat(cluster, id, smallest, "differs") > 0
        };
        cluster.eventually(&format!("node {id} reports a difference"), differs).await;
    }
    (1..=3).for_each(|id| assert_differences(&cluster, id, smallest));
    let address = cluster.node(1).client_address().to_string();
    let text = mks(&["--addr", &address, "plugin", "show", smallest]).text();
    assert!(text.contains("docs, next to lww") && text.contains("kept by biggest@0.2.0"), "{text}");
    assert_eq!(shown(&cluster, 1, smallest).unwrap()["here"]["conflicts"], 0, "the shadow has resolved nothing");

    // A keyspace has at most one shadow. Shadowing ends with `--off`, or when the shadow becomes the resolver.
    done(&ask(&cluster, 1, &["plugin", "shadow", "biggest@0.1.0", "--keyspace", "docs"]));
    assert_eq!(refusal(&ask(&cluster, 1, &["plugin", "shadow", smallest, "--keyspace", "docs", "--off"])).0, "INVALID");
    let off = done(&ask(&cluster, 2, &["plugin", "shadow", "biggest@0.1.0", "--keyspace", "docs", "--off"]));
    assert_eq!(off["shadows"], Value::Array(Vec::new()));
    done(&ask(&cluster, 2, &["plugin", "shadow", smallest, "--keyspace", "docs"]));
    done(&ask(&cluster, 2, &["keyspace", "alter", "docs", "--resolver", smallest]));
    wait_resolver(&cluster, "docs", smallest).await;
    for id in 1..=3 {
        let gone = async |cluster: &Cluster| {
            let metrics = cluster.node(id).metrics();
            shadow(cluster, id, smallest).is_none() && !metrics.contains("mks_shadow_conflicts_total{")
        };
        cluster.eventually("the keyspace has no shadow", gone).await;
    }
    put(&cluster, 1, "late", "short").await;
    put(&cluster, 2, "late", "a long value").await;
    holds(&cluster, "late", "short").await;
    let report = done(&ask(&cluster, 1, &["epoch"])).to_string();
    for what in ["biggest@0.2.0 shadows keyspace", "no longer shadows"] {
        assert!(report.contains(what), "{what}: {report}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shadow_that_traps_or_hangs_has_no_effect_and_is_not_quarantined() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_shadow_that_traps_or_hangs_has_no_effect_and_is_not_quarantined", &reason),
    };
    let cluster = cluster_with(&[&built.fragile, &built.endless]).await;
    for plugin in ["fragile@1.0.0", "endless@1.0.0"] {
        done(&ask(&cluster, 1, &["plugin", "shadow", plugin, "--keyspace", "docs"]));
        let mut round = 0;
        // Cause more failures within a minute than would quarantine an active resolver.
        let fails = async |cluster: &Cluster| {
            round += 1;
            let large = format!("{round:0>FRAGILE_BYTES$}");
            for id in 1..=3 {
                put(cluster, id, "large", &large).await;
            }
            holds(cluster, "large", &large).await;
            (1..=3).all(|id| stat(cluster, id, plugin, "failures") > 6)
        };
        cluster.eventually(&format!("{plugin} fails repeatedly"), fails).await;
        for id in 1..=3 {
            let report = shown(&cluster, id, plugin).unwrap();
            assert!(report["quarantine"].is_null() && report["here"]["failures"] == 0, "{report}");
            let shadow = &report["shadows"][0];
            assert!(shadow["differs"].as_u64() == Some(0) && shadow["failure"].is_string(), "{report}");
            let metrics = cluster.node(id).metrics();
            assert!(metric_sum(&metrics, "mks_shadow_failures_total", &["keyspace=\"docs\""]) > 6.0, "{metrics}");
            assert_eq!(metric_sum(&metrics, "mks_resolver_failures_total", &[]), 0.0, "node {id}");
            let warnings = cluster.node(id).client().status().await.unwrap().warnings;
            assert!(warnings.is_empty(), "{warnings:?}");
        }
    }
    done(&ask(&cluster, 1, &["plugin", "remove", "endless"]));
    for id in 1..=3 {
        let gone = async |cluster: &Cluster| !cluster.node(id).metrics().contains("mks_shadow_conflicts_total{");
        cluster.eventually("removing the plugin ends the shadowing", gone).await;
    }
    put(&cluster, 1, "large", "small").await;
    holds(&cluster, "large", "small").await;
}
