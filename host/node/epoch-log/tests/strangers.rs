//! Tests that the Raft layer refuses duplicate nodes, data directories of other clusters and malformed messages.

use super::net::{Cluster, address, memory, propose_with_retry, wait};
use bytes::Bytes;
use mks_epoch_log::{Kind, ServeError, StartError};
use mks_logic::cluster::{BootIds, Entry, Member};
use mks_logic::model::id::{Incarnation, NodeId};
use std::time::Duration;

/// The format byte that starts every Raft message. A node does not decode a message that lacks this byte.
const FORMAT: u8 = 7;

async fn three() -> Cluster {
    let mut cluster = Cluster::new(3);
    for node in 1..=3 {
        cluster.start(node).await;
    }
    cluster.converged().await;
    cluster
}

async fn fence(cluster: &Cluster, node: u64) -> String {
    let fenced = cluster.logs[&node].fenced();
    wait("the node is fenced", || fenced.borrow().as_ref().map(ToString::to_string)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_node_with_a_taken_id_is_refused() {
    let mut cluster = three().await;
    let before = cluster.state(1);
    let mut options = cluster.options(2);
    options.store = memory();
    options.addresses.client = "elsewhere:1".to_owned();
    options.addresses.peer = "elsewhere:2".to_owned();
    options.addresses.http = "elsewhere:3".to_owned();
    cluster.start_with(22, options).await.unwrap();
    let reason = fence(&cluster, 22).await;
    assert!(reason.contains("n2") && reason.contains("another data directory"), "{reason}");
    assert_eq!(cluster.state(1), before);
    assert_eq!(*cluster.logs[&2].fenced().borrow(), None, "the original node keeps running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clone_of_a_running_member_does_not_start() {
    let mut cluster = three().await;
    let mut clone = cluster.options(2);
    clone.addresses.peer = "copy:2".to_owned();
    let refused = cluster.start_with(22, clone).await;
    assert_eq!(refused, Err(StartError::StillRuns { node: NodeId(2), address: address(2) }));
    assert_eq!(*cluster.logs[&2].fenced().borrow(), None, "the original node keeps running");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_node_waits_for_a_member_that_needs_a_second_to_answer() {
    let mut cluster = three().await;
    cluster.move_away(&[2], Duration::from_secs(1));
    let mut clone = cluster.options(2);
    clone.addresses.peer = "copy:2".to_owned();
    clone.wire = cluster.options(3).wire;
    let refused = cluster.start_with(22, clone).await;
    assert_eq!(refused, Err(StartError::StillRuns { node: NodeId(2), address: address(2) }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_process_stops_when_the_log_admits_another_one_in_its_place() {
    let cluster = three().await;
    let Member { directory, addresses, zone, weight, .. } = cluster.state(1).members[&NodeId(2)].clone();
    let boot_ids = BootIds::default();
    let open = Entry::Open { node: NodeId(2), directory, boot_id: 7, addresses, zone, weight, boot_ids };
    propose_with_retry(&cluster.logs[&1], open).await;
    let reason = fence(&cluster, 2).await;
    assert!(reason.contains("another process"), "{reason}");
    assert_eq!(cluster.incarnations(1)[&2], Incarnation(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_cluster_is_refused() {
    let mut other = Cluster::new(1);
    other.start(1).await;
    other.converged().await;
    other.kill(1).await;
    let strayed = other.store(1);
    let mut cluster = three().await;
    cluster.kill(1).await;
    let mut options = cluster.options(1);
    options.store = strayed;
    // Starting on the data directory of another, single-node cluster must fail. Otherwise the node would silently
    // become that cluster's leader.
    let refused = cluster.start_with(11, options).await;
    assert!(matches!(refused, Err(StartError::OtherCluster { .. })), "{refused:?}");
    let mut options = cluster.options(4);
    let mut third = Cluster::new(3);
    for node in [1, 4] {
        third.start(node).await;
    }
    wait("node 4 has stored its cluster", || third.state(4).members.contains_key(&NodeId(4)).then_some(())).await;
    third.kill(4).await;
    options.store = third.store(4);
    let refused = cluster.start_with(4, options).await;
    assert!(matches!(refused, Err(StartError::OtherCluster { .. })), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_on_one_address_are_refused() {
    let mut cluster = three().await;
    let mut options = cluster.options(4);
    options.addresses.client = "node2:7001".to_owned();
    cluster.start_with(4, options).await.unwrap();
    let reason = fence(&cluster, 4).await;
    assert!(reason.contains("node2:7001") && reason.contains("n2"), "{reason}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_belongs_to_no_cluster_yet_has_no_vote() {
    let mut cluster = Cluster::new(3);
    cluster.start(2).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    // Build the Raft vote request of a node that has no cluster yet. The cluster id and all fields of the vote are
    // zero.
    let body = Bytes::from_static(&[FORMAT, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    let refused = cluster.logs[&2].serve("test", Kind::Vote as u32, body).await;
    assert!(matches!(refused, Err(ServeError::OtherCluster { .. })), "{refused:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_is_refused_and_changes_nothing() {
    let cluster = three().await;
    let before = cluster.state(1);
    let mut noise = 0x9E37_79B9_7F4A_7C15u64;
    for length in 0..400usize {
        let body: Vec<u8> = (0..length % 97)
            .map(|i| {
                noise = noise.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                if i == 0 { FORMAT } else { (noise >> 33) as u8 }
            })
            .collect();
        let kind = 1 + (length % 5) as u32;
        let answer = cluster.logs[&1].serve("test", kind, body.into()).await;
        assert!(
            matches!(answer, Err(ServeError::Malformed(_) | ServeError::OtherCluster { .. })),
            "{kind}: {answer:?}"
        );
    }
    let unknown = cluster.logs[&1].serve("test", 99, Bytes::new()).await;
    assert_eq!(unknown, Err(ServeError::UnknownKind(99)));
    let large = cluster.logs[&1].serve("test", 1, vec![FORMAT; 5 << 20].into()).await;
    assert_eq!(large, Err(ServeError::TooLarge { bytes: 5 << 20, max: 4 << 20 }));
    assert_eq!(cluster.state(1), before);
}
