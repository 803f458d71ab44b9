//! Measures how fast an entry replicates to all nodes, and how much traffic learners cost the leader.

use super::net::{Cluster, NO_ELECTION_MS, address, create, wait};
use mks_epoch_log::{EpochLog, Options, Timing};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The time within which every node must apply a newly proposed Raft entry.
const EVERYWHERE_WITHIN: Duration = Duration::from_secs(2);
/// How long the traffic of an idle leader is measured.
const QUIET: Duration = Duration::from_secs(10);
const ENTRIES: u32 = 10;

struct Stats {
    /// The RPCs per second that an idle Raft leader sends.
    calls: f64,
    /// The bytes per second that an idle Raft leader sends.
    bytes: f64,
    /// For each log entry, the time until all nodes had applied the entry. Sorted in ascending order.
    took: Vec<Duration>,
    /// The measured number of `AppendEntries` RPCs per log entry, summed over all nodes.
    calls_each: f64,
    /// The bytes sent to replicate one log entry.
    bytes_each: f64,
}

/// Forms a cluster of `nodes` nodes in this process, and waits for its voters.
async fn formed(nodes: u64, timing: Timing) -> Cluster {
    let mut cluster = Cluster::new(nodes as u32);
    for node in 1..=nodes {
        let options = Options { join: vec![address(1)], timing, ..cluster.options(node) };
        cluster.start_with(node, options).await.unwrap();
        let joined = |cluster: &Cluster| cluster.state(1).members.len() as u64 >= node;
        wait("the node joins", || joined(&cluster).then_some(())).await;
    }
    cluster.converged().await;
    let voters = (nodes.min(5) - 1) | 1;
    wait("the voters are chosen", || (cluster.logs[&1].status().voters.len() as u64 == voters).then_some(())).await;
    cluster
}

/// Proposes `entries` entries. Returns for each the time until all nodes had applied it, in ascending order.
async fn replication_times(cluster: &Cluster, entries: u32) -> Vec<Duration> {
    let mut took = Vec::new();
    for number in 0..entries {
        let mut watches: Vec<_> = cluster.logs.values().map(|log| log.watch()).collect();
        let name = format!("entry-{number}");
        let begun = Instant::now();
        cluster.logs[&1].propose(create(&name)).await.unwrap();
        for watch in &mut watches {
            watch.wait_for(|state| state.keyspace(&name).is_some()).await.unwrap();
        }
        took.push(begun.elapsed());
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    took.sort();
    took
}

/// Measures the replication latency and the traffic of Raft, with `nodes` nodes and the default Raft timing.
async fn measure(nodes: u64) -> Stats {
    let cluster = formed(nodes, Timing::default()).await;
    let sent = |cluster: &Cluster| {
        let load = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed) as f64;
        (load(&cluster.net.appends), load(&cluster.net.append_bytes))
    };
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = sent(&cluster);
    tokio::time::sleep(QUIET).await;
    let quiet = sent(&cluster);
    let took = replication_times(&cluster, ENTRIES).await;
    let after = sent(&cluster);
    let (seconds, entries) = (QUIET.as_secs_f64(), f64::from(ENTRIES));
    Stats {
        calls: (quiet.0 - before.0) / seconds,
        bytes: (quiet.1 - before.1) / seconds,
        took,
        calls_each: (after.0 - quiet.0) / entries,
        bytes_each: (after.1 - quiet.1) / entries,
    }
}

/// Raft learners (non-voting members) get heartbeats only rarely, so they add little to the traffic of an idle leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_leader_sends_frequent_heartbeats_only_to_voters() {
    const CALLS: u64 = 100;
    let cluster = formed(12, Timing { election_ms: NO_ELECTION_MS, ..Timing::default() }).await;
    let sent = || cluster.net.appends.load(Ordering::Relaxed);
    let (begun, before) = (Instant::now(), sent());
    wait("the leader sends heartbeats", || (sent() >= before + CALLS).then_some(())).await;
    // The Raft leader sends heartbeats to the four other voters five times a second. Each of the seven learners gets a
    // heartbeat every five seconds. A busy machine only lowers the rate.
    let rate = CALLS as f64 / begun.elapsed().as_secs_f64();
    assert!(rate < 4.0 * 5.0 + 7.0, "{rate} calls a second");
}

/// Prints the measurements for `docs/development/benchmarks.md`. All nodes share one machine, so a real cluster is
/// faster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes"]
async fn entries_are_soon_on_hundreds_of_nodes() {
    println!(
        "| nodes | calls per second of a quiet leader | bytes | an entry is everywhere: median, worst | calls for it | bytes |"
    );
    println!("|---|---|---|---|---|---|");
    for nodes in [10, 100, 500] {
        let Stats { calls, bytes, took, calls_each, bytes_each } = measure(nodes).await;
        let (median, worst) = (took[took.len() / 2].as_millis(), took[took.len() - 1].as_millis());
        println!("| {nodes} | {calls:.0} | {bytes:.0} | {median} ms, {worst} ms | {calls_each:.0} | {bytes_each:.0} |");
        assert!(took[took.len() - 1] < EVERYWHERE_WITHIN, "{took:?}");
    }
}

/// A learner that got entries only with its heartbeat would get them too, but after 5 s.
mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn learners_get_an_entry_before_their_next_heartbeat() {
        let took = replication_times(&formed(7, Timing::default()).await, 5).await;
        assert!(took[took.len() / 2] < EVERYWHERE_WITHIN, "{took:?}");
    }
}
