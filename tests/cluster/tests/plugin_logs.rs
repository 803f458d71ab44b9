//! `mks plugin logs`, and the metrics of plugins.

use crate::plugin_lifecycle::{ask, done, install, refusal};
use crate::security::{fails, succeeds};
use crate::uploaded_types::built;
use mks_tests_cluster::{Cluster, metric_sum, skipped};

/// The lines of the plugin's log, through node 1. Each has its node, its kind and its text.
fn lines(cluster: &Cluster) -> Vec<String> {
    let logs = done(&ask(cluster, 1, &["plugin", "logs", "words"]));
    let lines = logs["lines"].as_array().unwrap().iter();
    lines.map(|line| format!("{} {} {}", line["node"], line["kind"], line["text"]).replace('"', "")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_of_its_keyspaces_see_what_a_plugin_prints_on_all_nodes() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("readers_of_its_keyspaces_see_what_a_plugin_prints_on_all_nodes", &reason),
    };
    let mut cluster = Cluster::of(3);
    done(&install(&cluster, 1, &built.fragile));
    assert_eq!(lines(&cluster), [""; 0], "the law check leaves no lines");
    done(&ask(&cluster, 1, &["keyspace", "create", "notes", "--datatype", "words"]));
    cluster.wait_same_epoch().await;
    let apply = |id, operation| ask(&cluster, id, &["apply", "k", operation, "--keyspace", "notes"]);
    done(&apply(3, "add private"));
    refusal(&apply(2, "drop private"));
    refusal(&apply(2, "add boom"));
    let logged = lines(&cluster);
    assert_eq!(logged[..3], ["3 print add private", "2 print drop private", "2 print add boom"]);
    assert!(logged.len() == 4 && logged[3].starts_with("2 failure") && logged[3].contains("boom"), "{logged:?}");
    assert!((1..=3).all(|id| !cluster.node(id).log().contains("add private")));

    let metrics = cluster.node(2).metrics();
    let metric = |name| metric_sum(&metrics, &format!("mks_plugin_{name}_total"), &[r#"plugin="words@0.3.0""#]);
    assert_eq!(["refusals", "failures"].map(metric), [1.0, 1.0]);
    assert!(metric("calls") >= 2.0 && metric("cpu_seconds") > 0.0, "{metrics}");

    fails(&cluster, "mks plugin logs or-set", "is built in, and has no log");

    cluster.node_mut(3).kill();
    let text = succeeds(&cluster, "mks plugin logs words");
    assert!(text.contains("node 2  print    add boom") && text.contains("lines of node 3 are missing"), "{text}");
    cluster.node_mut(3).start();
    cluster.wait_ready();
    check_rights(&cluster).await;
}

async fn check_rights(cluster: &Cluster) {
    let mks = format!("mks --addr {}", cluster.node(1).client_address());
    let root = |command: &str| succeeds(cluster, &format!("{mks} --cluster-key cluster.key {command}"));
    root("keyspace create visits --datatype g-counter");
    root("plugin shadow words --keyspace visits");
    root("plugin shadow words --keyspace visits --off");
    root("role grant authors observe");
    root("user add ada --role authors");
    let logs = format!("MKS_TOKEN={} {mks} plugin logs words", root("token create ada 2>/dev/null"));
    root("access on");
    for keyspace in ["notes", "visits"] {
        fails(cluster, &logs, &format!("lacks the right `read` on keyspace {keyspace:?}"));
        root(&format!("role grant authors read:{keyspace}"));
    }
    assert!(succeeds(cluster, &logs).contains("private"));
    root("keyspace drop notes --yes");
    let is_gone = async |cluster: &Cluster| !succeeds(cluster, &logs).contains("private");
    cluster.eventually("the lines of the dropped keyspace are gone", is_gone).await;
}
