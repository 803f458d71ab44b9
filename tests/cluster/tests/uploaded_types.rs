//! Data types that users install: building, applying operations, upgrade and rollback, quarantine and release.

use crate::plugin_lifecycle::{ask, done, install, refusal, shown};
use crate::plugins::{build_as, folder};
use mks_tests_cluster::{Cluster, Output, mks, mks_repair, once_per_run, skipped};
use std::path::PathBuf;
use std::sync::OnceLock;

/// Versions of one data type, built from the plugin template.
#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Built {
    pub(crate) words: PathBuf,
    /// Version 0.2.0: its view separates the words with commas.
    listed: PathBuf,
    /// Version 0.3.0: prints each operation, and traps on `add boom`.
    pub(crate) fragile: PathBuf,
    /// Version 0.4.0: its merge concatenates the texts, which breaks a law.
    lawless: PathBuf,
    /// Version 0.5.0: writes and reads only a new state format.
    changed: PathBuf,
    /// Version 0.6.0: declares that it needs an order.
    pub(crate) ordered: PathBuf,
}

const PRINTS: &str = "_ if { mks_guest_sdk::debug::print(&String::from_utf8_lossy(op)); false } => unreachable!(),";
const READS: &str = "let mut words = BTreeSet::new();";
const WRITES: &str = "for word in &self.0 {";

/// Builds the plugins once for all tests. Returns `Err` if this machine lacks the tools.
pub(crate) fn built() -> Result<&'static Built, String> {
    static BUILT: OnceLock<Result<Built, String>> = OnceLock::new();
    BUILT.get_or_init(|| once_per_run("words", all)).as_ref().map_err(Clone::clone)
}

fn all() -> Result<Built, String> {
    let (folder, keep) = folder("words", "target");
    let place = folder.to_string_lossy();
    let made = mks(&["plugin", "new", "words", "--world", "datatype", "--directory", &place]);
    assert_eq!(made.status, 0, "{made:?}");
    keep();
    let source = std::fs::read_to_string(folder.join("src/lib.rs")).unwrap();
    let make = |version: &str, from: &str, to: &str| {
        assert!(source.contains(from), "{from}");
        build_as(&folder, &format!("{version}.wasm"), ("words", version), &source.replace(from, to))
    };
    let add = "(\"add\", word) if !word.is_empty() =>";
    let reads = "if reader.text()? != \"form 2\" { return Err(Malformed(\"this is not form 2\")); }";
    let changed = source.replace(READS, &format!("{reads}\n{READS}"));
    Ok(Built {
        words: make("0.1.0", add, add)?,
        listed: make("0.2.0", ".join(\" \")", ".join(\", \")")?,
        fragile: make("0.3.0", add, &format!("{PRINTS}\n(\"add\", \"boom\") => panic!(\"boom\"),\n            {add}"))?,
        lawless: make(
            "0.4.0",
            "self.0.extend(other.0);",
            "self.0 = BTreeSet::from([self.0.iter().chain(&other.0).cloned().collect()]);",
        )?,
        changed: build_as(
            &folder,
            "0.5.0.wasm",
            ("words", "0.5.0"),
            &changed.replace(WRITES, &format!("out.bytes(b\"form 2\");\n{WRITES}")),
        )?,
        ordered: {
            std::fs::write(folder.join("mks-plugin.toml"), "linearizable = true").unwrap();
            make("0.6.0", add, add)?
        },
    })
}

fn apply(cluster: &Cluster, id: u64, operation: &str) -> Output {
    let words: Vec<&str> = operation.split(' ').collect();
    ask(cluster, id, &[&["apply", "k"], &words[..], &["--keyspace", "notes"]].concat())
}

fn view(cluster: &Cluster, id: u64) -> Output {
    ask(cluster, id, &["view", "k", "--keyspace", "notes"])
}

/// Asserts that the view through every node returns `answer`.
fn viewed(cluster: &Cluster, answer: &str) {
    for id in 1..=3 {
        assert_eq!(done(&view(cluster, id))["answer"], answer, "through node {id}");
    }
}

/// Waits until all nodes use `data_type` for the keyspace "notes".
async fn typed_by(cluster: &Cluster, data_type: &str) {
    for id in 1..=3 {
        let knows = async |cluster: &Cluster| {
            let all = done(&ask(cluster, id, &["keyspace", "list"]));
            all.as_array().unwrap().iter().any(|known| known["name"] == "notes" && known["data_type"] == data_type)
        };
        cluster.eventually(&format!("node {id} has the type {data_type}"), knows).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_type_is_installed_used_upgraded_rolled_back_and_removed() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_data_type_is_installed_used_upgraded_rolled_back_and_removed", &reason),
    };
    let mut cluster = Cluster::of(3);
    let (reason, message) = refusal(&install(&cluster, 1, &built.lawless));
    assert!(reason == "LAWLESS" && message.contains("breaks a law"), "{reason}: {message}");
    let installed = done(&install(&cluster, 2, &built.words));
    assert!(installed["armed"].is_u64() && installed["role"] == "data type", "{installed}");
    let wrong = refusal(&ask(&cluster, 1, &["keyspace", "create", "notes", "--resolver", "words"]));
    assert_eq!(wrong.0, "UNKNOWN_RESOLVER", "{wrong:?}");
    done(&ask(&cluster, 1, &["keyspace", "create", "notes", "--datatype", "words"]));
    typed_by(&cluster, "words@0.1.0").await;
    std::thread::scope(|scope| {
        for (id, word) in [(1, "milk"), (2, "bread"), (3, "tea")] {
            let cluster = &cluster;
            scope.spawn(move || done(&apply(cluster, id, &format!("add {word}"))));
        }
    });
    viewed(&cluster, "bread milk tea");
    let here = shown(&cluster, 1, "words@0.1.0").unwrap();
    assert!(here["here"]["calls"].as_u64().unwrap() > 0 && here["keyspaces"][0] == "notes", "{here}");

    done(&install(&cluster, 1, &built.listed));
    for (data_type, answer) in [("words@0.2.0", "bread, milk, tea"), ("words@0.1.0", "bread milk tea")] {
        done(&ask(&cluster, 3, &["keyspace", "alter", "notes", "--datatype", data_type]));
        typed_by(&cluster, data_type).await;
        viewed(&cluster, answer);
    }
    let other = refusal(&ask(&cluster, 1, &["keyspace", "alter", "notes", "--datatype", "or-set"]));
    assert_eq!(other.0, "INVALID", "{other:?}");
    assert_eq!(refusal(&ask(&cluster, 3, &["plugin", "remove", "words@0.1.0"])).0, "PLUGIN_USED");
    done(&ask(&cluster, 3, &["plugin", "remove", "words@0.2.0"]));

    // A node that lost its plugins gets them from the others, and serves again.
    cluster.node_mut(3).kill();
    std::fs::remove_dir_all(cluster.node(3).data_dir().join("plugins")).unwrap();
    cluster.node_mut(3).start();
    cluster.wait_ready();
    let back = async |cluster: &Cluster| {
        let left = cluster.node(3).data_dir().join("plugins/components").read_dir().map_or(0, Iterator::count);
        left == 1 && shown(cluster, 3, "words@0.1.0").is_some_and(|shown| shown["here"]["ready"] == true)
    };
    cluster.eventually("node 3 has fetched the remaining plugin", back).await;
    done(&apply(&cluster, 3, "add late"));
    viewed(&cluster, "bread late milk tea");
    let compared = mks_repair(cluster.node(1));
    assert_eq!(compared["plugin_drift"], 0, "{compared}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trapping_data_type_is_quarantined_and_a_rollback_keeps_its_states() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("a_trapping_data_type_is_quarantined_and_a_rollback_keeps_its_states", &reason),
    };
    let cluster = Cluster::of(3);
    for component in [&built.words, &built.fragile] {
        done(&install(&cluster, 1, component));
    }
    done(&ask(&cluster, 1, &["keyspace", "create", "notes", "--datatype", "words@0.3.0"]));
    typed_by(&cluster, "words@0.3.0").await;
    for (id, word) in [(1, "milk"), (2, "tea")] {
        done(&apply(&cluster, id, &format!("add {word}")));
    }
    let booms = |name: &str| {
        let failed = refusal(&ask(&cluster, 1, &["apply", name, "add", "boom", "--keyspace", "notes"]));
        assert!(["DATA_TYPE_FAILED", "QUARANTINED"].contains(&&*failed.0), "{failed:?}");
    };
    // Each command has a connection of its own, and some owner coordinates five of these keys.
    for name in (0..15).map(|number| format!("large {number}")) {
        done(&ask(&cluster, 1, &["apply", &name, "add", &"x".repeat(5_000), "--keyspace", "notes"]));
        booms(&name);
    }
    (0..10).for_each(|_| booms("k"));
    assert!(shown(&cluster, 1, "words@0.3.0").unwrap()["quarantine"].is_null(), "only one key had a small input");
    // Each owner counts failures separately, and these keys have different first owners.
    (0..15).for_each(|number| booms(&format!("boom {number}")));
    for id in 1..=3 {
        let quarantined = async |cluster: &Cluster| {
            let output = view(cluster, id);
            output.status == 1 && refusal(&output).0 == "QUARANTINED"
        };
        cluster.eventually("the node rejects views during the quarantine", quarantined).await;
        let (reason, message) = refusal(&apply(&cluster, id, "add bread"));
        let way_out = "mks plugin alter words@0.3.0 --release";
        assert!(reason == "QUARANTINED" && message.contains(way_out), "{reason}: {message}");
        let warnings = cluster.node(id).client().status().await.unwrap().warnings.join("\n");
        assert!(warnings.contains("operations and queries fail") && warnings.contains("notes"), "{warnings}");
    }
    done(&ask(&cluster, 2, &["keyspace", "alter", "notes", "--datatype", "words@0.1.0"]));
    typed_by(&cluster, "words@0.1.0").await;
    viewed(&cluster, "milk tea");
    done(&apply(&cluster, 1, "add boom"));
    viewed(&cluster, "boom milk tea");

    done(&ask(&cluster, 3, &["plugin", "alter", "words@0.3.0", "--release"]));
    done(&ask(&cluster, 3, &["keyspace", "alter", "notes", "--datatype", "words@0.3.0"]));
    typed_by(&cluster, "words@0.3.0").await;
    let asks = async |cluster: &Cluster| apply(cluster, 1, "add bread").status == 0;
    cluster.eventually("the released plugin is called again", asks).await;
    viewed(&cluster, "boom bread milk tea");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_incompatible_version_is_refused_and_a_shadow_compares_views() {
    let built = match built() {
        Ok(built) => built,
        Err(reason) => return skipped("an_incompatible_version_is_refused_and_a_shadow_compares_views", &reason),
    };
    let cluster = Cluster::of(3);
    for component in [&built.words, &built.listed, &built.changed] {
        done(&install(&cluster, 1, component));
    }
    done(&ask(&cluster, 1, &["keyspace", "create", "notes", "--datatype", "words@0.1.0"]));
    typed_by(&cluster, "words@0.1.0").await;
    let ensure = |name| ask(&cluster, 1, &["keyspace", "create", "notes", "--if-not-exists", "--datatype", name]);
    done(&ensure("words"));
    assert_eq!(refusal(&ensure("words@0.2.0")).0, "EXISTS");
    let alter = || ask(&cluster, 2, &["keyspace", "alter", "notes", "--datatype", "words@0.5.0"]);
    done(&apply(&cluster, 1, "add milk"));
    let (reason, message) = refusal(&alter());
    assert_eq!(reason, "UNREADABLE_VALUES", "{message}");
    assert!(message.contains("key \"k\"") && message.contains("this is not form 2"), "{message}");
    viewed(&cluster, "milk");

    done(&ask(&cluster, 1, &["plugin", "shadow", "words@0.2.0", "--keyspace", "notes"]));
    let differs = async |cluster: &Cluster| {
        for (id, word) in [(1, "bread"), (2, "tea")] {
            done(&apply(cluster, id, &format!("add {word}")));
        }
        viewed(cluster, "bread milk tea");
        let shadow = shown(cluster, 1, "words@0.2.0").unwrap()["shadows"][0].clone();
        let sample = &shadow["samples"][0];
        shadow["differs"].as_u64() > Some(0) && sample["shadow_value"]["head"] == "bread, milk, tea"
    };
    cluster.eventually("the answers of both versions are compared", differs).await;
}
