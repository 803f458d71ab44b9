//! Deletes and TTLs under a resolver, and the change to another resolver.

use crate::engines::lacks_rocksdb;
use crate::kills::records;
use crate::plugin_lifecycle::{built, done, install};
use crate::security::{fails, succeeds, until_prints};
use mks_client::{key, put_request};
use mks_logic::cluster::LEVEL;
use mks_proto::v1::{PutRequest, WriteOptions};
use mks_tests_cluster::{Cluster, skipped};

const BACKUPS: &str = "--plain --from backups";

/// Installs the resolver, and creates the keyspace `drafts`. Returns false if this machine can't build the resolver.
fn has_drafts(cluster: &Cluster, options: &str, test: &str) -> bool {
    let Ok(built) = built().map_err(|reason| skipped(test, &reason)) else { return false };
    done(&install(cluster, 1, &built.biggest));
    succeeds(cluster, &format!("mks keyspace create drafts --resolver biggest {options}"));
    true
}

#[track_caller]
fn assert_starts_afresh(cluster: &Cluster, key: &str) {
    fails(cluster, &format!("mks get {key} -k drafts"), "not found");
    succeeds(cluster, &format!("mks put {key} short -k drafts"));
    assert_eq!(succeeds(cluster, &format!("mks get {key} -k drafts")), "short");
}

/// Starts epochs until each node has purged all its records.
async fn assert_all_is_purged(cluster: &mut Cluster) {
    let is_purged = async |cluster: &Cluster| {
        succeeds(cluster, "mks keyspace alter default --w 2");
        let keys = |id| mks_tests_cluster::metric(&cluster.node(id).metrics(), "mks_tombstones_purged_total", &[]);
        (1..=3).all(|id| keys(id) >= 3.0)
    };
    cluster.eventually("all keys are purged", is_purged).await;
    for node in cluster.nodes() {
        node.terminate();
        assert_eq!(records(node).len(), 0, "node {}", node.id());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_or_expired_value_is_gone_and_a_smaller_one_takes_its_place() {
    let test = "a_deleted_or_expired_value_is_gone_and_a_smaller_one_takes_its_place";
    let mut cluster = Cluster::with(&["fjall", "bitcask", if lacks_rocksdb(test) { "fjall" } else { "rocksdb" }]);
    if !has_drafts(&cluster, "", test) {
        return;
    }
    succeeds(&cluster, "mks put note 'a long text' -k drafts; mks put note short -k drafts");
    assert_eq!(succeeds(&cluster, "mks get note -k drafts"), "a long text");
    succeeds(&cluster, "mks del note -k drafts");
    assert_starts_afresh(&cluster, "note");

    succeeds(&cluster, "mks put brief 'a long text' -k drafts --ttl 1s");
    until_prints(&cluster, "mks get brief -k drafts", "not found").await;
    assert_starts_afresh(&cluster, "brief");

    // The owner that has missed the delete is needed for the next put, and no hint can reach it.
    succeeds(&cluster, "mks put missed 'a long text' -k drafts --w 3");
    cluster.node_mut(3).terminate();
    succeeds(&cluster, &format!("mks del missed -k drafts --addr {}", cluster.node(1).client_address()));
    cluster.node_mut(1).terminate();
    cluster.node_mut(3).start();
    cluster.wait_linked(3).await;
    until_prints(&cluster, "mks put missed short -k drafts", "OK").await;
    assert_eq!(succeeds(&cluster, "mks get missed -k drafts"), "short");
    cluster.node_mut(1).start();
    cluster.wait_ready();

    succeeds(&cluster, "mks del note -k drafts; mks del missed -k drafts; mks put brief longer -k drafts --ttl 1s");
    assert_all_is_purged(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_deletes_erasing_and_replaces_a_value_that_would_win() {
    let cluster = Cluster::of(3);
    if !has_drafts(&cluster, "", "a_restore_keeps_deletes_erasing_and_replaces_a_value_that_would_win") {
        return;
    }
    succeeds(&cluster, "for key in gone note; do mks put $key 'a long text' -k drafts; mks del $key -k drafts; done");
    succeeds(&cluster, "mks put note short -k drafts; mks backup create first --plain --to backups");
    succeeds(
        &cluster,
        &format!("mks put note 'a longer text' -k drafts; mks restore first {BACKUPS} --keyspace drafts --over"),
    );
    assert_eq!(succeeds(&cluster, "mks get note -k drafts"), "short");

    succeeds(&cluster, &format!("mks keyspace drop drafts --yes; mks restore first {BACKUPS} --keyspace drafts"));
    assert_eq!(succeeds(&cluster, "mks get note -k drafts"), "short");
    assert_starts_afresh(&cluster, "gone");
    succeeds(&cluster, "mks put note 'a long text' -k drafts; mks del note -k drafts");
    assert_starts_afresh(&cluster, "note");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspace_switches_to_erasing_deletes_and_an_overruled_delete_stays_so() {
    let cluster = Cluster::of(3);
    if !has_drafts(
        &cluster,
        "--deletes resolve",
        "a_keyspace_switches_to_erasing_deletes_and_an_overruled_delete_stays_so",
    ) {
        return;
    }
    succeeds(&cluster, "mks put note 'a long text' -k drafts; mks keyspace alter drafts --resolver biggest@0.1.0");
    let url = format!("http://{}/v1/keyspaces/drafts", cluster.node(1).http_address());
    for delete in [
        "mks del note -k drafts",
        "mks del note --all -k drafts",
        r#"echo '{"delete": "note"}' | mks batch -k drafts"#,
        &format!("curl -sS --fail-with-body -X DELETE {url}/keys/note"),
    ] {
        fails(&cluster, delete, "DELETE_OVERRULED");
    }

    succeeds(&cluster, "mks keyspace alter drafts --deletes erase");
    assert_eq!(succeeds(&cluster, "mks get note -k drafts"), "a long text");
    succeeds(&cluster, "mks del note -k drafts");
    assert_starts_afresh(&cluster, "note");
    fails(&cluster, "mks keyspace alter drafts --deletes resolve", "can't be undone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_of_a_batch_keep_their_order_and_a_range_delete_needs_no_resolver() {
    let cluster = Cluster::of(1);
    if !has_drafts(&cluster, "", "deletes_of_a_batch_keep_their_order_and_a_range_delete_needs_no_resolver") {
        return;
    }
    let items = r#"{"put": "gone", "value": "secret"} {"delete": "gone"} {"put": "k", "value": "a long text"}
        {"delete": "k"} {"put": "k", "value": "short"}"#;
    succeeds(&cluster, &format!("echo '{}' | mks batch -k drafts", items.replace("} {", "}\n{")));
    assert_eq!(succeeds(&cluster, "mks get k -k drafts"), "short");
    assert_starts_afresh(&cluster, "gone");

    succeeds(&cluster, "mks plugin alter biggest --quarantine test");
    succeeds(&cluster, "mks put undecided short -k drafts; mks put undecided 'a long text' -k drafts --ttl 1s");
    until_prints(&cluster, "mks get undecided -k drafts", "QUARANTINED").await;
    succeeds(&cluster, "mks del undecided --all -k drafts");
    assert_starts_afresh(&cluster, "undecided");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_needs_a_later_level_changes_nothing() {
    let cluster = Cluster::of(1);
    crate::inspectors::wait_latest_level(&cluster).await;
    let put = async |required_level| {
        let options = Some(WriteOptions { required_level, ..WriteOptions::default() });
        cluster.node(1).client().put(PutRequest { options, ..put_request(key("", "k"), "v") }).await
    };
    assert_eq!(put(LEVEL + 1).await.unwrap_err().reason(), "NOT_UPGRADED");
    fails(&cluster, "mks get k", "not found");
    put(LEVEL).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deletes_erase_under_each_built_in_resolver_unless_an_operator_chooses_otherwise() {
    let cluster = Cluster::of(1);
    for (create, alter, deletes) in [
        ("--resolver first-write-wins", "", "erase"),
        ("--resolver longest", "", "erase"),
        ("--resolver cart-merge", "", "erase"),
        ("", "--resolver longest", "erase"),
        ("--resolver keep-siblings", "--resolver cart-merge", "erase"),
        ("--resolver longest --deletes resolve", "--resolver first-write-wins", "erase"),
        ("--resolver longest --deletes resolve", "--resolver longest --w 1", "resolve"),
    ] {
        let commands = format!("mks keyspace create k {create}; mks --json keyspace alter k {alter} --durability os");
        let altered = succeeds(&cluster, &format!("{commands}; mks keyspace drop k --yes"));
        assert!(altered.contains(&format!("\"deletes\":\"{deletes}\"")), "{create}, {alter}: {altered}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_resolver_brings_back_no_version_that_one_owner_still_had() {
    // Only the repair of the change can tell node 3 what it has missed.
    let mut cluster = Cluster::configured(3, "[limits]\nhint_bytes_max = 0\nsync_period_ms = 3600000");
    succeeds(&cluster, "mks keyspace create drafts");
    until_prints(&cluster, "for key in kept gone; do mks put $key old -k drafts --w 3; done; echo stored", "stored")
        .await;
    cluster.node_mut(3).kill();
    cluster.wait_down(3, &[1, 2]).await;
    succeeds(&cluster, "mks put kept new -k drafts; mks del gone -k drafts");
    let alter = "mks keyspace alter drafts --resolver first-write-wins";
    fails(&cluster, alter, "n3 is down, and may hold replaced versions");
    succeeds(&cluster, "mks touch kept --ttl never -k drafts");

    // A coordinator remembers which writes an owner has missed until it restarts.
    cluster.nodes().filter(|node| node.id() != 3).for_each(|node| node.kill());
    cluster.nodes().for_each(|node| node.start());
    cluster.wait_ready();
    until_prints(&cluster, &format!("{alter} && echo altered"), "altered").await;
    assert_eq!(succeeds(&cluster, "mks get kept -k drafts --r 3 --deadline 30s"), "new");
    fails(&cluster, "mks get gone -k drafts --r 3 --deadline 30s", "not found");
    assert_starts_afresh(&cluster, "gone");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_resolver_brings_back_no_version_that_a_former_owner_has_kept() {
    let cluster = Cluster::configured(3, "[limits]\nmove_keep_ms = 3600000");
    succeeds(&cluster, "mks keyspace create drafts");
    until_prints(&cluster, "for key in kept gone; do mks put $key old -k drafts --w 3; done; echo stored", "stored")
        .await;
    succeeds(&cluster, "mks keyspace alter drafts --n 1 --wait; mks put kept new -k drafts; mks del gone -k drafts");
    until_prints(&cluster, "mks keyspace alter drafts --resolver first-write-wins && echo altered", "altered").await;
    succeeds(&cluster, "mks keyspace alter drafts --n 3 --wait");
    assert_eq!(succeeds(&cluster, "mks get kept -k drafts --r 3 --deadline 30s"), "new");
    fails(&cluster, "mks get gone -k drafts --r 3 --deadline 30s", "not found");
}
