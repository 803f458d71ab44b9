//! Tests elections and catching up while links between nodes are cut.

use super::net::{Cluster, create, memory, propose_with_retry, wait};
use bytes::Bytes;
use mks_epoch_log::{EpochLog, Kind};
use mks_logic::cluster::{ChangeRequest, Entry};
use mks_logic::model::id::NodeId;
use mks_logic::port::{Change, Durability, Store, Table};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A cluster that node 1 leads. Only its last node has an election timeout.
async fn with_fixed_leader(nodes: u32) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    cluster.only_candidate = Some(nodes.into());
    cluster.formed().await
}

async fn names_leader(cluster: &Cluster, node: u64, leader: Option<u64>) {
    let what = format!("node {node} names {leader:?} as the leader");
    wait(&what, || (cluster.logs[&node].status().leader == leader.map(NodeId)).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_heard_but_hears_no_one_gives_way() {
    let cluster = Cluster::new(3).formed().await;
    cluster.cut_one_way(&[2, 3], &[1]);
    names_leader(&cluster, 1, None).await;
    propose_with_retry(&cluster.logs[&2], create("kept")).await;
    cluster.heal();
    assert!(cluster.converged().await.keyspace("kept").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_majority_frees_its_last_follower() {
    let mut cluster = Cluster::new(5).formed().await;
    cluster.kill(5).await;
    cluster.split(&[1], &[3, 4]);
    propose_with_retry(&cluster.logs[&3], create("kept")).await;
    assert_ne!(cluster.logs[&3].status().leader, Some(NodeId(1)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_names_no_leader_and_its_leader_continues_when_the_others_return() {
    let cluster = with_fixed_leader(5).await;
    (2..=4).for_each(|node| cluster.cut(node));
    names_leader(&cluster, 1, None).await;
    names_leader(&cluster, 5, None).await;
    cluster.heal();
    propose_with_retry(&cluster.logs[&5], create("after")).await;
    assert_eq!(cluster.logs[&5].status().term, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_voter_forces_no_election() {
    let cluster = with_fixed_leader(3).await;
    for has_old_voters in [false, true] {
        cluster.net.has_old_voters.store(has_old_voters, Ordering::Relaxed);
        cluster.split(&[3], &[1]);
        cluster.cut(3);
        names_leader(&cluster, 3, None).await;
        cluster.makes_calls(3, Kind::Vote, 6).await;
        // The voter reaches the other follower first.
        cluster.cut(1);
        cluster.reconnect(3);
        cluster.makes_calls(3, Kind::Vote, 10).await;
        cluster.heal();
        names_leader(&cluster, 3, Some(1)).await;
        assert_eq!(cluster.logs[&3].status().term, 1, "old voters: {has_old_voters}");
    }
}

/// Isolates `behind`, and lets it miss the keyspace "missed". Once reconnected, it and node 2 reach only each other.
async fn miss_an_epoch(cluster: &Cluster, behind: u64) {
    let others: Vec<u64> = cluster.logs.keys().copied().filter(|node| ![behind, 2].contains(node)).collect();
    cluster.cut(behind);
    propose_with_retry(&cluster.logs[&2], create("missed")).await;
    cluster.split(&[behind, 2], &others);
    assert!(cluster.state(behind).epoch < cluster.state(2).epoch);
}

async fn catches_up(cluster: &Cluster, behind: u64) {
    wait("the node has its neighbor's state", || (cluster.state(behind) == cluster.state(2)).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_off_voter_gets_a_missed_epoch_from_its_neighbor_and_keeps_it() {
    let mut cluster = with_fixed_leader(5).await;
    miss_an_epoch(&cluster, 5).await;
    cluster.reconnect(5);
    catches_up(&cluster, 5).await;

    cluster.cut(5);
    cluster.kill(5).await;
    cluster.start(5).await;
    assert!(cluster.state(5).keyspace("missed").is_some(), "also after a restart");
    propose_with_retry(&cluster.logs[&1], create("later")).await;
    cluster.heal();
    assert!(cluster.converged().await.keyspace("later").is_some());
}

fn copy_of(store: &dyn Store) -> Arc<dyn Store> {
    let mut batch = Vec::new();
    for table in [Table::Log, Table::Meta] {
        let mut visit = |key: &[u8], value: &[u8]| {
            batch.push(Change::Put { table, key: Bytes::copy_from_slice(key), value: Bytes::copy_from_slice(value) });
            ControlFlow::Continue(())
        };
        store.scan(table, &[], None, &mut visit).unwrap();
    }
    let copy = memory();
    copy.apply(batch, Durability::Sync).unwrap();
    copy
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_member_catches_up_without_a_leader_and_an_old_copy_does_not() {
    let mut cluster = with_fixed_leader(5).await;
    cluster.kill(5).await;
    let original = cluster.store(5);
    let old_copy = copy_of(original.as_ref());
    cluster.start(5).await;
    cluster.converged().await;
    miss_an_epoch(&cluster, 5).await;
    cluster.kill(5).await;
    cluster.reconnect(5);
    [1, 3, 4].into_iter().for_each(|node| cluster.cut(node));

    cluster.stores.insert(5, old_copy);
    cluster.start(5).await;
    cluster.makes_calls(5, Kind::Fetch, 2).await;
    assert!(cluster.state(5).keyspace("missed").is_none());

    cluster.kill(5).await;
    cluster.stores.insert(5, original);
    cluster.start(5).await;
    catches_up(&cluster, 5).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_catches_up_without_a_leader_and_a_removed_node_does_not() {
    let mut cluster = with_fixed_leader(5).await;
    cluster.start(6).await;
    cluster.start(7).await;
    let before = cluster.converged().await;
    cluster.cut(6);
    cluster.cut(7);
    let leave = Entry::Change { request: ChangeRequest::Leave { node: NodeId(7), dead: true }, seen: None };
    propose_with_retry(&cluster.logs[&2], leave).await;
    wait("node 7 is removed", || cluster.state(2).removed.contains_key(&NodeId(7)).then_some(())).await;
    cluster.cut(1);
    cluster.reconnect(6);
    cluster.reconnect(7);
    tokio::join!(catches_up(&cluster, 6), cluster.makes_calls(7, Kind::Fetch, 2));
    assert_eq!(cluster.state(7), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_that_have_just_failed_do_not_become_the_majority() {
    let cluster = with_fixed_leader(5).await;
    cluster.cut(2);
    cluster.cut(3);
    // Four members have three voters. Those would be the nodes 1 to 3, if all answered.
    let leave = Entry::Change { request: ChangeRequest::Leave { node: NodeId(5), dead: false }, seen: None };
    propose_with_retry(&cluster.logs[&1], leave).await;
    let three_voters = || Some(cluster.logs[&1].status().voters).filter(|voters| voters.len() == 3);
    let voters = wait("node 5 loses its vote", three_voters).await;
    assert!(voters.contains(&NodeId(4)), "{voters:?}");
    propose_with_retry(&cluster.logs[&4], create("later")).await;
}
