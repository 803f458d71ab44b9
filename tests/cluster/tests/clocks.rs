//! Clock skew: timestamps still order writes, and a clock with too much skew is detected.

use mks_client::{delete_request, key};
use mks_tests_cluster::{Cluster, NodeSetup, SHORT_DEADLINE, TextClient as _};
use std::time::{SystemTime, UNIX_EPOCH};

/// A timestamp has Unix milliseconds in its upper 48 bits.
fn milliseconds(written: u64) -> u64 {
    written >> 16
}

fn now_ms() -> u64 {
    u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()).unwrap()
}

/// Starts nodes whose clocks are right, `offset_ms` ahead and `offset_ms` behind, and writes one key through all.
async fn assert_timestamps_increase(offset_ms: i64, config: &str) {
    let mut cluster = Cluster::empty();
    for (id, offset) in [(1, 0), (2, offset_ms), (3, -offset_ms)] {
        let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
        let node = cluster.add(id, &setup.with(config));
        node.set_arguments(&[&format!("--test-clock-offset-ms={offset}")]);
        node.start();
    }
    cluster.wait_ready();

    let mut last = 0;
    for number in 0..60_u64 {
        // Alternate between the fast, slow and correct clocks. With wall clocks alone, each step back would lose a
        // write.
        let id = [2, 3, 2, 1][number as usize % 4];
        let value = format!("value {number}");
        let written = cluster.node(id).client().put_text("contended", &value).await.unwrap().written;
        assert!(written > last, "put {number} through node {id} has timestamp {written}, after {last}");
        last = written;
        let found = cluster.node(1 + number % 3).client().get_text("contended").await.unwrap();
        assert_eq!(found, Some(value), "the latest put wins");
    }

    // Timestamps also increase if a clock is set back while its node is down.
    cluster.node_mut(2).terminate();
    cluster.node_mut(2).set_arguments(&[&format!("--test-clock-offset-ms=-{offset_ms}")]);
    cluster.node_mut(2).start();
    cluster.node_mut(2).wait_ready();
    let written = cluster.node(2).client().put_text("contended", "after").await.unwrap().written;
    assert!(written > last, "timestamp {written} after {last}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_of_a_key_increase_despite_clock_skew() {
    assert_timestamps_increase(10_000, "[limits]\nclock_offset_max_ms = 30000").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_too_much_clock_skew_is_flagged_and_its_writes_fail() {
    for offset in ["10000", "-10000"] {
        let mut cluster = Cluster::of(3);
        cluster.node(1).client().put_text("k", "before").await.unwrap();
        cluster.node_mut(3).terminate();
        cluster.node_mut(3).set_arguments(&[&format!("--test-clock-offset-ms={offset}")]);
        cluster.node_mut(3).start();

        // Node 3 needs messages from both other nodes to detect that its own clock is the wrong one.
        for (id, others) in [(1, 1), (3, 2)] {
            cluster
                .eventually("a correct node and the skewed node warn about the clock", async |cluster| {
                    let status = cluster.node(id).client().status().await;
                    let about =
                        |warnings: &[String]| warnings.iter().filter(|text| text.contains("the clock of")).count();
                    status.is_ok_and(|status| about(&status.warnings) >= others)
                })
                .await;
        }
        // Writes through node 3 fail, because a skewed timestamp gets no quorum.
        let outcome = cluster.node(3).client().with_deadline(SHORT_DEADLINE).put_text("k", "from another time").await;
        assert!(outcome.is_err(), "a node that is {offset} ms off wrote with {outcome:?}");

        let before_ms = now_ms();
        let written_ms = milliseconds(cluster.node(1).client().put_text("k", "after").await.unwrap().written);
        let during_put = before_ms - 1_000..now_ms() + 1_000;
        assert!(during_put.contains(&written_ms), "the skewed clock shifted a timestamp: {written_ms}, {during_put:?}");
        assert_eq!(cluster.node(2).client().get_text("k").await.unwrap().as_deref(), Some("after"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_succeed_after_all_clocks_are_set_back_by_two_hours() {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        let setup = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
        let node = cluster.add(id, &setup);
        node.set_arguments(&["--test-clock-offset-ms=7200000"]);
        node.start();
    }
    cluster.wait_ready();
    let mut last = cluster.node(1).client().put_text("k", "ahead").await.unwrap().written;
    cluster.node(1).client().put_text("deleted", "ahead").await.unwrap();
    assert!(milliseconds(last) > now_ms() + 7_000_000);

    for node in cluster.nodes() {
        node.terminate();
    }
    for node in cluster.nodes() {
        node.set_arguments(&[]);
        node.start();
    }
    cluster.wait_ready();
    for id in 1..=3 {
        let value = format!("right {id}");
        let written = cluster.node(id).client().put_text("k", &value).await.unwrap().written;
        assert!(written > last, "timestamp {written} after {last}");
        last = written;
        assert_eq!(cluster.node(1 + id % 3).client().get_text("k").await.unwrap(), Some(value));
    }
    cluster.node(2).client().delete(delete_request(key("", "deleted"))).await.unwrap();
    assert_eq!(cluster.node(3).client().get_text("deleted").await.unwrap(), None);
    cluster
        .eventually("the nodes warn of timestamps that run ahead", async |cluster| {
            let warnings = cluster.node(1).client().status().await.unwrap().warnings;
            warnings.iter().any(|text| text.contains("minutes ahead of this node's clock"))
        })
        .await;
}

/// A delayed message looks like more skew.
mod real_time {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_skew_just_below_the_default_limit_fails_no_write() {
        assert_timestamps_increase(200, "").await;
    }
}
