//! Enables TLS and users on an open cluster, and rotates the cluster key, node by node and under load.

use super::{IDS, all_linked, client, fails, init, machines, setup, start, succeeds, tls_section, until_prints};
use mks_client::Client;
use mks_client::v1::Durability;
use mks_tests_cluster::{Cluster, Load, NodeSetup};
use std::path::Path;

/// Changes and restarts one node after the other.
async fn roll(cluster: &mut Cluster, (clients, load): (&[Client], &Load), change: impl Fn(&mut Cluster, u64)) {
    for id in IDS {
        assert!(cluster.node_mut(id).terminate().success());
        change(cluster, id);
        cluster.node_mut(id).start();
        cluster.node_mut(id).wait_ready();
        all_linked(cluster, clients).await;
        load.writes(30).await;
    }
}

fn insecure(id: u64) -> NodeSetup {
    NodeSetup { insecure: true, ..setup(id) }
}

fn with_tls(setup: fn(u64) -> NodeSetup, more: &str) -> impl Fn(&mut Cluster, u64) {
    move |cluster, id| cluster.reconfigure(id, &setup(id).with(&tls_section(cluster, id)).with(more))
}

/// The steps of "Changeover without downtime" in `docs/security.md`. `old` is the binary that the nodes begin with.
async fn change_over(old: Option<&Path>) {
    let mut cluster = machines("changeover");
    IDS.into_iter().for_each(|id| cluster.add(id, &NodeSetup { insecure: old.is_none(), ..setup(id) }).set_binary(old));
    start(&mut cluster);
    let plain = IDS.map(|id| cluster.node(id).client());
    let load = Load::start_with_failover(&plain, 1, Durability::Sync);
    if old.is_some() {
        let upgrade = |cluster: &mut Cluster, id| {
            cluster.reconfigure(id, &insecure(id));
            cluster.node_mut(id).set_binary(None);
        };
        roll(&mut cluster, (&plain, &load), upgrade).await;
    }
    let is_remote = !cluster.node(1).client_address().ip().is_loopback();

    init(&mut cluster, "secure");
    roll(&mut cluster, (&plain, &load), with_tls(insecure, "clients = \"accept\"\npeers = \"accept\"")).await;
    if is_remote {
        fails(&cluster, "mks --cluster-key cluster.key user list", "Nothing was sent");
        // Clients that have sent their tokens in plain text before can't change to TLS any earlier.
        succeeds(&cluster, "mks --cluster-key cluster.key --plain-credentials user list");
    }
    succeeds(&cluster, "mks --tls-ca secure/ca.crt --cluster-key cluster.key user add admin --role admin");
    succeeds(&cluster, "admin role grant app read:default write:default; admin user add app --role app");
    succeeds(&cluster, "mks cert user secure app; admin access trial");
    until_prints(&cluster, "admin access", "(no valid credential)").await;
    until_prints(&cluster, "admin status", "at listen.client").await;
    fails(&cluster, "admin access on", "would be refused");

    let secure = IDS.map(|id| client(&cluster, id, "app"));
    let before = load.stop().await;
    before.assert_unaffected(&secure[0]).await;
    let load = Load::start_with_failover(&secure, 1, Durability::Sync);
    succeeds(&cluster, "admin access on --force");
    fails(&cluster, "mks get k", if is_remote { "TLS_REQUIRED" } else { "UNAUTHENTICATED" });
    let headers = succeeds(&cluster, &format!("curl -si {}", cluster.node(1).url("/metrics")));
    assert_eq!(headers.contains("Basic realm"), !is_remote, "a browser would send a password in plain text: {headers}");
    roll(&mut cluster, (&secure, &load), with_tls(setup, "[security]\nusers = true")).await;
    load.stop().await.assert_unaffected(&secure[1]).await;
    before.assert_unaffected(&secure[2]).await;
    fails(&cluster, "mks get k", "TLS_REQUIRED");
    assert!(!succeeds(&cluster, "admin status").contains("TLS"));
    fails(&cluster, "mks --tls-ca secure/ca.crt get k", "UNAUTHENTICATED");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn enabling_tls_and_users_on_a_running_cluster_fails_no_request() {
    change_over(None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_and_gets_tls_and_users() {
    change_over(Some(std::env::var("MKS_OLD_BIN").expect("MKS_OLD_BIN names the binary of a release").as_ref())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rotating_the_cluster_key_fails_no_request() {
    let mut cluster = Cluster::of(3);
    let clients = IDS.map(|id| cluster.node(id).client());
    let load = Load::start_with_failover(&clients, 1, Durability::Sync);
    succeeds(&cluster, "mks keygen new.key");
    for keys in [&["cluster.key", "new.key"][..], &["new.key", "cluster.key"], &["new.key"]] {
        let flag = |(setting, key): (&str, &&str)| format!("--set=cluster.{setting}={}", cluster.path(key).display());
        let flags: Vec<_> = ["key_file", "second_key_file"].into_iter().zip(keys).map(flag).collect();
        let flags: Vec<_> = flags.iter().map(String::as_str).collect();
        roll(&mut cluster, (&clients, &load), |cluster, id| cluster.node_mut(id).set_arguments(&flags)).await;
    }
    load.stop().await.assert_unaffected(&clients[0]).await;
    succeeds(&cluster, "mks --cluster-key new.key whoami");
    fails(&cluster, "mks --cluster-key cluster.key whoami", "another cluster key");
}
