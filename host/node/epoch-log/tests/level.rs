//! Tests which protocol version (feature level) a cluster uses while its members run different releases.

use super::net::{Cluster, wait};
use mks_epoch_log::{EpochLog, StartError};
use mks_logic::cluster::{LEVEL, SERVING_LEVEL};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_level_rises_when_the_last_member_is_upgraded_and_older_releases_are_refused() {
    let mut cluster = Cluster::new(3);
    cluster.old = [1, 2, 3, 4].into();
    for node in 1..=3 {
        cluster.start(node).await;
    }
    assert_eq!(cluster.converged().await.level, SERVING_LEVEL);
    for node in [1, 2, 3] {
        assert_eq!(cluster.state(1).level, SERVING_LEVEL, "n3 runs an older release");
        cluster.kill(node).await;
        cluster.old.remove(&node);
        cluster.start(node).await;
        cluster.converged().await;
    }
    wait("all nodes reach the level", || (1..=3).all(|node| cluster.state(node).level == LEVEL).then_some(())).await;

    cluster.start(4).await;
    let fenced = cluster.logs[&4].fenced();
    let reason = wait("a new node of an older release is refused", || fenced.borrow().clone()).await.to_string();
    assert!(
        reason.contains(&format!("n4 runs a release that supports feature levels up to {SERVING_LEVEL}")),
        "{reason}"
    );

    cluster.kill(2).await;
    cluster.old.insert(2);
    let options = cluster.options(2);
    let refused = cluster.start_with(2, options).await;
    assert_eq!(refused, Err(StartError::OldRelease { level: LEVEL, supported: SERVING_LEVEL }), "a downgrade");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_cluster_has_its_level_before_it_serves() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let mut state = cluster.logs[&1].watch();
    let formed = state.wait_for(|state| state.ring.is_some()).await.unwrap().clone();
    assert_eq!(formed.level, LEVEL);
    cluster.converged().await;
}
