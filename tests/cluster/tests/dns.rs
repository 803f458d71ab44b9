//! Nodes that reach each other by name, while DNS is slow, down or outdated, or has several addresses.

use mks_tests_cluster::{Cluster, Node, NodeSetup, TextClient as _, metric, mks_at, mks_binary, run, skipped};
use std::fs;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use tokio::net::{TcpListener, TcpSocket};

/// Replaces the files of `/etc` with those in the directory `$0`, and runs the other arguments. A name may have
/// several lines in `/etc/hosts`.
const MOUNT_AND_RUN: &str =
    r#"for file in "$0"/*; do mount --bind "$file" "/etc/${file##*/}" || exit; done; RESOLV_MULTI=on exec "$@""#;

/// Three nodes with names. Each has its own `/etc/hosts`, and all have a name server that never answers.
struct Named {
    cluster: Cluster,
    _name_server: UdpSocket,
}

impl Named {
    /// Starts the nodes. `sources` is the line `hosts:` of `nsswitch.conf`, and `options` are those of `resolv.conf`.
    /// Returns `None`, and reports `test` as skipped, if this user can't mount files or listen on the port of DNS.
    fn start(test: &str, sources: &str, options: &str) -> Option<Self> {
        let mut cluster = Cluster::empty();
        for id in 1..=3 {
            cluster.add(id, &if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) });
        }
        let ip = |id| cluster.node(id).peer_address().ip();
        let server = ip(1);
        let may_mount = run("unshare", &["--mount", "true"], b"").status == 0;
        let (true, Ok(name_server)) = (may_mount, UdpSocket::bind((server, 53))) else {
            skipped(test, "it needs root, for mount namespaces and port 53");
            return None;
        };
        let hosts = [1, 2, 3].map(|id| format!("{} node-{id}.test\n", ip(id))).concat();
        for id in 1..=3 {
            let etc = cluster.path(&format!("etc-{id}"));
            fs::create_dir(&etc).unwrap();
            fs::write(etc.join("hosts"), &hosts).unwrap();
            fs::write(etc.join("nsswitch.conf"), format!("hosts: {sources}\n")).unwrap();
            fs::write(etc.join("resolv.conf"), format!("nameserver {server}\nsearch .\noptions {options}\n")).unwrap();
            let node = cluster.node_mut(id);
            node.set_wrapper(&["unshare", "--mount", "sh", "-c", MOUNT_AND_RUN, etc.to_str().unwrap()]);
            node.set_arguments(&["--advertise", &format!("node-{id}.test")]);
            node.start();
        }
        cluster.wait_ready();
        Some(Self { cluster, _name_server: name_server })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_forms_although_each_lookup_takes_longer_than_the_timeout_of_a_connect() {
    let Some(named) = Named::start("slow DNS", "dns files", "timeout:3 attempts:1") else { return };
    for id in 1..=3 {
        named.cluster.wait_linked(id).await;
        named.cluster.node(id).client().put_text("key", "value").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_reconnects_and_stops_while_its_lookups_hang() {
    // A lookup of an unknown name takes longer than any wait of the harness.
    let Some(mut named) = Named::start("DNS outage", "files dns", "timeout:30 attempts:5") else { return };
    named.cluster.wait_linked(1).await;
    let etc = named.cluster.path("etc-1");
    fs::write(etc.join("hosts"), "").unwrap();
    named.cluster.node_mut(2).kill();
    named.cluster.node_mut(2).start();
    named.cluster.wait_ready();
    named.cluster.wait_linked(1).await;
    named.cluster.node_mut(3).kill();
    named.cluster.node(1).client().put_text("key", "value").await.unwrap();

    let (mks, addresses) = (mks_binary(), format!("node-2.test:1,{}", named.cluster.node(2).client_address()));
    let get = [mks.to_str().unwrap(), "--addr", &addresses, "get", "key"];
    let got = run("unshare", &[&["--mount", "sh", "-c", MOUNT_AND_RUN, etc.to_str().unwrap()][..], &get].concat(), b"");
    assert_eq!((got.status, got.text().trim()), (0, "value"), "{got:?}");

    assert!(named.cluster.node_mut(1).terminate().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_reached_again_after_its_name_has_led_to_another_node() {
    let Some(mut named) = Named::start("outdated DNS", "files", "attempts:1") else { return };
    named.cluster.wait_linked(1).await;
    let file = named.cluster.path("etc-1/hosts");
    let right = fs::read_to_string(&file).unwrap();
    let [second, third] = [2, 3].map(|id| named.cluster.node(id).peer_address().ip().to_string());
    fs::write(&file, right.replace(&second, &third)).unwrap();
    named.cluster.node_mut(2).kill();
    let first = named.cluster.node(1).client_address().to_string();
    let is_misled = async |cluster: &Cluster| {
        // The doctor opens the connection that Raft uses too, until gossip finds node 2 down.
        let found = mks_at(&first, &["doctor"]).text();
        assert!(!found.contains("3 of 3"), "the report of node 3 counts twice: {found}");
        found.contains("NODE_DOWN") && cluster.node(1).log().contains("this is n3, but the call is for another node")
    };
    named.cluster.eventually("node 1 calls node 3 under the name of node 2", is_misled).await;

    fs::write(&file, right).unwrap();
    named.cluster.node_mut(2).start();
    named.cluster.wait_ready();
    let all_report = async |_: &Cluster| mks_at(&first, &["doctor"]).text().contains("OK: 3 of 3");
    named.cluster.eventually("node 1 gets the report of each node", all_report).await;
}

/// Drops all requests to connect to `address`, because its backlog is full.
fn silence(address: SocketAddr) -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(address).unwrap();
    (socket.listen(0).unwrap(), TcpStream::connect(address).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tcp_and_gossip_find_the_second_address_of_a_name_if_the_first_is_silent() {
    let Some(mut named) = Named::start("several addresses", "files", "attempts:1") else { return };
    let cluster = &mut named.cluster;
    let unused = cluster.unlisted_node(9, "unused", &NodeSetup::default());
    let _silent = [unused.peer_address(), unused.client_address()].map(silence);
    let first_line = format!("{} node-1.test node-2.test node-3.test\n", unused.peer_address().ip());
    for id in 1..=3 {
        cluster.node_mut(id).kill();
        let file = cluster.path(&format!("etc-{id}/hosts"));
        fs::write(&file, first_line.clone() + &fs::read_to_string(&file).unwrap()).unwrap();
    }
    cluster.nodes().for_each(Node::start);
    cluster.wait_ready();
    for id in 1..=3 {
        let hears =
            async |cluster: &Cluster| metric(&cluster.node(id).metrics(), "mks_gossip_received_total", &[]) > 0.0;
        cluster.eventually("gossip arrives", hears).await;
    }

    let (mks, etc) = (mks_binary(), cluster.path("etc-1"));
    let address = format!("node-2.test:{}", cluster.node(2).client_address().port());
    let list = [mks.to_str().unwrap(), "--addr", &address, "node", "list"];
    let got =
        run("unshare", &[&["--mount", "sh", "-c", MOUNT_AND_RUN, etc.to_str().unwrap()][..], &list].concat(), b"");
    assert_eq!(got.status, 0, "{got:?}");
}
