//! Network partitions under load: after healing, acknowledged writes are present, owners agree, and no deleted value is
//! back. Each node runs in its own network namespace, and packet filter rules cut the links.

use mks_client::Client;
use mks_tests_cluster::{CausalWorkload, Cluster, History, LwwWorkload, TextClient as _, definition, skipped};
use std::ops::Range;
use std::time::{Duration, Instant};

/// Few keys, so that the writes of all clients conflict.
const KEYS: u64 = 24;
const WORKERS: usize = 2;
/// A causal keyspace.
const CARTS: &str = "carts";
/// Within this time, the nodes detect an unreachable node and route requests around it.
const DETECTION_TIME: Duration = Duration::from_secs(2);

/// Starts three nodes in network namespaces. If there are none, reports `test` as skipped and returns `None`.
fn three_hosts(test: &str) -> Option<Cluster> {
    // Frequent anti-entropy, so that the owners converge soon at the end of the test.
    let often = "[limits]\nsync_period_ms = 2000\nsync_quiet_ms = 200";
    match Cluster::on_hosts(3, |setup| setup.with(often)) {
        Ok(cluster) => Some(cluster),
        Err(reason) => {
            skipped(test, &format!("no network namespaces here ({reason})"));
            None
        }
    }
}

fn clients(cluster: &Cluster) -> Vec<Client> {
    (1..=3).map(|id| cluster.node(id).client()).collect()
}

async fn seconds(count: u64) {
    tokio::time::sleep(Duration::from_secs(count)).await;
}

/// Isolates node 3 for six seconds, with two seconds of load before and after. Returns the time span of the partition.
async fn isolated(cluster: &mut Cluster) -> Range<Instant> {
    seconds(2).await;
    let cut = Instant::now();
    cluster.hosts().isolate(3);
    seconds(6).await;
    cluster.hosts().heal();
    let healed = Instant::now();
    seconds(2).await;
    cut..healed
}

/// Asserts that all owners converge to a state that the history allows, and that every node is ready.
async fn assert_recovered(cluster: &mut Cluster, history: &History) {
    history.assert_converged(cluster, &clients(cluster)).await;
    for node in cluster.nodes() {
        assert!(node.running() && node.is_ready(), "node {} serves", node.id());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolating_a_node_under_load_loses_and_resurrects_no_value() {
    let Some(mut cluster) = three_hosts("isolating_a_node_under_load_loses_and_resurrects_no_value") else {
        return;
    };
    let workload = LwwWorkload::start(&clients(&cluster), WORKERS, KEYS);
    let Range { start: cut, end: healed } = isolated(&mut cluster).await;
    let history = workload.stop().await;

    // The two connected nodes keep serving. The isolated node acknowledges nothing.
    let late = |at: usize| {
        let span = cut + DETECTION_TIME..healed - Duration::from_secs(1);
        history
            .failures
            .iter()
            .filter(move |(begun, client, _)| *client == at && span.contains(begun))
            .collect::<Vec<_>>()
    };
    assert!(
        late(0).is_empty() && late(1).is_empty(),
        "failed on the side of the majority: {:?} {:?}",
        late(0),
        late(1)
    );
    assert!(!late(2).is_empty(), "an isolated node has no quorum");
    let acknowledged = history.acknowledged_between(cut + DETECTION_TIME, healed);
    assert!(acknowledged > 100, "too few writes during the partition: {acknowledged}");
    assert_recovered(&mut cluster, &history).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolating_a_node_under_load_loses_and_resurrects_no_sibling() {
    let Some(mut cluster) = three_hosts("isolating_a_node_under_load_loses_and_resurrects_no_sibling") else {
        return;
    };
    let clients = clients(&cluster);
    clients[0].create_keyspace(definition(CARTS, "keep-siblings")).await.expect("a quorum of voters");
    for client in &clients {
        cluster.eventually("the keyspace is known", async |_| client.get_text_in(CARTS, "no cart").await.is_ok()).await;
    }
    let workload = CausalWorkload::start(&clients, CARTS, WORKERS, KEYS);
    let Range { start: cut, end: healed } = isolated(&mut cluster).await;
    let history = workload.stop().await;

    let acknowledged = history.acknowledged_between(cut + DETECTION_TIME, healed);
    assert!(acknowledged > 100, "too few writes during the partition: {acknowledged}");
    let is_isolated = |(begun, client, _): &&(Instant, usize, String)| *client == 2 && (cut..healed).contains(begun);
    assert!(history.failures.iter().any(|failure| is_isolated(&failure)), "an isolated node has no quorum");
    let siblings = history.by_key.values().flat_map(|story| &story.reads).filter(|read| read.shown.len() > 1);
    assert!(siblings.count() > 20, "too few reads returned siblings");
    history.assert_converged(&cluster, &clients, CARTS).await;
    assert!(cluster.nodes().all(|node| node.running() && node.is_ready()), "all nodes serve");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_asymmetric_partitions_lose_and_resurrect_no_value() {
    let Some(mut cluster) = three_hosts("changing_asymmetric_partitions_lose_and_resurrect_no_value") else {
        return;
    };
    let workload = LwwWorkload::start(&clients(&cluster), WORKERS, KEYS);
    seconds(1).await;
    let begun = Instant::now();
    // Node 3 can only send; node 2 can only receive; each link of a ring works one way; nodes 1 and 2 are cut apart.
    let shapes: [&[(u8, u8)]; 4] = [&[(1, 3), (2, 3)], &[(2, 1), (2, 3)], &[(1, 2), (2, 3), (3, 1)], &[(1, 2), (2, 1)]];
    for shape in shapes {
        shape.iter().for_each(|(from, to)| cluster.hosts().cut(*from, *to));
        seconds(3).await;
        cluster.hosts().heal();
        seconds(1).await;
    }
    let history = workload.stop().await;
    let acknowledged = history.acknowledged_between(begun, Instant::now());
    assert!(acknowledged > 100, "too few writes: {acknowledged}");
    assert_recovered(&mut cluster, &history).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_all_links_cut_requests_meet_their_deadline_and_later_succeed() {
    let Some(mut cluster) = three_hosts("with_all_links_cut_requests_meet_their_deadline_and_later_succeed") else {
        return;
    };
    let workload = LwwWorkload::start(&clients(&cluster), WORKERS, KEYS);
    seconds(1).await;
    (1..=3).for_each(|host| cluster.hosts().isolate(host));
    seconds(5).await;
    cluster.hosts().heal();
    let healed = Instant::now();
    seconds(4).await;
    let history = workload.stop().await;
    let writes = history.by_key.values().flat_map(|story| &story.writes);
    let longest = writes.map(|write| write.ended - write.begun).max().unwrap();
    assert!(longest < Duration::from_secs(3), "a deadline of one second took {longest:?}");
    let after = history.acknowledged_between(healed, Instant::now());
    assert!(after > 20, "only {after} writes were acknowledged after the healing");
    assert_recovered(&mut cluster, &history).await;
}
