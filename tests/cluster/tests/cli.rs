//! The behaviour of the `mks` command line that scripts rely on, tested against real nodes.

use mks_tests_cluster::{Cluster, mks_at, mks_binary, mks_json, run};
use serde_json::Value;

const REFUSED: i32 = 1;
const USAGE: i32 = 2;
const NOT_FOUND: i32 = 3;
const TIMEOUT: i32 = 4;
const UNREACHABLE: i32 = 5;

#[tokio::test]
async fn exit_codes_distinguish_the_outcomes() {
    let mut cluster = Cluster::of(3);
    let address = cluster.node(1).client_address().to_string();
    assert_eq!(mks_at(&address, &["put", "k", "v"]).status, 0);
    let got = mks_at(&address, &["get", "k"]);
    assert_eq!((got.status, got.text().as_str()), (0, "v"), "raw bytes and nothing else");
    assert_eq!(mks_at(&address, &["get", "absent"]).status, NOT_FOUND);
    assert_eq!(mks_at(&address, &["del", "k"]).status, 0);
    assert_eq!(mks_at(&address, &["get", "k"]).status, NOT_FOUND);
    assert_eq!(mks_at(&address, &["del", "absent"]).status, 0, "deleting an absent key succeeds");
    assert_eq!(mks_at(&address, &["put", "k"]).status, USAGE);
    assert_eq!(mks_at(&address, &["get", "k", "--keyspace", "no-such"]).status, REFUSED);
    assert_eq!(mks_at(&address, &["put", "k", "v", "--w", "4"]).status, REFUSED);

    cluster.node_mut(3).kill();
    let counts_acks = async |_: &Cluster| {
        let late = mks_at(&address, &["put", "k", "v", "--w", "3", "--deadline", "1s"]);
        assert_eq!(late.status, TIMEOUT, "{late:?}");
        late.stderr.contains("2 of 3 owners")
    };
    cluster.eventually("both running owners answer in time, and the error counts them", counts_acks).await;
    let dead = cluster.node(3).client_address().to_string();
    let unreachable = mks_at(&dead, &["get", "k"]);
    assert_eq!(unreachable.status, UNREACHABLE, "{unreachable:?}");
    assert!(unreachable.stderr.contains(&dead), "the error names the address: {}", unreachable.stderr);
    // With several addresses, the client skips the dead node.
    assert_eq!(mks_at(&format!("{dead},{address}"), &["put", "k", "again"]).status, 0);
}

#[test]
fn output_is_a_table_by_default_and_json_on_request() {
    let cluster = Cluster::of(3);
    let addresses = cluster.addresses();
    for command in [vec!["status"], vec!["ring"], vec!["keyspace", "list"]] {
        let table = mks_at(&addresses, &command);
        assert_eq!(table.status, 0, "{command:?}: {table:?}");
        assert!(serde_json::from_slice::<Value>(&table.stdout).is_err(), "{command:?} prints no JSON by default");
        assert!(!mks_json(&addresses, &command).is_null(), "{command:?}");
    }
    let status = mks_at(&addresses, &["status"]).text();
    for id in 1..=3 {
        let address = cluster.node(id).client_address().to_string();
        assert!(status.contains(&address), "status shows where node {id} is:\n{status}");
    }
    let put = mks_json(&addresses, &["put", "json", "v"]);
    assert!(put["acks"].as_u64() >= Some(2), "{put}");
    assert_eq!(mks_json(&addresses, &["get", "json"])["value"], "v");
    let error = mks_at(&addresses, &["--json", "get", "json", "--keyspace", "no-such"]);
    assert_eq!(error.status, REFUSED);
    let shown: Value = serde_json::from_str(error.stderr.trim()).unwrap();
    assert!(shown["error"].is_object(), "errors are JSON too: {shown}");
}

#[test]
fn a_batch_comes_from_a_file_or_from_standard_input() {
    let cluster = Cluster::of(3);
    let addresses = cluster.addresses();
    let lines: String = (0..1_200).map(|i| format!("{{\"put\": \"b{i}\", \"value\": \"value {i}\"}}\n")).collect();
    let file = cluster.path("batch.jsonl");
    std::fs::write(&file, lines).unwrap();
    let loaded = mks_at(&addresses, &["batch", &file.to_string_lossy()]);
    assert_eq!(loaded.status, 0, "{loaded:?}");
    assert_eq!(mks_at(&addresses, &["get", "b0"]).text(), "value 0");
    assert_eq!(mks_at(&addresses, &["get", "b1199"]).text(), "value 1199");

    let piped = b"{\"delete\": \"b0\"}\n\n{\"put\": \"b1\", \"value_base64\": \"AAH/\"}\n";
    let loaded = run(mks_binary(), &["--addr", &addresses, "batch", "-"], piped);
    assert_eq!(loaded.status, 0, "{loaded:?}");
    assert_eq!(mks_at(&addresses, &["get", "b0"]).status, NOT_FOUND);
    assert_eq!(mks_at(&addresses, &["get", "b1"]).stdout, [0, 1, 255]);

    let nonsense = run(mks_binary(), &["--addr", &addresses, "batch"], b"{\"put\": \"b2\"}\n");
    assert_ne!(nonsense.status, 0, "a put without a value is refused");
    assert_eq!(mks_at(&addresses, &["get", "b2"]).text(), "value 2", "the refused put changes nothing");
}

#[test]
fn keyspaces_are_created_altered_and_listed() {
    let cluster = Cluster::of(3);
    let addresses = cluster.addresses();
    let made = mks_at(&addresses, &["keyspace", "create", "seats", "--resolver", "first-write-wins"]);
    assert_eq!(made.status, 0, "{made:?}");
    for value in ["first", "second"] {
        assert_eq!(mks_at(&addresses, &["put", "4A", value, "--keyspace", "seats"]).status, 0);
    }
    assert_eq!(mks_at(&addresses, &["get", "4A", "--keyspace", "seats"]).text(), "first");
    let altered = mks_at(&addresses, &["keyspace", "alter", "seats", "--w", "3"]);
    assert_eq!(altered.status, 0, "{altered:?}");
    let listed = mks_json(&addresses, &["keyspace", "list"]).to_string();
    assert!(listed.contains("seats") && listed.contains("first-write-wins"), "{listed}");
}

#[test]
fn control_characters_are_escaped_for_a_terminal_but_not_for_a_pipe() {
    const HOSTILE: &str = "\u{1b}]0;title\u{7}\u{9b}2J";
    let cluster = Cluster::of(1);
    let at = cluster.addresses();
    let mks = |arguments: &[&str]| mks_at(&at, arguments);
    mks(&["keyspace", "create", "tags", "--datatype", "or-set"]);
    for write in [&["put", "k", HOSTILE][..], &["put", HOSTILE, "v"], &["set", "add", "k", HOSTILE, "--keyspace=tags"]]
    {
        assert_eq!(mks(write).status, 0);
    }
    assert_eq!(mks(&["get", "k"]).text(), HOSTILE);
    for command in [
        "get k",
        "get k --json",
        "range k",
        "list",
        "list --json",
        "watch k --existing --limit 1",
        "export",
        "export --format csv",
        "set members k --keyspace tags",
        "view k --keyspace tags",
    ] {
        // The progress bar on stderr moves the cursor itself.
        let line = format!("{} --addr {at} {command} 2>/dev/null", mks_binary().display());
        let shown = run("script", &["--quiet", "--command", &line, "/dev/null"], b"").text();
        assert!(shown.contains("title") && !shown.contains(['\u{1b}', '\u{7}', '\u{9b}']), "{command}: {shown:?}");
    }
}
