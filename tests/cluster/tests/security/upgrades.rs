//! Upgrades clusters on three machines under load, with only the steps of the changelog.

use super::{IDS, all_linked, assert_refuses, client, init, on_machines, setup, start, tls_section};
use mks_client::v1::Durability;
use mks_client::{Client, ClientTls, Credentials};
use mks_tests_cluster::{Cluster, Load, NodeSetup, run, skipped};

/// What the cluster of the release demands of other machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protection {
    Nothing,
    Tls,
    TlsAndUsers,
}

impl Protection {
    fn setup(self, cluster: &Cluster, id: u64) -> NodeSetup {
        match self {
            Self::Nothing => setup(id),
            Self::Tls => setup(id).with(&tls_section(cluster, id)),
            Self::TlsAndUsers => Self::Tls.setup(cluster, id).with("[security]\ninsecure = false\nusers = true"),
        }
    }

    fn client(self, cluster: &Cluster, id: u64) -> Client {
        let tls = || ClientTls::new(cluster.path("secure/ca.crt"), None).unwrap();
        match self {
            Self::Nothing => cluster.node(id).client(),
            Self::Tls => cluster.node(id).client().with_credentials(Credentials::default().with_tls(tls())),
            Self::TlsAndUsers => client(cluster, id, "admin"),
        }
    }
}

async fn come_back(cluster: &mut Cluster, id: u64, clients: &[Client], load: &Load) {
    cluster.node_mut(id).start();
    cluster.node_mut(id).wait_ready();
    all_linked(cluster, clients).await;
    load.writes(30).await;
}

async fn assert_upgrades(protection: Protection) {
    let old = std::env::var("MKS_OLD_BIN").expect("MKS_OLD_BIN names the binary of a release");
    let test = format!("the upgrade with {protection:?}");
    if protection != Protection::Nothing && run(&old, &["cert", "--help"], b"").status != 0 {
        return skipped(&test, "the release has no TLS");
    }
    let Some(mut cluster) = on_machines(&test) else { return };
    IDS.into_iter().for_each(|id| cluster.add(id, &setup(id)).set_binary(Some(old.as_ref())));
    init(&mut cluster, "secure");
    for id in IDS {
        cluster.reconfigure(id, &protection.setup(&cluster, id));
    }
    start(&mut cluster);
    let clients = IDS.map(|id| protection.client(&cluster, id));
    all_linked(&cluster, &clients).await;
    let load = Load::start_with_failover(&clients, 2, Durability::Sync);
    let needs_step = protection != Protection::TlsAndUsers;
    for id in IDS {
        // The operator forgets the step. If the last node let the level rise, the release would not start again.
        if needs_step && id != 2 {
            assert!(cluster.node_mut(id).terminate().success());
            cluster.node_mut(id).set_binary(None);
            assert_refuses(&mut cluster, id, "docs/security.md");
            load.writes(30).await;
            cluster.node_mut(id).set_binary(Some(old.as_ref()));
            come_back(&mut cluster, id, &clients, &load).await;
        }
        assert!(cluster.node_mut(id).terminate().success());
        cluster.reconfigure(id, &NodeSetup { insecure: needs_step, ..protection.setup(&cluster, id) });
        cluster.node_mut(id).set_binary(None);
        come_back(&mut cluster, id, &clients, &load).await;
    }
    let has_risen = |id: u64| cluster.node(id).log().contains(&format!("level={}", mks_logic::cluster::LEVEL));
    cluster.eventually("the level has risen", async |_| IDS.into_iter().any(has_risen)).await;
    load.writes(30).await;
    load.stop().await.assert_unaffected(&clients[0]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_and_stays_open_to_its_network() {
    assert_upgrades(Protection::Nothing).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_with_tls_and_without_users() {
    assert_upgrades(Protection::Tls).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the binary of a release: ./dev test-upgrade"]
async fn a_cluster_of_a_release_is_upgraded_with_tls_and_users() {
    assert_upgrades(Protection::TlsAndUsers).await;
}
