//! The regions of a release keep their members and their data, and get the writes that they have missed.
//!
//! The archive `cluster-regions` has one node in each of the regions `eu` and `us`, and a witness. `us` was down during
//! the last writes, so `eu` has hints for it.

use super::answers;
use super::archive::{archives, pack, start_unpacked, unpacked};
use super::make::{SMALL, agreed, commands, hints, perform, start};
use super::{ANSWERS, CASES, Case, PLAIN_FJALL, assert_answers, assert_delivered};
use crate::regions::layout::done;
use crate::security::until_prints;
use mks_tests_cluster::{Cluster, NodeSetup, mks_json};
use serde_json::json;
use std::path::Path;

pub(super) const EU: u64 = 1;
pub(super) const US: u64 = 2;
pub(super) const WITNESS: u64 = 3;
const CASE: Case = Case { name: "cluster-regions", place: 14, engine: PLAIN_FJALL, away: Some(US), ..CASES[0] };

/// The commands that run in `us`, while all nodes are up. The keyspace `default` is only in `eu`.
const FIRST: &str = "
keyspace create carts --resolver keep-siblings --regions 2
keyspace create hits --datatype pn-counter --regions 2
put cart milk --keyspace carts --region all
counter add page 7 --keyspace hits --region all
put plain value
";
/// The commands that run in `eu`, after `us` has stopped.
const LAST: &str = "
put cart eggs --keyspace carts
counter add page 5 --keyspace hits
";
const ASKED: &str = "
get cart --keyspace carts
view page --keyspace hits
get plain
";

/// Makes the only node of a cluster the region `eu`, and adds `us` and a witness, which run `binary`.
pub(super) async fn add_regions(cluster: &mut Cluster, binary: Option<&Path>) {
    done(cluster, EU, "region add eu --copies 1 --wait");
    for id in [US, WITNESS] {
        let node = cluster.add(id, &NodeSetup::joiner(&[EU]).with_adapter("fjall").with(SMALL));
        node.set_binary(binary);
        node.start();
    }
    wait_members(cluster, 3).await;
    done(cluster, EU, "region add us --nodes 2 --wait");
    done(cluster, EU, "region add tie --nodes 3 --witness --wait");
    cluster.wait_ready();
    cluster.wait_back(WITNESS).await;
    let all_vote =
        async |cluster: &Cluster| cluster.node(EU).client().status().await.unwrap().log.unwrap().voters.len() == 3;
    cluster.eventually("each region has a voter", all_vote).await;
    cluster.wait_same_epoch().await;
}

pub(super) async fn wait_members(cluster: &Cluster, count: usize) {
    let have_joined =
        async |cluster: &Cluster| cluster.node(1).client().members().await.is_ok_and(|members| members.len() == count);
    cluster.eventually("the new nodes have joined", have_joined).await;
}

/// Asserts that each node knows the regions of [`add_regions`].
pub(super) fn assert_regions(cluster: &Cluster) {
    let expected = json!({ "copies": 1, "regions": [
        { "name": "eu", "members": [EU], "witness": false },
        { "name": "us", "members": [US], "witness": false },
        { "name": "tie", "members": [WITNESS], "witness": true },
    ] });
    for id in CASE.ids() {
        let listed = mks_json(&cluster.node(id).client_address().to_string(), &["region", "list"]);
        answers::assert_kept(&expected, &listed, &format!("node {id}: mks region list"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_cluster_with_a_lagging_region() {
    let mut cluster = start(&Case { nodes: 1, ..CASE }).await;
    add_regions(&mut cluster, None).await;
    assert_regions(&cluster);
    let [first, last, asked] = [FIRST, LAST, ASKED].map(|text| commands(text, &CASE, Path::new("")));
    perform(&cluster.node(US).client_address().to_string(), &first);
    assert!(cluster.node_mut(US).terminate().success());
    perform(&cluster.node(EU).client_address().to_string(), &last);
    let writes = last.len() as u64;
    cluster.eventually("a hint waits for each write", async |cluster| hints(cluster, &[EU]).await >= writes).await;
    answers::write(&cluster.path(ANSWERS), writes, &agreed(&cluster, &[EU], &asked).await);
    for id in [EU, WITNESS] {
        assert!(cluster.node_mut(id).terminate().success());
    }
    pack(&mut cluster, &CASE, ANSWERS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_of_a_release_catch_up_and_serve_alone() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&CASE, &archive);
        let (hints, answers) = answers::read(&cluster.path(ANSWERS));
        start_unpacked(&mut cluster, &[]);
        assert_delivered(&cluster, &CASE, hints).await;
        assert_regions(&cluster);
        CASE.ids().for_each(|id| assert_answers(cluster.node(id), &answers, &archive));
        done(&cluster, US, "counter add page --keyspace hits --region all --deadline 30s");
        cluster.node_mut(EU).kill();
        assert_eq!(done(&cluster, US, "counter get page --keyspace hits --deadline 30s"), "13");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_an_old_release_serves_once_its_lost_region_is_removed() {
    let mut cluster = unpacked(&CASE, &super::archive_of_an_old_cluster(&CASE));
    CASE.ids().filter(|id| *id != US).for_each(|id| cluster.node_mut(id).start());
    let at_eu = |commands: &str| format!("MKS_ADDR={}\n{commands}", cluster.node(EU).client_address());
    until_prints(&cluster, &at_eu("mks status"), "mks region remove us --force").await;
    until_prints(&cluster, &at_eu("mks region remove us --force --yes && echo removed"), "removed").await;
    until_prints(&cluster, &at_eu("mks put after removal && mks get after"), "removal").await;
}
