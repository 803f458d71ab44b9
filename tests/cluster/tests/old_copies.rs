//! A process that runs on an old copy of a data directory is refused, and the true directory is not.

use mks_tests_cluster::{Cluster, Node, NodeSetup, TextClient as _, copy_directory, definition, mks_at, mks_json};
use std::fs;

const EXPELLED: Option<i32> = Some(7);

/// Takes a snapshot of the running node 3, and writes a key to all nodes. Then kills node 3, and sets it back to the
/// snapshot. Its true directory is at the path `true`.
fn set_back_by_one_write(cluster: &mut Cluster) {
    let (snapshot, true_directory) = (cluster.path("snapshot"), cluster.path("true"));
    cluster.node_mut(3).copy_data_dir(&snapshot);
    assert_eq!(mks_json(&cluster.node(1).client_address().to_string(), &["put", "later", "1", "--w", "3"])["acks"], 3);
    cluster.node_mut(3).kill();
    cluster.node_mut(3).take_data_dir(&true_directory);
    copy_directory(&snapshot, &cluster.node(3).data_dir());
}

/// Waits until a node has exited as an old copy.
#[track_caller]
fn assert_expelled(node: &mut Node) {
    let code = node.wait_exit().code();
    assert!(code == EXPELLED && node.log().contains("has seen it store later writes"), "{code:?}\n{}", node.log_tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_of_a_data_directory_is_refused_and_affects_no_other_node() {
    let mut cluster = Cluster::of(3);
    cluster.node(1).client().put_text("before", "1").await.expect("three of three");
    let copied = cluster.path("copy");
    assert!(cluster.node_mut(3).terminate().success());
    cluster.node_mut(3).copy_data_dir(&copied);
    cluster.node_mut(3).start();
    cluster.wait_ready();
    // Advance the epoch log, so that the copy is behind in the log too.
    for i in 0..5 {
        cluster
            .node(1)
            .client()
            .create_keyspace(definition(&format!("since-{i}"), "lww"))
            .await
            .expect("a majority is up");
    }
    cluster.node_mut(3).kill();
    let lost = cluster.path("lost");
    cluster.node_mut(3).take_data_dir(&lost);
    copy_directory(&copied, &cluster.node(3).data_dir());
    // A service manager restarts the node repeatedly. A first start without reachable peers must not hide that the copy
    // is old.
    let before = cluster.node(3).log().len();
    cluster.nodes().take(2).for_each(Node::kill);
    cluster.node_mut(3).start();
    let waits = async |cluster: &Cluster| cluster.node(3).log()[before..].contains("waiting for the cluster");
    cluster.eventually("the copy waits for the other nodes", waits).await;
    cluster.node_mut(3).kill();
    cluster.nodes().take(2).for_each(Node::start);
    cluster.nodes().take(2).for_each(Node::wait_ready);
    for start in 1..=4 {
        let log = cluster.node_mut(3).start_refused();
        let has_advice = log.contains("old copy") && log.contains("replace n3");
        assert!(has_advice, "start {start}: the log has the cause and the remedy:\n{log}");
    }

    for id in [1, 2] {
        assert!(cluster.node_mut(id).running(), "node {id} still runs:\n{}", cluster.node(id).log_tail());
        assert_eq!(cluster.node(id).client().get_text("before").await.expect("two of three").as_deref(), Some("1"));
    }
    cluster.node(2).client().create_keyspace(definition("after", "lww")).await.expect("the epoch log has a majority");
    // The node's current directory is still accepted.
    std::fs::remove_dir_all(cluster.node(3).data_dir()).expect("the copy is removed");
    std::fs::rename(&lost, cluster.node(3).data_dir()).expect("both paths are in the test's directory");
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_lacks_one_acknowledged_write_does_not_start() {
    let mut cluster = Cluster::of(3);
    cluster.wait_back(3).await;
    set_back_by_one_write(&mut cluster);
    let before = cluster.node(3).log().len();
    let log = cluster.node_mut(3).start_refused();
    assert!(log.contains("has seen it store later writes") && log.contains("replace n3"), "{log}");
    assert!(!cluster.node(3).log()[before..].contains("the node has started"), "it must not vote or serve:\n{log}");

    fs::remove_dir_all(cluster.node(3).data_dir()).unwrap();
    fs::rename(cluster.path("true"), cluster.node(3).data_dir()).unwrap();
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_waits_for_mark_keepers_that_hang() {
    let mut cluster = Cluster::of(3);
    cluster.wait_back(3).await;
    set_back_by_one_write(&mut cluster);
    cluster.node_mut(2).kill();
    cluster.node(1).signal("STOP");
    let before = cluster.node(3).log().len();
    cluster.node_mut(3).start();
    // The second warning comes after a handshake has timed out.
    let waits =
        async |cluster: &Cluster| cluster.node(3).log()[before..].matches("runs and does not answer").count() > 1;
    cluster.eventually("the snapshot waits for node 1", waits).await;
    cluster.node(1).signal("CONT");
    assert_expelled(cluster.node_mut(3));
    assert!(!cluster.node(3).log()[before..].contains("the node has started"), "{}", cluster.node(3).log_tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_wait_for_a_hung_mark_keeper_that_was_declared_dead_while_it_was_off() {
    let mut cluster = Cluster::of(5);
    cluster.wait_back(5).await;
    cluster.node_mut(5).kill();
    cluster.node(4).signal("STOP");
    cluster.wait_down(4, &[1, 2, 3]).await;
    let address = cluster.node(1).client_address().to_string();
    let is_declared = async |_: &Cluster| mks_at(&address, &["node", "leave", "4", "--dead"]).status == 0;
    cluster.eventually("node 4 is declared dead", is_declared).await;
    cluster.node_mut(5).start();
    cluster.node_mut(5).wait_ready();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mark_keeper_that_restarts_after_the_snapshot_stops_it() {
    let mut cluster = Cluster::of(3);
    cluster.wait_back(3).await;
    set_back_by_one_write(&mut cluster);
    cluster.nodes().take(2).for_each(|node| assert!(node.terminate().success()));
    let before = cluster.node(3).log().len();
    cluster.node_mut(3).start();
    let waits = async |cluster: &Cluster| cluster.node(3).log()[before..].contains("waiting for the cluster");
    cluster.eventually("the snapshot waits for the other nodes", waits).await;
    cluster.node_mut(1).start();
    assert_expelled(cluster.node_mut(3));

    cluster.node_mut(3).set_arguments(&["--set", "node.accept_old_copy=true"]);
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_member_wins_against_its_clone() {
    let mut cluster = Cluster::of(3);
    let mut clone = cluster.unlisted_node(3, "clone", &NodeSetup::joiner(&[1]));
    cluster.node_mut(3).copy_data_dir(&clone.data_dir());
    let log = clone.start_refused();
    assert!(log.contains("n3 still runs at"), "{log}");
    assert_eq!(mks_json(&cluster.node(3).client_address().to_string(), &["put", "later", "1", "--w", "3"])["acks"], 3);
    assert!(cluster.node_mut(3).terminate().success());
    cluster.node_mut(3).start();
    cluster.node_mut(3).wait_ready();
}
