//! A linearizable keyspace of a release keeps its promises: revisions, tombstones, locks and the outcomes of writes.
//!
//! In the archive `cluster-linearizable`, one node has missed the last writes. The folder `clients` has the revisions
//! and the fencing token that clients got. From 0.3.0 on, it also has the request id of retries, whose records have the
//! formats 5 and 6.

use super::archive::{archives, clock_at, close, closed_ms, start_unpacked, unpacked};
use super::make::{agreed, start};
use super::{CASES, Case, stored_record};
use crate::security::{fails, succeeds};
use mks_logic::model::record::{FORMAT_ANSWERS, FORMAT_ATTEMPTS};
use mks_tests_cluster::Cluster;
use std::fs;

const AWAY: u64 = 3;
const CASE: Case = Case { name: "cluster-linearizable", place: 9, away: Some(AWAY), ..CASES[0] };

/// Shell functions. `names` is `mks` in the linearizable keyspace, and `revision` prints the revision of its answer.
const FUNCTIONS: &str = r#"
mkdir -p clients; cd clients
names() { mks "$1" --keyspace names "${@:2}"; }
revision() { mks --json "$@" --keyspace names | sed -n 's/.*"revision": *"\([0-9]*\)".*/\1/p' | head -n 1 | grep .; }
fencing_token() { names lock job -- sh -c 'echo $MKS_FENCING_TOKEN' 2>/dev/null; }
"#;
/// A conditional write that a client sends to the release, and sends again to the current binary.
const CLAIM: &str = "put claim first --if-absent --request-id 00112233-4455-6677-8899-aabbccddeeff";

/// The commands that run while all nodes are up.
const FIRST: &str = "
mks keyspace create names --linearizable
mks keyspace create ids --linearizable --datatype pn-counter
names put ada first --if-absent
names put left value
";
/// The commands that run after one node has stopped. The key `held` is a lock whose holder still runs.
const LAST: &str = "
revision put ada second --if-present >ada.revision
names del left
names put claim later
names put held holder --if-absent --ttl 1d
fencing_token >job.token
";
/// A rejected retry, whose condition holds afterwards, and an operation with an answer. Their id is a UUIDv7.
const RETRIES: &str = r#"
now=$(printf %012x "$(date +%s%3N)")
echo "${now:0:8}-${now:8}-7000-8000-000000000001" >request.id
names put contested first
names put contested late --if-absent --request-id "$(cat request.id)" --retried || [ $? = 6 ]
names del contested
mks counter add drawn 7 --get --keyspace ids --request-id "$(cat request.id)"
mks counter add drawn 3 --keyspace ids
"#;

/// Prefixes commands, so that they have the [`FUNCTIONS`] and go to the node `id`.
fn through(cluster: &Cluster, id: u64, commands: &str) -> String {
    format!("MKS_ADDR={}{FUNCTIONS}{commands}", cluster.node(id).client_address())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_linearizable_keyspace_with_a_lagging_owner() {
    let mut cluster = start(&CASE).await;
    succeeds(&cluster, &through(&cluster, 1, FIRST));
    let reads = ["ada", "left"].map(|key| ["get", key, "--keyspace", "names"].map(str::to_owned).to_vec());
    agreed(&cluster, &[1, 2, 3], &reads).await;
    assert!(cluster.node_mut(AWAY).terminate().success());
    succeeds(&cluster, &through(&cluster, 1, &format!("revision {CLAIM} >claim.revision{LAST}{RETRIES}")));
    close(&mut cluster, &CASE, "clients");
    let formats = ["contested", "drawn"].map(|key| stored_record(cluster.node(1), key).unwrap()[0]);
    assert_eq!(formats, [FORMAT_ATTEMPTS, FORMAT_ANSWERS]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revisions_tombstones_locks_and_receipts_of_a_release_stay_valid() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&CASE, &archive);
        // A key remembers its writes for ten minutes, so the clocks continue where the release stopped.
        let clock = clock_at(closed_ms(&cluster, "clients"));
        start_unpacked(&mut cluster, &[&clock]);
        CASE.wait_linked(&cluster).await;
        let printed = |commands: &str| succeeds(&cluster, &through(&cluster, AWAY, commands));
        let number = |commands: &str| printed(commands).parse::<u64>().unwrap();
        let kept =
            |file: &str| fs::read_to_string(cluster.path("clients").join(file)).unwrap().trim().parse::<u64>().unwrap();
        let refused = |commands: &str, text: &str| fails(&cluster, &through(&cluster, AWAY, commands), text);

        let revision = kept("ada.revision");
        assert_eq!(printed("names get ada 2>/dev/null"), "second");
        assert_eq!(number("revision get ada"), revision);
        let replace = format!("put ada third --if-revision {revision}");
        assert!(number(&format!("revision {replace}")) > revision);
        refused(&format!("names {replace}"), "the condition does not hold");

        // Without its tombstone, the value of the lagging owner would return.
        refused("names get left --r 3", "not found");
        printed("names put left again --if-absent");

        assert_eq!(number(&format!("revision {CLAIM} --retried")), kept("claim.revision"), "the first outcome");
        assert_eq!(printed("names get claim 2>/dev/null"), "later", "the retry has no effect");

        assert_eq!(printed("names lock held --no-wait -- true 2>/dev/null || echo $?"), "6", "the lock is held");
        assert!(number("fencing_token") > kept("job.token"));

        if cluster.path("clients/request.id").exists() {
            // The first attempt arrives after its rejected retry.
            refused(
                "names put contested late --if-absent --request-id $(cat request.id)",
                "the condition does not hold",
            );
            let draw = "mks counter add drawn 7 --get --keyspace ids";
            assert_eq!(number(&format!("{draw} --request-id $(cat request.id) --retried")), 7, "the first answer");
            assert_eq!(number(draw), 17);
        }
    }
}
