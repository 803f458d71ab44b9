//! Client state from a release stays valid: passwords, API tokens, request ids, exports, and the tokens of pages,
//! watches and sessions.
//!
//! The archive `cluster-users` has a cluster with access control, and the files of its clients in the folder `clients`.

use super::Case;
use super::archive::{archives, clock_at, close, closed_ms, now_ms, start_unpacked, unpacked};
use super::make::start;
use crate::security::{fails, succeeds};
use mks_client::v1::{ApplyRequest, WriteOptions};
use mks_client::{Credentials, key};
use mks_tests_cluster::Cluster;
use std::fs;

const CASE: Case = Case { name: "cluster-users", place: 8, engine: "fjall", nodes: 3, away: None, config: "" };
/// A shell prefix that changes to the folder `clients` and authenticates as an administrator.
const AS_ADMIN: &str = "cd clients; export MKS_TOKEN=$(cat admin.token)";

/// The commands that clients and operators run with the release. The files in `clients` are the state that they keep.
const WITH_THE_RELEASE: &str = r#"
mkdir clients; cd clients
next() { sed -n 's/.*"next": *"\([^"]*\)".*/\1/p'; }
mks keyspace create hits --datatype pn-counter
mks keyspace create notes
for day in 1 2 3 4; do mks put ada "note $day" --sort "day-$day" --keyspace notes --w 3; done
mks put bob 'with "quotes", and a comma' --keyspace notes --ttl 20000d --w 3
printf '\377\000' >../bytes; mks put bytes --file ../bytes --keyspace notes --w 3
mks --json range ada --keyspace notes --limit 2 | next >range.token
mks --json list --keyspace notes --limit 2 | next >scan.token
mks export notes.jsonl --keyspace notes
mks export notes.csv --keyspace notes

mks put watched before --w 3
# `$!` is the shell that runs the function `mks`.
follow() { mks watch $1 --resume $2 & until [ -s $2 ]; do sleep 0.1; done; kill $(cat /proc/$!/task/$!/children); }
follow watched watch-key.token
follow --all watch-keyspace.token
mks put watched after --w 3
mks put motto fresh --w 1 --session session.token

for name in dropped reused; do
  mks keyspace create $name; mks put old value --keyspace $name --w 3; mks keyspace drop $name --yes
done
mks keyspace create reused; mks put new value --keyspace reused --w 3

root() { mks --cluster-key ../cluster.key "$@"; }
root user add admin --role admin
root role grant reader read:notes
echo 'a long password' | root user add report --role reader --password --operations-per-second 500
root user add former --role reader
for user in admin report former; do root token create $user --lifetime 3650d >$user.token 2>/dev/null; done
root token create report --lifetime 3650d >revoked.token 2>/dev/null
root token revoke "$(cut -d. -f2 revoked.token)"
root user alter former --disable
root access on --force
"#;

/// Adds 5 to a counter, always with the same request id. Returns whether all owners have acknowledged it.
async fn add(cluster: &Cluster, node: u64, retried: bool) -> bool {
    let token = fs::read_to_string(cluster.path("clients/admin.token")).unwrap();
    let client = cluster.node(node).client().with_credentials(Credentials::default().with_token(token.trim()).unwrap());
    let options = WriteOptions { request_id: vec![0x44; 16].into(), retried, w: Some(3), ..WriteOptions::default() };
    let request = ApplyRequest { key: Some(key("hits", "page")), operation: "add 5".into(), options: Some(options) };
    client.apply(request).await.inspect_err(|error| println!("the addition failed: {error}")).is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_cluster_with_users_and_keep_what_its_clients_hold() {
    let mut cluster = start(&CASE).await;
    succeeds(&cluster, WITH_THE_RELEASE);
    assert!(add(&cluster, 1, false).await);
    close(&mut cluster, &CASE, "clients");
}

fn assert_rights(cluster: &Cluster, age_ms: i128) {
    let with = |token: &str, command: &str| format!("MKS_TOKEN=$(cat clients/{token}.token) mks {command}");
    let read = "get ada --sort day-1 --keyspace notes";
    // API tokens last ten years at most, by the machine's own clock.
    if age_ms < 3_650 * 86_400_000 {
        assert_eq!(succeeds(cluster, &with("report", read)), "note 1");
    }
    fails(cluster, &with("revoked", read), "UNAUTHENTICATED");
    fails(cluster, &with("former", read), "UNAUTHENTICATED");
    fails(cluster, &format!("mks {read}"), "UNAUTHENTICATED");
    let login = "echo 'a long password' | mks login report --print >clients/login.token";
    assert_eq!(succeeds(cluster, &format!("{login}; {}", with("login", read))), "note 1");
    fails(cluster, &with("login", "del ada --keyspace notes"), "FORBIDDEN");
}

fn assert_tokens_continue(cluster: &Cluster) {
    let admin = |commands: &str| succeeds(cluster, &format!("{AS_ADMIN}; {commands}"));
    let page = admin("mks range ada --keyspace notes --next=$(cat range.token)");
    assert_eq!(
        ["day-1", "day-2", "day-3", "day-4"].map(|day| page.contains(day)),
        [false, false, true, true],
        "{page}"
    );
    assert_eq!(admin("mks list --keyspace notes --count --next=$(cat scan.token)"), "4", "two of six keys were read");
    for (scope, file) in [("watched", "watch-key.token"), ("--all", "watch-keyspace.token")] {
        // The keyspace has one more key, whose change may come first.
        let limit = if scope == "--all" { 2 } else { 1 };
        let changes = admin(&format!("mks watch {scope} --resume {file} --limit {limit}"));
        assert!(changes.contains("put\twatched\t\tafter"), "{scope}: {changes}");
    }
    assert_eq!(admin("mks get motto --r 1 --session session.token"), "fresh");
}

fn assert_exports_are_imported(cluster: &Cluster) {
    let admin = |commands: &str| succeeds(cluster, &format!("{AS_ADMIN}; {commands}"));
    let content = |keyspace: &str| {
        let lines = admin(&format!("mks export --values --keyspace {keyspace} 2>/dev/null | sort"));
        let lines = lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
        // An import is a new write.
        lines.map(|mut line| (line.as_object_mut().unwrap().remove("written"), line).1).collect::<Vec<_>>()
    };
    let original = content("notes");
    assert_eq!(original.len(), 6);
    for format in ["jsonl", "csv"] {
        admin(&format!("mks keyspace create {format}; mks import notes.{format} --keyspace {format}"));
        assert_eq!(content(format), original, "{format}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_dropped_keyspaces_and_client_state_of_a_release_stay_valid() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&CASE, &archive);
        // Receipts of request ids expire after ten minutes, so the clocks continue where the release stopped.
        let closed_ms = closed_ms(&cluster, "clients");
        start_unpacked(&mut cluster, &[&clock_at(closed_ms)]);
        let new_token = "mks --cluster-key cluster.key token create admin >clients/admin.token 2>/dev/null; echo $?";
        let has_leader = async |cluster: &Cluster| succeeds(cluster, &format!("set +e; {new_token}")) == "0";
        cluster.eventually("the cluster creates a token", has_leader).await;
        let admin = |commands: &str| succeeds(&cluster, &format!("{AS_ADMIN}; {commands}"));

        for id in [2, 3, 1] {
            let adds = async |cluster: &Cluster| add(cluster, id, true).await;
            cluster.eventually("the node knows the token, and reaches all owners", adds).await;
        }
        assert_eq!(admin("mks counter get page --keyspace hits"), "5", "the retry is deduplicated");
        fails(&cluster, &format!("{AS_ADMIN}; mks get old --keyspace dropped"), "UNKNOWN_KEYSPACE");
        assert_eq!(admin("mks list --keyspace reused --count; mks get new --keyspace reused"), "1\nvalue");
        assert_rights(&cluster, now_ms() - closed_ms);
        assert_tokens_continue(&cluster);
        assert_exports_are_imported(&cluster);
    }
}
