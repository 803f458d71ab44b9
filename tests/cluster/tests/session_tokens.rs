//! A session token gives read-your-writes through a node that has missed the write.

use crate::security::succeeds;
use mks_tests_cluster::{Cluster, mks_at};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_never_reads_an_older_value_from_a_stale_node() {
    let mut cluster = Cluster::of(3);
    let file = cluster.path("session").to_string_lossy().into_owned();
    let addresses = [1, 2, 3].map(|id| cluster.node(id).client_address().to_string());
    let mks = |id: usize, line: &str| mks_at(&addresses[id - 1], &line.split(' ').collect::<Vec<_>>());
    assert_eq!(mks(1, "put k old --w 3").status, 0);
    [2, 3].into_iter().for_each(|id| cluster.node_mut(id).kill());
    assert_eq!(mks(1, &format!("put k new --w 1 --session {file}")).status, 0);
    cluster.node_mut(1).kill();
    [2, 3].into_iter().for_each(|id| cluster.node_mut(id).start());
    [2, 3].into_iter().for_each(|id| cluster.node_mut(id).wait_ready());

    assert_eq!(mks(2, "get k --r 1").text(), "old");
    let names_the_session = async |_: &Cluster| {
        let behind = mks(2, &format!("get k --r 1 --deadline 1s --session {file}"));
        assert_eq!(behind.status, 4, "{behind:?}");
        behind.stderr.contains("that the session has seen")
    };
    cluster.eventually("an owner answers in time, and the error says that it is behind", names_the_session).await;
    cluster.node_mut(1).start();
    assert_eq!(mks(2, &format!("get k --r 1 --deadline 60s --session {file}")).text(), "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_sees_its_operation_through_an_owner_that_has_missed_it() {
    let mut cluster = Cluster::of(3);
    let through = |cluster: &Cluster, id| format!("mks --addr {}", cluster.node(id).client_address());
    succeeds(&cluster, "mks keyspace create clicks --datatype pn-counter; mks counter add page 1 -k clicks --w 3");
    cluster.node_mut(3).terminate();
    succeeds(&cluster, &format!("{} counter add page 1 -k clicks --session token", through(&cluster, 1)));
    // Node 1 has the hint.
    cluster.node_mut(1).terminate();
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
    let view = format!("{} view page -k clicks --r 1 --deadline 30s --session token", through(&cluster, 3));
    assert_eq!(succeeds(&cluster, &view), "2");
}
