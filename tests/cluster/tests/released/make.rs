//! Creates the archives that [`super`] opens, with the binary of a release. `./dev keep-release` runs this module.

use super::answers::{self, Answer, answer_of};
use super::{ANSWERS, CASES, Case, DIRECTORY};
use crate::plugins::build;
use mks_tests_cluster::{Cluster, NodeSetup, mks, mks_at, mks_slow, run};
use std::fs;
use std::path::{Path, PathBuf};

/// The environment variable with the output directory.
const OUT: &str = "MKS_DATA_OUT";
/// A small memory budget for the engine, which keeps the files small.
const SMALL: &str = "memory_bytes = 16_777_216\n";

/// The commands that run while all nodes are up, one per line. `_` stands for a space and `LONG` for a file. `COPIES`
/// is a replication factor below that of the keyspace "default", or 1 on a single node.
pub(super) const FIRST: &str = "
keyspace create pairs --n COPIES
keyspace create seats --resolver first-write-wins
keyspace create letters --resolver longest
keyspace create carts --resolver keep-siblings
keyspace create baskets --resolver cart-merge
keyspace create docs --resolver biggest@0.1.0
keyspace create hits --datatype pn-counter
keyspace create views --datatype g-counter
keyspace create tags --datatype or-set
keyspace create users --datatype lww-map
keyspace create peaks --datatype max
keyspace create guests --datatype hyperloglog
put plain first
put plain second
put empty --file /dev/null
put long --file LONG
put sorted one --sort a
put sorted two --sort b
put lasting value --ttl 20000d
put brief value --ttl 1ms
put gone value
put lost value
del lost
put pair value --keyspace pairs
put 4A alice --keyspace seats
put 4A bob --keyspace seats
put letter a_longer_one --keyspace letters
put letter short --keyspace letters
put cart milk --keyspace carts
put cart eggs --keyspace carts
put basket 1_bread --keyspace baskets
put basket 2_milk --keyspace baskets
put doc a_longer_one --keyspace docs
put doc short --keyspace docs
counter add page 7 --keyspace hits
counter add page -2 --keyspace hits
apply page add_3 --keyspace views
set add post red green --keyspace tags
apply ann set_mail_a@example.org --keyspace users
apply high offer_12 --keyspace peaks
apply today add_ann --keyspace guests
";
/// The commands that run after one node has stopped.
pub(super) const LAST: &str = "
put missed value
put plain third
del gone
put cart bread --keyspace carts
put basket 1_cheese --keyspace baskets
counter add page 5 --keyspace hits
set rm post green --keyspace tags
";
/// The queries whose output is recorded at the end.
const ASKED: &str = "
get plain
get empty
get long
get sorted --sort a
get sorted --sort b
get sorted
get lasting
get brief
get gone
get lost
get missed
get pair --keyspace pairs
get 4A --keyspace seats
get letter --keyspace letters
get cart --keyspace carts
get basket --keyspace baskets
get doc --keyspace docs
view page --keyspace hits
view page --keyspace views
view post --keyspace tags
view ann --keyspace users
view high --keyspace peaks
view today --keyspace guests
keyspace list
plugin list
";

pub(super) fn commands(text: &str, case: &Case, long: &Path) -> Vec<Vec<String>> {
    let word = |word: &str| match word {
        "LONG" => long.to_string_lossy().into_owned(),
        "COPIES" => if case.nodes > 1 { "2" } else { "1" }.to_owned(),
        word => word.replace('_', " "),
    };
    text.lines().filter(|line| !line.is_empty()).map(|line| line.split(' ').map(word).collect()).collect()
}

/// The adapters of a node, as TOML. The nodes of a cluster have none, `compress` and `encrypt`; a single node has both
/// adapters.
fn adapters(case: &Case, id: u64, key: &Path) -> String {
    let encrypt = format!("{{ name = \"encrypt\", secrets = {{ key = {key:?} }} }}");
    let engine = case.engine;
    match (case.nodes, id) {
        (1, _) => format!("[\"compress\", {encrypt}, {engine:?}]"),
        (_, 1) => engine.to_owned(),
        (_, 2) => format!("[\"compress\", {engine:?}]"),
        _ => format!("[{encrypt}, {engine:?}]"),
    }
}

pub(super) fn start(case: &Case) -> Cluster {
    let mut cluster = Cluster::at(case.place);
    let key = cluster.path("storage.key");
    assert_eq!(mks(&["keygen", &key.to_string_lossy()]).status, 0);
    for id in case.ids() {
        let setup = if id == 1 { NodeSetup::founder(case.nodes as u32) } else { NodeSetup::joiner(&[1]) };
        let node = cluster.add(id, &setup.with_adapter(&adapters(case, id, &key)).with(SMALL));
        // Few partitions keep the digest table small.
        node.set_arguments(&["--set", "cluster.partition_bits=3"]);
        node.start();
    }
    cluster.wait_ready();
    cluster
}

/// The queries to run on every node after [`FIRST`] and [`LAST`].
pub(super) fn asked(case: &Case, long: &Path) -> Vec<Vec<String>> {
    commands(ASKED, case, long)
}

/// Runs the commands, and asserts that each succeeds.
pub(super) fn perform(addresses: &str, commands: &[Vec<String>]) {
    for command in commands {
        let output = mks_at(addresses, &command.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(output.status, 0, "{command:?}: {output:?}");
    }
}

/// Waits until the nodes `ids` return the same answers to the queries, and returns those answers.
pub(super) async fn agreed(cluster: &Cluster, ids: &[u64], asked: &[Vec<String>]) -> Vec<Answer> {
    let mut answers = Vec::new();
    cluster
        .eventually("all nodes return the same answers", async |cluster| {
            answers = asked.iter().map(|command| answer_of(cluster.node(ids[0]), command)).collect();
            ids.iter()
                .all(|id| answers.iter().all(|answer| answer.is_same(&answer_of(cluster.node(*id), &answer.command))))
        })
        .await;
    answers
}

async fn hints(cluster: &Cluster, ids: &[u64]) -> u64 {
    let mut hints = 0;
    for id in ids {
        hints += cluster.node(*id).client().members().await.unwrap().iter().map(|member| member.hints).sum::<u64>();
    }
    hints
}

async fn make(case: &Case, plugin: &str, out: &Path) {
    let mut cluster = start(case);
    let long = cluster.path("long");
    let lines: String = (0..800).map(|i| format!("line {i} of a value that compresses well\n")).collect();
    fs::write(&long, [lines.as_bytes(), &(0..=255).collect::<Vec<u8>>()].concat()).unwrap();
    let installed = mks_slow(&["--addr", &cluster.addresses(), "plugin", "install", plugin, "--wait", "120s"]);
    assert_eq!(installed.status, 0, "{installed:?}");
    let asked = asked(case, &long);
    perform(&cluster.addresses(), &commands(FIRST, case, &long));
    agreed(&cluster, &case.ids().collect::<Vec<_>>(), &asked).await;

    if let Some(away) = case.away {
        assert!(cluster.node_mut(away).terminate().success());
    }
    let up: Vec<u64> = case.ids().filter(|id| Some(*id) != case.away).collect();
    let addresses: Vec<String> = up.iter().map(|id| cluster.node(*id).client_address().to_string()).collect();
    perform(&addresses.join(","), &commands(LAST, case, &long));
    let answers = agreed(&cluster, &up, &asked).await;
    if case.away.is_some() {
        let writes = LAST.trim().lines().count() as u64;
        cluster.eventually("a hint waits for each write", async |cluster| hints(cluster, &up).await >= writes).await;
    }
    let hints = hints(&cluster, &up).await;
    for id in up {
        assert!(cluster.node_mut(id).terminate().success());
    }
    answers::write(&cluster.path(ANSWERS), hints, &answers);
    pack(&mut cluster, ANSWERS, &out.join(case.name).with_extension("tar.xz"));
}

/// Packs the keys, the configs and data of stopped nodes, and the file or folder `more`.
pub(super) fn pack(cluster: &mut Cluster, more: &str, archive: &Path) {
    let directory = cluster.path("").to_string_lossy().trim_end_matches('/').to_owned();
    let mut files = ["cluster.key", "storage.key", more].map(str::to_owned).to_vec();
    for node in cluster.nodes() {
        let config = fs::read_to_string(node.config_path()).unwrap();
        node.configure(&config.replace(&directory, DIRECTORY));
        files.extend(["mks.toml", "data"].map(|name| format!("node-{}/{name}", node.id())));
    }
    let archive = archive.to_string_lossy();
    // Leave out the native code: it is only a cache, and larger than everything else.
    let how = [
        "--create",
        "--exclude=plugins/native",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
        "--directory",
        &directory,
    ];
    let files: Vec<&str> = files.iter().map(String::as_str).collect();
    let packed = run("tar", &[&how[..], &["--use-compress-program=xz -9e", "--file", &archive], &files].concat(), b"");
    assert_eq!(packed.status, 0, "{packed:?}");
}

pub(super) fn out_directory() -> PathBuf {
    let out = PathBuf::from(std::env::var_os(OUT).expect("MKS_DATA_OUT names a directory"));
    fs::create_dir_all(&out).unwrap();
    out
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_the_data_directories_of_a_release() {
    let out = out_directory();
    let directory = tempfile::tempdir().unwrap();
    let place = directory.path().join("biggest").to_string_lossy().into_owned();
    // A plugin in C is small and builds quickly.
    assert_eq!(mks(&["plugin", "new", "biggest", "--lang", "c", "--directory", &place]).status, 0);
    let built = build(&place).unwrap_or_else(|reason| panic!("no plugin can be built here: {reason}"));
    for case in &CASES {
        make(case, built["file"].as_str().unwrap(), &out).await;
    }
}
