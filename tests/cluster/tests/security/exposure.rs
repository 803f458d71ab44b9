//! A node that would be open to other machines does not start, and both ways out work.

use super::{IDS, assert_refuses, fails, init, on_machines, setup, start, succeeds, tls_section, until_prints};
use mks_client::{Credentials, connect};
use mks_tests_cluster::{Cluster, NodeSetup};

const ROOT: &str = "mks --tls-ca secure/ca.crt --cluster-key cluster.key";
const ANONYMOUS: &str = "mks --tls-ca secure/ca.crt";

/// Three stopped nodes that require TLS. They lack `security.insecure` and `security.users`.
fn with_tls(test: &str) -> Option<Cluster> {
    let mut cluster = on_machines(test)?;
    IDS.into_iter().for_each(|id| _ = cluster.add(id, &setup(id)));
    init(&mut cluster, "secure");
    for id in IDS {
        cluster.reconfigure(id, &setup(id).with(&tls_section(&cluster, id)));
    }
    Some(cluster)
}

fn restart(cluster: &mut Cluster, id: u64, flags: &[&str]) {
    let node = cluster.node_mut(id);
    node.kill();
    node.set_arguments(flags);
    node.start();
    node.wait_ready();
}

#[test]
fn each_port_that_other_machines_reach_needs_tls() {
    let mut cluster = Cluster::empty();
    cluster.add(1, &NodeSetup::founder(1));
    for port in ["client", "http", "peer"] {
        let check = format!("mks config check --config node-1/mks.toml --advertise db --listen-{port} 0.0.0.0:0");
        fails(&cluster, &check, &format!("listen.{port} without TLS"));
        succeeds(&cluster, &format!("{check} --insecure; MKS_SECURITY__INSECURE=true {check}"));
    }
}

#[test]
fn a_node_without_tls_serves_other_machines_only_if_it_is_insecure() {
    let Some(mut cluster) = on_machines("a_node_without_tls") else { return };
    cluster.add(1, &NodeSetup { insecure: false, ..NodeSetup::founder(1) });
    assert_refuses(&mut cluster, 1, "mks cert init");
    assert!(!cluster.node(1).data_dir().join("store").exists());
    restart(&mut cluster, 1, &["--insecure"]);
    succeeds(&cluster, "mks put k v");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_send_no_secret_to_another_machine_in_plain_text() {
    let Some(mut cluster) = on_machines("clients_send_no_secret") else { return };
    cluster.add(1, &NodeSetup::founder(1));
    start(&mut cluster);
    for command in [
        "mks --cluster-key cluster.key whoami",
        "MKS_TOKEN=secret mks get k",
        "echo 'a password' | mks login ada",
        "echo 'a password' | mks user add ada --password",
        "echo 'a password' | mks user alter ada --password",
    ] {
        fails(&cluster, command, "Nothing was sent");
    }
    let plain = "export MKS_PLAIN_CREDENTIALS=true; echo 'a password' | mks --cluster-key cluster.key user add ada \
                 --password; echo 'a password' | mks login ada; mks whoami";
    assert!(succeeds(&cluster, plain).contains("user ada, by password"));
    fails(&cluster, "mks whoami", "authentication required");

    let address = cluster.node(1).client_address().to_string();
    let credentials = Credentials::default().with_token("secret").unwrap();
    assert!(connect(&address, &credentials).await.unwrap_err().contains("in plain text"));
    connect(&address, &credentials.allowing_plain_text()).await.unwrap();
}

#[test]
fn a_new_cluster_with_tls_needs_users() {
    let Some(mut cluster) = with_tls("a_new_cluster_with_tls") else { return };
    assert_refuses(&mut cluster, 1, "security.users = true");
    cluster.node_mut(1).set_arguments(&["--set=security.users=true", "--expect=1"]);
    start(&mut cluster);
    succeeds(&cluster, "admin put k v");
    fails(&cluster, &format!("{ANONYMOUS} get k"), "UNAUTHENTICATED");
    for mode in ["off", "trial"] {
        fails(&cluster, &format!("admin access {mode}"), "security.insecure = true");
    }
}

#[test]
fn a_node_stops_if_its_cluster_forms_without_users() {
    let Some(mut cluster) = with_tls("a_cluster_forms_without_users") else { return };
    cluster.node_mut(1).set_arguments(&["--insecure", "--expect=2"]);
    cluster.node_mut(1).start();
    assert_refuses(&mut cluster, 2, "mks access on");
    restart(&mut cluster, 2, &["--insecure"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_starts_only_while_its_cluster_has_access_control() {
    let Some(mut cluster) = with_tls("a_node_starts_only_with_access_control") else { return };
    restart(&mut cluster, 1, &["--insecure", "--expect=1"]);
    let first = format!("--addr {}", cluster.node(1).client_address());
    let second = format!("--addr {}", cluster.node(2).client_address());
    assert_refuses(&mut cluster, 2, "mks access on");
    let members = succeeds(&cluster, &format!("{ANONYMOUS} {first} --json node list"));
    assert!(members.contains("\"node\":1") && !members.contains("\"node\":2"), "the node has joined: {members}");

    restart(&mut cluster, 2, &["--insecure"]);
    assert!(cluster.node_mut(2).terminate().success());
    cluster.node_mut(2).set_arguments(&[]);
    assert_refuses(&mut cluster, 2, "mks access on");
    let check = "mks config check --config node-2/mks.toml --advertise db --listen-client 0.0.0.0:0 --listen-peer \
                 0.0.0.0:0 --listen-http 0.0.0.0:0";
    fails(&cluster, check, "mks access on");

    // The data directory of node 2 does not know of this change.
    succeeds(&cluster, &format!("{ROOT} {first} user add admin --role admin; admin {first} access on --force"));
    restart(&mut cluster, 2, &[]);

    succeeds(&cluster, &format!("admin {first} access off"));
    until_prints(&cluster, &format!("admin {second} status"), "will not start again").await;
    fails(&cluster, &format!("{ANONYMOUS} {second} get k"), "UNAUTHENTICATED");
}
