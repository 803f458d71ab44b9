//! Tests the epoch log on long links and beside hung disks.

use super::net::{Cluster, create, memory, propose_with_retry, wait};
use bytes::Bytes;
use mks_epoch_log::{EpochLog, Kind, ProposeError, Timing};
use mks_logic::cluster::{ChangeRequest, Entry};
use mks_logic::model::id::NodeId;
use mks_logic::port::{Batch, Durability, Read, Store, StoreError, StoreStats, Table, Visit};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::sleep;

const FAR: Duration = Duration::from_millis(500);
/// After this long without entries, only heartbeats can show a leader that it has a majority.
const IDLE: Duration = Duration::from_secs(4);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_are_500_ms_apart_form_a_cluster_and_replace_their_leader() {
    let mut cluster = Cluster::new(3);
    cluster.timing = Timing::default();
    cluster.move_away(&[1, 2, 3], FAR);
    let mut cluster = cluster.formed().await;
    cluster.kill(1).await;
    propose_with_retry(&cluster.logs[&2], create("after")).await;
    assert!(cluster.converged().await.keyspace("after").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_far_leader_admits_a_node_after_idle_time() {
    let mut cluster = Cluster::new(3);
    cluster.only_candidate = Some(1);
    let mut cluster = cluster.formed().await;
    cluster.move_away(&[1], FAR);
    sleep(IDLE).await;
    cluster.start(4).await;
    assert!(cluster.converged().await.members.contains_key(&NodeId(4)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_leader_gives_way_when_writes_of_data_hang() {
    let cluster = Cluster::new(3).formed().await;
    cluster.write_waits.lock().unwrap().insert(1, Duration::from_secs(60));
    assert_eq!(cluster.logs[&1].propose(create("refused")).await, Err(ProposeError::Stalled(NodeId(1))));
    wait("another node leads", || cluster.leader().filter(|leader| *leader != 1)).await;
    propose_with_retry(&cluster.logs[&2], create("kept")).await;
    assert!(cluster.state(2).keyspace("refused").is_none());
}

/// Asks node 5 of five to leave. Four members have three voters: the nodes 1 to 3, if all answer.
async fn ask_last_voter_to_leave(cluster: &Cluster) {
    let leave = Entry::Change { request: ChangeRequest::Leave { node: NodeId(5), dead: false }, seen: None };
    propose_with_retry(&cluster.logs[&1], leave).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_with_stalled_disks_do_not_become_the_majority() {
    let mut cluster = Cluster::new(5);
    cluster.only_candidate = Some(1);
    let cluster = cluster.formed().await;
    cluster.write_waits.lock().unwrap().extend([2, 3].map(|node| (node, Duration::from_secs(60))));
    ask_last_voter_to_leave(&cluster).await;
    // A probe has the form of a request for a vote.
    cluster.makes_calls(1, Kind::Vote, 20).await;
    let voters = || cluster.logs[&1].status().voters.len();
    assert_eq!(voters(), 5);
    cluster.write_waits.lock().unwrap().clear();
    wait("node 5 loses its vote", || (voters() == 3).then_some(())).await;
}

/// A store whose writes can hang.
struct Disk {
    memory: Arc<dyn Store>,
    hang: Mutex<Weak<()>>,
}

impl Disk {
    /// Blocks all writes until the result is dropped.
    fn hang(&self) -> Arc<()> {
        let hang = Arc::default();
        *self.hang.lock().unwrap() = Arc::downgrade(&hang);
        hang
    }
}

impl Read for Disk {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.memory.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, visit: Visit<'_>) -> Result<(), StoreError> {
        self.memory.scan(table, start, end, visit)
    }
}

impl Store for Disk {
    fn apply(&self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        while self.hang.lock().unwrap().strong_count() > 0 {
            std::thread::sleep(Duration::from_millis(20));
        }
        self.memory.apply(batch, durability)
    }

    fn snapshot(&self) -> Box<dyn Read + Send + '_> {
        self.memory.snapshot()
    }

    fn stats(&self) -> StoreStats {
        self.memory.stats()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_continues_while_the_disk_of_its_first_leader_hangs() {
    let disk = Arc::new(Disk { memory: memory(), hang: Mutex::default() });
    let mut cluster = Cluster::new(3);
    cluster.stores.insert(1, disk.clone());
    let cluster = cluster.formed().await;
    let hang = disk.hang();
    propose_with_retry(&cluster.logs[&2], create("meanwhile")).await;
    let hung = &cluster.logs[&1];
    wait("node 1 names the next leader", || hung.status().leader.filter(|leader| *leader != NodeId(1))).await;
    let refused = loop {
        // A proposal stays unconfirmed if the node has not noticed the stall yet.
        match hung.propose(Entry::Advance).await {
            Err(ProposeError::Timeout) => {}
            other => break other,
        }
    };
    assert_eq!(refused, Err(ProposeError::Stalled(NodeId(1))));
    drop(hang);
    assert!(cluster.converged().await.keyspace("meanwhile").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_that_have_not_noticed_their_hung_disks_do_not_become_the_majority() {
    let disks = [2, 3].map(|node| (node, Arc::new(Disk { memory: memory(), hang: Mutex::default() })));
    let mut cluster = Cluster::new(5);
    cluster.only_candidate = Some(1);
    for (node, disk) in &disks {
        cluster.stores.insert(*node, disk.clone());
    }
    let cluster = cluster.formed().await;
    // A new leader waits before it changes the voters. They would notice the hang in that time.
    sleep(IDLE).await;
    let _hangs = disks.map(|(_, disk)| disk.hang());
    ask_last_voter_to_leave(&cluster).await;
    let three_voters = || Some(cluster.logs[&1].status().voters).filter(|voters| voters.len() == 3);
    let voters = wait("node 5 loses its vote", three_voters).await;
    assert!(voters.contains(&NodeId(4)), "{voters:?}");
    propose_with_retry(&cluster.logs[&4], create("later")).await;
}
