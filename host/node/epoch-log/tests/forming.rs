//! Tests how a cluster forms, and how it forms again after restarts and address changes.

use super::net::{Cluster, address, memory, wait};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use mks_epoch_log::{EpochLog, Kind, Options, RaftLog, ServeError, StartError, Wire, WireError};
use mks_logic::cluster::{Addresses, MemberState};
use mks_logic::model::id::{Incarnation, NodeId};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_forms_in_whatever_order_its_nodes_start() {
    for (order, apart_ms) in [([1, 2, 3], 0), ([3, 2, 1], 0), ([2, 3, 1], 300), ([1, 3, 2], 300)] {
        let mut cluster = Cluster::new(3);
        for node in order {
            cluster.start(node).await;
            sleep(Duration::from_millis(apart_ms)).await;
        }
        let state = cluster.converged().await;
        assert_eq!(state.ring.as_ref().unwrap().width(), 3, "{order:?}");
        assert!(state.keyspace("default").is_some());
        assert!(state.members.values().all(|member| member.incarnation == Incarnation(1)));
        wait("all three vote", || (cluster.logs[&1].status().voters.len() == 3).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_started_at_once_form_one_cluster_with_five_voters() {
    let mut cluster = Cluster::new(5);
    for node in [4, 2, 5, 1, 3] {
        cluster.start(node).await;
    }
    let state = cluster.converged().await;
    assert_eq!(state.ring.as_ref().unwrap().width(), 5);
    wait("all five vote", || (cluster.logs[&3].status().voters.len() == 5).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn with_auto_accept_a_joining_node_gets_partitions_without_an_operator() {
    for auto_accept in [false, true] {
        let mut cluster = Cluster::new(3);
        cluster.auto_accept = auto_accept;
        for node in 1..=4 {
            if node == 4 {
                cluster.converged().await;
            }
            cluster.start(node).await;
        }
        if auto_accept {
            let state = wait("a change begins", || cluster.state(2).change.is_some().then(|| cluster.state(2))).await;
            assert!(state.change.as_ref().unwrap().next.owned_by(NodeId(4), 5) > 0);
            assert_eq!(state.members[&NodeId(4)].state, MemberState::Up);
        } else {
            let state = cluster.converged().await;
            assert_eq!((state.members[&NodeId(4)].state, state.requested_changes), (MemberState::Joining, 0));
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_forms() {
    let mut cluster = Cluster::new(1);
    cluster.start(1).await;
    assert_eq!(cluster.converged().await.keyspace("default").unwrap().1.n, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_comes_back_when_all_its_nodes_restart() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let before = cluster.converged().await;
    for round in 2..=3 {
        for node in 1..=3 {
            cluster.kill(node).await;
        }
        for node in [2, 3, 1] {
            cluster.start(node).await;
            assert_eq!(cluster.state(node).cluster, before.cluster, "the cluster id is read from disk");
        }
        let state = cluster.converged().await;
        assert_eq!((state.cluster, &state.ring), (before.cluster, &before.ring));
        assert!(state.members.values().all(|member| member.incarnation == Incarnation(round)));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_node_that_crashes_while_the_cluster_forms_resumes() {
    let mut cluster = Cluster::new(3);
    for _ in 0..3 {
        cluster.start(1).await;
        cluster.start(2).await;
        sleep(Duration::from_millis(60)).await;
        cluster.kill(1).await;
        cluster.kill(2).await;
    }
    for node in 1..=3 {
        cluster.start(node).await;
    }
    assert_eq!(cluster.converged().await.members.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_joins_later_gets_the_whole_state_and_owns_nothing() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let formed = cluster.converged().await;
    cluster.start(4).await;
    let state = cluster.converged().await;
    assert_eq!(state.ring, formed.ring);
    assert!(state.epoch > formed.epoch);
    assert_eq!(state.ring.as_ref().unwrap().owned_by(NodeId(4), 5), 0);
    assert!(!cluster.logs[&1].status().voters.contains(&NodeId(4)), "a fourth vote adds nothing");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_directory_needs_bootstrap_or_another_node_to_join() {
    let mut cluster = Cluster::new(1);
    let mut options = cluster.options(1);
    options.bootstrap = false;
    assert_eq!(cluster.start_with(1, options).await, Err(StartError::NoCluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_node_that_lost_its_disk_does_not_create_a_second_cluster() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    let state = cluster.converged().await;
    cluster.kill(1).await;
    let mut options = cluster.options(1);
    options.store = memory();
    let refused = cluster.start_with(1, options).await;
    let expected = StartError::ClusterExists { address: address(2), cluster: state.cluster };
    assert_eq!(refused, Err(expected));
}

/// Simulates the restart of a cluster after a power cut. The bootstrap node has lost its disk, and starts before the
/// other nodes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_node_with_an_empty_disk_waits_for_the_other_nodes_to_answer() {
    let mut cluster = Cluster::new(3);
    let founding = tokio::spawn(RaftLog::start(cluster.options(1)));
    cluster.start(2).await;
    cluster.keeps_calling(1, 3).await;
    assert!(!founding.is_finished(), "node 3 might know of a cluster");
    cluster.start(3).await;
    let founder = founding.await.unwrap().expect("there was no cluster");
    cluster.listen(1, address(1), founder);
    let state = cluster.converged().await;
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    let mut options = cluster.options(1);
    options.store = memory();
    let again = tokio::spawn(RaftLog::start(options));
    cluster.keeps_calling(1, 3).await;
    cluster.start(3).await;
    let refused = again.await.unwrap().map(drop);
    assert_eq!(refused, Err(StartError::ClusterExists { address: address(3), cluster: state.cluster }));
}

/// The addresses of a node on the host `name`.
fn at(name: &str) -> Addresses {
    let at = |port: u16| format!("{name}:{port}");
    Addresses { client: at(7001), peer: at(7002), http: at(7003) }
}

/// Forms a cluster of three nodes, and then stops all of them.
async fn stopped() -> Cluster {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.converged().await;
    for node in 1..=3 {
        cluster.kill(node).await;
    }
    cluster
}

/// Starts a node at new addresses, with the hosts in `join` as its seeds.
async fn move_to(cluster: &mut Cluster, node: u64, addresses: Addresses, join: &[&str]) {
    let join = join.iter().map(|name| at(name).peer).collect();
    let options = Options { addresses, join, ..cluster.options(node) };
    cluster.start_with(node, options).await.unwrap();
}

/// All nodes restart with new addresses, as with new pods or DHCP leases. Nodes 2 and 3 know only the new address of
/// node 1, which knows both of theirs.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_all_come_back_at_other_addresses_find_each_other() {
    let mut cluster = stopped().await;
    for (node, join) in [(1, &["moved2", "moved3"][..]), (2, &["moved1"]), (3, &["moved1"])] {
        move_to(&mut cluster, node, at(&format!("moved{node}")), join).await;
    }
    let state = cluster.converged().await;
    assert!(state.members.iter().all(|(id, member)| member.addresses == at(&format!("moved{id}", id = id.0))));
}

/// Each node restarts at the former address of another node. The configured seed addresses (`join`) stay unchanged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_whose_addresses_were_rotated_find_each_other() {
    let mut cluster = stopped().await;
    for (node, now) in [(1, "node2"), (2, "node3"), (3, "node1")] {
        move_to(&mut cluster, node, at(now), &["node1"]).await;
    }
    let state = cluster.converged().await;
    let now: Vec<_> = state.members.values().map(|member| member.addresses.clone()).collect();
    assert_eq!(now, [at("node2"), at("node3"), at("node1")]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_that_exchange_addresses_are_members_again() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.converged().await;
    cluster.kill(2).await;
    cluster.kill(3).await;
    move_to(&mut cluster, 2, at("node3"), &["node1"]).await;
    move_to(&mut cluster, 3, at("node2"), &["node1"]).await;
    let state = cluster.converged().await;
    let now: Vec<_> = state.members.values().map(|member| member.addresses.clone()).collect();
    assert_eq!(now, [at("node1"), at("node3"), at("node2")]);
}

/// Only the leader knows the way to a majority, and that leads through the new address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_at_a_new_address_is_admitted_although_the_leader_needs_its_vote() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.converged().await;
    let leader = wait("there is a leader", || cluster.leader()).await;
    let moved = leader % 3 + 1;
    cluster.kill(moved).await;
    cluster.kill(moved % 3 + 1).await;
    move_to(&mut cluster, moved, at("moved"), &[&format!("node{leader}")]).await;
    let is_admitted = || cluster.state(leader).members[&NodeId(moved)].addresses == at("moved");
    wait("the log has the new address", || is_admitted().then_some(())).await;
}

/// A transport that records each call instead of sending it, and returns a timeout.
#[derive(Default)]
struct RecordingWire(Mutex<Vec<(String, Kind, Bytes)>>);

impl Wire for RecordingWire {
    fn call<'a>(
        &'a self,
        to: &'a str,
        kind: Kind,
        body: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'a, Result<Bytes, WireError>> {
        self.0.lock().unwrap().push((to.to_owned(), kind, body.into()));
        Box::pin(async { Err(WireError::Timeout) })
    }
}

/// Tests that a node rejects Raft messages for the node that previously had its address. Otherwise one node could cast
/// two votes in an election: its own and its predecessor's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_refuses_raft_messages_for_the_former_owner_of_its_address() {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.converged().await;
    cluster.kill(1).await;
    let recorder = Arc::<RecordingWire>::default();
    let options = Options { wire: recorder.clone(), ..cluster.options(1) };
    cluster.start_with(1, options).await.unwrap();
    let raft = |(to, kind, _): &&(String, Kind, Bytes)| *to == address(3) && matches!(kind, Kind::Vote | Kind::Append);
    let (_, kind, body) = wait("a message", || recorder.0.lock().unwrap().iter().find(raft).cloned()).await;
    cluster.logs[&3].serve("test", kind as u32, body.clone()).await.expect("the message is for node 3");
    let refused = cluster.logs[&2].serve("test", kind as u32, body).await;
    assert_eq!(refused, Err(ServeError::OtherNode { ours: NodeId(2), theirs: NodeId(3) }));
}

/// A transport on which every call is refused because the cluster keys differ.
struct OtherKey;

impl Wire for OtherKey {
    fn call<'a>(&'a self, _: &'a str, _: Kind, _: Vec<u8>, _: Duration) -> BoxFuture<'a, Result<Bytes, WireError>> {
        Box::pin(async { Err(WireError::Refused("the cluster key differs".to_owned())) })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bootstrap_node_with_another_cluster_key_creates_no_cluster() {
    let mut cluster = Cluster::new(3);
    let mut options = cluster.options(1);
    options.wire = Arc::new(OtherKey);
    let refused = cluster.start_with(1, options).await;
    assert_eq!(
        refused,
        Err(StartError::SeedRefused { address: address(2), reason: "the cluster key differs".to_owned() })
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_belongs_to_one_node() {
    let mut cluster = Cluster::new(1);
    cluster.start(1).await;
    cluster.converged().await;
    cluster.kill(1).await;
    let mut options = cluster.options(2);
    options.store = cluster.store(1);
    let refused = cluster.start_with(2, options).await;
    assert_eq!(refused, Err(StartError::OtherNode { directory_of: NodeId(1), node: NodeId(2) }));
}
