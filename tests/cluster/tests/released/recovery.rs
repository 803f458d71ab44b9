//! A cluster that a release has recovered remembers its losses, its copies, and the nodes that it has given up.
//!
//! In the archive `cluster-recovered`, node 1 has rebuilt its store, and has then recovered without the other two. Both
//! keyspaces with one copy have a loss, and an operator has accepted that of `orders`.

use super::archive::{archives, close, start_unpacked, unpacked};
use super::make::{SMALL, start};
use super::{CASES, Case, PLAIN_FJALL};
use crate::rebalancing::joined;
use crate::security::{fails, installs, succeeds, until_prints};
use mks_tests_cluster::{Cluster, NodeSetup, mks_json};

const CASE: Case = Case { name: "cluster-recovered", place: 16, engine: PLAIN_FJALL, away: None, ..CASES[0] };
/// The exit code of a node that its cluster refuses.
const REFUSED: i32 = 7;

const FIRST: &str = "
mks keyspace create orders --n 1
mks keyspace create locks --n 1 --linearizable
for key in kept gone; do mks put $key value --w 3; done
mks del gone --w 3
";
/// Accepts one loss, and finds a key in a partition of the other one.
const LAST: &str = "
mks keyspace accept-loss orders
mkdir clients
for key in $(seq 40); do
  if mks get $key -k locks 2>&1 | grep -q DATA_LOST; then echo $key >clients/lost.key; break; fi
done
";
const TAKE_LOST_KEY: &str = "mks put $(cat clients/lost.key) taken -k locks --if-absent";

/// Prefixes commands, so that they go to the survivor.
fn at_survivor(cluster: &Cluster, commands: &str) -> String {
    format!("MKS_ADDR={}\n{commands}", cluster.node(1).client_address())
}

/// Asserts that the survivor has its keys, and knows what the recovery has cost.
async fn assert_recovered(cluster: &Cluster) {
    let at = |commands| at_survivor(cluster, commands);
    for warning in ["DATA_LOST", "COPIES_LOWERED"] {
        until_prints(cluster, &at("mks doctor"), warning).await;
    }
    assert_eq!(succeeds(cluster, &at("mks get kept")), "value");
    fails(cluster, &at("mks get gone"), "not found");
    fails(cluster, &at(TAKE_LOST_KEY), "DATA_LOST");
    until_prints(cluster, &at("mks keyspace accept-loss orders"), "no loss to accept").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_survivor_with_a_rebuilt_store_and_a_loss() {
    let mut cluster = start(&CASE).await;
    installs(&cluster, &at_survivor(&cluster, "mks node rebuild 1 --wait"));
    assert!(cluster.node(1).log().contains("the rebuild has begun"));
    cluster.wait_ready();
    cluster.wait_back(1).await;
    succeeds(&cluster, &at_survivor(&cluster, FIRST));
    cluster.wait_same_epoch().await;
    for id in [2, 3] {
        assert!(cluster.node_mut(id).terminate().success());
    }
    until_prints(&cluster, &at_survivor(&cluster, "mks recover --plan"), "Survivors").await;
    installs(&cluster, &at_survivor(&cluster, "mks recover --yes"));
    succeeds(&cluster, &at_survivor(&cluster, LAST));
    assert_recovered(&cluster).await;
    close(&mut cluster, &CASE, "clients");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_cluster_of_a_release_keeps_its_loss_grows_again_and_refuses_its_old_nodes() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&Case { nodes: 1, ..CASE }, &archive);
        start_unpacked(&mut cluster, &[]);
        assert_recovered(&cluster).await;
        succeeds(&cluster, &format!("mks keyspace accept-loss locks; {TAKE_LOST_KEY}"));

        for id in [4, 5] {
            joined(&mut cluster, id).await;
        }
        installs(&cluster, "mks node accept 4 5 --wait");
        let has_grown =
            async |cluster: &Cluster| mks_json(&cluster.addresses(), &["keyspace", "show", "default"])["n"] == 3;
        cluster.eventually("the copies are back", has_grown).await;
        until_prints(&cluster, "mks get kept --r 3", "value").await;

        let given_up = cluster.add(2, &NodeSetup::joiner(&[1]).with_adapter(PLAIN_FJALL).with(SMALL));
        given_up.start();
        assert_eq!(given_up.wait_exit().code(), Some(REFUSED));
    }
}
