//! Loses each file that a guard reads, together with the damage that it guards against.

use super::{FAILED, PLAIN_FJALL, files_below, put_with_w, ruin, wait_healed};
use crate::scrub::fill;
use mks_tests_cluster::{Cluster, Node, TextClient as _, mks_at, mks_slow};
use std::fs;
use std::time::Duration;

const KEY: &str = "last";
const VALUE: &str = "only on two nodes";

/// Three nodes, of which only 1 and 2 have [`KEY`]. No node runs.
async fn with_two_copies() -> Cluster {
    let config = "[limits]\nhint_bytes_max = 1\nhint_bytes_per_owner_max = 1";
    let mut cluster = Cluster::empty().formed(3, |_, setup| setup.with_adapter(PLAIN_FJALL).with(config));
    fill(&cluster).await;
    assert!(cluster.node_mut(3).terminate().success());
    put_with_w(&cluster, KEY, VALUE, 2).await;
    cluster.nodes().take(2).for_each(|node| assert!(node.terminate().success()));
    cluster
}

fn remove(node: &Node, files: &[&str]) {
    files.iter().for_each(|file| fs::remove_file(node.data_dir().join(file)).unwrap());
}

/// Cuts off the journal of a stopped node where it has [`VALUE`].
fn cut_journal(node: &Node) {
    let cut = |file: &_| {
        let bytes = fs::read(file).unwrap();
        let at = bytes.windows(VALUE.len()).position(|part| part == VALUE.as_bytes())?;
        fs::write(file, &bytes[..at]).ok()
    };
    assert_eq!(files_below(&node.data_dir().join("store/live/engine")).iter().filter_map(cut).count(), 1);
}

/// Asserts that nodes 2 and 3 don't deny [`KEY`] while node 1 is down, and that node 2 heals once that is back.
async fn assert_fails_closed(mut cluster: Cluster) {
    cluster.nodes().skip(1).for_each(Node::start);
    let client = cluster.node(3).client().with_deadline(Duration::from_millis(500));
    // A node stops waiting for a leader after 8 s.
    for _ in 0..24 {
        let (read, ()) = tokio::join!(client.get_text(KEY), tokio::time::sleep(Duration::from_millis(500)));
        assert!(!matches!(read, Ok(None)), "an acknowledged write reads as absent");
    }
    cluster.node_mut(1).start();
    wait_healed(&cluster, 2).await;
    assert!(cluster.node(2).log().contains("the rebuild has begun"));
    let own = mks_at(&cluster.node(2).client_address().to_string(), &["get", KEY, "--r", "1"]);
    assert_eq!(own.text().trim(), VALUE, "{own:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_floor_hides_no_cut_journal() {
    let cluster = with_two_copies().await;
    cut_journal(cluster.node(2));
    remove(cluster.node(2), &["store/live/floor"]);
    assert_fails_closed(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_vote_hides_no_cut_journal() {
    let cluster = with_two_copies().await;
    cut_journal(cluster.node(2));
    remove(cluster.node(2), &["vote"]);
    assert_fails_closed(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_markers_hide_no_cut_journal() {
    let cluster = with_two_copies().await;
    cut_journal(cluster.node(2));
    remove(cluster.node(2), &["store/live/marker", "store/live/marker.copy"]);
    assert_fails_closed(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_torn_order_hides_no_journal_that_is_cut_together_with_its_floor() {
    let cluster = with_two_copies().await;
    cut_journal(cluster.node(2));
    remove(cluster.node(2), &["store/live/floor"]);
    fs::write(cluster.node(2).data_dir().join("store/live/rebuild"), "").unwrap();
    assert_fails_closed(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_store_without_the_files_of_its_member_needs_a_person() {
    let mut cluster = with_two_copies().await;
    cut_journal(cluster.node(2));
    ruin(cluster.node(2));
    remove(cluster.node(2), &["member", "member.copy"]);
    cluster.node_mut(2).start();
    assert_eq!(cluster.node_mut(2).wait_exit().code(), FAILED);
    assert!(cluster.node(2).log_tail().contains("mks storage rebuild"), "{}", cluster.node(2).log_tail());
    let config = cluster.node(2).config_path().display().to_string();
    let ordered = mks_slow(&["storage", "rebuild", "--config", &config]);
    assert_eq!(ordered.status, 0, "{ordered:?}");
    assert_fails_closed(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_without_its_guard_files_is_recovered_by_a_plan_that_shows_its_damage() {
    let mut cluster = with_two_copies().await;
    remove(cluster.node(2), &["store/live/floor", "vote", "member", "member.copy"]);
    let config = cluster.node(2).config_path().display().to_string();
    let address = cluster.node(2).client_address().to_string();
    assert_eq!(mks_slow(&["storage", "rebuild", "--config", &config]).status, 0);
    cluster.node_mut(2).start();
    let advises = async |_: &Cluster| mks_at(&address, &["doctor"]).text().contains("rebuild --lost-majority");
    cluster.eventually("the doctor names the way out", advises).await;
    assert!(cluster.node_mut(2).terminate().success());
    let ordered = mks_slow(&["storage", "rebuild", "--lost-majority", "--config", &config]);
    assert_eq!(ordered.status, 0, "{ordered:?}");
    cluster.node_mut(2).start();
    let plan = || mks_at(&address, &["recover", "--plan"]);
    cluster.eventually("the survivor has a plan", async |_| plan().status == 0).await;
    assert!(plan().text().contains("ALL DATA"), "{:?}", plan());
    let recovered = mks_slow(&["--addr", &address, "recover", "--yes"]);
    assert_eq!(recovered.status, 0, "{recovered:?}");
    let has_key = async |_: &Cluster| mks_at(&address, &["get", KEY, "--r", "1"]).text().trim() == VALUE;
    cluster.eventually("the survivor serves what it had", has_key).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_was_prepared_for_a_recovery_heals_if_the_majority_returns() {
    let cluster = with_two_copies().await;
    cut_journal(cluster.node(2));
    remove(cluster.node(2), &["vote"]);
    let config = cluster.node(2).config_path().display().to_string();
    let ordered = mks_slow(&["storage", "rebuild", "--lost-majority", "--config", &config]);
    assert_eq!(ordered.status, 0, "{ordered:?}");
    assert_fails_closed(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_doctor_of_another_node_shows_that_a_survivor_has_lost_its_epoch_log() {
    let mut cluster = with_two_copies().await;
    remove(cluster.node(2), &["store/live/floor", "vote", "member", "member.copy"]);
    let config = cluster.node(2).config_path().display().to_string();
    assert_eq!(mks_slow(&["storage", "rebuild", "--config", &config]).status, 0);
    cluster.nodes().take(2).for_each(Node::start);
    let address = cluster.node(1).client_address().to_string();
    let tells_them_apart = async |_: &Cluster| {
        let found = mks_at(&address, &["doctor"]).text();
        let is_down = |node: &str| found.contains(&format!("{node} does not answer gossip"));
        found.contains("rebuild --lost-majority") && is_down("n3") && !is_down("n2")
    };
    cluster.eventually("the doctor names the way out for node 2", tells_them_apart).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuilt_survivor_follows_the_recovery_that_an_intact_one_begins() {
    let mut cluster = with_two_copies().await;
    remove(cluster.node(2), &["store/live/floor", "vote"]);
    let config = cluster.node(2).config_path().display().to_string();
    assert_eq!(mks_slow(&["storage", "rebuild", "--lost-majority", "--config", &config]).status, 0);
    cluster.nodes().take(2).for_each(Node::start);
    let address = cluster.node(1).client_address().to_string();
    let plan = || mks_at(&address, &["recover", "--plan"]).text();
    cluster.eventually("both nodes are survivors", async |_| plan().contains("Survivors: nodes 1, 2")).await;
    assert!(plan().contains("the latest writes and deletes in") && plan().contains("DATA_LOST"), "{}", plan());
    let doctor = || mks_at(&address, &["doctor"]).text();
    cluster.eventually("node 2 reports why it does not serve", async |_| doctor().contains("NOT_ADMITTED")).await;
    for found in [doctor(), mks_at(&cluster.node(2).client_address().to_string(), &["doctor"]).text()] {
        assert!(!found.contains("n1 does not answer") && !found.contains("n2 does not answer"), "{found}");
    }
    let recovered = mks_slow(&["--addr", &address, "recover", "--yes"]);
    assert_eq!(recovered.status, 0, "{recovered:?}");
    super::wait_complete(&cluster, 2).await;
    assert!(doctor().contains("a damaged or empty disk (n2)"), "{}", doctor());
    assert_eq!(mks_at(&address, &["keyspace", "accept-loss", "default"]).status, 0);
    cluster
        .eventually("node 2 serves the key", async |cluster| cluster.node(2).client().get_text(KEY).await.is_ok())
        .await;
    assert_eq!(cluster.node(2).client().get_text(KEY).await.unwrap().as_deref(), Some(VALUE));
}
