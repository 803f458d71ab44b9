//! Network partitions under load: after healing, acknowledged writes are present, owners agree, and no deleted value is
//! back. Each node runs in its own network namespace, and packet filter rules cut the links.

use mks_client::Client;
use mks_tests_cluster::{
    CausalWorkload, Cluster, Failure, History, LwwWorkload, Progress, SHORT_DEADLINE, TextClient as _, definition,
    skipped,
};
use std::ops::Range;
use std::time::{Duration, Instant};

/// Few keys, so that the writes of all clients conflict.
const KEYS: u64 = 24;
const WORKERS: usize = 2;
/// A causal keyspace.
const CARTS: &str = "carts";
/// How long an asymmetric cut lasts at least. Gossip acts on it within this time.
const CUT_TIME: Duration = Duration::from_secs(2);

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

/// A client of each node. Those of the nodes `cut_off` have a short deadline, because their requests may fail.
fn clients_for_cuts(cluster: &Cluster, cut_off: &[u64]) -> Vec<Client> {
    let client = |id| {
        let client = cluster.node(id).client();
        if cut_off.contains(&id) { client.with_deadline(SHORT_DEADLINE) } else { client }
    };
    (1..=3).map(client).collect()
}

/// Isolates node 3 until the others have reported it down and acknowledged writes without it. Writes are acknowledged
/// before and after too. Returns the time span of the partition.
async fn isolate_node_3(cluster: &Cluster, load: &Progress) -> Range<Instant> {
    load.writes(150).await;
    cluster.hosts().isolate(3);
    let cut = Instant::now();
    cluster.wait_down(3, &[1, 2]).await;
    load.request_of_each_worker().await;
    load.writes(150).await;
    let healed = Instant::now();
    cluster.hosts().heal();
    cluster.wait_back(3).await;
    load.writes(150).await;
    cut..healed
}

/// Asserts that no request through the nodes 1 and 2 failed, and that requests through the isolated node 3 did.
fn assert_only_node_3_failed(failures: &[Failure], partition: &Range<Instant>) {
    let (isolated, connected): (Vec<_>, Vec<_>) = failures.iter().partition(|failure| failure.client == 2);
    assert!(connected.is_empty(), "failed on the side of the majority: {connected:#?}");
    assert!(isolated.iter().any(|failure| partition.contains(&failure.begun)), "an isolated node has no quorum");
}

/// Asserts that all owners converge to a state that the history allows, and that every node is ready.
async fn assert_recovered(cluster: &mut Cluster, history: &History) {
    history.assert_converged(cluster, &clients(cluster)).await;
    cluster.wait_ready();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolating_a_node_under_load_loses_and_resurrects_no_value() {
    let Some(mut cluster) = three_hosts("isolating_a_node_under_load_loses_and_resurrects_no_value") else {
        return;
    };
    let workload = LwwWorkload::start(&clients_for_cuts(&cluster, &[3]), WORKERS, KEYS);
    let partition = isolate_node_3(&cluster, &workload).await;
    let history = workload.stop().await;
    assert_only_node_3_failed(&history.failures, &partition);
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
    let workload = CausalWorkload::start(&clients_for_cuts(&cluster, &[3]), CARTS, WORKERS, KEYS);
    let partition = isolate_node_3(&cluster, &workload).await;
    let history = workload.stop().await;

    assert_only_node_3_failed(&history.failures, &partition);
    let siblings = history.by_key.values().flat_map(|story| &story.reads).filter(|read| read.shown.len() > 1);
    assert!(siblings.count() > 20, "too few reads returned siblings");
    history.assert_converged(&cluster, &clients, CARTS).await;
    cluster.wait_ready();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changing_asymmetric_partitions_lose_and_resurrect_no_value() {
    let Some(mut cluster) = three_hosts("changing_asymmetric_partitions_lose_and_resurrect_no_value") else {
        return;
    };
    let workload = LwwWorkload::start(&clients_for_cuts(&cluster, &[1, 2, 3]), WORKERS, KEYS);
    workload.writes(100).await;
    // Node 3 can only send; node 2 can only receive; each link of a ring works one way; nodes 1 and 2 are cut apart.
    let shapes: [&[(u8, u8)]; 4] = [&[(1, 3), (2, 3)], &[(2, 1), (2, 3)], &[(1, 2), (2, 3), (3, 1)], &[(1, 2), (2, 1)]];
    for shape in shapes {
        shape.iter().for_each(|(from, to)| cluster.hosts().cut(*from, *to));
        tokio::join!(tokio::time::sleep(CUT_TIME), workload.request_of_each_worker());
        cluster.hosts().heal();
        workload.writes(100).await;
    }
    let history = workload.stop().await;
    assert_recovered(&mut cluster, &history).await;
}

/// These tests limit how late an answer may come.
mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn with_all_links_cut_requests_meet_their_deadline_and_later_succeed() {
        let Some(mut cluster) = three_hosts("with_all_links_cut_requests_meet_their_deadline_and_later_succeed") else {
            return;
        };
        let workload = LwwWorkload::start(&clients_for_cuts(&cluster, &[1, 2, 3]), WORKERS, KEYS);
        workload.writes(100).await;
        (1..=3).for_each(|host| cluster.hosts().isolate(host));
        cluster.wait_down(3, &[1, 2]).await;
        workload.request_of_each_worker().await;
        cluster.hosts().heal();
        workload.writes(100).await;
        let history = workload.stop().await;
        let longest =
            history.failures.iter().map(|failure| failure.ended - failure.begun).max().expect("requests fail");
        assert!(longest < 3 * SHORT_DEADLINE, "a deadline of {SHORT_DEADLINE:?} took {longest:?}");
        assert_recovered(&mut cluster, &history).await;
    }
}
