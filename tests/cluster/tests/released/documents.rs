//! JSON documents, plugin parameters and validators of a release keep working.
//!
//! The archive `single-documents` has the release's builds of `highest-field` and `json-schema`, with their parameters.
//! Its repository `backups/plain` has a backup of the keyspace with the validator.

use super::archive::{archives, close, start_unpacked, unpacked};
use super::backups::{PLAIN, TO_PLAIN};
use super::make::start;
use super::{CASES, Case, PLAIN_FJALL, stored_record};
use crate::security::{fails, installs, succeeds, until_prints};
use mks_logic::model::record::Record;
use mks_tests_cluster::{Cluster, mks_json};
use serde_json::{Value, json};

const CASE: Case = Case { name: "single-documents", place: 13, engine: PLAIN_FJALL, config: "", ..CASES[3] };

/// A script that may run again after an upgrade, although the built-in plugins then have other hashes.
const KEYSPACES: &str = r#"
create orders --datatype json
create by-a --resolver highest-field --param field=/a
create by-b --resolver highest-field --param field=/b
create invoices --validator json-schema --param 'schema={"properties": {"total": {"minimum": 0}}}'
"#;
const FIRST: &str = r#"
write apply order '{"state": "open", "total": 19.90, "items": [1, "é"], "address": {"city": "Oslo"}}' -k orders
write apply order '{"state": null, "address": {"zip": "0150"}}' -k orders
for keyspace in by-a by-b; do
  write put best '{"a":2,"b":1}' -k $keyspace
  write put best '{"a":1,"b":2}' -k $keyspace
done
write put empty '{"total": 0}' -k invoices
"#;

/// Keyspaces with documents, parameters and a validator, and the number of rounds of writes that they have had.
pub(super) struct Documents {
    is_regional: bool,
    rounds: usize,
}

impl Documents {
    /// Creates and fills the keyspaces through the node `id`. Regional ones are in two regions.
    pub(super) async fn create(cluster: &Cluster, id: u64, is_regional: bool) -> Self {
        let documents = Self { is_regional, rounds: 0 };
        installs(cluster, &documents.through(cluster, id, KEYSPACES));
        cluster.wait_same_epoch().await;
        succeeds(cluster, &documents.through(cluster, id, FIRST));
        documents
    }

    /// Prefixes commands, so that they have the functions `create` and `write`, and go to the node `id`.
    fn through(&self, cluster: &Cluster, id: u64, commands: &str) -> String {
        let (regions, reach) = if self.is_regional { ("--regions 2", "--region all") } else { ("", "") };
        format!(
            r#"MKS_ADDR={}
            create() {{ mks keyspace create "$@" --if-not-exists {regions}; }}
            write() {{ mks "$@" --deadline 30s {reach} >/dev/null; }}
            {commands}"#,
            cluster.node(id).client_address()
        )
    }

    /// Writes to each keyspace through the node `id`, and asserts that the answers include all earlier rounds.
    pub(super) fn assert_served(&mut self, cluster: &Cluster, id: u64) {
        self.rounds += 1;
        let round = self.rounds;
        let run = |commands: &str| succeeds(cluster, &self.through(cluster, id, commands));
        let read = |command: &str| run(&format!("mks {command} --deadline 30s 2>stderr || {{ cat stderr; false; }}"));

        let invalid = self.through(cluster, id, r#"write put bad '{"total": -1}' -k invoices"#);
        fails(cluster, &invalid, "VALUE_REFUSED");
        run(&format!(r#"write put {round} '{{"total": {round}}}' -k invoices"#));
        assert_eq!(read("list --where '/total>0' --count -k invoices"), round.to_string());

        for (keyspace, best) in [("by-a", r#"{"a":2,"b":1}"#), ("by-b", r#"{"a":1,"b":2}"#)] {
            run(&format!(r#"write put best '{{"a":0,"b":0}}' -k {keyspace}"#));
            assert_eq!(read(&format!("get best -k {keyspace}")), best);
        }

        run(&format!(r#"write apply order '{{"rounds": {{"{round}": true}}}}' -k orders"#));
        let rounds: Value = (1..=round).map(|round| (round.to_string(), true)).collect();
        let address = json!({ "city": "Oslo", "zip": "0150" });
        let expected = json!({ "total": 19.9, "items": [1, "é"], "address": address, "rounds": rounds });
        assert_eq!(serde_json::from_str::<Value>(&read("view order -k orders")).unwrap(), expected);
        assert_eq!(read("view order /total -k orders"), "19.90");
        run(KEYSPACES);
    }
}

/// Asserts that the release's keyspace `orders` gets puts, gets, touches and a validator, without a command for that.
/// It also stops taking an array for a patch.
pub(super) async fn assert_documents_are_values(cluster: &Cluster) {
    let mks = |command: &str| format!("mks {command} -k orders --deadline 30s");
    until_prints(cluster, &mks("get order"), r#""total":19.90"#).await;
    until_prints(cluster, &format!("{} 2>&1 || true", mks("apply probe '[]'")), "must be an object").await;
    succeeds(cluster, &mks("del probe"));
    installs(cluster, r#"mks keyspace alter orders --validator json-schema --param 'schema={"required": ["total"]}'"#);
    fails(cluster, &mks(r#"apply order '{"total": null}'"#), "VALUE_REFUSED");
    succeeds(cluster, &[mks(r#"put new '{"total": 1.0}'"#), mks("touch new --ttl 1h")].join(";"));
    assert_eq!(succeeds(cluster, &mks("view new /total")), "1.0");
}

/// Waits until the node `id` has compiled the installed plugins, which it does in the background after a start.
pub(super) async fn wait_compiled(cluster: &Cluster, id: u64) {
    let is_compiled = async |cluster: &Cluster| {
        let list = mks_json(&cluster.node(id).client_address().to_string(), &["plugin", "list"]);
        list["plugins"].as_array().unwrap().iter().all(|plugin| plugin["here"]["ready"] == true)
    };
    cluster.eventually("the node has compiled its plugins", is_compiled).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "makes files for a release"]
async fn close_a_node_with_documents_parameters_and_a_validator() {
    let mut cluster = start(&CASE).await;
    Documents::create(&cluster, 1, false).await.assert_served(&cluster, 1);
    succeeds(&cluster, &format!("mkdir backups; mks backup create first {TO_PLAIN} --keyspace invoices"));
    let bound = "grep -rlF my-key-store:parameters/1 --exclude-dir=native node-1/data/plugins | wc -l";
    assert_eq!(succeeds(&cluster, bound), "3", "the components with parameters of format 1");
    close(&mut cluster, &CASE, "backups");
    let record = Record::decode(&stored_record(cluster.node(1), "order").unwrap().into()).unwrap();
    assert_eq!(record.versions()[0].value.as_ref().unwrap()[0], 1, "the format of the document");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documents_parameters_and_validators_of_a_release_keep_working() {
    for archive in archives(&CASE) {
        let mut cluster = unpacked(&CASE, &archive);
        start_unpacked(&mut cluster, &[]);
        wait_compiled(&cluster, 1).await;
        Documents { is_regional: false, rounds: 1 }.assert_served(&cluster, 1);

        assert_documents_are_values(&cluster).await;

        succeeds(&cluster, &format!("mks restore first {PLAIN} --keyspace invoices --as restored"));
        assert_eq!(succeeds(&cluster, "mks get 1 -k restored --deadline 30s"), r#"{"total": 1}"#);
        fails(&cluster, r#"mks put bad '{"total": -1}' -k restored --deadline 30s"#, "VALUE_REFUSED");
    }
}
