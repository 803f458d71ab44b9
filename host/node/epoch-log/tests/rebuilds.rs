//! Tests the return of a voter that has lost its store.

use super::net::{Cluster, create, memory, propose_with_retry, wait};
use mks_epoch_log::{EpochLog as _, Kind, Options, stored_state};
use mks_logic::cluster::LEVEL;
use std::fs;
use std::path::Path;
use std::time::Duration;

async fn start_in(cluster: &mut Cluster, node: u64, directory: &Path, has_lost_log: bool) {
    cluster.kill(node).await;
    if has_lost_log {
        cluster.stores.insert(node, memory());
    }
    let options = Options { directory: Some(directory.into()), has_lost_log, ..cluster.options(node) };
    cluster.start_with(node, options).await.unwrap();
}

/// Restarts `node` with files beside its store, and returns the content of its first file with the cluster state.
async fn give_directory(cluster: &mut Cluster, node: u64, directory: &Path) -> Vec<u8> {
    start_in(cluster, node, directory, false).await;
    let state = cluster.converged().await;
    wait("the files are written", || {
        stored_state(directory).filter(|stored| stored.level == LEVEL && *stored == state)
    })
    .await;
    fs::read(directory.join("member")).unwrap()
}

/// Sets the cluster state in `directory` back, and leaves no entry in the file with the vote.
fn lose_entries(directory: &Path, earlier: &[u8]) {
    fs::write(directory.join("member"), earlier).unwrap();
    fs::OpenOptions::new().write(true).open(directory.join("vote")).unwrap().set_len(64).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_has_lost_an_entry_elects_no_node_that_lacks_it() {
    let (mut cluster, directory) = (Cluster::new(3).formed().await, tempfile::tempdir().unwrap());
    let earlier = give_directory(&mut cluster, 2, directory.path()).await;
    cluster.cut(3);
    propose_with_retry(&cluster.logs[&2], create("kept")).await;
    cluster.kill(1).await;
    cluster.kill(2).await;
    lose_entries(directory.path(), &earlier);
    cluster.heal();
    start_in(&mut cluster, 2, directory.path(), true).await;
    cluster.makes_calls(3, Kind::Vote, 40).await;
    assert_eq!(cluster.leader(), None);
    cluster.start(1).await;
    assert!(cluster.converged().await.keyspace("kept").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_returns_with_an_empty_disk_among_two_or_three() {
    for (nodes, lost) in [(2, 1), (2, 2), (3, 1)] {
        let (mut cluster, directory) = (Cluster::new(nodes).formed().await, tempfile::tempdir().unwrap());
        let (epoch, before) = (cluster.state(1).epoch, cluster.incarnations(1)[&lost]);
        start_in(&mut cluster, lost, directory.path(), true).await;
        assert!(cluster.converged().await.epoch >= epoch && cluster.incarnations(1)[&lost] > before);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_voter_repeats_no_epoch_and_no_incarnation_that_it_has_lost() {
    let (mut cluster, directory) = (Cluster::new(1).formed().await, tempfile::tempdir().unwrap());
    let earlier = give_directory(&mut cluster, 1, directory.path()).await;
    give_directory(&mut cluster, 1, directory.path()).await;
    let (epoch, incarnation) = (cluster.state(1).epoch, cluster.incarnations(1)[&1]);
    cluster.kill(1).await;
    lose_entries(directory.path(), &earlier);
    start_in(&mut cluster, 1, directory.path(), true).await;
    assert!(cluster.converged().await.epoch > epoch && cluster.incarnations(1)[&1] > incarnation);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_returns_with_an_entry_that_was_not_committed() {
    let mut cluster = Cluster::new(3).formed().await;
    let directories = [1, 2].map(|node| (node, tempfile::tempdir().unwrap()));
    for (node, directory) in &directories {
        give_directory(&mut cluster, *node, directory.path()).await;
    }
    let leader = wait("a node leads", || cluster.leader()).await;
    // The entry reaches the followers, but the leader hears none of them.
    cluster.cut_one_way(&[1, 2, 3], &[leader]);
    drop(tokio::time::timeout(Duration::from_millis(200), cluster.logs[&leader].propose(create("open"))).await);
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    cluster.heal();
    for (node, directory) in &directories {
        start_in(&mut cluster, *node, directory.path(), true).await;
    }
    cluster.converged().await;
}
