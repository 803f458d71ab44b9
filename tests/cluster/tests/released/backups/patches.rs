//! Backups with patches (repository format 2) of a release are restored, and take further patches.
//!
//! The archive `single-patches` has a node and the repository `backups/plain`. All records have one key and different
//! sort keys, so they are one run. The backup `day-N` has N patches of that run.

use super::{PLAIN, TO_PLAIN};
use crate::released::archive::{archives, close, start_unpacked, unpacked};
use crate::released::make::start;
use crate::released::{CASES, Case, PLAIN_FJALL};
use crate::security::succeeds;
use mks_tests_cluster::Cluster;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;

const CASE: Case = Case { name: "single-patches", place: 11, engine: PLAIN_FJALL, config: "", ..CASES[3] };
/// The day of the release's last backup.
const LAST_DAY: usize = 2;

/// The value of each sort key at the end of a day.
fn values(day: usize) -> BTreeMap<String, String> {
    // Only a run of 8 KiB or more gets patches.
    let mut values: BTreeMap<_, _> = (0..12).map(|sort| (sort.to_string(), format!("{sort:01000}"))).collect();
    for day in 1..=day {
        values.remove(&day.to_string());
        values.extend(["0".to_owned(), format!("new-{day}")].map(|sort| (sort, format!("day-{day}"))));
    }
    values
}

/// The uncompressed size of each object in the repository, by its path.
pub(super) fn objects(cluster: &Cluster) -> BTreeMap<String, u32> {
    let size = |path: &str| u32::from_le_bytes(*fs::read(cluster.path(path)).unwrap().first_chunk().unwrap());
    let paths = succeeds(cluster, "find backups/plain/objects -type f");
    paths.lines().map(|path| (path.to_owned(), size(path))).collect()
}

/// Replaces, adds and deletes a value. Asserts that the next backup stores only a patch and the changes of the index.
fn assert_patches(cluster: &Cluster, day: usize) {
    let before = objects(cluster);
    let commands = format!(
        "for sort in 0 new-{day}; do mks put diary day-{day} --sort $sort; done
        mks del diary --sort {day}
        mks backup create day-{day} {TO_PLAIN}"
    );
    succeeds(cluster, &commands);
    let mut added = objects(cluster);
    added.retain(|path, _| !before.contains_key(path));
    assert!(added.len() == 2 && added.values().all(|bytes| *bytes < 1_000), "day {day} has no patch: {added:?}");
}

/// The value of each sort key in the output of `mks export OPTIONS`.
pub(super) fn exported(cluster: &Cluster, options: &str) -> BTreeMap<String, String> {
    let lines = succeeds(cluster, &format!("mks export {options} 2>stderr || {{ cat stderr; false; }}"));
    let pair = |line: Value| ["sort", "value"].map(|field| line[field].as_str().unwrap().to_owned()).into();
    lines.lines().map(|line| pair(serde_json::from_str(line).unwrap())).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_node_and_keep_its_backups_with_patches() {
    let mut cluster = start(&CASE).await;
    for (sort, value) in values(0) {
        succeeds(&cluster, &format!("mks put diary {value} --sort {sort}"));
    }
    succeeds(&cluster, &format!("mkdir backups; mks backup create day-0 {TO_PLAIN}"));
    (1..=LAST_DAY).for_each(|day| assert_patches(&cluster, day));
    close(&mut cluster, &CASE, "backups");
}

#[test]
fn patched_backups_of_a_release_are_restored_and_take_further_patches() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&CASE, &archive);
        start_unpacked(&mut cluster, &[]);
        assert_patches(&cluster, LAST_DAY + 1);
        succeeds(&cluster, &format!("mks restore day-{LAST_DAY} {PLAIN} --keyspace default --as restored"));
        assert_eq!(exported(&cluster, "--keyspace restored"), values(LAST_DAY));
        // Each backup still needs the objects of the deleted ones.
        for day in 0..=LAST_DAY + 1 {
            assert_eq!(exported(&cluster, &format!("{PLAIN} --backup day-{day}")), values(day), "day {day}");
            succeeds(&cluster, &format!("mks backup verify day-{day} --deep {PLAIN}"));
            succeeds(&cluster, &format!("mks backup delete day-{day} {PLAIN}"));
        }
    }
}
