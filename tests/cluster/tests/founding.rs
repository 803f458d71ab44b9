//! A node that began alone creates no second cluster after it has lost its disk.

use crate::rebalancing::joined;
use crate::security::succeeds;
use mks_tests_cluster::{Cluster, NodeSetup, skipped};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_node_of_a_grown_cluster_does_not_start_with_an_empty_disk() {
    let mut cluster = match Cluster::empty_on_hosts(3) {
        Ok(cluster) => cluster,
        Err(why) => return skipped("the_first_node_of_a_grown_cluster in network namespaces", &why),
    };
    cluster.add(1, &NodeSetup::founder(1)).start();
    cluster.wait_ready();
    for id in [2, 3] {
        joined(&mut cluster, id).await;
    }
    succeeds(&cluster, "mks node accept 2 3 --wait; mks put k v");
    cluster.node_mut(1).kill();
    cluster.wait_down(1, &[2, 3]).await;
    std::fs::remove_dir_all(cluster.node(1).data_dir()).unwrap();
    let log = cluster.node_mut(1).start_refused();
    assert!(log.contains("a second cluster would split your data"), "{log}");

    let (client, peer) = (cluster.node(2).client_address(), cluster.node(2).peer_address().to_string());
    succeeds(&cluster, &format!("mks --addr {client} node rebuild 1"));
    cluster.node_mut(1).set_arguments(&["--join", &peer]);
    cluster.node_mut(1).start();
    cluster.wait_ready();
    assert_eq!(succeeds(&cluster, "mks get k"), "v");
}
