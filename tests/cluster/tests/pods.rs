//! Nodes as Kubernetes runs them: from one template, and behind a Service that follows `/ready`.

use mks_tests_cluster::{Cluster, NodeSetup};

#[test]
fn nodes_with_the_same_settings_form_one_cluster_although_the_first_joins_itself_under_another_name() {
    let mut cluster = Cluster::empty();
    for id in 1..=3 {
        let node = cluster.add(id, &NodeSetup { expect: 3, ..NodeSetup::joiner(&[1, 2, 3]) });
        let advertised =
            format!("--set=listen.advertise_peer={}:0{}", node.peer_address().ip(), node.peer_address().port());
        node.set_arguments(&["--set=cluster.bootstrap_node=1", &advertised]);
        node.start();
    }
    cluster.wait_ready();
}
