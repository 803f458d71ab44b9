//! Nodes as Kubernetes runs them: from one template, and behind a Service that follows `/ready`.

use mks_tests_cluster::{Cluster, NodeSetup, TextClient as _, curl, mks_at};

#[test]
fn nodes_with_identical_settings_form_a_cluster_although_a_seed_is_an_alias() {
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leaving_node_keeps_serving_after_it_stops_being_ready() {
    let mut cluster = Cluster::of(3);
    cluster.add(4, &NodeSetup::joiner(&[1])).set_arguments(&["--set=node.drain_ms=600000"]);
    cluster.node_mut(4).start();
    cluster.wait_ready();
    let first = cluster.node(1).client_address().to_string();
    let mks = |arguments: &[&str]| assert_eq!(mks_at(&first, arguments).status, 0, "{arguments:?}");
    mks(&["node", "leave", "4"]);
    let drains = async |cluster: &Cluster| curl(&[&cluster.node(4).url("/ready")]).text().contains("is leaving");
    cluster.eventually("node 4 drains", drains).await;
    cluster.node(4).client().put_text("key", "served").await.unwrap();
    mks(&["node", "accept", "4"]);
    cluster.eventually("node 4 is ready again", async |cluster| cluster.node(4).is_ready()).await;
}
