//! TLS, users and the audit log, as operators use them: with commands in a shell.

mod changeover;
mod costs;
mod exposure;
mod lockouts;
mod manual;
mod revocation;
mod upgrades;

use mks_client::{Client, ClientTls, Credentials, Identity};
use mks_tests_cluster::{Cluster, NodeSetup, Output, mks_binary, run, run_slow, skipped};
use std::fs;

const IDS: [u64; 3] = [1, 2, 3];

/// A script that runs commands in the test's directory. `admin` is `mks` with the certificate of that user.
fn script(cluster: &Cluster, commands: &str) -> String {
    format!(
        "set -e; exec 2>&1; cd {:?}; export XDG_CONFIG_HOME=$PWD MKS_ADDR={}\n\
         mks() {{ {:?} \"$@\"; }}; admin() {{ mks --certs secure/admin \"$@\"; }}\n{commands}",
        cluster.path(""),
        cluster.addresses(),
        mks_binary()
    )
}

fn shell(cluster: &Cluster, commands: &str) -> Output {
    run("bash", &["-c", &script(cluster, commands)], b"")
}

/// Runs commands that install plugins. Nodes compile at a low priority, so that takes minutes beside other tests.
#[track_caller]
pub(crate) fn installs(cluster: &Cluster, commands: &str) {
    let output = run_slow("bash", &["-c", &script(cluster, commands)]);
    assert_eq!(output.status, 0, "$ {commands}\n{}", output.text());
}

#[track_caller]
pub(crate) fn succeeds(cluster: &Cluster, commands: &str) -> String {
    let output = shell(cluster, commands);
    assert_eq!(output.status, 0, "$ {commands}\n{}", output.text());
    output.text().trim().to_owned()
}

#[track_caller]
pub(crate) fn fails(cluster: &Cluster, commands: &str, expected: &str) {
    let output = shell(cluster, commands);
    assert!(output.status != 0 && output.text().contains(expected), "$ {commands}\n{}", output.text());
}

pub(crate) async fn until_prints(cluster: &Cluster, commands: &str, expected: &str) {
    let what = format!("`{commands}` prints {expected:?}");
    cluster.eventually(&what, async |cluster| shell(cluster, commands).text().contains(expected)).await;
}

/// An empty cluster with three network namespaces, or on loopback if this machine has no namespaces.
fn machines(test: &str) -> Cluster {
    on_machines(test).unwrap_or_else(Cluster::empty)
}

/// An empty cluster with three network namespaces, if this machine has namespaces.
fn on_machines(test: &str) -> Option<Cluster> {
    Cluster::empty_on_hosts(3).inspect_err(|why| skipped(&format!("{test} in network namespaces"), why)).ok()
}

/// Asserts that a node ends with the exit code that systemd does not restart, and names both ways out.
#[track_caller]
fn assert_refuses(cluster: &mut Cluster, id: u64, secure_way: &str) {
    let node = cluster.node_mut(id);
    let before = node.log().len();
    node.start();
    let code = node.wait_exit().code();
    let log = &node.log()[before..];
    assert!(code == Some(2) && log.contains(secure_way) && log.contains("security.insecure = true"), "{code:?}: {log}");
}

/// Runs `mks cert init` for the nodes of a cluster.
fn init(cluster: &mut Cluster, directory: &str) {
    let nodes: String =
        cluster.nodes().map(|node| format!(" --node {}={}", node.id(), node.client_address())).collect();
    succeeds(cluster, &format!("mks cert init {directory} --in-place{nodes}"));
}

/// Nodes with the configurations of `mks cert init`. They are not started.
pub(crate) fn initialized(count: u64) -> Cluster {
    let mut cluster = Cluster::empty();
    (1..=count).for_each(|id| _ = cluster.add(id, &NodeSetup::default()));
    init(&mut cluster, "secure");
    for id in 1..=count {
        let config = fs::read_to_string(cluster.path(&format!("secure/node-{id}/mks.toml"))).unwrap();
        cluster.node_mut(id).configure(&config);
        cluster.node_mut(id).set_arguments(&["--set=cluster.partition_bits=4"]);
    }
    cluster
}

pub(crate) fn start(cluster: &mut Cluster) {
    cluster.nodes().for_each(|node| node.start());
    cluster.wait_ready();
}

/// The section `[tls]` of a node, with the files of [`init`].
fn tls_section(cluster: &Cluster, id: u64) -> String {
    let [cert, key, ca] =
        ["tls.crt", "tls.key", "ca.crt"].map(|name| cluster.path(&format!("secure/node-{id}/{name}")));
    format!("[tls]\ncert = {cert:?}\nkey = {key:?}\nca = {ca:?}\n")
}

/// A node of three, without `security.insecure`.
fn setup(id: u64) -> NodeSetup {
    let usual = if id == 1 { NodeSetup::founder(3) } else { NodeSetup::joiner(&[1]) };
    NodeSetup { insecure: false, ..usual }
}

/// A client of one node, with the certificate of a user.
fn client(cluster: &Cluster, id: u64, user: &str) -> Client {
    let file = |name: &str| cluster.path(&format!("secure/{user}/{name}"));
    let tls = ClientTls::new(file("ca.crt"), Some(Identity { cert: file("tls.crt"), key: file("tls.key") })).unwrap();
    cluster.node(id).client().with_credentials(Credentials::default().with_tls(tls))
}

/// Waits until each of these nodes sees all others, by gossip and by its connections.
async fn all_linked(cluster: &Cluster, clients: &[Client]) {
    for client in clients {
        let is_linked =
            async |_: &Cluster| client.members().await.is_ok_and(|all| all.iter().all(|m| m.alive && m.linked));
        cluster.eventually("all nodes are linked", is_linked).await;
    }
}
