//! Tests the Raft log (epoch log) of a running cluster: proposals, elections, isolated nodes and snapshots.

use super::net::{Cluster, NO_ELECTION_MS, create, propose_with_retry, wait};
use mks_epoch_log::{EpochLog, Fence, ProposeError, RaftLog};
use mks_logic::cluster::{Applied, ChangeRequest, Entry, MemberState, Refusal};
use mks_logic::model::id::{KeyspaceId, NodeId};
use std::sync::atomic::Ordering;
use std::time::Duration;

async fn three() -> Cluster {
    started(Cluster::new(3)).await
}

async fn started(mut cluster: Cluster) -> Cluster {
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.converged().await;
    wait("all three vote", || (cluster.logs[&1].status().voters.len() == 3).then_some(())).await;
    cluster
}

/// Proposes a keyspace with the `name` of each attempt, until a proposal is applied or refused.
async fn first_answer(log: &RaftLog, name: impl Fn(u32) -> String) -> (String, Result<Applied, ProposeError>) {
    for name in (0..30).map(name) {
        match log.propose(create(&name)).await {
            Err(ProposeError::Timeout | ProposeError::NoLeader { .. }) => {}
            answer => return (name, answer),
        }
    }
    panic!("no proposal was answered");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_can_propose_and_sees_its_own_entry_applied() {
    let mut cluster = Cluster::new(3);
    cluster.timing.election_ms = NO_ELECTION_MS;
    let cluster = started(cluster).await;
    for node in 1..=3u64 {
        // An unconfirmed proposal may still be committed, so each attempt has its own name.
        let (name, applied) = first_answer(&cluster.logs[&node], |attempt| format!("from-{node}-{attempt}")).await;
        let state = cluster.state(node);
        assert_eq!(applied, Ok(Applied::Keyspace(KeyspaceId(state.keyspaces.len() as u32))));
        assert!(state.keyspace(&name).is_some(), "applied here when the call returns");
        let (name, again) = first_answer(&cluster.logs[&node], |_| name.clone()).await;
        assert_eq!(again, Err(ProposeError::Refused(Refusal::KeyspaceExists(name))));
    }
    cluster.converged().await;
}

/// Sending a large Raft entry to hundreds of nodes takes longer than a heartbeat interval. Raft resends unacknowledged
/// entries after each interval. The resend must not cancel the running transfer, or the entry would never arrive.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_that_take_longer_than_a_heartbeat_arrive() {
    let cluster = three().await;
    cluster.net.entry_delay_ms.store(350, Ordering::Relaxed);
    for name in ["one", "two"] {
        propose_with_retry(&cluster.logs[&1], create(&format!("{name}-{}", "long".repeat(15)))).await;
    }
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_takes_over_and_the_old_one_comes_back() {
    let mut cluster = three().await;
    let old = wait("a leader", || cluster.leader()).await;
    propose_with_retry(&cluster.logs[&old], create("before")).await;
    cluster.kill(old).await;
    let new = wait("another leader", || cluster.leader()).await;
    assert_ne!(new, old);
    let follower = (1..=3).find(|node| *node != old && *node != new).unwrap();
    propose_with_retry(&cluster.logs[&follower], create("meanwhile")).await;
    cluster.start(old).await;
    let state = cluster.converged().await;
    assert!(state.keyspace("before").is_some() && state.keyspace("meanwhile").is_some());
    assert_eq!(state.members[&NodeId(old)].incarnation.0, 2, "the old leader started twice");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_left_is_fenced_and_removed_from_raft() {
    let mut cluster = three().await;
    cluster.start(4).await;
    cluster.converged().await;
    let follows = |cluster: &Cluster| cluster.logs[&1].status().learners.contains(&NodeId(4));
    wait("node 4 follows", || follows(&cluster).then_some(())).await;
    let leave = Entry::Change { request: ChangeRequest::Leave { node: NodeId(4), dead: false }, seen: None };
    propose_with_retry(&cluster.logs[&2], leave.signed("test", 1)).await;
    let asked = |cluster: &Cluster| cluster.state(4).members[&NodeId(4)].state == MemberState::Leaving;
    wait("node 4 applies the request to leave", || asked(&cluster).then_some(())).await;
    let fenced = cluster.logs[&4].fenced();
    // Record in the Raft log that node 4 has left. Outside tests, a leaving node proposes this entry itself, after
    // delivering its hints.
    propose_with_retry(&cluster.logs[&1], Entry::Left { node: NodeId(4) }).await;
    let fence = wait("node 4 is fenced", || fenced.borrow().clone()).await;
    assert_eq!(fence, Fence::Left(NodeId(4)), "also a node that owned nothing ends with Left");
    wait("Raft removes node 4", || (!follows(&cluster)).then_some(())).await;
    cluster.kill(4).await;
    cluster.start(4).await;
    let fenced = cluster.logs[&4].fenced();
    wait("node 4 is fenced again", || fenced.borrow().clone()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_majority_changes_are_refused_and_the_state_stays_readable() {
    let mut cluster = three().await;
    let state = cluster.state(1);
    cluster.kill(2).await;
    cluster.kill(3).await;
    let refused = loop {
        // Proposals time out until the Raft leader notices that it has lost its majority. Retry until the leader
        // refuses the proposal.
        match cluster.logs[&1].propose(create("lonely")).await {
            Err(ProposeError::Timeout) => {}
            other => break other,
        }
    };
    let voters = vec![vec![NodeId(1), NodeId(2), NodeId(3)]];
    assert_eq!(refused, Err(ProposeError::NoLeader { voters }));
    assert_eq!(cluster.state(1), state);
    cluster.kill(1).await;
    cluster.start(1).await;
    assert_eq!(cluster.state(1), state, "also after a restart, with no other node running");
    cluster.start(2).await;
    wait("a majority is enough to admit node 1", || {
        let boot_id = cluster.logs[&1].boot_id();
        (cluster.state(1).members[&NodeId(1)].boot_id == boot_id).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_isolated_leader_commits_nothing_and_follows_later() {
    let cluster = three().await;
    let old = wait("a leader", || cluster.leader()).await;
    cluster.cut(old);
    let lost = cluster.logs[&old].propose(create("lost")).await;
    assert!(matches!(lost, Err(ProposeError::Timeout | ProposeError::NoLeader { .. })), "{lost:?}");
    let others: Vec<u64> = (1..=3).filter(|node| *node != old).collect();
    propose_with_retry(&cluster.logs[&others[0]], create("kept")).await;
    assert!(cluster.state(old).keyspace("kept").is_none());
    cluster.heal();
    let state = cluster.converged().await;
    assert!(state.keyspace("kept").is_some() && state.keyspace("lost").is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_advances_the_epoch_after_each_period() {
    let mut cluster = Cluster::new(3);
    cluster.epoch_period = Duration::from_millis(200);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let start = cluster.converged().await.epoch;
    wait("three epochs later on every node", || {
        (1..=3).all(|node| cluster.state(node).epoch.0 >= start.0 + 3).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_missed_more_than_the_log_keeps_gets_a_snapshot() {
    let mut cluster = three().await;
    cluster.kill(3).await;
    for i in 0..1_600 {
        let name = format!("k{}", i % 3);
        let (create, log) = (create(&name), &cluster.logs[&1]);
        let alter = match create {
            mks_logic::cluster::Entry::CreateKeyspace { keyspace } if i >= 3 => {
                mks_logic::cluster::Entry::AlterKeyspace { keyspace }
            }
            create => create,
        };
        propose_with_retry(log, alter).await;
    }
    cluster.start(3).await;
    cluster.move_away(&[4], Duration::from_millis(500));
    cluster.start(4).await;
    let state = cluster.converged().await;
    assert!(state.epoch.0 > 1_600 && state.keyspace("k2").is_some());
}
