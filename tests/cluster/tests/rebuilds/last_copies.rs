//! Damage on several nodes, or on the only one: no acknowledged write is lost that some disk still has.

use super::{
    FAILED, PLAIN_FJALL, QUICK_SCRUB, doctor, flip_in, flush, has_damaged_store, put_with_w, ruin, wait_complete,
};
use crate::engines::lacks_rocksdb;
use crate::purging::{epoch, watermark};
use crate::scrub::{KEYS, damage_record, fill, held};
use mks_tests_cluster::{Cluster, Node, SMALL_BITCASK, TextClient as _, mks_at, mks_json, mks_slow};
use std::fs;
use std::time::Duration;

/// A value that fills a block of a table file, so that no other record shares its damage.
fn block(name: &str) -> String {
    format!("<{name}>").repeat(600)
}

/// Three nodes, of which only 1 and 2 have the keys `first` and `second`. No node runs.
async fn with_two_copies() -> Cluster {
    let config = format!("{QUICK_SCRUB}\nhint_bytes_max = 1\nhint_bytes_per_owner_max = 1");
    let mut cluster = Cluster::empty().formed(3, |_, setup| setup.with_adapter(PLAIN_FJALL).with(&config));
    fill(&cluster).await;
    assert!(cluster.node_mut(3).terminate().success());
    for name in ["first", "second"] {
        put_with_w(&cluster, name, &block(name), 2).await;
    }
    [1, 2].into_iter().for_each(|id| flush(cluster.node(id)));
    cluster.nodes().take(2).for_each(|node| assert!(node.terminate().success()));
    cluster
}

async fn assert_both_keys_return(mut cluster: Cluster) {
    cluster.nodes().for_each(Node::start);
    for id in [1, 2, 1] {
        wait_complete(&cluster, id).await;
    }
    // The nodes can't know that they have lost different keys.
    if doctor(&cluster).contains("DATA_LOST") {
        assert_eq!(mks_json(&cluster.addresses(), &["keyspace", "accept-loss", "default"])["name"], "default");
        cluster.wait_same_epoch().await;
    }
    for id in 1..=3 {
        let client = cluster.node(id).client();
        for name in ["first", "second"] {
            assert_eq!(client.get_text(name).await.unwrap(), Some(block(name)));
        }
        assert_eq!(held(&client).await, KEYS);
    }
    assert!([1, 2].iter().all(|id| cluster.node(*id).log().contains("the rebuild has begun")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_in_doubt_is_not_ready_until_the_owners_that_it_needs_are_back() {
    let mut cluster = with_two_copies().await;
    ruin(cluster.node(2));
    cluster.nodes().take(2).for_each(Node::start);
    let address = cluster.node(2).client_address().to_string();
    let waits = async |_: &Cluster| mks_at(&address, &["status"]).text().contains("NOT serving: n2 is rebuilding");
    cluster.eventually("node 2 waits for node 3", waits).await;
    assert!(!cluster.node(2).is_ready());
    cluster.node_mut(3).start();
    wait_complete(&cluster, 2).await;
    assert_eq!(held(&cluster.node(2).client()).await, KEYS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_with_damage_in_different_keys_heal_each_other() {
    let cluster = with_two_copies().await;
    flip_in(cluster.node(1), "<first><first>");
    flip_in(cluster.node(2), "<second><second>");
    assert_both_keys_return(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_of_the_voters_returns_from_stores_that_do_not_open() {
    let cluster = with_two_copies().await;
    flip_in(cluster.node(1), "<first><first>");
    flip_in(cluster.node(2), "<second><second>");
    [1, 2].into_iter().for_each(|id| ruin(cluster.node(id)));
    assert_both_keys_return(cluster).await;
}

/// Three stopped nodes whose records are all below the GC watermark.
async fn below_the_watermark() -> Cluster {
    // A repaired record is served once no write can be in flight.
    let config = "[limits]\ndeadline_max_ms = 30000\nsync_answer_ms = 5000";
    let mut cluster = Cluster::empty().formed(3, |_, setup| setup.with_adapter(PLAIN_FJALL).with(config));
    fill(&cluster).await;
    let written_in = epoch(cluster.node(1)) as f64;
    let is_below = async |cluster: &Cluster| {
        drop(mks_at(&cluster.addresses(), &["keyspace", "alter", "default", "--w", "2"]));
        tokio::time::sleep(Duration::from_secs(1)).await;
        (1..=3).all(|id| watermark(cluster.node(id)) >= written_in)
    };
    cluster.eventually("the watermark has passed all records", is_below).await;
    cluster.nodes().for_each(|node| assert!(node.terminate().success()));
    cluster
}

async fn assert_all_keys_return_in_doubt(cluster: &Cluster) {
    for id in 1..=3 {
        wait_complete(cluster, id).await;
        assert_eq!(held(&cluster.node(id).client()).await, KEYS);
    }
    assert!(doctor(cluster).contains("DATA_LOST"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_withheld_record_returns_if_the_last_complete_owner_cannot_read_its_copy() {
    let mut cluster = below_the_watermark().await;
    damage_record(cluster.node_mut(3), 7);
    [1, 2].into_iter().for_each(|id| ruin(cluster.node(id)));
    cluster.nodes().for_each(Node::start);
    assert_all_keys_return_in_doubt(&cluster).await;
    assert!(cluster.node(3).log().contains("because no other replica is complete"), "{}", cluster.node(3).log_tail());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_below_the_gc_watermark_return_if_the_last_complete_owner_is_lost() {
    let mut cluster = below_the_watermark().await;
    fs::remove_dir_all(cluster.node(3).data_dir()).unwrap();
    [1, 2].into_iter().for_each(|id| ruin(cluster.node(id)));
    cluster.nodes().take(2).for_each(Node::start);
    cluster.nodes().take(2).for_each(Node::wait_ready);
    assert!(cluster.node(1).log().contains(&format!("withheld={KEYS}")), "{}", cluster.node(1).log_tail());
    assert_eq!(mks_json(&cluster.addresses(), &["node", "rebuild", "3"])["state"], "requested");
    cluster.node_mut(3).start();
    assert_all_keys_return_in_doubt(&cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_survivor_takes_the_records_below_the_gc_watermark_from_a_whole_one() {
    let mut cluster = below_the_watermark().await;
    cluster.nodes().for_each(Node::start);
    cluster.nodes().for_each(Node::wait_ready);
    assert_eq!(
        mks_slow(&["--addr", &cluster.addresses(), "keyspace", "alter", "default", "--w", "3", "--wait"]).status,
        0
    );
    cluster.nodes().for_each(|node| assert!(node.terminate().success()));
    ["store/live/floor", "vote"]
        .iter()
        .for_each(|file| fs::remove_file(cluster.node(2).data_dir().join(file)).unwrap());
    let config = cluster.node(2).config_path().display().to_string();
    assert_eq!(mks_slow(&["storage", "rebuild", "--lost-majority", "--config", &config]).status, 0);
    cluster.nodes().take(2).for_each(Node::start);
    let address = cluster.node(1).client_address().to_string();
    let plan = || mks_at(&address, &["recover", "--plan"]).text();
    cluster.eventually("both nodes are survivors", async |_| plan().contains("Survivors: nodes 1, 2")).await;
    assert!(plan().contains("no acknowledged write") && !plan().contains("DATA_LOST"), "{}", plan());
    let recovered = mks_slow(&["--addr", &address, "recover", "--yes"]);
    assert_eq!(recovered.status, 0, "{recovered:?}");
    wait_complete(&cluster, 2).await;
    assert_eq!(held(&cluster.node(2).client()).await, KEYS);
    assert!(!mks_at(&address, &["doctor"]).text().contains("DATA_LOST"));
}

/// Removes the files of a single node that end in `lost`, and gets its records back.
async fn a_single_node_recovers(adapter: &str, lost: &str) {
    let mut cluster = Cluster::with(&[adapter]);
    let address = cluster.node(1).client_address().to_string();
    for number in 0..50 {
        put_with_w(&cluster, &format!("key {number}"), &block(&number.to_string()), 1).await;
        if number == 25 {
            flush(cluster.node(1));
        }
    }
    assert!(cluster.node_mut(1).terminate().success());
    let files = super::files_below(&cluster.node(1).data_dir().join("store/live/engine"));
    files.iter().filter(|file| file.to_string_lossy().ends_with(lost)).for_each(|file| fs::remove_file(file).unwrap());
    cluster.node_mut(1).start();
    assert_eq!(cluster.node_mut(1).wait_exit().code(), FAILED);
    assert!(cluster.node(1).log_tail().contains("mks storage rebuild"), "{}", cluster.node(1).log_tail());

    let copied = mks_slow(&["storage", "rebuild", "--config", cluster.node(1).config_path().to_str().unwrap()]);
    assert_eq!(copied.status, 0, "{copied:?}");
    cluster.node_mut(1).start();
    wait_complete(&cluster, 1).await;
    assert_eq!(cluster.node(1).client().get_text("key 0").await.unwrap_err().reason(), "DATA_LOST");
    assert!(doctor(&cluster).contains("DATA_LOST") && has_damaged_store(cluster.node(1)), "{}", doctor(&cluster));
    assert_eq!(mks_json(&address, &["keyspace", "accept-loss", "default"])["name"], "default");
    cluster.eventually("the damaged store is deleted", async |cluster| !has_damaged_store(cluster.node(1))).await;
    assert!(!doctor(&cluster).contains("DATA_LOST"));
    for number in 0..50 {
        let found = cluster.node(1).client().get_text(&format!("key {number}")).await.unwrap();
        assert_eq!(found, Some(block(&number.to_string())));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_gets_its_records_back_from_fjall() {
    a_single_node_recovers("[{ name = 'fjall', options = { separate_values_from = '2 KiB' } }]", "current").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_gets_its_records_back_from_rocksdb() {
    if !lacks_rocksdb("a_single_node_gets_its_records_back_from_rocksdb") {
        a_single_node_recovers("rocksdb", "CURRENT").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_gets_its_records_back_from_bitcask() {
    a_single_node_recovers(SMALL_BITCASK, ".synced").await;
}
