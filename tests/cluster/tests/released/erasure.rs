//! What the deletes and TTLs of a release have removed stays removed (record format 7), and its puts count once.
//!
//! In the archive `cluster-erasure`, one node has missed the deletes, and still has the values.

use super::answers;
use super::archive::{archives, clock_at, close, closed_ms, start_unpacked, unpacked};
use super::make::{agreed, commands, hints, start};
use super::{CASES, Case, PLAIN_FJALL, assert_answers, assert_delivered, stored_record};
use crate::inspectors::wait_latest_level;
use crate::security::succeeds;
use mks_logic::model::record::{FORMAT_ERASURE, Record};
use mks_logic::model::time::Hlc;
use mks_logic::model::version::Version;
use mks_tests_cluster::{Cluster, Node};
use std::fs;
use std::path::Path;

const AWAY: u64 = 3;
const UP: [u64; 2] = [1, 2];
const CASE: Case = Case { name: "cluster-erasure", place: 15, engine: PLAIN_FJALL, away: Some(AWAY), ..CASES[0] };
const ANSWERS: &str = "clients/answers.jsonl";

/// The resolver overrules a delete before the deletes of its keyspace begin to erase.
const KEYSPACES: &str = "
mks keyspace create drafts --resolver longest --deletes resolve
mks keyspace create tags --datatype or-set
mks keyspace create hits --datatype pn-counter
mks keyspace create carts --resolver keep-siblings
mks put overruled 'a long text' -k drafts
mks del overruled -k drafts || true
mks keyspace alter drafts --deletes erase
";
/// The commands that run while all nodes are up.
const FIRST: &str = "
for key in erased rewritten; do mks put $key 'a long text' -k drafts --w 3; done
for key in trimmed touched; do mks set add $key red -k tags --w 3; done
mks touch touched --ttl 20000d -k tags --w 3
mks counter add renewed 5 --ttl 1ms -k hits --w 3
sleep 0.1
mks counter add renewed 2 -k hits --w 3
mks counter add window --ttl 20000d --keep-ttl -k hits --w 3
";
/// A causal put that a client sends to the release, and sends again to the current binary.
const PUT: &str = "mks put cart milk -k carts --w 3 --request-id 00112233-4455-6677-8899-aabbccddeeff";
/// The commands that run after one node has stopped. They write three keys.
const LAST: &str = "
for key in erased rewritten; do mks del $key -k drafts; done
mks put rewritten short -k drafts
mks del trimmed -k tags
mks set add trimmed green -k tags
";
const ASKED: &str = "
get overruled -k drafts
get erased -k drafts
get rewritten -k drafts
get cart -k carts
view trimmed -k tags
view touched -k tags
view renewed -k hits
view window -k hits
";

fn through(cluster: &Cluster, id: u64, commands: &str) -> String {
    succeeds(cluster, &format!("MKS_ADDR={}\n{commands}", cluster.node(id).client_address()))
}

/// Asserts that the record of `key` has format 7, and a version that `needs_it`.
fn assert_format(node: &Node, key: &str, needs_it: fn(&Version) -> bool) {
    let stored = stored_record(node, key).unwrap();
    assert_eq!(stored[0], FORMAT_ERASURE, "{key}");
    let record = Record::decode(&stored.into()).unwrap();
    assert!(record.versions().iter().any(needs_it), "{key}: {record:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_cluster_with_an_owner_that_has_missed_erasing_deletes() {
    let mut cluster = start(&CASE).await;
    through(&cluster, 1, KEYSPACES);
    cluster.wait_same_epoch().await;
    through(&cluster, 1, &format!("{FIRST}{PUT}"));
    assert!(cluster.node_mut(AWAY).terminate().success());
    through(&cluster, 1, LAST);
    cluster.eventually("a hint waits for each key", async |cluster| hints(cluster, &UP).await >= 3).await;
    let answers = agreed(&cluster, &UP, &commands(ASKED, &CASE, Path::new(""))).await;
    fs::create_dir(cluster.path("clients")).unwrap();
    answers::write(&cluster.path(ANSWERS), hints(&cluster, &UP).await, &answers);
    close(&mut cluster, &CASE, "clients");

    let node = cluster.node(1);
    assert_format(node, "erased", Version::is_tombstone);
    assert_format(node, "rewritten", |version| version.lineage.cutoff > Hlc::ZERO);
    assert_format(node, "trimmed", |version| version.lineage.trims);
    assert_format(node, "touched", |version| version.lineage.changed > Hlc::ZERO);
    assert_format(node, "renewed", |version| version.lineage.expired_by > Hlc::ZERO);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn erased_values_of_a_release_stay_erased_and_its_puts_count_once() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&CASE, &archive);
        let (hints, answers) = answers::read(&cluster.path(ANSWERS));
        // Receipts expire after ten minutes, so the clocks continue where the release stopped.
        let clock = clock_at(closed_ms(&cluster, "clients"));
        start_unpacked(&mut cluster, &[&clock]);
        assert_delivered(&cluster, &CASE, hints).await;
        let printed = |commands: &str| through(&cluster, AWAY, commands);
        // A write that meets the epoch in which the level rises gets a new timestamp.
        wait_latest_level(&cluster).await;
        // Without its receipt, the retry would add a sibling.
        printed(&format!("{PUT} --retried"));
        CASE.ids().for_each(|id| assert_answers(cluster.node(id), &answers, &archive));

        // The resolver would prefer the longer values that were deleted.
        printed("mks put erased new -k drafts; mks del overruled -k drafts; mks put overruled new -k drafts");
        for (key, value) in [("erased", "new"), ("overruled", "new"), ("rewritten", "short")] {
            assert_eq!(printed(&format!("mks get {key} -k drafts --r 3")), value, "{key}");
        }
        printed("mks set add trimmed blue -k tags; mks counter add renewed -k hits");
        assert_eq!(printed("mks set members trimmed -k tags --r 3"), "blue\ngreen");
        assert_eq!(printed("mks counter get renewed -k hits --r 3"), "3");
    }
}
