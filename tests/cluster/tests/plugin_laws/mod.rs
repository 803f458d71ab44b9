//! The law check from an author's folder to a cluster: samples, meanings, warnings, and `mks plugin play`.

use crate::plugin_lifecycle::{done, install, refusal, shown};
use crate::plugins::{build, build_as, folder, json};
use mks_tests_cluster::{Cluster, NodeSetup, Output, mks, mks_at, mks_slow, once_per_run, skipped};
use serde_json::json;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Built {
    /// A JSON merge that passes only the basic check.
    fields: PathBuf,
    /// The data type `bytes@0.1.0`, without samples.
    bare: PathBuf,
    /// `bytes@0.2.0`, with samples that show its bug.
    exposed: PathBuf,
    /// `bytes@0.2.0`, with samples that don't.
    pub(crate) sampled: PathBuf,
}

pub(crate) static BUILT: LazyLock<Result<Built, String>> = LazyLock::new(|| once_per_run("sampled", built));

fn built() -> Result<Built, String> {
    let (folder, keep) = folder("sampled", "target");
    let place = text(&folder);
    done(&mks(&["plugin", "new", "sampled", "--world", "datatype", "--directory", place, "--json"]));
    keep();
    // These files of the project are not meant for the component, and would not fit into it.
    fs::create_dir(folder.join("samples")).unwrap();
    fs::write(folder.join("samples/photo"), vec![0; 1 << 20]).unwrap();
    fs::write(folder.join("samples.jsonl"), r#"{"value": "private"}"#).unwrap();
    let fields = build_as(&folder, "merge.wasm", ("fields", "0.1.0"), include_str!("fields.rs.txt"))?;
    let bare = build_as(&folder, "bare.wasm", ("bytes", "0.1.0"), include_str!("bytes.rs.txt"))?;
    let by_default = write_samples(&folder.join("mks-samples"), b"ab!");
    let exposed = build_as(&folder, "exposed.wasm", ("bytes", "0.2.0"), include_str!("bytes.rs.txt"))?;
    let given = write_samples(&folder.join("my operations"), b"abcd");
    let first = done(&mks_slow(&["plugin", "build", place, "--values", text(&given), "--json"]));
    fs::remove_dir_all(by_default).unwrap();
    let later = build(place)?;
    assert_eq!((&later["samples"], &later["hash"]), (&json!(4), &first["hash"]), "a later build keeps the samples");
    Ok(Built { fields, bare, exposed, sampled: folder.join("bytes.wasm") })
}

/// Writes a folder with one binary operation for each byte of `added`.
fn write_samples(folder: &Path, added: &[u8]) -> PathBuf {
    fs::create_dir(folder).unwrap();
    for byte in added {
        fs::write(folder.join(byte.to_string()), [&b"\xff\0add"[..], &[*byte]].concat()).unwrap();
    }
    folder.to_owned()
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn check(component: &Path, more: &[&str]) -> Output {
    mks_slow(&[&["plugin", "check", text(component), "--cases", "60", "--json"], more].concat())
}

#[test]
fn a_check_uses_samples_and_writes_a_script_that_fails_alike() {
    let built = match &*BUILT {
        Ok(built) => built,
        Err(reason) => return skipped("a_check_uses_samples_and_writes_a_script_that_fails_alike", reason),
    };
    let passed = done(&check(&built.sampled, &[]));
    assert!(passed["samples"] == 4 && passed["laws"]["warning"].is_null(), "{passed}");
    assert!(refusal(&check(&built.bare, &[])).1.contains("refused every operation"));
    let home = tempfile::tempdir().unwrap();
    let digits = write_samples(&home.path().join("digits"), b"123");
    assert!(refusal(&check(&built.sampled, &["--values", text(&digits)])).1.contains("told no two states apart"));
    for component in [&built.exposed, &built.fields] {
        let checked = check(component, &[]);
        let found = &json(&checked)["laws"];
        let played = mks_slow(&["plugin", "play", text(component), found["script"].as_str().unwrap(), "--json"]);
        assert_eq!((checked.status, played.status), (1, 1), "{played:?}");
        let again = &json(&played)["laws"];
        assert_eq!((&again["law"], &again["reason"]), (&found["law"], &found["reason"]));
    }
}

#[test]
fn a_check_skips_lines_without_a_value_and_says_so() {
    let built = match &*BUILT {
        Ok(built) => built,
        Err(reason) => return skipped("a_check_skips_lines_without_a_value_and_says_so", reason),
    };
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join("values.jsonl");
    let lines = [r#"{"value_base64": "/wBhZGRh"}"#, "", r#"{"valeu": "a"}"#, "{}", r#"{"value_base64": "/wBhZGRi"}"#];
    fs::write(&file, lines.join("\n")).unwrap();
    let checked = check(&built.bare, &["--values", text(&file)]);
    assert_eq!(done(&checked)["samples"], 2);
    assert!(checked.stderr.contains("skipped 2 lines without a value, first line 3"), "{checked:?}");
}

#[test]
fn a_check_passes_when_its_time_is_over() {
    let checked = match &*BUILT {
        Ok(built) => mks_slow(&["plugin", "check", text(&built.sampled), "--cases=100000000", "--seconds=1"]),
        Err(reason) => return skipped("a_check_passes_when_its_time_is_over", reason),
    };
    assert!(checked.status == 0 && checked.stderr.contains("time ran out"), "{checked:?}");
}

#[test]
fn play_shows_views_and_prints_and_sets_the_exit_code() {
    let built = match &*BUILT {
        Ok(built) => built,
        Err(reason) => return skipped("play_shows_views_and_prints_and_sets_the_exit_code", reason),
    };
    let home = tempfile::tempdir().unwrap();
    write_samples(&home.path().join("my updates"), b"b");
    let script = home.path().join("story.txt");
    let play = |last: &str, more: &[&str]| {
        fs::write(&script, format!("A applies x'ff00 616464 61'\nB applies @my updates/98\nA -> B\n{last}")).unwrap();
        mks_slow(&[&["plugin", "play", text(&built.bare), text(&script)], more].concat())
    };
    let steps = &done(&play("B shows ba", &["--json"]))["steps"];
    assert_eq!(steps[0]["prints"], json!(["adding"]));
    assert_eq!(steps[2]["views"]["B"], json!({ "values": [{ "value": "ba", "value_base64": "YmE=" }] }));
    let wrong = play("A shows ba", &[]);
    assert!(wrong.status == 1 && wrong.stderr.contains("story.txt, line 4: "), "{wrong:?}");
    assert!(wrong.text().contains("B: \"ba\"\n  4  A shows ba\n       FAILED: it shows \"a\"\n"), "{}", wrong.text());
    let unknown = play("A writes a", &[]);
    assert!(unknown.status == 2 && unknown.stdout.is_empty() && unknown.stderr.contains("line 4: "), "{unknown:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_reports_its_check_and_only_new_uploads_are_refused() {
    let built = match &*BUILT {
        Ok(built) => built,
        Err(reason) => return skipped("every_node_reports_its_check_and_only_new_uploads_are_refused", reason),
    };
    let mut cluster = Cluster::of(3);
    for component in [&built.exposed, &built.fields] {
        let (reason, message) = refusal(&install(&cluster, 1, component));
        assert!(reason == "LAWLESS" && message.contains("--accepted-earlier"), "{reason}: {message}");
    }
    assert_eq!(done(&install(&cluster, 1, &built.sampled))["here"]["laws"]["kept"], true);
    let unchecked = &done(&install(&cluster, 1, &built.bare))["here"]["laws"];
    assert!(
        unchecked["kept"] == false && unchecked["warning"].to_string().contains("no law was checked"),
        "{unchecked}"
    );
    assert_eq!(unchecked["samples"], 0, "the build has embedded unrelated files");
    let address = cluster.node(1).client_address().to_string();
    let install_old = ["--addr", &address, "--json", "plugin", "install", "--accepted-earlier", "--wait=120s"];
    let warned = done(&mks_slow(&[&install_old[..], &[text(&built.fields)]].concat()));
    assert!(warned["here"]["laws"]["warning"].to_string().contains("breaks the law"), "{warned}");
    cluster.node_mut(2).kill();
    cluster.node_mut(2).start();
    cluster.add(4, &NodeSetup::joiner(&[1])).start();
    cluster.wait_ready();
    for id in [2, 4] {
        for (plugin, expected) in
            [("bytes@0.1.0", "no law was checked"), ("fields@0.1.0", "WARNING: the plugin breaks the law")]
        {
            let is_ready =
                async |cluster: &Cluster| shown(cluster, id, plugin).is_some_and(|it| it["here"]["ready"] == true);
            cluster.eventually(&format!("node {id} has {plugin}"), is_ready).await;
            let details = mks_at(&cluster.node(id).client_address().to_string(), &["plugin", "show", plugin]).text();
            assert!(details.contains(expected) && details.contains("armed"), "node {id}: {details}");
        }
    }
    let laws = &shown(&cluster, 2, "bytes@0.2.0").unwrap()["here"]["laws"];
    assert!(laws["kept"] == true && laws["samples"] == 4 && laws["refused"] == 0, "{laws}");
}
