//! Backward compatibility of what scripts and dashboards read: the fields of `mks --json`, and the series of
//! `/metrics`.
//!
//! `tests/released/RELEASE/answers.txt` lists those of a release, one per line. Each must still exist, with a value of
//! the same type. Both binaries run on the archive `cluster-fjall`, so they have the same data.

use super::archive::{archives, start_unpacked, unpacked};
use super::{ANSWERS, Case, answers, assert_delivered};
use crate::security::succeeds;
use mks_tests_cluster::{Cluster, WAIT_MAX, mks_at};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The environment variable with the output directory of [`write_the_shapes`].
const OUT: &str = "MKS_ANSWERS_OUT";
const FILE: &str = "answers.txt";

/// The commands whose output is compared, in the order in which they run.
const COMMANDS: [&str; 34] = [
    "status",
    "ring",
    "ring plain",
    "node list",
    "moves",
    "epoch",
    "keyspace list",
    "keyspace create more --resolver keep-siblings",
    "keyspace alter more --ttl 1d",
    "plugin list",
    "repair",
    "scrub",
    "put shape value --keyspace more",
    "get shape --keyspace more",
    "get plain",
    "del plain",
    "get plain",
    "apply page add --keyspace hits",
    "view page --keyspace hits",
    "counter get page --keyspace hits",
    "set members post --keyspace tags",
    "keyspace create strong --linearizable",
    "put shape value --if-absent --keyspace strong",
    "put shape other --if-absent --keyspace strong",
    "get shape --keyspace strong",
    "del shape --if-present --keyspace strong",
    "storage compact",
    "keyspace show more",
    "touch lasting --ttl 1d",
    "counter add page --get --keyspace hits",
    "region list",
    "counter add window --ttl 1d --keep-ttl --keyspace hits",
    "keyspace alter letters --deletes erase",
    "del letter --keyspace letters",
];
/// The commands that can be repeated, and whose output depends on the progress of background work.
const REPORTS: [&str; 7] = ["status", "node list", "epoch", "keyspace list", "plugin list", "repair", "scrub"];

/// Types that were seen at each path.
type Shapes = BTreeMap<String, BTreeSet<&'static str>>;

fn add(path: &str, value: &Value, shapes: &mut Shapes) {
    let kind = match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            items.iter().for_each(|item| add(&format!("{path}[]"), item, shapes));
            "array"
        }
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| add(&format!("{path}.{name}"), value, shapes));
            "object"
        }
    };
    shapes.entry(path.to_owned()).or_default().insert(kind);
}

/// Adds the JSON fields of the commands, and the metric series of a running cluster.
fn collect<'a>(cluster: &Cluster, commands: impl IntoIterator<Item = &'a str>, shapes: &mut Shapes) {
    for command in commands {
        // Up to 0.4.0, `--get` also worked in the archives' keyspace of counters, which is not linearizable.
        let line = command.replace("--get --keyspace hits", "--get --keyspace serials");
        if line != command {
            succeeds(cluster, "mks keyspace create serials --datatype pn-counter --linearizable");
        }
        let words: Vec<&str> = ["--json"].into_iter().chain(line.split(' ')).collect();
        let output = mks_at(&cluster.node(1).client_address().to_string(), &words);
        let text = if output.stdout.is_empty() { output.stderr.clone() } else { output.text() };
        let json = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{command}: {error}: {output:?}"));
        add(&format!("mks {command}, exit code {}:", output.status), &json, shapes);
    }
    for line in cluster.node(1).metrics().lines().filter(|line| !line.starts_with('#')) {
        let series = line.split([' ', '{']).next().unwrap_or_default();
        let labels = line.split("=\"").filter_map(|part| part.rsplit([',', '{']).next()).collect::<Vec<_>>();
        // The last part follows the last label's `=`, so it is not a label name.
        let labels = labels[..labels.len().saturating_sub(1)].join(",");
        shapes.entry(format!("metric {series}{{{labels}}}")).or_default().insert("number");
    }
}

async fn opened(archive: &Path) -> Cluster {
    let case = Case::named("cluster-fjall");
    let mut cluster = unpacked(case, archive);
    start_unpacked(&mut cluster, &[]);
    assert_delivered(&cluster, case, answers::read(&cluster.path(ANSWERS)).0).await;
    cluster
}

/// The lines of a release's file that `shapes` lacks.
fn lost<'a>(released: &'a str, shapes: &Shapes) -> Vec<&'a str> {
    let is_kept = |line: &&str| {
        let (path, kind) = line.rsplit_once(" = ").expect("a path and its type");
        // A field that is null in this run may have a value in another run.
        shapes.get(path).is_some_and(|kinds| kinds.contains(kind) || kinds.contains("null"))
    };
    released.lines().filter(|line| !line.starts_with('#') && !is_kept(line)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn scripts_and_dashboards_of_a_release_find_every_field() {
    let mut archives = archives(Case::named("cluster-fjall"));
    // Only the last release keeps its answers.
    archives.retain(|archive| archive.ancestors().nth(2).unwrap().join(FILE).is_file());
    assert!(!archives.is_empty(), "no release left its answers");
    for archive in archives {
        let release = archive.ancestors().nth(2).unwrap();
        let released = fs::read_to_string(release.join(FILE)).unwrap();
        assert!(released.lines().count() > 300, "the release left nothing to compare with");
        let (cluster, mut shapes) = (opened(&archive).await, Shapes::new());
        let is_released = |command: &&str| released.contains(&format!("\nmks {command}, exit code"));
        collect(&cluster, COMMANDS.into_iter().filter(is_released), &mut shapes);
        let begun = Instant::now();
        while !lost(&released, &shapes).is_empty() && begun.elapsed() < WAIT_MAX {
            tokio::time::sleep(Duration::from_millis(300)).await;
            collect(&cluster, REPORTS, &mut shapes);
        }
        let lost = lost(&released, &shapes).join("\n");
        assert!(lost.is_empty(), "fields of {} are missing or have another type:\n{lost}", release.display());
    }
}

async fn shapes_of(archive: &Path) -> Shapes {
    let mut shapes = Shapes::new();
    collect(&opened(archive).await, COMMANDS, &mut shapes);
    shapes
}

/// `./dev keep-release` runs this test with the binary of the release, after it has created the archives.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes a file for a release"]
async fn write_the_shapes() {
    let release = PathBuf::from(std::env::var_os(OUT).expect("MKS_ANSWERS_OUT names the directory of the release"));
    let archive = release.join("data/cluster-fjall.tar.xz");
    let first = shapes_of(&archive).await;
    // Only fields that appear in both runs are guaranteed.
    let second = shapes_of(&archive).await;
    let mut text = String::from("# Written by `./dev keep-release`. See tests/cluster/tests/released/shapes.rs.\n");
    for (path, kinds) in &first {
        let both = second.get(path).into_iter().flat_map(|again| kinds.intersection(again));
        both.filter(|kind| **kind != "null").for_each(|kind| text += &format!("{path} = {kind}\n"));
    }
    fs::write(release.join(FILE), text).unwrap();
}
