//! Backups with sections (repository format 3) of a release are restored, and one that it has begun is finished.
//!
//! The archive `single-segments` has a node and the repository `backups/plain`. All records have one key, whose bucket
//! is so large that it gets sections. The backup `second` has a patch of a section, and `halves` lacks one segment.

use super::patches::{exported, objects};
use super::{PLAIN, TO_PLAIN};
use crate::released::archive::{archives, close, start_unpacked, unpacked};
use crate::released::make::start;
use crate::released::{CASES, Case, PLAIN_FJALL};
use crate::security::{installs, succeeds};
use mks_client::v1::Key;
use mks_client::{key, put_request};
use mks_tests_cluster::Cluster;
use std::collections::BTreeMap;
use std::fs;

const CASE: Case = Case { name: "single-segments", place: 17, engine: PLAIN_FJALL, config: "", ..CASES[3] };
/// Together the values exceed the 16 MiB from which a bucket gets sections. They compress to almost nothing.
const VALUES: usize = 120;
const VALUE_BYTES: usize = 150_000;

/// The value of each sort key, after the `changed` ones were replaced.
fn values(changed: &[usize]) -> BTreeMap<String, String> {
    let value = |sort| if changed.contains(&sort) { "changed".to_owned() } else { "0".repeat(VALUE_BYTES) };
    (0..VALUES).map(|sort| (sort.to_string(), format!("{}-{sort}", value(sort)))).collect()
}

/// The format of a manifest or a checkpoint. It is the first literal of the LZ4 block, which follows the length.
fn format_of(cluster: &Cluster, path: &str) -> u8 {
    let file = fs::read(cluster.path(path)).unwrap();
    let (token, rest) = file[4..].split_first().unwrap();
    let count_bytes = if token >> 4 == 15 { rest.iter().take_while(|byte| **byte == 255).count() + 1 } else { 0 };
    rest[count_bytes]
}

/// Replaces one value. Asserts that the next backup stores no section again.
fn assert_patches(cluster: &Cluster, sort: usize, name: &str) {
    let before = objects(cluster);
    installs(cluster, &format!("mks put diary changed-{sort} --sort {sort}; mks backup create {name} {TO_PLAIN}"));
    let mut added = objects(cluster);
    added.retain(|path, _| !before.contains_key(path));
    assert!(!added.is_empty() && added.values().all(|bytes| *bytes < 10_000), "{name} has no patch: {added:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_node_and_keep_its_backups_with_sections_and_segments() {
    let mut cluster = start(&CASE).await;
    let client = cluster.node(1).client();
    for (sort, value) in values(&[]) {
        client.put(put_request(Key { sort_key: sort.into(), ..key("", "diary") }, value)).await.unwrap();
    }
    installs(&cluster, &format!("mkdir backups; mks backup create first {TO_PLAIN}"));
    assert_patches(&cluster, 7, "second");
    installs(&cluster, &format!("mks backup create halves {TO_PLAIN} --segment 1/2"));
    let files = succeeds(&cluster, "ls backups/plain/backups/{first,second} backups/plain/parts/halves.p*");
    files.lines().for_each(|path| assert_eq!(format_of(&cluster, path), 3, "{path}"));
    close(&mut cluster, &CASE, "backups");
}

#[test]
fn backups_with_sections_of_a_release_are_restored_and_its_segments_are_continued() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&CASE, &archive);
        start_unpacked(&mut cluster, &[]);
        installs(&cluster, &format!("mks backup create halves {TO_PLAIN} --segment 2/2"));
        assert_patches(&cluster, 99, "third");
        installs(&cluster, &format!("mks restore second {PLAIN} --keyspace default --as restored"));
        // A failed `assert_eq!` would print all values.
        assert!(exported(&cluster, "--keyspace restored") == values(&[7]));
        // Each backup still needs the objects of the deleted ones.
        for (name, changed) in [("first", &[][..]), ("second", &[7]), ("halves", &[7]), ("third", &[7, 99])] {
            assert!(exported(&cluster, &format!("{PLAIN} --backup {name}")) == values(changed), "{name}");
            installs(&cluster, &format!("mks backup verify {name} --deep {PLAIN}; mks backup delete {name} {PLAIN}"));
        }
    }
}
