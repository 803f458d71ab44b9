//! Operations on data types count once with the retry policies that gRPC clients usually have.

use super::python_clients::{addresses, interpreter};
use mks_client::{Client, key};
use mks_proto::v1::{KeyspaceDefinition, ViewRequest};
use mks_tests_cluster::{Cluster, python_modules, run_slow, skipped};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

/// The number of faults. Every fourth is a pause, and the others are kills.
const ROUNDS: u64 = 8;
/// The first counter grows by this much at least before each fault.
const ADDITIONS_PER_ROUND: u64 = 20;

fn script(name: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("python").join(name).to_string_lossy().into_owned()
}

async fn counter(client: &Client, number: usize) -> u64 {
    let key = Some(key("hits", format!("counter {number}")));
    let request = ViewRequest { key, ..ViewRequest::default() };
    client.view(request).await.unwrap().map_or(0, |found| str::from_utf8(&found.answer).unwrap().parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn additions_count_once_with_a_retry_policy_while_nodes_are_killed_and_paused() {
    let mut cluster = Cluster::of(3);
    let python = match interpreter() {
        Ok(python) => python,
        Err(reason) => return skipped("additions_count_once_with_a_retry_policy", reason),
    };
    let path = python_modules(python, &cluster.path("generated"));
    let definition = KeyspaceDefinition {
        name: "hits".to_owned(),
        data_type: Some("pn-counter".to_owned()),
        ..KeyspaceDefinition::default()
    };
    cluster.node(1).client().create_keyspace(definition).await.unwrap();
    cluster.wait_same_epoch().await;
    let [a, b, c] = addresses(&cluster);
    let stop_file = cluster.path("stop").display().to_string();
    let client = std::thread::spawn(move || {
        let (python, script) = (python.to_string_lossy().into_owned(), script("retries.py"));
        run_slow("env", &[&path, &python, &script, &stop_file, "hits", &a, &b, &c])
    });
    for round in 0..ROUNDS {
        let reader = cluster.node(1).client();
        let goal = counter(&reader, 0).await + ADDITIONS_PER_ROUND;
        cluster.eventually("the client adds", async |_| counter(&reader, 0).await >= goal).await;
        let id = 1 + round % 3;
        if round % 4 == 3 {
            cluster.node(id).signal("STOP");
            tokio::time::sleep(Duration::from_millis(700)).await;
            cluster.node(id).signal("CONT");
        } else {
            cluster.node_mut(id).kill();
            cluster.node_mut(id).start();
        }
        cluster.wait_ready();
        cluster.wait_back(id).await;
        // The client reconnects within this time. Before that, the next node to be killed may be its only one.
        tokio::time::sleep(Duration::from_millis(600)).await;
    }
    std::fs::write(cluster.path("stop"), "").unwrap();
    let output = client.join().unwrap();
    assert_eq!(output.status, 0, "{output:?}");
    let report: Value = serde_json::from_str(&output.text()).unwrap();
    let client = cluster.node(1).client();
    for number in 0..3 {
        let of = |what: &str| report[what][number].as_u64().unwrap();
        let (acked, unknown, value) = (of("acked"), of("unknown"), counter(&client, number).await);
        assert!((acked..=acked + unknown).contains(&value), "counter {number} is {value}: {report}");
    }
    assert_eq!(report["failures"], Value::Array(Vec::new()), "every replica came back within the deadline");
}
