//! The cases that are no damage or need a person, and the commands for them.

use super::{FAILED, PLAIN_FJALL, doctor, put_with_w, ruin, wait_healed};
use crate::scrub::fill;
use mks_tests_cluster::{Cluster, TextClient as _, copy_directory, definition, mks_at, mks_json, mks_slow};
use std::fs;

async fn filled() -> Cluster {
    let cluster = Cluster::with(&[PLAIN_FJALL; 3]);
    fill(&cluster).await;
    cluster.eventually("the cluster allows rebuilds", async |cluster| has_level(cluster)).await;
    cluster
}

fn has_level(cluster: &Cluster) -> bool {
    let refusal = mks_at(&cluster.addresses(), &["node", "rebuild", "1", "--cancel"]);
    format!("{refusal:?}").contains("is waiting to begin")
}

fn request(cluster: &Cluster, id: u64) {
    let other = cluster.node(1 + id % 3).client_address().to_string();
    assert_eq!(mks_json(&other, &["node", "rebuild", &id.to_string()])["state"], "requested");
    assert_eq!(mks_json(&other, &["moves"])["rebuilds"][0]["node"], id);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_node_is_rebuilt_on_request() {
    let mut cluster = filled().await;
    let (address, pid) = (cluster.node(2).client_address().to_string(), cluster.node(2).pid());
    let output = mks_slow(&["--addr", &address, "node", "rebuild", "2", "--wait"]);
    assert!(output.status == 0 && cluster.node(2).log().contains("the rebuild has begun"), "{output:?}");
    wait_healed(&cluster, 2).await;
    assert!(cluster.node_mut(2).running() && cluster.node(2).pid() == pid);
    assert!(!doctor(&cluster).contains("DISK_CORRUPT"), "{}", doctor(&cluster));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_disk_is_refused_until_its_rebuild_is_requested() {
    let mut cluster = filled().await;
    cluster.node_mut(3).kill();
    fs::remove_dir_all(cluster.node(3).data_dir()).unwrap();
    let log = cluster.node_mut(3).start_refused();
    assert!(log.contains("mks node rebuild 3"), "{log}");
    request(&cluster, 3);
    assert!(doctor(&cluster).contains("REBUILDING"), "{}", doctor(&cluster));
    cluster.node_mut(3).start();
    wait_healed(&cluster, 3).await;
    // The rebuilt node votes again.
    cluster.node_mut(1).kill();
    let creates = async |cluster: &Cluster| {
        drop(cluster.node(3).client().create_keyspace(definition("after", "lww")).await);
        cluster.node(3).client().get_text_in("after", "absent").await.is_ok()
    };
    cluster.eventually("the epoch log has a majority", creates).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_copy_is_rebuilt_on_request_and_shows_no_old_value() {
    let mut cluster = filled().await;
    put_with_w(&cluster, "changed", "old", 3).await;
    let copy = cluster.path("copy");
    cluster.node_mut(3).copy_data_dir(&copy);
    put_with_w(&cluster, "changed", "new", 3).await;
    cluster.node_mut(3).kill();
    fs::remove_dir_all(cluster.node(3).data_dir()).unwrap();
    copy_directory(&copy, &cluster.node(3).data_dir());
    assert!(cluster.node_mut(3).start_refused().contains("mks node rebuild 3"));
    request(&cluster, 3);
    cluster.node_mut(3).start();
    wait_healed(&cluster, 3).await;
    cluster.nodes().take(2).for_each(|node| node.kill());
    let own = mks_at(&cluster.node(3).client_address().to_string(), &["get", "changed", "--r", "1"]);
    assert_eq!(own.text().trim(), "new");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_fails_a_third_time_needs_a_person() {
    let mut cluster = filled().await;
    let damage = |cluster: &mut Cluster| {
        assert!(cluster.node_mut(2).terminate().success());
        ruin(cluster.node(2));
        cluster.node_mut(2).start();
    };
    for _ in 0..2 {
        damage(&mut cluster);
        wait_healed(&cluster, 2).await;
        assert!(doctor(&cluster).contains("DISK_CORRUPT"), "{}", doctor(&cluster));
    }
    damage(&mut cluster);
    assert_eq!(cluster.node_mut(2).wait_exit().code(), FAILED);
    assert!(cluster.node(2).log_tail().contains("mks node rebuild 2"), "{}", cluster.node(2).log_tail());
    request(&cluster, 2);
    cluster.node_mut(2).start();
    wait_healed(&cluster, 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_does_not_begin_without_space_for_its_copy() {
    let mut cluster = filled().await;
    assert!(cluster.node_mut(2).terminate().success());
    ruin(cluster.node(2));
    cluster.node_mut(2).set_arguments(&["--set", "storage.reserve_bytes=1099511627776"]);
    let log = cluster.node_mut(2).start_refused();
    assert!(log.contains("waits for disk space"), "{log}");
    cluster.node_mut(2).set_arguments(&[]);
    cluster.node_mut(2).start();
    wait_healed(&cluster, 2).await;
}
