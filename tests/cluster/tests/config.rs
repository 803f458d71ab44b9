//! A node with an invalid config refuses to start, reports the location and the reason, and creates no files.

use mks_tests_cluster::{Cluster, NodeSetup, WAIT_MAX};

#[test]
fn an_unknown_setting_is_refused_with_its_line_and_name() {
    let cluster = Cluster::empty();
    let mut node = cluster.unlisted_node(1, "mistaken", &NodeSetup::founder(1));
    node.configure("[node]\nid = 1\nidd = 2");
    let log = node.start_refused();
    assert!(log.contains("mks.toml:3") && log.contains("idd"), "the message names the line and the setting:\n{log}");
    assert!(!node.data_dir().exists(), "no data directory is created");
}

#[test]
fn a_variable_that_lacks_an_underscore_stops_the_start() {
    let cluster = Cluster::empty();
    let mut node = cluster.unlisted_node(1, "mistaken", &NodeSetup::founder(1));
    node.set_wrapper(&["MKS_STORAGE_ADAPTER=encrypt"]);
    let log = node.start_refused();
    assert!(log.contains("MKS_STORAGE__ADAPTER"), "the message names the right variable:\n{log}");
}

#[test]
fn a_key_that_others_could_read_is_refused() {
    use std::os::unix::fs::PermissionsExt as _;
    let cluster = Cluster::empty();
    std::fs::set_permissions(cluster.key_path(), std::fs::Permissions::from_mode(0o644)).unwrap();
    let log = cluster.unlisted_node(1, "open", &NodeSetup::founder(1)).start_refused();
    assert!(log.contains("chmod 600"), "the message says what to do:\n{log}");

    let mut pod = cluster.unlisted_node(1, "pod", &NodeSetup::founder(1));
    pod.set_wrapper(&["KUBERNETES_SERVICE_HOST=127.0.0.1"]);
    assert!(pod.start_refused().contains("defaultMode: 0440"));

    std::fs::remove_file(cluster.key_path()).unwrap();
    let log = cluster.unlisted_node(2, "absent", &NodeSetup::founder(1)).start_refused();
    assert!(log.contains("cluster.key"), "the message names the file:\n{log}");
}

#[test]
fn a_port_in_use_is_refused_with_its_address() {
    let cluster = Cluster::of(1);
    // A second node with its own directory and id, but with the client address of node 1.
    let mut second = cluster.unlisted_node(9, "second", &NodeSetup::founder(1));
    let taken = cluster.node(1).client_address().to_string();
    second.set_arguments(&["--set", &format!("listen.client={taken}")]);
    let log = second.start_refused();
    assert!(log.contains(&taken), "the message names the address:\n{log}");
}

#[test]
fn a_node_with_another_cluster_key_cannot_join() {
    use std::os::unix::fs::PermissionsExt as _;
    let mut cluster = Cluster::of(1);
    let key = cluster.path("other.key");
    std::fs::write(&key, "ab".repeat(32)).unwrap();
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
    let mut outsider = cluster.unlisted_node(2, "stranger", &NodeSetup::joiner(&[1]));
    outsider.set_arguments(&["--set", &format!("cluster.key_file={}", key.display())]);
    outsider.start();
    let begun = std::time::Instant::now();
    while !outsider.log().contains("key") {
        assert!(begun.elapsed() < WAIT_MAX, "the log does not mention the key:\n{}", outsider.log());
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    assert!(!outsider.is_ready(), "a node with another key serves no client");
    assert!(cluster.node(1).is_ready() && cluster.node_mut(1).running());
}
