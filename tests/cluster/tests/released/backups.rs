//! Backups of a release are restored with all their data, and its schedule goes on.
//!
//! The archive `single-backups` has a node with a schedule, and the folder `backups`:
//!
//! - `encrypted` is the repository of the schedule. It has the backup `first`, and a later, incremental one.
//! - `plain` is a repository without encryption.
//! - `answers.json` has what the release has printed. That includes all its keys at the time of each backup.

mod patches;
mod segments;

use super::answers::assert_kept;
use super::archive::{archives, close, extract, now_ms, start_unpacked, unpacked};
use super::make::{LAST, commands, fill, perform, start};
use super::{CASES, Case};
use crate::security::succeeds;
use mks_tests_cluster::{Cluster, mks_slow};
use serde_json::{Value, json};
use std::fs;

const TARGET: &str = r#"
[backup.targets.nightly]
url = "@DIRECTORY@/backups/encrypted"
key_file = "@DIRECTORY@/backups/backup.key"
"#;
const CASE: Case = Case { name: "single-backups", place: 10, config: TARGET, ..CASES[3] };
const ANSWERS: &str = "backups/answers.json";
const ENCRYPTED: &str = "--from backups/encrypted --key-file backups/backup.key";
pub(super) const PLAIN: &str = "--from backups/plain --plain";
const TO_ENCRYPTED: &str = "--to backups/encrypted --key-file backups/backup.key";
pub(super) const TO_PLAIN: &str = "--to backups/plain --plain";

const USERS: &str = "
root() { mks --cluster-key cluster.key \"$@\"; }
root role grant reader read:default
echo 'a long password' | root user add report --role reader --password
";
const LIST_USERS: &str = "--cluster-key cluster.key user list";

/// Runs `mks --json ARGUMENTS`, and parses its output.
#[track_caller]
fn answer(cluster: &Cluster, arguments: &str) -> Value {
    let printed = succeeds(cluster, &format!("mks --json {arguments} 2>stderr || {{ cat stderr; false; }}"));
    serde_json::from_str(&printed).unwrap_or_else(|error| panic!("{arguments}: {error}: {printed}"))
}

/// The sorted lines of `mks export OPTIONS` for each of the `keyspaces`.
fn exports(cluster: &Cluster, keyspaces: &[String], options: &str) -> Value {
    let export = |name: &String| {
        let command = format!("mks export --values -k {name} {options} >export 2>stderr || {{ cat stderr; false; }}");
        let lines = succeeds(cluster, &format!("{command}; LC_ALL=C sort export"));
        (name.clone(), lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()).collect::<Value>())
    };
    keyspaces.iter().map(export).collect()
}

/// Asserts that `mks export OPTIONS` has exactly the keys that the release has `exported`, with the same values.
fn assert_exports(cluster: &Cluster, exported: &Value, options: &str) {
    let keyspaces: Vec<String> = exported.as_object().unwrap().keys().cloned().collect();
    assert!(exported["default"].as_array().unwrap().len() > 5, "the release left nothing to compare with");
    assert_kept(exported, &exports(cluster, &keyspaces, options), &format!("mks export {options}"));
}

fn names(list: &Value) -> Vec<String> {
    list.as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap().to_owned()).collect()
}

fn released_answers(cluster: &Cluster) -> Value {
    serde_json::from_slice(&fs::read(cluster.path(ANSWERS)).unwrap()).unwrap()
}

/// Waits until the schedule has completed another backup than `earlier`, and has deleted that one.
async fn wait_scheduled(cluster: &Cluster, earlier: &Value) {
    let is_done = async |cluster: &Cluster| {
        let last = &answer(cluster, "backup schedule")[0]["last"]["name"];
        // A running backup or deletion has further files beside the header of the repository.
        let count_others = "find backups/encrypted -type f | grep -c -v -e /objects/ -e /backups/ -e .id$";
        let kept = succeeds(cluster, "ls backups/encrypted/backups");
        last != earlier && kept.lines().count() == 2 && succeeds(cluster, count_others) == "1"
    };
    cluster.eventually("the schedule has taken a backup", is_done).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_node_with_a_schedule_and_keep_its_backups() {
    let mut cluster = start(&CASE).await;
    fill(&cluster, &CASE);
    succeeds(&cluster, &format!("mkdir backups; mks keygen backups/backup.key{USERS}"));
    let keyspaces = names(&answer(&cluster, "keyspace list"));
    let first = exports(&cluster, &keyspaces, "");
    succeeds(&cluster, &format!("mks --cluster-key cluster.key backup create first {TO_ENCRYPTED}"));

    perform(&cluster.addresses(), &commands(LAST, &CASE, &cluster.path("long")));
    succeeds(&cluster, &format!("mks backup create {TO_PLAIN} --keyspace default --keyspace names"));
    succeeds(&cluster, "mks backup schedule nightly --every 1d --at 02:30 --keep 1");
    wait_scheduled(&cluster, &Value::Null).await;
    let answers = json!({
        "first": first,
        "latest": exports(&cluster, &keyspaces, ""),
        "plain": exports(&cluster, &["default".into(), "names".into()], ""),
        "users": answer(&cluster, LIST_USERS),
        "backups": answer(&cluster, &format!("backup list {ENCRYPTED}")),
        "schedules": answer(&cluster, "backup schedule"),
    });
    assert_ne!(answers["first"], answers["latest"]);
    fs::write(cluster.path(ANSWERS), answers.to_string()).unwrap();
    close(&mut cluster, &CASE, "backups");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backups_of_a_release_are_restored_with_all_their_data() {
    for archive in archives(&CASE) {
        let cluster = Cluster::of(1);
        extract(&cluster, &archive, &["backups"]);
        let released = released_answers(&cluster);
        assert_kept(&released["backups"], &answer(&cluster, &format!("backup list {ENCRYPTED}")), "mks backup list");
        assert_exports(&cluster, &released["first"], &format!("{ENCRYPTED} --backup first"));
        assert_exports(&cluster, &released["plain"], PLAIN);

        let [from, key, cluster_key] = ["backups/encrypted", "backups/backup.key", "cluster.key"]
            .map(|name| cluster.path(name).to_string_lossy().into_owned());
        let (address, restore) = (cluster.addresses(), ["restore", "latest", "--users", "--from", &from]);
        // A restore waits until the node has compiled the plugin of the backup.
        let options = ["--key-file", &key, "--cluster-key", &cluster_key, "--addr", &address];
        let restored = mks_slow(&[&restore[..], &options].concat());
        assert_eq!(restored.status, 0, "{restored:?}");
        assert_exports(&cluster, &released["latest"], "");
        assert_kept(&released["users"], &answer(&cluster, LIST_USERS), "mks user list");
        // The keyspaces have their plugins and their kind again.
        succeeds(&cluster, "mks put doc tiny --keyspace docs; mks put ada third --if-present --keyspace names");
        assert_eq!(succeeds(&cluster, "mks get doc --keyspace docs 2>/dev/null"), "a longer one");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_schedule_of_a_release_goes_on_in_its_repository() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&CASE, &archive);
        let mut released = released_answers(&cluster)["schedules"][0].take();
        let next_ms = released["next_ms"].as_u64().unwrap();
        released.as_object_mut().unwrap().retain(|name, _| name != "next_ms" && name != "failure");
        // Without its target, the schedule can't replace its last backup before the test has seen it.
        let config = fs::read_to_string(cluster.node(1).config_path()).unwrap();
        cluster.node_mut(1).configure(&config.replace("targets.nightly", "targets.other"));
        start_unpacked(&mut cluster, &[]);
        assert_kept(&released, &answer(&cluster, "backup schedule")[0], "mks backup schedule");
        succeeds(&cluster, "mks put upgraded value");

        assert!(cluster.node_mut(1).terminate().success());
        cluster.node_mut(1).configure(&config);
        start_unpacked(&mut cluster, &[]);
        // Schedules follow the machine's clock. On the day of the release, no backup is due yet.
        if now_ms() < next_ms.into() {
            succeeds(&cluster, "mks backup schedule nightly --every 1d --at $(date --utc +%H:%M) --keep 1");
        }
        wait_scheduled(&cluster, &released["last"]["name"]).await;
        succeeds(&cluster, "mks backup schedule nightly --off");
        let exported = succeeds(&cluster, &format!("mks export {ENCRYPTED} --key upgraded"));
        assert!(exported.contains(r#""value":"value""#), "{exported}");
        // Both backups share objects with the one that the schedule has deleted.
        succeeds(&cluster, &format!("for name in first latest; do mks backup verify $name --deep {ENCRYPTED}; done"));
    }
}
